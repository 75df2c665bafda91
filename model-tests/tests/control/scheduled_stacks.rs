//! Cron jobs and backup policies in stacks.

use rswarm_control::WallTime;
use rswarm_control::admission::{
    BackupAction, CronAction, Done, EmptyCluster, Request, RequestResult, apply_cron_defaults,
    check_older_client, object_outcomes, stack_warnings,
};
use rswarm_control::model::*;
use rswarm_control::reconcile::volumes::used_by_other_owners;
use rswarm_control::report::dry_run::simulate;
use rswarm_model_tests::world::{World, capacity, spec};
use std::sync::Arc;
use std::time::Duration;

struct Shop {
    world: World,
    /// The service `db`, whose volume `data` has a policy with the secret `s3`, and the cron job `report`.
    set: DeclaredSet,
}

fn schedule(expression: &str) -> Schedule {
    Schedule { expressions: vec![expression.into()], ..Default::default() }
}

fn mount_data(spec: &mut ServiceSpec) {
    let mut mount = Mount::anonymous("/data");
    if let Mount::Volume { source, .. } = &mut mount {
        *source = "data".into();
    }
    Arc::make_mut(&mut spec.task).containers[0].mounts.push(mount);
}

impl Shop {
    fn new() -> Self {
        let mut world = World::new();
        world.join("n1", Role::Worker, capacity(8)).expect("a valid token");
        world.settle();
        let file = b"RESTIC_PASSWORD=correct-horse-battery\nAWS_ACCESS_KEY_ID=b\nAWS_SECRET_ACCESS_KEY=c\n";
        let added = world.submit(&Request::AddPayload(RedactedBytes(file.as_slice().into())));
        let Ok(RequestResult::Payload(payload)) = added else { panic!("{added:?}") };
        let mut db = spec("db", 1, "app");
        let mut report = spec("report", 1, "app");
        mount_data(&mut db);
        apply_cron_defaults(&mut report);
        report.labels.insert(STACK_LABEL.into(), "shop".into());
        report.depends_on.insert("db".into(), Condition::Started);
        let declared =
            |spec| DeclaredService { spec, fields: ["mounts".to_owned()].into(), networks: Vec::new() };
        let backup = BackupSpec {
            schedule: schedule("@every 1h"),
            destinations: vec!["s3://bucket/shop".into()],
            credentials: "s3".into(),
            ..Default::default()
        };
        let set = DeclaredSet {
            owner: "shop".into(),
            file_objects: vec![FileObjectSpec {
                kind: FileObjectKind::Secret,
                name: "s3".into(),
                payload,
                ..Default::default()
            }],
            services: [db, report].map(declared).into(),
            cron_jobs: [(
                "report".into(),
                CronSpec { schedule: schedule("@every 20s"), ..Default::default() },
            )]
            .into(),
            backups: [("data".into(), backup)].into(),
            compose: Some(ComposeProject::default()),
            ..Default::default()
        };
        Self { world, set }
    }

    fn deployed() -> Self {
        let mut shop = Self::new();
        assert_eq!(
            shop.deploy(|_| ()),
            "secret s3 created, service db created, cron job report created, backup policy data created"
        );
        shop
    }

    /// Deploys a variant of the set, and describes the changes.
    fn deploy(&mut self, edit: impl FnOnce(&mut DeclaredSet)) -> String {
        let mut set = self.set.clone();
        let before = self.world.state.clone();
        edit(&mut set);
        self.submit(&Request::ApplySet(set.clone()));
        let changed = object_outcomes(&before, &self.world.state, &set)
            .into_iter()
            .filter(|it| it.change != Done::Unchanged);
        changed
            .map(|it| format!("{} {} {}", it.kind, it.name, it.change.word()))
            .collect::<Vec<_>>()
            .join(", ")
    }

    fn submit(&mut self, request: &Request) {
        self.world.submit(request).expect("a valid request");
        self.world.settle();
    }

    fn roll_back(&mut self, to: u64) {
        self.submit(&Request::RollbackSet { owner: "shop".into(), to: Some(to) });
    }

    fn change_report(&mut self, action: CronAction) {
        self.submit(&Request::ChangeCronJob {
            name: "report".into(),
            action,
            now: WallTime(self.world.now.0),
        });
    }

    fn report(&self) -> &CronJob {
        self.world.state.cron_job("report").expect("the cron job")
    }

    fn run_count(&self) -> usize {
        self.world.state.services().filter(|it| it.run_of.is_some()).count()
    }
}

fn omit_all(set: &mut DeclaredSet) {
    *set = DeclaredSet { owner: set.owner.clone(), compose: set.compose.clone(), ..Default::default() };
}

fn reschedule(set: &mut DeclaredSet) {
    set.cron_jobs.values_mut().for_each(|it| it.schedule = schedule("@every 2h"));
    set.backups.values_mut().for_each(|it| it.schedule = schedule("@every 2h"));
}

#[test]
fn an_unchanged_deployment_writes_nothing_and_prunes_no_run() {
    let mut shop = Shop::deployed();
    shop.world.run(Duration::from_secs(25));
    let index = shop.world.state.applied_index();
    assert_eq!(shop.deploy(|set| (set.prune, set.origin) = (true, "another commit".into())), "");
    assert_eq!((shop.world.state.applied_index(), shop.run_count()), (index, 1));
    assert!(!stack_warnings(&shop.world.state, &shop.set).concat().contains("orphan"));
}

#[test]
fn a_release_succeeds_whatever_becomes_of_runs() {
    let mut shop = Shop::deployed();
    shop.change_report(CronAction::Run);
    let task = shop.world.state.tasks().find(|it| it.service_name != "db").expect("a run").id;
    shop.world.exit(task, 1);
    shop.world.run(Duration::from_secs(10));
    assert_eq!(shop.report().failed, 1, "Compose's default restart policy does not apply");
    assert_eq!(shop.world.state.releases_of("shop")[0].outcome, Some(ReleaseOutcome::Succeeded));
}

#[test]
fn a_change_keeps_suspensions() {
    let mut shop = Shop::deployed();
    shop.change_report(CronAction::Suspend);
    let now = WallTime(shop.world.now.0);
    shop.submit(&Request::ChangeBackup { volume: "data".into(), action: BackupAction::Suspend, now });
    assert_eq!(shop.deploy(reschedule), "cron job report updated, backup policy data updated");
    assert!(shop.report().suspended);
    assert_eq!(shop.world.state.backup_policy("data").map(|it| it.next), Some(None));
}

#[test]
fn a_rollback_restores_schedules_even_if_its_release_omitted_them() {
    let mut shop = Shop::deployed();
    shop.deploy(|set| {
        omit_all(set);
        set.networks.push(NetworkSpec::new("extra"));
    });
    for release in [1, 2] {
        shop.deploy(reschedule);
        shop.roll_back(release);
        assert_eq!(shop.report().spec, shop.set.cron_jobs["report"]);
        assert_eq!(shop.world.state.backup_policy("data").map(|it| &it.spec), shop.set.backups.get("data"));
    }
    shop.world.run(Duration::from_secs(25));
    assert_eq!(shop.run_count(), 1);
}

#[test]
fn deleting_or_adding_a_key_takes_effect_without_pruning() {
    let mut shop = Shop::deployed();
    assert_eq!(shop.deploy(|set| set.cron_jobs.clear()), "service report created, cron job report removed");
    let rejection = shop.world.submit(&Request::ApplySet(shop.set.clone())).unwrap_err();
    assert!(rejection.to_string().contains("while it runs"), "{rejection}");
    let run = shop.world.state.tasks().find(|task| task.name() == "report.1").expect("it runs").id;
    shop.world.exit(run, 0);
    shop.world.settle();
    assert_eq!(shop.deploy(|_| ()), "cron job report created, service report removed");
    assert_eq!(shop.deploy(|set| set.backups.clear()), "backup policy data removed");
}

#[test]
fn omitted_objects_stay_until_they_are_pruned() {
    let mut shop = Shop::deployed();
    assert_eq!(shop.deploy(omit_all), "");
    omit_all(&mut shop.set);
    assert!(stack_warnings(&shop.world.state, &shop.set).concat().contains("(db, report)"));
    shop.set.prune = true;
    assert_eq!(shop.deploy(|set| set.keep = ["db".into(), "report".into()].into()), "");
    assert_eq!(
        shop.deploy(|_| ()),
        "cron job report removed, backup policy data removed, service db removed, secret s3 removed"
    );
}

#[test]
fn removing_a_stack_removes_its_runs() {
    let mut shop = Shop::deployed();
    shop.change_report(CronAction::Run);
    shop.submit(&Request::RemoveSet { owner: "shop".into() });
    let state = &shop.world.state;
    assert_eq!(
        [state.services().count(), state.cron_jobs().count(), state.backup_policies().count()],
        [0; 3]
    );
}

#[test]
fn objects_of_others_are_never_replaced() {
    let mut shop = Shop::new();
    shop.submit(&Request::CreateService { spec: spec("report", 1, "app"), networks: Vec::new() });
    let error = shop.world.submit(&Request::ApplySet(shop.set.clone())).expect_err("the name is taken");
    assert!(error.to_string().contains("a service named report already exists"), "{error}");

    let Shop { mut world, set } = Shop::deployed();
    let blog = DeclaredSet { owner: "blog".into(), ..Default::default() };
    let with_job =
        DeclaredSet { services: set.services[1..].into(), cron_jobs: set.cron_jobs, ..blog.clone() };
    for other in [with_job, DeclaredSet { backups: set.backups, ..blog }] {
        let error = world.submit(&Request::ApplySet(other)).expect_err("it has an owner");
        assert!(error.to_string().contains("belongs to"), "{error}");
    }
}

#[test]
fn the_volume_of_a_cron_job_is_in_use_for_other_stacks() {
    let mut shop = Shop::new();
    shop.deploy(|set| {
        set.services[0].spec = spec("db", 1, "app");
        mount_data(&mut set.services[1].spec);
    });
    assert_eq!(used_by_other_owners(&shop.world.state, "blog"), ["data"]);
}

#[test]
fn a_plan_shows_schedules_and_stays_valid_while_runs_start() {
    let mut shop = Shop::deployed();
    reschedule(&mut shop.set);
    let requests = [Request::ApplySet(shop.set), Request::RemoveSet { owner: "shop".into() }];
    let plans = |world: &World| {
        requests.each_ref().map(|it| simulate(&world.state, it, world.now).expect("a plan").0)
    };
    let first = plans(&shop.world);
    let lines = first[0]
        .changes
        .iter()
        .map(|it| format!("{}: {} {}", it.object, it.values[1].key, it.values[1].after));
    assert_eq!(
        lines.collect::<Vec<_>>(),
        ["backup policy data: schedule @every 2h", "cron job report: x-cron.schedule @every 2h"]
    );
    assert_eq!((first[0].converges, first[0].min_duration), (true, Duration::ZERO));
    shop.world.run(Duration::from_secs(25));
    for (then, now) in first.iter().zip(plans(&shop.world)) {
        assert_eq!(then.describe_drift(&now), None);
    }
}

#[test]
fn older_managers_make_a_deployment_fail() {
    let mut set = DeclaredSet { file_objects: Vec::new(), ..Shop::new().set };
    for object in ["cron job report", "backup policy data"] {
        let error = World::of_level(6)
            .submit(&Request::ApplySet(set.clone()))
            .expect_err("an older level")
            .to_string();
        assert!(error.starts_with(object) && error.contains("upgrade all managers"), "{error}");
        set.cron_jobs.clear();
    }
}

#[test]
fn validation_without_a_cluster_assumes_that_nodes_and_external_credentials_exist() {
    let mut set = DeclaredSet { file_objects: Vec::new(), ..Shop::new().set };
    set.backups.values_mut().for_each(|it| it.destinations.push("node:n9".into()));
    EmptyCluster::new().and_then(|cluster| cluster.check(set)).expect("a valid set");
}

#[test]
fn an_older_client_cannot_drop_schedules() {
    let mut shop = Shop::deployed();
    let old = DeclaredSet { cron_jobs: [].into(), backups: [].into(), ..shop.set.clone() };
    assert!(check_older_client(&shop.world.state, &shop.set).is_ok());
    shop.deploy(|set| set.backups.clear());
    assert!(check_older_client(&shop.world.state, &old).is_err());
    shop.deploy(|set| set.cron_jobs.clear());
    assert!(check_older_client(&shop.world.state, &old).is_err());
    shop.deploy(|set| set.clone_from(&old));
    assert!(check_older_client(&shop.world.state, &old).is_ok());
}

/// A shop whose second release has a run that waits for a migration.
fn with_waiting_run() -> Shop {
    let mut shop = Shop::new();
    apply_cron_defaults(&mut shop.set.services[0].spec);
    reschedule(&mut shop.set);
    let report = &mut shop.set.services[1].spec;
    report.mode =
        Mode::ReplicatedJob { completions: 1, max_concurrent: 0, deadline: Duration::from_secs(30) };
    report.depends_on.insert("db".into(), Condition::Completed);
    shop.deploy(|_| ());
    shop.deploy(|set| mount_data(&mut set.services[1].spec));
    shop.change_report(CronAction::Run);
    shop
}

#[test]
fn a_waiting_run_follows_a_rollback() {
    let mut shop = with_waiting_run();
    let mounts =
        |shop: &Shop| shop.world.state.services().find(|it| it.held).map(|it| it.spec.task.mounts().count());
    assert_eq!(mounts(&shop), Some(1));
    shop.roll_back(1);
    assert_eq!(mounts(&shop), Some(0));
}

#[test]
fn the_deadline_limits_the_wait_for_dependencies() {
    let mut shop = with_waiting_run();
    shop.world.run(Duration::from_secs(35));
    let message = &shop.report().last_result().expect("a failure").message;
    assert!(message.contains("deadline") && message.contains("db to complete"), "{message}");
    let migration = shop.world.state.tasks().next().expect("a task").id;
    shop.world.exit(migration, 0);
    shop.world.run(Duration::from_secs(10));
    assert!(shop.world.state.tasks().all(|it| it.service_name == "db"));
}

#[test]
fn a_cron_job_that_fits_no_node_gets_a_warning() {
    let mut shop = Shop::deployed();
    assert!(rswarm_control::cron_job_warnings(&shop.world.state, "report").is_empty());
    shop = Shop::new();
    shop.deploy(|set| {
        let report = &mut set.services[1].spec;
        report.mode = Mode::GlobalJob { deadline: Duration::ZERO };
        Arc::make_mut(&mut report.task)
            .placement
            .constraints
            .push("node.hostname==n9".parse().expect("a constraint"));
    });
    assert!(!rswarm_control::cron_job_warnings(&shop.world.state, "report").is_empty());
}
