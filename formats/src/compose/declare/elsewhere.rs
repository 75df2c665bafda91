//! Keys of a service that mean something only on a single machine, or that are read before the others.

use super::api_socket;
use super::{Applied, Cursor, Draft, Key, Noted, Only, Refused, needs_nothing, read_before};

pub(super) const KEYS: &[Key<Draft>] = &[
    ("annotations", Noted, "nothing reads annotations here; programs look at `labels`"),
    ("attach", Applied(needs_nothing), "it is about the output of Docker Compose"),
    ("cgroup", Only(&["private"]), "a container has its own cgroup namespace; leave it out"),
    ("cgroup_parent", Noted, "nodes have their own control groups; `deploy.resources` limits the service"),
    ("cgroupns_mode", Only(&["private"]), "a container has its own cgroup namespace; leave it out"),
    ("credential_spec", Applied(needs_nothing), "it is for Windows"),
    ("develop", Applied(needs_nothing), "it is about development on a single machine"),
    ("extends", Applied(read_before), ""),
    ("isolation", Only(&["default"]), "it is for Windows; leave it out"),
    ("models", Refused, "the cluster runs no language models by itself; run one as a service"),
    ("post_start", Refused, "let the image's entrypoint start the command"),
    ("pre_start", Refused, "make a service of it, and wait with `condition: service_completed_successfully`"),
    ("pre_stop", Refused, "let the program do it when it gets its `stop_signal`"),
    ("profiles", Applied(read_before), ""),
    ("provider", Refused, "the cluster runs containers only; run the program in one"),
    (
        "pull_policy",
        Applied(pull_policy),
        "each deployment looks the image up, unless `--resolve-image` says otherwise",
    ),
    ("pull_refresh_after", Applied(needs_nothing), "each deployment looks the image up"),
    ("runtime", Only(&["runc"]), "each node's configuration names its runtime; leave it out"),
    (
        "use_api_socket",
        Applied(api_socket::mount),
        "mounts Docker's socket, at which `x-api: ROLE` gives the service a role",
    ),
    ("uts", Refused, "a container has its own hostname; write `hostname: \"{{.Node.Hostname}}\"`"),
];

fn pull_policy(from: &Cursor<'_>, _: &mut Draft) {
    if from.text() == Some("never") {
        from.note("an image of this name in a registry wins over a loaded one; `--resolve-image never` asks no registry");
    }
}
