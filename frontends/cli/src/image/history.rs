//! `rswarm image history nginx:1.27`

use crate::output::{ListFormat, ListOptions, Struct, Value, units};
use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use rswarm_formats::short::parse_time_ms;
use serde::Deserialize;

/// Show the history of an image, newest step first
#[derive(Debug, clap::Args)]
pub struct History {
    /// Image name or ID
    #[arg(value_name = "IMAGE")]
    image: String,
    /// Only display IDs
    #[arg(short, long)]
    quiet: bool,
    /// `table`, `table TEMPLATE`, `json`, or a template such as '{{.CreatedBy}}'
    #[arg(long, value_name = "FORMAT")]
    format: Option<String>,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
}

pub const LISTING: ListFormat = ListFormat {
    columns: &[
        ("ID", "IMAGE"),
        ("CreatedSince", "CREATED"),
        ("CreatedAt", "CREATED AT"),
        ("CreatedBy", "CREATED BY"),
        ("Size", "SIZE"),
        ("Comment", "COMMENT"),
    ],
    table: "{{.ID}}\t{{.CreatedSince}}\t{{.CreatedBy}}\t{{.Size}}\t{{.Comment}}",
    raw_template: "id: {{.ID}}\ncreated_at: {{.CreatedAt}}\ncreated_by: {{.CreatedBy}}\nsize: {{.Size}}\n",
};

/// The maximum length of a build step in the table, in characters. Longer steps are truncated.
const STEP_CHARS_MAX: usize = 45;

#[derive(Deserialize)]
struct ImageConfig {
    #[serde(default)]
    history: Vec<HistoryEntry>,
}

#[derive(Deserialize)]
#[serde(default)]
#[derive(Default)]
struct HistoryEntry {
    created: Option<String>,
    created_by: String,
    comment: String,
    empty_layer: bool,
}

impl History {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let request = pb::InspectImagesRequest { names: vec![self.image] };
        let details = cx.client().await?.local.inspect_images(request).await.into_message()?.images;
        let options = ListOptions { quiet: self.quiet, format: self.format, ..ListOptions::default() };
        for image in &details {
            let rows = table_rows(image, self.no_trunc, units::now_ms())?;
            cx.print(&LISTING.print(&rows, "ID", &options)?)?;
        }
        Ok(())
    }
}

fn table_rows(details: &pb::ImageDetails, no_trunc: bool, now_ms: u64) -> Result<Vec<Struct>> {
    let config: ImageConfig =
        serde_json::from_slice(&details.config).context("the image configuration is corrupt")?;
    let id = details.image.as_ref().map(|image| super::super::view::image::id(image, no_trunc));
    let mut sizes = details.layers.iter().map(|layer| layer.size_bytes);
    // If the image records no history, show one row per layer.
    let steps = if config.history.is_empty() {
        details.layers.iter().map(|_| HistoryEntry::default()).collect()
    } else {
        config.history
    };
    let row = |step: HistoryEntry| {
        let size = if step.empty_layer { 0 } else { sizes.next().unwrap_or(0) };
        let at_ms = step.created.as_deref().and_then(|text| parse_time_ms(text, 0).ok()).unwrap_or(0);
        let created_by = step.created_by.split_whitespace().collect::<Vec<_>>().join(" ");
        let created_by = if no_trunc || created_by.chars().count() <= STEP_CHARS_MAX {
            created_by
        } else {
            created_by.chars().take(STEP_CHARS_MAX - 1).chain(['…']).collect()
        };
        Struct::new("step")
            .with("Comment", step.comment)
            .with("CreatedAt", Value::time_ms(at_ms))
            .with("CreatedBy", created_by)
            .with(
                "CreatedSince",
                if at_ms == 0 { "N/A".into() } else { units::format_time_ago(at_ms, now_ms) },
            )
            .with("ID", "<missing>")
            .with("Size", units::size(size))
    };
    let mut rows: Vec<Struct> = steps.into_iter().map(row).collect();
    rows.reverse();
    // Only the final build step has an image ID; intermediate images are not kept.
    if let (Some(first), Some(id)) = (rows.first_mut(), id) {
        first.set("ID", id);
    }
    Ok(rows)
}
