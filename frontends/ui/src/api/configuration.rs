//! Groups the commonly used settings of a service for its detail screen. The daemon has already masked the values that
//! the user may not read.

use super::document::{Cell, Detail, code, link_by_name, text};
use super::kinds::Kind;
use rswarm_cli::for_ui::format_mount;
use rswarm_cli::output::units::{format_cpus, format_duration, format_memory};
use rswarm_control::model::{FileObjectKind, Service, TaskSpec};
use rswarm_formats::named::Named as _;
use rswarm_proto::v1 as pb;
use serde_json::json;

impl Detail {
    pub(super) fn add_service_settings(&mut self, service: &Service, networks: &[pb::Network]) {
        let task = &service.spec.task;
        let update = &service.spec.update;
        self.add_task_settings(task);
        let networks = networks.iter().filter(|it| task.networks.iter().any(|id| id.to_string() == it.id));
        let networks = networks.map(|it| ("Network", link_by_name(Kind::Network, &it.name)));
        let addresses = service.endpoint.vips.values().map(|it| ("Virtual IP", code(it.to_string())));
        let ports = service.endpoint.ports.iter().map(|it| {
            (
                "Published port",
                code(format!("{}:{}/{} ({})", it.published, it.target, it.protocol, it.mode.name())),
            )
        });
        self.add_settings("Networking", networks.chain(addresses).chain(ports));
        let policy = [
            ("Order", text(update.order.name())),
            ("Parallelism", text(update.parallelism.to_string())),
            ("Delay", text(format_duration(update.delay))),
            ("On failure", text(update.failure_action.name())),
            ("Restart condition", text(task.restart.condition.name())),
            (
                "Autoscaling",
                text(service.autoscale.as_ref().map(|it| it.policy.to_string()).unwrap_or_default()),
            ),
        ];
        self.add_settings("Updates and restarts", policy);
        self.add_settings(
            "Labels",
            service.spec.labels.iter().map(|(key, value)| (key.as_str(), value_cell(value))),
        );
    }

    pub(super) fn add_task_settings(&mut self, task: &TaskSpec) {
        for container in &task.containers {
            let suffix =
                if task.containers.len() > 1 { format!(" ({})", container.name) } else { String::new() };
            let process = [
                ("Image", code(container.pinned_image())),
                ("Command", code(container.command.join(" "))),
                ("Arguments", code(container.args.join(" "))),
                ("User", code(container.user.as_deref().unwrap_or_default())),
                ("Working directory", code(container.workdir.as_deref().unwrap_or_default())),
            ];
            self.add_settings(&format!("Container{suffix}"), process);
            self.add_settings(
                &format!("Environment{suffix}"),
                container.env.iter().map(|it| (it.name.as_str(), value_cell(&it.value))),
            );
            let files = container.options.file_references().map(|(kind, file)| match kind {
                FileObjectKind::Secret => ("Secret", link_by_name(Kind::Secret, &file.name)),
                _ => ("Config", link_by_name(Kind::Config, &file.name)),
            });
            let mounts = container.mounts.iter().map(|it| ("Mount", code(format_mount(it))));
            self.add_settings(&format!("Mounts and secrets{suffix}"), mounts.chain(files));
        }
        let amount =
            |value, format: fn(u64) -> String| text(if value == 0 { "none".into() } else { format(value) });
        let reserved = task.resources.reservations;
        let limits = task.resources.limits;
        let resources = [
            ("CPUs reserved", amount(reserved.nano_cpus, format_cpus)),
            ("CPU limit", amount(limits.nano_cpus, format_cpus)),
            ("Memory reserved", amount(reserved.memory_bytes, format_memory)),
            ("Memory limit", amount(limits.memory_bytes, format_memory)),
        ];
        self.add_settings("Resources", resources);
        let constraints = task.placement.constraints.iter().map(|it| ("Constraint", code(it.to_string())));
        let preferences = task.placement.preferences.iter().map(|it| ("Preference", code(it.to_string())));
        self.add_settings("Placement", constraints.chain(preferences));
    }

    fn add_settings<'a>(&mut self, title: &str, settings: impl IntoIterator<Item = (&'a str, Cell)>) {
        let settings = Vec::from_iter(settings.into_iter().filter(|(_, cell)| !cell.text.is_empty()));
        if !settings.is_empty() {
            self.sections.push(json!({ "title": title, "tab": "config", "facts": settings }));
        }
    }
}

fn value_cell(value: &str) -> Cell {
    if value.is_empty() { text("(empty)") } else { code(value) }
}
