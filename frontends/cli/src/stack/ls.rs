//! `rswarm stack ls`

use crate::output::{ListFormat, ListOptions, Struct, filter, natural_cmp, units};
use crate::{Context, IntoMessage, pb};
use anyhow::Result;

/// List stacks, including those deployed with the Docker CLI
#[derive(Debug, clap::Args)]
pub struct Ls {
    #[command(flatten)]
    options: ListOptions,
}

pub const LISTING: ListFormat = ListFormat {
    columns: &[
        ("Name", "NAME"),
        ("Services", "SERVICES"),
        ("CronJobs", "CRON JOBS"),
        ("Backups", "BACKUPS"),
        ("Networks", "NETWORKS"),
        ("Secrets", "SECRETS"),
        ("Configs", "CONFIGS"),
        ("Release", "RELEASE"),
        ("Since", "SINCE"),
        ("Author", "AUTHOR"),
        ("Origin", "ORIGIN"),
    ],
    table: "{{.Name}}\t{{.Services}}\t{{.Release}}\t{{.Since}}\t{{.Origin}}",
    raw_template: "name: {{.Name}}\nservices: {{.Services}}\nrelease: {{.Release}}\norigin: {{.Origin}}\n",
};

impl Ls {
    pub async fn run(mut self, cx: &mut Context) -> Result<()> {
        filter::validate_keys(&self.options.filters, &["name"])?;
        let response = cx.client().await?.control.list_sets(pb::ListSetsRequest::default()).await;
        let sets = response.into_message()?.sets;
        self.options.age = cx.response_age();
        let now_ms = cx.cluster_now_ms().await;
        cx.print(&render(sets, now_ms, &self.options)?)
    }
}

fn render(mut sets: Vec<pb::SetSummary>, now_ms: u64, options: &ListOptions) -> Result<String> {
    sets.retain(|set| filter::matches_any(&options.filters, "name", |name| set.owner.starts_with(name)));
    sets.sort_by(|a, b| natural_cmp(&a.owner, &b.owner));
    let rows: Vec<Struct> = sets.iter().map(|set| table_row(set, now_ms)).collect();
    let table = if sets.iter().all(|set| set.cron_jobs.is_empty()) {
        LISTING.table
    } else {
        "{{.Name}}\t{{.Services}}\t{{.CronJobs}}\t{{.Release}}\t{{.Since}}\t{{.Origin}}"
    };
    ListFormat { table, ..LISTING }.print(&rows, "Name", options)
}

/// Builds a stack's table row. The release columns are empty for a stack deployed with the Docker CLI, which has no
/// releases.
fn table_row(set: &pb::SetSummary, now_ms: u64) -> Struct {
    let last = set.releases.last();
    let last_release_field = |text: fn(&pb::Release) -> String| last.map(text).unwrap_or_default();
    Struct::new("stack")
        .with("Author", last_release_field(|release| release.author.clone()))
        .with("Backups", set.backups.len().to_string())
        .with("Configs", set.configs.len().to_string())
        .with("CronJobs", set.cron_jobs.len().to_string())
        .with("Name", &set.owner)
        .with("Networks", set.networks.len().to_string())
        .with("Origin", &set.origin)
        .with("Release", last_release_field(|release| release.number.to_string()))
        .with("Secrets", set.secrets.len().to_string())
        .with("Services", set.services.len().to_string())
        .with("Since", last.map(|release| units::format_time_ago(release.at_ms, now_ms)).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn stacks_are_listed_with_their_current_release() {
        let set = |owner: &str, services: usize, releases: Vec<pb::Release>| pb::SetSummary {
            owner: owner.into(),
            services: (0..services).map(|number| format!("{owner}_{number}")).collect(),
            origin: if releases.is_empty() { String::new() } else { "compose.yaml".into() },
            releases,
            ..Default::default()
        };
        let release = pb::Release { number: 4, at_ms: 0, author: "ann@n1".into(), ..Default::default() };
        let sets = vec![set("shop", 3, vec![release]), set("old", 1, Vec::new())];
        expect![[r"
            NAME      SERVICES   RELEASE   SINCE         ORIGIN
            old       1
            shop      3          4         2 hours ago   compose.yaml
        "]]
        .assert_eq(&render(sets.clone(), 7_200_000, &ListOptions::default()).expect("it renders"));
        let short = ListOptions { format: Some("{{.Name}} {{.Author}}".into()), ..ListOptions::default() };
        assert_eq!(render(sets, 0, &short).expect("it renders"), "old \nshop ann@n1\n");
    }
}
