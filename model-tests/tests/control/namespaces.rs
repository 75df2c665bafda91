//! Names and references stay within their namespace, except on shared networks.

use rswarm_control::PayloadId;
use rswarm_control::admission::{
    self, Rejection, Request, RequestResult, ShareAction, find_service, objects_by_owner,
};
use rswarm_control::model::*;
use rswarm_control::rules::access::Caller;
use rswarm_control::state::Change;
use rswarm_control::{dispatch::assignment, rules::http};
use rswarm_model_tests::world::{World, capacity, spec};
use rswarm_routes::{LabelSettings, Middleware};
use std::sync::Arc;

/// A cluster with a worker and the namespaces `shop` and `blog`.
fn world() -> World {
    let mut world = World::new();
    world.join("n1", Role::Worker, capacity(8)).expect("a valid token");
    world.settle();
    for name in ["shop", "blog"] {
        let namespace = Some(Box::new(Namespace { name: name.into(), ..Namespace::default() }));
        world
            .commit(vec![Change::SetNamespace { name: name.into(), version: 0, namespace }])
            .expect("a new name");
        world
            .submit(&Request::CreateNetwork(NetworkSpec::new(qualify(name, "default"))))
            .expect("a new name");
    }
    world
}

fn create(
    world: &mut World,
    name: &str,
    change: impl FnOnce(&mut ServiceSpec),
) -> Result<Arc<Service>, Rejection> {
    let mut spec = spec(name, 1, "demo");
    change(&mut spec);
    world.submit(&Request::CreateService { spec, networks: Vec::new() })?;
    find_service(&world.state, name)
}

fn task(spec: &mut ServiceSpec) -> &mut TaskSpec {
    Arc::make_mut(&mut spec.task)
}

fn mount(spec: &mut ServiceSpec, volume: &str) {
    let mut mount = Mount::anonymous("/data");
    if let Mount::Volume { source, .. } = &mut mount {
        *source = volume.into();
    }
    task(spec).containers[0].mounts.push(mount);
}

fn add_file_object(world: &mut World, kind: FileObjectKind, name: &str) -> PayloadId {
    let added = world.submit(&Request::AddPayload(RedactedBytes(name.as_bytes().into())));
    let Ok(RequestResult::Payload(payload)) = added else { panic!("{added:?}") };
    world
        .submit(&Request::CreateFileObject(FileObjectSpec {
            kind,
            name: name.into(),
            payload,
            ..Default::default()
        }))
        .expect("a new name");
    payload
}

fn submit_as(world: &mut World, namespace: &str, request: &Request) -> Result<RequestResult, Rejection> {
    let caller = Caller::user(namespace, AccessRole::Admin, namespace);
    let (changes, result) = admission::admit_as(&world.state, &caller, None, request, world.now)?;
    world.commit(changes).expect("no concurrent changes");
    Ok(result)
}

#[test]
fn names_and_ids_are_found_only_in_their_namespace() {
    let world = &mut world();
    assert_eq!(create(world, "default/api", |_| ()).unwrap().spec.name, "api");
    create(world, &format!("shop/{}", "a".repeat(63)), |_| ()).unwrap();
    for name in ["shop/", "default/", "none/web", "shop/a/b", "default/shop/web"] {
        assert!(create(world, name, |_| ()).is_err(), "{name}");
    }
    let id = create(world, "shop/web", |_| ()).unwrap().id.to_string();
    let find = |text: &str| {
        find_service(&world.state, text).map_or_else(|it| it.to_string(), |it| it.spec.name.clone())
    };
    assert_eq!([find(&id), find(&format!("shop/{}", &id[..8]))], ["shop/web"; 2]);
    assert_eq!(find(&format!("default/{id}")), format!("no such service: {id}"));
    assert_eq!(find("shop/wed"), "no such service: shop/wed; did you mean `shop/web`?");
    assert_eq!(find("blog/web"), "no such service: blog/web");
}

#[test]
fn no_reference_leads_into_another_namespace() {
    let world = &mut world();
    let payload = add_file_object(world, FileObjectKind::Secret, "blog/key");
    let file_object = world.state.file_object_by_name(FileObjectKind::Secret, "blog/key").unwrap().id;
    let named = |name: &str| FileReference { name: name.into(), target: "key".into(), ..Default::default() };
    let db =
        create(world, "blog/db", |it| task(it).containers[0].options.secrets.push(named("key"))).unwrap();
    for name in ["blog", "shop/blog"] {
        for file in [
            named("key"),
            named("blog/key"),
            named(&file_object.to_string()),
            FileReference { file_object, ..named("") },
            FileReference { payload, version: 9, ..named("old") },
        ] {
            let created = create(world, name, |it| task(it).containers[0].options.secrets.push(file.clone()));
            assert!(created.is_err(), "{file:?}");
        }
        for volume in ["blog/data", "default/blog/data", "{{.Service.Name}}/data", "blog~data"] {
            assert!(create(world, name, |it| mount(it, volume)).is_err(), "{volume}");
        }
        for other in ["db", "blog/db"] {
            assert!(
                create(world, name, |it| it.depends_on = [(other.into(), Condition::Started)].into())
                    .is_err()
            );
        }
        assert!(create(world, name, |it| task(it).networks.clone_from(&db.spec.task.networks)).is_err());
        create(world, name, |it| mount(it, "{{.Service.Name}}-data")).unwrap();
    }
}

#[test]
fn a_user_can_neither_reference_nor_confirm_the_payload_of_another() {
    let world = &mut world();
    let foreign = add_file_object(world, FileObjectKind::Secret, "blog/key");
    let added = submit_as(world, "shop", &Request::AddPayload(RedactedBytes("blog/key".as_bytes().into())));
    let Ok(RequestResult::Payload(own)) = added else { panic!("{added:?}") };
    let config = |payload| {
        Request::CreateFileObject(FileObjectSpec { name: "shop/copy".into(), payload, ..Default::default() })
    };
    assert!(submit_as(world, "shop", &config(foreign)).is_err());
    submit_as(world, "shop", &config(own)).unwrap();
}

#[test]
fn the_same_stack_runs_side_by_side_with_its_own_credentials() {
    let world = &mut world();
    let credentials = ["", "shop/"]
        .map(|prefix| add_file_object(world, FileObjectKind::Credential, &format!("{prefix}registry.test")));
    let mut web = spec("app_web", 1, "registry.test/web");
    let db = spec("app_db", 1, "registry.test/db");
    web.depends_on.insert("app_db".into(), Condition::Started);
    task(&mut web).placement.affinities.push(Affinity::parse(AffinityRule::Together, "app_db").unwrap());
    let networks = vec![Joined { network: "app_net".into(), ..Default::default() }];
    let services = [web, db].map(|spec| DeclaredService {
        spec,
        fields: Default::default(),
        networks: networks.clone(),
    });
    let set = DeclaredSet {
        services: services.into(),
        networks: vec![NetworkSpec::new("app_net")],
        ..Default::default()
    };
    for (owner, credential) in
        [("shop/app", Some(credentials[1])), ("blog/app", None), ("app", Some(credentials[0]))]
    {
        let request = Request::ApplySet(DeclaredSet { owner: owner.into(), ..set.clone() });
        world.submit(&request).unwrap();
        world.settle();
        assert_eq!(admission::admit(&world.state, &request, world.now).unwrap().0, []);
        let task = admission::find_task(&world.state, &format!("{owner}_web.1")).unwrap();
        assert_eq!(
            assignment::for_node(&world.state, task.node.unwrap()).tasks[&task.id].registry_credential,
            credential
        );
    }
    create(world, "shop/extra", |it| it.labels = [(STACK_LABEL.into(), "app".into())].into()).unwrap();
    world.submit(&Request::RemoveSet { owner: "shop/app".into() }).unwrap();
    world.settle();
    assert_eq!(Vec::from_iter(objects_by_owner(&world.state).into_keys()), ["app", "blog/app"]);
    assert_eq!(world.running().len(), 4);
}

#[test]
fn a_network_is_shared_only_while_both_sides_consent() {
    let world = &mut world();
    let step =
        |action| Request::ShareNetwork { network: "blog/default".into(), namespace: "shop".into(), action };
    let join =
        Request::CreateService { spec: spec("shop/web", 0, "demo"), networks: vec!["blog/default".into()] };
    for (side, action) in
        [("shop", ShareAction::Accept), ("shop", ShareAction::Offer), ("blog", ShareAction::Share)]
    {
        assert!(submit_as(world, side, &step(action)).is_err(), "{side} {action}");
    }
    submit_as(world, "blog", &step(ShareAction::Offer)).unwrap();
    assert!(world.submit(&join).is_err() && submit_as(world, "blog", &step(ShareAction::Accept)).is_err());
    submit_as(world, "shop", &step(ShareAction::Accept)).unwrap();
    let (concurrent, _) = admission::admit(&world.state, &step(ShareAction::Unshare), world.now).unwrap();
    submit_as(world, "shop", &join).unwrap();
    assert!(world.commit(concurrent).is_err() && world.submit(&step(ShareAction::Unshare)).is_err());

    let service = "shop/web".to_owned();
    let spec = spec("shop/web", 0, "demo");
    world
        .submit(&Request::UpdateService { service: service.clone(), version: None, spec, networks: vec![] })
        .unwrap();
    submit_as(world, "blog", &step(ShareAction::Unshare)).unwrap();
    let error = world.submit(&Request::RollbackService { service, version: None, to: None }).unwrap_err();
    assert!(error.to_string().contains("no longer shared"), "{error}");
}

#[test]
fn old_workers_run_only_tasks_of_the_default_namespace() {
    let world = &mut world();
    let old = world.join_at(6, "old", Role::Worker, capacity(8)).unwrap();
    for name in ["web", "shop/web"] {
        create(world, name, |it| it.mode = Mode::Replicated { replicas: 6 }).unwrap();
        world.settle();
    }
    let mut names = Vec::from_iter(world.state.tasks_on(old).map(|task| task.service_name.as_str()));
    names.dedup();
    assert_eq!((names, world.running().len()), (vec!["web"], 12));
}

#[test]
fn routes_use_the_middlewares_of_their_namespace_and_the_clusters_defaults() {
    let world = &mut world();
    let labels = |all: &[(&str, &str)]| {
        Labels::from_iter(all.iter().map(|(key, value)| (format!("traefik.http.{key}"), (*value).to_owned())))
    };
    create(world, "sso", |it| it.labels = labels(&[("middlewares.all.forwardauth.address", "http://sso")]))
        .unwrap();
    create(world, "shop/sso", |it| {
        it.labels = labels(&[("middlewares.own.forwardauth.address", "http://sso:81")])
    })
    .unwrap();
    for namespace in ["shop", "blog"] {
        let rule = format!("Host(`{namespace}.test`)");
        create(world, &qualify(namespace, "web"), |it| {
            it.labels = labels(&[("routers.web.rule", &rule), ("routers.web.middlewares", "own")])
        })
        .unwrap();
    }
    let mut settings = Settings { http_labels: true, ..Settings::default() };
    settings.http.labels =
        Some(LabelSettings { default_middlewares: vec!["all".into()], ..Default::default() });
    let all = http::routed_services_with(&world.state, &settings);
    for (name, expected) in [("shop/web", ["sso", "shop/sso"]), ("blog/web", ["sso", "blocked"])] {
        let route = &all.iter().find(|it| it.service.spec.name == name).unwrap().routes[0];
        let servers = route.middlewares.iter().filter_map(|step| match step {
            Middleware::ForwardAuth(auth) => Some(auth.upstream.as_ref()?.0.as_str()),
            Middleware::Blocked(_) => Some("blocked"),
            _ => None,
        });
        assert_eq!(Vec::from_iter(servers), expected);
    }
}

#[test]
fn a_viewer_sees_the_data_of_a_config_that_another_namespace_has_too() {
    let world = &mut world();
    let [payload, private] =
        ["blog/shared", "blog/private"].map(|it| add_file_object(world, FileObjectKind::Config, it));
    let copy = FileObjectSpec {
        kind: FileObjectKind::Config,
        name: "shop/copy".into(),
        payload,
        ..Default::default()
    };
    world.submit(&Request::CreateFileObject(copy)).expect("a new name");
    let viewer =
        Caller::new(Identity::new(IdentityKind::User, "ann"), vec![Grant::new(AccessRole::Viewer, "shop")]);
    let view = rswarm_control::rules::access::unmasked_view(&world.state, &viewer);
    assert_eq!([payload, private].map(|it| view.payload(it).is_some()), [true, false]);
}
