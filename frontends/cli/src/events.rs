//! `rswarm events --since 10m -f`

use super::context::{Color, Context};
use super::output::units::{format_rfc3339, now_ms, parse_time_ms};
use crate::output::{Filter, Struct, Value, filter, inspect};
use crate::{Failure, IntoMessage, pb};
use anyhow::{Context as _, Result};
use std::io::Write as _;

/// Show cluster events for services, nodes, networks, secrets, configs, tasks, containers, cron jobs and backups
#[derive(Debug, clap::Args)]
pub struct Events {
    /// Show events since a timestamp or a relative time such as 10m
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Show events until this time
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Filter by type, event, service, node, network, secret, config, container, task, cron, backup, sync or scope (repeatable)
    #[arg(long = "filter", value_name = "KEY=VALUE")]
    filters: Vec<Filter>,
    /// `json`, or a template such as '{{json .}}'
    #[arg(long, value_name = "FORMAT")]
    format: Option<String>,
    /// Keep streaming new events
    #[arg(short, long)]
    follow: bool,
    /// Additional filters, because Docker's -f means --filter rather than --follow
    #[arg(value_name = "KEY=VALUE", hide = true)]
    more: Vec<Filter>,
}

const FILTER_KEYS: [&str; 13] = [
    "type",
    "event",
    "service",
    "node",
    "network",
    "secret",
    "config",
    "container",
    "task",
    "cron",
    "backup",
    "sync",
    "scope",
];

/// The accepted event types: those that rswarm emits (including `swarm`), plus Docker types that it never emits.
const EVENT_TYPES: [&str; 16] = [
    "backup",
    "config",
    "container",
    "cron",
    "network",
    "node",
    "secret",
    "service",
    "swarm",
    "sync",
    "task",
    "builder",
    "daemon",
    "image",
    "plugin",
    "volume",
];

/// Rejects filters that can never match. The mistake would go unnoticed in a command that waits for events.
fn validate_filters(filters: &[Filter]) -> Result<()> {
    filter::validate_keys(filters, &FILTER_KEYS)?;
    filter::validate_values(filters, "type", &EVENT_TYPES)?;
    filter::validate_values(filters, "scope", &["swarm", "local"])
}

impl Events {
    pub async fn run(mut self, cx: &mut Context) -> Result<()> {
        self.filters.append(&mut self.more);
        validate_filters(&self.filters)?;
        let now = now_ms();
        let moment = |text: &Option<String>| {
            let moment = text.as_deref().map(|text| parse_time_ms(text, now)).transpose();
            moment.map(Option::unwrap_or_default).map_err(Failure::usage_error)
        };
        let request = pb::EventsRequest {
            since_ms: moment(&self.since)?,
            until_ms: moment(&self.until)?,
            follow: self.follow,
        };
        let mut client = cx.client().await?;
        let mut stream =
            client.events.events(request).await.into_message().context("cannot read the events")?;
        while let Some(batch) = stream.message().await.into_message()? {
            if batch.forgotten != 0 {
                let text = format!("Note: events up to log entry {} are no longer retained", batch.forgotten);
                writeln!(cx.err, "{}", cx.colorize(Color::Yellow, "Note:", &text))?;
            }
            for event in batch.events.iter().filter(|event| matches(event, &self.filters)) {
                let text = match &self.format {
                    Some(format) => inspect::print(&[event_view(event)], Some(format))?,
                    None => format_event(event),
                };
                cx.print(&text)?;
            }
            cx.out.flush()?;
        }
        Ok(())
    }
}

/// The event's attributes under Docker's names. Tasks use the same names as the containers of a Docker service.
fn docker_attributes(event: &pb::Event) -> Vec<(String, String)> {
    let mut attributes: Vec<(String, String)> =
        event.attributes.iter().map(|attribute| (attribute.name.clone(), attribute.value.clone())).collect();
    let mut add = |name: &str, value: &str| {
        if !value.is_empty() {
            attributes.push((name.to_owned(), value.to_owned()));
        }
    };
    if event.service.is_empty() {
        add("name", &event.name);
    } else {
        add("name", &format!("{}.{}", event.name, event.id));
        add("com.docker.swarm.node.id", &event.node);
        add("com.docker.swarm.service.id", &event.service);
        add("com.docker.swarm.service.name", service_name(event));
        add("com.docker.swarm.task.id", &event.id);
        add("com.docker.swarm.task.name", &format!("{}.{}", event.name, event.id));
    }
    attributes.sort();
    attributes
}

/// The name of the event's service: `web` of `web.1`.
fn service_name(event: &pb::Event) -> &str {
    event.name.rsplit_once('.').map_or(event.name.as_str(), |(name, _)| name)
}

/// Whether an event has the wanted action. As in Docker, `health_status` also matches
/// `health_status: healthy`.
fn action_matches(action: &str, expected: &str) -> bool {
    action == expected || action.split_once(':').is_some_and(|(kind, _)| kind == expected)
}

fn matches(event: &pb::Event, filters: &[Filter]) -> bool {
    let matches_object = |kinds: &[&str], id: &str, name: &str, value: &str| {
        kinds.contains(&event.r#type.as_str()) && (name == value || !id.is_empty() && id.starts_with(value))
    };
    let tasks = ["container", "task"];
    let id = event.id.as_str();
    let name = event.name.as_str();
    filter::matches_any(filters, "type", |kind| event.r#type == kind)
        && filter::matches_any(filters, "event", |action| action_matches(&event.action, action))
        && filter::matches_any(filters, "scope", |scope| scope == "swarm")
        && filter::matches_any(filters, "network", |value| matches_object(&["network"], id, name, value))
        && filter::matches_any(filters, "secret", |value| matches_object(&["secret"], id, name, value))
        && filter::matches_any(filters, "config", |value| matches_object(&["config"], id, name, value))
        && filter::matches_any(filters, "cron", |value| matches_object(&["cron"], "", name, value))
        && filter::matches_any(filters, "sync", |value| matches_object(&["sync"], "", name, value))
        && filter::matches_any(filters, "backup", |value| matches_object(&["backup"], "", name, value))
        && filter::matches_any(filters, "container", |value| matches_object(&["container"], id, name, value))
        && filter::matches_any(filters, "task", |value| matches_object(&tasks, id, name, value))
        && filter::matches_any(filters, "node", |value| {
            matches_object(&["node"], id, name, value) || matches_object(&tasks, &event.node, "", value)
        })
        && filter::matches_any(filters, "service", |value| {
            matches_object(&["service"], id, name, value)
                || matches_object(&tasks, &event.service, service_name(event), value)
        })
}

/// Formats an event as `docker events` does.
fn format_event(event: &pb::Event) -> String {
    let pairs: Vec<String> =
        docker_attributes(event).iter().map(|(name, value)| format!("{name}={value}")).collect();
    let at = format_rfc3339(event.at_ms * 1_000_000);
    let kind = &event.r#type;
    let action = &event.action;
    let id = &event.id;
    format!("{at} {kind} {action} {id} ({})\n", pairs.join(", "))
}

/// The structured form of an event: the fields of a Docker event, plus the Raft log index.
fn event_view(event: &pb::Event) -> Value {
    let attributes = docker_attributes(event);
    let image = attributes.iter().find(|(name, _)| name == "image").map(|(_, image)| image.clone());
    let attribute_values = attributes.into_iter().map(|(name, value)| (name, value.into())).collect();
    let view = Struct::new("event");
    let view = match event.r#type.as_str() {
        "container" => view
            .with("status", event.action.as_str())
            .with("id", event.id.as_str())
            .with("from", image.unwrap_or_default()),
        // Define the container-only fields as empty, because a `--format` template may use them for any event.
        _ => view.with_nonempty("status", "").with_nonempty("id", "").with_nonempty("from", ""),
    };
    view.with("Type", event.r#type.as_str())
        .with("Action", event.action.as_str())
        .with(
            "Actor",
            Struct::new("actor")
                .with("ID", event.id.as_str())
                .with("Attributes", Value::Map(attribute_values)),
        )
        .with("scope", "swarm")
        .with("time", event.at_ms / 1000)
        .with("timeNano", event.at_ms * 1_000_000)
        .with("Index", event.index)
        .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event() -> pb::Event {
        let attribute =
            |name: &str, value: &str| pb::event::Attribute { name: name.into(), value: value.into() };
        pb::Event {
            index: 17,
            at_ms: 1_795_216_027_500,
            r#type: "container".into(),
            action: "die".into(),
            id: "00000000000t1".into(),
            name: "web.1".into(),
            service: "00000000000s1".into(),
            node: "00000000000n1".into(),
            attributes: vec![attribute("exitCode", "1"), attribute("image", "rswarm/demo:1")],
        }
    }

    #[test]
    fn filters_that_cannot_match_are_rejected() {
        let validate_filters = |text: &str| validate_filters(&[text.parse().expect(text)]);
        for possible in ["type=service", "type=swarm", "type=image", "scope=swarm", "service=web"] {
            validate_filters(possible).expect(possible);
        }
        for impossible in ["type=servcie", "scope=world", "kind=service"] {
            validate_filters(impossible).expect_err(impossible);
        }
    }

    #[test]
    fn an_event_has_dockers_keys() {
        let json = event_view(&event()).to_json();
        for part in [
            r#""Type":"container","Action":"die","Actor":{"ID":"00000000000t1","Attributes":{"#,
            r#""from":"rswarm/demo:1""#,
            r#""exitCode":"1""#,
            r#""com.docker.swarm.service.name":"web""#,
            r#""scope":"swarm","time":1795216027,"timeNano":1795216027500000000"#,
        ] {
            assert!(json.contains(part), "{part} is not in {json}");
        }
        let text = format_event(&event());
        assert!(text.contains(" container die 00000000000t1 (") && text.ends_with(")\n"), "{text}");
    }

    #[test]
    fn templates_name_the_fields_as_dockers_do() {
        let format =
            r#"{{.Status}} {{.ID}} {{.From}} {{.Scope}} {{.Time}} {{index .Actor.Attributes "exitCode"}}"#;
        let filled =
            |event: &pb::Event| inspect::print(&[event_view(event)], Some(format)).expect("it is a template");
        assert_eq!(filled(&event()), "die 00000000000t1 rswarm/demo:1 swarm 1795216027 1\n");
        let service = pb::Event { r#type: "service".into(), ..event() };
        assert_eq!(filled(&service), "   swarm 1795216027 1\n");
        assert!(!event_view(&service).to_json().contains("status"));
    }

    #[test]
    fn an_event_must_match_one_filter_of_every_key() {
        let holds = |texts: &[&str]| {
            let filters: Vec<Filter> = texts.iter().map(|text| text.parse().expect(text)).collect();
            matches(&event(), &filters)
        };
        assert!(holds(&["type=service", "type=container"]));
        assert!(holds(&[
            "service=web",
            "event=die",
            "node=00000000000n1",
            "container=web.1",
            "task=00000000000t"
        ]));
        assert!(holds(&["scope=swarm"]) && holds(&[]));
        let kind = "config".into();
        let name = "nginx.conf".into();
        let nowhere = String::new();
        let config = pb::Event { r#type: kind, name, service: nowhere, ..event() };
        let of_config = |text: &str| matches(&config, &[text.parse().expect(text)]);
        assert!(
            of_config("type=config") && of_config("config=nginx.conf") && !of_config("secret=nginx.conf")
        );
        for no in ["service=db", "event=start", "node=n2", "network=web", "type=task", "scope=local"] {
            assert!(!holds(&[no]), "{no}");
        }
    }
}
