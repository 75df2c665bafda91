//! Rollouts of a project with a migration: what waits for what, and what a waiting command reports.

mod history;
mod images;
mod one_shots;
mod partial;
mod pruning;
mod waits;

use rswarm_control::admission::{Request, RequestOptions, RequestResult, find_release, stack_warnings};
use rswarm_control::leader::rollout::{self, AwaitedChange, RequestCommit, Stage};
use rswarm_control::model::*;
use rswarm_control::worker::Observation;
use rswarm_control::{NodeId, ServiceId};
use rswarm_model_tests::world::{World, capacity, spec};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const TICK: Duration = Duration::from_millis(250);

/// A spec whose tasks are marked with the number of the change that created it.
fn marked(mut spec: ServiceSpec, mark: u32) -> ServiceSpec {
    Arc::make_mut(&mut spec.task).containers[0].env =
        vec![EnvVar { name: "MARK".into(), value: mark.to_string() }];
    spec
}

fn mark_of(task: &TaskSpec) -> u32 {
    task.containers[0].env[0].value.parse().expect("a number")
}

/// `web` waits for `migrate` to complete.
fn project(mark: u32, migration: &str, image: &str) -> DeclaredSet {
    let mut migrate = marked(spec("migrate", 1, migration), mark);
    Arc::make_mut(&mut migrate.task).restart.condition = RestartCondition::None;
    let mut web = marked(spec("web", 2, image), mark);
    web.depends_on.insert("migrate".into(), Condition::Completed);
    let fields: BTreeSet<String> = ["env", "restart", "depends-on", "update"].map(str::to_owned).into();
    let services =
        [migrate, web].map(|spec| DeclaredService { spec, fields: fields.clone(), networks: Vec::new() });
    DeclaredSet { owner: "shop".into(), services: services.into(), ..DeclaredSet::default() }
}

fn with_password(mut set: DeclaredSet) -> Request {
    for declared in &mut set.services {
        let file = FileReference {
            name: "password".into(),
            mode: FileReference::DEFAULT_MODE,
            ..FileReference::default()
        };
        Arc::make_mut(&mut declared.spec.task).containers[0].options.secrets.push(file);
        declared.fields.insert("secrets".into());
    }
    Request::ApplySet(set)
}

fn update(spec: ServiceSpec) -> Request {
    Request::UpdateService { service: spec.name.clone(), version: None, spec, networks: Vec::new() }
}

fn stack_rollback(to: Option<u64>) -> Request {
    Request::RollbackSet { owner: "shop".into(), to }
}

fn service_rollback(name: &str, to: Option<u64>) -> Request {
    Request::RollbackService { service: name.into(), version: None, to }
}

/// A command that waits for one service.
#[derive(Clone, Copy, Debug)]
struct Wait {
    service: ServiceId,
    awaited: AwaitedChange,
    mark: u32,
    alternative: Option<u32>,
}

struct Shop {
    world: World,
    nodes: Vec<NodeId>,
}

impl Shop {
    fn new() -> Self {
        let mut world = World::new();
        let nodes = ["n1", "n2"]
            .map(|name| world.join(name, Role::Worker, capacity(8)).expect("a valid token"))
            .into();
        world.settle();
        Self { world, nodes }
    }

    /// Sends a request, and returns the waits for these services, as the daemon would report them.
    fn submit(&mut self, request: &Request, names: &[&str], ignores_pending: bool) -> Vec<Wait> {
        if self.world.submit(request).is_err() {
            return Vec::new();
        }
        let state = &self.world.state;
        let since = self.world.now;
        let wait = |name: &&str| {
            let service = state.service_by_name(name).expect("it is deployed");
            let version = RequestCommit::Index(state.applied_index()).version(service);
            let awaited =
                AwaitedChange { version, revision: service.revision, started_at: since, ignores_pending };
            let spec = if ignores_pending { &service.spec } else { service.desired_spec() };
            Wait { service: service.id, awaited, mark: mark_of(&spec.task), alternative: None }
        };
        names.iter().map(wait).collect()
    }

    fn deploy(&mut self, set: DeclaredSet) -> Vec<Wait> {
        self.submit(&Request::ApplySet(set), &["migrate", "web"], false)
    }

    fn status(&self, wait: Wait) -> rollout::Status {
        rollout::status(&self.world.state, wait.service, wait.awaited, self.world.now)
            .expect("it is deployed")
    }

    fn end_of(&self, wait: Wait) -> Option<Stage> {
        Some(self.status(wait).stage)
            .filter(|it| !matches!(it, Stage::Converging | Stage::Stabilizing | Stage::RollingBack))
    }

    /// Advances time until every wait has finished, and returns the final stages.
    fn finish(&mut self, waits: &[Wait]) -> Vec<Stage> {
        let mut ends = vec![None; waits.len()];
        for _ in 0..4 * 3600 {
            self.world.step(TICK);
            ends.iter_mut().zip(waits).for_each(|(end, wait)| *end = end.or(self.end_of(*wait)));
            if ends.iter().all(Option::is_some) {
                self.world.run_coarsely(TICK);
                return ends.into_iter().flatten().collect();
            }
        }
        panic!("{:?} do not end", waits.iter().map(|wait| self.status(*wait)).collect::<Vec<_>>());
    }

    /// The marks of a service's containers on all machines whose state matches `fits`.
    fn containers(&self, name: &str, fits: impl Fn(&Observation) -> bool) -> Vec<u32> {
        let all = self.world.machines.values().flat_map(|machine| &machine.containers);
        let tasks = all.filter(|(_, seen)| fits(seen)).filter_map(|(id, _)| self.world.state.task(*id));
        tasks.filter(|task| task.name().starts_with(name)).map(|task| mark_of(&task.spec)).collect()
    }

    fn running(&self, name: &str) -> Vec<u32> {
        self.containers(name, |seen| {
            matches!(seen, Observation::Running { .. } | Observation::Starting { .. })
        })
    }

    fn outcomes(&self) -> Vec<&'static str> {
        self.world
            .state
            .releases_of("shop")
            .iter()
            .map(|release| release.outcome.expect("it is recorded").word())
            .collect()
    }

    /// Sends a request that has to be accepted, and lets that many seconds pass.
    fn run(&mut self, request: Request, seconds: u64) {
        self.world.submit(&request).expect("the request is valid");
        self.pass(seconds);
    }

    fn pass(&mut self, seconds: u64) {
        (0..4 * seconds).for_each(|_| self.world.step(TICK));
    }

    fn service(&self, name: &str) -> &Service {
        self.world.state.service_by_name(name).expect("it is deployed")
    }

    fn restart(&self, name: &str) -> Request {
        let mut spec = self.service(name).spec.clone();
        Arc::make_mut(&mut spec.task).force += 1;
        update(spec)
    }

    /// Creates or rotates the secret of [`with_password`].
    fn set_password(&mut self, value: &str) {
        let upload = self.world.submit(&Request::AddPayload(RedactedBytes(value.as_bytes().into())));
        let Ok(RequestResult::Payload(payload)) = upload else { panic!("{upload:?}") };
        let kind = FileObjectKind::Secret;
        let name = "password".to_owned();
        let request = match self.world.state.file_object_by_name(kind, &name) {
            Some(_) => Request::UpdateFileObject {
                kind,
                file_object: name,
                version: None,
                labels: None,
                payload: Some(payload),
            },
            None => {
                Request::CreateFileObject(FileObjectSpec { kind, name, payload, ..FileObjectSpec::default() })
            }
        };
        self.run(request, 30);
    }

    fn password_of(&self, name: &str) -> &str {
        let file = &self.service(name).spec.task.containers[0].options.secrets[0];
        str::from_utf8(&self.world.state.payload(file.payload).expect("it is retained").bytes.0)
            .expect("text")
    }

    /// A `shop` project whose first release is running.
    fn deployed() -> Self {
        let mut shop = Self::new();
        let waits = shop.deploy(project(1, "done", "app"));
        assert_eq!(shop.finish(&waits), [Stage::Succeeded; 2]);
        shop
    }
}

#[test]
fn an_update_waits_for_its_migration() {
    let mut shop = Shop::deployed();
    let waits = shop.deploy(project(2, "work", "app"));
    shop.world.run_coarsely(Duration::from_secs(9));
    assert_eq!((shop.running("migrate"), shop.running("web")), (vec![2], vec![1, 1]));
    assert_eq!(shop.status(waits[1]).reason, "waits for migrate to complete");
    shop.world.new_leader();
    assert_eq!(shop.finish(&waits), [Stage::Succeeded; 2]);
    assert_eq!((shop.running("web"), shop.outcomes()), (vec![2, 2], vec!["succeeded"; 2]));

    let index = shop.world.state.applied_index();
    let waits = shop.deploy(project(2, "work", "app"));
    assert_eq!((shop.finish(&waits), shop.world.state.applied_index()), (vec![Stage::Succeeded; 2], index));
}

#[test]
fn a_stability_period_replaces_the_default_waits_but_not_a_chosen_monitor_period() {
    let default_monitor = UpdateConfig::default().monitor;
    let short = Some(Duration::from_millis(100));
    for (stability_period, monitor, has_succeeded) in
        [(None, default_monitor, false), (short, default_monitor, true), (short, 2 * default_monitor, false)]
    {
        let mut shop = Shop::deployed();
        let cluster = shop.world.state.cluster().expect("a cluster");
        let settings = Settings { stability_period, ..cluster.settings.clone() };
        shop.world.submit(&Request::UpdateSettings { version: None, settings }).expect("a valid setting");

        let mut update = project(2, "done", "app");
        update.services.iter_mut().for_each(|service| service.spec.update.monitor = monitor);
        let waits = shop.deploy(update);
        for _ in 0..18 {
            shop.world.step(TICK);
        }
        let stage = shop.status(waits[1]).stage;
        assert_eq!(stage == Stage::Succeeded, has_succeeded, "{stability_period:?}, {monitor:?}: {stage:?}");
    }
}

#[test]
fn after_a_failed_migration_the_old_tasks_serve_restart_and_scale() {
    let mut shop = Shop::deployed();
    let waits = shop.deploy(project(2, "broken", "app"));
    assert_eq!(shop.finish(&waits), [Stage::Failed; 2]);
    assert!(shop.status(waits[1]).reason.starts_with("dependency failed to start: migrate.1 has failed"));
    assert_eq!((shop.running("web"), shop.outcomes()), (vec![1, 1], vec!["succeeded", "failed"]));

    shop.world.power_off(shop.nodes[0]);
    let waits = shop.submit(&Request::ScaleService { service: "web".into(), replicas: 3 }, &["web"], true);
    assert_eq!(shop.finish(&waits), [Stage::Succeeded]);
    shop.world.run_coarsely(Duration::from_secs(20));
    assert_eq!(shop.running("web"), [1, 1, 1]);

    let waits = shop.deploy(project(3, "done", "app"));
    assert_eq!(shop.finish(&waits), [Stage::Succeeded; 2]);
    assert_eq!(shop.running("web"), [3, 3, 3]);
    assert_eq!(find_release(&shop.world.state, "shop", None).map(|release| release.number), Ok(1));
}

#[test]
fn the_same_files_run_a_failed_migration_again() {
    let mut shop = Shop::deployed();
    let waits = shop.deploy(project(2, "work", "app"));
    shop.world.run_coarsely(Duration::from_secs(2));
    let running = shop.world.running().into_keys();
    let task = running.filter_map(|id| shop.world.state.task(id)).find(|task| task.name() == "migrate.1");
    shop.world.exit(task.expect("it runs").id, 1);
    assert_eq!(shop.finish(&waits), [Stage::Failed; 2]);
    let waits = shop.deploy(project(2, "work", "app"));
    assert_eq!(shop.finish(&waits), [Stage::Succeeded; 2]);
    assert_eq!(shop.running("web"), [2, 2]);
}

#[test]
fn a_later_release_supersedes_one_that_is_in_progress() {
    let mut shop = Shop::deployed();
    let first = shop.deploy(project(2, "done", "checked"));
    shop.world.run_coarsely(Duration::from_secs(8));
    let request =
        Request::By { author: "ci".into(), request: Box::new(Request::ApplySet(project(3, "done", "app"))) };
    let second = shop.submit(&request, &["migrate", "web"], false);
    assert_eq!(shop.finish(&second), [Stage::Succeeded; 2]);
    let status = shop.status(first[1]);
    assert_eq!((status.stage, status.reason.as_str()), (Stage::Superseded, "release 3 of ci"));
    assert_eq!(shop.outcomes(), ["succeeded", "superseded", "succeeded"]);
}

#[test]
fn a_rollback_skips_a_release_that_was_rolled_back() {
    let mut shop = Shop::deployed();
    let mut bad = project(2, "done", "broken");
    bad.services[1].spec.update.failure_action = FailureAction::Rollback;
    let waits = shop.deploy(bad);
    assert_eq!(shop.finish(&waits), [Stage::Succeeded, Stage::RolledBack]);
    let waits = shop.deploy(project(3, "done", "app"));
    shop.finish(&waits);
    let waits =
        shop.submit(&Request::RollbackSet { owner: "shop".into(), to: None }, &["migrate", "web"], false);
    assert_eq!(shop.finish(&waits), [Stage::Succeeded; 2]);
    assert_eq!(shop.running("web"), [1, 1]);
    assert_eq!(shop.outcomes(), ["succeeded", "rolled back", "succeeded", "succeeded"]);
}

#[test]
fn under_compose_a_service_that_exits_with_0_is_done_and_one_that_crashes_is_replaced() {
    let mut shop = Shop::new();
    let declared = |name, image| DeclaredService {
        spec: marked(spec(name, 1, image), 1),
        fields: BTreeSet::new(),
        networks: Vec::new(),
    };
    let services = vec![declared("migrate", "done"), declared("web", "app")];
    let set = DeclaredSet {
        owner: "shop".into(),
        services,
        compose: Some(ComposeProject::default()),
        ..Default::default()
    };
    let waits = shop.deploy(set.clone());
    assert_eq!(shop.finish(&waits), [Stage::Succeeded; 2]);
    shop.world.exit(*shop.world.running().keys().next().expect("web runs"), 1);
    shop.world.run_coarsely(Duration::from_secs(60));
    assert_eq!((shop.running("web"), shop.world.state.tasks_of(waits[0].service).count()), (vec![1], 1));

    // `up` restarts a server that has exited, but not a one-shot service.
    shop.world.exit(*shop.world.running().keys().next().expect("web runs"), 0);
    shop.world.run_coarsely(Duration::from_secs(60));
    assert!(shop.running("web").is_empty());
    let waits = shop.deploy(set.clone());
    assert_eq!(shop.finish(&waits), [Stage::Succeeded; 2]);
    assert_eq!((shop.running("web"), shop.world.state.tasks_of(waits[0].service).count()), (vec![1], 1));

    let smaller = DeclaredSet { services: set.services[1..].into(), ..set };
    assert!(stack_warnings(&shop.world.state, &smaller).concat().contains("orphan services (migrate)"));
    let with_profile = DeclaredSet { keep: ["migrate".into()].into(), prune: true, ..smaller };
    assert_eq!(shop.deploy(with_profile.clone()).len(), 2);
    assert!(stack_warnings(&shop.world.state, &with_profile).is_empty());
}

#[test]
fn a_rotated_secret_outlasts_deployments_until_its_file_changes() {
    let mut shop = Shop::new();
    let mut payload =
        |text: &str| match shop.world.submit(&Request::AddPayload(RedactedBytes(text.as_bytes().into()))) {
            Ok(RequestResult::Payload(id)) => id,
            other => panic!("{other:?}"),
        };
    let [leaked, rotated, edited] = ["leaked", "rotated", "edited"].map(&mut payload);
    let kind = FileObjectKind::Secret;
    let with = |mark, payload| DeclaredSet {
        file_objects: vec![FileObjectSpec { kind, name: "key".into(), payload, ..FileObjectSpec::default() }],
        ..project(mark, "done", "app")
    };
    let current = |shop: &Shop| {
        shop.world.state.file_object_by_name(kind, "key").map(|it| it.current_version().1.payload)
    };
    shop.deploy(with(1, leaked));
    let rotation = Request::UpdateFileObject {
        kind,
        file_object: "key".into(),
        version: None,
        labels: None,
        payload: Some(rotated),
    };
    shop.world.submit(&rotation).expect("it exists");
    for mark in [1, 2, 3] {
        shop.deploy(with(mark, leaked));
        assert_eq!(current(&shop), Some(rotated));
    }
    assert!(
        stack_warnings(&shop.world.state, &with(3, leaked)).concat().contains("secret key uses the value")
    );
    shop.world
        .submit(&Request::RollbackSet { owner: "shop".into(), to: Some(1) })
        .expect("it is in the history");
    assert_eq!(current(&shop), Some(rotated));
    shop.deploy(with(3, edited));
    assert_eq!(current(&shop), Some(edited));
    let state = &shop.world.state;
    let rollback = Request::RollbackSet { owner: "shop".into(), to: Some(2) };
    let warnings = rswarm_control::report::dry_run::request_warnings(state, &rollback, state.cluster_time());
    assert!(warnings.concat().contains("secret key uses the value"), "{warnings:?}");
    shop.world.submit(&rollback).expect("it is in the history");
    assert_eq!(current(&shop), Some(rotated), "release 2 ran with it");
    shop.deploy(with(2, leaked));
    assert_eq!(current(&shop), Some(rotated));
    shop.deploy(with(3, edited));

    shop.world.submit(&rotation).expect("it exists");
    shop.world
        .submit(&Request::RollbackSet { owner: "shop".into(), to: Some(1) })
        .expect("it is in the history");
    assert_eq!(current(&shop), Some(rotated));
    shop.deploy(with(3, edited));
    assert_eq!(current(&shop), Some(rotated));

    // The Compose file is updated to match.
    shop.deploy(with(4, rotated));
    shop.world
        .submit(&Request::RollbackSet { owner: "shop".into(), to: Some(3) })
        .expect("it is in the history");
    assert_eq!(current(&shop), Some(rotated));

    // A release prunes it after a rotation.
    shop.deploy(with(5, edited));
    let first = shop.world.state.releases_of("shop").pop().map(|it| it.number);
    shop.deploy(with(5, leaked));
    shop.deploy(with(5, edited));
    shop.world.submit(&rotation).expect("it exists");
    shop.deploy(DeclaredSet { prune: true, ..project(6, "done", "app") });
    shop.pass(60);
    assert_eq!(current(&shop), None);
    shop.world
        .submit(&Request::RollbackSet { owner: "shop".into(), to: first })
        .expect("it is in the history");
    assert_eq!(current(&shop), Some(rotated));
}

fn declared(spec: ServiceSpec) -> DeclaredService {
    DeclaredService { spec, fields: ["env", "depends-on"].map(str::to_owned).into(), networks: Vec::new() }
}

#[test]
fn a_release_of_one_service_does_not_carry_the_failed_change_of_others() {
    let mut shop = Shop::deployed();
    let waits = shop.deploy(project(2, "broken", "app"));
    shop.finish(&waits);
    for mark in [3, 4] {
        let services = vec![declared(marked(spec("side", 1, "app"), mark))];
        let set = DeclaredSet { owner: "shop".into(), services, ..DeclaredSet::default() };
        let waits = shop.submit(&Request::ApplySet(set), &["side"], false);
        shop.finish(&waits);
    }
    let rollback = |shop: &mut Shop, to| {
        let waits = shop.submit(&Request::RollbackSet { owner: "shop".into(), to }, &["side"], false);
        shop.finish(&waits);
        shop.world.run_coarsely(Duration::from_secs(30));
        (shop.running("side"), shop.running("web"), shop.outcomes().pop())
    };
    assert_eq!(rollback(&mut shop, None), (vec![3], vec![1, 1], Some("succeeded")));
    let waits = shop.deploy(project(5, "done", "app"));
    shop.finish(&waits);
    assert_eq!(rollback(&mut shop, Some(4)), (vec![4], vec![1, 1], Some("succeeded")));
}

#[test]
fn a_migration_whose_node_is_lost_completes_elsewhere() {
    let mut shop = Shop::deployed();
    let waits = shop.deploy(project(2, "work", "app"));
    shop.world.run_coarsely(Duration::from_secs(3));
    let task = shop.world.state.tasks_of(waits[0].service).find(|task| task.is_serving());
    shop.world.power_off(task.and_then(|task| task.node).expect("it runs"));
    let began = shop.world.now;
    assert_eq!(shop.finish(&waits), [Stage::Succeeded; 2]);
    assert!(shop.world.now.since(began) < Duration::from_secs(60));
}

#[test]
fn a_failed_migration_holds_back_indirect_dependents_but_not_optional_ones() {
    let with = |mark, migration| {
        let mut set = project(mark, migration, "app");
        set.services[1] = project(1, migration, "app").services.remove(1);
        let [mut worker, mut extra] = ["worker", "extra"].map(|name| marked(spec(name, 1, "app"), mark));
        worker.depends_on.insert("web".into(), Condition::Started);
        extra.depends_on.insert("migrate".into(), Condition::Completed);
        extra.optional_dependencies.insert("migrate".into());
        set.services.extend([worker, extra].map(declared));
        Request::ApplySet(set)
    };
    let mut shop = Shop::new();
    for (mark, migration, end, worker) in
        [(1, "done", Stage::Succeeded, 1), (2, "broken", Stage::Failed, 1), (3, "work", Stage::Succeeded, 3)]
    {
        let waits = shop.submit(&with(mark, migration), &["worker", "extra"], false);
        assert_eq!(shop.finish(&waits), [end, Stage::Succeeded]);
        assert_eq!((shop.running("worker"), shop.running("extra")), (vec![worker], vec![mark]));
    }
}

#[test]
fn only_a_deployment_of_both_services_ends_the_wait_for_a_failed_migration() {
    let only_migration =
        DeclaredSet { services: project(1, "done", "app").services[..1].into(), ..project(1, "", "") };
    for way in ["revert", "scale", "restart"] {
        let mut shop = Shop::deployed();
        let mut bad = project(2, "broken", "app");
        if way == "restart" {
            bad.services[0].spec.update.failure_action = FailureAction::Rollback;
        }
        let waits = shop.deploy(bad);
        shop.finish(&waits);
        let mut spec = shop.world.state.service_by_name("migrate").expect("it is deployed").spec.clone();
        Arc::make_mut(&mut spec.task).force += 1;
        let request = match way {
            "revert" => Request::ApplySet(only_migration.clone()),
            "scale" => Request::ScaleService { service: "migrate".into(), replicas: 0 },
            _ => Request::UpdateService {
                service: "migrate".into(),
                version: None,
                spec,
                networks: Vec::new(),
            },
        };
        shop.world.submit(&request).expect(way);
        shop.world.run_coarsely(Duration::from_secs(30));
        assert_eq!(shop.running("web"), [1, 1], "{way}");
        assert_ne!(shop.outcomes()[1], "succeeded", "{way}");
    }
}

/// A Compose project of three replicas of `web`.
fn servers(mark: u32, image: &str, update: UpdateConfig) -> Request {
    let mut web = declared(ServiceSpec { update, ..marked(spec("web", 3, image), mark) });
    web.fields.insert("update".into());
    let compose = Some(ComposeProject::default());
    Request::ApplySet(DeclaredSet {
        owner: "shop".into(),
        services: vec![web],
        compose,
        ..DeclaredSet::default()
    })
}

#[test]
fn bad_releases_in_a_row_cost_only_one_replica() {
    for (bad, order) in ["checked", "done", "broken"]
        .into_iter()
        .flat_map(|it| [(it, UpdateOrder::StopFirst), (it, UpdateOrder::StartFirst)])
    {
        let mut shop = Shop::new();
        let update = UpdateConfig { order, ..UpdateConfig::default() };
        let waits = shop.submit(&servers(1, "app", update.clone()), &["web"], false);
        shop.finish(&waits);
        for mark in 2..5 {
            let waits = shop.submit(&servers(mark, bad, update.clone()), &["web"], false);
            shop.world.run_coarsely(Duration::from_secs(2));
            let starting = shop.world.state.tasks().filter(|task| task.observed == Observed::Starting);
            for task in starting.map(|task| task.id).collect::<Vec<_>>() {
                shop.world.find(task, &Observation::Degraded("no".into()));
            }
            assert_eq!(shop.finish(&waits), [Stage::Paused], "{bad}, {order:?}");
            let good = shop.running("web").into_iter().filter(|mark| *mark == 1).count();
            assert_eq!(
                good,
                if order == UpdateOrder::StopFirst { 2 } else { 3 },
                "{bad}, {order:?}, release {mark}"
            );
        }
        let waits = shop.submit(&servers(5, "app", update), &["web"], false);
        assert_eq!(
            (shop.finish(&waits), shop.running("web")),
            (vec![Stage::Succeeded], vec![5; 3]),
            "{bad}, {order:?}"
        );
    }
}

#[test]
fn a_server_that_exits_with_0_at_once_is_rolled_back() {
    let mut shop = Shop::new();
    let update = UpdateConfig { failure_action: FailureAction::Rollback, ..UpdateConfig::default() };
    for (mark, image, end) in [(1, "app", Stage::Succeeded), (2, "done", Stage::RolledBack)] {
        let waits = shop.submit(&servers(mark, image, update.clone()), &["web"], false);
        assert_eq!((shop.finish(&waits), shop.running("web")), (vec![end], vec![1; 3]));
    }
}

#[test]
fn a_failed_migration_leaves_the_old_ports_open() {
    let port = |published| PortSpec {
        published: Some(published),
        target: 80,
        protocol: Protocol::Tcp,
        mode: PortMode::Ingress,
        proxy_protocol: false,
        host_ip: None,
    };
    let with = |migration, published| {
        let mut set = project(1, migration, "app");
        set.services[1].spec.endpoint.ports = vec![port(published)];
        set.services[1].fields.insert("ports".into());
        set
    };
    let mut shop = Shop::new();
    for (migration, published, end, open) in [
        ("done", 80, Stage::Succeeded, 80),
        ("broken", 81, Stage::Failed, 80),
        ("work", 81, Stage::Succeeded, 81),
    ] {
        let waits = shop.deploy(with(migration, published));
        assert_eq!(shop.finish(&waits), [end; 2]);
        assert_eq!(
            shop.world.state.service_by_name("web").map(|web| web.endpoint.ports[0].published),
            Some(open)
        );
    }
    let mut moved = with("broken", 82);
    moved.services.push(declared(spec("front", 1, "app")));
    moved.services[2].spec.endpoint.ports = vec![port(81)];
    let ports = |shop: &Shop| {
        ["web", "front"].map(|name| shop.service(name).endpoint.ports.first().map(|port| port.published))
    };
    shop.run(Request::ApplySet(moved.clone()), 60);
    assert_eq!(ports(&shop), [Some(81), None]);
    assert_eq!(shop.outcomes().last(), Some(&"failed"));

    moved.services[0] = with("done", 82).services.remove(0);
    shop.run(Request::ApplySet(moved), 60);
    assert_eq!(ports(&shop), [Some(82), Some(81)]);
}

#[test]
fn omitting_the_default_tag_replaces_no_task() {
    let mut shop = Shop::new();
    for image in ["app:latest", "app"] {
        shop.run(Request::ApplySet(project(1, "done", image)), 20);
        assert_eq!(shop.service("web").spec_version, 1);
    }
}
