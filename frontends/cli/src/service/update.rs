//! `rswarm service update --image rswarm/demo:2 web`

use super::dry_run::DryRun;
use super::endpoint_flags::{NetworkArg, PublishedPorts, TargetPort, replaces_port};
use super::file_object_flags::FileObjectChanges;
use super::flags::{
    CommonOptions, EnvVarArg, ShellWords, main_container, parse_shell_words, set_env, update_list,
};
use super::health::HealthOptions;
use super::placement::PlacementChanges;
use super::registry_flags::RegistryOptions;
use super::removals::removal_warnings;
use super::rollback_flags::{OneShotFlags, RollbackFlags};
use super::wait;
use crate::{Context, Failure, IntoMessage, pb};
use anyhow::{Context as _, Result};
use rswarm_client::{Client, decode_one};
use rswarm_control::model::{Allow, Constraint, Mount, Service, ServiceSpec, sibling};
use rswarm_formats::short::{self, mount};
use rswarm_proto::v1::planned_request::What;
use std::io::Write as _;
use std::sync::Arc;

/// Update a service, with a rolling replacement of its tasks if needed
#[derive(Debug, clap::Args)]
pub struct Update {
    /// Name, ID or ID prefix
    service: String,
    /// Allow constraints to move tasks away from a host path or device that they use
    #[arg(long)]
    abandon_data: bool,
    /// Replace the tasks even if nothing else changed
    #[arg(long)]
    force: bool,
    /// Stop a running job or migration, instead of waiting for it
    #[arg(long)]
    interrupt: bool,
    /// Roll back to the previous spec, without other changes
    #[arg(long)]
    rollback: bool,
    #[command(flatten)]
    dry: DryRun,
    #[command(flatten)]
    wait: wait::WaitOptions,
    #[command(flatten)]
    registry: RegistryOptions,
    #[command(flatten)]
    changes: SpecChanges,
    #[command(flatten)]
    canary: super::strategy::CanaryOptions,
}

/// The options that change a service's spec.
#[derive(Debug, clap::Args)]
pub struct SpecChanges {
    /// Image to run
    #[arg(long)]
    image: Option<String>,
    /// Arguments that override the image's command, as one string
    #[arg(long, value_name = "ARGS", value_parser = parse_shell_words, allow_hyphen_values = true)]
    args: Option<ShellWords>,
    /// Add or replace an environment variable; without a value, it is taken from this shell
    #[arg(long, value_name = "NAME[=VALUE]")]
    env_add: Vec<EnvVarArg>,
    /// Remove an environment variable
    #[arg(long, value_name = "NAME")]
    env_rm: Vec<String>,
    /// Add or replace a service label
    #[arg(long, value_name = "KEY[=VALUE]", value_parser = short::parse_label)]
    label_add: Vec<(String, String)>,
    /// Remove a service label
    #[arg(long, value_name = "KEY")]
    label_rm: Vec<String>,
    /// Add or replace a container label
    #[arg(long, value_name = "KEY[=VALUE]", value_parser = short::parse_label)]
    container_label_add: Vec<(String, String)>,
    /// Remove a container label
    #[arg(long, value_name = "KEY")]
    container_label_rm: Vec<String>,
    /// Add a placement constraint
    #[arg(long, value_name = "KEY==VALUE")]
    constraint_add: Vec<Constraint>,
    /// Remove a constraint
    #[arg(long, value_name = "KEY==VALUE")]
    constraint_rm: Vec<Constraint>,
    #[command(flatten)]
    rules: PlacementChanges,
    #[command(flatten)]
    lists: super::profile::ListChanges,
    #[command(flatten)]
    file_objects: FileObjectChanges,
    /// Add or update a published port
    #[arg(long, value_name = "[PUBLISHED:]TARGET[/PROTOCOL]")]
    publish_add: Vec<PublishedPorts>,
    /// Remove a published port by its target port
    #[arg(long, value_name = "TARGET[/PROTOCOL]")]
    publish_rm: Vec<TargetPort>,
    /// Allow connections from a service
    #[arg(long, visible_alias = "allow-from", value_name = "SERVICE[:PORT[/PROTOCOL]]")]
    allow_from_add: Vec<Allow>,
    /// Remove a service from the allow list; an empty list allows all, except on isolated networks
    #[arg(long, value_name = "SERVICE[:PORT[/PROTOCOL]]")]
    allow_from_rm: Vec<Allow>,
    #[command(flatten)]
    named_endpoints: super::endpoint_flags::NamedEndpointChanges,
    #[command(flatten)]
    http: super::http_flags::HttpChanges,
    /// Add or replace a mount
    #[arg(long, value_name = "type=volume|bind|tmpfs,…", value_parser = mount)]
    mount_add: Vec<Mount>,
    /// Remove a mount by its target path
    #[arg(long, value_name = "TARGET")]
    mount_rm: Vec<String>,
    /// Attach to a network, optionally with aliases; replaces the aliases if already attached
    #[arg(long, value_name = "NETWORK|name=NETWORK,alias=…")]
    network_add: Vec<NetworkArg>,
    /// Detach from a network
    #[arg(long, value_name = "NETWORK")]
    network_rm: Vec<String>,
    #[command(flatten)]
    dependencies: super::dependencies::DependsOnChanges,
    #[command(flatten)]
    common: CommonOptions,
    #[command(flatten)]
    health_options: HealthOptions,
    #[command(flatten)]
    pod_options: super::pod_flags::PodOptions,
}

impl Update {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let Self {
            service: name,
            abandon_data,
            force,
            interrupt,
            rollback,
            dry,
            wait,
            registry,
            changes,
            canary,
        } = self;
        if rollback {
            let flags = RollbackFlags {
                one_shots: OneShotFlags { interrupt, rerun: false },
                ..RollbackFlags::default()
            };
            return super::revisions::roll_back(cx, &name, None, abandon_data, flags, &dry, &wait).await;
        }
        let error_context = || format!("cannot update `{name}`");
        let mut client = cx.client().await?;
        let service = find(&mut client, &name).await.with_context(error_context)?;
        let mut spec = service.spec.clone();
        let new_image = changes.image.clone();
        let replicas = changes.common.replicas;
        changes.update_spec(cx, &mut client, &mut spec).await.with_context(error_context)?;
        canary.apply(&service, &mut spec);
        Arc::make_mut(&mut spec.task).force += u64::from(force);
        let request = pb::UpdateServiceRequest {
            abandon_data,
            interrupt,
            allow_unresolved_image: registry.no_resolve_image,
            ..build_request(&service, &spec)
        };
        if dry.is_enabled() {
            super::autoscale::check_dry_run(&service, replicas)?;
            return dry
                .print_plan(cx, &mut client, What::UpdateService(request))
                .await
                .with_context(error_context);
        }
        registry.store_credentials(cx, &mut client, &spec).await?;
        if let Some(image) = new_image {
            replicate_local_image(cx, &mut client, image).await?;
        }
        let mut updated = send_request(&mut client, &service, request).await.with_context(error_context)?;
        if let Some(replicas) = replicas.filter(|it| service.ignores_replicas(*it)) {
            let scaled = super::autoscale::scale(&mut client, &service, replicas).await;
            let scaled = scaled.with_context(|| format!("`{name}` is updated, but cannot be scaled"))?;
            updated.changed = true;
            updated.version = scaled.version;
            updated.warnings = scaled.warnings;
        }
        cx.print_warnings(&updated.warnings)?;
        wait.print_notes(cx, &updated.images)?;
        writeln!(cx.out, "{name}")?;
        cx.out.flush()?;
        wait::wait_for_update(cx, &mut client, &name, &updated, &wait).await
    }
}

/// Copies an image that was built or loaded on this node to a second manager, so that an update outlives the node.
async fn replicate_local_image(cx: &mut Context, client: &mut Client, name: String) -> Result<()> {
    let inspected = client.local.inspect_images(pb::InspectImagesRequest { names: vec![name.clone()] }).await;
    let details = inspected.ok().and_then(|response| response.into_inner().images.pop());
    // Every node creates this image itself.
    let is_builtin = name.split([':', '@']).next() == Some("rswarm/demo");
    let unpublished = details.filter(|details| details.repo_digests.is_empty() && !is_builtin);
    let Some(image) = unpublished.and_then(|details| details.image) else { return Ok(()) };

    let reference = format!("{}@{}", name.split('@').next().unwrap_or_default(), image.digest);
    if let Err(cause) = client.builds().replicate(pb::CopyImageRequest { reference }).await.into_message() {
        cx.print_warnings(&[rswarm_deploy::Warning::ImageNotReplicated { image: name, cause }.to_string()])?;
    }
    Ok(())
}

impl SpecChanges {
    /// Applies the options to `spec`, and warns about `--*-rm` options that match nothing.
    pub async fn update_spec(
        self,
        cx: &mut Context,
        client: &mut Client,
        spec: &mut ServiceSpec,
    ) -> Result<()> {
        let mut absent =
            NetworkArg::update_networks(client, &self.network_add, &self.network_rm, spec).await?;
        if spec.task.networks.is_empty() && !spec.task.uses_host_network() {
            let failure = Failure::general("the service must be attached to at least one network");
            return Err(failure.with_help("add another network with --network-add").into());
        }
        let task = Arc::make_mut(&mut spec.task);
        task.addresses.retain(|network, _| task.networks.contains(network));
        spec.remove_defaults();
        absent.extend(self.removal_warnings(spec));
        self.apply(spec)?;
        cx.print_warnings(&absent)?;
        Ok(())
    }

    /// Warnings about attempts to remove settings that the spec does not have.
    fn removal_warnings(&self, spec: &ServiceSpec) -> Vec<String> {
        let task = &spec.task;
        let Some(container) = task.containers.first() else { return Vec::new() };
        let has_variable = |name: &String| container.env.iter().any(|variable| variable.name == *name);
        let has_mount = |target: &String| container.mounts.iter().any(|mount| is_mounted_at(mount, target));
        [
            removal_warnings("--label-rm", &self.label_rm, |key| spec.labels.contains_key(key)),
            removal_warnings("--container-label-rm", &self.container_label_rm, |key| {
                container.labels.contains_key(key)
            }),
            removal_warnings("--env-rm", &self.env_rm, has_variable),
            removal_warnings("--constraint-rm", &self.constraint_rm, |rule| {
                task.placement.constraints.contains(rule)
            }),
            removal_warnings("--mount-rm", &self.mount_rm, has_mount),
            self.rules.removal_warnings(task),
            self.lists.removal_warnings(&container.options),
            self.dependencies.removal_warnings(spec),
            self.http.removal_warnings(spec),
            self.file_objects.removal_warnings(&container.options),
        ]
        .concat()
    }

    fn apply(self, spec: &mut ServiceSpec) -> Result<(), Failure> {
        for key in &self.label_rm {
            spec.labels.remove(key);
        }
        spec.labels.extend(self.label_add);
        self.dependencies.apply(spec);
        self.http.require_native_route(spec)?;
        self.http.apply(spec);

        let ports = &mut spec.endpoint.ports;
        for selector in &self.publish_rm {
            let before = ports.len();
            ports.retain(|port| !selector.matches_port(port));
            if ports.len() == before {
                let failure = Failure::general(format!("--publish-rm: port {selector} is not published"));
                return Err(failure.with_help("specify the container port: 80 if 8080:80 is published"));
            }
        }
        for added in self.publish_add.into_iter().flat_map(|PublishedPorts(ports)| ports) {
            match ports.iter_mut().find(|port| replaces_port(&added, port)) {
                Some(port) => *port = added,
                None => ports.push(added),
            }
        }

        let allow = &mut spec.endpoint.allow;
        let mut removed = self.allow_from_rm;
        for selector in &mut removed {
            if !selector.from.contains('/') {
                selector.from = sibling(&spec.name, &selector.from);
            }
            if !allow.contains(selector) {
                return Err(Failure::general(format!(
                    "--allow-from-rm: {selector} is not in the allow list"
                )));
            }
        }
        update_list(allow, &removed, self.allow_from_add);
        self.named_endpoints.apply(&mut spec.endpoint)?;

        let task = Arc::make_mut(&mut spec.task);
        update_list(&mut task.placement.constraints, &self.constraint_rm, self.constraint_add);
        self.rules.apply(task);
        if self.image.is_some() {
            // The platforms belong to the previous image; the daemon looks up those of the new one.
            task.placement.platforms.clear();
        }

        let container = main_container(task);
        if let Some(image) = self.image {
            container.image = image;
            container.image_digest = None;
        }
        if let Some(ShellWords(args)) = self.args {
            container.args = args;
        }
        container.env.retain(|variable| !self.env_rm.contains(&variable.name));
        for variable in self.env_add.into_iter().filter_map(EnvVarArg::resolve) {
            set_env(&mut container.env, variable);
        }
        for key in &self.container_label_rm {
            container.labels.remove(key);
        }
        container.labels.extend(self.container_label_add);
        container.mounts.retain(|mount| !self.mount_rm.iter().any(|target| is_mounted_at(mount, target)));
        container.remove_unused_subpaths();
        for added in self.mount_add {
            match container.mounts.iter_mut().find(|mount| is_mounted_at(mount, added.target())) {
                Some(mount) => *mount = added,
                None => container.mounts.push(added),
            }
        }
        self.health_options.apply(container)?;
        self.pod_options.apply(container)?;
        self.lists.apply(&mut container.options);
        self.file_objects.apply(&mut container.options);
        self.common.apply(spec)?;
        Ok(())
    }
}

/// Whether a mount is at this path, ignoring a trailing slash.
fn is_mounted_at(mount: &Mount, target: &str) -> bool {
    mount.target().trim_end_matches('/') == target.trim_end_matches('/')
}

pub async fn find(client: &mut Client, name: &str) -> Result<Service> {
    let mut services = client.services(&[name.to_owned()]).await?.services;
    match services.pop() {
        Some(service) => Ok(decode_one(service)?),
        None => {
            let failure = Failure::general(format!("there is no service `{name}`"));
            Err(failure.with_help("`rswarm service ls` shows the services").into())
        }
    }
}

/// Updates the service to `spec`. The request carries the version of `service`, so that concurrent changes are
/// detected.
pub async fn send_update(
    client: &mut Client,
    service: &Service,
    spec: &ServiceSpec,
) -> Result<pb::UpdateServiceResponse> {
    let request = build_request(service, spec);
    send_request(client, service, request).await
}

/// Sends an update of `service`. Its version also rises when a rollout progresses or fails, so the request is repeated if
/// nobody has changed its settings meanwhile.
async fn send_request(
    client: &mut Client,
    service: &Service,
    mut request: pb::UpdateServiceRequest,
) -> Result<pb::UpdateServiceResponse> {
    const RETRIES_MAX: usize = 3;

    let mut response = client.control.update_service(request.clone()).await;
    for _ in 0..RETRIES_MAX {
        if !response.as_ref().is_err_and(|status| status.code() == tonic::Code::Aborted) {
            break;
        }
        let current = find(client, &request.service).await?;
        if current.spec != service.spec || current.desired_spec() != service.desired_spec() {
            break;
        }
        request.version = current.meta.version;
        response = client.control.update_service(request.clone()).await;
    }
    Ok(response.into_message()?)
}

/// Builds the request that updates `service` to `spec`.
pub fn build_request(service: &Service, spec: &ServiceSpec) -> pb::UpdateServiceRequest {
    pb::UpdateServiceRequest {
        service: service.id.to_string(),
        version: service.meta.version,
        spec: Some(spec.into()),
        networks: Vec::new(),
        author: crate::change_author(),
        abandon_data: false,
        interrupt: false,
        allow_unresolved_image: false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parser::arguments;
    use crate::view::samples;

    fn updated(argv: &[&str]) -> Result<ServiceSpec, String> {
        let argv = ["update"].into_iter().chain(argv.iter().copied()).chain(["web"]);
        let mut spec = samples::sample_service("web").spec;
        let update: Update = arguments(argv).expect("it parses");
        update.changes.apply(&mut spec).map_err(|error| error.to_string())?;
        Ok(spec)
    }

    #[test]
    fn without_options_nothing_changes() {
        assert_eq!(updated(&[]).expect("nothing"), samples::sample_service("web").spec);
    }

    #[test]
    fn list_entries_are_added_replaced_and_removed() {
        let options = "--image rswarm/demo:2 --args 'serve --slow' --env-add B=2 --env-add A=9 --label-rm tier \
                       --label-add x=1 --constraint-rm node.labels.disk==ssd \
                       --constraint-add node.role==worker --publish-add 8080:81 --mount-rm /data \
                       --mount-add type=tmpfs,target=/tmp,tmpfs-size=1m --replicas 5";
        let options = short::split(options).expect("closed quotes");
        let spec = updated(&options.iter().map(String::as_str).collect::<Vec<_>>()).expect("it applies");
        let container = &spec.task.containers[0];
        assert_eq!((container.image.as_str(), &container.image_digest), ("rswarm/demo:2", &None));
        assert_eq!(container.args, ["serve", "--slow"]);
        let env: Vec<_> = container.env.iter().map(|e| format!("{}={}", e.name, e.value)).collect();
        assert_eq!(env, ["A=9", "B=2"]);
        assert_eq!(spec.labels.keys().collect::<Vec<_>>(), ["x"]);
        let constraints: Vec<_> = spec.task.placement.constraints.iter().map(ToString::to_string).collect();
        assert_eq!(constraints, ["node.role==worker"]);
        assert_eq!(spec.endpoint.ports.len(), 1);
        assert_eq!(spec.endpoint.ports[0].target, 81);
        assert_eq!(container.mounts.len(), 1);
        assert_eq!(spec.mode.replicas(), Some(5));
    }

    #[test]
    fn a_mount_is_replaced_whether_its_path_ends_with_a_slash_or_not() {
        let spec = updated(&["--mount-add", "src=files,dst=/data/"]).expect("it applies");
        let targets: Vec<&str> = spec.task.containers[0].mounts.iter().map(Mount::target).collect();
        assert_eq!(targets, ["/data/", "/tmp"]);
    }

    #[test]
    fn options_that_remove_nothing_are_named() {
        let update =
            |argv: &[&str]| -> SpecChanges { arguments(["update"].iter().chain(argv)).expect("it parses") };
        let spec = samples::sample_service("web").spec;
        let there =
            ["--env-rm=A", "--label-rm=tier", "--mount-rm=/data/", "--constraint-rm=node.labels.disk==ssd"];
        assert!(
            update(&there).removal_warnings(&spec).is_empty(),
            "{:?}",
            update(&there).removal_warnings(&spec)
        );
        assert!(updated(&there).expect("it applies").task.containers[0].mounts.len() == 1);
        for option in [
            "--env-rm PASSWORD",
            "--label-rm A",
            "--container-label-rm tier",
            "--constraint-rm node.role==manager",
            "--mount-rm /dat",
            "--placement-pref-rm spread=node.labels.zone",
            "--affinity-rm db",
            "--anti-affinity-rm db",
            "--toleration-rm gpu",
            "--generic-resource-rm gpu",
            "--group-rm wheel",
            "--host-rm db:192.0.2.7",
            "--dns-rm 192.0.2.1",
            "--dns-search-rm lan",
            "--dns-option-rm ndots:1",
            "--sysctl-rm net.core.somaxconn",
            "--ulimit-rm core",
            "--device-rm /dev/fuse",
            "--secret-rm key",
            "--config-rm conf",
        ] {
            let argv: Vec<&str> = option.split(' ').collect();
            let expected = format!("{option} has no effect: not set on the service");
            assert_eq!(update(&argv).removal_warnings(&spec), [expected]);
        }
    }

    #[test]
    fn allow_list_entries_are_added_and_removed() {
        let mut spec = samples::sample_service("web").spec;
        let mut change = |argv: &[&str]| {
            let argv = ["update"].into_iter().chain(argv.iter().copied()).chain(["web"]);
            let update: Update = arguments(argv).expect("it parses");
            update.changes.apply(&mut spec).map_err(|error| error.to_string())?;
            Ok::<_, String>(spec.endpoint.allow.iter().map(ToString::to_string).collect::<Vec<_>>())
        };
        let both = ["api:80/tcp", "probe"].map(ToOwned::to_owned).to_vec();
        let added = ["--allow-from-add", "api:80", "--allow-from", "probe", "--allow-from", "probe"];
        assert_eq!(change(&added), Ok(both));
        assert_eq!(change(&["--allow-from-rm", "api:80/tcp"]), Ok(vec!["probe".to_owned()]));
        let error = change(&["--allow-from-rm", "probe:1"]).expect_err("it is not on the list");
        assert_eq!(error, "--allow-from-rm: probe:1/tcp is not in the allow list");
        assert_eq!(change(&["--allow-from-rm", "probe"]), Ok(vec![]));
    }

    #[test]
    fn a_target_port_can_be_published_several_times() {
        for (added, ports) in [
            ("8080:80", &[(Some(8080), 80)][..]),
            ("8080:81", &[(Some(8080), 81)]),
            ("8081:80", &[(Some(8080), 80), (Some(8081), 80)]),
            ("8080:80/udp", &[(Some(8080), 80), (Some(8080), 80)]),
            ("80", &[(Some(8080), 80), (None, 80)]),
        ] {
            // The second time, the port is already published.
            let spec = updated(&["--publish-add", added, "--publish-add", added]).expect("it applies");
            let is: Vec<_> = spec.endpoint.ports.iter().map(|port| (port.published, port.target)).collect();
            assert_eq!(is, ports, "{added}");
        }
        let spec = updated(&["--publish-add", "81", "--publish-add", "82"]).expect("it applies");
        assert_eq!(spec.endpoint.ports.len(), 3, "ports that nobody chose are not the same");
    }

    #[test]
    fn a_port_is_unpublished_by_its_target() {
        assert!(updated(&["--publish-rm", "80"]).expect("it applies").endpoint.ports.is_empty());
        for (named, report) in [("80/udp", "80/udp"), ("8080", "8080/tcp"), ("8081:80", "8081:80/tcp")] {
            let error = updated(&["--publish-rm", named]).expect_err("only 8080:80/tcp is published");
            assert_eq!(error, format!("--publish-rm: port {report} is not published"));
        }
    }
}
