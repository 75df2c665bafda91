//! `rswarm commit web.1 web:debug`

use crate::build::pinned_reference;
use crate::stack::short_names;
use crate::{Context, Failure, pb};
use anyhow::Result;
use rswarm_proto::v1::task_action_request::What;
use std::io::Write as _;

/// Save a running task's files as an image on its node, without volumes and secrets
#[derive(Debug, clap::Args)]
pub struct Commit {
    /// Task name (such as `web.1`), ID or ID prefix
    task: String,
    /// Name of the new image
    #[arg(value_name = "NAME[:TAG]")]
    name: Option<String>,
    /// Author of the image
    #[arg(short, long)]
    author: Option<String>,
    /// Comment for the image's history
    #[arg(short, long)]
    message: Option<String>,
    /// Apply a Dockerfile instruction, such as 'ENV DEBUG=1' (repeatable)
    #[arg(short, long = "change", value_name = "INSTRUCTION")]
    changes: Vec<String>,
    /// Do not pause the task while its files are copied
    #[arg(long)]
    no_pause: bool,
    /// With `false`, the same as --no-pause
    #[arg(short, long, hide = true, conflicts_with = "no_pause")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pause: Option<bool>,
}

impl Commit {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut client = cx.client().await?;
        let task = short_names::expand_to_task(cx, &mut client, &self.task).await?;
        let commit = Some(pb::CommitOptions {
            tag: self.name.unwrap_or_default(),
            author: self.author.unwrap_or_default(),
            message: self.message.unwrap_or_default(),
            changes: self.changes,
            no_pause: self.no_pause || self.pause == Some(false),
        });
        let request = pb::TaskActionRequest { task, what: What::Commit.into(), commit, ..Default::default() };
        let response = super::send(&mut client, request).await?;
        let image = response.image.ok_or_else(|| {
            Failure::general("a daemon is too old to commit tasks")
                .with_help("upgrade the managers and the task's node")
        })?;
        writeln!(cx.err, "Saved the image on node {}", response.node_name)?;
        Ok(writeln!(cx.out, "{}", pinned_reference(&image))?)
    }
}
