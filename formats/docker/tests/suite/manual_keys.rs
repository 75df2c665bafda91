//! The manual's table of JSON keys is what `inspect` shows for any values. `UPDATE_EXPECT=1` writes it.

use crate::strategies::Sample;
use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;
use rswarm_control::model::{FileObject, Network, Service};
use rswarm_formats::docker::value::{Struct, Value};
use rswarm_formats::docker::{file_object, network, service};
use std::collections::BTreeMap;

/// The structures that have a row of their own, with its title.
const ROWS: [(&str, &str); 9] = [
    ("Service", "service"),
    ("ServiceSpec", "Spec, PreviousSpec"),
    ("TaskSpec", "TaskTemplate"),
    ("ContainerSpec", "ContainerSpec"),
    ("UpdateConfig", "UpdateConfig, RollbackConfig"),
    ("EndpointSpec", "EndpointSpec, Endpoint.Spec"),
    ("PortConfig", "Ports[]"),
    ("Content", "secret, config"),
    ("Network", "network"),
];

/// The keys of all structures seen at one field path.
#[derive(Default)]
struct Keys {
    seen: usize,
    keys: BTreeMap<String, Key>,
}

#[derive(Default)]
struct Key {
    position: usize,
    /// Number of structures that show the key even if it is empty.
    always: usize,
    is_list: bool,
    within: Keys,
}

type Rows = BTreeMap<&'static str, Keys>;

impl Keys {
    fn add(&mut self, object: &Struct, rows: &mut Rows) {
        self.seen += 1;
        // Admission rejects a second container.
        for (position, name) in object.names().filter(|name| *name != "Sidecars").enumerate() {
            let key = self.keys.entry(name.to_owned()).or_default();
            key.position = key.position.max(position);
            key.always += usize::from(object.always_serializes(name));
            key.add(object.get(name).expect("it has this name"), rows);
        }
    }

    fn text(&self, separator: &str) -> String {
        let mut keys: Vec<_> = self.keys.iter().collect();
        keys.sort_by_key(|(_, key)| key.position);
        let one = |(name, key): (&String, &Key)| {
            let list = if key.is_list { "[]" } else { "" };
            let text = match key.within.keys.len() {
                0 => name.clone(),
                1 => format!("{name}{list}.{}", key.within.text(",")),
                _ => format!("{name}{list}.{{{}}}", key.within.text(",")),
            };
            if key.always == self.seen { text } else { format!("[{text}]") }
        };
        keys.into_iter().map(one).collect::<Vec<_>>().join(separator)
    }
}

impl Key {
    fn add(&mut self, value: &Value, rows: &mut Rows) {
        match value {
            Value::List(values) => {
                self.is_list = true;
                values.iter().for_each(|value| self.add(value, rows));
            }
            Value::Struct(object) => match ROWS.iter().find(|(kind, _)| *kind == object.kind()) {
                Some((_, title)) => {
                    let mut row = rows.remove(title).unwrap_or_default();
                    row.add(object, rows);
                    rows.insert(title, row);
                }
                None if object.names().next().is_some() => self.within.add(object, rows),
                None => {}
            },
            _ => {}
        }
    }
}

fn add_samples<T: Sample>(rows: &mut Rows, show: impl Fn(&T) -> Value) {
    let mut runner = TestRunner::deterministic();
    let values = T::sample();
    for _ in 0..100 {
        Key::default().add(&show(&values.new_tree(&mut runner).expect("a value").current()), rows);
    }
}

#[test]
fn the_manual_has_the_keys_that_inspect_shows() {
    let mut rows = Rows::new();
    add_samples::<Service>(&mut rows, service::render_service);
    add_samples::<FileObject>(&mut rows, |config| file_object::render_file_object(config, None));
    add_samples::<Network>(&mut rows, network::render_network);
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/json.md");
    let mut page = include_str!("../../../../docs/json.md").to_owned();
    for (title, keys) in rows {
        let head = format!("\n| {title} | ");
        let begin =
            page.find(&head).unwrap_or_else(|| panic!("docs/json.md has no row `{title}`")) + head.len();
        let end = begin + page[begin..].find(" |\n").expect("the row ends");
        page.replace_range(begin..end, &keys.text(", "));
    }
    expect_test::expect_file![path].assert_eq(&page);
}
