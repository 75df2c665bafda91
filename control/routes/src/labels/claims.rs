//! Finds the hosts for which a service's Traefik labels could attract traffic or certificates, from the built-in
//! gateway or from Traefik itself.

use super::rule;
use crate::{HostRule, Rule};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

/// The hosts of all HTTP and TCP routers, each with a fingerprint of the settings that decide which requests it gets.
/// An invalid rule claims all hosts, because Traefik might accept it.
pub fn claimed_hosts<'a>(labels: impl IntoIterator<Item = (&'a String, &'a String)>) -> Vec<(HostRule, u64)> {
    let mut routers: BTreeMap<String, (Vec<HostRule>, DefaultHasher)> = BTreeMap::new();
    for (label, value) in labels {
        let label = label.to_ascii_lowercase();
        let ["traefik", protocol, "routers", name, option] = label.splitn(5, '.').collect::<Vec<_>>()[..]
        else {
            continue;
        };
        let (hosts, settings) = routers.entry(format!("{protocol}.{name}")).or_default();
        (option, value).hash(settings);
        if option == "rule" {
            let parsed = rule::parse(&if protocol == "tcp" {
                value.replace("HostSNI", "Host")
            } else {
                value.clone()
            });
            hosts.extend(parsed.error.map(|_| HostRule::Any));
            hosts.extend(parsed.alternatives.into_iter().map(|it| it.host));
        } else if option.starts_with("tls.domains") {
            hosts.extend(value.split(',').filter_map(|it| Some(it.trim().parse::<Rule>().ok()?.host)));
        }
    }
    routers
        .into_values()
        .flat_map(|(hosts, settings)| hosts.into_iter().map(move |it| (it, settings.finish())))
        .collect()
}
