//! `rswarm ps`: lists this node's containers in Docker's format. `rswarm node ps` lists their tasks in more detail.

use crate::output::{ListFormat, ListOptions, Struct, Value, filter, units};
use crate::service::ls::without_digest;
use crate::service::ps::{HostPorts, fetch_host_ports};
use crate::stack::short_names::{NamedContainer, named_containers};
use crate::{Context, pb};
use anyhow::Result;
use rswarm_client::decode_all;
use rswarm_control::model::{Labels, Observed, Task};
use rswarm_control::rules::health::health_text;
use rswarm_formats::docker::container::{NameFilter, swarm_labels};
use std::time::Duration;

/// List the containers on this node
#[derive(Debug, clap::Args)]
pub struct Ps {
    #[command(flatten)]
    list: ListOptions,
    /// Show all containers, including stopped and not yet started ones
    #[arg(short, long)]
    all: bool,
    /// Do not truncate commands
    #[arg(long)]
    no_trunc: bool,
    /// The containers that the filter `name` also finds by their `container_name`.
    #[arg(skip)]
    named: Vec<NamedContainer>,
}

pub const LISTING: ListFormat = ListFormat {
    columns: &[
        ("ID", "CONTAINER ID"),
        ("Image", "IMAGE"),
        ("Command", "COMMAND"),
        ("CreatedAt", "CREATED AT"),
        ("RunningFor", "CREATED"),
        ("State", "STATE"),
        ("Status", "STATUS"),
        ("Ports", "PORTS"),
        ("Names", "NAMES"),
        ("Labels", "LABELS"),
    ],
    table: "{{.ID}}\t{{.Image}}\t{{.Command}}\t{{.RunningFor}}\t{{.Status}}\t{{.Ports}}\t{{.Names}}",
    raw_template: "container_id: {{.ID}}\nimage: {{.Image}}\ncommand: {{.Command}}\ncreated_at: {{.CreatedAt}}\n\
          state: {{.State}}\nstatus: {{.Status}}\nnames: {{.Names}}\nports: {{.Ports}}\n",
};

/// The default length at which commands are truncated, in characters.
const MAX_COMMAND_CHARS: usize = 20;

impl Ps {
    pub async fn run(mut self, cx: &mut Context) -> Result<()> {
        let filters = &self.list.filters;
        filter::validate_keys(filters, &["id", "name", "label", "ancestor", "status", "health"])?;
        // Accept all of Docker's states in the filter, although only the first three are ever listed.
        let states = ["created", "running", "exited", "paused", "restarting", "removing", "dead"];
        filter::validate_values(filters, "status", &states)?;
        filter::validate_values(filters, "health", &["starting", "healthy", "unhealthy", "none"])?;
        if filter::values(filters, "name").next().is_some() {
            self.named = named_containers();
        }
        let mut client = cx.client().await?;
        let nodes = vec![client.resolve_node_name("self").await?];
        let tasks = client.tasks(pb::ListTasksRequest { nodes, ..Default::default() }).await?.tasks;
        let tasks: Vec<Task> = decode_all(tasks)?;
        let ports = fetch_host_ports(&mut client, &tasks).await?;
        self.list.age = cx.response_age();
        let now_ms = cx.cluster_now_ms().await;
        cx.print(&self.render(tasks, &ports, now_ms)?)
    }

    fn render(&self, mut tasks: Vec<Task>, ports: &HostPorts, now_ms: u64) -> Result<String> {
        let filters = &self.list.filters;
        let show_all = self.all || filter::values(filters, "status").next().is_some();
        let names =
            NameFilter::new(filter::values(filters, "name")).map_err(crate::failure::Failure::usage_error)?;
        tasks.retain(|task| {
            let container = task.spec.containers.first();
            (show_all || state(task) == "running")
                && filter::matches_any(filters, "id", |id| task.id.to_string().starts_with(id))
                && self.names_of(task).iter().any(|name| names.matches_container(name))
                && filter::matches_any(filters, "status", |value| state(task).eq_ignore_ascii_case(value))
                && filter::matches_any(filters, "health", |value| {
                    health_status(task).eq_ignore_ascii_case(value)
                })
                && container.is_some_and(|container| {
                    let image = without_digest(&container.image);
                    filter::labels(filters, "label", &labels(task))
                        && filter::matches_any(filters, "ancestor", |value| {
                            image == value || image.rsplit_once(':').is_some_and(|(name, _)| name == value)
                        })
                })
        });
        tasks.sort_by_key(|task| std::cmp::Reverse(task.meta.number));
        let rows: Vec<Struct> = tasks.iter().map(|task| self.table_row(task, ports, now_ms)).collect();
        LISTING.print(&rows, "ID", &self.list)
    }

    fn names_of(&self, task: &Task) -> Vec<String> {
        let named = self.named.iter().filter(|container| container.service == task.service_name);
        let mut names = vec![task.name(), format!("{}.{}", task.name(), task.id)];
        names.extend(named.map(|container| container.name.clone()));
        names
    }

    fn table_row(&self, task: &Task, ports: &HostPorts, now_ms: u64) -> Struct {
        let container = task.spec.containers.first();
        let labels: Vec<String> = labels(task).iter().map(|(key, value)| format!("{key}={value}")).collect();
        let ports = ports.get(&task.service).filter(|_| state(task) == "running");
        Struct::new("container")
            .with("Command", container.map(|container| self.command(&container.command, &container.args)))
            .with("CreatedAt", Value::time_ms(task.meta.created_at.0))
            .with("ID", task.id.to_string())
            .with("Image", container.map_or("", |container| without_digest(&container.image)))
            .with("Labels", labels.join(","))
            .with("Names", task.name())
            .with("Ports", ports.cloned().unwrap_or_default())
            .with("RunningFor", units::format_time_ago(task.meta.created_at.0, now_ms))
            .with("State", state(task))
            .with("Status", status(task, now_ms))
    }

    /// The quoted command, if the service sets one. Only the task's node knows the image's default command.
    fn command(&self, entrypoint: &[String], args: &[String]) -> String {
        let command = [entrypoint, args].concat().join(" ");
        match command.chars().count() {
            0 => String::new(),
            count if self.no_trunc || count <= MAX_COMMAND_CHARS => format!("\"{command}\""),
            _ => format!("\"{}…\"", command.chars().take(MAX_COMMAND_CHARS - 1).collect::<String>()),
        }
    }
}

/// The spec's labels, plus those that Docker scripts use to find a service's containers.
fn labels(task: &Task) -> Labels {
    let container = task.spec.containers.first();
    let mut labels = container.map(|container| container.labels.clone()).unwrap_or_default();
    let node = task.node.map(|node| node.to_string()).unwrap_or_default();
    labels.extend(swarm_labels(&node, &task.service.to_string(), &task.name(), &task.id.to_string()));
    labels
}

/// The state as Docker names it.
fn state(task: &Task) -> &'static str {
    match task.observed {
        Observed::Starting | Observed::Running => "running",
        observed if observed.is_terminal() => "exited",
        _ => "created",
    }
}

/// The health status as Docker names it.
fn health_status(task: &Task) -> &'static str {
    match health_text(task) {
        Some("(health: starting)") => "starting",
        Some("(unhealthy)") => "unhealthy",
        Some(_) => "healthy",
        None => "none",
    }
}

/// The state and its age: `Up 3 minutes (healthy)`, `Exited (1) 2 hours ago`.
fn status(task: &Task, now_ms: u64) -> String {
    let since = task.status.at.0;
    match state(task) {
        "running" => {
            let uptime = units::humanize_duration(Duration::from_millis(now_ms.saturating_sub(since)));
            let health = health_text(task).map(|text| format!(" {text}")).unwrap_or_default();
            format!("Up {uptime}{health}{}", task.container_summary())
        }
        "exited" => {
            let code = task.status.exit_code.map(|code| format!(" ({code})")).unwrap_or_default();
            format!("Exited{code} {}", units::format_time_ago(since, now_ms))
        }
        _ => "Created".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parser::arguments;
    use crate::view::samples;
    use expect_test::expect;
    use rswarm_control::model::Desired;

    fn printed(argv: &[&str]) -> String {
        let mut failed = samples::sample_task(11, 1, Some(1), Desired::Shutdown, Observed::Failed);
        failed.status.exit_code = Some(3);
        let running = samples::sample_task(12, 1, Some(1), Desired::Running, Observed::Running);
        let ports = HostPorts::from([(running.service, "*:8080->80/tcp".into())]);
        let ps: Ps = arguments(["ps"].iter().chain(argv)).expect("it parses");
        ps.render(vec![failed, running], &ports, samples::NOW_MS).expect("it renders")
    }

    #[test]
    fn containers_are_listed_as_docker_does() {
        expect![[r#"
            CONTAINER ID    IMAGE           COMMAND   CREATED         STATUS         PORTS            NAMES
            000000000000c   rswarm/demo:1   "serve"   3 minutes ago   Up 3 minutes   *:8080->80/tcp   web.1
        "#]]
        .assert_eq(&printed(&[]));
        expect![[r#"
            CONTAINER ID    IMAGE           COMMAND   CREATED         STATUS                     PORTS            NAMES
            000000000000c   rswarm/demo:1   "serve"   3 minutes ago   Up 3 minutes               *:8080->80/tcp   web.1
            000000000000b   rswarm/demo:1   "serve"   3 minutes ago   Exited (3) 3 minutes ago                    web.1
        "#]]
        .assert_eq(&printed(&["-a"]));
    }

    #[test]
    fn scripts_find_the_id_of_a_running_container() {
        assert_eq!(printed(&["-q", "-f", "name=web"]), "000000000000c\n");
        assert_eq!(printed(&["-qf", "ancestor=rswarm/demo", "--filter=status=exited"]), "000000000000b\n");
        assert_eq!(printed(&["--format", "{{.Names}} {{.State}}"]), "web.1 running\n");
        for filter in ["name=^eb", "name=db", "label=com.docker.swarm.service.name=db"] {
            assert_eq!(printed(&["-q", "--filter", filter]), "", "{filter}");
        }
        for filter in ["name=^web", "name=web.1$", "label=com.docker.swarm.service.name=web"] {
            assert_eq!(printed(&["-q", "--filter", filter]), "000000000000c\n", "{filter}");
        }
    }
}
