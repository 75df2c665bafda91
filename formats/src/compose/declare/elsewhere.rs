//! Service keys that only apply on a single host, or that are handled before the main parsing pass.

use super::api_socket;
use super::{Applied, Cursor, Draft, Key, Noted, Only, Rejected, handled_elsewhere, no_op};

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
        Applied(pull_policy),
        "with `build`, `up` always builds; otherwise `--resolve-image` decides when the image is resolved",
    ),
    ("pull_refresh_after", Applied(no_op), "each deployment resolves the image"),
    ("runtime", Only(&["runc"]), "the runtime is set in each node's configuration; remove this key"),
    (
        "use_api_socket",
        Applied(api_socket::mount),
        "mounts Docker's socket, at which `x-api: ROLE` gives the service a role",
    ),
    ("uts", Rejected, "a container has its own hostname; write `hostname: \"{{.Node.Hostname}}\"`"),
];

fn pull_policy(from: &Cursor<'_>, _: &mut Draft) {
    if from.text() == Some("never") {
        from.warn("a registry image takes precedence over a loaded one of the same name; use `--resolve-image never` to skip the registry");
    }
}
