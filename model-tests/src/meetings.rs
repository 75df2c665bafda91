//! Which features have met on one object. An object is a stack with all its parts, or a service outside a stack with its
//! volume. Only accepted steps count, and one about the whole cluster acts on the objects that exist.

use crate::files::FRONT;
use crate::history::Step;
use crate::verb::{Feature, Target};
use rswarm_control::model::{DEFAULT_NAMESPACE, qualify};
use std::collections::{BTreeMap, BTreeSet};

pub type Pair = (Feature, Feature);

#[derive(Clone, Default)]
pub struct Meetings {
    features: BTreeMap<String, BTreeSet<Feature>>,
    words: BTreeMap<String, BTreeSet<&'static str>>,
}

impl Meetings {
    /// Records a step that names some services, of those that exist.
    pub fn record(&mut self, step: &Step, named: &BTreeSet<String>, existing: &[String]) {
        let facts = step.verb.facts();
        let mut features: BTreeSet<_> = step.options.keys().filter_map(|key| key.feature()).collect();
        features.extend(facts.features);
        features.extend((step.namespace() != DEFAULT_NAMESPACE).then_some(Feature::Namespace));

        let objects: Vec<&String> = match facts.target {
            Target::Node | Target::Cluster if step.verb.is_disruptive() => existing.iter().collect(),
            // A push also names the sync's other stacks, which its options do not concern.
            Target::Stack => {
                named.iter().filter(|name| object_of(name) == *name).chain([&step.target]).collect()
            }
            _ => named.iter().collect(),
        };
        let front = qualify(step.namespace(), FRONT);
        // A stack's manifests can have it without any workload.
        if facts.target == Target::Stack {
            let words = step.options.keys().map(|key| key.word()).chain([step.verb.word()]);
            self.words.entry(front).or_default().extend(words);
        }
        // A secret that nothing mounts meets no feature, but a rollback can mount it again.
        if facts.target == Target::Secret {
            self.mark(&step.target, step.verb.word());
        }
        for name in objects {
            let object = object_of(name).to_owned();
            let words = step.options.keys().map(|key| key.word()).chain([step.verb.word()]);
            self.words.entry(object.clone()).or_default().extend(words);
            self.features.entry(object).or_default().extend(&features);
        }
    }

    /// Adds a word for something else that has happened to an object.
    pub fn mark(&mut self, name: &str, word: &'static str) {
        self.words.entry(object_of(name).to_owned()).or_default().insert(word);
    }

    /// The verbs and options that have acted on an object.
    pub fn words_of(&self, name: &str) -> BTreeSet<&'static str> {
        self.words.get(object_of(name)).cloned().unwrap_or_default()
    }

    pub fn pairs(&self) -> BTreeSet<Pair> {
        self.features
            .values()
            .flat_map(|features| pairs_of(&Vec::from_iter(features.iter().copied())))
            .collect()
    }
}

/// All pairs of features, each in the order of the list.
pub fn pairs_of(features: &[Feature]) -> Vec<Pair> {
    let with_later = |(at, first): (usize, &Feature)| {
        Vec::from_iter(features[at + 1..].iter().map(|second| (*first, *second)))
    };
    features.iter().enumerate().flat_map(with_later).collect()
}

/// `shop` for `shop_web`, and `web` for `web-data`.
pub fn object_of(name: &str) -> &str {
    name.split(['_', '-']).next().unwrap_or(name)
}
