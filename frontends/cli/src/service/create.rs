//! `rswarm service create --name web --replicas 3 -p 8080:80 rswarm/demo`

use super::dry_run::DryRun;
use super::endpoint_flags::{NetworkArg, PublishedPorts};
use super::env_file;
use super::file_object_flags::FileObjectOptions;
use super::flags::{CommonOptions, EnvVarArg, ModeArg, main_container, set_env};
use super::health::HealthOptions;
use super::placement::PlacementOptions;
use super::registry_flags::RegistryOptions;
use super::wait;
use crate::{Client, Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use rswarm_control::admission::{apply_job_defaults, generate_name};
use rswarm_control::model::{Allow, Constraint, ContainerSpec, Mount, ServiceSpec};
use rswarm_deploy::anonymous_volumes::warn_about_ephemeral_volumes;
use rswarm_formats::short::{self, mount};
use rswarm_proto::v1::planned_request::What as Planned;
use std::hash::{BuildHasher, RandomState};
use std::io::Write as _;
use std::path::PathBuf;
use std::sync::Arc;

/// Create a service
#[derive(Debug, clap::Args)]
pub struct Create {
    #[command(flatten)]
    what: SpecOptions,
    #[command(flatten)]
    dependencies: super::dependencies::DependsOn,
    #[command(flatten)]
    dry: DryRun,
    #[command(flatten)]
    wait: wait::WaitOptions,
    #[command(flatten)]
    registry: RegistryOptions,
}

/// The options of the service's spec.
#[derive(Debug, clap::Args)]
pub struct SpecOptions {
    /// Image to run
    image: String,
    /// Arguments that override the image's command
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<String>,
    /// Service name [default: generated]
    #[arg(long)]
    name: Option<String>,
    /// Service mode
    #[arg(long, value_enum, default_value = "replicated")]
    mode: ModeArg,
    /// Set an environment variable; without a value, it is taken from this shell
    #[arg(short, long = "env", value_name = "NAME[=VALUE]")]
    env: Vec<EnvVarArg>,
    /// Read environment variables from a file, one per line
    #[arg(long, value_name = "FILE")]
    env_file: Vec<PathBuf>,
    /// Set a service label
    #[arg(short, long = "label", value_name = "KEY[=VALUE]", value_parser = short::parse_label)]
    labels: Vec<(String, String)>,
    /// Set a container label, which is passed to the OCI runtime as an annotation
    #[arg(long = "container-label", value_name = "KEY[=VALUE]", value_parser = short::parse_label)]
    container_labels: Vec<(String, String)>,
    /// Run only on nodes that match, for example node.labels.disk==ssd
    #[arg(long = "constraint", value_name = "KEY==VALUE")]
    constraints: Vec<Constraint>,
    #[command(flatten)]
    rules: PlacementOptions,
    #[command(flatten)]
    lists: super::profile::ListOptions,
    #[command(flatten)]
    file_objects: FileObjectOptions,
    /// Publish a port on every node
    #[arg(short, long = "publish", value_name = "[PUBLISHED:]TARGET[/PROTOCOL]")]
    publish: Vec<PublishedPorts>,
    /// Allow connections only from these services, to one port or to all
    #[arg(long, value_name = "SERVICE[:PORT[/PROTOCOL]]")]
    allow_from: Vec<Allow>,
    /// Add a DNS name: web=80:8080 maps ports; also NAME=headless, NAME=cname:HOST and NAME=none
    #[arg(long, value_name = "NAME=PORTS")]
    endpoint: Vec<rswarm_control::model::NamedEndpoint>,
    #[command(flatten)]
    http: super::http_flags::HttpOptions,
    /// Attach a volume, bind or tmpfs mount
    #[arg(long = "mount", value_name = "type=volume|bind|tmpfs,…", value_parser = mount)]
    mounts: Vec<Mount>,
    /// Attach to a network, optionally with aliases; `host` is the node's network
    #[arg(long = "network", value_name = "NETWORK|name=NETWORK,alias=…")]
    networks: Vec<NetworkArg>,
    #[command(flatten)]
    common: CommonOptions,
    #[command(flatten)]
    health_options: HealthOptions,
    #[command(flatten)]
    pod_options: super::pod_flags::PodOptions,
}

impl Create {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let Self { what, dependencies, dry, wait, registry } = self;
        let networks = what.networks().to_vec();
        let mut spec = what.into_spec()?;
        dependencies.apply(&mut spec);
        let name = spec.name.clone();
        let has_ports = !spec.endpoint.ports.is_empty() || !spec.endpoint.http.is_empty();
        let mut client = cx.client().await?;
        if !dry.is_enabled() {
            registry.store_credentials(cx, &mut client, &spec).await?;
        }
        let mut request = build_request(&mut client, spec, networks).await?;
        request.allow_unresolved_image = registry.no_resolve_image;
        if dry.is_enabled() {
            return dry.print_plan(cx, &mut client, Planned::CreateService(request)).await;
        }
        let created = create_service(cx, &mut client, &name, request).await?;
        wait.print_notes(cx, &created.images)?;
        writeln!(cx.out, "{}", created.id)?;
        cx.out.flush()?;
        wait::wait_for_convergence(cx, &mut client, &name, created.version, &wait).await?;
        warn_about_ephemeral_volumes(cx, &mut client, &[name]).await?;
        if has_ports {
            crate::status::warn_about_ports(cx, &mut client).await?;
        }
        Ok(())
    }
}

/// Builds the request that creates a service attached to `networks`.
pub async fn build_request(
    client: &mut Client,
    mut spec: ServiceSpec,
    networks: Vec<NetworkArg>,
) -> Result<pb::CreateServiceRequest> {
    let names = NetworkArg::network_names(&networks);
    if names.is_none() {
        let joined = NetworkArg::update_networks(client, &networks, &[], &mut spec).await;
        joined.with_context(|| format!("cannot create `{}`", spec.name))?;
    }
    let networks = names.unwrap_or_default();
    Ok(pb::CreateServiceRequest {
        spec: Some((&spec).into()),
        networks,
        author: crate::change_author(),
        allow_unresolved_image: false,
    })
}

/// Creates a service, and prints the manager's warnings.
pub async fn create_service(
    cx: &mut Context,
    client: &mut Client,
    name: &str,
    request: pb::CreateServiceRequest,
) -> Result<pb::CreateServiceResponse> {
    let created = client.control.create_service(request).await.into_message();
    let created = created.with_context(|| format!("cannot create `{name}`"))?;
    cx.print_warnings(&created.warnings)?;
    Ok(created)
}

impl SpecOptions {
    pub fn image(&self) -> &str {
        &self.image
    }

    pub fn networks(&self) -> &[NetworkArg] {
        &self.networks
    }

    /// The spec of the service, without its networks.
    pub fn into_spec(self) -> Result<ServiceSpec> {
        let name = generate_name(RandomState::new().hash_one(std::process::id()));
        let mut spec = ServiceSpec::new(name, 1, ContainerSpec::new(&self.image));
        spec.mode = self.mode.into_mode();
        apply_job_defaults(&mut spec);
        self.apply(&mut spec)?;
        Ok(spec)
    }

    /// Adds everything but the image, the mode and the networks to a spec.
    pub fn apply(self, spec: &mut ServiceSpec) -> Result<()> {
        let task = Arc::make_mut(&mut spec.task);
        let container = main_container(task);
        if !self.args.is_empty() {
            container.args = self.args;
        }
        container.labels.extend(self.container_labels);
        for path in &self.env_file {
            let variables = env_file::read(path)?.into_iter().filter_map(EnvVarArg::resolve);
            variables.for_each(|variable| set_env(&mut container.env, variable));
        }
        for variable in self.env.into_iter().filter_map(EnvVarArg::resolve) {
            set_env(&mut container.env, variable);
        }
        self.health_options.apply(container)?;
        self.lists.apply(&mut container.options);
        self.file_objects.apply(&mut container.options);
        container.mounts.retain(|mount| self.mounts.iter().all(|new| new.target() != mount.target()));
        container.mounts.extend(self.mounts);
        self.pod_options.apply(container)?;
        task.placement.constraints.extend(self.constraints);
        self.rules.apply(task);

        if let Some(name) = self.name {
            spec.name = name;
        }
        spec.labels.extend(self.labels);
        spec.endpoint.ports.extend(self.publish.into_iter().flat_map(|PublishedPorts(ports)| ports));
        spec.endpoint.allow.extend(self.allow_from);
        spec.endpoint.named.extend(self.endpoint);
        self.http.apply(spec);
        Ok(self.common.apply(spec)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parser::arguments;
    use rswarm_control::model::{EnvVar, Mode, RestartCondition, TaskSpec};
    use std::time::Duration;

    fn parse(line: &str) -> Result<SpecOptions, clap::Error> {
        let message = short::split(&format!("create {line}")).expect("closed quotes");
        arguments(message).map(|create: Create| create.what)
    }

    fn spec(line: &str) -> ServiceSpec {
        parse(line).expect("it parses").into_spec().expect("it makes sense")
    }

    #[test]
    fn every_option_reaches_the_spec() {
        let spec = spec(
            "--name=web --replicas=3 -e A=1 --env B=2 -e A=3 -l tier=front --container-label x=y \
             --constraint node.role==worker --limit-cpu 0.5 --limit-memory 64m --reserve-cpu=.25 \
             --reserve-memory=1g -p 8080:80 --allow-from front:80 --allow-from=probe \
             --mount type=tmpfs,target=/tmp --restart-condition on-failure --restart-delay 1m30s \
             --restart-max-attempts 4 --restart-window=1h --stop-grace-period 2s --stop-signal SIGINT \
             -u nobody:nogroup -w /srv --hostname {{.Service.Name}}-{{.Task.Slot}} \
             --entrypoint \"sh -c 'exec x'\" --read-only rswarm/demo:1 serve --flag -v",
        );
        assert_eq!(spec.name, "web");
        assert_eq!(spec.mode.replicas(), Some(3));
        assert_eq!(spec.labels["tier"], "front");
        assert_eq!(spec.endpoint.ports[0].published, Some(8080));
        let allowed: Vec<String> = spec.endpoint.allow.iter().map(ToString::to_string).collect();
        assert_eq!(allowed, ["front:80/tcp", "probe"]);
        let task = &spec.task;
        assert_eq!(task.resources.limits.nano_cpus, 500_000_000);
        assert_eq!(task.resources.limits.memory_bytes, 64 << 20);
        assert_eq!(task.resources.reservations.nano_cpus, 250_000_000);
        assert_eq!(task.resources.reservations.memory_bytes, 1 << 30);
        assert_eq!(task.placement.constraints[0].to_string(), "node.role==worker");
        assert_eq!(task.restart.condition, RestartCondition::OnFailure);
        assert_eq!(task.restart.delay, Duration::from_secs(90));
        assert_eq!(task.restart.max_attempts, Some(4));
        assert_eq!(task.restart.window, Duration::from_secs(3600));
        let container = &task.containers[0];
        let env = |name: &str, value: &str| EnvVar { name: name.into(), value: value.into() };
        assert_eq!(container.env, [env("A", "3"), env("B", "2")]);
        assert_eq!(container.image, "rswarm/demo:1");
        assert_eq!(container.args, ["serve", "--flag", "-v"]);
        assert_eq!(container.command, ["sh", "-c", "exec x"]);
        assert_eq!(container.labels["x"], "y");
        assert_eq!(container.mounts[0].target(), "/tmp");
        assert_eq!(container.stop_grace, Duration::from_secs(2));
        assert_eq!(container.stop_signal.as_deref(), Some("SIGINT"));
        assert_eq!(container.user.as_deref(), Some("nobody:nogroup"));
        assert_eq!(container.workdir.as_deref(), Some("/srv"));
        assert_eq!(container.hostname.as_deref(), Some("{{.Service.Name}}-{{.Task.Slot}}"));
        assert!(container.read_only);
    }

    #[test]
    fn omitted_options_use_the_model_defaults() {
        let spec = spec("--name web rswarm/demo");
        assert_eq!(spec.mode.replicas(), Some(1));
        let task = TaskSpec { containers: vec![ContainerSpec::new("rswarm/demo")], ..TaskSpec::default() };
        assert_eq!(*spec.task, task);
    }

    #[test]
    fn a_global_service_has_no_replica_count() {
        assert_eq!(spec("--mode global rswarm/demo").mode, Mode::Global);
        let parsed = parse("--mode global --replicas 2 rswarm/demo").expect("it parses");
        let error = parsed.into_spec().expect_err("a number");
        assert_eq!(
            error.to_string(),
            "--replicas only applies to replicated services and jobs; this service is global"
        );
    }

    #[test]
    fn jobs_are_tried_again_only_when_they_fail() {
        let job = spec("--mode=replicated-job --replicas=5 --max-concurrent=2 --job-deadline=1h i");
        let deadline = Duration::from_secs(3600);
        assert_eq!(job.mode, Mode::ReplicatedJob { completions: 5, max_concurrent: 2, deadline });
        assert_eq!(job.task.restart.condition, RestartCondition::OnFailure);
        let job = spec("--mode=global-job --restart-condition=none i");
        assert_eq!(job.mode, Mode::GlobalJob { deadline: Duration::ZERO });
        assert_eq!(job.task.restart.condition, RestartCondition::None);
        let job = spec("--mode=global-job --restart-condition=any i");
        assert_eq!(job.task.restart.condition, RestartCondition::Any, "admission rejects it");
        for line in ["--max-concurrent=2 i", "--job-deadline=2s i", "--mode=global-job --replicas=2 i"] {
            parse(line).expect("it parses").into_spec().expect_err("it has no meaning there");
        }
    }

    #[test]
    fn a_generated_name_is_a_dns_label() {
        let name = spec("rswarm/demo").name;
        assert!(
            name.len() < 64
                && name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
        );
    }

    #[test]
    fn variables_come_from_files_too() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(file.path(), "# comment\n\nA=from file\nB=2\n").expect("it is written");
        let spec = spec(&format!("--env-file {} -e A=1 rswarm/demo", file.path().display()));
        let env = &spec.task.containers[0].env;
        assert_eq!((env[0].value.as_str(), env[1].value.as_str()), ("1", "2"));
    }

    #[test]
    fn invalid_values_are_rejected() {
        for line in [
            "--constraint disk==ssd i",
            "--limit-cpu x i",
            "--limit-memory 64q i",
            "--restart-condition sometimes i",
            "--replicas -1 i",
            "--mode everywhere i",
            "",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
