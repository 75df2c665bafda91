//! Gives containers their routes to [primary addresses](crate::decide::primary_addresses) on other networks.

use super::super::{Error, sandbox_netns_path};
use super::Reconciler;
use crate::{decide::primary_addresses::Routes, device::link::Route, network::Sandbox, table::Subnet};
use std::net::Ipv4Addr;

/// Which containers' routes are written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Changed,
    /// Also those that should be in place, in case a link was replaced.
    All,
}

impl Reconciler {
    pub(super) async fn update_routes(&mut self, scope: Scope) {
        let subnets = self.networks.foreign_subnets();
        let mut changes = Vec::new();
        for (name, attached) in &self.sandboxes {
            let wanted = subnets.routes(&attached.networks);
            if wanted != attached.routes || scope == Scope::All && !wanted.is_empty() {
                changes.push((name.clone(), wanted));
            }
        }
        for (name, wanted) in changes {
            let result = self.set_routes(&name, &wanted).await;
            let Some(attached) = self.sandboxes.get_mut(&name) else { continue };
            let (network, _) = attached.networks[0];
            match result {
                Ok(()) => attached.routes = wanted,
                Err(error) => self.record_problem(network, &error),
            }
        }
    }

    async fn set_routes(&self, name: &str, wanted: &Routes) -> Result<(), Error> {
        let sandbox = Sandbox::open_or_create(name, &sandbox_netns_path(&self.run_dir, name)).await?;
        let installed = self.sandboxes[name].routes.iter();
        for route in installed.filter(|(subnet, _)| !wanted.contains_key(subnet)).map(to_kernel_route) {
            sandbox.links().remove_route(&route).await?;
        }
        for route in wanted.iter().map(to_kernel_route) {
            sandbox.links().ensure_route(&route).await?;
        }
        Ok(())
    }
}

fn to_kernel_route((subnet, gateway): (&Subnet, &Ipv4Addr)) -> Route {
    Route {
        destination: Some((subnet.base.into(), subnet.prefix_len)),
        ..Route::default_via((*gateway).into())
    }
}
