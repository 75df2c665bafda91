//! Checks that the kernel has the features that containers and their networks need.

use super::{Check, failed_check, missing_privileges, passed_check, skipped_check, warning_check};
use rswarm_control::model::NodeCondition;
use rswarm_control::report::problems::Kind;
use rswarm_netoverlay::host;
use rswarm_shim::kernel::{self, MissingFeature};

pub(super) const CHECK_NAME: &str = "kernel";

pub(super) async fn run_checks() -> Vec<Check> {
    if let Some(reason) = missing_privileges() {
        return vec![skipped_check(CHECK_NAME, reason)];
    }
    let missing = missing_features().await;
    if missing.is_empty() {
        let release = rustix::system::uname().release().to_string_lossy().into_owned();
        return vec![passed_check(CHECK_NAME, format!("Linux {release} has all required features"))];
    }
    // Inside a user namespace (a rootless lab, for example), missing features are only warnings, because the node is
    // still useful there.
    let is_strict = is_initial_user_namespace();
    let check = |(condition, is_required)| {
        if is_required && is_strict {
            failed_check(CHECK_NAME, condition)
        } else {
            warning_check(CHECK_NAME, condition)
        }
    };
    missing.into_iter().map(check).collect()
}

/// The missing kernel features, each with a flag that is `true` if the feature is required.
pub async fn missing_features() -> Vec<(NodeCondition, bool)> {
    let for_containers =
        kernel::missing_features().into_iter().map(|feature| (describe_missing(feature), true));
    for_containers.chain(missing_network_features().await).collect()
}

fn describe_missing(feature: MissingFeature) -> NodeCondition {
    let (message, fix) = match feature {
        MissingFeature::SystemCall { name, since } => (
            format!(
                "the kernel lacks the system call {name} (Linux {since}), which is needed for containers"
            ),
            "install Linux 5.14 or newer; inside a container, turn its seccomp profile off",
        ),
        MissingFeature::Overlay => (
            "the kernel lacks overlay, which is needed for containers".to_owned(),
            "run `modprobe overlay`; if that fails, reboot into the installed kernel",
        ),
    };
    NodeCondition::new(Kind::Kernel, message, fix.to_owned())
}

async fn missing_network_features() -> Vec<(NodeCondition, bool)> {
    let condition = |message, fix| NodeCondition::new(Kind::Kernel, message, fix);
    match host::missing_features().await {
        Ok(features) => {
            let describe = |feature: host::MissingFeature| {
                if !is_initial_user_namespace() {
                    let message = format!(
                        "{} is not available in this user namespace, and is needed for {}",
                        feature.module, feature.purpose
                    );
                    return (condition(message, "run the node or its lab as root".into()), feature.required);
                }
                let message =
                    format!("the kernel lacks {}, which is needed for {}", feature.module, feature.purpose);
                (condition(message, feature.fix()), feature.required)
            };
            features.into_iter().map(describe).collect()
        }
        Err(error) => {
            let fix =
                "run rswarm as root on a machine or VM; in a container it needs full privileges".to_owned();
            vec![(condition(format!("cannot create a network namespace: {error}"), fix), true)]
        }
    }
}

fn is_initial_user_namespace() -> bool {
    let map = std::fs::read_to_string("/proc/self/uid_map");
    map.is_ok_and(|map| map.split_whitespace().eq(["0", "0", "4294967295"]))
}
