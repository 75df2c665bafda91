//! `rswarm service ls`

use super::hostnames::{fetch_label_routes, format_hostnames};
use crate::output::{ListFormat, ListOptions, Struct, filter};
use crate::{Client, Context, pb};
use anyhow::Result;
use rswarm_client::decode_all;
use rswarm_control::model::{PortMode, Service};

/// List services
#[derive(Debug, clap::Args)]
pub struct Ls {
    #[command(flatten)]
    options: ListOptions,
    /// Include the runs of cron jobs
    #[arg(long)]
    runs: bool,
}

/// The columns of the list of services.
pub const LISTING: ListFormat = ListFormat {
    columns: &[
        ("ID", "ID"),
        ("Name", "NAME"),
        ("Mode", "MODE"),
        ("Replicas", "REPLICAS"),
        ("Image", "IMAGE"),
        ("Ports", "PORTS"),
        ("Hostnames", "HOSTNAMES"),
    ],
    table: "{{.ID}}\t{{.Name}}\t{{.Mode}}\t{{.Replicas}}\t{{.Image}}\t{{.Ports}}",
    raw_template: "id: {{.ID}}\nname: {{.Name}}\nmode: {{.Mode}}\nreplicas: {{.Replicas}}\nimage: {{.Image}}\n\
          ports: {{.Ports}}\n",
};

/// The table used if any service has hostnames. The hostname column is last, so the others keep their positions.
const HOSTNAMES_LISTING: ListFormat = ListFormat {
    table: "{{.ID}}\t{{.Name}}\t{{.Mode}}\t{{.Replicas}}\t{{.Image}}\t{{.Ports}}\t{{.Hostnames}}",
    ..LISTING
};

impl Ls {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        validate_filters(&self.options)?;
        let mut client = cx.client().await?;
        let mut response = client.services(&[]).await?;
        if !self.runs {
            rswarm_client::lists::remove_cron_runs(&mut response);
        }
        print(cx, &mut client, response, self.options).await
    }
}

pub fn validate_filters(options: &ListOptions) -> Result<()> {
    filter::validate_keys(&options.filters, &["id", "label", "mode", "name", "runtime"])?;
    filter::validate_values(
        &options.filters,
        "mode",
        &["replicated", "global", "replicated-job", "global-job"],
    )?;
    filter::validate_values(&options.filters, "runtime", &["container", "plugin"])
}

/// Prints a list of services.
pub async fn print(
    cx: &mut Context,
    client: &mut Client,
    response: pb::ListServicesResponse,
    mut options: ListOptions,
) -> Result<()> {
    let routes = fetch_label_routes(client, &response.services).await;
    let services = decode_all(response.services)?;
    options.age = cx.response_age();
    cx.print(&render(&services, &response.statuses, &routes, &options)?)
}

fn render(
    services: &[Service],
    statuses: &[pb::ServiceStatus],
    routes: &[pb::RouteStatus],
    options: &ListOptions,
) -> Result<String> {
    let filters = &options.filters;
    let statuses = statuses.iter().copied().map(Some).chain(std::iter::repeat(None));
    let mut matching: Vec<(&Service, Option<pb::ServiceStatus>)> = services.iter().zip(statuses).collect();
    matching.retain(|(service, _)| {
        filter::matches_any(filters, "id", |id| service.id.to_string().starts_with(id))
            && filter::matches_any(filters, "name", |name| service.spec.name.starts_with(name))
            && filter::matches_any(filters, "mode", |mode| {
                service.spec.mode.name().eq_ignore_ascii_case(mode)
            })
            && filter::matches_any(filters, "runtime", |runtime| runtime == "container")
            && filter::labels(filters, "label", &service.spec.labels)
    });
    matching.sort_by(|(a, _), (b, _)| crate::output::order::natural_cmp(&a.spec.name, &b.spec.name));
    let rows: Vec<Struct> =
        matching.iter().map(|(service, status)| table_row(service, status.as_ref(), routes)).collect();
    let has_hostnames = matching.iter().any(|(service, _)| !format_hostnames(service, routes).is_empty());
    let listing = if has_hostnames { HOSTNAMES_LISTING } else { LISTING };
    listing.print(&rows, "ID", options)
}

fn table_row(service: &Service, status: Option<&pb::ServiceStatus>, routes: &[pb::RouteStatus]) -> Struct {
    let image = service.spec.task.containers.first().map(|container| container.image.as_str());
    let replicas = format_replicas(service, status);
    Struct::new("service")
        .with("Hostnames", format_hostnames(service, routes))
        .with("ID", service.id.to_string())
        .with("Image", without_digest(image.unwrap_or_default()))
        .with("Mode", service.spec.mode.name())
        .with("Name", &service.spec.name)
        .with("Ports", format_ports(service, PortMode::Ingress))
        .with("Replicas", replicas)
}

/// Running and desired tasks: `3/3`, `3/3 (max 1 per node)`, or for a job `2/2 (1/5 completed)`.
fn format_replicas(service: &Service, status: Option<&pb::ServiceStatus>) -> String {
    let unknown =
        pb::ServiceStatus { desired: service.effective_mode().replicas().unwrap_or(0), ..Default::default() };
    let pb::ServiceStatus { running, desired, completed, total } = *status.unwrap_or(&unknown);
    match service.spec.task.placement.max_per_node {
        _ if service.spec.mode.is_job() => format!("{running}/{desired} ({completed}/{total} completed)"),
        0 => format!("{running}/{desired}"),
        max => format!("{running}/{desired} (max {max} per node)"),
    }
}

/// The image reference without its digest.
pub fn without_digest(image: &str) -> &str {
    image.split_once('@').map_or(image, |(name, _)| name)
}

/// Formats the ports published in `mode` (ingress or host), such as `*:8080->80/tcp, *:53->53/udp`.
pub fn format_ports(service: &Service, mode: PortMode) -> String {
    let published = service.endpoint.ports.iter().filter(|port| port.mode == mode);
    let port = |port: &rswarm_control::model::PublishedPort| {
        let bound =
            port.host_ip.map(|address| std::net::SocketAddr::new(address, port.published).to_string());
        format!(
            "{}->{}/{}",
            bound.unwrap_or_else(|| format!("*:{}", port.published)),
            port.target,
            port.protocol
        )
    };
    published.map(port).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::samples;
    use expect_test::expect;
    use rswarm_control::model::Mode;
    use std::time::Duration;

    fn printed(options: &ListOptions) -> String {
        let services = [samples::sample_service("web"), samples::sample_service("api")];
        let status = |running| pb::ServiceStatus { running, desired: 3, ..Default::default() };
        render(&services, &[status(3), status(1)], &[], options).expect("it renders")
    }

    #[test]
    fn services_are_listed_by_name() {
        expect![[r"
            ID              NAME      MODE         REPLICAS   IMAGE           PORTS
            000000000000c   api       replicated   1/3        rswarm/demo:1   *:8080->80/tcp
            000000000000c   web       replicated   3/3        rswarm/demo:1   *:8080->80/tcp
        "]]
        .assert_eq(&printed(&ListOptions::default()));
    }

    #[test]
    fn each_hostname_is_listed_once_in_a_last_column() {
        let mut services = ["api", "db", "web"].map(samples::sample_service);
        let native = ["https://b.test", "b.test/api=8080", "*.a.test"];
        services[2].spec.endpoint.http = native.map(|route| route.parse().expect(route)).into();
        let labeled =
            pb::RouteStatus { service: "api".into(), address: "c.test/v1".into(), ..Default::default() };
        expect![[r"
            ID              NAME      MODE         REPLICAS   IMAGE           PORTS            HOSTNAMES
            000000000000c   api       replicated   0/3        rswarm/demo:1   *:8080->80/tcp   c.test
            000000000000c   db        replicated   0/3        rswarm/demo:1   *:8080->80/tcp
            000000000000c   web       replicated   0/3        rswarm/demo:1   *:8080->80/tcp   *.a.test,b.test
        "]]
        .assert_eq(&render(&services, &[], &[labeled], &ListOptions::default()).expect("it renders"));
    }

    #[test]
    fn rows_are_json_too() {
        let options = ListOptions {
            format: Some("json".into()),
            filters: vec!["name=web".parse().expect("a filter")],
            ..ListOptions::default()
        };
        assert_eq!(
            printed(&options),
            "{\"Hostnames\":\"\",\"ID\":\"000000000000c\",\"Image\":\"rswarm/demo:1\",\"Mode\":\"replicated\",\
             \"Name\":\"web\",\"Ports\":\"*:8080->80/tcp\",\"Replicas\":\"3/3\"}\n"
        );
    }

    #[test]
    fn jobs_show_their_completed_tasks() {
        let mut job = samples::sample_service("pack");
        job.spec.mode = Mode::ReplicatedJob { completions: 10, max_concurrent: 2, deadline: Duration::ZERO };
        let mut agent = samples::sample_service("agent");
        agent.spec.mode = Mode::Global;
        let statuses = [
            pb::ServiceStatus { running: 2, desired: 2, completed: 3, total: 10 },
            pb::ServiceStatus { running: 3, desired: 3, ..Default::default() },
        ];
        let format = |filter: Option<&str>| ListOptions {
            format: Some("{{.Name}} {{.Mode}} {{.Replicas}}".into()),
            filters: filter.into_iter().map(|text| text.parse().expect("a filter")).collect(),
            ..ListOptions::default()
        };
        let printed = |options: &ListOptions| {
            render(&[job.clone(), agent.clone()], &statuses, &[], options).expect("it renders")
        };
        assert_eq!(printed(&format(None)), "agent global 3/3\npack replicated-job 2/2 (3/10 completed)\n");
        assert_eq!(printed(&format(Some("mode=global"))), "agent global 3/3\n");
    }

    #[test]
    fn an_unknown_column_is_rejected_with_a_list_of_the_known_ones() {
        let options = ListOptions { format: Some("{{.Nmae}}".into()), ..ListOptions::default() };
        let error = render(&[samples::sample_service("web")], &[], &[], &options)
            .expect_err("it is misspelt")
            .to_string();
        expect![[r#"
            template parsing error: template: :1:2: executing "" at <.Nmae>: can't evaluate field Nmae in type service
              available columns: ID, Name, Mode, Replicas, Image, Ports, Hostnames"#]]
        .assert_eq(&error);
    }
}
