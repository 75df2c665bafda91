//! The options of `service create` and `service update` for the placement of tasks.

use super::flags::update_list;
use super::removals::removal_warnings;
use clap::ValueEnum;
use rswarm_control::model::{
    Affinity, AffinityRule, GenericResourceRequest, PlacementPreference, PlacementStrategy, TaskSpec,
    Toleration,
};

/// The placement strategy, as an option's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum StrategyArg {
    /// The cluster's setting
    Default,
    /// Prefer the node with the fewest tasks
    Spread,
    /// Prefer the node with the most reservations
    Binpack,
}

impl StrategyArg {
    /// The placement strategy; `None` for the cluster's setting.
    pub fn into_strategy(self) -> Option<PlacementStrategy> {
        match self {
            Self::Default => None,
            Self::Spread => Some(PlacementStrategy::Spread),
            Self::Binpack => Some(PlacementStrategy::BinPack),
        }
    }
}

fn parse_affinity(text: &str) -> Result<Affinity, String> {
    Affinity::parse(AffinityRule::Together, text).map_err(|error| error.to_string())
}

fn parse_anti_affinity(text: &str) -> Result<Affinity, String> {
    Affinity::parse(AffinityRule::Apart, text).map_err(|error| error.to_string())
}

/// The placement options of `service create`.
#[derive(Debug, Default, clap::Args)]
pub struct PlacementOptions {
    /// Placement preference: spread evenly (spread=node.labels.zone) or prefer matching nodes
    /// (prefer=node.labels.disk==ssd,weight=10)
    #[arg(long = "placement-pref", value_name = "spread=KEY|prefer=KEY==VALUE,weight=N")]
    preferences: Vec<PlacementPreference>,
    /// Co-locate with a service's tasks: on the same node, or on nodes with the same label value
    #[arg(long = "affinity", value_name = "SERVICE[,over=KEY][,weight=N]", value_parser = parse_affinity)]
    near: Vec<Affinity>,
    /// Avoid nodes that run a service's tasks, and keep its tasks away from this one's
    #[arg(long = "anti-affinity", value_name = "SERVICE[,over=KEY][,weight=N]", value_parser = parse_anti_affinity)]
    far: Vec<Affinity>,
    /// Tolerate a node taint; * tolerates all
    #[arg(long = "toleration", value_name = "KEY[=VALUE][:EFFECT]")]
    tolerations: Vec<Toleration>,
    /// Reserve generic resources that nodes advertise
    #[arg(long = "generic-resource", value_name = "KIND=NUMBER")]
    generic: Vec<GenericResourceRequest>,
    #[command(flatten)]
    both: SharedOptions,
}

/// Options that are the same for `create` and `update`.
#[derive(Debug, Default, clap::Args)]
struct SharedOptions {
    /// Maximum number of tasks per node; 0 for no limit
    #[arg(long, visible_alias = "max-replicas-per-node", value_name = "N")]
    replicas_max_per_node: Option<u32>,
    /// Placement strategy among equally suitable nodes
    #[arg(long, value_enum)]
    placement: Option<StrategyArg>,
}

impl SharedOptions {
    fn apply(self, task: &mut TaskSpec) {
        if let Some(max) = self.replicas_max_per_node {
            task.placement.max_per_node = max;
        }
        if let Some(strategy) = self.placement {
            task.placement.strategy = strategy.into_strategy();
        }
    }
}

impl PlacementOptions {
    pub fn apply(self, task: &mut TaskSpec) {
        let Self { preferences, near, far, tolerations, generic, both } = self;
        task.placement.preferences.extend(preferences);
        task.placement.affinities.extend(near.into_iter().chain(far));
        task.placement.tolerations.extend(tolerations);
        task.resources.generic.extend(generic.into_iter().map(|resource| (resource.kind, resource.count)));
        both.apply(task);
    }
}

/// The placement options of `service update`.
#[derive(Debug, Default, clap::Args)]
pub struct PlacementChanges {
    /// Add a preference after the existing ones
    #[arg(long, value_name = "spread=KEY|prefer=KEY==VALUE,weight=N")]
    placement_pref_add: Vec<PlacementPreference>,
    /// Remove a preference
    #[arg(long, value_name = "spread=KEY|prefer=KEY==VALUE,weight=N")]
    placement_pref_rm: Vec<PlacementPreference>,
    /// Add an affinity to a service
    #[arg(long, value_name = "SERVICE[,over=KEY][,weight=N]", value_parser = parse_affinity)]
    affinity_add: Vec<Affinity>,
    /// Remove an affinity to a service
    #[arg(long, value_name = "SERVICE")]
    affinity_rm: Vec<String>,
    /// Add an anti-affinity to a service
    #[arg(long, value_name = "SERVICE[,over=KEY][,weight=N]", value_parser = parse_anti_affinity)]
    anti_affinity_add: Vec<Affinity>,
    /// Remove an anti-affinity to a service
    #[arg(long, value_name = "SERVICE")]
    anti_affinity_rm: Vec<String>,
    /// Tolerate a taint
    #[arg(long, value_name = "KEY[=VALUE][:EFFECT]")]
    toleration_add: Vec<Toleration>,
    /// Remove a toleration
    #[arg(long, value_name = "KEY[=VALUE][:EFFECT]")]
    toleration_rm: Vec<Toleration>,
    /// Reserve generic resources, or change their number
    #[arg(long, value_name = "KIND=NUMBER")]
    generic_resource_add: Vec<GenericResourceRequest>,
    /// Remove a generic resource reservation
    #[arg(long, value_name = "KIND")]
    generic_resource_rm: Vec<String>,
    #[command(flatten)]
    both: SharedOptions,
}

impl PlacementChanges {
    /// Warnings about attempts to remove placement settings that the task does not have.
    pub fn removal_warnings(&self, task: &TaskSpec) -> Vec<String> {
        let placement = &task.placement;
        let has_affinity = |rule: AffinityRule, service: &String| {
            placement.affinities.iter().any(|affinity| affinity.rule == rule && affinity.service == *service)
        };
        let kinds = &task.resources.generic;
        [
            removal_warnings("--placement-pref-rm", &self.placement_pref_rm, |rule| {
                placement.preferences.contains(rule)
            }),
            removal_warnings("--affinity-rm", &self.affinity_rm, |service| {
                has_affinity(AffinityRule::Together, service)
            }),
            removal_warnings("--anti-affinity-rm", &self.anti_affinity_rm, |service| {
                has_affinity(AffinityRule::Apart, service)
            }),
            removal_warnings("--toleration-rm", &self.toleration_rm, |taint| {
                placement.tolerations.contains(taint)
            }),
            removal_warnings("--generic-resource-rm", &self.generic_resource_rm, |kind| {
                kinds.contains_key(kind)
            }),
        ]
        .concat()
    }

    pub fn apply(self, task: &mut TaskSpec) {
        let placement = &mut task.placement;
        update_list(&mut placement.preferences, &self.placement_pref_rm, self.placement_pref_add);
        update_list(&mut placement.tolerations, &self.toleration_rm, self.toleration_add);
        placement.affinities.retain(|rule| match rule.rule {
            AffinityRule::Together => !self.affinity_rm.contains(&rule.service),
            AffinityRule::Apart => !self.anti_affinity_rm.contains(&rule.service),
        });
        let added: Vec<Affinity> = self.affinity_add.into_iter().chain(self.anti_affinity_add).collect();
        placement.affinities.retain(|rule| {
            let is_same_rule = |new: &&Affinity| {
                (new.rule, &new.service, &new.topology_key) == (rule.rule, &rule.service, &rule.topology_key)
            };
            !added.iter().any(|new| is_same_rule(&new))
        });
        placement.affinities.extend(added);
        let generic = &mut task.resources.generic;
        generic.retain(|kind, _| !self.generic_resource_rm.contains(kind));
        generic.extend(self.generic_resource_add.into_iter().map(|resource| (resource.kind, resource.count)));
        self.both.apply(task);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parser::arguments;

    fn format_placement(task: &TaskSpec) -> String {
        let placement = &task.placement;
        let mut words: Vec<String> = placement.preferences.iter().map(ToString::to_string).collect();
        words.extend(placement.affinities.iter().map(|rule| format!("{:?} {rule}", rule.rule)));
        words.extend(placement.tolerations.iter().map(ToString::to_string));
        words.extend(task.resources.generic.iter().map(|(kind, count)| format!("{kind}={count}")));
        words.push(format!("{} {:?}", placement.max_per_node, placement.strategy));
        words.join("; ")
    }

    #[test]
    fn placement_rules_are_created_and_updated() {
        let mut task = TaskSpec::default();
        let message = "create --placement-pref spread=node.labels.zone --affinity db \
                     --anti-affinity web,over=node.labels.rack --toleration gpu --generic-resource gpu=2 \
                     --replicas-max-per-node 2 --placement binpack";
        arguments::<PlacementOptions>(message.split(' ')).expect("it parses").apply(&mut task);
        expect_test::expect!["spread=node.labels.zone; Together db; Apart web,over=node.labels.rack; gpu; gpu=2; 2 Some(BinPack)"]
            .assert_eq(&format_placement(&task));
        let message = "update --placement-pref-rm spread=node.labels.zone \
                     --placement-pref-add prefer=node.role==worker,weight=3 --affinity-rm db \
                     --anti-affinity-add web,over=node.labels.rack,weight=9 --toleration-rm gpu \
                     --generic-resource-rm gpu --generic-resource-add nic=1 --placement default";
        arguments::<PlacementChanges>(message.split(' ')).expect("it parses").apply(&mut task);
        expect_test::expect![
            "prefer=node.role==worker,weight=3; Apart web,over=node.labels.rack,weight=9; nic=1; 2 None"
        ]
        .assert_eq(&format_placement(&task));
    }

    #[test]
    fn invalid_values_are_rejected() {
        for message in [
            ["create", "--affinity", "db,near"],
            ["create", "--placement-pref", "zone"],
            ["create", "--generic-resource", "gpu"],
            ["create", "--toleration", ":x"],
            ["create", "--placement", "tight"],
        ] {
            assert!(arguments::<PlacementOptions>(message).is_err(), "{message:?}");
        }
    }
}
