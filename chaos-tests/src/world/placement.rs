//! The simulated user's placement changes. They use their own random generator, so that other events are unaffected.

use super::World;
use super::rng::Rng;
use rswarm_control::Timestamp;
use rswarm_control::admission::{NodeUpdate, Request};
use rswarm_control::model::{
    Affinity, AffinityRule, PlacementPreference, PlacementStrategy, Taint, TaskSpec, Toleration,
};

impl World {
    /// A random generator for the user's current request.
    pub(super) fn request_rng(&self) -> Rng {
        Rng::new(self.seed.wrapping_mul(0x2545_f491_4f6c_dd1d) ^ u64::from(self.user_requests))
    }

    /// Gives some tasks constraints and preferences for their nodes.
    pub(super) fn choose_placement(&self, task: &mut TaskSpec) {
        let mut rng = self.request_rng();
        if rng.percent(55) {
            return;
        }
        let placement = &mut task.placement;
        if rng.percent(30) {
            let texts =
                ["spread=node.labels.disk", "spread=node.role", "prefer=node.labels.disk==ssd,weight=5"];
            placement
                .preferences
                .extend(rng.pick(&texts).and_then(|text| text.parse::<PlacementPreference>().ok()));
        }
        if rng.percent(25) {
            placement.max_per_node = rng.between(1, 3) as u32;
        }
        if rng.percent(30) {
            placement
                .tolerations
                .extend(rng.pick(&["gpu", "*"]).and_then(|text| text.parse::<Toleration>().ok()));
        }
        if rng.percent(25) {
            let names: Vec<String> =
                self.log.committed_state.services().map(|s| s.spec.name.clone()).collect();
            let rule = rng.pick(&[AffinityRule::Apart, AffinityRule::Apart, AffinityRule::Together]);
            let suffix = rng.pick(&["", ",weight=3", ",over=node.labels.disk,weight=2"]);
            if let (Some(name), Some(rule), Some(suffix)) = (pick_name(&mut rng, names), rule, suffix) {
                placement.affinities.extend(Affinity::parse(rule, &format!("{name}{suffix}")));
            }
        }
        if rng.percent(20) {
            placement.strategy = Some(PlacementStrategy::BinPack);
        }
        if rng.percent(20) {
            let kind = rng.pick(&["gpu", "nic"]).unwrap_or("gpu");
            task.resources.generic.insert(kind.to_owned(), rng.between(1, 2));
        }
    }

    /// Requests a rebalance, toggles automatic rebalancing, or changes taints or the address pools. `false` if the user
    /// did nothing.
    pub(super) fn change_placement(&mut self) -> bool {
        let mut rng = self.request_rng();
        match rng.below(100) {
            0..=5 => {
                let names: Vec<String> =
                    self.log.committed_state.services().map(|s| s.spec.name.clone()).collect();
                let name = pick_name(&mut rng, names).filter(|_| rng.percent(50));
                self.request(Request::Rebalance { services: name.into_iter().collect() }, None);
            }
            6..=7 => {
                let Some(cluster) = self.log.committed_state.cluster().cloned() else { return false };
                let mut settings = cluster.settings.clone();
                let on = settings.rebalance_since.is_none();
                settings.rebalance_since = on.then_some(Timestamp(self.now));
                self.request(Request::UpdateSettings { version: None, settings }, None);
            }
            8..=12 => {
                let nodes: Vec<String> =
                    self.log.committed_state.nodes().map(|node| node.id.to_string()).collect();
                let Some(node) = pick_name(&mut rng, nodes) else { return false };
                let mut update = NodeUpdate { node, ..NodeUpdate::default() };
                let taints = ["gpu:no-schedule", "gpu:prefer-no-schedule", "gpu:no-execute"];
                if rng.percent(60) {
                    update.taints_add.extend(rng.pick(&taints).and_then(|text| text.parse::<Taint>().ok()));
                } else {
                    update.taints_rm.extend("gpu".parse::<Toleration>());
                }
                self.request(Request::UpdateNode(update), None);
            }
            13 => {
                let Some(cluster) = self.log.committed_state.cluster().cloned() else { return false };
                let mut settings = cluster.settings.clone();
                let pool = rng.pick(&["10.64.0.0/11", "172.24.0.0/14"]).and_then(|pool| pool.parse().ok());
                settings.address_pools = pool.into_iter().collect();
                self.request(Request::UpdateSettings { version: None, settings }, None);
                self.request(
                    Request::ReplaceDefaultNetwork { network: "default".into(), subnet: None },
                    None,
                );
            }
            _ => return false,
        }
        true
    }
}

fn pick_name(rng: &mut Rng, mut names: Vec<String>) -> Option<String> {
    let position = rng.below(names.len() as u64) as usize;
    (position < names.len()).then(|| names.swap_remove(position))
}
