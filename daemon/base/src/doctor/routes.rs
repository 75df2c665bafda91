//! The host's routes, and the check that container subnets do not overlap them.

use super::{Check, NodeFacts, failed_check, passed_check, skipped_check, warning_check};
use rswarm_control::model::{NodeCondition, Subnet};
use rswarm_control::report::problems::Kind;
use rswarm_control::{reconcile::address_pools, reconcile::conditions};
use rswarm_netoverlay::host;

/// The name under which `doctor` shows this check.
pub const CHECK_NAME: &str = "subnets";

/// Reads the host's routes; `None` if querying the kernel fails.
pub async fn read() -> Option<Vec<Subnet>> {
    let subnets =
        host::subnets().await.inspect_err(|error| tracing::warn!(%error, "cannot read the host's routes"));
    let subnets =
        subnets.ok()?.into_iter().filter_map(|route| Subnet::new(route.address, route.prefix_len).ok());
    Some(conditions::widest_routes(subnets))
}

/// Checks that the default address pools have a subnet outside the routes.
pub(super) async fn check_before_joining() -> Check {
    let Some(routes) = read().await else { return skipped_check(CHECK_NAME, "cannot read the routes") };
    if address_pools::has_free_subnet(&address_pools::default_pools(), 24, &routes) {
        return passed_check(
            CHECK_NAME,
            format!("container networks will avoid the routes {}", format_subnets(&routes)),
        );
    }
    let message = format!("the routes {} cover all default address pools", format_subnets(&routes));
    let fix = "give `rswarm init` an unused range with --default-addr-pool, for example 100.80.0.0/12";
    warning_check(CHECK_NAME, NodeCondition::new(Kind::SubnetOverlap, message, fix))
}

pub(super) async fn check_member(member: &NodeFacts) -> Vec<Check> {
    let Some(routes) = read().await else { return vec![skipped_check(CHECK_NAME, "cannot read the routes")] };
    let overlaps = overlap_conditions(member, &routes);
    if overlaps.is_empty() {
        return vec![passed_check(
            CHECK_NAME,
            format!("no network overlaps the routes {}", format_subnets(&routes)),
        )];
    }
    overlaps.into_iter().map(|condition| failed_check(CHECK_NAME, condition)).collect()
}

/// Returns a node condition for each container network that overlaps one of the host's routes.
pub fn overlap_conditions(member: &NodeFacts, routes: &[Subnet]) -> Vec<NodeCondition> {
    let overlaps = member.networks.iter().filter_map(|network| {
        let route = routes.iter().find(|route| route.overlaps(network.subnet))?;
        Some(address_pools::overlap_condition(network, *route, &member.hostname))
    });
    overlaps.collect()
}

fn format_subnets(routes: &[Subnet]) -> String {
    const LISTED_MAX: usize = 6;
    let names: Vec<String> = routes.iter().take(LISTED_MAX).map(ToString::to_string).collect();
    match routes.len() {
        0 => "(none)".into(),
        1..=LISTED_MAX => names.join(", "),
        count => format!("{} and {} more", names.join(", "), count - LISTED_MAX),
    }
}
