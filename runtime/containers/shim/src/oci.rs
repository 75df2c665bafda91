//! Adapts the OCI specification for an external runtime: fills in the missing fields, resolves user names to IDs,
//! and removes the settings that the shim applies itself.

use std::path::Path;

use serde_json::{Map, Value, json};

use crate::process::User;
use crate::rootfs::DEFAULT_SYSCTLS;

/// The properties of the host and the container's rootfs that the specification depends on.
pub struct HostFacts<'a> {
    /// The directory of the container's root.
    pub root: &'a Path,
    /// The user that the container runs as.
    pub user: &'a User,
    /// Whether this process may raise resource limits.
    pub may_raise_limits: bool,
    /// Looks up this process's hard rlimit by name, such as `RLIMIT_NOFILE`.
    pub hard_limit: &'a dyn Fn(&str) -> Option<u64>,
    /// The `oom_score_adj` of this process.
    pub oom_score_adj: i32,
    /// Whether the kernel has a sysctl with this name.
    pub has_sysctl: &'a dyn Fn(&str) -> bool,
}

/// Completes the specification for an external runtime, which applies no defaults.
pub fn adapt_spec(mut spec: Value, host_facts: &HostFacts<'_>) -> Value {
    spec["root"]["path"] = json!(host_facts.root);
    adapt_process(&mut spec["process"], host_facts);
    // The shim applies resource limits itself, at startup and on each update. The device list is left to the runtime,
    // because it never changes.
    if let Value::Object(resources) = &mut spec["linux"]["resources"] {
        resources.retain(|name, _| name == "devices");
    }
    if let Value::Object(sysctls) = &mut spec["linux"]["sysctl"] {
        sysctls.retain(|name, _| !DEFAULT_SYSCTLS.contains(&name.as_str()) || (host_facts.has_sysctl)(name));
    }
    spec
}

fn adapt_process(process: &mut Value, host_facts: &HostFacts<'_>) {
    let user = host_facts.user;
    process["user"] =
        json!({"uid": user.uid, "gid": user.gid, "additionalGids": user.groups, "umask": 0o022});
    if user.uid != 0 {
        // Clear the effective and permitted capabilities, as the kernel does when a non-root user calls `execve`.
        for set in ["effective", "permitted"] {
            process["capabilities"][set] = json!([]);
        }
    }
    if let Value::Array(env) = &mut process["env"]
        && !env.iter().any(|entry| entry.as_str().is_some_and(|entry| entry.starts_with("HOME=")))
    {
        env.push(json!(format!("HOME={}", user.home_dir)));
    }
    if host_facts.may_raise_limits {
        return;
    }
    // Clamp rlimits to our own hard limits, because external runtimes fail to start the container if one cannot be set.
    if let Value::Array(limits) = &mut process["rlimits"] {
        limits
            .iter_mut()
            .filter_map(Value::as_object_mut)
            .for_each(|limit| clamp_rlimit(limit, host_facts.hard_limit));
    }
    if process["oomScoreAdj"].as_i64().is_some_and(|requested| requested < host_facts.oom_score_adj.into()) {
        process["oomScoreAdj"] = json!(host_facts.oom_score_adj);
    }
}

/// Lowers a limit to the highest value allowed.
fn clamp_rlimit(limit: &mut Map<String, Value>, ceiling: &dyn Fn(&str) -> Option<u64>) {
    let Some(max) = limit.get("type").and_then(Value::as_str).and_then(ceiling) else { return };
    for side in ["soft", "hard"] {
        if limit.get(side).and_then(Value::as_u64).is_some_and(|requested| requested > max) {
            limit.insert(side.into(), json!(max));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(uid: u32) -> User {
        User { uid, gid: 34, groups: vec![40], home_dir: "/srv".into() }
    }

    fn of(user: &User, may_raise_limits: bool) -> Value {
        let spec = json!({
            "root": {"path": "rootfs"},
            "process": {
                "env": ["A=b"], "oomScoreAdj": -5,
                "capabilities": {"bounding": ["CAP_KILL"], "effective": ["CAP_KILL"], "permitted": ["CAP_KILL"]},
                "rlimits": [{"type": "RLIMIT_NOFILE", "soft": 9, "hard": 99}],
            },
            "linux": {
                "resources": {"memory": {"limit": 5}, "devices": [{"allow": false}]},
                "sysctl": {"net.ipv4.ping_group_range": "0 1", "kernel.shmmax": "7"},
            },
        });
        let facts = HostFacts {
            root: Path::new("/there/rootfs"),
            user,
            may_raise_limits,
            hard_limit: &|_| Some(20),
            oom_score_adj: 3,
            has_sysctl: &|_| false,
        };
        adapt_spec(spec, &facts)
    }

    #[test]
    fn user_names_resolve_to_ids_and_only_root_has_effective_capabilities() {
        let web = of(&user(33), true);
        assert_eq!(web["root"]["path"], "/there/rootfs");
        assert_eq!(
            web["process"]["user"],
            json!({"uid": 33, "gid": 34, "additionalGids": [40], "umask": 18})
        );
        assert_eq!(web["process"]["env"], json!(["A=b", "HOME=/srv"]));
        let sets = |spec: &Value| {
            ["bounding", "effective", "permitted"]
                .map(|set| spec["process"]["capabilities"][set].as_array().unwrap().len())
        };
        assert_eq!(sets(&web), [1, 0, 0]);
        assert_eq!(sets(&of(&user(0), true)), [1, 1, 1]);
    }

    #[test]
    fn settings_that_the_shim_applies_or_the_machine_rejects_are_omitted() {
        let free = of(&user(0), true);
        assert_eq!(free["linux"]["resources"], json!({"devices": [{"allow": false}]}));
        assert_eq!(free["linux"]["sysctl"], json!({"kernel.shmmax": "7"}));
        assert_eq!(free["process"]["oomScoreAdj"], -5);
        assert_eq!(free["process"]["rlimits"][0]["hard"], 99);
        let bound = of(&user(0), false);
        assert_eq!(bound["process"]["oomScoreAdj"], 3);
        assert_eq!(bound["process"]["rlimits"], json!([{"type": "RLIMIT_NOFILE", "soft": 9, "hard": 20}]));
    }
}
