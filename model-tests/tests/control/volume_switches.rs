//! The warning that a service gets another volume in place of the one with its data.

use rswarm_control::admission::{Request, admit};
use rswarm_control::model::{ComposeProject, DeclaredService, DeclaredSet, Mount, Role};
use rswarm_control::report::dry_run::request_warnings;
use rswarm_model_tests::world::{World, capacity, spec};
use std::sync::Arc;

/// A Compose project with services of the form `NAME:SOURCE:TARGET`.
fn project(services: &str) -> DeclaredSet {
    let declare = |text: &str| {
        let parts = Vec::from_iter(text.split(':'));
        let mut spec = spec(parts[0], 1, "app");
        let mut mount = Mount::anonymous(parts[2]);
        if let Mount::Volume { source, .. } = &mut mount {
            *source = parts[1].into();
        }
        if parts[1].starts_with('/') {
            let (propagation, scope) = Default::default();
            mount = Mount::Bind {
                source: parts[1].into(),
                target: parts[2].into(),
                read_only: false,
                propagation,
                scope,
            };
        }
        Arc::make_mut(&mut spec.task).containers[0].mounts.push(mount);
        DeclaredService { spec, fields: ["mounts".to_owned()].into(), networks: Vec::new() }
    };
    let services = services.split(' ').map(declare).collect();
    let compose = Some(ComposeProject::default());
    DeclaredSet { owner: "shop".into(), services, compose, ..Default::default() }
}

fn warnings(deployed: &[DeclaredSet], request: Request) -> String {
    let mut world = World::new();
    world.join("n1", Role::Worker, capacity(8)).expect("a valid token");
    for set in deployed {
        world.submit(&Request::ApplySet(set.clone())).expect("a valid set");
        world.settle();
    }
    admit(&world.state, &request, world.now).expect("a valid request");
    request_warnings(&world.state, &request, world.now)
        .into_iter()
        .filter(|it| it.contains("now mounts"))
        .collect()
}

#[test]
fn a_plan_warns_of_data_that_is_left_behind() {
    for (before, after, expected) in [
        ("db:old:/d", "db:new:/d/", "`name: old`"),
        ("db::/d", "db:new:/d", "remain in an anonymous volume"),
        ("db:old:/d", "db::/d", "remain in volume old"),
        ("db:old:/d", "pg:new:/d", "files that db wrote there earlier remain in volume old"),
        ("db::/d", "pg::/d", "files that db wrote"),
        ("db:old:/d", "db:new:/other", "wrote to /d earlier remain in volume old; to keep"),
        ("db:shop_path.data:/d", "db:new:/d", "copy it with"),
        ("db:old:/d", "db:shop_path.data:/d", "copy it with"),
        ("db:/srv/old:/d", "db:new:/d", "remain in the host's /srv/old; to keep"),
        ("db:old:/d", "db:/srv/new:/d", "remain in volume old"),
        ("db:/srv/old:/d", "db:/srv/old:/d", ""),
        ("db:old:/d", "db:old:/other", ""),
        ("db::/d", "db::/d", ""),
        ("db:old:/d", "db:old:/d/", ""),
        ("db:old:/d", "pg:new:/other", ""),
        ("db:old:/d", "db:old:/d pg:new:/d", ""),
        ("db:old:/d", "pg:old:/d cache:new:/d", ""),
    ] {
        let text = warnings(&[project(before)], Request::ApplySet(project(after)));
        assert!(
            text.contains(expected) && text.is_empty() == expected.is_empty(),
            "{before}, {after}: {text}"
        );
    }
}

#[test]
fn kept_services_and_temporary_volumes_leave_nothing_behind() {
    let partial = DeclaredSet { keep: ["db".to_owned()].into(), ..project("pg:new:/d") };
    assert_eq!(warnings(&[project("db:old:/d")], Request::ApplySet(partial)), "");
    let stack = |services| DeclaredSet { compose: None, ..project(services) };
    assert_eq!(warnings(&[stack("db::/d")], Request::ApplySet(stack("db:new:/d"))), "");
}

#[test]
fn the_plan_of_a_service_rollback_warns_too() {
    let rollback = Request::RollbackService { service: "db".into(), version: None, to: Some(1) };
    assert_eq!(
        warnings(&["db:old:/d", "db:new:/d"].map(project), rollback),
        "db now mounts volume old at /d; files that it wrote there earlier remain in volume new"
    );
}
