//! Executes single steps for a task: creates and removes its sandbox and its container. Every step is
//! idempotent.

mod request;

use super::host_paths::{self, MountedVolumes, ProgressCallback, await_paths};
use super::payloads::PayloadStore;
use super::volumes::NodeVolumes;
use super::{accept_queue, group_store, volume_reports};
use anyhow::{Context, Result, anyhow, bail};
use request::{image_volume_mounts, labels, resolve_limits};
use rswarm_base::task_sockets::{self, TaskSockets};
use rswarm_base::uploads::{self, Fetcher};
use rswarm_containers::executor::{self, ContainerRequest, Executor};
use rswarm_containers::image::{self, ImageConfig, Reference, RegistrySettings, Store};
use rswarm_containers::volume::{self, VolumePin, VolumeStore};
use rswarm_control::dispatch::assignment::AssignedTask;
use rswarm_control::ids::{ContainerId, TaskId};
use rswarm_control::model::{
    CONTAINERS_MAX, ContainerRole, ContainerSpec, Mount, STACK_LABEL, namespace_of, stack_label,
};
use rswarm_control::reconcile::liveness::LEASE_GRACE;
use rswarm_control::rules::template::Placeholders;
use rswarm_control::rules::volume_copies::MoveImage;
use rswarm_control::worker::Observation;
use rswarm_netoverlay::table::NetworkId;
use rswarm_netoverlay::{AttachRequest, Overlay, PendingAttachment};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The holder name for the lease that keeps a container's image from being removed.
pub fn image_lease_holder(container: &str) -> String {
    format!("task-{container}")
}

/// Prepares, starts, updates, stops and removes tasks on this node.
#[derive(Clone)]
#[allow(missing_docs, reason = "the names and types say it")]
pub struct TaskRunner {
    pub event_log: Arc<rswarm_base::activity::EventLog>,
    pub executor: Arc<Executor>,
    pub images: Arc<Store>,
    pub log_archive: crate::log_archive::LogArchive,
    pub registries: Arc<RegistrySettings>,
    pub volumes: Arc<VolumeStore>,
    pub node_volumes: NodeVolumes,
    pub upload_fetcher: Arc<Fetcher>,
    /// The overlay, which connects containers to networks.
    pub overlay: Overlay,
    /// This node's id, which is passed on to containers.
    pub node: String,
    /// This node's address, which containers may reach through an `/etc/hosts` entry.
    pub address: IpAddr,
    /// The directories of CDI files, which define devices.
    pub cdi_spec_dirs: Vec<PathBuf>,
    /// The bytes of secrets, configs and credentials.
    pub payloads: Arc<PayloadStore>,
    pub api_sockets: Arc<TaskSockets>,
}

/// A task's networks and its address in each. The first network provides the default route.
pub type NetworkAddresses = Vec<(NetworkId, Ipv4Addr)>;

const NETWORK_LABEL: &str = "rswarm.network.";
const DNS_LABEL: &str = "rswarm.dns.";
const DNS_PORT: u16 = 53;
pub use executor::{CREATED_LABEL, NAME_LABEL};

/// The id of a task's first container in the executor.
pub fn container_id(task: TaskId) -> String {
    task.to_string()
}

/// The ID of a container's task; `None` if the container does not belong to a task.
pub fn parse_task_id(container: &str) -> Option<TaskId> {
    container.parse().ok().map(|id: ContainerId| id.task)
}

/// A task's image could not be pulled.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct PullError(String);

impl TaskRunner {
    /// Pulls the images, joins the networks, and creates the containers. Does nothing if they already exist.
    ///
    /// `attachments` are the task's networks, with its address in each.
    pub async fn prepare(
        &self,
        task: &AssignedTask,
        attachments: NetworkAddresses,
        progress: ProgressCallback<'_>,
    ) -> Result<()> {
        if self.executor.inspect(&container_id(task.id)).is_ok() {
            return Ok(());
        }
        // Open the payloads first: an update may remove them from the assignment during the pull.
        let payloads = self.open_payloads(task)?;
        // The first container is created last, so that its existence shows that the task is prepared.
        for index in (0..task.spec.containers.len()).rev() {
            let created = self.create_container(task, index, attachments.clone(), &payloads, progress).await;
            if created.is_err() && task.spec.containers.len() > 1 {
                let _ = self.remove(task.id).await;
                return created.with_context(|| format!("container {}", task.spec.containers[index].name));
            }
            created?;
        }
        Ok(())
    }

    async fn create_container(
        &self,
        assigned_task: &AssignedTask,
        index: usize,
        attachments: NetworkAddresses,
        payloads: &super::payloads::OpenPayloads,
        progress: ProgressCallback<'_>,
    ) -> Result<()> {
        let sandbox = assigned_task.id.to_string();
        let task = &*assigned_task.for_container(index);
        let spec = &task.spec.containers[0];
        let followed_digest = self.follow_tag(task, spec).await;
        let image_request = MoveImage {
            image: spec.image.clone(),
            digest: followed_digest.clone().or_else(|| spec.image_digest.clone()),
            uses_private_images: spec.uses_private_images,
            registry_credential: task.registry_credential,
        };
        let image = self
            .pull(&task.service_name, &image_request)
            .await
            .map_err(|error| PullError(format!("{error:#}")))?;
        let describing = self.describe_container(assigned_task, index, image, payloads, progress);
        let joining = self.join_networks(&sandbox, spec, attachments.clone());
        let (described, joined) = tokio::join!(describing, joining);
        let (mut request, config) = match described {
            Ok(described) => described,
            Err(error) => {
                let _ = self.remove(task.id).await;
                return Err(error);
            }
        };
        let joined = joined?;
        let mut labels = labels(task, &attachments);
        if spec.role != ContainerRole::Init {
            labels.extend(super::health::labels(spec, &config));
        }
        labels.extend(group_store::layout_label(&assigned_task.spec));
        labels.extend(followed_digest.map(|digest| super::tags::digest_label(spec, &digest)));
        labels.extend([super::route_ports::exposed_port_label(&config.exposed_ports)]);
        labels.insert(CREATED_LABEL.to_owned(), rswarm_base::clock::now().0.to_string());
        let stack = assigned_task.spec.containers.iter().find_map(|container| stack_label(&container.labels));
        labels.extend(stack.map(|stack| (STACK_LABEL.to_owned(), stack.clone())));
        let servers = spec.options.dns.servers.iter().enumerate();
        labels.extend(servers.map(|(order, server)| (format!("{DNS_LABEL}{order:03}"), server.to_string())));
        labels.extend(task_sockets::labels(spec));
        let addresses: Vec<_> = attachments.iter().map(|(_, address)| *address).collect();
        if let Some(joined) = joined.as_ref().filter(|_| index == 0 && spec.options.one_address) {
            joined.merge_addresses(addresses).await.context("cannot give the task one address")?;
        }
        // A fenced task starts with a short lease, which the node renews for as long as it is in contact with the
        // managers.
        request.lease_duration = task.spec.is_fenced().then_some(LEASE_GRACE);
        request.netns = joined.as_ref().map(|joined| joined.netns.clone());
        request.labels = labels;
        let held = self.prepare_volumes(task, spec, &config, &mut request, progress).await?;
        let served = async {
            match joined {
                Some(joined) => joined.wait_for_dns().await,
                None => Ok(()),
            }
        };
        let (created, served) = tokio::join!(self.executor.create(request), served);
        let result =
            created.map_err(Into::into).and(served.context("cannot start the DNS server for the task"));
        drop(held);
        if result.is_err() {
            let _ = self.remove(task.id).await;
        }
        result
    }

    /// Leases a container's image, and builds its request without labels, networks and volumes.
    async fn describe_container(
        &self,
        assigned_task: &AssignedTask,
        index: usize,
        image: image::Image,
        payloads: &super::payloads::OpenPayloads,
        progress: ProgressCallback<'_>,
    ) -> Result<(ContainerRequest, ImageConfig)> {
        let id = assigned_task.id.container(index).to_string();
        let task = &*assigned_task.for_container(index);
        let spec = &task.spec.containers[0];
        let store = self.images.clone();
        let holder = image_lease_holder(&id);
        let (config, lower) = run_blocking(move || {
            store.acquire_lease(&holder, &image)?;
            Ok((store.config(&image)?, store.layer_dirs(&image)?))
        })
        .await?;

        let files = self.build_memory_files(task, payloads)?;
        let mut request = self.build_container_request(&id, task, spec, &config, lower)?;
        request.memory_files = files;
        request.sandbox = assigned_task.spec.is_group().then(|| assigned_task.id.to_string());
        let resolv_conf = tokio::fs::read_to_string("/etc/resolv.conf").await.unwrap_or_default();
        super::profile::apply(&spec.options, self.address, &resolv_conf, &mut request);
        request.limits = resolve_limits(task, progress).await?;
        self.add_cdi_devices(task, spec, &mut request, progress).await?;
        await_paths(request.host_paths(), progress).await;
        let machine = rswarm_base::machine::hostname();
        for path in &task.storage.create_paths {
            host_paths::create(Placeholders::new(task, &self.node, &machine).expand(path)).await?;
        }
        Ok((request, config))
    }

    /// Connects a task's sandbox to its networks; `None` if it uses the host's network.
    async fn join_networks(
        &self,
        sandbox: &str,
        spec: &ContainerSpec,
        attachments: NetworkAddresses,
    ) -> Result<Option<PendingAttachment>> {
        if spec.options.host_network {
            return Ok(None);
        }
        let request = build_attach_request(sandbox, attachments, &spec.options.dns.servers);
        self.overlay.join(request).await.map(Some).context("cannot join the task's networks")
    }

    /// Starts a container, after refreshing its secrets and configs from `assigned`: the spec may have changed
    /// since the container was created, and a reboot removes those files.
    pub async fn start(
        &self,
        id: ContainerId,
        assigned: Option<&AssignedTask>,
        progress: ProgressCallback<'_>,
    ) -> Result<()> {
        let id = id.to_string();
        if let Some(assigned) = assigned {
            self.change_files(&id, assigned).await?;
        }
        let container = self.executor.inspect(&id)?;
        self.api_sockets.open(&self.executor, &container).await?;
        // Check the bind mounts again, because their file systems may have hung since the container was prepared.
        if assigned.is_none_or(|task| task.spec.containers.iter().any(|spec| !spec.mounts.is_empty())) {
            let bound = self.executor.bind_mounts(&id).await?;
            await_paths(bound.into_iter().map(|bound| bound.source).collect(), progress).await;
        }
        let names = volume_reports::container_volumes(&container);
        if names.is_empty() {
            self.executor.start(&id).await?;
            return Ok(());
        }
        // Acquire mount permits again, because a volume may have moved or been replaced since the container was
        // prepared.
        let mut permits = Vec::new();
        for name in &names {
            let needs_current = assigned.is_some_and(|task| task.storage.needs_current_copy.contains(name));
            permits.push(self.node_volumes.acquire_mount_permit(name, needs_current, progress).await?);
        }
        if let Some(assigned) = assigned {
            self.merge_uploads(assigned, progress).await?;
        }
        // Volumes on other file systems are mounted on the node only until the container has its own mounts.
        let mounted = MountedVolumes::mount(&self.volumes, &id, names, progress).await?;
        let executor = self.executor.clone();
        let volumes = self.volumes.clone();
        // Spawned to avoid cancellation: an unmount during the start would give the container an empty directory.
        let started = rswarm_base::background::spawn(async move {
            let started = executor.start(&id).await;
            drop(permits);
            host_paths::unmount(mounted).await;
            started?;
            volume_reports::mark_started(&volumes, volume_reports::data_volumes(&container)).await;
            anyhow::Ok(())
        });
        started.await.context("panic while starting the container")?
    }

    /// Changes the resource limits, secrets and configs of a running task.
    pub async fn update_in_place(&self, task: &AssignedTask) -> Result<()> {
        let mut result = Ok(());
        for index in 0..task.spec.containers.len() {
            result = result.and(self.update_container(task, index).await);
        }
        result
    }

    /// Updates one container. In a group, a container that is not running is updated when it starts.
    pub(super) async fn update_container(&self, assigned_task: &AssignedTask, index: usize) -> Result<()> {
        let id = assigned_task.id.container(index).to_string();
        let task = &*assigned_task.for_container(index);
        if assigned_task.spec.is_group()
            && !matches!(self.executor.inspect(&id)?.state, executor::State::Running(_))
        {
            return Ok(());
        }
        let changed = self.change_files(&id, task).await;
        // The limits are updated even if the files could not be changed.
        let limits = resolve_limits(task, &|_| ()).await?;
        self.executor.update(&id, limits).await?;
        changed
    }

    /// Stops a task's first container. Prepared container groups are stopped separately, in stages.
    pub async fn stop(&self, task: TaskId, grace: Duration) -> Option<Observation> {
        self.stop_container(task.container(0), grace).await
    }

    /// Signals the container to stop, and kills it after `grace`. The exit is reported as an event. If no container is
    /// running, returns the observation directly.
    pub(super) async fn stop_container(&self, id: ContainerId, grace: Duration) -> Option<Observation> {
        let task = id.task;
        let id = id.to_string();
        let unknown_exit = Some(Observation::Ended { exit_code: None, error: String::new() });
        let container = self.executor.inspect(&id);
        if let Ok(executor::Container { state: executor::State::Running(running), .. }) = container
            && !grace.is_zero()
        {
            accept_queue::wait_until_drained(
                running.pid,
                self.overlay.wait_for_in_flight(accept_queue::DRAIN_TIMEOUT),
            )
            .await;
        }
        match self.executor.stop(&id, grace).await {
            Ok(Some(_)) => {
                self.event_log.record_container_event(&self.executor, &id, "stop", &[]);
                None
            }
            Ok(None) => unknown_exit,
            Err(executor::Error::Unknown(_)) => {
                // The container does not exist, but an aborted preparation may have left a sandbox to clean up.
                if let Err(error) = self.remove(task).await {
                    tracing::warn!(%task, error = format!("{error:#}"), "cannot clean up the task");
                }
                unknown_exit
            }
            Err(error) => {
                tracing::warn!(%task, %error, "cannot stop the task; killing it");
                match self.executor.kill(&id, nix::libc::SIGKILL).await {
                    Ok(()) => None,
                    Err(_) => unknown_exit,
                }
            }
        }
    }

    /// Removes the task's containers, its sandbox and its leases on images.
    pub async fn remove(&self, task: TaskId) -> Result<()> {
        let count = match self.executor.inspect(&container_id(task)) {
            Ok(first) => group_store::parse_layout(&first).map_or(1, |layout| layout.containers.len()),
            // Without the first container, the count is unknown. Try every index, because an interrupted preparation or
            // removal may have left others.
            Err(_) => CONTAINERS_MAX.into(),
        };
        for index in 0..count {
            self.remove_container(task.container(index).to_string()).await?;
        }
        self.overlay.detach(&task.to_string()).await.context("cannot remove the task's network")?;
        let store = self.images.clone();
        let release = move |index| store.release(&image_lease_holder(&task.container(index).to_string()));
        run_blocking(move || (0..count).try_for_each(release)).await
    }

    async fn remove_container(&self, id: String) -> Result<()> {
        let archive = self.log_archive.clone();
        let executor = self.executor.clone();
        let container = id.clone();
        if let Err(error) =
            rswarm_base::background::spawn_blocking(move || archive.save(&executor, &container)).await?
        {
            tracing::warn!(container = id, %error, "cannot keep the log of a removed container");
        }
        self.executor.remove(&id).await?;
        self.api_sockets.close(&id);
        let volumes = self.volumes.clone();
        let container = id.clone();
        let unmounted = rswarm_base::background::spawn_blocking(move || volumes.unmount(&container));
        unmounted.await.context("the volume store panicked")?;
        self.remove_anonymous_volumes(Some(id)).await
    }

    /// Removes the unused anonymous volumes of one container, or of all containers.
    pub async fn remove_anonymous_volumes(&self, container: Option<String>) -> Result<()> {
        let volumes = self.volumes.clone();
        let executor = self.executor.clone();
        let in_use = move || executor.list().iter().flat_map(volume_reports::container_volumes).collect();
        let removed = rswarm_base::background::spawn_blocking(move || {
            volumes.remove_anonymous(container.as_deref(), in_use)
        });
        Ok(removed.await.context("the volume store panicked")??)
    }

    /// Returns the image, pulling it if this machine does not have it yet. `user` is the service or volume that needs
    /// it, which determines the namespace.
    pub async fn pull(&self, user: &str, request: &MoveImage) -> Result<image::Image> {
        let MoveImage { image, digest, uses_private_images, registry_credential } = request;
        let reference: Reference = image.parse().map_err(|error| anyhow!("{error}"))?;
        let reference = match digest {
            Some(digest) => reference.pinned_to(digest.parse().map_err(|error| anyhow!("{error}"))?),
            None => reference,
        };
        let namespace = rswarm_control::rules::images::image_namespace(user, *uses_private_images);
        let images = self.images.in_namespace(namespace);
        let store = images.clone();
        let name = reference.to_string();
        let may_be_private = *uses_private_images || reference.digest().is_some();
        let resolve = if may_be_private { Store::resolve } else { Store::resolve_shared };
        if let Ok(image) = run_blocking(move || resolve(&store, &name)).await {
            return Ok(image);
        }
        let registries = self.registries_for(*registry_credential, &reference);
        let registries = rswarm_base::registry_credentials::for_namespace(&registries, namespace);
        Ok(images.pull(&reference, &registries, |_| {}).await?)
    }

    /// Reconnects a container that an earlier daemon started to its networks and its DNS server.
    pub async fn resume(&self, container: &executor::Container) -> Result<()> {
        let attached = parse_network_addresses(&container.labels);
        if attached.is_empty() {
            return Ok(());
        }
        Ok(self
            .overlay
            .resume(build_attach_request(&container.id, attached, &parse_dns_servers(&container.labels)))
            .await?)
    }

    /// Creates the volumes for the task and its image, and adds their mounts to the request. The returned guard keeps
    /// the volumes from being removed until the container uses them.
    async fn prepare_volumes(
        &self,
        task: &AssignedTask,
        spec: &ContainerSpec,
        config: &ImageConfig,
        request: &mut ContainerRequest,
        progress: ProgressCallback<'_>,
    ) -> Result<Vec<VolumePin>> {
        let machine = rswarm_base::machine::hostname();
        let placeholders = Placeholders::new(task, &self.node, &machine);
        // Containers do not share anonymous volumes, even at the same path.
        let owner = if request.id == container_id(task.id) { "" } else { spec.name.as_str() };
        self.expand_subpaths(task, spec, request)?;
        let declared = image_volume_mounts(config, spec, request)?;
        let mut pins = Vec::new();
        let is_restricted = spec.options.restricts_volumes;
        for mount in spec.mounts.iter().chain(&declared) {
            let Mount::Volume { source, target, read_only, no_copy, spec, upload, .. } = mount else {
                continue;
            };
            if let Some(upload) = upload.as_ref().filter(|_| source.is_empty()) {
                let source = self.prepare_immutable_copy(upload, progress).await?;
                request.labels.insert(format!("{}{}", uploads::LABEL, upload.digest), String::new());
                request.mounts.push(executor::Mount::Bind { source, target: target.clone(), readonly: true });
                continue;
            }
            let volumes = self.volumes.clone();
            let at = target.clone();
            let prefix = &task.storage.anonymous_prefix;
            let is_persistent =
                source.is_empty() && !prefix.is_empty() && spec.options.is_empty() && !read_only;
            let name = (!source.is_empty()).then(|| placeholders.expand(source));
            let name = name.or_else(|| {
                is_persistent.then(|| volume::slot_volume_name(prefix, &format!("{owner}{target}")))
            });
            let namespace = namespace_of(&task.service_name).to_owned();
            let mut permit = None;
            if let Some(name) = &name {
                if namespace_of(name) != namespace {
                    bail!(
                        "invalid volume name `{}`: it is outside namespace {namespace}",
                        name.escape_debug()
                    );
                }
                // Wait for the volume's path to respond first: a hung file system mounted there must not block the
                // volume store's lock.
                await_paths(vec![volumes.data_path(name)?], progress).await;
                permit = Some(
                    self.node_volumes
                        .acquire_mount_permit(name, task.storage.needs_current_copy.contains(name), progress)
                        .await?,
                );
                if *read_only && self.node_volumes.is_on_another_node(name) {
                    request
                        .labels
                        .insert(format!("{}{name}", volume_reports::PLACEHOLDER_LABEL), String::new());
                }
            }
            // Do not populate a volume from the image if only a subpath of it is mounted, because the files would end
            // up in the volume's root.
            let no_copy = *no_copy || request.options.subpaths.contains_key(target);
            let is_local = spec.options.is_empty() && !read_only;
            let layers = request.lower_dirs.clone();
            let mut spec = spec.clone();
            for value in spec.labels.values_mut().chain(spec.options.values_mut()) {
                *value = placeholders.expand(value);
            }
            if let Some(stack) = request.annotations.get(STACK_LABEL).filter(|_| is_persistent) {
                spec.labels.insert(STACK_LABEL.to_owned(), stack.clone());
            }
            let container = request.id.clone();
            let restricted = (is_restricted && !source.is_empty()).then(|| spec.clone());
            let now = rswarm_base::clock::now().0;
            let ready = rswarm_base::background::spawn_blocking(move || {
                let at = (&*container, &*at);
                let image = (!no_copy).then_some(&layers[..]);
                match name {
                    None => volumes.prepare_anonymous(&namespace, &spec, at, image, now),
                    Some(name) => {
                        let new = (now, permit.as_ref().map_or(0, |permit| permit.generation));
                        volumes
                            .prepare_volume(&name, &spec, at, image, new)
                            .map(|(path, pin)| (name, path, pin))
                    }
                }
            });
            let (name, mut source, pin) = ready.await.context("the volume store panicked")??;
            if let Some(declared) = restricted {
                let volumes = self.volumes.clone();
                let name = name.clone();
                let found = rswarm_base::background::spawn_blocking(move || volumes.get(&name));
                let found = found.await.context("the volume store panicked")??;
                rswarm_control::admission::host_access::check_mounted_volume(
                    &found.name,
                    &declared,
                    !found.spec.options.is_empty(),
                )
                .map_err(anyhow::Error::msg)?;
            }
            if let Some(upload) = upload {
                source = self.prepare_merge(task, (&name, upload), source, progress).await?;
            }
            let target = target.clone();
            let readonly = *read_only;
            request.local_volumes.extend(is_local.then(|| (name.clone(), source.clone())));
            request.labels.insert(format!("{}{:03}", volume::LABEL_PREFIX, pins.len()), name);
            request.mounts.push(executor::Mount::Bind { source, target, readonly });
            pins.push(pin);
        }
        // Mount parents first, because a mount hides earlier mounts beneath its target.
        request.mounts.sort_by_key(|mount| Path::new(mount.target()).components().count());
        Ok(pins)
    }
}

/// A container's networks and addresses, from its labels.
pub fn parse_network_addresses(labels: &BTreeMap<String, String>) -> NetworkAddresses {
    let attachment = |text: &String| {
        let (number, address) = text.split_once(' ')?;
        Some((NetworkId::new(number.parse().ok()?)?, address.parse().ok()?))
    };
    labels
        .iter()
        .filter(|(name, _)| name.starts_with(NETWORK_LABEL))
        .filter_map(|(_, text)| attachment(text))
        .collect()
}

/// The upstream DNS servers that the container uses instead of the node's own, from the container's
/// labels.
fn parse_dns_servers(labels: &BTreeMap<String, String>) -> Vec<IpAddr> {
    let dns_labels = labels.iter().filter(|(name, _)| name.starts_with(DNS_LABEL));
    dns_labels.filter_map(|(_, server)| server.parse().ok()).collect()
}

fn build_attach_request(container: &str, networks: NetworkAddresses, servers: &[IpAddr]) -> AttachRequest {
    let upstreams = servers.iter().map(|server| SocketAddr::from((*server, DNS_PORT))).collect();
    AttachRequest { sandbox: container.to_owned(), networks, upstreams }
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> image::Result<T> + Send + 'static,
) -> Result<T> {
    Ok(rswarm_base::background::spawn_blocking(work).await.context("the image store panicked")??)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joined(command: &[&str], args: &[&str]) -> String {
        let own = |placeholders: &[&str]| placeholders.iter().map(|word| (*word).to_owned()).collect();
        let spec = ContainerSpec { command: own(command), args: own(args), ..ContainerSpec::new("x") };
        let config = ImageConfig { entrypoint: own(&["/run"]), cmd: own(&["serve"]), ..Default::default() };
        super::request::command(&spec, &config).unwrap().join(" ")
    }

    /// The worker removes every task that it was not assigned, and the builder every step that it finds at startup.
    #[test]
    fn build_steps_and_tasks_never_claim_each_others_containers_or_leases() {
        use rswarm_builder::is_builder_owned;
        for step in (0..32).map(|length| format!("build-{}", "0".repeat(length))) {
            assert!(is_builder_owned(&step) && parse_task_id(&step).is_none(), "{step}");
            assert!(!is_builder_owned(&image_lease_holder(&step)));
        }
        for task in [0, u64::MAX].map(|number| container_id(TaskId(number))) {
            assert!(!is_builder_owned(&task) && !is_builder_owned(&image_lease_holder(&task)));
        }
    }

    #[test]
    fn command_and_arguments_replace_the_images_as_in_docker() {
        assert_eq!(joined(&[], &[]), "/run serve");
        assert_eq!(joined(&[], &["test"]), "/run test");
        assert_eq!(joined(&["/other"], &[]), "/other");
        assert_eq!(joined(&["/other"], &["x"]), "/other x");
    }
}
