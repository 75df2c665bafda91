//! The laws that compare two futures of one world.

use crate::history::{Key, Step};
use crate::image::Image;
use crate::law::{Cause, Law};
use crate::observation::{Cluster, Exit, Reply};
use crate::oracle::Oracle;
use crate::simulated::Simulated;
use crate::verb::Verb;
use std::collections::BTreeSet;

/// The updates that the manual rules out, by a part of their error, with the page that says so.
const DOCUMENTED_REJECTIONS: &[(&str, &str)] = &[
    ("canary", "canary.md#limits"),
    ("would start without it if the backup policy were removed", "recovery.md#holds"),
    ("cannot become", "services.md"),
    // A mount, a replica count or a policy that was set by hand stays.
    ("conflicts with its autoscaling policy", "stacks.md#deploying"),
    ("has no single current copy", "stacks.md#deploying"),
    ("remove it from that service first", "stacks.md#deploying"),
];

/// Compares a world that keeps its leader with one that has got another.
pub fn check_failover(oracle: &mut Oracle, kept: Simulated, changed: Simulated) {
    let [expected, actual] = [kept, changed].map(|mut cluster| {
        play(&mut cluster, &Step::new(Verb::Wait, 100));
        let servers = cluster
            .snapshot()
            .containers
            .into_iter()
            .filter(|container| container.image.is_server() && container.image.is_good());
        BTreeSet::from_iter(servers.map(|container| format!("{} {}", container.service, container.image)))
    });
    oracle.check(Law::Failover, "", Cause::Command(Verb::NewLeader), expected == actual, || {
        format!("{actual:?} run instead of {expected:?}")
    });
}

/// Tries a rejected file again without the stack's earlier release.
pub fn check_whole_stack(oracle: &mut Oracle, cluster: &Simulated, step: &Step, reply: &Reply) {
    // Pruning spares the services of other profiles.
    let replaces_all =
        matches!(step.verb, Verb::Up | Verb::StackDeploy) && step.has(Key::Prune) && !step.has(Key::Profile);
    let is_documented = DOCUMENTED_REJECTIONS.iter().any(|(part, _)| reply.text.contains(part));
    let is_crowded_out = reply.text.contains("quota") && has_unprunable_share(oracle, cluster, step);
    // Without the stack, a waiting update of another one may free a port. One that was published by hand stays.
    let is_blocked_by_other = oracle.services().any(|(name, spec)| {
        let is_kept =
            oracle.is_handmade(name) && step.requested_images().iter().any(|(declared, _)| declared == name);
        let is_named = reply.text.split(',').any(|part| part.ends_with(&format!("by service {name}")));
        let is_hidden = spec.ports.iter().any(|port| {
            reply.text.contains(&format!("port {port} is already in use by a service in another namespace"))
        });
        (is_kept || spec.stack.as_ref() != Some(&step.target)) && (is_named || is_hidden)
    });
    if !replaces_all || is_crowded_out || is_blocked_by_other || reply.exit != Exit::Rejected || is_documented
    {
        return;
    }
    let is_accepted = |removes_stack: bool| {
        let mut fork = cluster.clone();
        if removes_stack {
            play(&mut fork, &Step::new(Verb::StackRm, &step.target));
        }
        play(&mut fork, &Step::new(Verb::Wait, 5));
        fork.submit(step).is_accepted()
    };
    let has_other_cause = !is_accepted(true) || is_accepted(false);
    oracle.check(Law::WholeStack, &step.target, Cause::Command(step.verb), has_other_cause, || {
        reply.text.clone()
    });
}

/// Whether pruning cannot free a share of the quota yet: that of a one-off container, or of a run that has started.
fn has_unprunable_share(oracle: &Oracle, cluster: &Simulated, step: &Step) -> bool {
    let declared = step.requested_images();
    let is_pruned = |service: &str| {
        let is_in_stack = oracle
            .services()
            .any(|(name, spec)| name == service && spec.stack.as_ref() == Some(&step.target));
        is_in_stack && declared.iter().all(|(name, _)| name != service)
    };
    let containers = cluster.clone().snapshot().containers;
    let mut runs = containers.iter().filter(|container| !container.image.is_server());
    runs.any(|run| is_pruned(run.cron_job().unwrap_or(&run.service)))
        || oracle.services().any(|(_, spec)| spec.image == Image::ONE_OFF)
}

fn play(cluster: &mut Simulated, step: &Step) {
    if cluster.submit(step).is_accepted() {
        cluster.finish(step);
    }
}
