//! Manual changes to synced stacks.

use super::*;
use rswarm_control::admission::RequestResult;
use rswarm_control::leader::sync::Blocker;
use rswarm_control::{Change, service_warnings};
use std::sync::Arc;

fn scale(replicas: u32) -> Request {
    Request::ScaleService { service: "shop_web".into(), replicas }
}

fn replicas(ops: &Ops) -> u32 {
    ops.web().effective_mode().replicas().unwrap()
}

#[test]
fn a_manual_change_is_reverted_after_an_hour_unless_the_sync_is_paused() {
    let stacks = [stack("shop", "web=v1")];
    let mut ops = Ops::new(&stacks);
    ops.submit(&scale(5)).assert("drifted", "v1", "");
    assert!(service_warnings(&ops.world.state, ops.web().id).concat().contains("reverts that in 60 min"));
    assert_eq!(replicas(ops.push(&stacks).run(3599)), 5, "an unrelated commit keeps the change");
    assert_eq!(replicas(ops.run(2).assert("synced", "v1", "")), 2);
    ops.submit(&scale(5)).submit(&scale(2)).assert("synced", "v1", "");

    ops.submit(&Request::RemoveService { service: "shop_web".into() });
    ops.act(SyncAction::Pause(Some(Duration::from_secs(3700))));
    assert_eq!(ops.run(3699).world.state.services().count(), 0);
    ops.run(2).assert("synced", "v1", "");
}

#[test]
fn a_manual_change_after_a_rollback_warns_of_the_commit_that_will_replace_it() {
    let blocker = Some(Blocker::MissingImage("no image".into()));
    let mut ops = Ops::new(&[stack("shop", "web=v1")]);
    ops.push(&[stack("shop", "web=v2")]).run(60).roll_back_web().run(60);
    ops.push(&[StackSource { blocker, ..stack("shop", "web=v3") }]).run(5).submit(&scale(5));
    let warnings = service_warnings(&ops.world.state, ops.web().id).concat();
    assert!(warnings.contains("has yet to deploy a newer commit"), "{warnings}");

    ops.head.stacks[0].blocker = None;
    assert_eq!(replicas(ops.run(60).assert("synced", "v3", "")), 2);
}

#[test]
fn committing_a_manual_change_keeps_it() {
    let mut ops = Ops::new(&[shop_with("v1", |_| ())]);
    ops.submit(&scale(5))
        .push(&[shop_with("v1", |it| it.mode = spec("", 5, "").mode)])
        .run(15)
        .assert("synced", "v1", "");
    assert_eq!(replicas(ops.push(&[shop_with("broken", |_| ())]).run(30)), 5);
}

#[test]
fn autoscaling_restarts_undeclared_fields_and_automatic_rollbacks_are_not_drift() {
    let mut declared = set("shop", "web=v1");
    Arc::make_mut(&mut declared.services[0].spec.task).resources.reservations.nano_cpus = 10_000_000;
    let policy = AutoscalePolicy { min: 2, max: 8, cpu_percent: 70, ..AutoscalePolicy::default() };
    declared.autoscale.insert("shop_web".into(), policy);
    let mut ops = Ops::new(&[StackSource::new("shop", declared)]);
    let service = ops.web().id;
    let reason = String::new();
    ops.world
        .commit(vec![Change::SetReplicas { service, version: None, replicas: 8, reason, author: None }])
        .unwrap();
    let update = |ops: &mut Ops, image: &str| {
        let mut spec = ServiceSpec { mode: ops.web().effective_mode(), ..ops.web().spec.clone() };
        spec.update.failure_action = FailureAction::Rollback;
        let task = Arc::make_mut(&mut spec.task);
        task.force = 1;
        task.containers[0].image = image.into();
        ops.submit(&Request::UpdateService {
            service: "shop_web".into(),
            version: None,
            spec,
            networks: Vec::new(),
        });
    };
    update(&mut ops, "v1");
    assert_eq!(replicas(ops.assert("synced", "v1", "").run(120)), 8);
    update(&mut ops, "broken");
    ops.assert("drifted", "broken", "").run(30).assert("synced", "v1", "");
}

#[test]
fn a_stack_waits_for_an_external_secret_whose_rotation_is_not_drift() {
    let file = FileReference { name: "key".into(), ..FileReference::default() };
    let stacks = [shop_with("v1", |it| Arc::make_mut(&mut it.task).containers[0].options.secrets.push(file))];
    let mut ops = Ops::new(&stacks);
    let kind = FileObjectKind::Secret;
    assert_eq!(ops.sync().stacks["shop"].state, SyncState::Waiting);
    let [payload, next] = [b"a", b"b"].map(|bytes| {
        match ops.world.submit(&Request::AddPayload(RedactedBytes(bytes[..].into()))) {
            Ok(RequestResult::Payload(id)) => id,
            other => panic!("{other:?}"),
        }
    });
    ops.submit(&Request::CreateFileObject(FileObjectSpec {
        kind,
        name: "key".into(),
        payload,
        ..FileObjectSpec::default()
    }));
    ops.run(15).submit(&Request::UpdateFileObject {
        kind,
        file_object: "key".into(),
        version: None,
        labels: None,
        payload: Some(next),
    });
    assert_eq!(ops.push(&stacks).assert("synced", "v1", "").releases(), 1);
}

#[test]
fn an_existing_stack_is_adopted_without_restarts() {
    let mut ops = Ops::empty();
    ops.submit(&Request::ApplySet(set("shop", "web=v1"))).world.run_coarsely(Duration::from_secs(10));
    let tasks = ops.world.running();
    assert_eq!(
        ops.push(&[stack("shop", "web=v1")]).run(10).assert("synced", "v1", "").world.running(),
        tasks
    );
}

#[test]
fn a_service_rollback_holds_until_a_retry() {
    let mut ops = Ops::new(&[stack("shop", "web=v1")]);
    ops.push(&[stack("shop", "web=v2")]).run(60).roll_back_web().run(60).assert("held", "v1", "shop_web");
    ops.push(&[stack("shop", "web=v2")]).run(60).assert("held", "v1", "shop_web");
    ops.act(SyncAction::Retry).run(60).assert("synced", "v2", "");
}

#[test]
fn a_sync_rollback_holds_until_a_commit_changes_the_stack() {
    let mut ops = Ops::new(&[stack("shop", "web=v1")]);
    let second = ops.push(&[stack("shop", "web=v2")]).run(60).head.id.clone();
    for services in ["web=broken", "web=v3", "web=v3"] {
        ops.push(&[stack("shop", services)]).run(60);
    }
    for (to, image) in [("", "v2"), ("", "v1"), (second.as_str(), "v2")] {
        ops.act(SyncAction::Rollback { to: to.into() }).run(60).assert("held", image, "a commit changes");
    }
    ops.push(&[stack("shop", "web=v3")]).run(60).assert("held", "v2", "a commit changes");
    ops.push(&[stack("shop", "web=v4")]).run(60).assert("synced", "v4", "");
}

#[test]
fn stack_commands_pause_syncing_until_it_is_resumed() {
    let owner = || "shop".to_owned();
    for request in [
        Request::RollbackSet { owner: owner(), to: None },
        Request::ApplySet(set("shop", "web=v1")),
        Request::RemoveSet { owner: owner() },
    ] {
        let mut ops = Ops::new(&[stack("shop", "web=v1")]);
        ops.push(&[stack("shop", "web=v2")])
            .run(60)
            .submit(&request)
            .run(60)
            .push(&[stack("shop", "web=v3")]);
        assert!(sync::pause_notice(&ops.world.state, "shop").is_some());
        assert!(ops.world.state.services().all(|it| it.spec.task.containers[0].image == "v1"));
        ops.act(SyncAction::Resume).run(60).assert("synced", "v3", "");
    }
}

#[test]
fn removing_a_sync_keeps_its_stacks_by_default() {
    for (with_stacks, left) in [(false, 2), (true, 0)] {
        let mut ops = Ops::new(&[stack("shop", "web=v1"), stack("blog", "web=v1")]);
        assert_eq!(ops.act(SyncAction::Remove { with_stacks }).world.state.services().count(), left);
    }
}

#[test]
fn a_rollback_neither_returns_to_what_an_earlier_one_left_nor_moves_other_stacks() {
    let commit = |shop, blog| [stack("shop", shop), stack("blog", blog)];
    let mut ops = Ops::new(&commit("web=v1", "web=v1"));
    for (shop, blog) in [("web=v2", "web=v1"), ("web=v2", "web=v2"), ("web=left", "web=v2")] {
        ops.push(&commit(shop, blog)).run(60);
    }
    ops.roll_back().run(60).push(&commit("web=v4", "web=v2")).run(60);
    ops.roll_back().run(60).assert("held", "v2", "").roll_back().run(60).assert("held", "v1", "");
    let again =
        Request::ChangeSync { name: "ops".into(), action: SyncAction::Rollback { to: String::new() } };
    assert!(ops.world.submit(&again).unwrap_err().to_string().contains("no earlier good release"));
    assert_eq!(ops.world.state.releases_of("blog").len(), 2);
}

#[test]
fn suspending_or_changing_a_declared_policy_is_drift() {
    let policy = AutoscalePolicy { min: 2, max: 4, cpu_percent: 70, ..AutoscalePolicy::default() };
    let shop = |services| {
        [StackSource::new(
            "shop",
            DeclaredSet { autoscale: [("shop_web".into(), policy.clone())].into(), ..set("shop", services) },
        )]
    };
    let change = |policy| Request::SetAutoscale { service: "shop_web".into(), version: None, policy };
    let wider = AutoscalePolicy { max: 9, ..policy.clone() };
    for (request, count) in [(scale(0), 2), (scale(6), 4), (change(None), 2), (change(Some(wider)), 2)] {
        let mut ops = Ops::new(&shop("web=v1"));
        let spec = Box::new(SyncSpec { drift_grace: Duration::from_secs(20), ..ops.sync().spec.clone() });
        ops.act(SyncAction::Update { spec, secrets: SyncSecrets::default() }).poll();
        ops.submit(&request).assert("drifted", "v1", "").run(30).assert("synced", "v1", "");
        let autoscale = ops.web().autoscale.as_ref().unwrap();
        assert_eq!((&autoscale.policy, autoscale.is_suspended, autoscale.replicas), (&policy, false, count));
        ops.submit(&scale(3)).assert("synced", "v1", "");
        assert_eq!(replicas(ops.submit(&scale(0)).push(&shop("web=v2"))), 2);
    }
}

#[test]
fn a_sync_rollback_does_not_substitute_another_commit_for_a_failed_one() {
    let mut ops = Ops::new(&[stack("shop", "web=v1")]);
    let failed = ops.push(&[stack("shop", "web=broken")]).run(60).head.id.clone();
    ops.push(&[stack("shop", "web=v3")]).run(60);
    let targets = rswarm_control::admission::sync_rollback_targets(&ops.world.state, ops.sync(), &failed);
    assert!(targets.unwrap_err().to_string().contains("stack rollback --to 2 shop"));
}

#[test]
fn a_rollback_also_holds_back_the_commit_that_was_waiting() {
    let shop = |services: &str| [StackSource { set_digest: services.into(), ..stack("shop", services) }];
    let blocked = |blocker, [source]: [StackSource; 1]| [StackSource { blocker: Some(blocker), ..source }];
    let mut ops = Ops::new(&shop("web=v1"));
    let first = ops.head.id.clone();
    ops.push(&shop("web=v2")).run(60);
    ops.push(&blocked(sync::Blocker::MissingImage("no image".into()), shop("web=v2 db=v1"))).run(5);
    ops.act(SyncAction::Rollback { to: first }).run(60).assert("held", "v1", "a commit changes");

    ops.push(&shop("web=v2 db=v1")).run(60).assert("held", "v1", "a commit changes");
    let unreadable = StackSource { path: "shop".into(), name: "shop".into(), ..StackSource::default() };
    ops.push(&blocked(sync::Blocker::Invalid("bad YAML".into()), [unreadable]))
        .assert("failed", "v1", "YAML");
    ops.push(&shop("web=v2 db=v1")).run(60).assert("held", "v1", "a commit changes");
    assert_eq!(ops.sync().without_secrets().stacks["shop"].files_digest, "");

    ops.act(SyncAction::Retry).run(60).assert("synced", "v2", "");
}

#[test]
fn a_service_rollback_also_holds_back_the_commit_that_was_waiting() {
    let shop = |services: &str| StackSource { set_digest: services.into(), ..stack("shop", services) };
    let blocker = Some(Blocker::MissingImage("no image".into()));
    let mut ops = Ops::new(&[shop("web=v1")]);
    ops.push(&[shop("web=v2")]).run(60);
    ops.push(&[StackSource { blocker, ..shop("web=v2 db=v1") }]).run(5);
    ops.roll_back_web().run(5).assert("held", "v1", "shop_web");

    ops.head.stacks[0].blocker = None;
    ops.run(60).assert("held", "v1", "shop_web");
    ops.push(&[shop("web=v2 db=v1")]).run(60).assert("held", "v1", "shop_web");
    ops.push(&[shop("web=v3 db=v1")]).run(60).assert("synced", "v3", "");
}
