//! `rswarm volume ls`

use crate::output::{ListFormat, ListOptions, Struct, Value, filter};
use crate::{Context, pb};
use anyhow::Result;

/// List the volumes on this node or in the cluster
#[derive(Debug, clap::Args)]
pub struct Ls {
    #[command(flatten)]
    options: ListOptions,
    /// List the copies on all nodes, with their sizes and users
    #[arg(long)]
    cluster: bool,
}

pub const LISTING: ListFormat = ListFormat {
    columns: &[
        ("Driver", "DRIVER"),
        ("Name", "VOLUME NAME"),
        ("Scope", "SCOPE"),
        ("Mountpoint", "MOUNTPOINT"),
        ("Labels", "LABELS"),
        ("CreatedAt", "CREATED AT"),
        ("UsedBy", "USED BY"),
        ("Snapshots", "SNAPSHOTS"),
    ],
    table: "{{.Driver}}\t{{.Name}}",
    raw_template: "name: {{.Name}}\ndriver: {{.Driver}}\n",
};

impl Ls {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        if self.cluster {
            return super::ls_cluster::run(cx, &self.options).await;
        }
        filter::validate_keys(&self.options.filters, &["name", "label", "dangling", "driver"])?;
        filter::validate_bool(&self.options.filters, "dangling")?;
        let volumes = super::volumes(cx, Vec::new()).await?;
        cx.print(&render(&volumes, &self.options)?)
    }
}

fn render(volumes: &[pb::Volume], options: &ListOptions) -> Result<String> {
    let filters = &options.filters;
    let matching = |volume: &&pb::Volume| {
        let dangling = |value: &str| filter::is_true(value) == volume.users.is_empty();
        filter::matches_any(filters, "name", |part| volume.name.contains(part))
            && filter::matches_any(filters, "driver", |driver| driver == "local")
            && filter::matches_any(filters, "dangling", dangling)
            && filter::labels(filters, "label", &volume.labels)
    };
    let rows: Vec<Struct> = volumes.iter().filter(matching).map(table_row).collect();
    LISTING.print(&rows, "Name", options)
}

fn table_row(volume: &pb::Volume) -> Struct {
    let mut labels: Vec<String> = volume.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    labels.sort();
    Struct::new("volume")
        .with("CreatedAt", Value::time_ms(volume.created_at_ms))
        .with("Driver", "local")
        .with("Labels", labels.join(","))
        .with("Mountpoint", &volume.path)
        .with("Name", &volume.name)
        .with("Scope", "local")
        .with("Snapshots", volume.snapshots.join(","))
        .with("UsedBy", volume.users.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn unused_volumes_can_be_listed() {
        let volume = |name: &str, users: &[&str]| pb::Volume {
            name: name.into(),
            users: users.iter().map(ToString::to_string).collect(),
            ..Default::default()
        };
        let volumes = [volume("data", &["db.1"]), volume("old", &[])];
        expect![[r"
            DRIVER    VOLUME NAME
            local     data
            local     old
        "]]
        .assert_eq(&render(&volumes, &ListOptions::default()).expect("it renders"));
        let filters = vec!["dangling=true".parse().expect("a filter")];
        let options = ListOptions { quiet: true, filters, ..ListOptions::default() };
        assert_eq!(render(&volumes, &options).expect("it renders"), "old\n");
    }
}
