//! `rswarm compose ps`, `rswarm compose logs -f web`, `rswarm compose exec web sh`

mod cp;
mod images;
pub mod lifecycle;
mod port;
mod pull;
mod run;
mod running;
pub mod selection;
mod top;

use crate::Context;
use crate::run::one_off::warn_about_new_files;
use crate::service::logs::LogOptions;
use crate::service::ps::{self, PsOptions};
use crate::service::wait::WaitOptions;
use crate::stack::build::ComposeBuild;
use crate::stack::edits::EditSource;
use crate::stack::file_flags::FileFlags;
use crate::stack::project_options::ProjectOptions;
use crate::stack::ps::print_logs;
use crate::stack::{cron_jobs, short_names};
use crate::task::exec::{ExecOptions, StreamOptions};
use anyhow::Result;
use rswarm_control::model::Task;
use std::io::IsTerminal as _;

/// Manage the Compose project in this directory (also `compose up`, `down`, `restart`, `config` and `ls`)
#[derive(Debug, clap::Args)]
pub struct Compose {
    #[command(flatten)]
    project: ProjectOptions,
    #[command(flatten)]
    source: FileFlags,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    Build(ComposeBuild),
    Pull(pull::ComposePull),
    // Here `-p` publishes a port, so the inherited option keeps only its long form.
    #[command(arg = ProjectOptions::long_name_option())]
    Run(Box<run::ComposeRun>),
    #[command(flatten)]
    Lifecycle(lifecycle::LifecycleCommand),
    #[command(flatten)]
    Tasks(TasksCommand),
}

#[derive(Debug, clap::Subcommand)]
enum TasksCommand {
    /// List the tasks of the project
    Ps {
        /// Services [default: all]
        #[arg(value_name = "SERVICE")]
        services: Vec<String>,
        /// Include stopped tasks
        #[arg(short, long)]
        all: bool,
        /// Only display the names of the services that have matching tasks
        #[arg(long = "services")]
        names: bool,
        #[command(flatten)]
        options: PsOptions,
    },
    /// Fetch the logs of the project's tasks
    Logs {
        /// Services [default: all]
        #[arg(value_name = "SERVICE")]
        services: Vec<String>,
        #[command(flatten)]
        options: LogOptions,
    },
    /// Run a command in a service's task, interactively and with a TTY if available
    Exec {
        /// Do not allocate a pseudo-TTY
        #[arg(short = 'T', long, alias = "no-TTY")]
        no_tty: bool,
        /// Accepted for compatibility (this is the default)
        #[arg(short, long, hide = true)]
        interactive: bool,
        /// Accepted for compatibility (this is the default)
        #[arg(short, long, hide = true)]
        tty: bool,
        /// Slot of the task [default: the first running task]
        #[arg(long, value_name = "SLOT")]
        index: Option<u32>,
        #[command(flatten)]
        options: ExecOptions,
        /// Service
        service: String,
        /// Command and its arguments
        #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true, value_name = "COMMAND")]
        command: Vec<String>,
    },
    Cp(cp::ComposeCp),
    Top(top::ComposeTop),
    Port(port::ComposePort),
    Images(images::ComposeImages),
}

impl Compose {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let command = match self.command {
            Command::Build(build) => return build.run(cx, &self.project, &self.source).await,
            Command::Run(run) => return run.run(cx, &self.project, &self.source).await,
            Command::Pull(pull) => return pull.run(cx, &self.project, &self.source).await,
            Command::Lifecycle(command) => return command.run(cx, &self.project, &self.source).await,
            Command::Tasks(command) => command,
        };
        let project = self.project.name(cx, &self.source)?;
        let mut client = cx.client().await?;
        match command {
            TasksCommand::Ps { services, all, names, options } => {
                options.validate_filters()?;
                let set = short_names::select(&mut client, &project, &services).await?;
                let mut listed = cron_jobs::tasks(&mut client, &set).await?;
                listed
                    .tasks
                    .retain(|task| all || !Task::try_from(task.clone()).is_ok_and(|task| !task.is_live()));
                if !names {
                    return ps::print(cx, &mut client, listed, options.with_ingress_ports()).await;
                }
                let tasks: Vec<Task> = rswarm_client::decode_all(listed.tasks)?;
                let prefix = format!("{project}_");
                let cron_job =
                    |task: &Task| set.cron_jobs.iter().find(|it| it.runs.contains(&task.service_name));
                let names: std::collections::BTreeSet<&String> = tasks
                    .iter()
                    .map(|task| cron_job(task).map_or(&task.service_name, |it| &it.name))
                    .collect();
                let lines =
                    names.into_iter().map(|name| format!("{}\n", name.strip_prefix(&prefix).unwrap_or(name)));
                cx.print(&lines.collect::<String>())
            }
            TasksCommand::Cp(cp) => cp.run(cx, &mut client, &project).await,
            TasksCommand::Top(top) => top.run(cx, &mut client, &project).await,
            TasksCommand::Port(port) => port.run(cx, &mut client, &project).await,
            TasksCommand::Images(images) => images.run(cx, &mut client, &project).await,
            TasksCommand::Logs { services, options } => {
                print_logs(cx, &short_names::select(&mut client, &project, &services).await?, &options).await
            }
            TasksCommand::Exec { no_tty, index, options, service, command, .. } => {
                let service = short_names::services(&mut client, &project, &[service]).await?.concat();
                let task = match index {
                    Some(slot) => format!("{service}.{slot}"),
                    None => short_names::first_running_task(&mut client, &service).await?,
                };
                let tty = !no_tty && std::io::stdin().is_terminal() && std::io::stdout().is_terminal();
                let deployed = selection::fetch_services(&mut client, &[service]).await.unwrap_or_default();
                let edits =
                    EditSource { project: &self.project, files: &self.source, wait: &WaitOptions::default() };
                for service in &deployed {
                    edits.warn_about_uncopied(cx, &mut client, service).await?;
                }
                let start = std::time::Instant::now();
                options
                    .run(cx, &mut client, &task, command, StreamOptions { interactive: true, tty })
                    .await?;
                for service in deployed {
                    warn_about_new_files(cx, &mut client, &service.spec.task, start).await?;
                }
                Ok(())
            }
        }
    }
}
