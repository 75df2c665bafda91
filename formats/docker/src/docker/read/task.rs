//! The spec of a task: its resources, its restarts and its placement.

use super::container;
use crate::docker::fields::Fields;
use crate::short::parse_bytes;
use rswarm_control::model::{Affinity, AffinityRule, Placement, PlacementPreference, Platform};
use rswarm_control::model::{
    Bounds, ContainerSpec, IoBound, LogDriver, Resources, SkewLimit, Swap, TaskResources,
};
use rswarm_control::model::{ContainerRole, RestartPolicy, TaskSpec};
use std::collections::BTreeMap;

/// Parses a `TaskTemplate`, except for its networks.
pub(super) fn parse_spec(from: &mut Fields, before: &TaskSpec) -> TaskSpec {
    from.accept_only("Runtime", &["container"]);
    if !from.has("ContainerSpec") {
        from.reject("ContainerSpec", "required: the container to run");
    }
    let main = before.containers.first().cloned().unwrap_or_else(|| ContainerSpec::new(""));
    let mut container = from.object("ContainerSpec", |from| container::parse_spec(from, &main));
    container.options.log = from.object("LogDriver", parse_log_driver);
    let sidecars = from.read_or_keep(
        "Sidecars",
        &before.containers.get(1..).unwrap_or_default().to_vec(),
        |from, key| from.objects(key, |from, _| Some(parse_sidecar(from, before))),
    );
    TaskSpec {
        containers: std::iter::once(container).chain(sidecars).collect(),
        resources: from.object("Resources", |from| parse_resources(from, &before.resources.bounds)),
        restart: from.object("RestartPolicy", |from| parse_restart_policy(from, &before.restart)),
        placement: from.object("Placement", |from| parse_placement(from, &before.placement)),
        networks: Vec::new(),
        addresses: before.addresses.clone(),
        force: from.number("ForceUpdate").unwrap_or(0),
        on_node_loss: from.read_or_keep("OnNodeLoss", &before.on_node_loss, Fields::parse_enum),
    }
}

fn parse_log_driver(from: &mut Fields) -> LogDriver {
    LogDriver { name: from.text("Name"), options: from.string_map("Options") }
}

fn parse_sidecar(from: &mut Fields, before: &TaskSpec) -> ContainerSpec {
    let new = ContainerSpec { name: from.text("Name").unwrap_or_default(), ..ContainerSpec::new("") };
    let mut container = container::parse_spec(from, before.matching_container(1, &new.name).unwrap_or(&new));
    let role =
        from.parse_with("Role", |text| ContainerRole::of(text).ok_or("expected main, init or sidecar"));
    container.role = role.unwrap_or(ContainerRole::Sidecar);
    container.awaits_healthy = from.boolean("AwaitHealthy");
    container.resources.limits = from.object("Limits", parse_resource_amounts);
    container.resources.reservations = from.object("Reservations", parse_resource_amounts);
    container.options.log = from.object("LogDriver", parse_log_driver);
    container
}

fn parse_restart_policy(from: &mut Fields, before: &RestartPolicy) -> RestartPolicy {
    let defaults = RestartPolicy::default();
    RestartPolicy {
        condition: from.parse_enum("Condition").unwrap_or(defaults.condition),
        delay: from.duration("Delay").unwrap_or(defaults.delay),
        max_attempts: from.nonzero_number("MaxAttempts"),
        window: from.duration("Window").unwrap_or(defaults.window),
        in_place: from.read_or_keep("InPlace", &before.in_place, Fields::boolean),
        shares_attempts: from.read_or_keep("SharedAttempts", &before.shares_attempts, Fields::boolean),
    }
}

fn parse_resources(from: &mut Fields, before: &Bounds) -> TaskResources {
    let (limits, mut bounds) =
        from.object("Limits", |from| (parse_resource_amounts(from), parse_bounds(from, before)));
    let (reservations, generic) =
        from.object("Reservations", |from| (parse_resource_amounts(from), parse_generic_resources(from)));
    // Also accept `SwapBytes` directly under `Resources`, where Docker has it; rswarm renders it under `Limits`.
    if from.has("SwapBytes") {
        bounds.swap = parse_swap(from, "SwapBytes");
    }
    // Reject `MemorySwappiness` even if it is 0, which for this key does not mean unset.
    if from.number::<i64>("MemorySwappiness").is_some() {
        from.reject("MemorySwappiness", "not supported by rswarm");
    }
    TaskResources { limits, reservations, generic, bounds }
}

fn parse_resource_amounts(from: &mut Fields) -> Resources {
    Resources {
        nano_cpus: from.number("NanoCPUs").unwrap_or(0),
        memory_bytes: from.number("MemoryBytes").unwrap_or(0),
    }
}

fn parse_generic_resources(from: &mut Fields) -> BTreeMap<String, u64> {
    let parse_resource = |from: &mut Fields| {
        let kind = from.text("Kind");
        let count = from.number("Value").unwrap_or(0);
        Some((kind?, count))
    };
    let resources = from.objects("GenericResources", |from, _| {
        // Reject reservations of named resources. Swarm accepts them, but never schedules the tasks.
        if from.has("NamedResourceSpec") {
            from.reject(
                "NamedResourceSpec",
                "resources can only be reserved by count; use DiscreteResourceSpec",
            );
            from.skip(&["NamedResourceSpec"]);
        }
        from.object("DiscreteResourceSpec", parse_resource)
    });
    resources.into_iter().collect()
}

fn parse_bounds(from: &mut Fields, before: &Bounds) -> Bounds {
    Bounds {
        // Unlimited is -1 in Docker and 0 in rswarm.
        pids: from.nonzero_number::<i64>("Pids").map(|pids| u64::try_from(pids).unwrap_or(0)),
        swap: from.read_or_keep("SwapBytes", &before.swap, parse_swap),
        io_weight: from
            .read_or_keep("BlkioWeight", &before.io_weight, |from, key| from.number(key).unwrap_or(0)),
        io: from.read_or_keep("BlkioDevices", &before.io, |from, key| {
            from.objects(key, |from, _| Some(parse_io_rates(from)))
        }),
        huge_pages: from.read_or_keep("HugepageLimits", &before.huge_pages, |from, key| {
            let limit = |from: &mut Fields, _| {
                let size = from.parse_with("PageSize", parse_bytes);
                let bytes = from.number("Limit").unwrap_or(0);
                Some((size?, bytes))
            };
            from.objects(key, limit).into_iter().collect()
        }),
        layer_bytes: from.read_or_keep("StorageBytes", &before.layer_bytes, Fields::nonzero_number),
    }
}

fn parse_swap(from: &mut Fields, key: &str) -> Swap {
    match from.nonzero_number::<i64>(key) {
        None => Swap::None,
        Some(bytes) => u64::try_from(bytes).map_or(Swap::Unlimited, Swap::Bytes),
    }
}

fn parse_io_rates(from: &mut Fields) -> IoBound {
    IoBound {
        device: from.text("Path").unwrap_or_default(),
        read_bps: from.number("ReadBps").unwrap_or(0),
        write_bps: from.number("WriteBps").unwrap_or(0),
    }
}

fn parse_placement(from: &mut Fields, before: &Placement) -> Placement {
    let platform = |from: &mut Fields, _| {
        let os = from.text("OS").unwrap_or_default();
        let arch = from.text("Architecture").unwrap_or_default();
        Some(Platform { os, arch })
    };
    Placement {
        constraints: from.parse_each("Constraints", str::parse),
        platforms: from.objects("Platforms", platform),
        max_per_node: from.number("MaxReplicas").unwrap_or(0),
        tolerations: from
            .read_or_keep("Tolerations", &before.tolerations, |from, key| from.parse_each(key, str::parse)),
        affinities: parse_affinities(from, &before.affinities),
        preferences: from
            .objects("Preferences", |from, index| parse_preference(from, before.preferences.get(index))),
        strategy: from.read_or_keep("Filling", &before.strategy, Fields::parse_enum),
        skew_limits: from.read_or_keep("SkewLimits", &before.skew_limits, |from, key| {
            from.objects(key, |from, _| {
                Some(SkewLimit {
                    topology_key: from.text("TopologyKey").unwrap_or_default(),
                    max_skew: from.number("MaxSkew").unwrap_or(0),
                })
            })
        }),
    }
}

fn parse_affinities(from: &mut Fields, before: &[Affinity]) -> Vec<Affinity> {
    let rules = [("Affinities", AffinityRule::Together), ("AntiAffinities", AffinityRule::Apart)];
    let previous_for = |rule: AffinityRule| {
        before.iter().filter(|affinity| affinity.rule == rule).cloned().collect::<Vec<_>>()
    };
    let affinities = rules.map(|(key, rule)| {
        from.read_or_keep(key, &previous_for(rule), |from, key| {
            from.parse_each(key, |text| Affinity::parse(rule, text))
        })
    });
    // Keep the previous order if the rules are unchanged: the JSON loses it, and reordering would restart all tasks.
    if affinities == rules.map(|(_, rule)| previous_for(rule)) {
        before.to_vec()
    } else {
        affinities.concat()
    }
}

/// Parses a placement preference. An empty object keeps `before`, the previous preference at this index, if that is a
/// weighted one, which Docker clients do not know.
fn parse_preference(from: &mut Fields, before: Option<&PlacementPreference>) -> Option<PlacementPreference> {
    let spread = from.object("Spread", |from| from.parse_with("SpreadDescriptor", str::parse));
    let weighted = from.object("Weighted", |from| {
        let when = from.parse_with("When", str::parse);
        let weight = from.number("Weight").unwrap_or(1);
        Some(PlacementPreference::Weighted { when: when?, weight })
    });
    let unknown = || before.filter(|before| matches!(before, PlacementPreference::Weighted { .. })).cloned();
    spread.map(PlacementPreference::Spread).or(weighted).or_else(unknown)
}
