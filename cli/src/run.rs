//! `rswarm run -it alpine sh`: runs a standalone container on any node of the cluster.

use super::context::{Color, Context};
use super::failure::{ExitStatus, Failure, IntoMessage, SilentExit, failure_from_status, format_error};
use super::service::create::{self, SpecOptions};
use super::service::flags::{ModeArg, main_container};
use super::service::wait;
use super::task::attach::{Attach, KeySequence, SessionEnd};
use anyhow::Result;
use clap::Arg;
use clap::builder::{EnumValueParser, TypedValueParser as _};
use rswarm_client::Client;
use rswarm_control::model::{Mode, Mount, RestartCondition, ServiceSpec};
use rswarm_formats::short;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::service_progress::State;
use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

/// Run a container to completion and show its output
///
/// The container runs on any node with enough capacity, as a single-task job that is removed when it exits. The command
/// exits with the container's exit code.
#[derive(Debug, clap::Args)]
#[command(mut_args(reject_service_options))]
pub struct Run {
    /// Run the container in the background and print its ID
    #[arg(short, long)]
    detach: bool,
    /// Remove the container when it exits (always the case without --detach)
    #[arg(long, conflicts_with = "detach", hide = true)]
    rm: bool,
    /// Accepted for compatibility: pull output is never printed
    #[arg(short, long, hide = true)]
    quiet: bool,
    /// Forward signals to the container
    #[arg(long, num_args = 0..=1, default_value = "true", default_missing_value = "true", require_equals = true,
          action = clap::ArgAction::Set, hide = true)]
    sig_proxy: bool,
    /// Key sequence for detaching from the container (requires a terminal on standard input)
    #[arg(long, value_name = "KEYS", default_value = "ctrl-p,ctrl-q")]
    detach_keys: KeySequence,
    /// Mount a volume or a host directory; Docker's short form of --mount
    #[arg(short, long = "volume", value_name = "[SOURCE:]TARGET[:ro]", value_parser = short::parse_volume,
          hide = true)]
    volumes: Vec<Mount>,
    /// Mount a tmpfs; Docker's short form of --mount
    #[arg(long, value_name = "TARGET[:size=BYTES]", value_parser = short::parse_tmpfs, hide = true)]
    tmpfs: Vec<Mount>,
    #[command(flatten)]
    what: SpecOptions,
}

/// Adds the `docker run` names of service options as aliases.
fn with_docker_aliases(arg: Arg) -> Arg {
    match arg.get_long() {
        Some("dns-option") => arg.alias("dns-opt"),
        Some("group") => arg.alias("group-add"),
        Some("host") => arg.alias("add-host"),
        Some("limit-cpu") => arg.alias("cpus"),
        Some("limit-memory") => arg.alias("memory").short_alias('m'),
        Some("limit-pids") => arg.alias("pids-limit"),
        Some("network") => arg.alias("net"),
        Some("reserve-memory") => arg.alias("memory-reservation"),
        _ => arg,
    }
}

/// Hides and rejects the `service create` options that control replicas and task replacement.
fn reject_service_options(arg: Arg) -> Arg {
    const SERVICES_ONLY_ERROR: &str = "this option only applies to services; see `rswarm service create`";
    const SERVICE_OPTION_PREFIXES: [&str; 3] = ["update_", "rollback_", "restart_"];
    const SERVICE_ONLY_OPTIONS: [&str; 5] =
        ["replicas", "max_concurrent", "job_deadline", "on_node_loss", "endpoint_mode"];
    let arg = with_docker_aliases(arg);
    let id = arg.get_id().as_str();
    if id == "mode" {
        let default_value =
            |mode| if mode == ModeArg::Replicated { Ok(mode) } else { Err(SERVICES_ONLY_ERROR) };
        return arg.hide(true).value_parser(EnumValueParser::<ModeArg>::new().try_map(default_value));
    }
    if !SERVICE_OPTION_PREFIXES.iter().any(|group| id.starts_with(group))
        && !SERVICE_ONLY_OPTIONS.contains(&id)
    {
        return arg;
    }
    arg.hide(true).value_parser(|_: &str| Err::<String, _>(SERVICES_ONLY_ERROR))
}

impl Run {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let networks = self.what.networks().to_vec();
        let mut spec = into_standalone_job(self.what.into_spec()?, !self.detach);
        main_container(Arc::make_mut(&mut spec.task))
            .mounts
            .extend(self.volumes.into_iter().chain(self.tmpfs));
        let (name, stdin) = (spec.name.clone(), spec.task.containers.iter().any(|c| c.options.stdin));
        let mut client = cx.client().await?;
        let request = create::build_request(&mut client, spec, networks).await?;
        let created = create::create_service(cx, &mut client, &name, request).await?;
        if self.detach {
            writeln!(cx.out, "{}", created.id)?;
            return Ok(());
        }
        let outcome = match wait_for_start(cx, &mut client, &created).await {
            Ok(task) => {
                match Attach::for_task(task, stdin, self.sig_proxy, self.detach_keys).listen(cx).await {
                    // The attach stream broke. Do not remove the job, which may be halfway through work such as a
                    // migration.
                    Err(error) if !error.is::<SilentExit>() && !error.is::<std::io::Error>() => {
                        let failure = Failure::general(format!("`{name}` may still be running: {error:#}"));
                        let help = format!(
                            "follow it with `rswarm logs -f {name}`, and remove it with `rswarm service rm {name}`"
                        );
                        return Err(failure.with_help(help).into());
                    }
                    outcome => outcome,
                }
            }
            Err(error) => Err(error),
        };
        if matches!(outcome, Ok(SessionEnd::Detached)) {
            return Ok(());
        }
        let request = pb::RemoveServiceRequest { service: created.id, ..Default::default() };
        let removal = client.control.remove_service(request).await;
        if let Err(status) = removal {
            let error =
                anyhow::Error::new(failure_from_status(&status)).context(format!("cannot remove `{name}`"));
            cx.err.write_all(format_error(&error).as_bytes())?;
        }
        outcome.map(drop)
    }
}

/// Makes the spec a job of one task that runs once.
fn into_standalone_job(mut spec: ServiceSpec, is_attached: bool) -> ServiceSpec {
    spec.mode = Mode::ReplicatedJob { completions: 1, max_concurrent: 0, deadline: Duration::ZERO };
    let task = Arc::make_mut(&mut spec.task);
    task.restart.condition = RestartCondition::None;
    let runtime_options = &mut main_container(task).options;
    (runtime_options.standalone, runtime_options.awaits_listener) = (true, is_attached);
    spec
}

/// Waits until the task runs, and returns its id.
async fn wait_for_start(
    cx: &mut Context,
    client: &mut Client,
    created: &pb::CreateServiceResponse,
) -> Result<String> {
    let (service, version) = (created.id.clone(), created.version);
    let request = pb::WatchServiceRequest { service, version, ..Default::default() };
    let mut stream = client.control.watch_service(request).await.into_message()?;
    let mut progress = cx.new_progress();
    let last = loop {
        let message = tokio::select! {
            message = stream.message() => message.into_message()?,
            _ = tokio::signal::ctrl_c() => {
                progress.clear(&mut cx.err)?;
                return Err(SilentExit(ExitStatus::Interrupted as u8).into());
            }
        };
        let Some(message) = message else { break pb::ServiceProgress::default() };
        if let Some(task) = message.tasks.iter().find(|task| task.observed.starts_with("running")) {
            progress.clear(&mut cx.err)?;
            return Ok(task.task_id.clone());
        }
        if !matches!(message.state(), State::Unspecified | State::Converging | State::Running) {
            break message;
        }
        if cx.is_terminal {
            progress.redraw(&mut cx.err, message.tasks.iter().map(wait::task_line).collect())?;
        }
    };
    progress.clear(&mut cx.err)?;
    let reason = if last.message.is_empty() { "reason unknown" } else { &last.message };
    let failure = Failure::general(format!("the container did not run: {reason}"));
    // Exit with the task's code, which follows shell conventions: 126 if the command is not executable, 127 if it is
    // not found.
    let request = pb::ListTasksRequest { tasks: vec![last.failing_task_id], ..Default::default() };
    let tasks = client.tasks(request).await.map(|response| response.tasks).unwrap_or_default();
    let code = tasks.first().and_then(|task| task.status.as_ref()?.exit_code);
    match code.and_then(|code| u8::try_from(code).ok()) {
        Some(code @ 1..) => {
            let text = cx.colorize(Color::Red, "Error:", &format_error(&failure.into()));
            cx.err.write_all(text.as_bytes())?;
            Err(SilentExit(code).into())
        }
        _ => Err(failure.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parser::arguments;

    fn parsed(message: &[&str]) -> Result<Run, clap::Error> {
        arguments(["run"].iter().chain(message))
    }

    #[test]
    fn a_container_is_run_once_as_in_docker() {
        let run = parsed(&["--rm", "-it", "-e", "A=1", "--network", "back", "alpine", "sh", "-c", "exit 3"]);
        let run = run.expect("it parses");
        assert_eq!(run.what.networks().len(), 1);
        let spec = into_standalone_job(run.what.into_spec().expect("it makes sense"), true);
        assert_eq!(spec.mode.name(), "replicated-job");
        assert_eq!(spec.task.restart.condition, RestartCondition::None);
        let container = &spec.task.containers[0];
        assert_eq!(container.args, ["sh", "-c", "exit 3"]);
        let runtime_options = &container.options;
        assert!(
            container.tty
                && runtime_options.stdin
                && runtime_options.standalone
                && runtime_options.awaits_listener
        );
    }

    #[test]
    fn options_have_dockers_names_too() {
        let message = [
            "-m",
            "64m",
            "--cpus=1.5",
            "--net",
            "back",
            "--add-host",
            "db:10.0.0.1",
            "--group-add=9",
            "--dns-opt",
            "ndots:1",
            "-q",
            "--sig-proxy=false",
            "-v=/srv:/srv:z",
            "--tmpfs=/run",
            "i",
        ];
        let run = parsed(&message).expect("it parses");
        assert_eq!((run.what.networks().len(), run.sig_proxy), (1, false));
        assert_eq!((run.volumes.len(), run.tmpfs.len()), (1, 1));
        let limits = run.what.into_spec().expect("it makes sense").task.resources.limits;
        assert_eq!((limits.nano_cpus, limits.memory_bytes), (1_500_000_000, 64 << 20));
    }

    #[test]
    fn options_for_services_are_rejected() {
        for message in [
            &["--replicas", "2", "i"][..],
            &["--restart-condition=any", "i"],
            &["--update-delay", "1s", "i"],
            &["--mode", "global", "i"],
            &["--rm", "-d", "i"],
        ] {
            parsed(message).expect_err("it has no meaning here");
        }
        let error = parsed(&["--replicas", "2", "i"]).expect_err("one container").to_string();
        assert!(
            error.contains("this option only applies to services; see `rswarm service create`"),
            "{error}"
        );
    }
}
