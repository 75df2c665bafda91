//! `rswarm secret ls`

use crate::Context;
use crate::output::units::{format_time_ago, size};
use crate::output::{ListFormat, ListOptions, Struct, filter, natural_cmp};
use anyhow::Result;
use rswarm_control::model::{Content, ContentKind};

/// List secrets or configs
#[derive(Debug, clap::Args)]
pub struct Ls {
    #[command(flatten)]
    options: ListOptions,
}

/// The table columns. As in Docker, the first column applies only to secrets.
const COLUMNS: &[(&str, &str)] = &[
    ("Driver", "DRIVER"),
    ("ID", "ID"),
    ("Name", "NAME"),
    ("CreatedAt", "CREATED"),
    ("UpdatedAt", "UPDATED"),
    ("Version", "VERSION"),
    ("Size", "SIZE"),
    ("Labels", "LABELS"),
];

const SECRET_LISTING: ListFormat = ListFormat {
    columns: COLUMNS,
    table: "{{.ID}}\t{{.Name}}\t{{.Driver}}\t{{.CreatedAt}}\t{{.UpdatedAt}}\t{{.Version}}",
    raw_template: RAW_TEMPLATE,
};

const CONFIG_LISTING: ListFormat = ListFormat {
    columns: COLUMNS.split_at(1).1,
    table: "{{.ID}}\t{{.Name}}\t{{.CreatedAt}}\t{{.UpdatedAt}}\t{{.Version}}",
    raw_template: RAW_TEMPLATE,
};

const RAW_TEMPLATE: &str = "id: {{.ID}}\nname: {{.Name}}\ncreated_at: {{.CreatedAt}}\nupdated_at: {{.UpdatedAt}}\n\
                   version: {{.Version}}\n";

impl Ls {
    pub async fn run(mut self, kind: ContentKind, cx: &mut Context) -> Result<()> {
        filter::validate_keys(&self.options.filters, &["id", "label", "name"])?;
        let found = super::list(&mut cx.client().await?, kind, &[], false).await?;
        let contents = found.into_iter().map(|(content, _)| content).collect();
        self.options.age = cx.response_age();
        let now_ms = cx.cluster_now_ms().await;
        cx.print(&render(kind, contents, &self.options, now_ms)?)
    }
}

fn render(
    kind: ContentKind,
    mut contents: Vec<Content>,
    options: &ListOptions,
    now_ms: u64,
) -> Result<String> {
    let filters = &options.filters;
    contents.retain(|content| {
        filter::matches_any(filters, "id", |id| content.id.to_string().starts_with(id))
            && filter::matches_any(filters, "name", |name| content.name.starts_with(name))
            && filter::labels(filters, "label", &content.labels)
    });
    contents.sort_by(|a, b| natural_cmp(&a.name, &b.name));
    let rows: Vec<Struct> = contents.iter().map(|content| table_row(content, now_ms)).collect();
    let listing = if kind == ContentKind::Secret { SECRET_LISTING } else { CONFIG_LISTING };
    listing.print(&rows, "ID", options)
}

fn table_row(content: &Content, now_ms: u64) -> Struct {
    let labels: Vec<String> = content.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    let (number, version) = content.current_version();
    let row = Struct::new(content.kind.word())
        .with("CreatedAt", format_time_ago(content.meta.created_at.0, now_ms));
    let row = if content.kind == ContentKind::Secret { row.with("Driver", "") } else { row };
    row.with("ID", content.id.to_string())
        .with("Labels", labels.join(","))
        .with("Name", &content.name)
        .with("Size", size(version.size))
        .with("UpdatedAt", format_time_ago(content.meta.updated_at.0, now_ms))
        .with("Version", number.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::samples;
    use expect_test::expect;

    #[test]
    fn secrets_and_configs_have_dockers_columns_and_their_version() {
        let listed = |kind, options: &ListOptions| {
            let contents =
                vec![samples::sample_content(kind, "key.2"), samples::sample_content(kind, "key.1")];
            render(kind, contents, options, samples::NOW_MS).expect("it renders")
        };
        expect![[r"
            ID              NAME      DRIVER    CREATED         UPDATED         VERSION
            0000000000005   key.1               3 minutes ago   3 minutes ago   2
            0000000000005   key.2               3 minutes ago   3 minutes ago   2
        "]]
        .assert_eq(&listed(ContentKind::Secret, &ListOptions::default()));
        expect![[r"
            ID              NAME      CREATED         UPDATED         VERSION
            0000000000005   key.1     3 minutes ago   3 minutes ago   2
            0000000000005   key.2     3 minutes ago   3 minutes ago   2
        "]]
        .assert_eq(&listed(ContentKind::Config, &ListOptions::default()));
        let filters = vec!["name=key.2".parse().expect("a filter")];
        let options =
            ListOptions { filters, format: Some("{{.Name}} {{.Size}}".into()), ..ListOptions::default() };
        assert_eq!(listed(ContentKind::Config, &options), "key.2 10B\n");
    }
}
