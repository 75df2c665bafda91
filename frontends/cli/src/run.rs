//! `rswarm run -it alpine sh`: runs a standalone container on any node of the cluster.

pub mod job;
pub mod one_off;
pub mod volumes;

use super::context::Context;
use super::failure::Failure;
use super::service::create::SpecOptions;
use super::service::flags::{ModeArg, main_container};
use super::stack::short_names::expand_name;
use super::task::attach::KeySequence;
use anyhow::Result;
use clap::Arg;
use clap::builder::{EnumValueParser, TypedValueParser as _};
use job::{DEFAULT_DETACH_KEYS, Session};
use rswarm_control::model::{Mode, Mount, RestartCondition, ServiceSpec};
use rswarm_deploy::stack::one_off::{OneOff, check_support};
use rswarm_formats::short;
use std::sync::Arc;
use std::time::Duration;
use volumes::VolumeArg;

/// Run a container to completion and show its output
///
/// The container runs on any node with enough capacity, as a single-task job that is removed when it exits. The command
/// exits with the container's exit code.
#[derive(Debug, clap::Args)]
#[command(mut_args(reject_service_options))]
pub struct Run {
    /// Use this service's image, variables, secrets, networks and volumes, and omit IMAGE; implies --interactive, and
    /// --tty on a terminal
    #[arg(long, value_name = "SERVICE")]
    from: Option<String>,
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
    #[arg(long, value_name = "KEYS", default_value = DEFAULT_DETACH_KEYS)]
    detach_keys: KeySequence,
    /// Mount a volume or a host directory; Docker's short form of --mount
    #[arg(short, long = "volume", value_name = "[SOURCE:]TARGET[:ro]", hide = true)]
    volumes: Vec<VolumeArg>,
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
        let session = Session {
            is_detached: self.detach,
            forwards_signals: self.sig_proxy,
            detach_keys: self.detach_keys,
        };

        if let Some(service) = self.from {
            if !self.what.image().is_empty() {
                let failure = Failure::usage_error("--from cannot be combined with an image");
                return Err(failure
                    .with_help("write `rswarm run [OPTIONS] --from SERVICE [COMMAND]`")
                    .into());
            }
            let mut client = cx.client().await?;
            check_support(&mut client).await?;
            let service = expand_name(cx, &mut client, &service).await?;
            let mut job = OneOff::from_service(&mut client, &service).await?;
            override_service(&mut job, self.what)?;
            let volumes = self.volumes.into_iter().map(|volume| volume.into_mount(cx));
            let mounts = [volumes.collect::<Result<_, _>>()?, self.tmpfs].concat();
            one_off::add_mounts(&mut client, &mut job, mounts).await?;
            return one_off::run(cx, &mut client, job, networks, session).await;
        }

        let mut spec = into_standalone_job(self.what.into_spec()?);
        let mut client = cx.client().await?;
        volumes::add_to_job(cx, &mut client, &mut spec, self.volumes).await?;
        main_container(Arc::make_mut(&mut spec.task)).mounts.extend(self.tmpfs);
        let created = job::create(cx, &mut client, &mut spec, networks, &session).await?;
        job::follow(cx, &mut client, &spec, created, session).await
    }
}

/// Applies the options of `run --from`. As in Compose, `--entrypoint` also discards the service's arguments.
fn override_service(job: &mut OneOff, options: SpecOptions) -> Result<()> {
    let container = one_off::container(job);
    container.tty = one_off::has_terminal();
    container.options.stdin = true;
    let entrypoint = container.command.clone();
    let args = std::mem::take(&mut container.args);

    options.apply(&mut job.spec)?;
    let container = one_off::container(job);
    if container.args.is_empty() && container.command == entrypoint {
        container.args = args;
    }
    Ok(())
}

/// Makes the spec a job of one task that runs once.
fn into_standalone_job(mut spec: ServiceSpec) -> ServiceSpec {
    spec.mode = Mode::ReplicatedJob { completions: 1, max_concurrent: 0, deadline: Duration::ZERO };
    let task = Arc::make_mut(&mut spec.task);
    task.restart.condition = RestartCondition::None;
    main_container(task).options.standalone = true;
    spec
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
        let mut spec = into_standalone_job(run.what.into_spec().expect("it makes sense"));
        Session::new(run.detach).prepare(&mut spec);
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
