//! `docker container inspect`.

use super::list::health_name;
use super::ports::Ports;
use super::view::{Command, ContainerView as _, View};
use super::{Container, Containers};
use crate::{Api, Call, Failure, Reply, pb};
use rswarm_formats::docker::Keys as _;
use rswarm_formats::docker::value::Value;
use rswarm_formats::short::format_rfc3339;
use rswarm_proto::v1::Health;
use rswarm_proto::v1::container::State;
use serde_json::{Map, Value as Json, json};

/// The zero time, which Docker reports for unset timestamps.
const ZERO_TIME: &str = "0001-01-01T00:00:00Z";

pub(crate) async fn inspect(api: &Api, call: &Call, name: &str) -> Result<Reply, Failure> {
    let mut client = api.client();
    let request =
        pb::ListContainersRequest { sizes: call.query_flag("size"), health_logs: true, ..Default::default() };
    let containers = Containers::request(&mut client, request).await?;
    // `docker inspect TASK` tries containers first, and must fall through to the task. But the default hostname is the
    // task ID, and tools such as Portainer's agent use it to look up their own container.
    let container = match api.own_task.as_deref() {
        Some(own) if own.starts_with(name) => containers.find(name)?,
        _ => containers.find_by(name, |container| vec![container.id.clone()])?,
    };
    let images = Containers::images(&mut client, &[container]).await;
    let view = View { containers: &containers, images: &images };
    Ok(Reply::json(&view.with_sizes(container, view.inspect_json(container))))
}

impl View<'_> {
    fn inspect_json(&self, container: &Container) -> Json {
        let image = self.image(container);
        let command = container.command(image);
        let argv = [command.entrypoint.clone(), command.args.clone()].concat();
        json!({
            "Id": container.id,
            "Created": format_rfc3339(container.created_at_ms().saturating_mul(1_000_000)),
            "Path": argv.first(),
            "Args": argv.get(1..).unwrap_or_default(),
            "State": state(container),
            "Image": image.map_or("", |image| image.id.as_str()),
            "Name": format!("/{}", container.name()),
            "RestartCount": container.restarts(),
            "Driver": "overlay2",
            "Platform": "linux",
            "ExecIDs": null,
            "HostConfig": host_config(container),
            "Mounts": self.mounts(container),
            "Config": self.config(container, command),
            "NetworkSettings": {
                "Ports": Ports::from_container(container, image).inspect_json(),
                "Networks": self.networks(container),
            },
        })
    }

    fn config(&self, container: &Container, command: Command) -> Json {
        let spec = container.spec();
        let from_image = |key: &str| self.image(container).and_then(|image| image.config[key].as_str());
        let default = container.state.task.get(..12).unwrap_or(&container.state.task);
        let hostname = spec.and_then(|spec| spec.hostname.as_deref()).unwrap_or(default);
        let mut config = json!({
            "Hostname": hostname,
            "Domainname": spec.map_or("", |spec| spec.options.domainname.as_str()),
            "User": spec.and_then(|spec| spec.user.as_deref()).or(from_image("User")).unwrap_or_default(),
            "Tty": spec.is_some_and(|spec| spec.tty),
            "OpenStdin": spec.is_some_and(|spec| spec.options.stdin),
            "AttachStdin": false,
            "AttachStdout": false,
            "AttachStderr": false,
            "StdinOnce": false,
            "Env": self.env(container),
            "Entrypoint": command.entrypoint,
            "Cmd": command.args,
            "Image": spec.map(|spec| spec.pinned_image()).unwrap_or_default(),
            "WorkingDir": spec.and_then(|spec| spec.workdir.as_deref()).or(from_image("WorkingDir")).unwrap_or_default(),
            "Labels": container.labels(&self.containers.node),
            "ExposedPorts": Ports::with_exposed(container, self.image(container)).names(),
        });
        if let Some(check) = self.health_check(container) {
            config["Healthcheck"] = check;
        }
        config
    }

    /// The image's health check, overridden by the settings of the spec.
    fn health_check(&self, container: &Container) -> Option<Json> {
        let from_image = self.image(container).and_then(|image| image.config["Healthcheck"].as_object());
        let mut check = from_image.cloned().unwrap_or_default();
        let spec_json = container.spec().map(|spec| Value::from(spec.health.keys()).to_json());
        check.extend(
            spec_json
                .and_then(|spec_json| serde_json::from_str::<Map<_, _>>(&spec_json).ok())
                .unwrap_or_default(),
        );
        check.contains_key("Test").then(|| check.into())
    }
}

fn state(container: &Container) -> Json {
    let state = &container.state;
    let time = |at_ns: u64| if at_ns == 0 { ZERO_TIME.to_owned() } else { format_rfc3339(at_ns) };
    let mut rendered = json!({
        "Status": container.status_name(),
        "Running": container.is_running_or_paused(),
        "Paused": state.state() == State::Paused,
        "Restarting": container.state.status.as_ref().is_some_and(|it| it.state() == crate::pb::ContainerState::Restarting),
        "OOMKilled": state.oom_killed,
        "Dead": false,
        "Pid": state.pid,
        "ExitCode": state.exit_code,
        "Error": state.error,
        "StartedAt": time(state.started_at_ns),
        "FinishedAt": time(state.finished_at_ns),
    });
    if !matches!(state.health(), Health::Unspecified | Health::Unchecked) {
        let pb::HealthLog { results, failing_streak } = state.health_log.clone().unwrap_or_default();
        let result = |result: &pb::health_log::Result| {
            let [start, end] =
                [result.started_at_ms, result.finished_at_ms].map(|at| time(at.saturating_mul(1_000_000)));
            json!({ "Start": start, "End": end, "ExitCode": u8::from(!result.healthy), "Output": result.output })
        };
        let log: Vec<Json> = results.iter().map(result).collect();
        rendered["Health"] =
            json!({ "Status": health_name(state.health()), "FailingStreak": failing_streak, "Log": log });
    }
    rendered
}

fn host_config(container: &Container) -> Json {
    let limits = container.task.as_ref().map(|task| task.spec.resources.limits).unwrap_or_default();
    let mut rendered = json!({
        "NetworkMode": container.network_mode(),
        "PortBindings": {},
        "RestartPolicy": { "Name": "", "MaximumRetryCount": 0 },
        "AutoRemove": false,
        "Privileged": false,
        "Memory": limits.memory_bytes,
        "NanoCpus": limits.nano_cpus,
    });
    if let Some(spec) = container.spec() {
        let log = &spec.options.log;
        let driver = log.name.as_deref().unwrap_or("local");
        rendered["LogConfig"] = json!({ "Type": driver, "Config": log.options });
        rendered["ReadonlyRootfs"] = json!(spec.read_only);
        rendered["Privileged"] = json!(spec.options.privileged);
        for (key, is_shared) in [("PidMode", spec.options.host_pid), ("IpcMode", spec.options.host_ipc)] {
            if is_shared {
                rendered[key] = json!("host");
            }
        }
        rendered["Init"] = json!(spec.init);
        rendered["CapAdd"] = json!(spec.options.cap_add);
        rendered["CapDrop"] = json!(spec.options.cap_drop);
        rendered["OomScoreAdj"] = json!(spec.options.oom_score_adj);
    }
    rendered
}
