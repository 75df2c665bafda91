//! The settings of a namespace, as flags.

use super::{PolicyOptions, replace_list};
use crate::output::units::{parse_bytes, parse_cpus};
use anyhow::{Context as _, Result};
use rswarm_control::admission::host_access::HostAccess;
use rswarm_control::model::{Constraint, Namespace, QuotaResource};

#[derive(Debug, Default, PartialEq, clap::Args)]
pub(super) struct NamespaceOptions {
    /// Quotas, such as tasks=10,memory=8g,hosts=example.org; the value `none` removes one
    #[arg(long, value_name = "RESOURCE=VALUE", value_delimiter = ',', value_parser = parse_quota)]
    quota: Vec<Quota>,
    /// CPU limit of containers that set none (0 removes it)
    #[arg(long, value_name = "DECIMAL", value_parser = parse_cpus)]
    default_limit_cpu: Option<u64>,
    /// Memory limit of containers that set none (0 removes it)
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes)]
    default_limit_memory: Option<u64>,
    /// CPU reservation of containers that set none (0 removes it)
    #[arg(long, value_name = "DECIMAL", value_parser = parse_cpus)]
    default_reserve_cpu: Option<u64>,
    /// Memory reservation of containers that set none (0 removes it)
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes)]
    default_reserve_memory: Option<u64>,
    /// Lowest CPU reservation or limit of a container (0 removes it)
    #[arg(long, value_name = "DECIMAL", value_parser = parse_cpus)]
    min_cpu: Option<u64>,
    /// Lowest memory reservation or limit of a container (0 removes it)
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes)]
    min_memory: Option<u64>,
    /// Highest CPU limit of a container (0 removes it)
    #[arg(long, value_name = "DECIMAL", value_parser = parse_cpus)]
    max_cpu: Option<u64>,
    /// Highest memory limit of a container (0 removes it)
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes)]
    max_memory: Option<u64>,
    /// Constraints for services that have none on the same property, or `none`
    #[arg(long, value_name = "CONSTRAINT")]
    default_constraint: Vec<String>,
    /// Value of TZ for containers that do not set it, or `none`
    #[arg(long, value_name = "ZONE")]
    default_timezone: Option<String>,
    /// Kinds of host access that editors may use, which can make them root on the nodes
    #[arg(long, value_name = "KIND", value_delimiter = ',', value_parser = host_access_kinds())]
    allow_host_access: Vec<String>,
    /// Highest priority of services (initially 100)
    #[arg(long, value_name = "N")]
    max_priority: Option<u32>,
    #[command(flatten)]
    policy: PolicyOptions,
}

#[derive(Clone, Debug, PartialEq)]
enum Quota {
    Limit(QuotaResource, Option<u64>),
    Host(String),
}

impl NamespaceOptions {
    pub(super) fn update(&self, namespace: &mut Namespace) -> Result<()> {
        let mut hosts = Vec::new();
        for quota in &self.quota {
            match quota {
                Quota::Limit(resource, Some(limit)) => {
                    _ = namespace.quota.insert(resource.to_string(), *limit)
                }
                Quota::Limit(resource, None) => _ = namespace.quota.remove(resource.word()),
                Quota::Host(host) => hosts.push(host.clone()),
            }
        }
        replace_list(&mut namespace.hosts, &hosts);
        for (value, amount) in [
            (self.default_limit_cpu, &mut namespace.defaults.limits.nano_cpus),
            (self.default_limit_memory, &mut namespace.defaults.limits.memory_bytes),
            (self.default_reserve_cpu, &mut namespace.defaults.reservations.nano_cpus),
            (self.default_reserve_memory, &mut namespace.defaults.reservations.memory_bytes),
            (self.min_cpu, &mut namespace.container_min.nano_cpus),
            (self.min_memory, &mut namespace.container_min.memory_bytes),
            (self.max_cpu, &mut namespace.container_max.nano_cpus),
            (self.max_memory, &mut namespace.container_max.memory_bytes),
        ] {
            *amount = value.unwrap_or(*amount);
        }
        if !self.default_constraint.is_empty() {
            let parsed =
                self.default_constraint.iter().filter(|it| *it != "none").map(|it| it.parse::<Constraint>());
            namespace.defaults.constraints =
                parsed.collect::<Result<_, _>>().context("invalid --default-constraint")?;
        }
        if let Some(zone) = &self.default_timezone {
            namespace.defaults.timezone = if zone == "none" { String::new() } else { zone.clone() };
        }
        replace_list(&mut namespace.host_access, &self.allow_host_access);
        namespace.priority_max = self.max_priority.or(namespace.priority_max);
        self.policy.update(&mut namespace.policy);
        Ok(())
    }
}

fn host_access_kinds() -> Vec<&'static str> {
    HostAccess::ALL.iter().map(|it| it.word()).chain(["none"]).collect()
}

fn parse_quota(text: &str) -> Result<Quota, String> {
    let (name, value) = text.split_once('=').ok_or("expected RESOURCE=VALUE, such as tasks=10")?;
    if name == "hosts" {
        return Ok(Quota::Host(value.to_owned()));
    }
    let resource = QuotaResource::of(name).ok_or_else(|| {
        let resource_names = Vec::from_iter(QuotaResource::ALL.iter().map(|it| it.word())).join(", ");
        format!("unknown resource; expected {resource_names} or hosts")
    })?;
    let limit = match resource {
        _ if value == "none" => None,
        _ if resource.is_cpu() => Some(parse_cpus(value)?),
        _ if resource.is_bytes() => Some(parse_bytes(value)?),
        _ => Some(value.parse().map_err(|_| "expected a whole number or `none`")?),
    };
    Ok(Quota::Limit(resource, limit))
}
