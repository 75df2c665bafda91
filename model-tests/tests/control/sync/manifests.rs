//! Commits with Kubernetes manifests.

use super::commits::names;
use super::*;
use rswarm_control::rules::access::Caller;
use rswarm_kubernetes::object::{Object, ObjectKey};
use rswarm_kubernetes::write::{Write, stored_object};
use rswarm_model_tests::observation::Event;
use serde_json::{Value, json};

/// A cluster whose sync reads manifests, and the directories of its newest commit.
struct Repository {
    ops: Ops,
    directories: Vec<(&'static str, Vec<Value>)>,
}

fn object(version: &str, kind: &str, name: &str, mut fields: Value) -> Value {
    fields["apiVersion"] = version.into();
    fields["kind"] = kind.into();
    fields["metadata"] = json!({"name": name});
    fields
}

fn deployment(name: &str, image: &str) -> Value {
    let labels = json!({"app": name});
    let pod =
        json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "app", "image": image}]}});
    object(
        "apps/v1",
        "Deployment",
        name,
        json!({"spec": {"selector": {"matchLabels": labels}, "template": pod}}),
    )
}

fn job(name: &str, image: &str) -> Value {
    let pod = json!({"restartPolicy": "Never", "containers": [{"name": "app", "image": image}]});
    object("batch/v1", "Job", name, json!({"spec": {"backoffLimit": 0, "template": {"spec": pod}}}))
}

fn config_map(name: &str, text: &str) -> Value {
    object("v1", "ConfigMap", name, json!({"data": {"text": text}}))
}

fn service(name: &str) -> Value {
    object("v1", "Service", name, json!({"spec": {"selector": {"app": name}, "ports": [{"port": 80}]}}))
}

fn mounting(mut workload: Value, config_map: &str) -> Value {
    let pod = &mut workload["spec"]["template"]["spec"];
    pod["volumes"] = json!([{"name": "settings", "configMap": {"name": config_map}}]);
    pod["containers"][0]["volumeMounts"] = json!([{"name": "settings", "mountPath": "/settings"}]);
    workload
}

fn with_claim(name: &str) -> [Value; 2] {
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    let mut web = mounting(deployment("web", "v1"), "");
    web["spec"]["template"]["spec"]["volumes"][0] =
        json!({"name": "settings", "persistentVolumeClaim": {"claimName": name}});
    [web, object("v1", "PersistentVolumeClaim", name, json!({"spec": spec}))]
}

fn annotated(mut object: Value, key: &str, value: &str) -> Value {
    object["metadata"]["annotations"][format!("argocd.argoproj.io/{key}")] = value.into();
    object
}

impl Repository {
    fn new(objects: &[Value]) -> Self {
        let mut repository = Self::empty();
        repository.push(objects).run(20);
        assert!(sync::has_succeeded(repository.ops.sync()), "{:#?}", repository.ops.sync());
        repository
    }

    fn empty() -> Self {
        let mut ops = Ops::empty();
        let spec = Box::new(SyncSpec { manifests: Some(true), ..ops.sync().spec.clone() });
        ops.act(SyncAction::Update { spec, secrets: SyncSecrets::default() });
        Self { ops, directories: Vec::new() }
    }

    /// Commits the directory `shop`.
    fn push(&mut self, objects: &[Value]) -> &mut Self {
        self.push_all(vec![("shop", objects.to_vec())])
    }

    fn push_all(&mut self, directories: Vec<(&'static str, Vec<Value>)>) -> &mut Self {
        self.directories = directories;
        self.ops.head.id = format!("{:08}", self.ops.world.state.applied_index());
        self.poll()
    }

    fn poll(&mut self) -> &mut Self {
        let ops = &self.ops;
        let read = |(name, objects): &(&str, Vec<Value>)| {
            ops.world.read_manifests(ops.sync(), &ops.head.id, name, objects)
        };
        self.ops.head.stacks = self.directories.iter().map(read).collect();
        self.ops.poll();
        self
    }

    fn run(&mut self, seconds: u32) -> &mut Self {
        for _ in 0..seconds {
            self.ops.world.run_coarsely(Duration::from_secs(1));
            self.poll();
        }
        self
    }

    /// Writes through the Kubernetes API, and returns the warnings.
    fn kubectl(&mut self, write: Write) -> String {
        let write = Write { namespace: "default".into(), ..write };
        let plan = self.ops.world.plan_write(&Caller::root(), write).unwrap();
        self.ops.submit(&Request::Batch(plan.steps));
        plan.diagnostics.to_string()
    }

    fn edit(&mut self, kind: &str, name: &str, edit: impl FnOnce(&mut Value)) -> String {
        let mut object = self.get(kind, name);
        edit(&mut object);
        self.kubectl(Write { objects: vec![(Object(object), None)], ..Write::default() })
    }

    fn delete(&mut self, kind: &str, name: &str) {
        let key = ObjectKey { namespace: "default".into(), kind: kind.into(), name: name.into() };
        self.kubectl(Write { deletions: vec![(key, None)], ..Write::default() });
    }

    /// Sends a request as the daemon would, with its effects on manifests.
    fn send(&mut self, request: Request) -> &mut Self {
        let request = self.ops.world.prepare(&Caller::root(), request).unwrap();
        self.ops.submit(&request);
        self
    }

    fn act(&mut self, action: SyncAction) -> &mut Self {
        self.send(Request::ChangeSync { name: "ops".into(), action })
    }

    fn get(&self, kind: &str, name: &str) -> Value {
        let state = &self.ops.world.state;
        stored_object(state, state.manifest("default", kind, name).unwrap()).0
    }

    fn objects(&self) -> String {
        let manifests = self.ops.world.state.manifests();
        let objects =
            manifests.filter(|manifest| manifest.kind != rswarm_control::model::Manifest::DELETED_WORKLOAD);
        let references: Vec<_> = objects.map(|manifest| manifest.reference()).collect();
        references.join(" ")
    }

    fn image(&self, service: &str) -> &str {
        &self.ops.world.state.service_by_name(service).unwrap().spec.task.containers[0].image
    }

    fn has_started(&self, service: &str) -> bool {
        let state = &self.ops.world.state;
        state.tasks_of(state.service_by_name(service).unwrap().id).next().is_some()
    }

    /// How often containers of an image with a version have started.
    fn starts(&self, image: &str) -> usize {
        let is_start = |event: &Event| matches!(event, Event::Started(container) if container.image.to_string() == image);
        self.ops.world.events.iter().filter(|(_, event)| is_start(event)).count()
    }

    #[track_caller]
    fn assert_waits(&mut self, message: &str) -> &mut Self {
        let shop = &self.ops.sync().stacks["shop"];
        assert!(shop.state == SyncState::Waiting && shop.message.contains(message), "{shop:#?}");
        self
    }

    /// Checks the status of `shop`, a part of its message, and the image of `web` for both kinds of clients.
    #[track_caller]
    fn assert(&mut self, status: &str, image: &str, message: &str) -> &mut Self {
        let shop = &self.ops.sync().stacks["shop"];
        assert_eq!((self.ops.sync().status_of(shop), self.image("web")), (status, image), "{shop:#?}");
        assert!(shop.message.contains(message), "{shop:#?}");
        assert_eq!(
            self.get("Deployment", "web")["spec"]["template"]["spec"]["containers"][0]["image"],
            image
        );
        self
    }
}

fn shop(image: &str, text: &str) -> Vec<Value> {
    vec![mounting(deployment("web", image), "settings"), config_map("settings", text), service("web")]
}

#[test]
fn only_a_commit_that_changes_the_objects_is_deployed() {
    let mut repository = Repository::new(&shop("v1", "one"));
    let running = repository.ops.world.running();
    repository.push(&shop("v1", "one")).run(10).assert("synced", "v1", "");
    assert_eq!((repository.ops.releases(), repository.ops.world.running()), (1, running.clone()));

    repository.push(&shop("v1", "two")).run(20).assert("synced", "v1", "");
    assert_eq!(repository.ops.releases(), 2);
    assert_ne!(repository.ops.world.running(), running);
}

#[test]
fn a_failed_commit_is_rolled_back_with_its_objects_and_prunes_nothing() {
    let mut repository = Repository::new(&[shop("v1", "one"), vec![deployment("api", "v1")]].concat());
    let objects = repository.objects();
    let bad = [shop("broken", "two"), vec![deployment("cache", "v1")]].concat();
    repository.push(&bad).run(90).assert("failed", "v1", "rolled back to release 1");
    assert_eq!(repository.objects(), objects);
    assert_eq!(repository.get("ConfigMap", "settings")["data"]["text"], "one");
    assert_eq!(names(&repository.ops), "api web");

    let releases = repository.ops.releases();
    repository.push(&bad).run(10).assert("failed", "v1", "rolled back to release 1");
    assert_eq!(repository.ops.releases(), releases);
    repository.push(&shop("v3", "one")).run(30).assert("synced", "v3", "");
    assert_eq!(names(&repository.ops), "web");
}

#[test]
fn dropped_objects_stay_until_the_commit_has_succeeded_and_return_with_a_rollback() {
    let kept = annotated(config_map("notes", "mine"), "sync-options", "Prune=false");
    let web = |image, settings| {
        [mounting(deployment("web", image), settings), config_map(settings, image), service("web")]
    };
    let mut repository =
        Repository::new(&[&web("v1", "first")[..], &[deployment("api", "v1"), kept]].concat());
    let before = repository.objects();

    repository.push(&web("slow", "second")).run(2).assert("deploying", "slow", "");
    assert!(
        repository.objects().starts_with("ConfigMap/first ConfigMap/notes ConfigMap/second Deployment/api")
    );
    repository.run(30).assert("synced", "slow", "");
    assert_eq!(repository.objects(), "ConfigMap/notes ConfigMap/second Deployment/web Service/web");
    assert_eq!((names(&repository.ops).as_str(), repository.ops.releases()), ("web", 2));

    repository.act(SyncAction::Rollback { to: String::new() }).run(30).assert("held", "v1", "rolled back");
    assert_eq!((repository.objects(), names(&repository.ops)), (before, "api web".into()));
}

#[test]
fn an_edit_through_any_client_is_drift_and_is_reverted() {
    type Edit = fn(&mut Repository);
    let edits: [(&str, Edit); 4] = [
        ("Deployment/web", |repository| {
            let set_image =
                |web: &mut Value| web["spec"]["template"]["spec"]["containers"][0]["image"] = "fix".into();
            assert!(repository.edit("Deployment", "web", set_image).contains("sync ops deploys it from git"));
        }),
        ("Deployment/web", |repository| {
            repository.send(Request::RemoveService { service: "web".into() });
        }),
        ("ConfigMap/settings", |repository| {
            repository.edit("ConfigMap", "settings", |settings| settings["data"]["text"] = "edited".into());
        }),
        ("Service/web", |repository| repository.delete("Service", "web")),
    ];
    for (object, edit) in edits {
        let mut repository = Repository::new(&shop("v1", "one"));
        let spec = Box::new(SyncSpec {
            drift_grace: Duration::from_secs(30),
            manifests: None,
            ..repository.ops.sync().spec.clone()
        });
        repository.act(SyncAction::Update { spec, secrets: SyncSecrets::default() }).poll();
        let objects = repository.objects();

        edit(&mut repository);
        repository.run(10);
        assert_eq!(Vec::from_iter(&repository.ops.sync().stacks["shop"].drift), [object]);
        repository.run(40).assert("synced", "v1", "");
        assert_eq!((repository.objects(), repository.ops.releases()), (objects, 1));
        let state = &repository.ops.world.state;
        let mounted = repository
            .ops
            .world
            .state
            .service_by_name("web")
            .unwrap()
            .spec
            .task
            .payload_ids()
            .next()
            .unwrap();
        assert_eq!(*state.payload(mounted).unwrap().bytes.0, *b"one");
    }
}

#[test]
fn restarts_and_undeclared_replicas_are_no_drift() {
    let mut repository = Repository::new(&shop("v1", "one"));
    repository.send(Request::ScaleService { service: "web".into(), replicas: 3 });
    repository.edit("Deployment", "web", |web| {
        web["spec"]["template"]["metadata"]["annotations"]["kubectl.kubernetes.io/restartedAt"] =
            "now".into();
    });
    repository.run(20).assert("synced", "v1", "");
    repository.push(&shop("v2", "one")).run(30).assert("synced", "v2", "");
    assert_eq!(repository.ops.world.running().len(), 3);
}

#[test]
fn applying_the_stack_by_hand_pauses_it_until_it_is_resumed() {
    let mut repository = Repository::new(&shop("v1", "one"));
    let objects = shop("v2", "one").into_iter().map(|object| (Object(object), None)).collect();
    repository.kubectl(Write {
        objects,
        stack: "shop".into(),
        origin: "app.yaml".into(),
        ..Write::default()
    });
    repository.run(20).assert("paused", "v2", "");
    repository.act(SyncAction::Resume).run(20).assert("synced", "v1", "");
}

#[test]
fn hooks_and_waves_start_in_their_order() {
    let mut repository = Repository::empty();
    let mut before = annotated(job("", "work"), "hook", "PreSync");
    before["metadata"]["generateName"] = "before-".into();
    repository.push(&[
        before,
        deployment("api", "slow"),
        annotated(deployment("web", "slow"), "sync-wave", "1"),
        annotated(job("after", "work"), "hook", "PostSync"),
        annotated(job("cleanup", "work"), "hook", "SyncFail"),
    ]);

    let mut order = Vec::new();
    for _ in 0..60 {
        repository.run(1);
        let mut started = vec!["before", "api", "web", "after"];
        started.retain(|name| repository.has_started(name) && !order.contains(name));
        assert!(started.len() <= 1, "{started:?} have started together");
        order.extend(started);
    }
    assert_eq!(order, ["before", "api", "web", "after"]);
    repository.assert("synced", "slow", "");
}

#[test]
fn a_hook_of_helm_runs_first_and_only_when_it_changes() {
    let mut hook = job("", "migrate:1");
    hook["metadata"] =
        json!({"generateName": "migrate-", "annotations": {"helm.sh/hook": "pre-install,pre-upgrade"}});
    let mut repository = Repository::empty();
    repository.push(&[hook.clone(), deployment("web", "v1")]).run(1);
    assert!(repository.has_started("migrate") && !repository.has_started("web"));

    repository.run(20).push(&[hook, deployment("web", "v2")]).run(20).assert("synced", "v2", "");
    assert_eq!(repository.starts("migrate:1"), 1);
}

#[test]
fn a_hook_runs_for_each_deployment_but_not_for_a_rollback() {
    let with_hook = |hook: &str, image: &str| {
        [annotated(job("migrate", hook), "hook", "PreSync"), deployment("web", image)]
    };
    let mut repository = Repository::new(&with_hook("migrate:1", "v1"));
    repository.push(&with_hook("migrate:1", "v1")).run(20);
    assert_eq!(repository.starts("migrate:1"), 1);
    repository.push(&with_hook("migrate:1", "v2")).run(30).assert("synced", "v2", "");
    assert_eq!(repository.starts("migrate:1"), 2);

    repository.push(&with_hook("migrate:2-crash", "v3")).run(30).assert(
        "failed",
        "v2",
        "rolled back to release 2",
    );
    assert_eq!(repository.starts("migrate:1"), 2);

    repository.delete("Job", "migrate");
    repository.edit("Deployment", "web", |web| {
        web["spec"]["template"]["spec"]["containers"][0]["image"] = "fix".into()
    });
    assert_eq!(repository.run(10).image("web"), "fix");
}

#[test]
fn a_failed_hook_is_rolled_back_with_the_config_map_that_only_the_waiting_update_has() {
    let commit = |hook, image, settings| {
        let hook = annotated(job("migrate", hook), "hook", "PreSync");
        [hook, mounting(deployment("web", image), settings), config_map(settings, image)]
    };
    let mut repository = Repository::new(&commit("done", "v1", "first"));
    repository.push(&commit("broken", "v2", "second")).run(30).assert(
        "failed",
        "v1",
        "rolled back to release 1",
    );
    assert_eq!(repository.objects(), "ConfigMap/first Deployment/web Job/migrate");
    assert_eq!(repository.ops.world.state.file_objects().count(), 1);
}

#[test]
fn a_commit_fails_if_its_config_map_breaks_a_workload_of_another_stack() {
    let commit = |text| {
        vec![
            ("shop", vec![mounting(deployment("web", "v1"), "settings")]),
            ("support", vec![config_map("settings", text)]),
        ]
    };
    let mut repository = Repository::empty();
    repository.push_all(commit("one")).run(30).push_all(commit("two"));
    for _ in 0..120 {
        let world = &mut repository.ops.world;
        let has_new_text = |task: &&std::sync::Arc<Task>| {
            task.spec
                .payload_ids()
                .filter_map(|id| world.state.payload(id))
                .any(|text| *text.bytes.0 == *b"two")
        };
        let new: Vec<_> = world.state.tasks().filter(has_new_text).map(|task| task.id).collect();
        let running = world.running();
        new.into_iter().filter(|task| running.contains_key(task)).for_each(|task| world.exit(task, 1));
        repository.run(1);
    }
    let support = &repository.ops.sync().stacks["support"];
    assert!(sync::is_rolled_back(support), "{support:#?}");
    assert_eq!(repository.get("ConfigMap", "settings")["data"]["text"], "one");
    assert_eq!(repository.ops.world.running().len(), 1);
}

#[test]
fn new_data_from_outside_the_repository_continues_a_commit() {
    for (image, status, expected) in [("app:2", "synced", "app:2"), ("app:2-crash", "failed", "app:1")] {
        let web = |image| [mounting(deployment("web", image), "outside")];
        let write =
            |text| Write { objects: vec![(Object(config_map("outside", text)), None)], ..Write::default() };
        let mut repository = Repository::empty();
        repository.kubectl(write("one"));
        repository.push(&web("app:1")).run(20);

        repository.push(&web(image)).kubectl(write("two"));
        repository.run(150).assert(status, expected, "");
        assert_eq!(repository.get("ConfigMap", "outside")["data"]["text"], "two");
    }
}

#[test]
fn a_pod_without_probes_that_keeps_crashing_fails_its_commit() {
    let mut repository = Repository::new(&[deployment("web", "app:1")]);
    repository.push(&[deployment("web", "app:2-crash")]);
    repository.run(120).assert("failed", "app:1", "rolled back to release 1");
}

#[test]
fn a_restart_continues_a_commit() {
    for (image, status, expected) in [("app:2", "synced", "app:2"), ("app:2-crash", "failed", "app:1")] {
        let mut repository = Repository::new(&[deployment("web", "app:1")]);
        let hook = annotated(job("migrate", "migrate:1-slow"), "hook", "PreSync");
        repository.push(&[hook, deployment("web", image)]).run(2);
        repository.edit("Deployment", "web", |web| {
            web["spec"]["template"]["metadata"]["annotations"] =
                json!({"kubectl.kubernetes.io/restartedAt": "now"});
        });
        repository.run(150).assert(status, expected, "");
    }
}

#[test]
fn a_claim_in_another_namespace_is_not_taken_for_a_new_one() {
    let mut world = Repository::empty().ops.world;
    let action = rswarm_control::reconcile::namespaces::NamespaceAction::Create(Default::default());
    world.submit(&Request::ChangeNamespace { name: "team".into(), action }).unwrap();
    let sync = GitSync { name: "team/ops".into(), ..GitSync::default() };
    let source = world.read_manifests(&sync, "1", "team/shop", &with_claim("data"));
    let set = source.set.unwrap_or_else(|| panic!("{:?}", source.blocker));
    assert_eq!(Vec::from_iter(set.services[0].spec.task.volumes()), ["team/data"]);
}

#[test]
fn the_next_commit_lets_a_running_job_finish() {
    for next in [vec![job("migrate", "done"), deployment("web", "v2")], vec![deployment("web", "v2")]] {
        let mut repository = Repository::new(&[deployment("web", "v1")]);
        repository.push(&[job("migrate", "work"), deployment("web", "v1")]).run(2);
        let state = &repository.ops.world.state;
        let task = state.tasks_of(state.service_by_name("migrate").unwrap().id).next().unwrap().id;

        repository.push(&next).run(5);
        assert!(repository.ops.world.running().contains_key(&task));
        repository.run(40).assert("synced", "v2", "");
        assert_eq!(repository.objects().contains("Job/migrate"), next.len() == 2);
    }
}

#[test]
fn directories_may_refer_to_each_other() {
    let mut repository = Repository::empty();
    repository.push_all(vec![
        ("api", vec![deployment("api", "slow")]),
        ("shop", vec![mounting(deployment("web", "v1"), "settings")]),
        ("support", vec![service("api"), config_map("settings", "one")]),
    ]);
    repository.assert_waits("settings").run(30).assert("synced", "v1", "");
    assert!(sync::has_succeeded(repository.ops.sync()), "{:#?}", repository.ops.sync());
}

#[test]
fn renaming_a_directory_needs_confirmation_because_it_restarts_the_workloads() {
    let mut repository = Repository::new(&shop("v1", "one"));
    let running = repository.ops.world.running();
    repository.push_all(vec![("store", shop("v1", "one"))]).run(10);
    assert!(repository.ops.sync().confirmation.contains("moves Deployment/web from stack shop"));
    assert_eq!(repository.ops.world.running(), running);

    repository.act(SyncAction::Confirm).run(30);
    assert_eq!(Vec::from_iter(repository.ops.sync().stacks.keys()), ["store"]);
    assert!(sync::has_succeeded(repository.ops.sync()), "{:#?}", repository.ops.sync());
}

#[test]
fn renaming_a_claim_needs_confirmation_because_it_starts_empty() {
    let mut repository = Repository::new(&with_claim("data"));
    let running = repository.ops.world.running();
    repository.push(&with_claim("files")).run(10).assert("waiting", "v1", "needs confirmation");
    assert_eq!(repository.ops.world.running(), running);
}

#[test]
fn removing_a_stack_removes_its_objects() {
    let mut repository = Repository::new(&shop("v1", "one"));
    let both = |objects| vec![("shop", shop("v1", "one")), ("blog", objects)];
    repository.push_all(both(vec![deployment("blog", "broken")])).run(10).push(&shop("v1", "one")).run(10);
    assert_eq!(repository.objects(), "ConfigMap/settings Deployment/web Service/web");

    repository.act(SyncAction::Remove { with_stacks: true });
    assert_eq!((repository.objects(), names(&repository.ops)), (String::new(), String::new()));
}

#[test]
fn what_a_sync_cannot_deploy_fails_with_its_place_and_changes_nothing() {
    let with = |path: &str, value: Value| {
        let mut web = deployment("web", "v2");
        *path.split('.').fold(&mut web, |parent, key| &mut parent[key]) = value;
        web
    };
    let privileged = json!([{"name": "app", "image": "v2", "securityContext": {"privileged": true}}]);
    for (object, message) in [
        (with("spec.replica", json!(2)), "app.yaml:1: Deployment/web: spec.replica"),
        (with("metadata.namespace", json!("other")), "--namespace other"),
        (with("spec.template.spec.containers", privileged), "privileged"),
        (annotated(deployment("web", "v2"), "sync-wave", "first"), "must be an integer"),
        (annotated(job("migrate", "done"), "hook", "PreSync,PostSync"), "must be one of"),
        (object("v1", "Namespace", "other", json!({})), "cluster admin"),
    ] {
        let mut repository = Repository::new(&[deployment("web", "v1")]);
        repository.push(&[object]).run(5).assert("failed", "v1", message);
    }
}

#[test]
fn a_cron_job_that_was_suspended_by_hand_stays_so_until_git_says_otherwise() {
    let objects = |image: &str, suspend: Option<bool>| {
        let mut spec = json!({"schedule": "@yearly", "jobTemplate": {"spec": job("report", "v1")["spec"]}});
        spec["suspend"] = suspend.into();
        [deployment("web", image), object("batch/v1", "CronJob", "report", json!({"spec": spec}))]
    };
    let is_suspended = |repository: &Repository| {
        let state = &repository.ops.world.state;
        let resource = rswarm_kubernetes::resource::Resource::for_kind("CronJob").unwrap();
        let shown = rswarm_kubernetes::status::get(state, resource, "default", "report").unwrap();
        assert_eq!(shown.0["spec"]["suspend"], state.cron_job("report").unwrap().suspended);
        shown.0["spec"]["suspend"] == true
    };
    let mut repository = Repository::new(&objects("v1", None));
    repository.edit("CronJob", "report", |job| job["spec"]["suspend"] = true.into());
    assert!(is_suspended(repository.push(&objects("v2", None)).run(30).assert("synced", "v2", "")));
    assert!(is_suspended(repository.push(&objects("broken", None)).run(90).assert(
        "failed",
        "v2",
        "rolled back"
    )));

    repository.edit("CronJob", "report", |job| job["spec"]["suspend"] = false.into());
    assert!(!is_suspended(repository.run(5)));
    assert!(is_suspended(repository.push(&objects("v2", Some(true))).run(30)));
    assert!(!is_suspended(repository.push(&objects("v2", None)).run(30)));
}

#[test]
fn a_service_has_pods_throughout_a_commit_that_renames_its_workload_behind_a_hook() {
    let objects = |name: &str, label: &str, migration: &str| {
        let mut workload = deployment(label, "v1");
        workload["metadata"]["name"] = name.into();
        let mut front = service("web");
        front["spec"]["type"] = "NodePort".into();
        front["spec"]["selector"]["app"] = label.into();
        [workload, front, annotated(job("migrate", migration), "hook", "PreSync")]
    };
    let backends = |repository: &Repository| {
        let state = &repository.ops.world.state;
        let table =
            rswarm_control::dispatch::endpoints::table_for_node(state, state.nodes().next().unwrap().id);
        let addresses: Vec<_> =
            table.ports.iter().flat_map(|port| &port.backends).map(|backend| backend.address).collect();
        let tasks = state.tasks().filter(|task| task.is_live() && addresses.contains(&task.addresses[0].1));
        tasks.map(|task| task.service_name.clone()).collect::<Vec<_>>()
    };
    for (label, migration, last) in
        [("web", "work", "front"), ("front", "work", "front"), ("front", "broken", "web")]
    {
        let mut repository = Repository::new(&objects("web", "web", "done"));
        repository.push(&objects("front", label, migration));
        for step in 0..900 {
            assert!(!backends(&repository).is_empty(), "{label}, {migration}, step {step}");
            repository.ops.world.step(Duration::from_millis(100));
            repository.poll();
        }
        assert_eq!(backends(&repository), [last], "{label}, {migration}");
    }
}

#[test]
fn objects_in_use_move_between_directories_without_a_restart() {
    let [mut web, claim] = with_claim("data");
    web["spec"]["template"]["spec"]["containers"][0]["envFrom"] =
        json!([{"configMapRef": {"name": "settings"}}]);
    let shared = vec![claim, config_map("settings", "one")];
    let mut repository = Repository::new(&[vec![web.clone()], shared.clone()].concat());
    let tasks =
        |repository: &Repository| repository.ops.world.state.tasks().map(|task| task.id).collect::<Vec<_>>();
    let before = tasks(&repository);

    repository.push_all(vec![("shop", vec![web.clone()]), ("storage", shared.clone())]).run(30);
    assert!(sync::has_succeeded(repository.ops.sync()), "{:#?}", repository.ops.sync());
    assert_eq!(repository.ops.world.state.manifests_of("storage").count(), 2);
    assert_eq!(tasks(&repository), before);

    repository.push(&[vec![web], shared].concat()).run(30);
    assert!(sync::has_succeeded(repository.ops.sync()), "{:#?}", repository.ops.sync());
    assert_eq!(repository.ops.world.state.manifests_of("shop").count(), 3);
    assert_eq!(tasks(&repository), before);
}

#[test]
fn a_failed_commit_is_rolled_back_without_the_config_map_that_it_has_moved_away() {
    let mut repository = Repository::new(&shop("v1", "one"));
    let web = mounting(deployment("web", "broken"), "settings");
    repository.push_all(vec![("shop", vec![web]), ("storage", vec![config_map("settings", "one")])]);
    repository.run(90).assert("failed", "v1", "rolled back to release 1");
    assert_eq!(repository.ops.world.state.manifests_of("storage").count(), 1);
}
