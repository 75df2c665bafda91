//! Service keys that only apply on a single host, or that are handled before the main parsing pass.

use super::api_socket;
use super::{Applied, Cursor, Draft, Key, Noted, Only, Rejected, handled_elsewhere, no_op};
use crate::files::set::PullPolicy;

pub(super) const KEYS: &[Key<Draft>] = &[
    ("annotations", Noted, "annotations are ignored; use `labels`"),
    ("attach", Applied(no_op), "only affects the output of Docker Compose"),
    ("cgroup", Only(&["private"]), "each container has its own cgroup namespace; remove this key"),
    ("cgroup_parent", Noted, "nodes manage their own cgroups; use `deploy.resources` to set limits"),
    ("cgroupns_mode", Only(&["private"]), "each container has its own cgroup namespace; remove this key"),
    ("credential_spec", Noted, "Windows only, so it is ignored; remove this key"),
    ("develop", Applied(no_op), "only affects local development"),
    ("extends", Applied(handled_elsewhere), ""),
    ("isolation", Only(&["default"]), "Windows only; remove this key"),
    ("models", Rejected, "AI models are not supported; run the model as a service"),
    ("pre_start", Rejected, "run it as a service and wait with `condition: service_completed_successfully`"),
    ("profiles", Applied(handled_elsewhere), ""),
    ("provider", Rejected, "providers are not supported; run the application in a container"),
    (
        "pull_policy",
        Applied(handled_elsewhere),
        "decides whether `up` follows a tag that has moved; with `build`, `up` always builds",
    ),
    ("pull_refresh_after", Applied(handled_elsewhere), "the period of `pull_policy: refresh`"),
    ("runtime", Only(&["runc"]), "the runtime is set in each node's configuration; remove this key"),
    (
        "use_api_socket",
        Applied(api_socket::mount),
        "mounts Docker's socket, at which `x-api: ROLE` gives the service a role",
    ),
    ("uts", Rejected, "a container has its own hostname; write `hostname: \"{{.Node.Hostname}}\"`"),
];

/// Reads a service's `pull_policy`.
pub(super) fn pull_policy(service: &Cursor<'_>) -> Option<PullPolicy> {
    let from = service.get("pull_policy")?;
    let text = from.text().filter(|text| !["", "build"].contains(text))?;
    let refresh_after = service.get("pull_refresh_after").and_then(|period| period.text());
    let policy = PullPolicy::parse(text, refresh_after);
    if policy.is_none() {
        from.warn(
            "ignored: expected always, missing, never, build, daily, weekly, every_DURATION, or refresh with \
             `pull_refresh_after`",
        );
    }
    policy
}
