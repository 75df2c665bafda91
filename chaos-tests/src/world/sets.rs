//! The simulated user's apply sets: two stacks that are repeatedly applied with changes.

use super::World;
use super::file_objects::file;
use rswarm_control::admission::{DeclaredService, DeclaredSet, Joined, NetworkSpec, Request, field_names};
use rswarm_control::level;
use rswarm_control::model::{Condition, OnChange, ServiceSpec};
use std::sync::Arc;

impl World {
    pub(super) fn apply_set(&mut self) {
        let owner = self.rng.pick(&["shop", "blog"]).unwrap_or("shop");
        let network = format!("{owner}-net");
        let file_objects = self.declared_file_objects(owner);
        let configs: Vec<_> =
            file_objects.iter().map(|file_object| file(&file_object.name, OnChange::Restart)).collect();
        let services = (0..self.rng.below(4)).map(|number| {
            let mut spec = ServiceSpec { name: format!("{owner}-{number}"), ..self.spec() };
            // Each waits for the one before it.
            let before = number
                .checked_sub(1)
                .filter(|_| self.log.committed_state.feature_level() >= level::DEPENDENCIES);
            let before = before.map(|before| (format!("{owner}-{before}"), Condition::Started));
            spec.depends_on = before.into_iter().collect();
            Arc::make_mut(&mut spec.task).containers[0].options.configs.clone_from(&configs);
            let declared = self.rng.between(0, 100);
            // Simulated nodes probe a container according to its image, so the probe has to change with the image.
            let fields = field_names().filter(|name| self.rng.percent(declared) || *name == "readiness");
            let fields = fields.map(ToOwned::to_owned).collect();
            let joined = Joined {
                network: network.clone(),
                aliases: [format!("alias-{number}")].into(),
                address: None,
            };
            let networks = if self.rng.percent(50) { vec![joined] } else { Vec::new() };
            DeclaredService { spec, fields, networks }
        });
        let set = DeclaredSet {
            file_objects,
            owner: owner.into(),
            services: services.collect(),
            networks: vec![NetworkSpec::new(network)],
            origin: format!("commit {}", self.next_id()),
            prune: self.rng.percent(70),
            ..Default::default()
        };
        let owner = set.owner.clone();
        let request = match self.rng.below(10) {
            0 => Request::RemoveSet { owner },
            1 | 2 => Request::RollbackSet { owner, to: None },
            _ => Request::ApplySet(set),
        };
        self.request(request, None);
    }
}
