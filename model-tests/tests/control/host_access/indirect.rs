//! Ways to the host through other services, their files, their history and their sockets.

use super::*;
use rswarm_control::Change;
use rswarm_control::admission::host_access::{check_exec_access, check_mounted_volume, check_volume_use};
use std::time::Duration;

const SOCKET: &str = "bind=/var/run/docker.sock";

fn set_secret(name: &str, payload: PayloadId) -> Request {
    Request::UpdateFileObject {
        kind: FileObjectKind::Secret,
        file_object: name.into(),
        version: None,
        labels: None,
        payload: Some(payload),
    }
}

fn options(world: &World, name: &str) -> RuntimeOptions {
    world.state.service_by_name(name).unwrap().spec.task.containers[0].options.clone()
}

#[test]
fn a_more_privileged_service_and_its_files_are_protected() {
    for privilege in
        ["privileged", "bind=/var/run/docker.sock label=rswarm.api=admin", "label=rswarm.dns=/hook"]
    {
        let mut world = cluster();
        let settings = format!("{privilege} volume=data secret=key");
        let [old, new] = ["old", "new"].map(|text| payload(&mut world, &editor(), text));
        submit(&mut world, &editor(), &secret("shop/key", "a", old)).unwrap();
        world.submit(&create("shop/agent", &settings)).unwrap();
        world.run(Duration::from_secs(1));
        for request in [
            update("shop/agent", &format!("{settings} image=other")),
            update("shop/agent", ""),
            Request::RemoveService { service: "shop/agent".into() },
            set_secret("shop/key", new),
            create("shop/web", "volume=data"),
            create("shop/ta", "volume=da{{.Service.Name}}"),
            cron("shop/job", "volume=data"),
        ] {
            assert_denied(&world, &editor(), &request, "service shop/agent");
        }
        let task = world.state.tasks().next().unwrap();
        assert!(check_exec_access(&world.state, &editor(), task).is_err());
        assert!(check_volume_use(&world.state, &editor(), "shop/data").is_err());
        check_exec_access(&world.state, &Caller::root(), task).unwrap();
        submit(&mut world, &editor(), &update("shop/agent", &format!("{settings} force"))).unwrap();
        submit(&mut world, &editor(), &create("shop/web", "volume=other secret=key")).unwrap();
    }
}

#[test]
fn a_cron_template_and_a_pending_spec_protect_their_volumes() {
    let mut world = cluster();
    world.submit(&cron("shop/job", "privileged volume=scripts")).unwrap();
    assert_denied(&world, &editor(), &create("shop/web", "volume=scripts"), "shop/job");
    world.submit(&create("shop/agent", "")).unwrap();
    let agent = world.state.service_by_name("shop/agent").unwrap().clone();
    let spec = with(agent.spec.clone(), "privileged volume=shop/data");
    let pending = PendingSpec {
        spec,
        author: String::new(),
        abandons_data: false,
        version: 0,
        reversal: None,
        interrupts: false,
        rejection: String::new(),
    };
    world
        .commit(vec![Change::SetPending { service: agent.id, version: None, pending: Some(pending.into()) }])
        .unwrap();
    for request in [create("shop/web", "volume=data"), update("shop/agent", "image=other")] {
        assert_denied(&world, &editor(), &request, "shop/agent");
    }
}

#[test]
fn no_rollback_brings_host_access_back() {
    let mut world = cluster();
    world.submit(&Request::ApplySet(stack("privileged"))).unwrap();
    world.run(std::time::Duration::from_secs(10));
    world.submit(&Request::ApplySet(stack(""))).unwrap();
    let mut undeclared = stack("privileged image=other");
    undeclared.services[0].fields.clear();
    for request in [
        Request::RollbackService { service: "shop/app_web".into(), version: None, to: None },
        Request::RollbackSet { owner: "shop/app".into(), to: Some(1) },
        update("shop/app_web", "image=broken auto-rollback"),
        Request::ApplySet(undeclared),
    ] {
        assert_denied(&world, &editor(), &request, "privileged");
    }
}

#[test]
fn a_volume_that_has_options_on_a_node_is_rejected_by_the_leader_or_the_node() {
    let mut world = cluster();
    submit(&mut world, &editor(), &create("shop/early", "volume=etc")).unwrap();
    assert!(options(&world, "shop/early").restricts_volumes);
    let copies = vec![VolumeCopy { name: "shop/etc".into(), has_options: true, ..VolumeCopy::default() }];
    let report = VolumeReport { node: world.node_named("n1"), copies };
    world.commit(vec![Change::NoteVolumeCopies(report.into())]).unwrap();
    assert_denied(&world, &editor(), &create("shop/etc", "volume={{.Service.Name}}"), "host-volume");
    let passes =
        |(name, has_options)| check_mounted_volume(name, &VolumeSpec::default(), has_options).is_ok();
    let anonymous = "0".repeat(64);
    assert_eq!(
        [("shop/etc", true), (anonymous.as_str(), false), ("shop/data", false)].map(passes),
        [false, false, true]
    );
}

#[test]
fn the_clusters_own_secrets_are_not_those_of_the_default_namespace() {
    let mut world = cluster();
    let caller = Caller::user("eve", AccessRole::Editor, "*");
    let own = payload(&mut world, &caller, "own");
    for (name, label) in
        [("rswarm.internal-ca", "a"), ("account", "rswarm.acme.account"), ("dns", "rswarm.dns")]
    {
        assert_denied(&world, &caller, &secret(name, label, own), "cluster admin");
        let key = payload(&mut world, &Caller::root(), name);
        world.submit(&secret(name, label, key)).unwrap();
        let removal = Request::RemoveFileObject { kind: FileObjectKind::Secret, file_object: name.into() };
        for request in [create("web", &format!("secret={name}")), set_secret(name, own), removal] {
            assert_denied(&world, &caller, &request, "cluster admin");
        }
        assert!(submit(&mut world, &caller, &secret("copy", "a", key)).is_err());
        assert!(submit(&mut world, &editor(), &secret("shop/copy", "a", key)).is_err());
    }
}

#[test]
fn an_editor_cannot_choose_the_server_of_a_backup() {
    let mut world = cluster();
    let keys = "RESTIC_PASSWORD=a\nAWS_ACCESS_KEY_ID=b\nAWS_SECRET_ACCESS_KEY=c\n";
    let plain = payload(&mut world, &editor(), keys);
    let custom = payload(&mut world, &editor(), &format!("{keys}AWS_ENDPOINT_URL=http://s3.invalid"));
    for request in
        [create("shop/db", "volume=data"), secret("shop/s3", "a", plain), backup("s3://bucket", "shop/s3")]
    {
        submit(&mut world, &editor(), &request).unwrap();
    }
    let direct = backup("s3:http://s3.invalid/bucket", "shop/s3");
    assert_denied(&world, &editor(), &direct, "host-address");
    assert_denied(&world, &editor(), &set_secret("shop/s3", custom), "host-address");
    world.submit(&direct).unwrap();
    submit(&mut world, &editor(), &backup("s3:http://s3.invalid/other", "shop/s3")).unwrap();
}

#[test]
fn a_socket_never_exceeds_its_deployer() {
    let mut world = cluster();
    let of_default = Caller::user("dan", AccessRole::Editor, "default");
    for label in ["api=admin", "api.namespaces=*", "api.namespaces=shop,blog"] {
        for place in ["label", "container-label"] {
            assert_denied(
                &world,
                &editor(),
                &create("shop/ui", &format!("{SOCKET} {place}=rswarm.{label}")),
                "API socket",
            );
        }
    }
    for (caller, name, label, role, namespace) in [
        (&editor(), "shop/ui", "label=rswarm.api=editor", AccessRole::Editor, "shop"),
        (&of_default, "ui", "label=rswarm.api=operator", AccessRole::Operator, "default"),
        (&Caller::root(), "proxy", "", AccessRole::Viewer, "*"),
        (&Caller::root(), "shop/proxy", "", AccessRole::Viewer, "shop"),
        (&Caller::root(), "shop/other", "label=rswarm.api.namespaces=blog", AccessRole::Viewer, "blog"),
    ] {
        submit(&mut world, caller, &create(name, &format!("{SOCKET} {label}"))).unwrap();
        submit(&mut world, &Caller::root(), &update(name, &format!("{SOCKET} {label} image=other"))).unwrap();
        assert_eq!(
            options(&world, name).socket_identity(name).unwrap().grants,
            [Grant::new(role, namespace)],
            "{name}"
        );
    }
    assert_denied(&world, &of_default, &update("proxy", SOCKET), "all namespaces");
}
