//! The roles that writes need, their authors, and their errors.

use super::*;
use AccessRole::{Admin, Editor, Operator, Viewer};
use rswarm_control::RequestId;
use rswarm_control::rules::access::Action;

#[test]
fn each_role_has_exactly_its_actions() {
    let added = [
        "object.read node.read object.explain event.read metric.read log.read",
        "environment.read service.restart service.scale service.pause service.rollback task.signal cron.run backup.run \
         alert.silence",
        "task.exec task.copy task.port-forward service.write stack.write cron.write network.write secret.write \
         volume.write backup.write image.write",
        "network.share grant.manage token.manage sync.manage audit.read",
        "user.manage namespace.manage node.manage join-token.manage ca.manage cluster.update cluster.backup \
         cluster.autolock alert.manage image.manage priority.critical host.access",
    ];
    assert_eq!(Action::ALL.len() * AccessRole::ALL.len(), 172);
    for action in Action::ALL {
        let needed = added.iter().position(|row| row.split(' ').any(|it| it == action.word())).unwrap();
        for (rank, role) in [Viewer, Operator, Editor, Admin].into_iter().enumerate() {
            let allowed = ["shop", "blog", "*"].map(|it| Caller::user("ann", role, it).can(*action, "shop"));
            assert_eq!(allowed, [rank >= needed, false, rank >= needed || role == Admin], "{role} {action}");
        }
    }
}

#[test]
fn a_write_needs_its_role_in_its_namespace_even_if_it_changes_nothing() {
    let mut world = cluster();
    for request in [
        create("shop/web", "image=old"),
        update("shop/web", ""),
        cron("shop/job", ""),
        Request::ApplySet(stack("")),
    ] {
        world.submit(&request).unwrap();
    }
    let web = || "shop/web".to_owned();
    let job = |action| Request::ChangeCronJob { name: "shop/job".into(), action, now: NOW };
    for (needed, request) in [
        (Operator, update("shop/web", "")),
        (Operator, update("shop/web", "replicas=3 force")),
        (Operator, Request::ScaleService { service: web(), replicas: 1 }),
        (Operator, Request::RollbackService { service: web(), version: None, to: Some(1) }),
        (Operator, Request::PauseUpdate { service: web(), pause: true }),
        (Operator, job(CronAction::Run)),
        (Operator, job(CronAction::Resume)),
        (Editor, job(CronAction::Remove)),
        (Editor, update("shop/web", "replicas=3 image=other")),
        (Editor, update("shop/web", "label=a=b")),
        (Editor, update("shop/web", "force").with_abandon_data(true)),
        (Editor, create("shop/new", "")),
        (Editor, Request::RemoveService { service: web() }),
        (Editor, Request::ApplySet(stack(""))),
        (Editor, Request::RemoveSet { owner: "shop/app".into() }),
        (Editor, Request::CreateNetwork(NetworkSpec::new("shop/back"))),
    ] {
        assert_denied(&world, &Caller::user("bob", Admin, "blog"), &request, "role in namespace shop");
        for role in AccessRole::ALL {
            let result =
                admit_as(&world.state, &Caller::user("ann", *role, "shop"), None, &request, world.now);
            assert_eq!(result.is_ok(), *role >= needed, "{role} {request:?}: {result:?}");
        }
    }
    assert_denied(&world, &Caller::user("ann", Admin, "default"), &Request::EndRotation, "cluster admin");
}

#[test]
fn a_retry_is_authorized_again() {
    let mut world = cluster();
    let id = Some("1".repeat(32).parse::<RequestId>().unwrap());
    let request = create("shop/web", "");
    let (changes, response) = admit_as(&world.state, &editor(), id, &request, world.now).unwrap();
    world.commit(changes).unwrap();
    let retry = |caller: Caller, request: &Request| admit_as(&world.state, &caller, id, request, world.now);
    assert_eq!(retry(editor(), &request), Ok((Vec::new(), response)));
    assert!(retry(Caller::user("ann", Viewer, "shop"), &request).is_err());
    assert!(retry(Caller::user("bob", Editor, "blog"), &create("blog/web", "")).is_err());
}

#[test]
fn only_an_authenticated_author_is_verified() {
    let mut world = cluster();
    for (caller, name, claimed, stored) in [
        (editor(), "shop/a", "root", "ann (verified)"),
        (Caller::root(), "shop/b", "ann@n1", "ann@n1"),
        (Caller::root(), "shop/c", "ann (veri\nfied)", "ann (unverified)"),
    ] {
        submit(
            &mut world,
            &caller,
            &Request::By { author: claimed.into(), request: create(name, "").into() },
        )
        .unwrap();
        assert_eq!(world.state.service_by_name(name).unwrap().author, stored);
    }
}

#[test]
fn errors_name_nothing_in_other_namespaces() {
    let mut world = cluster();
    let network = |name| {
        Request::CreateNetwork(NetworkSpec { subnet: "10.77.0.0/24".parse().ok(), ..NetworkSpec::new(name) })
    };
    world.submit(&create("planted", "port=8080")).unwrap();
    world.submit(&network("blog/planted")).unwrap();
    let id = world.state.service_by_name("planted").unwrap().id.to_string();
    let mut set = stack("port=8080");
    let Request::CreateFileObject(key) = secret("shop/app_key", "a", payload(&mut world, &editor(), "key"))
    else {
        panic!()
    };
    set.file_objects.push(key);
    for (request, expected) in [
        (create("shop/web", "port=8080"), "port 8080 is already in use"),
        (Request::ApplySet(set), "port 8080 is already in use"),
        (network("shop/back"), "subnet 10.77.0.0/24 is already in use"),
        (Request::RemoveService { service: id }, "no such service"),
        (Request::RemoveService { service: "plantet".into() }, "no such service"),
    ] {
        let error = submit(&mut world, &editor(), &request).unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("planted"), "{error}");
    }
}

#[test]
fn a_priority_stays_below_the_ceiling_unless_a_cluster_admin_has_set_it() {
    let mut world = cluster();
    assert_denied(&world, &editor(), &create("shop/web", "priority=101"), "maximum of 100");
    change_shop(&mut world, |shop| shop.priority_max = Some(1000));
    submit(&mut world, &editor(), &create("shop/web", "priority=900")).unwrap();
    assert_denied(&world, &editor(), &update("shop/web", "priority=901"), "cluster admin");
    submit(&mut world, &Caller::root(), &update("shop/web", "priority=901")).unwrap();
    submit(&mut world, &editor(), &update("shop/web", "priority=901 image=other")).unwrap();
    change_shop(&mut world, |shop| shop.priority_max = Some(100));
    submit(&mut world, &Caller::root(), &update("shop/web", "priority=800 replicas=2")).unwrap();
    let id = world.state.service_by_name("shop/web").unwrap().id;
    assert!(rswarm_control::service_warnings(&world.state, id).concat().contains("maximum of 100"));
    let scale = |replicas| Request::ScaleService { service: "shop/web".into(), replicas };
    submit(&mut world, &editor(), &scale(1)).unwrap();
    let mut spec = service("shop/web", "priority=800");
    Arc::make_mut(&mut spec.task).resources.reservations.memory_bytes = 1 << 30;
    for request in [
        Request::SetAutoscale {
            service: "shop/web".into(),
            version: None,
            policy: Some(rswarm_control::model::AutoscalePolicy { max: 2, ..Default::default() }),
        },
        scale(2),
        update("shop/web", "priority=700 replicas=2"),
        Request::UpdateService { service: "shop/web".into(), version: None, spec, networks: Vec::new() },
    ] {
        assert_denied(&world, &editor(), &request, "more tasks or resources");
    }
    submit(&mut world, &editor(), &update("shop/web", "replicas=3")).unwrap();
}
