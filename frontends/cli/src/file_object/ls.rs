//! `rswarm secret ls`

use crate::Context;
use crate::output::units::{format_time_ago, size};
use crate::output::{ListFormat, ListOptions, Struct, filter, natural_cmp};
use anyhow::Result;
use rswarm_control::model::{FileObject, FileObjectKind};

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
    pub async fn run(mut self, kind: FileObjectKind, cx: &mut Context) -> Result<()> {
        filter::validate_keys(&self.options.filters, &["id", "label", "name"])?;
        let found = super::list(&mut cx.client().await?, kind, &[], false).await?;
        let file_objects = found.into_iter().map(|(file_object, _)| file_object).collect();
        self.options.age = cx.response_age();
        let now_ms = cx.cluster_now_ms().await;
        cx.print(&render(kind, file_objects, &self.options, now_ms)?)
    }
}

fn render(
    kind: FileObjectKind,
    mut file_objects: Vec<FileObject>,
    options: &ListOptions,
    now_ms: u64,
) -> Result<String> {
    let filters = &options.filters;
    file_objects.retain(|file_object| {
        filter::matches_any(filters, "id", |id| file_object.id.to_string().starts_with(id))
            && filter::matches_any(filters, "name", |name| file_object.name.starts_with(name))
            && filter::labels(filters, "label", &file_object.labels)
    });
    file_objects.sort_by(|a, b| natural_cmp(&a.name, &b.name));
    let rows: Vec<Struct> = file_objects.iter().map(|file_object| table_row(file_object, now_ms)).collect();
    let listing = if kind == FileObjectKind::Secret { SECRET_LISTING } else { CONFIG_LISTING };
    listing.print(&rows, "ID", options)
}

fn table_row(file_object: &FileObject, now_ms: u64) -> Struct {
    let labels: Vec<String> =
        file_object.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    let (number, version) = file_object.current_version();
    let row = Struct::new(file_object.kind.word())
        .with("CreatedAt", format_time_ago(file_object.meta.created_at.0, now_ms));
    let row = if file_object.kind == FileObjectKind::Secret { row.with("Driver", "") } else { row };
    row.with("ID", file_object.id.to_string())
        .with("Labels", labels.join(","))
        .with("Name", &file_object.name)
        .with("Size", size(version.size))
        .with("UpdatedAt", format_time_ago(file_object.meta.updated_at.0, now_ms))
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
            let file_objects =
                vec![samples::sample_file_object(kind, "key.2"), samples::sample_file_object(kind, "key.1")];
            render(kind, file_objects, options, samples::NOW_MS).expect("it renders")
        };
        expect![[r"
            ID              NAME      DRIVER    CREATED         UPDATED         VERSION
            0000000000005   key.1               3 minutes ago   3 minutes ago   2
            0000000000005   key.2               3 minutes ago   3 minutes ago   2
        "]]
        .assert_eq(&listed(FileObjectKind::Secret, &ListOptions::default()));
        expect![[r"
            ID              NAME      CREATED         UPDATED         VERSION
            0000000000005   key.1     3 minutes ago   3 minutes ago   2
            0000000000005   key.2     3 minutes ago   3 minutes ago   2
        "]]
        .assert_eq(&listed(FileObjectKind::Config, &ListOptions::default()));
        let filters = vec!["name=key.2".parse().expect("a filter")];
        let options =
            ListOptions { filters, format: Some("{{.Name}} {{.Size}}".into()), ..ListOptions::default() };
        assert_eq!(listed(FileObjectKind::Config, &options), "key.2 10B\n");
    }
}
