//! What rollbacks return to, and what they keep.

use super::*;
use rswarm_control::admission::{Rejection, rollback_warnings};
use rswarm_control::reconcile::history::{Selector, revision_target};

/// A project whose releases 1 to `last` have all succeeded.
fn released(last: u32) -> Shop {
    let mut shop = Shop::deployed();
    (2..=last).for_each(|mark| shop.run(Request::ApplySet(project(mark, "done", "app")), 30));
    shop
}

#[test]
fn a_stack_goes_further_back_and_a_service_toggles() {
    for (request, marks) in [(stack_rollback(None), [2, 1]), (service_rollback("web", None), [2, 3])] {
        let mut shop = released(3);
        for mark in marks {
            shop.run(request.clone(), 30);
            assert_eq!(shop.running("web"), [mark; 2], "{request:?}");
        }
    }
}

#[test]
fn a_restart_continues_a_release() {
    let mut shop = Shop::deployed();
    let waits = shop.deploy(project(2, "done", "app"));
    shop.pass(4);
    assert!(shop.running("web").contains(&2) && shop.end_of(waits[1]).is_none());
    shop.run(shop.restart("web"), 0);
    assert_eq!(shop.finish(&waits), [Stage::Succeeded; 2]);
    assert_eq!(shop.outcomes(), ["succeeded"; 2]);
}

#[test]
fn a_withdrawn_version_has_to_pass_the_canary_again() {
    let with_canary = |mark| {
        let mut set = project(mark, "done", "app");
        let canary = Some(CanaryConfig { weight: 50, ..CanaryConfig::default() });
        set.services[1].spec.strategy = Some(RolloutStrategy { canary, ..RolloutStrategy::default() });
        Request::ApplySet(set)
    };
    for request in [stack_rollback(Some(2)), service_rollback("web", Some(2))] {
        for skips_canary in [false, true] {
            let mut shop = Shop::new();
            shop.run(with_canary(1), 30);
            shop.run(with_canary(2), 30);
            shop.run(Request::PromoteCanary { service: "web".into() }, 30);
            shop.run(stack_rollback(None), 30);
            assert_eq!(shop.running("web"), [1, 1]);

            let mut after = shop.world.clone();
            after
                .submit_as(&rswarm_control::rules::access::Caller::root(), &stack_rollback(Some(2)))
                .unwrap();
            let warnings = rollback_warnings(&shop.world.state, &after.state, "shop", Some(2));
            assert_eq!(
                warnings,
                ["release 2 of shop was rolled back before, so it is deployed like a new version"]
            );
            shop.run(
                request.clone().with_options(RequestOptions { skips_canary, ..RequestOptions::default() }),
                30,
            );
            assert!(shop.running("web").contains(&2));
            assert_eq!(shop.running("web").contains(&1), !skips_canary, "{request:?}");
        }
    }
}

#[test]
fn a_rollback_restores_a_rotated_secret_only_on_request() {
    for request in [stack_rollback(None), service_rollback("web", Some(1))] {
        for (restores_secrets, password) in [(false, "new"), (true, "old")] {
            let mut shop = Shop::new();
            shop.set_password("old");
            shop.run(with_password(project(1, "done", "app")), 30);
            shop.run(with_password(project(2, "done", "app")), 30);
            shop.set_password("new");
            shop.run(
                request
                    .clone()
                    .with_options(RequestOptions { restores_secrets, ..RequestOptions::default() }),
                30,
            );
            assert_eq!(shop.running("web"), [1, 1]);
            assert_eq!(shop.password_of("web"), password, "{request:?}");
        }
    }
}

#[test]
fn an_automatic_rollback_keeps_later_scaling_and_is_not_undone() {
    let mut shop = Shop::deployed();
    let mut broken = project(2, "done", "broken").services.remove(1).spec;
    broken.update.failure_action = FailureAction::Rollback;
    shop.run(update(broken), 0);
    shop.run(Request::ScaleService { service: "web".into(), replicas: 3 }, 60);
    assert_eq!(shop.running("web"), [1; 3]);

    let rejection = shop.world.submit(&service_rollback("web", None)).unwrap_err();
    assert!(rejection.to_string().contains("was rolled back automatically"), "{rejection}");
}

#[test]
fn a_rollback_of_a_service_that_has_changed_since_is_a_conflict() {
    let mut shop = released(2);
    let version = Some(shop.service("web").meta.version);
    shop.run(shop.restart("web"), 0);
    let result = shop.world.submit(&Request::RollbackService { service: "web".into(), version, to: None });
    assert!(matches!(result, Err(Rejection::Conflict(_))), "{result:?}");
}

#[test]
fn the_last_good_revision_outlives_any_number_of_others() {
    let mut shop = Shop::deployed();
    for mark in 2..20 {
        shop.run(update(project(mark, "done", "broken").services.remove(1).spec), 2);
    }
    shop.run(service_rollback("web", None), 30);
    assert_eq!(shop.running("web"), [1, 1]);
}

#[test]
fn the_history_of_an_older_version_gives_the_same_targets() {
    let mut shop = released(3);
    let scale = Request::ScaleService { service: "web".into(), replicas: 3 };
    let deploy = |mark, image| Request::ApplySet(project(mark, "done", image));
    for request in [stack_rollback(None), scale, deploy(4, "broken"), deploy(5, "app"), stack_rollback(None)]
    {
        shop.run(request, 40);
        let stored = shop.service("web");
        let mut legacy = Service { record: None, ..stored.clone() };
        legacy.previous.iter_mut().for_each(|revision| revision.record = None);
        for selector in [Selector::Default, Selector::Previous] {
            let target = |service| {
                revision_target(service, selector).map(|target| (target.entry.number, target.standing))
            };
            assert_eq!(target(&legacy), target(stored), "revision {}, {selector:?}", stored.revision);
        }
    }
}

#[test]
fn a_redeployment_of_the_same_files_is_no_version_to_undo() {
    let mut shop = released(2);
    let rerun = RequestOptions { reruns: true, ..RequestOptions::default() };
    shop.run(Request::ApplySet(project(2, "done", "app")).with_options(rerun), 30);
    shop.run(stack_rollback(None), 30);
    assert_eq!(shop.running("web"), [1, 1]);
}

#[test]
fn a_stack_whose_services_have_returned_one_by_one_can_go_further_back() {
    let mut shop = released(3);
    for request in [
        service_rollback("web", None),
        service_rollback("migrate", None),
        stack_rollback(None),
        stack_rollback(None),
    ] {
        shop.run(request, 30);
    }
    assert_eq!(shop.running("web"), [1, 1]);
}

#[test]
fn a_waiting_rollback_keeps_its_target_when_it_is_repeated() {
    let mut shop = released(2);
    shop.run(Request::ApplySet(project(3, "work", "app")), 2);
    shop.run(stack_rollback(None), 1);
    shop.run(
        stack_rollback(None).with_options(RequestOptions { interrupts: true, ..RequestOptions::default() }),
        30,
    );
    assert_eq!(shop.running("web"), [2, 2]);
}

#[test]
fn a_migration_that_a_rollback_reruns_has_the_current_secret() {
    let mut shop = Shop::new();
    shop.set_password("old");
    shop.run(with_password(project(1, "done", "app")), 30);
    shop.set_password("new");
    shop.run(with_password(project(2, "done", "app")), 30);
    let rerun = RequestOptions { reruns: true, ..RequestOptions::default() };
    shop.run(service_rollback("migrate", None).with_options(rerun), 10);
    assert_eq!(shop.password_of("migrate"), "new");
}

#[test]
fn a_scaling_can_be_undone_before_anything_has_served() {
    let mut shop = Shop::new();
    shop.run(Request::CreateService { spec: spec("web", 1, "app"), networks: Vec::new() }, 0);
    shop.run(Request::ScaleService { service: "web".into(), replicas: 3 }, 0);
    shop.run(service_rollback("web", None), 0);
    assert_eq!(shop.service("web").spec.mode.replicas(), Some(1));
}

#[test]
fn a_rotation_that_was_rolled_back_does_not_return_with_the_next_deployment() {
    let mut shop = Shop::new();
    shop.set_password("good");
    shop.run(with_password(project(1, "done", "app")), 30);
    shop.set_password("bad");
    shop.run(service_rollback("web", None), 30);
    shop.run(with_password(project(2, "done", "app")), 30);
    assert_eq!(shop.password_of("web"), "good");
}

#[test]
fn a_rollback_keeps_a_renewed_certificate_unless_it_restores_secrets() {
    for (restores_secrets, expected) in [(false, "renewed"), (true, "expired")] {
        let mut shop = Shop::new();
        for (mark, certificate) in [(1, "expired"), (2, "renewed")] {
            let upload =
                shop.world.submit(&Request::AddPayload(RedactedBytes(certificate.as_bytes().into())));
            let Ok(RequestResult::Payload(payload)) = upload else { panic!("{upload:?}") };
            let file_objects = vec![FileObjectSpec {
                kind: FileObjectKind::Secret,
                name: "site".into(),
                labels: [(CERTIFICATE_LABEL.to_owned(), String::new())].into(),
                template: false,
                payload,
            }];
            shop.run(Request::ApplySet(DeclaredSet { file_objects, ..project(mark, "done", "app") }), 30);
        }
        shop.run(
            stack_rollback(None)
                .with_options(RequestOptions { restores_secrets, ..RequestOptions::default() }),
            30,
        );

        let state = &shop.world.state;
        let (_, current) =
            state.file_object_by_name(FileObjectKind::Secret, "site").unwrap().current_version();
        assert_eq!(&*state.payload(current.payload).unwrap().bytes.0, expected.as_bytes());
        assert_eq!(shop.running("web"), [1, 1]);
    }
}
