//! `rswarm compose run --rm web python manage.py shell`

use crate::run::job::Session;
use crate::run::one_off;
use crate::run::volumes::VolumeArg;
use crate::service::endpoint_flags::PublishedPorts;
use crate::service::env_file;
use crate::service::flags::{EnvVarArg, ShellWords, parse_shell_words, set_env};
use crate::service::profile::change_capabilities;
use crate::service::results::format_result;
use crate::stack::deploy::caller;
use crate::stack::file_flags::FileFlags;
use crate::stack::frontend::TerminalFrontend;
use crate::stack::image_flags::ImageFlags;
use crate::stack::project_options::ProjectOptions;
use crate::{Client, Context, Failure, IntoMessage as _, pb};
use anyhow::{Context as _, Result};
use pb::apply_set_response::Done;
use rswarm_control::model::{ContainerSpec, EnvVar, Mount};
use rswarm_deploy::Purpose;
use rswarm_deploy::stack::build::BuildPolicy;
use rswarm_deploy::stack::one_off::OneOff;
use rswarm_deploy::stack::source::ProjectSource;
use rswarm_deploy::stack::{Options, Overrides, Prepared, Scope, prepare};
use rswarm_formats::compose::service_name;
use rswarm_formats::files::set::DeployMode;
use rswarm_formats::short;
use std::io::Write as _;
use std::path::PathBuf;

/// Run a command once, in a new container with a service's image, variables, secrets, networks and volumes
///
/// Dependencies that do not run are started first. The service itself is not changed, and the container gets none of
/// its traffic. The command exits with the container's exit code.
#[derive(Debug, clap::Args)]
pub struct ComposeRun {
    /// Build images first, even if they exist
    #[arg(long)]
    build: bool,
    #[command(flatten)]
    images: ImageFlags,
    /// Do not start or wait for the service's dependencies
    #[arg(long)]
    no_deps: bool,
    /// Remove project objects that are no longer in the files
    #[arg(long)]
    remove_orphans: bool,
    /// Run the container in the background and print its ID
    #[arg(short, long)]
    detach: bool,
    /// Remove the container when it exits (always the case without --detach)
    #[arg(long, conflicts_with = "detach")]
    rm: bool,
    /// Name of the container [default: generated]
    #[arg(long = "name", value_name = "NAME")]
    container_name: Option<String>,
    /// Publish a port on every node
    #[arg(short, long, value_name = "[PUBLISHED:]TARGET[/PROTOCOL]")]
    publish: Vec<PublishedPorts>,
    /// Publish the service's ports, which must be free
    #[arg(short = 'P', long, conflicts_with = "publish")]
    service_ports: bool,
    /// Also answer to the service's names on its networks
    #[arg(long)]
    use_aliases: bool,
    /// Mount a volume, or a path of the contacted node
    #[arg(short, long = "volume", value_name = "[SOURCE:]TARGET[:ro]")]
    volumes: Vec<String>,
    #[command(flatten)]
    process: ProcessFlags,
    /// Service, and a command that replaces its own
    #[arg(required = true, trailing_var_arg = true, num_args = 1.., value_names = ["SERVICE", "COMMAND"])]
    words: Vec<String>,
}

/// The options that override the service's container.
#[derive(Debug, clap::Args)]
struct ProcessFlags {
    /// Override the entrypoint; an empty one runs the command on its own
    #[arg(long, value_name = "COMMAND", value_parser = parse_shell_words)]
    entrypoint: Option<ShellWords>,
    /// Set an environment variable; without a value, it is taken from this shell or `.env`
    #[arg(short, long, value_name = "NAME[=VALUE]")]
    env: Vec<String>,
    /// Read environment variables from a file, one per line
    #[arg(long, value_name = "FILE")]
    env_from_file: Vec<PathBuf>,
    /// Set a container label
    #[arg(short, long = "label", value_name = "KEY[=VALUE]", value_parser = short::parse_label)]
    labels: Vec<(String, String)>,
    /// User and group of the container's process
    #[arg(short, long, value_name = "USER[:GROUP]")]
    user: Option<String>,
    /// Working directory of the container's process
    #[arg(short, long, value_name = "PATH")]
    workdir: Option<String>,
    /// Add a capability
    #[arg(long, value_name = "CAPABILITY")]
    cap_add: Vec<String>,
    /// Drop a capability
    #[arg(long, value_name = "CAPABILITY")]
    cap_drop: Vec<String>,
    /// Forward standard input [default: true]
    #[arg(short, long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    interactive: Option<bool>,
    /// Do not allocate a pseudo-TTY, even on a terminal
    #[arg(short = 'T', long, alias = "no-TTY")]
    no_tty: bool,
    /// Allocate a pseudo-TTY, even without a terminal
    #[arg(short, long, num_args = 0..=1, default_missing_value = "true", require_equals = true, hide = true,
          conflicts_with = "no_tty")]
    tty: Option<bool>,
}

impl ComposeRun {
    pub async fn run(self, cx: &mut Context, project: &ProjectOptions, files: &FileFlags) -> Result<()> {
        let (keys, command) = self.words.split_at(1);
        let (mut source, project) = project.open(cx, files, keys)?;
        source.set_name(&project);
        let variables = self.process.variables(&source)?;
        let mounts = self.mounts(cx, &mut source, &project)?;

        let options = self.deploy_options(cx, service_name(&project, &keys[0]));
        let mut frontend = TerminalFrontend::new(cx, self.images.build_progress());
        let Prepared { declared_set, mut client, one_off: template, .. } =
            prepare(&mut frontend, source, &project, options).await?;
        let template = template.context("the service has left the files during the build")?;
        deploy_prerequisites(cx, &mut client, declared_set)
            .await
            .with_context(|| format!("cannot deploy `{project}`"))?;

        let lacks_entrypoint = template.lacks_entrypoint;
        let ports = if self.service_ports {
            template.service.spec.endpoint.ports.clone()
        } else {
            self.publish.into_iter().flat_map(|PublishedPorts(ports)| ports).collect()
        };
        let mut job = OneOff::from_template(&mut client, &project, template).await?;
        job.spec.endpoint.ports = ports;
        if let Some(name) = self.container_name {
            job.spec.name = name;
        }
        if !self.use_aliases {
            job.spec.endpoint.aliases.clear();
        }
        if self.no_deps {
            job.ignore_dependencies();
        }

        let container = one_off::container(&mut job);
        variables.into_iter().for_each(|variable| set_env(&mut container.env, variable));
        self.process.set_command(container, lacks_entrypoint, command)?;
        self.process.apply(container);
        one_off::add_mounts(&mut client, &mut job, mounts).await?;

        one_off::run(cx, &mut client, job, Vec::new(), Session::new(self.detach)).await
    }

    fn deploy_options(&self, cx: &Context, service: String) -> Options {
        Options {
            mode: DeployMode {
                prune: self.remove_orphans,
                compose_project: Some(Default::default()),
                selected_services: [service.clone()].into(),
                ignores_dependencies: self.no_deps,
                ..DeployMode::default()
            },
            overrides: Overrides {
                pull: self.images.pull_policy(),
                scope: Scope::DependenciesOf(service),
                ..Overrides::default()
            },
            build_policy: if self.build { BuildPolicy::All } else { BuildPolicy::Missing },
            resolve_image: None,
            on_conflict: None,
            with_registry_auth: false,
            abandon_data: false,
            one_shots: None,
            purpose: Purpose::Apply,
            caller: caller(cx),
        }
    }

    /// Parses `--volume`. As in Compose, the key of one of the project's volumes stands for that volume.
    fn mounts(&self, cx: &mut Context, files: &mut ProjectSource, project: &str) -> Result<Vec<Mount>> {
        let mut mounts = Vec::new();
        for text in &self.volumes {
            let invalid = |reason: &str| Failure::usage_error(format!("invalid --volume `{text}`: {reason}"));
            let resolved = match text.split_once(':') {
                Some((source, rest)) => format!("{}:{rest}", volume_name(cx, files, project, source)?),
                None => text.clone(),
            };
            let volume: VolumeArg = resolved.parse().map_err(|reason: String| invalid(&reason))?;
            mounts.push(volume.into_mount(cx)?);
        }
        Ok(mounts)
    }
}

impl ProcessFlags {
    fn variables(&self, source: &ProjectSource) -> Result<Vec<EnvVar>> {
        let mut variables = Vec::new();
        for path in &self.env_from_file {
            variables.extend(env_file::read(path)?.into_iter().filter_map(EnvVarArg::resolve));
        }
        for text in &self.env {
            let pair = text.split_once('=').or_else(|| Some((text, source.variable(text)?)));
            variables
                .extend(pair.map(|(name, value)| EnvVar { name: name.to_owned(), value: value.to_owned() }));
        }
        Ok(variables)
    }

    /// As in Compose, `--entrypoint` also discards the service's command.
    fn set_command(
        &self,
        container: &mut ContainerSpec,
        lacks_entrypoint: bool,
        command: &[String],
    ) -> Result<(), Failure> {
        let (entrypoint, args): (&[String], &[String]) = match &self.entrypoint {
            Some(ShellWords(words)) if !words.is_empty() => (words, command),
            Some(_) if command.is_empty() => {
                return Err(Failure::usage_error("an empty --entrypoint needs a command after the service"));
            }
            Some(_) => (command, &[]),
            None if command.is_empty() => return Ok(()),
            None if lacks_entrypoint => (command, &[]),
            None => (&container.command, command),
        };
        container.command = entrypoint.to_vec();
        container.args = args.to_vec();
        Ok(())
    }

    fn apply(self, container: &mut ContainerSpec) {
        container.labels.extend(self.labels);
        container.user = self.user.or(container.user.take());
        container.workdir = self.workdir.or(container.workdir.take());
        container.tty = self.tty.unwrap_or(!self.no_tty && one_off::has_terminal());
        container.options.stdin = self.interactive.unwrap_or(true);
        change_capabilities(&mut container.options, &self.cap_add, &self.cap_drop);
    }
}

/// The cluster's name for the volume with this key in the files. Any other source stays as it is.
fn volume_name(cx: &mut Context, files: &mut ProjectSource, project: &str, key: &str) -> Result<String> {
    let root = files.load(cx)?.root;
    let Some(volume) = root.get("volumes").and_then(|volumes| volumes.get(key)) else {
        return Ok(key.to_owned());
    };
    let external = volume.get("external").filter(|external| external.text() != Some("false"));
    let name = volume.get("name").or_else(|| external?.get("name")).and_then(|name| name.text());
    Ok(name.or(external.map(|_| key)).map_or_else(|| format!("{project}_{key}"), str::to_owned))
}

/// Deploys the networks, secrets, configs and dependencies that the container lacks. It waits for the latter by itself.
/// Standard output belongs to the container.
async fn deploy_prerequisites(cx: &mut Context, client: &mut Client, set: pb::DeclaredSet) -> Result<()> {
    let networks = client.networks(&[]).await?;
    let has_networks =
        set.networks.iter().all(|wanted| networks.iter().any(|network| network.name == wanted.name));
    if has_networks && set.services.is_empty() && set.file_objects.is_empty() && !set.prune {
        return Ok(());
    }
    let response = client.control.apply_set(set).await.into_message()?;
    cx.print_warnings(&response.warnings)?;
    for object in response.objects.iter().filter(|object| object.done() != Done::Unchanged) {
        writeln!(cx.err, "{}", format_result(object))?;
    }
    Ok(())
}
