//! Checks that the cgroup controllers for resource limits are available.

use super::{Check, failed_check, passed_check};
use rswarm_containers::executor::Executor;
use rswarm_control::model::NodeCondition;
use rswarm_control::report::problems::Kind;
use rswarm_shim::cgroup::MissingController;
use std::path::Path;

const CHECK_NAME: &str = "cgroups";
const CGROUP_MOUNT: &str = "/sys/fs/cgroup";
const CONTROLLERS: [&str; 3] = ["memory", "cpu", "pids"];

/// Checks the cgroup controllers. Without an `executor`, only the root cgroup is checked.
pub(super) fn check(executor: Option<&Executor>) -> Check {
    match executor.map_or_else(
        || missing_controllers_condition(&missing_controllers_at(Path::new(CGROUP_MOUNT))),
        cgroup_condition,
    ) {
        Some(condition) => failed_check(CHECK_NAME, condition),
        None => passed_check(CHECK_NAME, "the memory, cpu and pids controllers are available"),
    }
}

/// The controllers that the executor cannot use.
pub fn missing_controllers(executor: &Executor) -> Vec<&'static str> {
    let name = |controller: &MissingController| match controller {
        MissingController::Memory => "memory",
        MissingController::Cpu => "cpu",
        MissingController::Pids => "pids",
    };
    match executor.missing_controllers() {
        [] if executor.unenforced_limits_reason().is_some() => CONTROLLERS.into(),
        controllers => controllers.iter().map(name).collect(),
    }
}

/// Returns a node condition if some resource limits cannot be enforced.
pub fn cgroup_condition(executor: &Executor) -> Option<NodeCondition> {
    let reason = executor.unenforced_limits_reason()?;
    if !executor.missing_controllers().is_empty() {
        return missing_controllers_condition(&missing_controllers(executor));
    }
    let fix = format!("run the daemon as root, with cgroups mounted at {CGROUP_MOUNT}");
    Some(NodeCondition::new(Kind::Cgroup, format!("resource limits are not enforced: {reason}"), fix))
}

fn missing_controllers_at(mount: &Path) -> Vec<&'static str> {
    let unified = std::fs::read_to_string(mount.join("cgroup.controllers")).ok();
    let is_available = |name: &str| match &unified {
        Some(listed) => listed.split_whitespace().any(|listed| listed == name),
        None => mount.join(name).is_dir(),
    };
    CONTROLLERS.into_iter().filter(|name| !is_available(name)).collect()
}

fn missing_controllers_condition(missing: &[&str]) -> Option<NodeCondition> {
    let options: Vec<String> = missing.iter().map(|name| format!("cgroup_enable={name}")).collect();
    let names = missing.join(" and ");
    (!missing.is_empty()).then(|| {
        NodeCondition::new(
            Kind::Cgroup,
            format!(
                "{names} limits are neither enforced nor measured, because the cgroup controller is disabled"
            ),
            format!(
                "remove `cgroup_disable` from the kernel command line, or on Raspberry Pi OS add `{}` to \
                 /boot/firmware/cmdline.txt, and reboot",
                options.join(" ")
            ),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disabled_memory_controller_is_reported_with_its_kernel_option() {
        let mount = tempfile::tempdir().expect("a directory");
        std::fs::write(mount.path().join("cgroup.controllers"), "cpuset cpu io pids\n").expect("a file");
        let condition =
            missing_controllers_condition(&missing_controllers_at(mount.path())).expect("one is missing");
        assert!(
            condition.message.starts_with("memory limits") && condition.fix.contains("cgroup_enable=memory")
        );
        std::fs::write(mount.path().join("cgroup.controllers"), "cpu memory pids\n").expect("a file");
        assert_eq!(missing_controllers_condition(&missing_controllers_at(mount.path())), None);
    }
}
