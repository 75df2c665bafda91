//! `rswarm compose top`

use super::running;
use crate::output::table;
use crate::output::units::now_ms;
use crate::stack::short_names;
use crate::task::top::{HEADINGS, fetch_processes, format_process};
use crate::{Client, Context};
use anyhow::{Context as _, Result};

/// List the processes of the project's running tasks
#[derive(Debug, clap::Args)]
pub struct ComposeTop {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

impl ComposeTop {
    pub async fn run(self, cx: &mut Context, client: &mut Client, project: &str) -> Result<()> {
        let set = short_names::select(client, project, &self.services).await?;
        let prefix = format!("{project}_");

        let mut text = format!("SERVICE\t#\t{HEADINGS}\n");
        for task in running::tasks(client, &set).await? {
            let service = task.service_name.strip_prefix(&prefix).unwrap_or(&task.service_name);
            let processes = fetch_processes(client, &task.id.to_string())
                .await
                .with_context(|| format!("cannot list the processes of {}", task.name()))?;
            for process in &processes {
                text += &format!("{service}\t{}\t{}\n", task.slot, format_process(process, now_ms()));
            }
        }
        cx.print(&table::align_columns(&text))
    }
}
