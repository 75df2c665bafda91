//! `rswarm image ls`

use crate::output::{Filter, ListFormat, ListOptions, Struct, Value, filter, glob, units};
use crate::view::image::{id, repository_and_tag};
use crate::{Context, IntoMessage, pb};
use anyhow::Result;

/// List the images on this node
#[derive(Debug, clap::Args)]
pub struct Ls {
    #[command(flatten)]
    options: ListOptions,
    /// Do not truncate IDs
    #[arg(long)]
    no_trunc: bool,
    /// Show digests
    #[arg(long, hide = true)]
    digests: bool,
    /// Accepted for compatibility; there are no intermediate images
    #[arg(short, long, hide = true)]
    all: bool,
    /// Image name pattern, as in the `reference` filter
    #[arg(hide = true, value_parser = parse_reference_filter)]
    name: Option<Filter>,
}

/// Parses a glob pattern for image names.
fn parse_reference_filter(pattern: &str) -> Result<Filter, String> {
    format!("reference={pattern}").parse()
}

pub const LISTING: ListFormat = ListFormat {
    columns: &[
        ("Repository", "REPOSITORY"),
        ("Tag", "TAG"),
        ("Digest", "DIGEST"),
        ("ID", "IMAGE ID"),
        ("CreatedSince", "CREATED"),
        ("CreatedAt", "CREATED AT"),
        ("Size", "SIZE"),
    ],
    table: "{{.Repository}}\t{{.Tag}}\t{{.ID}}\t{{.CreatedSince}}\t{{.Size}}",
    raw_template: "repository: {{.Repository}}\ntag: {{.Tag}}\nimage_id: {{.ID}}\ncreated_at: {{.CreatedAt}}\n\
          virtual_size: {{.Size}}\n",
};

/// The table that `--digests` prints.
const DIGESTS_TEMPLATE: &str =
    "table {{.Repository}}\t{{.Tag}}\t{{.Digest}}\t{{.ID}}\t{{.CreatedSince}}\t{{.Size}}";

impl Ls {
    pub async fn run(mut self, cx: &mut Context) -> Result<()> {
        self.options.filters.extend(self.name);
        if self.digests && !self.options.quiet {
            self.options.format.get_or_insert_with(|| DIGESTS_TEMPLATE.into());
        }
        filter::validate_keys(&self.options.filters, &["reference", "dangling"])?;
        filter::validate_bool(&self.options.filters, "dangling")?;
        let images =
            cx.client().await?.local.list_images(pb::ListImagesRequest {}).await.into_message()?.images;
        cx.print(&render(&images, self.no_trunc, units::now_ms(), &self.options)?)
    }
}

fn render(images: &[pb::Image], no_trunc: bool, now_ms: u64, options: &ListOptions) -> Result<String> {
    let mut rows = Vec::new();
    for image in images {
        let nameless = [String::from("<none>")];
        let references = if image.references.is_empty() { &nameless[..] } else { &image.references };
        for reference in references {
            let (repository, tag) = repository_and_tag(reference);
            let matches_name =
                |pattern: &str| glob::matches(pattern, reference) || glob::matches(pattern, repository);
            let dangling = |value: &str| filter::is_true(value) == image.references.is_empty();
            if filter::matches_any(&options.filters, "reference", matches_name)
                && filter::matches_any(&options.filters, "dangling", dangling)
            {
                rows.push((repository.to_owned(), tag.to_owned(), image));
            }
        }
    }
    rows.sort_by(|a, b| (&a.0, &a.1).cmp(&(&b.0, &b.1)));
    let mut rows: Vec<Struct> = rows.iter().map(|row| self::table_row(row, no_trunc, now_ms)).collect();
    if options.quiet {
        rows.dedup_by(|a, b| a.get("ID") == b.get("ID"));
    }
    LISTING.print(&rows, "ID", options)
}

fn table_row((repository, tag, image): &(String, String, &pb::Image), no_trunc: bool, now_ms: u64) -> Struct {
    let since = match image.created_at_ms {
        0 => "N/A".into(),
        at => units::format_time_ago(at, now_ms),
    };
    Struct::new("image")
        .with("CreatedAt", Value::time_ms(image.created_at_ms))
        .with("CreatedSince", since)
        .with("Digest", if image.digest.is_empty() { "<none>" } else { &image.digest })
        .with("ID", id(image, no_trunc))
        .with("Repository", repository)
        .with("Size", units::size(image.size_bytes))
        .with("Tag", tag)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::samples::NOW_MS;
    use expect_test::expect;

    #[test]
    fn an_image_is_listed_under_each_of_its_names() {
        let image = |id: &str, references: &[&str]| pb::Image {
            id: format!("sha256:{id:0<64}"),
            references: references.iter().map(ToString::to_string).collect(),
            created_at_ms: NOW_MS - 86_400_000 * 3,
            size_bytes: 6_500_000,
            digest: String::new(),
        };
        let images = [image("abcd", &["rswarm/demo:latest", "localhost:5000/demo:2"]), image("ef", &[])];
        expect![[r"
            REPOSITORY            TAG       IMAGE ID       CREATED      SIZE
            <none>                <none>    ef0000000000   3 days ago   6.5MB
            localhost:5000/demo   2         abcd00000000   3 days ago   6.5MB
            rswarm/demo           latest    abcd00000000   3 days ago   6.5MB
        "]]
        .assert_eq(&render(&images, false, NOW_MS, &ListOptions::default()).expect("it renders"));
        let quiet = ListOptions { quiet: true, ..ListOptions::default() };
        assert_eq!(
            render(&images, false, NOW_MS, &quiet).expect("it renders"),
            "ef0000000000\nabcd00000000\n"
        );
        for (filter, count) in [
            ("reference=rswarm/*:latest", 1),
            ("reference=*/demo", 2),
            ("reference=demo*", 0),
            ("dangling=1", 1),
        ] {
            let filters = vec![filter.parse().expect("a filter")];
            let options = ListOptions { format: Some("{{.ID}}".into()), filters, ..ListOptions::default() };
            let text = render(&images, false, NOW_MS, &options).expect("it renders");
            assert_eq!(text.lines().count(), count, "{filter}");
        }
    }
}
