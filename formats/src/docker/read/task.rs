//! The spec of a task: its resources, its restarts and its placement.

use super::container;
use crate::docker::fields::Fields;
use crate::short::parse_bytes;
use rswarm_control::model::{Affinity, AffinityRule, Placement, Platform, Preference};
use rswarm_control::model::{Bounds, ContainerSpec, IoBound, LogDriver, Resources, Swap, TaskResources};
use rswarm_control::model::{RestartPolicy, TaskSpec};
use std::collections::BTreeMap;

/// Reads everything but the networks.
pub(super) fn spec(from: &mut Fields, before: &TaskSpec) -> TaskSpec {
    from.only("Runtime", &["container"]);
    if !from.has("ContainerSpec") {
        from.reject("ContainerSpec", "required: the container to run");
    }
    let main = before.containers.first().cloned().unwrap_or_else(|| ContainerSpec::new(""));
    let mut container = from.object("ContainerSpec", |from| container::spec(from, &main));
    container.options.log = from
        .object("LogDriver", |from| LogDriver { name: from.text("Name"), options: from.pairs("Options") });
    TaskSpec {
        containers: vec![container],
        resources: from.object("Resources", |from| resources(from, &before.resources.bounds)),
        restart: from.object("RestartPolicy", restart),
        placement: from.object("Placement", |from| placement(from, &before.placement)),
        networks: Vec::new(),
        addresses: before.addresses.clone(),
        force: from.number("ForceUpdate").unwrap_or(0),
        on_node_loss: from.kept("OnNodeLoss", &before.on_node_loss, Fields::named),
    }
}

fn restart(from: &mut Fields) -> RestartPolicy {
    let usual = RestartPolicy::default();
    RestartPolicy {
        condition: from.named("Condition").unwrap_or(usual.condition),
        delay: from.duration("Delay").unwrap_or(usual.delay),
        max_attempts: from.count("MaxAttempts"),
        window: from.duration("Window").unwrap_or(usual.window),
    }
}

fn resources(from: &mut Fields, before: &Bounds) -> TaskResources {
    let (limits, mut bounds) = from.object("Limits", |from| (amounts(from), bounds(from, before)));
    let (reservations, generic) = from.object("Reservations", |from| (amounts(from), generic(from)));
    // Docker puts swap here, while rswarm shows it among the limits.
    if from.has("SwapBytes") {
        bounds.swap = swap(from, "SwapBytes");
    }
    // For this key, 0 is an explicit setting too.
    if from.number::<i64>("MemorySwappiness").is_some() {
        from.reject("MemorySwappiness", "not supported by rswarm");
    }
    TaskResources { limits, reservations, generic, bounds }
}

fn amounts(from: &mut Fields) -> Resources {
    Resources {
        nano_cpus: from.number("NanoCPUs").unwrap_or(0),
        memory_bytes: from.number("MemoryBytes").unwrap_or(0),
    }
}

fn generic(from: &mut Fields) -> BTreeMap<String, u64> {
    let one = |from: &mut Fields| {
        let (kind, count) = (from.text("Kind"), from.number("Value").unwrap_or(0));
        Some((kind?, count))
    };
    let all = from.objects("GenericResources", |from, _| {
        // Swarm stores such a request, but never schedules its tasks.
        if from.has("NamedResourceSpec") {
            from.reject(
                "NamedResourceSpec",
                "resources can only be reserved by count; use DiscreteResourceSpec",
            );
            from.skip(&["NamedResourceSpec"]);
        }
        from.object("DiscreteResourceSpec", one)
    });
    all.into_iter().collect()
}

fn bounds(from: &mut Fields, before: &Bounds) -> Bounds {
    Bounds {
        // Unlimited is -1 in Docker and 0 in rswarm.
        pids: from.count::<i64>("Pids").map(|pids| u64::try_from(pids).unwrap_or(0)),
        swap: from.kept("SwapBytes", &before.swap, swap),
        io_weight: from.kept("BlkioWeight", &before.io_weight, |from, key| from.number(key).unwrap_or(0)),
        io: from.kept("BlkioDevices", &before.io, |from, key| from.objects(key, |from, _| Some(rates(from)))),
        huge_pages: from.kept("HugepageLimits", &before.huge_pages, |from, key| {
            let limit = |from: &mut Fields, _| {
                let (size, bytes) = (from.parsed("PageSize", parse_bytes), from.number("Limit").unwrap_or(0));
                Some((size?, bytes))
            };
            from.objects(key, limit).into_iter().collect()
        }),
        layer_bytes: from.kept("StorageBytes", &before.layer_bytes, Fields::count),
    }
}

fn swap(from: &mut Fields, key: &str) -> Swap {
    match from.count::<i64>(key) {
        None => Swap::None,
        Some(bytes) => u64::try_from(bytes).map_or(Swap::Unlimited, Swap::Bytes),
    }
}

fn rates(from: &mut Fields) -> IoBound {
    IoBound {
        device: from.text("Path").unwrap_or_default(),
        read_bps: from.number("ReadBps").unwrap_or(0),
        write_bps: from.number("WriteBps").unwrap_or(0),
    }
}

fn placement(from: &mut Fields, before: &Placement) -> Placement {
    let platform = |from: &mut Fields, _| {
        let (os, arch) = (from.text("OS").unwrap_or_default(), from.text("Architecture").unwrap_or_default());
        Some(Platform { os, arch })
    };
    Placement {
        constraints: from.each("Constraints", str::parse),
        platforms: from.objects("Platforms", platform),
        max_per_node: from.number("MaxReplicas").unwrap_or(0),
        tolerations: from.kept("Tolerations", &before.tolerations, |from, key| from.each(key, str::parse)),
        affinities: affinities(from, &before.affinities),
        preferences: from
            .objects("Preferences", |from, index| preference(from, before.preferences.get(index))),
        strategy: from.kept("Filling", &before.strategy, Fields::named),
    }
}

fn affinities(from: &mut Fields, before: &[Affinity]) -> Vec<Affinity> {
    let rules = [("Affinities", AffinityRule::Together), ("AntiAffinities", AffinityRule::Apart)];
    let of = |rule: AffinityRule| {
        before.iter().filter(|affinity| affinity.rule == rule).cloned().collect::<Vec<_>>()
    };
    let all = rules.map(|(key, rule)| {
        from.kept(key, &of(rule), |from, key| from.each(key, |text| Affinity::parse(rule, text)))
    });
    // The JSON does not record how the two kinds are interleaved, and reordering them would restart all tasks.
    if all == rules.map(|(_, rule)| of(rule)) { before.to_vec() } else { all.concat() }
}

/// `before` is the previous preference at the same index. Docker clients send an empty object for a preference that
/// they do not know.
fn preference(from: &mut Fields, before: Option<&Preference>) -> Option<Preference> {
    let spread = from.object("Spread", |from| from.parsed("SpreadDescriptor", str::parse));
    let weighted = from.object("Weighted", |from| {
        let (when, weight) = (from.parsed("When", str::parse), from.number("Weight").unwrap_or(1));
        Some(Preference::Weighted { when: when?, weight })
    });
    let unknown = || before.filter(|before| matches!(before, Preference::Weighted { .. })).cloned();
    spread.map(Preference::Spread).or(weighted).or_else(unknown)
}
