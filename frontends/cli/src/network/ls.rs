//! `rswarm network ls`

use crate::Context;
use crate::output::{Filter, ListFormat, ListOptions, Struct, Value, filter};
use anyhow::Result;
use rswarm_client::decode_all;
use rswarm_control::model::Network;

/// List networks
#[derive(Debug, clap::Args)]
pub struct Ls {
    #[command(flatten)]
    options: ListOptions,
    /// Accepted for compatibility; IDs are always printed in full
    #[arg(long, hide = true)]
    no_trunc: bool,
}

pub const LISTING: ListFormat = ListFormat {
    columns: &[
        ("ID", "NETWORK ID"),
        ("Name", "NAME"),
        ("Driver", "DRIVER"),
        ("Scope", "SCOPE"),
        ("Subnet", "SUBNET"),
        ("Internal", "INTERNAL"),
        ("Isolated", "ISOLATED"),
        ("Labels", "LABELS"),
        ("CreatedAt", "CREATED AT"),
    ],
    table: "{{.ID}}\t{{.Name}}\t{{.Driver}}\t{{.Scope}}",
    raw_template: "network_id: {{.ID}}\nname: {{.Name}}\ndriver: {{.Driver}}\nscope: {{.Scope}}\n",
};

/// The values that the `driver` filter accepts: Docker's network drivers, although rswarm has only `overlay` networks.
const DRIVERS: [&str; 7] = ["overlay", "bridge", "host", "ipvlan", "macvlan", "none", "null"];

impl Ls {
    pub async fn run(mut self, cx: &mut Context) -> Result<()> {
        validate_filters(&self.options.filters)?;
        let networks = decode_all(cx.client().await?.networks(&[]).await?)?;
        self.options.age = cx.response_age();
        cx.print(&render(networks, &self.options)?)
    }
}

fn validate_filters(filters: &[Filter]) -> Result<()> {
    filter::validate_keys(filters, &["id", "name", "label", "driver", "scope"])?;
    filter::validate_values(filters, "scope", &["swarm", "global", "local"])?;
    filter::validate_values(filters, "driver", &DRIVERS)
}

fn render(mut networks: Vec<Network>, options: &ListOptions) -> Result<String> {
    let filters = &options.filters;
    networks.retain(|network| {
        filter::matches_any(filters, "id", |id| network.id.to_string().starts_with(id))
            && filter::matches_any(filters, "name", |name| network.name.contains(name))
            && filter::matches_any(filters, "driver", |driver| driver == "overlay")
            && filter::matches_any(filters, "scope", |scope| scope == "swarm")
            && filter::labels(filters, "label", &network.labels)
    });
    networks.sort_by(|a, b| a.name.cmp(&b.name));
    let rows: Vec<Struct> = networks.iter().map(table_row).collect();
    LISTING.print(&rows, "ID", options)
}

fn table_row(network: &Network) -> Struct {
    let labels: Vec<String> = network.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    Struct::new("network")
        .with("CreatedAt", Value::time_ms(network.meta.created_at.0))
        .with("Driver", "overlay")
        .with("ID", network.id.to_string())
        .with("Internal", network.internal)
        .with("Isolated", network.isolated)
        .with("Labels", labels.join(","))
        .with("Name", &network.name)
        .with("Scope", "swarm")
        .with("Subnet", network.subnet.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::samples;
    use expect_test::expect;
    use rswarm_control::NetworkId;

    #[test]
    fn filters_that_no_network_can_match_are_rejected() {
        let validate_filters = |text: &str| validate_filters(&[text.parse().expect(text)]);
        validate_filters("driver=bridge").expect("Docker has this driver");
        for impossible in ["driver=overly", "scope=world", "type=custom"] {
            validate_filters(impossible).expect_err(impossible);
        }
    }

    #[test]
    fn networks_are_listed_by_name() {
        let network =
            |id, name: &str| Network { id: NetworkId(id), name: name.into(), ..samples::sample_network() };
        let networks = vec![network(2, "default"), network(1, "backend")];
        expect![[r"
            NETWORK ID      NAME      DRIVER    SCOPE
            0000000000001   backend   overlay   swarm
            0000000000002   default   overlay   swarm
        "]]
        .assert_eq(&render(networks, &ListOptions::default()).expect("it renders"));
    }
}
