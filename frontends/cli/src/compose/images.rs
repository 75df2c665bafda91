//! `rswarm compose images`

use crate::output::{table, units};
use crate::stack::{cron_jobs, short_names};
use crate::view::image::{id, repository_and_tag};
use crate::{Client, Context, Failure, IntoMessage, pb};
use anyhow::Result;
use rswarm_client::decode_all;
use rswarm_control::model::Task;
use std::collections::{BTreeMap, BTreeSet};

/// List the images of the project's tasks; IDs and sizes are known for the images on this node
#[derive(Debug, clap::Args)]
pub struct ComposeImages {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// Output format
    #[arg(long, value_enum, default_value = "table")]
    format: Format,
    /// Only display IDs
    #[arg(short, long)]
    quiet: bool,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Format {
    Table,
    Json,
}

/// The image of one container.
struct Row {
    task: String,
    node: String,
    repository: String,
    tag: String,
    digest: Option<String>,
    /// `None` if the node that the client is connected to does not have the image.
    image: Option<pb::Image>,
}

impl ComposeImages {
    pub async fn run(self, cx: &mut Context, client: &mut Client, project: &str) -> Result<()> {
        let set = short_names::select(client, project, &self.services).await?;
        let rows = fetch_rows(client, &set).await?;
        let text = match self.format {
            _ if self.quiet => render_ids(&rows)?,
            Format::Table => render_table(&rows),
            Format::Json => render_json(&rows),
        };
        cx.print(&text)
    }
}

async fn fetch_rows(client: &mut Client, set: &pb::SetSummary) -> Result<Vec<Row>> {
    let listed = cron_jobs::tasks(client, set).await?;
    let tasks: Vec<Task> = decode_all(listed.tasks)?;

    let mut images = BTreeMap::new();
    let mut rows = Vec::new();
    for task in current_tasks(&tasks) {
        let node = task.node.and_then(|node| listed.node_names.get(&node.to_string()));
        for container in &task.spec.containers {
            let reference = container.pinned_image();
            if !images.contains_key(&reference) {
                images.insert(reference.clone(), find_local_image(client, &reference).await?);
            }
            let (repository, tag) = repository_and_tag(&container.image);
            let is_bare_name = repository == container.image;
            rows.push(Row {
                task: task.name(),
                node: node.cloned().unwrap_or_default(),
                repository: repository.to_owned(),
                tag: if is_bare_name { "latest" } else { tag }.to_owned(),
                digest: reference.split_once('@').map(|(_, digest)| digest.to_owned()),
                image: images[&reference].clone(),
            });
        }
    }
    Ok(rows)
}

/// The newest task of each slot that has been given a node. As in Compose, it may have stopped.
fn current_tasks(tasks: &[Task]) -> Vec<&Task> {
    let mut newest = BTreeMap::new();
    for task in tasks.iter().filter(|task| task.node.is_some()) {
        let known = newest.entry((&task.service_name, task.slot)).or_insert(task);
        if task.meta.number > known.meta.number {
            *known = task;
        }
    }
    newest.into_values().collect()
}

async fn find_local_image(client: &mut Client, reference: &str) -> Result<Option<pb::Image>> {
    let request = pb::InspectImagesRequest { names: vec![reference.to_owned()] };
    match client.local.inspect_images(request).await {
        // The daemon reports a missing image with this code.
        Err(status) if status.code() == tonic::Code::FailedPrecondition => Ok(None),
        response => Ok(response.into_message()?.images.pop().and_then(|details| details.image)),
    }
}

/// Fails if an ID is unknown, because a script could not tell that the list is incomplete.
fn render_ids(rows: &[Row]) -> Result<String, Failure> {
    let mut lines = BTreeSet::new();
    for row in rows {
        let Some(image) = &row.image else {
            let message =
                format!("the image ID of {} is unknown, because this node lacks the image", row.task);
            let help = format!("connect to {}, or use `--format json`, which has the digests", row.node);
            return Err(Failure::general(message).with_help(help));
        };
        lines.insert(format!("{}\n", image.id.trim_start_matches("sha256:")));
    }
    Ok(lines.into_iter().collect())
}

fn render_table(rows: &[Row]) -> String {
    let mut text = String::from("CONTAINER\tREPOSITORY\tTAG\tIMAGE ID\tSIZE\tNODE\n");
    for Row { task, node, repository, tag, image, .. } in rows {
        let id = image.as_ref().map_or("N/A", |image| id(image, false));
        let size = image.as_ref().map_or_else(|| "N/A".to_owned(), |image| units::size(image.size_bytes));
        text += &format!("{task}\t{repository}\t{tag}\t{id}\t{size}\t{node}\n");
    }
    table::align_columns(&text)
}

/// One array, as Compose prints it.
fn render_json(rows: &[Row]) -> String {
    let to_json = |row: &Row| {
        serde_json::json!({
            "ID": row.image.as_ref().map(|image| &image.id),
            "ContainerName": row.task,
            "Repository": row.repository,
            "Tag": row.tag,
            "Digest": row.digest,
            "Size": row.image.as_ref().map(|image| image.size_bytes),
            "Node": row.node,
        })
    };
    format!("{}\n", rows.iter().map(to_json).collect::<serde_json::Value>())
}
