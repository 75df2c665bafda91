//! A simulated cluster that acts on the reports of a gateway.

use rswarm_control::admission::Request;
use rswarm_control::model::{CanaryConfig, NodeCondition, Role, ServiceSpec};
use rswarm_control::rules::load::{CanaryTraffic, LoadReport, LoadReports};
use rswarm_control::{Change, NodeId, reconcile::canary, report::problems};
use rswarm_model_tests::world::{World, capacity, spec};
use std::time::Duration;

/// Long enough for any task to start or stop.
const SETTLING_TIME: Duration = Duration::from_secs(10);

/// One worker, which runs the service `web`.
pub(super) struct Cluster {
    world: World,
    node: NodeId,
}

impl Cluster {
    pub(super) fn new() -> Self {
        let mut world = World::new();
        let node = world.join("n1", Role::Worker, capacity(4)).unwrap();
        world.submit(&Request::CreateService { spec: web("stable"), networks: Vec::new() }).unwrap();
        world.run(SETTLING_TIME);
        Self { world, node }
    }

    pub(super) fn start_canary(&mut self) {
        let config =
            CanaryConfig { weight: 50, duration: Duration::from_secs(300), ..CanaryConfig::default() };
        let mut spec = web("canary");
        spec.strategy.get_or_insert_default().once.canary = Some(config);
        let update =
            Request::UpdateService { service: "web".into(), version: None, spec, networks: Vec::new() };
        self.world.submit(&update).unwrap();
        self.world.run(SETTLING_TIME);
    }

    /// Carries out what the leader decides on this report.
    pub(super) fn report_traffic(&mut self, mut traffic: CanaryTraffic) {
        traffic.service = self.world.state.service_by_name("web").unwrap().id;
        let mut reports = LoadReports::default();
        reports.record(
            self.node,
            LoadReport { canaries: vec![traffic], ..LoadReport::default() },
            self.world.now,
        );
        let decisions = canary::evaluate(&self.world.state, &reports, self.world.now);
        self.world.commit(decisions).unwrap();
        self.world.run(SETTLING_TIME);
    }

    pub(super) fn report_conditions(&mut self, conditions: Vec<NodeCondition>) {
        self.world
            .commit(vec![Change::NoteHost { node: self.node, routes: Vec::new(), conditions }])
            .unwrap();
    }

    /// The images of the tasks that get requests, sorted.
    pub(super) fn serving_images(&self) -> Vec<String> {
        let serving = self.world.state.tasks().filter(|task| task.is_wanted() && task.is_serving());
        let mut images: Vec<_> = serving.map(|task| task.spec.containers[0].image.clone()).collect();
        images.sort();
        images
    }

    /// The messages of `rswarm status`.
    pub(super) fn status(&self) -> String {
        let mut problems = problems::collect_problems(&self.world.state, self.world.now);
        problems.extend(problems::route_problems(&self.world.state, &[], self.world.now));
        problems.into_iter().map(|problem| problem.message + "\n").collect()
    }
}

fn web(image: &str) -> ServiceSpec {
    let mut spec = spec("web", 1, image);
    spec.endpoint.http.push("web.test".parse().unwrap());
    spec
}
