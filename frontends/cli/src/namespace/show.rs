//! `rswarm namespace ls` and `namespace inspect`

use super::{QuotaUsage, decode, fetch};
use crate::Context;
use crate::output::{ListFormat, ListOptions, Struct, Value, filter, inspect};
use anyhow::Result;
use rswarm_client::decode_one;
use rswarm_control::model::{AdmissionPolicy, Namespace, QuotaResource};
use rswarm_formats::docker::Keys as _;

/// List namespaces, with the use of their quotas
#[derive(Debug, clap::Args)]
pub struct Ls {
    #[command(flatten)]
    options: ListOptions,
}

/// Display the quotas, defaults and policies of namespaces
#[derive(Debug, clap::Args)]
pub struct Inspect {
    /// Names of the namespaces
    #[arg(required = true, value_name = "NAMESPACE")]
    names: Vec<String>,
    /// `json`, or a template such as '{{.Quota.tasks}}'
    #[arg(short, long, value_name = "FORMAT")]
    format: Option<String>,
}

const LISTING: ListFormat = ListFormat {
    columns: &[
        ("Name", "NAME"),
        ("Services", "SERVICES"),
        ("Tasks", "TASKS"),
        ("CPU", "CPU"),
        ("Memory", "MEMORY"),
        ("Hosts", "HOSTS"),
    ],
    table: "{{.Name}}\t{{.Services}}\t{{.Tasks}}\t{{.CPU}}\t{{.Memory}}\t{{.Hosts}}",
    raw_template: "name: {{.Name}}\nservices: {{.Services}}\ntasks: {{.Tasks}}\ncpu: {{.CPU}}\nmemory: {{.Memory}}\n",
};

impl Ls {
    pub async fn run(mut self, cx: &mut Context) -> Result<()> {
        filter::validate_keys(&self.options.filters, &["name"])?;
        let mut namespaces = decode(fetch(cx, &[]).await?.namespaces)?;
        namespaces.retain(|(it, _)| {
            filter::matches_any(&self.options.filters, "name", |name| it.name.starts_with(name))
        });
        self.options.age = cx.response_age();
        cx.print(&LISTING.print(&Vec::from_iter(namespaces.iter().map(table_row)), "Name", &self.options)?)
    }
}

impl Inspect {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let response = fetch(cx, &self.names).await?;
        let cluster_policy: AdmissionPolicy = decode_one(response.cluster_policy.unwrap_or_default())?;
        let namespaces = decode(response.namespaces)?;
        let selected =
            self.names.iter().filter_map(|name| namespaces.iter().find(|(it, _)| it.name == *name));
        let views = selected.map(|it| render(it).with("ClusterPolicy", render_policy(&cluster_policy)));
        let views = Vec::from_iter(views.map(|it| inspect::with_response_age(it.into(), cx.response_age())));
        cx.print(&inspect::print(&views, self.format.as_deref())?)
    }
}

fn table_row((namespace, used): &(Namespace, QuotaUsage)) -> Struct {
    let cell = |resource: QuotaResource| {
        let limit =
            namespace.limit(resource).map(|it| format!("/{}", resource.format(it))).unwrap_or_default();
        resource.format(used.get(resource.word()).copied().unwrap_or(0)) + &limit
    };
    Struct::new("namespace")
        .with("CPU", cell(QuotaResource::Cpu))
        .with("Hosts", Vec::from_iter(namespace.hosts.iter().cloned()).join(", "))
        .with("Memory", cell(QuotaResource::Memory))
        .with("Name", &namespace.name)
        .with("Services", cell(QuotaResource::Services))
        .with("Tasks", cell(QuotaResource::Tasks))
}

fn render((namespace, used): &(Namespace, QuotaUsage)) -> Struct {
    let defaults = Struct::new("Defaults")
        .with("Limits", namespace.defaults.limits.keys())
        .with("Reservations", namespace.defaults.reservations.keys())
        .with("Constraints", Vec::from_iter(namespace.defaults.constraints.iter().map(ToString::to_string)))
        .with("Timezone", &namespace.defaults.timezone);
    Struct::new("Namespace")
        .with("Name", &namespace.name)
        .with("Version", Struct::new("Version").with("Index", namespace.version))
        .with("Quota", render_amounts(&namespace.quota))
        .with("Used", render_amounts(used))
        .with("Hosts", Vec::from_iter(&namespace.hosts))
        .with("Defaults", defaults)
        .with("ContainerMin", namespace.container_min.keys())
        .with("ContainerMax", namespace.container_max.keys())
        .with("HostAccess", Vec::from_iter(&namespace.host_access))
        .with("MaxPriority", namespace.priority_max)
        .with("Policy", render_policy(&namespace.policy))
}

pub(super) fn render_amounts(amounts: &QuotaUsage) -> Value {
    Value::Map(amounts.iter().map(|(resource, amount)| (resource.clone(), (*amount).into())).collect())
}

fn render_policy(policy: &AdmissionPolicy) -> Struct {
    Struct::new("Policy")
        .with("AllowedRegistries", policy.allowed_registries.clone())
        .with("RequireDigest", policy.requires_digest)
        .with("RequireLimits", policy.requires_limits)
        .with("Mode", if policy.only_warns { "warn" } else { "enforce" })
}
