//! Workloads under the control loop, as Kubernetes clients see them.

use super::*;
use rswarm_control::Report;
use rswarm_control::model::{Observed, Task};
use rswarm_kubernetes::json::Json;

/// A cluster whose tasks start and stop at once.
pub(super) struct Running {
    pub(super) cluster: Cluster,
}

impl Running {
    pub(super) fn new(yaml: &str) -> Self {
        let mut running = Self { cluster: Cluster::new() };
        running.apply(yaml);
        running
    }

    fn job(spec: &str) -> Self {
        Self::new(&object(
            "batch/v1",
            "Job",
            "job",
            &format!("spec: {{template: {{spec: {{restartPolicy: Never, {PLAIN}}}}}, {spec}}}"),
        ))
    }

    pub(super) fn apply(&mut self, yaml: &str) {
        self.cluster.write(api(yaml));
        self.pass(1);
    }

    pub(super) fn pass(&mut self, seconds: u64) {
        self.cluster.now.0 += seconds * 1000;
        for _ in 0..10 {
            self.cluster.tick();
            for task in self.live() {
                self.report(&task, if task.is_wanted() { Observed::Running } else { Observed::Shutdown });
            }
        }
    }

    /// The live tasks that have a node, oldest first.
    pub(super) fn live(&self) -> Vec<Arc<Task>> {
        let mut tasks = Vec::from_iter(
            self.cluster.state.tasks().filter(|it| it.is_live() && it.node.is_some()).cloned(),
        );
        tasks.sort_by_key(|it| it.meta.number);
        tasks
    }

    pub(super) fn report(&mut self, task: &Task, observed: Observed) {
        self.cluster.commit(vec![Change::Report(self.report_of(task, observed))]);
    }

    fn report_of(&self, task: &Task, observed: Observed) -> Report {
        let (message, error, exit_code, pid, ready, exposed_port, closed_ports, containers, reason) =
            Default::default();
        let (task, node, health) = (task.id, task.node.unwrap(), task.status.health);
        Report {
            task,
            node,
            observed,
            message,
            error,
            exit_code,
            pid,
            health,
            ready,
            exposed_port,
            closed_ports,
            image_digests: Default::default(),
            containers,
            reason,
        }
    }

    /// Ends the oldest task, and waits out the restart delay.
    fn exit(&mut self, observed: Observed) {
        self.report(&self.live()[0], observed);
        self.pass(100);
    }

    pub(super) fn delete_pod(&mut self, task: &Task) {
        self.cluster.submit(&Request::EvictTask {
            service: task.service_name.clone(),
            task: task.id,
            respects_budget: false,
        });
        self.pass(1);
    }

    fn list(&self, kind: &str) -> Vec<Object> {
        rswarm_kubernetes::status::list(&self.cluster.state, Resource::for_kind(kind).unwrap(), None)
    }

    /// The Job's active, succeeded and failed pods, and its last condition.
    fn status(&self) -> String {
        let status = self.list("Job")[0].0["status"].clone();
        let counts = ["active", "succeeded", "failed"].map(|it| status[it].as_u64().unwrap_or(0));
        let last = status["conditions"]
            .items()
            .last()
            .map(|it| format!(" {} {}", it["type"].text(), it["reason"].text()));
        format!("{counts:?}{}", last.unwrap_or_default())
    }
}

#[test]
fn a_job_counts_failures_against_one_backoff_limit() {
    use Observed::{Completed, Failed};
    let cases: [(&str, &[Observed], &str); 6] = [
        ("", &[Failed; 6], "[1, 0, 6]"),
        ("", &[Failed; 7], "[0, 0, 7] Failed BackoffLimitExceeded"),
        ("completions: 2", &[Failed, Completed, Failed, Completed], "[0, 2, 2] Complete CompletionsReached"),
        ("completions: 3, backoffLimit: 0", &[Failed], "[0, 0, 1] Failed BackoffLimitExceeded"),
        (
            "completions: 3, backoffLimit: 1",
            &[Failed, Completed, Failed],
            "[0, 1, 2] Failed BackoffLimitExceeded",
        ),
        (
            "completions: 4, parallelism: 2, backoffLimit: 1",
            &[Failed; 2],
            "[0, 0, 3] Failed BackoffLimitExceeded",
        ),
    ];
    for (spec, exits, expected) in cases {
        let mut job = Running::job(spec);
        exits.iter().for_each(|it| job.exit(*it));
        assert_eq!(job.status(), expected, "{spec}");
    }
}

#[test]
fn a_deleted_pod_runs_again_only_if_its_job_allows_retries() {
    for (limit, fails) in [(0, true), (1, false)] {
        let mut job = Running::job(&format!("backoffLimit: {limit}"));
        let task = job.live().remove(0);
        job.delete_pod(&task);
        job.pass(1);
        assert_eq!((job.status().contains("BackoffLimitExceeded"), job.live().is_empty()), (fails, fails));
    }
}

#[test]
fn a_failed_pod_uses_no_quota() {
    let mut pod =
        Running::new(&object("v1", "Pod", "once", &format!("spec: {{restartPolicy: Never, {PLAIN}}}")));
    let used = |pod: &Running| {
        rswarm_control::reconcile::namespaces::demand(&pod.cluster.state, "default")
            [rswarm_control::model::QuotaResource::Tasks]
    };
    assert_eq!(used(&pod), 1);
    pod.exit(Observed::Failed);
    assert_eq!(used(&pod), 0);
}

#[test]
fn a_deadline_fails_a_running_job_but_changes_no_earlier_outcome() {
    let spec = "backoffLimit: 0, activeDeadlineSeconds: 500";
    let mut job = Running::job(spec);
    job.cluster.now.0 += 500_000;
    job.cluster.tick();
    assert_eq!(job.status(), "[0, 0, 1] FailureTarget DeadlineExceeded");
    job.pass(1);
    assert_eq!(job.status(), "[0, 0, 1] Failed DeadlineExceeded");
    for observed in [Observed::Failed, Observed::Completed] {
        let mut job = Running::job(spec);
        job.exit(observed);
        let outcome = job.status();
        job.pass(500);
        assert_eq!(job.status(), outcome);
    }
}

#[test]
fn failed_pods_stay_until_they_are_deleted_and_deleting_them_allows_no_retry() {
    let mut job = Running::job("backoffLimit: 1");
    for (pods, expected) in [(2, "[1, 0, 1]"), (1, "[0, 0, 2] Failed BackoffLimitExceeded")] {
        let task = job.live().remove(0);
        job.exit(Observed::Failed);
        assert_eq!(job.list("Pod").len(), pods);
        job.delete_pod(&task);
        assert_eq!((job.list("Pod").len(), job.status().as_str()), (pods - 1, expected));
    }
}

#[test]
fn on_delete_updates_only_the_pods_that_are_deleted() {
    for (kind, replicas, count) in [("StatefulSet", "replicas: 3, ", 3), ("DaemonSet", "", 1)] {
        let strategy = format!("{replicas}updateStrategy: {{type: OnDelete}}");
        let old = deployment("db", PLAIN).replace("Deployment", kind).replace("replicas: 2", &strategy);
        let mut running = Running::new(&old);
        let new = old.replace("image: app", "image: new");
        let updated = |running: &Running| {
            assert_eq!(running.live().len(), count);
            running.live().iter().filter(|it| it.spec.containers[0].image == "new").count()
        };
        running.apply(&new);
        assert_eq!(updated(&running), 0, "{kind}");
        running.delete_pod(&running.live()[0]);
        assert_eq!(updated(&running), 1, "{kind}");
        running.apply(&new.replace("OnDelete", "RollingUpdate"));
        assert_eq!(updated(&running), count, "{kind}");
    }
}

#[test]
fn only_do_not_schedule_limits_the_skew() {
    for (action, expected) in [("DoNotSchedule", Some(("node.labels.zone", 2))), ("ScheduleAnyway", None)] {
        let spread = format!(
            "maxSkew: 2, topologyKey: zone, whenUnsatisfiable: {action}, labelSelector: {{matchLabels: {{app: web}}}}"
        );
        let tasks =
            Running::new(&deployment("web", &format!("{PLAIN}, topologySpreadConstraints: [{{{spread}}}]")))
                .live();
        let limit = tasks[1].spec.placement.skew_limits.first();
        assert_eq!(limit.map(|it| (it.topology_key.as_str(), it.max_skew)), expected);
    }
}

#[test]
fn an_old_deployment_runs_once_its_selector_is_in_the_right_place() {
    let old = |pod: &str| deployment("web", pod).replace("apps/v1", "apps/v1beta1");
    let selector = "selector: {matchLabels: {app: web}}, ";
    let misplaced = old(&format!("{selector}{PLAIN}")).replacen(selector, "", 1);
    Cluster::new().assert_rejects(&Caller::root(), stack(&misplaced), "belongs at `spec.selector`");
    assert_eq!(Running::new(&old(PLAIN)).live().len(), 2);
}

#[test]
fn a_pod_whose_image_cannot_be_pulled_appears_beside_the_old_ones() {
    let mut running = Running::new(&deployment("web", PLAIN));
    running.cluster.write(api(&deployment("web", &PLAIN.replace("image: app", "image: typo"))));
    let reasons = |running: &Running| {
        let reason = |pod: &Object| {
            pod.0["status"]["containerStatuses"][0]["state"]["waiting"]["reason"].text().to_owned()
        };
        let mut all = Vec::from_iter(running.list("Pod").iter().map(reason));
        all.sort();
        all
    };
    for (starting, failed) in
        [("ContainerCreating", "ErrImagePull"), ("ImagePullBackOff", "ImagePullBackOff")]
    {
        running.cluster.now.0 += 10_000;
        running.cluster.tick();
        assert_eq!(reasons(&running), ["", "", starting]);
        let mut report = running.report_of(&running.live()[2], Observed::Rejected);
        report.error = "no such image".into();
        report.reason = Some(rswarm_control::model::TaskReason::PullFailed);
        running.cluster.commit(vec![Change::Report(report)]);
        running.cluster.tick();
        assert_eq!(reasons(&running), ["", "", failed]);
    }
    running.apply(&deployment("web", PLAIN));
    assert_eq!(reasons(&running), ["", ""]);
}

#[test]
fn a_paused_deployment_rolls_out_when_it_is_resumed() {
    let new = deployment("web", &PLAIN.replace("image: app", "image: new"));
    let paused = new.replace("replicas: 2", "replicas: 3, paused: true");
    Cluster::new().assert_rejects(&Caller::root(), api(&paused), "cannot be paused");
    let mut running = Running::new(&deployment("web", PLAIN));
    let images = |running: &Running| {
        Vec::from_iter(running.live().iter().map(|it| it.spec.containers[0].image.clone()))
    };
    running.apply(&paused);
    running.pass(1000);
    running.delete_pod(&running.live()[0]);
    assert_eq!(images(&running), ["app"; 3]);
    assert_eq!(running.list("Deployment")[0].0["status"]["conditions"][1]["reason"], "DeploymentPaused");
    running.apply(&new);
    assert_eq!(images(&running), ["new"; 2]);
}

#[test]
fn a_new_image_does_not_run_a_finished_pod_again() {
    for (policy, observed, phase) in [
        ("Never", Observed::Completed, "Succeeded"),
        ("Never", Observed::Failed, "Failed"),
        ("OnFailure", Observed::Completed, "Succeeded"),
    ] {
        let pod = object("v1", "Pod", "once", &format!("spec: {{restartPolicy: {policy}, {PLAIN}}}"));
        let mut running = Running::new(&pod);
        running.exit(observed);
        for yaml in [pod.replace("image: app", "image: other"), config_map("later")] {
            running.apply(&yaml);
            assert_eq!(running.live(), []);
            assert_eq!(running.cluster.column("Pod", "status.phase"), phase);
        }
    }
}

#[test]
fn a_missing_config_map_is_a_problem_only_until_its_job_completes() {
    let spec = format!("spec: {{template: {{spec: {{restartPolicy: Never, {CONSUMER}}}}}}}");
    let mut job = Running::new(&(config_map("one") + &object("batch/v1", "Job", "job", &spec)));
    let is_reported = |cluster: &Cluster| {
        let problems = rswarm_control::report::problems::collect_problems(&cluster.state, cluster.now);
        problems
            .iter()
            .any(|problem| problem.message.contains("Job/job in namespace default is not in effect"))
    };

    job.cluster.write(deletion_of(&config_map("one")));
    assert!(is_reported(&job.cluster));
    job.exit(Observed::Completed);
    assert!(!is_reported(&job.cluster));
}

#[test]
fn the_pods_of_a_deleted_workload_are_terminating_until_they_have_stopped() {
    let pod = object("v1", "Pod", "web", &format!("spec: {{{PLAIN}}}"));
    for yaml in [pod, deployment("web", PLAIN)] {
        let mut running = Running::new(&yaml);
        let identities =
            |cluster: &Cluster| ["name", "uid"].map(|key| cluster.column("Pod", &format!("metadata.{key}")));
        let before = identities(&running.cluster);
        running.cluster.write(deletion_of(&yaml));
        running.cluster.tick();
        running.cluster.follow_up(1);
        assert_eq!(identities(&running.cluster), before);
        for pod in running.list("Pod") {
            assert_eq!(pod.0["metadata"]["deletionGracePeriodSeconds"], 30);
            let task =
                rswarm_kubernetes::status::find_task(&running.cluster.state, "default", pod.name()).unwrap();
            assert_eq!(rswarm_kubernetes::status::pod_name(&running.cluster.state, task), pod.name());
        }

        running.pass(10);
        assert!(running.list("Pod").is_empty());
        running.cluster.follow_up(1);
        assert_eq!(running.cluster.state.manifests().count(), 0);
    }
}

#[test]
fn the_name_of_a_terminating_pod_can_be_taken_at_once() {
    let pod = object("v1", "Pod", "web", &format!("spec: {{{PLAIN}}}"));
    let mut running = Running::new(&pod);
    for _ in 0..2 {
        running.cluster.write(deletion_of(&pod));
        running.cluster.write(api(&pod));
        assert_eq!(running.cluster.column("Pod", "metadata.deletionTimestamp"), "null");
        running.pass(10);
    }
}

#[test]
fn a_finished_job_is_deleted_after_its_time_to_live_unless_a_stack_has_it() {
    for outcome in [Observed::Completed, Observed::Failed] {
        let mut running = Running::job("ttlSecondsAfterFinished: 600, backoffLimit: 0");
        running.cluster.follow_up(3600);
        running.exit(outcome);
        running.cluster.follow_up(490);
        assert_eq!(running.list("Job").len(), 1);
        running.cluster.follow_up(601);
        assert!(running.list("Job").is_empty() && running.list("Pod").is_empty());
    }

    let spec = format!(
        "spec: {{ttlSecondsAfterFinished: 0, template: {{spec: {{restartPolicy: Never, {PLAIN}}}}}}}"
    );
    let job = || stack(&object("batch/v1", "Job", "job", &spec));
    let mut running = Running { cluster: Cluster::new() };
    assert!(running.cluster.diagnostics(job()).contains("a stack keeps its finished Job"));
    running.cluster.write(job());
    running.pass(1);
    running.exit(Observed::Completed);
    running.cluster.follow_up(60);
    assert_eq!(running.cluster.column("Job", "status.succeeded"), "1");
}

#[test]
fn a_stateful_set_can_start_at_any_ordinal() {
    let set = deployment("db", PLAIN)
        .replace("Deployment", "StatefulSet")
        .replace("replicas: 2", "replicas: 2, ordinals: {start: 5}");
    let mut running = Running::new(&set);
    running.pass(10);
    assert_eq!(running.cluster.column("Pod", "metadata.name"), "db-5 db-6");
}
