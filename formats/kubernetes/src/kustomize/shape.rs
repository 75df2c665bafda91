//! Validates the keys of a kustomization and their types, so that no key is silently ignored.

use crate::object::Field;
use Shape::{Any, Count, Flag, List, Map, OneOf, Struct, Text, Unsupported};
use rswarm_control::util::spelling::typo_hint;

pub(super) const USE_KUSTOMIZE: &str = "run `kustomize build DIRECTORY | rswarm apply -f - --stack NAME`";

enum Shape {
    Any,
    Text,
    OneOf(&'static str),
    Flag,
    Count,
    Map,
    List(&'static Shape),
    Struct(&'static [(&'static str, Shape)]),
    Unsupported,
}

const OPTIONS: Shape = Struct(&[("labels annotations", Map), ("disableNameSuffixHash immutable", Flag)]);
const GENERATOR: Shape = Struct(&[
    ("name namespace type env", Text),
    ("behavior", OneOf("create merge replace")),
    ("literals files envs", List(&Text)),
    ("options", OPTIONS),
]);
const PATCH: Shape = Struct(&[
    ("path patch", Text),
    ("target", Struct(&[("group version kind name namespace labelSelector annotationSelector", Text)])),
    ("options", Struct(&[("allowNameChange allowKindChange", Flag)])),
]);
const LABELS: Shape =
    Struct(&[("pairs", Map), ("includeSelectors includeTemplates", Flag), ("fields", Unsupported)]);
const KUSTOMIZATION: Shape = Struct(&[
    ("kind", OneOf("Kustomization Component")),
    ("apiVersion namespace namePrefix nameSuffix", Text),
    // `sortOptions` has no effect, because all objects are applied at once.
    ("metadata sortOptions", Any),
    ("resources bases components patchesStrategicMerge", List(&Text)),
    ("commonLabels commonAnnotations", Map),
    ("labels", List(&LABELS)),
    ("configMapGenerator secretGenerator", List(&GENERATOR)),
    ("generatorOptions", OPTIONS),
    ("patches patchesJson6902", List(&PATCH)),
    ("images", List(&Struct(&[("name newName newTag digest", Text), ("tagSuffix", Unsupported)]))),
    ("replicas", List(&Struct(&[("name", Text), ("count", Count)]))),
    ("buildMetadata configurations crds generators imageTags openapi replacements transformers", Unsupported),
    ("helmChartInflationGenerator helmCharts helmGlobals validators vars", Unsupported),
]);

type ErrorFormatter<'a> = &'a dyn Fn(&Field<'_>, String) -> String;

pub(super) fn check_kustomization(root: &Field<'_>, locate: ErrorFormatter<'_>) -> Result<(), String> {
    check_field(root, &KUSTOMIZATION, locate)
}

fn check_field(field: &Field<'_>, shape: &Shape, locate: ErrorFormatter<'_>) -> Result<(), String> {
    let expect = |is_valid: bool, expected: &str| {
        if is_valid { Ok(()) } else { Err(locate(field, format!("expected {expected}"))) }
    };
    match shape {
        _ if field.is_null() => Ok(()),
        Any => Ok(()),
        Text => expect(field.is_string(), "a string; a number needs quotes"),
        OneOf(words) => {
            expect(words.split(' ').any(|word| word == field.text()), &words.replace(' ', " or "))
        }
        Flag => expect(field.is_boolean(), "true or false"),
        Count => expect(field.is_u64(), "a whole number"),
        Map | Struct(_) if !field.is_object() => expect(false, "a mapping"),
        Map => field.map().iter().try_for_each(|(_, entry)| check_field(entry, &Text, locate)),
        List(_) if !field.is_array() => expect(false, "a list"),
        List(item) => field.list().iter().try_for_each(|entry| check_field(entry, item, locate)),
        Struct(rows) => field.map().iter().try_for_each(|(key, entry)| {
            let Some((_, shape)) = rows.iter().find(|(keys, _)| keys.split(' ').any(|it| it == *key)) else {
                let hint = typo_hint(key, rows.iter().flat_map(|(keys, _)| keys.split(' ')));
                return Err(locate(entry, format!("unknown field{hint}")));
            };
            check_field(entry, shape, locate)
        }),
        Unsupported if field.as_array().is_some_and(Vec::is_empty) => Ok(()),
        Unsupported => Err(locate(field, format!("not supported; {USE_KUSTOMIZE}"))),
    }
}
