//! Checks that "applied" is true of every field in the table. Each field of the objects in `objects.yaml` is given other
//! values, which must change the translation or be reported. `elsewhere.txt` lists the fields for which that is not so.

mod trial;

use super::SUPPORT;
use crate::json::Json as _;
use crate::manifest::Reader;
use crate::object::{Object, join_path};
use crate::resource::{self, KindSupport, Resource};
use crate::schema::table::{self, FieldSchema, Shape, Type};
use crate::support::Effect;
use crate::validate::allowed_values;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use trial::{Outcome, Place, Scenario};

/// Separates the scenarios in `objects.yaml`.
const SCENARIO_MARK: &str = "\n## ";

/// A claim is that a field has an effect, such as `Container.tty`, or that two of its values differ in theirs, such as
/// `HTTPGetAction.scheme HTTP HTTPS`.
#[derive(Default)]
struct Claims {
    made: BTreeSet<String>,
    proven: BTreeSet<String>,
}

impl Claims {
    fn visit(&mut self, scenario: &Scenario, place: &Place, type_name: &str, parent: Effect) {
        let is_reported = scenario.is_reported(place);
        let is_root = Resource::for_kind(type_name).is_some();
        for field in table::fields(type_name) {
            let Some(effect @ (Effect::Applied | Effect::Whole)) =
                SUPPORT.effect(parent, type_name, field.name)
            else {
                continue;
            };
            if is_root && ["apiVersion", "kind", "status"].contains(&field.name) {
                continue;
            }
            let field_place = place.field(field.name);
            let value = scenario.value(&field_place);
            let name = format!("{type_name}.{}", field.name);
            if is_reported && !value.is_null() {
                self.proven.insert(name.clone());
            }
            match allowed_values(type_name, field.name) {
                Some(choices) => self.try_choices(scenario, &field_place, &name, field, choices),
                None => self.try_values(scenario, &field_place, name, field),
            }

            // A warning or an error covers everything inside its field.
            let is_covered = is_reported || scenario.is_reported(&field_place);
            let Some(inner) = field.struct_name().filter(|_| !is_covered && !value.is_null()) else {
                continue;
            };
            if field.shape == Shape::List {
                for index in 0..value.items().len() {
                    self.visit(scenario, &field_place.item(index), inner, effect);
                }
            } else {
                self.visit(scenario, &field_place, inner, effect);
            }
        }
    }

    fn try_values(&mut self, scenario: &Scenario, place: &Place, claim: String, field: &FieldSchema) {
        self.made.insert(claim.clone());
        if self.proven.contains(&claim) {
            return;
        }
        let value = scenario.value(place);
        let is_needed =
            field.struct_name().is_some() && !value.is_null() && scenario.with(place, Value::Null).is_none();
        let mut outcomes =
            other_values(field, value).into_iter().filter_map(|other| scenario.with(place, other));
        // The fields of a required struct answer for it.
        if is_needed || outcomes.any(|outcome| outcome != scenario.outcome) {
            self.proven.insert(claim);
        }
    }

    fn try_choices(
        &mut self,
        scenario: &Scenario,
        place: &Place,
        name: &str,
        field: &FieldSchema,
        choices: &str,
    ) {
        let choices = Vec::from_iter(choices.split(' '));
        let pairs = (0..choices.len()).flat_map(|second| (0..second).map(move |first| (first, second)));
        let claims = pairs
            .map(|(first, second)| (format!("{name} {} {}", choices[first], choices[second]), first, second));
        let open = Vec::from_iter(claims.filter(|(claim, ..)| !self.proven.contains(claim)));
        if open.is_empty() {
            return;
        }
        let outcome_of = |choice: &&str| scenario.with(place, in_shape(field, json!(choice)));
        let outcomes: Vec<Option<Outcome>> = choices.iter().map(outcome_of).collect();
        for (claim, first, second) in open {
            self.made.insert(claim.clone());
            let (Some(first), Some(second)) = (&outcomes[first], &outcomes[second]) else { continue };
            if first != second || scenario.covers(first, place) {
                self.proven.insert(claim);
            }
        }
    }
}

/// What to try in place of a field's value.
fn other_values(field: &FieldSchema, value: &Value) -> Vec<Value> {
    let scalars = match field.item {
        Type::Bool => vec![json!(true), json!(false)],
        Type::Int32 | Type::Int64 | Type::IntOrString => vec![json!(value.as_i64().unwrap_or(1) + 1)],
        Type::String => vec![json!(format!("{}x", value.text()))],
        Type::Bytes => vec![json!("eA==")],
        Type::Quantity => vec![json!("7")],
        Type::Time => vec![json!("2030-01-01T00:00:00Z")],
        Type::Any => vec![json!({"x": "x"})],
        Type::Struct(_) => Vec::new(),
    };
    scalars.into_iter().map(|scalar| in_shape(field, scalar)).chain([Value::Null]).collect()
}

fn in_shape(field: &FieldSchema, item: Value) -> Value {
    match field.shape {
        Shape::Single => item,
        Shape::List => json!([item]),
        Shape::Map => json!({"x": item}),
    }
}

fn scenarios() -> Vec<Scenario> {
    let texts = include_str!("objects.yaml").split(SCENARIO_MARK).skip(1);
    let read = |text: &str| -> Vec<Object> {
        let documents = Reader::default().read("objects.yaml", format!("# {text}").as_bytes()).unwrap();
        documents.into_iter().map(|document| document.object).collect()
    };
    texts.map(|text| Scenario::new(read(text))).collect()
}

/// The claims in `elsewhere.txt`, each with what stands in for its proof.
fn exemptions() -> Vec<(String, &'static str)> {
    let lines =
        include_str!("elsewhere.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let mut exemptions = Vec::new();
    for line in lines {
        let [type_name, claims, proof] = Vec::from_iter(line.split(" | "))[..] else { panic!("{line}") };
        exemptions.extend(claims.split(", ").map(|claim| (join_path(type_name, claim), proof)));
    }
    exemptions
}

#[test]
fn every_applied_field_has_an_effect_or_is_reported_for_each_value() {
    let mut claims = Claims::default();
    let mut kinds = BTreeSet::new();
    for scenario in scenarios() {
        for (index, object) in scenario.objects.iter().enumerate() {
            kinds.insert(object.kind().to_owned());
            claims.visit(&scenario, &Place::root(index), object.kind(), Effect::Applied);
        }
    }
    let applied = resource::ALL.iter().filter(|resource| resource.handling == KindSupport::Applied);
    let missing_kinds =
        Vec::from_iter(applied.map(|resource| resource.kind).filter(|kind| !kinds.contains(*kind)));
    assert!(missing_kinds.is_empty(), "objects.yaml lacks {missing_kinds:?}");

    let unproven = &claims.made - &claims.proven;
    let exempt = BTreeSet::from_iter(exemptions().into_iter().map(|(claim, _)| claim));
    let ignored = &unproven - &exempt;
    let stale = &exempt - &unproven;
    assert!(ignored.is_empty(), "accepted, but without a known effect: {ignored:#?}");
    assert!(stale.is_empty(), "elsewhere.txt no longer needs: {stale:#?}");
}

#[test]
#[expect(clippy::disallowed_methods, reason = "reads the sources of other tests")]
fn the_tests_that_stand_in_for_a_proof_exist() {
    for (claim, proof) in exemptions() {
        let Some((file, name)) = proof.strip_prefix("test ").and_then(|test| test.split_once(' ')) else {
            continue;
        };
        let source = std::fs::read_to_string(format!("{}/../../{file}", env!("CARGO_MANIFEST_DIR"))).unwrap();
        let exists = source.contains(&format!("fn {name}(")) || source.contains(&format!("## {name}\n"));
        assert!(exists, "{claim}: {file} has no test {name}");
    }
}
