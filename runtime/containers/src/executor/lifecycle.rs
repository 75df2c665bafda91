//! The steps behind the public operations: adopting, starting, watching and removing containers.

use super::entry::{
    ContainerEntry, ContainerMeta, PARTIAL_SUFFIX, containers_dir, now_unix_ns, partial_path,
    record_lost_exit, remove_directory,
};
use super::freeze::{FreezeLocks, thaw_if_marked};
use super::leftovers::TrashDirectory;
use super::memory_files::MemoryFiles;
use super::runtime::OciRuntime;
use super::sandbox::Sandbox;
use super::shim::{ShimBinary, ShimClient};
use super::{
    Config, ContainerRequest, EVENTS_MAX, Error, Event, Executor, ExitRecord, Inner, KILL_TIMEOUT, META_FILE,
    Result, RunningRecord, State, apparmor, bundle, io_error, quota, run_blocking, shims_cgroup_path,
};
use crate::files::IdRange;
use rswarm_control::model::Userns;
use rswarm_shim::cgroup::{Cgroup, CgroupLayout, MissingController};
use rswarm_shim::in_user_namespace;
use rswarm_shim::protocol::{Request, StartOutcome};
use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast;
use tokio::time::timeout;

/// Detects the cgroup layout and its missing controllers, and creates the cgroup for shims. The error explains why
/// cgroups cannot be used.
pub(super) fn usable_cgroups(
    config: &Config,
) -> std::result::Result<(CgroupLayout, Vec<MissingController>), String> {
    let mount = &config.cgroup_mount;
    let layout = CgroupLayout::detect(mount)
        .ok_or_else(|| format!("no cgroups are mounted at {}", mount.display()))?;
    let shims = Cgroup { layout: layout.clone(), path: shims_cgroup_path(config) };
    shims.create().map_err(|error| error.to_string())?;
    Ok((layout, shims.missing_controllers()))
}

/// Removes the containers' parent cgroups, skipping those in use.
pub(super) fn remove_idle_cgroups(layout: Option<&CgroupLayout>, config: &Config) {
    for path in [shims_cgroup_path(config), config.cgroup_parent.clone()] {
        let Some(layout) = layout.cloned() else { return };
        let cgroup = Cgroup { layout, path };
        let _ = cgroup.remove(Duration::ZERO);
        cgroup.remove_from_other_hierarchies();
    }
}

impl Executor {
    pub(super) async fn open_and_adopt(config: Config) -> Result<Self> {
        for directory in [containers_dir(&config.root_dir), config.run_dir.clone()] {
            fs::create_dir_all(&directory)
                .map_err(io_error(format!("cannot create {}", directory.display())))?;
        }
        let program =
            ShimBinary::create_sealed().map_err(io_error("cannot load the shim binary into memory"))?;
        let (layout, missing, unlimited) = match usable_cgroups(&config) {
            Ok((layout, missing)) if missing.is_empty() => (Some(layout), missing, None),
            Ok((layout, missing)) => {
                let reason = format!("missing cgroup controllers: {missing:?}");
                (Some(layout), missing, Some(reason))
            }
            Err(reason) => (None, Vec::new(), Some(reason)),
        };
        let runtime = match &config.runtime {
            Some(path) => {
                let detected = OciRuntime::find(path, layout.as_ref()).await;
                Some(detected.map_err(|error| {
                    // Keep the cgroups if containers from a previous daemon still exist.
                    let outcome = fs::read_dir(containers_dir(&config.root_dir));
                    if outcome.is_ok_and(|mut outcome| outcome.next().is_none()) {
                        remove_idle_cgroups(layout.as_ref(), &config);
                    }
                    Error::Runtime(error)
                })?)
            }
            None => None,
        };
        let (events, _) = broadcast::channel(EVENTS_MAX);
        let (creations, id_allocation, entries) = Default::default();
        let leftovers = TrashDirectory::new(&config.root_dir);
        let memory_files = MemoryFiles::new(&config.run_dir);
        let base_layer = config.root_dir.join("ground");
        bundle::create_base_layer(&base_layer)
            .map_err(io_error(format!("cannot create {}", base_layer.display())))?;
        let inner = Inner {
            config,
            shim_binary: program,
            cgroup_layout: layout,
            missing_controllers: missing,
            unenforced_limits_reason: unlimited,
            runtime,
            apparmor: run_blocking(apparmor::AppArmor::open).await,
            creation_locks: creations,
            id_allocation,
            entries,
            freeze_locks: FreezeLocks::default(),
            trash: leftovers,
            memory_files,
            base_layer,
            events,
        };
        let executor = Self { inner: Arc::new(inner) };
        executor.inner.trash.open().await.map_err(io_error("cannot clean up removed containers"))?;
        executor.adopt_containers().await?;
        executor.delete_unused_sandboxes().await;
        Ok(executor)
    }

    pub(super) fn emit_event(&self, event: Event) {
        // An error means that there are no subscribers.
        let _ = self.inner.events.send(event);
    }

    /// Records the exit of a container, and emits the event once.
    pub(super) fn record_exit(&self, entry: &ContainerEntry, exit: ExitRecord) {
        let event = Event::Exited { id: entry.id.clone(), exit: exit.clone() };
        let end = |state: &mut State| {
            let is_new = !matches!(state, State::Exited(_));
            if is_new {
                *state = State::Exited(exit);
            }
            is_new
        };
        let changed = entry.stat_files.close(|| entry.state.send_if_modified(end));
        if changed && entry.is_finished() {
            self.inner.memory_files.remove(&entry.id);
            if let Some(sandbox) = entry.meta.sandbox.clone() {
                let executor = self.clone();
                tokio::spawn(async move { executor.delete_sandbox_if_unused(&sandbox.id).await });
            }
        }
        if changed {
            self.emit_event(event);
        }
    }

    /// Kills all processes of a running container, and waits for the exit record.
    pub(super) async fn kill_and_wait(&self, entry: &Arc<ContainerEntry>) -> Result<ExitRecord> {
        if entry.call(&Request::KillAll).await.is_err() {
            let entry = entry.clone();
            run_blocking(move || entry.force_kill()).await;
        }
        timeout(KILL_TIMEOUT, entry.wait_for_exit()).await.map_err(|_| Error::Unkillable(entry.id.clone()))
    }

    pub(super) async fn start_entry(&self, entry: &Arc<ContainerEntry>) -> Result<RunningRecord> {
        let id = entry.id.as_str();
        let _operation = entry.operation_lock.lock().await;
        match entry.state() {
            State::Running(running) => return Ok(running),
            State::Exited(_) => return Err(Error::Ended(id.into())),
            State::Created if entry.is_finished() => return Err(Error::Ended(id.into())),
            State::Created => {}
        }
        let launch = {
            let executor = self.clone();
            let entry = entry.clone();
            move || {
                executor.set_up_sandbox(&entry)?;
                fs::create_dir_all(&entry.run_directory)?;
                executor.inner.shim_binary.launch(&entry.directory, &entry.run_directory)
            }
        };
        match run_blocking(launch).await {
            Ok(StartOutcome::Running(running)) => {
                entry.state.send_replace(State::Running(running.clone()));
                self.emit_event(Event::Started { id: id.into(), pid: running.pid });
                self.watch(entry.clone(), None);
                Ok(running)
            }
            Ok(StartOutcome::Failed(exit)) => {
                let message = exit.error.clone().unwrap_or_default();
                let code = exit.code;
                self.record_exit(entry, exit);
                Err(Error::Start { code, message })
            }
            Err(error) => {
                let message = format!("cannot start container {id}: {error}");
                let lost = entry.clone();
                let reason = message.clone();
                let exit = run_blocking(move || record_lost_exit(&lost, Some(reason))).await;
                self.record_exit(entry, exit);
                Err(Error::Start { code: 125, message })
            }
        }
    }

    pub(super) async fn remove_entry(&self, entry: &Arc<ContainerEntry>) -> Result<()> {
        let _operation = entry.operation_lock.lock().await;
        if let State::Running(_) = entry.state() {
            self.kill_and_wait(entry).await?;
        }
        entry.wait_for_shim_exit().await?;
        self.inner.memory_files.remove(&entry.id);
        let removed_entry = entry.clone();
        let trash = self.inner.trash.reserve_path().await;
        let (sender, erased) = tokio::sync::oneshot::channel();
        tokio::task::spawn_blocking(move || {
            // Ignore send errors: the receiver is dropped only when the async runtime shuts down.
            let _ = sender.send(removed_entry.remove_container(&trash));
            trash.clear();
        });
        let erased = erased.await.expect("the task always sends a result");
        erased.map_err(io_error(format!("cannot remove container {}", entry.id)))?;
        let mut entries = self.lock_entries();
        // Remove only this exact entry: after a concurrent removal, a new container may already have the same ID.
        if entries.get(&entry.id).is_some_and(|present| Arc::ptr_eq(present, entry)) {
            entries.remove(&entry.id);
        }
        Ok(())
    }

    pub(super) fn write_bundle(&self, request: &ContainerRequest) -> Result<Arc<ContainerEntry>> {
        let inner = &self.inner;
        let final_dir = containers_dir(&inner.config.root_dir).join(&request.id);
        let partial = partial_path(&final_dir);
        let context = || io_error(format!("cannot create container {}", request.id));
        let cgroup = |path: String| inner.cgroup_layout.clone().map(|layout| Cgroup { layout, path });
        // Never reuse a cgroup path, so that an old container's dying processes cannot appear in a new container's
        // cgroup.
        let path = format!("{}/{}-{:x}", inner.config.cgroup_parent, request.id, now_unix_ns());
        let meta = ContainerMeta {
            labels: request.labels.clone(),
            stop_signal: request.stop_signal,
            cgroup: cgroup(path),
            log: request.log_options.driver,
            users: self.allocate_id_range(request)?,
            runtime: inner.runtime.as_ref().map(|runtime| runtime.path.clone()),
            sandbox: Sandbox::for_request(&inner.config, request),
            layer_bytes: request.layer_bytes,
            post_start: request.options.post_start.iter().map(Into::into).collect(),
            pre_stop: request.options.pre_stop.iter().map(Into::into).collect(),
            probe_address: request.probe_address,
            loopback_ports: request.options.loopback_ports.clone(),
        };
        let apparmor = inner.apparmor.select_profile(&request.options.apparmor);
        let apparmor = apparmor.map_err(|reason| Error::Invalid { id: request.id.clone(), reason })?;
        remove_directory(&partial).map_err(context())?;
        let write = || -> io::Result<()> {
            fs::create_dir(&partial)?;
            let shims = cgroup(shims_cgroup_path(&inner.config));
            let mut request = request.clone();
            request.options.apparmor.clone_from(&apparmor);
            request.limits = request.limits.without_unsupported(&inner.missing_controllers);
            request.lower_dirs.push(inner.base_layer.clone());
            inner.memory_files.write(&request.id, &request.memory_files, meta.users)?;
            bundle::write(&partial, &final_dir, &request, &meta, shims.as_ref(), &inner.memory_files)?;
            if let Some(bytes) = request.layer_bytes {
                quota::set_project_quota(&bundle::OVERLAY_DIRS.map(|name| partial.join(name)), bytes)?;
            }
            fs::write(partial.join(META_FILE), serde_json::to_vec(&meta)?)?;
            fs::rename(&partial, &final_dir)
        };
        if let Err(error) = write() {
            let _ = remove_directory(&partial);
            inner.memory_files.remove(&request.id);
            return Err(context()(error));
        }
        Ok(Arc::new(ContainerEntry::new(&inner.config, &request.id, meta, State::Created)))
    }

    /// Allocates the host ID range for a container with a user namespace. The caller holds `id_allocation`, so no two
    /// containers get the same range.
    pub(super) fn allocate_id_range(&self, request: &ContainerRequest) -> Result<Option<IdRange>> {
        if request.options.userns == Userns::Host {
            return Ok(None);
        }
        let rejected = |reason: &str| Err(Error::Invalid { id: request.id.clone(), reason: reason.into() });
        if in_user_namespace() {
            return rejected("cannot create a user namespace: this node already runs in one");
        }
        let mut members = request.sandbox.iter().flat_map(|sandbox| self.sandbox_members(sandbox));
        if let Some(ids) = members.find_map(|entry| entry.meta.users) {
            return Ok(Some(ids));
        }
        let entries = self.lock_entries();
        let used_ranges = entries.values().filter_map(|entry| entry.meta.users);
        match self.inner.config.user_ids.find_free_range(used_ranges) {
            Some(ids) => Ok(Some(ids)),
            None => rejected("this node has no free ID range for a user namespace"),
        }
    }

    pub(super) async fn adopt_containers(&self) -> Result<()> {
        let root = containers_dir(&self.inner.config.root_dir);
        let context = || io_error(format!("cannot read {}", root.display()));
        for dir_entry in fs::read_dir(&root).map_err(context())? {
            let path = dir_entry.map_err(context())?.path();
            let Some(id) = path.file_name().and_then(|name| name.to_str()) else {
                continue;
            };
            let meta =
                fs::read(path.join(META_FILE)).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
            let Some(mut meta): Option<ContainerMeta> = meta.filter(|_| !id.ends_with(PARTIAL_SUFFIX)) else {
                // The container was only partly created or removed.
                remove_directory(&path).map_err(context())?;
                continue;
            };
            // Ignore a cgroup outside our own parent cgroup: if this disk was cloned from a node on the same host, the
            // cgroup belongs to that node.
            let config = &self.inner.config;
            if !config.run_dir.join(id).exists() {
                meta.cgroup =
                    meta.cgroup.filter(|cgroup| Path::new(&cgroup.path).starts_with(&config.cgroup_parent));
            }
            let entry = Arc::new(ContainerEntry::new(&self.inner.config, id, meta, State::Created));
            self.recover_state(&entry).await;
            self.lock_entries().insert(id.into(), entry);
        }
        // Remove the secrets and configs of containers that exited while no daemon was running.
        let needs_files = |id: &str| self.entry(id).is_ok_and(|entry| !entry.is_finished());
        let outcome = self.inner.memory_files.retain(needs_files);
        outcome.map_err(io_error("cannot remove the secrets and configs of former containers"))
    }

    /// Recovers the state of a container after a period without a daemon.
    pub(super) async fn recover_state(&self, entry: &Arc<ContainerEntry>) {
        if let Some(exit) = entry.read_exit_record() {
            entry.state.send_replace(State::Exited(exit));
            return;
        }
        if !entry.run_directory.exists() && !entry.was_started() {
            return;
        }
        thaw_if_marked(entry);
        if let Some((client, running)) = entry.connect_shim().await {
            entry.state.send_replace(State::Running(running));
            return self.watch(entry.clone(), Some(client));
        }
        // Reread the exit record before declaring the shim lost, because the container may have exited normally since
        // the first read.
        let lost = entry.clone();
        let exit =
            run_blocking(move || lost.read_exit_record().unwrap_or_else(|| record_lost_exit(&lost, None)))
                .await;
        entry.state.send_replace(State::Exited(exit));
    }

    /// Waits in a background task for a running container to exit.
    pub(super) fn watch(&self, entry: Arc<ContainerEntry>, client: Option<ShimClient>) {
        let executor = self.clone();
        tokio::spawn(async move {
            let result = entry.await_exit(client).await;
            let exit = match result {
                Ok(exit) => exit,
                Err(_) => {
                    let _ = entry.wait_for_shim_exit().await;
                    let lost = entry.clone();
                    let end =
                        move || lost.read_exit_record().unwrap_or_else(|| record_lost_exit(&lost, None));
                    run_blocking(end).await
                }
            };
            executor.record_exit(&entry, exit);
        });
    }
}
