//! Autoscaling in simulated time.

mod admission;
mod idle;
mod load;

use super::*;
use crate::admission::Request;
use crate::ids::NodeId;
use crate::model::*;
use crate::rules::load::{CpuSample, LoadReport, REPORT_INTERVAL, RequestLoad};
use crate::testing::{Testbed, spec, with_task};

const SECOND: Duration = Duration::from_secs(1);

/// The service `web` on one node, under a load that the test sets.
struct Fixture {
    bed: Testbed,
    node: NodeId,
    id: ServiceId,
    autoscaler: Autoscaler,
    reports: LoadReports,
    wall: WallTime,
    /// A task's CPU usage in percent of a core, by its position and age.
    cpu: Box<dyn Fn(usize, Duration) -> Option<u64>>,
    rps: u64,
    errors_per_second: u64,
    open: u64,
    gateway_reports: bool,
    requested_at: Timestamp,
}

fn web(replicas: u32) -> ServiceSpec {
    let mut web = spec("web", replicas);
    web.endpoint.http = vec!["a.test".parse().unwrap()];
    web
}

fn policy(min: u32, max: u32, cpu_percent: u32, rps: u32) -> AutoscalePolicy {
    AutoscalePolicy { min, max, cpu_percent, rps, ..AutoscalePolicy::default() }
}

fn set_policy(service: &str, policy: impl Into<Option<AutoscalePolicy>>) -> Request {
    Request::SetAutoscale { service: service.into(), version: None, policy: policy.into() }
}

impl Fixture {
    /// Starts with warm tasks.
    fn new(spec: ServiceSpec, policy: AutoscalePolicy) -> Self {
        let mut bed = Testbed::new();
        let node = bed.node("n1", 4_000);
        bed.upgrade();
        let mut fixture = Self {
            id: bed.service(spec),
            requested_at: bed.now,
            bed,
            node,
            autoscaler: Autoscaler::default(),
            reports: LoadReports::default(),
            wall: WallTime(0),
            cpu: Box::new(|_, _| Some(0)),
            rps: 0,
            errors_per_second: 0,
            open: 0,
            gateway_reports: true,
        };
        fixture.run(60);
        fixture.bed.submit(&set_policy("web", policy)).unwrap();
        fixture
    }

    fn service(&self) -> &Service {
        self.bed.state.service(self.id).unwrap()
    }

    fn count(&self) -> u32 {
        self.service().effective_mode().replicas().unwrap()
    }

    fn running(&self) -> usize {
        self.bed.tasks(self.id).iter().filter(|it| it.is_serving()).count()
    }

    fn reason(&self) -> String {
        self.autoscaler.describe(self.id).unwrap()
    }

    fn problems(&self) -> Vec<&'static str> {
        let all = crate::report::problems::collect_problems(&self.bed.state, self.bed.now);
        all.iter().filter(|it| it.subject.name().ends_with("web")).map(|it| it.kind.word()).collect()
    }

    /// Lets time pass, and returns the counts that the autoscaler sets.
    fn run(&mut self, seconds: u64) -> Vec<u32> {
        let mut counts = Vec::new();
        for _ in 0..seconds / REPORT_INTERVAL.as_secs() {
            self.bed.pass(REPORT_INTERVAL);
            self.wall = self.wall.after(REPORT_INTERVAL);
            self.report();
            for change in self.autoscaler.evaluate(&self.bed.state, &self.reports, self.bed.now, self.wall) {
                self.bed.commit(vec![change]).unwrap();
                counts.push(self.count());
            }
            self.bed.tick();
            for task in self.bed.tasks(self.id).iter().filter(|it| it.node.is_some() && it.is_live()) {
                let observed = match task.desired {
                    Desired::Ready => Observed::Ready,
                    Desired::Running => Observed::Running,
                    _ => Observed::Shutdown,
                };
                if observed != task.observed {
                    self.bed.report(task.id, observed);
                }
            }
        }
        counts
    }

    fn report(&mut self) {
        let now = self.bed.now;
        let window = REPORT_INTERVAL;
        for node in self.bed.state.nodes() {
            self.bed.heartbeats.record_heartbeat(node.id, now);
            self.reports.record(node.id, LoadReport { has_no_gateway: true, ..LoadReport::default() }, now);
        }
        if self.rps + self.open > 0 {
            self.requested_at = now;
        }
        let tasks = self.bed.tasks(self.id);
        let cpu = tasks.iter().filter(|it| it.is_live()).enumerate().filter_map(|(position, task)| {
            let percent = (self.cpu)(position, now.since(task.status.running_at?))?;
            Some(CpuSample {
                task: task.id,
                millicores: percent * 10,
                memory_bytes: Some(percent << 20),
                window,
            })
        });
        let requests = self.gateway_reports.then(|| RequestLoad {
            service: self.id,
            window,
            started: self.rps * window.as_secs(),
            errors: self.errors_per_second * window.as_secs(),
            open: self.open,
            idle_for: now.since(self.requested_at),
            last_client: "192.0.2.9".into(),
        });
        let report =
            LoadReport { cpu: cpu.collect(), requests: Vec::from_iter(requests), ..LoadReport::default() };
        self.reports.record(self.node, report, now);
    }
}
