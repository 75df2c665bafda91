//! Commits whose services have canaries.

use super::*;

fn shop(services: &str) -> [StackSource; 1] {
    canary_shop(services, |_| ())
}

fn has_cache(ops: &Ops) -> bool {
    ops.world.state.service_by_name("shop_cache").is_some()
}

#[test]
fn pruning_waits_for_the_promotion() {
    for (commits, before) in [
        (&["web=v2"][..], "v1"),
        (&["web=v2 cache=v1", "web=v2"], "v2"),
        (&["web=v3", "web=v2", "web=v2"], "v1"),
    ] {
        let mut ops = Ops::new(&shop("web=v1 cache=v1"));
        for services in commits {
            assert!(has_cache(ops.push(&shop(services)).run(10)), "{commits:?}");
        }
        ops.world.new_leader();
        assert!(!has_cache(ops.promote().run(60).assert("synced", "v2", "")), "{commits:?}");
        assert!(has_cache(ops.roll_back().run(60).assert("held", before, "")), "{commits:?}");
    }
}

#[test]
fn a_failed_canary_prunes_nothing() {
    let mut ops = Ops::new(&shop("web=v1 cache=v1"));
    let stable = ops.world.running();
    ops.push(&shop("web=broken")).run(30).assert("failed", "v1", "release 1 ");
    assert_eq!(ops.world.running(), stable);
}

#[test]
fn a_manual_deployment_warns_only_if_it_prunes_before_the_promotion() {
    for interrupts in [false, true] {
        let mut ops = Ops::new(&shop("web=v1 cache=v1"));
        let set = DeclaredSet { prune: true, ..shop("web=v2")[0].set.clone().unwrap() };
        let options = rswarm_control::admission::RequestOptions { interrupts, ..Default::default() };
        ops.submit(&Request::ApplySet(set.clone()).with_options(options));
        let warnings = rswarm_control::admission::stack_warnings(&ops.world.state, &set).concat();
        assert_eq!(warnings.contains("shop_cache is removed before"), interrupts);
        assert_eq!(ops.world.state.service_by_name("shop_cache").is_none(), interrupts);
    }
}

#[test]
fn an_aborted_canary_fails_its_commit_and_drift_is_still_reverted() {
    let mut ops = Ops::new(&shop("web=v1"));
    ops.push(&shop("web=v2 cache=v1")).run(10).roll_back_web().run(10);
    assert!(!has_cache(ops.assert("failed", "v1", "rolled back manually")));
    ops.submit(&Request::ScaleService { service: "shop_web".into(), replicas: 5 });
    assert!(ops.sync().stacks["shop"].drift.contains("service shop_web"));
    assert_eq!(ops.run(3601).assert("failed", "v1", "").web().spec.mode.replicas(), Some(2));
}

#[test]
fn the_record_mentions_a_canary_only_while_the_sync_waits_for_it() {
    let progress = |ops: &Ops| {
        let stack = &ops.sync().stacks["shop"];
        (stack.deadline.unwrap().needs_decision, stack.message.contains("canary"))
    };
    let mut ops = Ops::new(&shop("web=v1"));
    assert_eq!(progress(ops.push(&shop("web=v2"))), (false, true));
    assert_eq!(progress(ops.run(10).assert("deploying", "v2", "promote shop_web")), (true, true));
    assert!(!progress(ops.act(SyncAction::Pause(None))).1);
    assert_eq!(progress(ops.act(SyncAction::Resume).poll()), (true, true));
    assert_eq!(progress(ops.promote().poll()), (false, false));
}

#[test]
fn removing_the_declaration_ends_a_running_canary() {
    for image in ["v1", "v2", "v3"] {
        let mut ops = Ops::new(&shop("web=v1"));
        ops.push(&shop("web=v2"))
            .run(10)
            .push(&[shop_with(image, |_| ())])
            .run(60)
            .assert("synced", image, "");
        assert_eq!((ops.web().traffic_split(), ops.world.running().len()), (None, 2));
    }
}

#[test]
fn blue_green_follows_the_autoscaled_count() {
    let shop = |services| {
        canary_shop(services, |set| {
            set_canary(set, BLUE_GREEN);
            set.services[0].spec.endpoint.http.push("shop.test".parse().unwrap());
            set.autoscale
                .insert("shop_web".into(), AutoscalePolicy { min: 0, max: 4, rps: 10, ..Default::default() });
        })
    };
    let scale = |ops: &mut Ops, replicas| {
        let service = ops.web().id;
        let reason = String::new();
        ops.world
            .commit(vec![rswarm_control::Change::SetReplicas {
                service,
                version: None,
                replicas,
                reason,
                author: None,
            }])
            .unwrap();
        ops.run(20).world.running().len()
    };
    let mut ops = Ops::new(&shop("web=v1"));
    assert_eq!(scale(&mut ops, 0), 0);
    assert_eq!(ops.push(&shop("web=v2")).run(10).world.running().len(), 2, "both revisions wake up");
    assert_eq!(scale(&mut ops, 3), 6);
    assert_eq!(scale(ops.promote(), 4), 7, "a new slot needs no standby");
    assert_eq!(ops.roll_back().run(60).assert("held", "v1", "").world.running().len(), 4);
}

#[test]
fn an_update_without_a_canary_does_not_ship_the_running_one() {
    let mut ops = Ops::new(&shop("web=v1"));
    let mut spec = ops.push(&shop("web=v2")).run(10).web().spec.clone();
    spec.strategy.as_mut().unwrap().once.skips_canary = true;
    std::sync::Arc::make_mut(&mut spec.task).force += 1;
    let request =
        Request::UpdateService { service: "shop_web".into(), version: None, spec, networks: Vec::new() };
    assert!(ops.world.submit(&request).unwrap_err().to_string().contains("has a canary"));
}
