//! The steps behind the public operations: adopting, starting, watching and removing containers.

use super::entry::{Entry, Meta, PARTIAL, containers, partial, record_lost_exit, remove_directory, unix_ns};
use super::leftovers::Leftovers;
use super::memory_files::MemoryFiles;
use super::runtime::Runtime;
use super::shim::{Client, Program};
use super::{
    Config, ContainerRequest, EVENTS_MAX, Error, Event, Executor, Exit, Inner, KILL_TIMEOUT, META_FILE,
    Result, Running, State, apparmor, blocking, bundle, io_error, quota, shims_path,
};
use crate::files::Ids;
use rswarm_control::model::Userns;
use rswarm_shim::cgroup::{Cgroup, Layout, MissingController};
use rswarm_shim::in_user_namespace;
use rswarm_shim::protocol::{Ready, Request};
use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast;
use tokio::time::timeout;

/// The usable cgroups, or the reason why there are none.
pub(super) fn usable_cgroups(
    config: &Config,
) -> std::result::Result<(Layout, Vec<MissingController>), String> {
    let mount = &config.cgroup_mount;
    let layout =
        Layout::detect(mount).ok_or_else(|| format!("no cgroups are mounted at {}", mount.display()))?;
    let shims = Cgroup { layout: layout.clone(), path: shims_path(config) };
    shims.create().map_err(|error| error.to_string())?;
    Ok((layout, shims.lacks()))
}

/// Removes the containers' parent cgroups, skipping those in use.
pub(super) fn remove_idle_cgroups(layout: Option<&Layout>, config: &Config) {
    for path in [shims_path(config), config.cgroup_parent.clone()] {
        let Some(layout) = layout.cloned() else { return };
        let cgroup = Cgroup { layout, path };
        let _ = cgroup.remove(Duration::ZERO);
        cgroup.remove_from_other_hierarchies();
    }
}

impl Executor {
    pub(super) async fn adopted(config: Config) -> Result<Self> {
        for directory in [containers(&config.root_dir), config.run_dir.clone()] {
            fs::create_dir_all(&directory)
                .map_err(io_error(format!("cannot create {}", directory.display())))?;
        }
        let program = Program::seal().map_err(io_error("cannot load the shim binary into memory"))?;
        let (layout, lacks, unlimited) = match usable_cgroups(&config) {
            Ok((layout, lacks)) if lacks.is_empty() => (Some(layout), lacks, None),
            Ok((layout, lacks)) => {
                let reason = format!("missing cgroup controllers: {lacks:?}");
                (Some(layout), lacks, Some(reason))
            }
            Err(reason) => (None, Vec::new(), Some(reason)),
        };
        let runtime = match &config.runtime {
            Some(path) => {
                let found = Runtime::find(path, layout.as_ref()).await;
                Some(found.map_err(|error| {
                    // Keep the cgroups if containers from a previous daemon still exist.
                    let kept = fs::read_dir(containers(&config.root_dir));
                    if kept.is_ok_and(|mut kept| kept.next().is_none()) {
                        remove_idle_cgroups(layout.as_ref(), &config);
                    }
                    Error::Runtime(error)
                })?)
            }
            None => None,
        };
        let (events, _) = broadcast::channel(EVENTS_MAX);
        let (creations, id_allocation, entries) = Default::default();
        let leftovers = Leftovers::new(&config.root_dir);
        let memory_files = MemoryFiles::new(&config.run_dir);
        let base_layer = config.root_dir.join("ground");
        bundle::create_base_layer(&base_layer)
            .map_err(io_error(format!("cannot create {}", base_layer.display())))?;
        let inner = Inner {
            config,
            program,
            layout,
            lacks,
            unlimited,
            runtime,
            apparmor: blocking(apparmor::AppArmor::open).await,
            creations,
            id_allocation,
            entries,
            leftovers,
            memory_files,
            base_layer,
            events,
        };
        let executor = Self { inner: Arc::new(inner) };
        executor.inner.leftovers.open().await.map_err(io_error("cannot clean up removed containers"))?;
        executor.adopt().await?;
        Ok(executor)
    }

    pub(super) fn announce(&self, event: Event) {
        // An error means that there are no subscribers.
        let _ = self.inner.events.send(event);
    }

    /// Records the exit of a container, and emits the event once.
    pub(super) fn settle(&self, entry: &Entry, exit: Exit) {
        let event = Event::Exited { id: entry.id.clone(), exit: exit.clone() };
        let end = |state: &mut State| {
            let is_new = !matches!(state, State::Exited(_));
            if is_new {
                *state = State::Exited(exit);
            }
            is_new
        };
        let changed = entry.stat_files.close(|| entry.state.send_if_modified(end));
        if changed {
            self.inner.memory_files.remove(&entry.id);
            self.announce(event);
        }
    }

    /// Kills all processes of a running container, and waits for the exit record.
    pub(super) async fn end(&self, entry: &Arc<Entry>) -> Result<Exit> {
        if entry.call(&Request::KillAll).await.is_err() {
            let entry = entry.clone();
            blocking(move || entry.force_kill()).await;
        }
        timeout(KILL_TIMEOUT, entry.exited()).await.map_err(|_| Error::Undead(entry.id.clone()))
    }

    pub(super) async fn start_entry(&self, entry: &Arc<Entry>) -> Result<Running> {
        let id = entry.id.as_str();
        let _operation = entry.operation.lock().await;
        match entry.state() {
            State::Running(running) => return Ok(running),
            State::Exited(_) => return Err(Error::Ended(id.into())),
            State::Created => {}
        }
        let launch = {
            let (executor, entry) = (self.clone(), entry.clone());
            move || {
                fs::create_dir_all(&entry.run_directory)?;
                executor.inner.program.launch(&entry.directory, &entry.run_directory)
            }
        };
        match blocking(launch).await {
            Ok(Ready::Running(running)) => {
                entry.state.send_replace(State::Running(running.clone()));
                self.announce(Event::Started { id: id.into(), pid: running.pid });
                self.watch(entry.clone(), None);
                Ok(running)
            }
            Ok(Ready::Failed(exit)) => {
                let message = exit.error.clone().unwrap_or_default();
                let code = exit.code;
                self.settle(entry, exit);
                Err(Error::Start { code, message })
            }
            Err(error) => {
                let message = format!("cannot start container {id}: {error}");
                let lost = entry.clone();
                let reason = message.clone();
                let exit = blocking(move || record_lost_exit(&lost, Some(reason))).await;
                self.settle(entry, exit);
                Err(Error::Start { code: 125, message })
            }
        }
    }

    pub(super) async fn remove_entry(&self, entry: &Arc<Entry>) -> Result<()> {
        let _operation = entry.operation.lock().await;
        if let State::Running(_) = entry.state() {
            self.end(entry).await?;
        }
        entry.wait_for_shim_exit().await?;
        self.inner.memory_files.remove(&entry.id);
        let (gone, trash) = (entry.clone(), self.inner.leftovers.reserve_path().await);
        let (sender, erased) = tokio::sync::oneshot::channel();
        tokio::task::spawn_blocking(move || {
            // The receiver is dropped only when the async runtime shuts down.
            let _ = sender.send(gone.erase(&trash));
            trash.clear();
        });
        let erased = erased.await.expect("the task always sends a result");
        erased.map_err(io_error(format!("cannot remove container {}", entry.id)))?;
        let mut entries = self.entries();
        // Another removal may have been faster, and a new container may have the same id by now.
        if entries.get(&entry.id).is_some_and(|present| Arc::ptr_eq(present, entry)) {
            entries.remove(&entry.id);
        }
        Ok(())
    }

    pub(super) fn write_bundle(&self, request: &ContainerRequest) -> Result<Arc<Entry>> {
        let inner = &self.inner;
        let home = containers(&inner.config.root_dir).join(&request.id);
        let partial = partial(&home);
        let what = || io_error(format!("cannot create container {}", request.id));
        let cgroup = |path: String| inner.layout.clone().map(|layout| Cgroup { layout, path });
        // The path is never reused, so that the dying processes of one container are not found in the cgroup
        // of the next.
        let path = format!("{}/{}-{:x}", inner.config.cgroup_parent, request.id, unix_ns());
        let meta = Meta {
            labels: request.labels.clone(),
            stop_signal: request.stop_signal,
            cgroup: cgroup(path),
            log: request.log.driver,
            users: self.users(request)?,
            runtime: inner.runtime.as_ref().map(|runtime| runtime.path.clone()),
        };
        let apparmor = inner.apparmor.choose(&request.options.apparmor);
        let apparmor = apparmor.map_err(|reason| Error::Invalid { id: request.id.clone(), reason })?;
        remove_directory(&partial).map_err(what())?;
        let write = || -> io::Result<()> {
            fs::create_dir(&partial)?;
            let shims = cgroup(shims_path(&inner.config));
            let mut request = request.clone();
            request.options.apparmor.clone_from(&apparmor);
            request.limits = request.limits.without(&inner.lacks);
            request.lower.push(inner.base_layer.clone());
            inner.memory_files.write(&request.id, &request.files, meta.users)?;
            bundle::write(&partial, &home, &request, &meta, shims.as_ref(), &inner.memory_files)?;
            if let Some(bytes) = request.layer_bytes {
                quota::limit(&bundle::LAYER.map(|name| partial.join(name)), bytes)?;
            }
            fs::write(partial.join(META_FILE), serde_json::to_vec(&meta)?)?;
            fs::rename(&partial, &home)
        };
        if let Err(error) = write() {
            let _ = remove_directory(&partial);
            inner.memory_files.remove(&request.id);
            return Err(what()(error));
        }
        Ok(Arc::new(Entry::new(&inner.config, &request.id, meta, State::Created)))
    }

    /// Allocates the host ID range for a container with a user namespace. The caller holds `id_allocation`, so no two
    /// containers get the same range.
    pub(super) fn users(&self, request: &ContainerRequest) -> Result<Option<Ids>> {
        if request.options.userns == Userns::Host {
            return Ok(None);
        }
        let rejected = |reason: &str| Err(Error::Invalid { id: request.id.clone(), reason: reason.into() });
        if in_user_namespace() {
            return rejected("cannot create a user namespace: this node already runs in one");
        }
        let entries = self.entries();
        let taken = entries.values().filter_map(|entry| entry.meta.users);
        match self.inner.config.user_ids.free(taken) {
            Some(ids) => Ok(Some(ids)),
            None => rejected("this node has no free ID range for a user namespace"),
        }
    }

    pub(super) async fn adopt(&self) -> Result<()> {
        let root = containers(&self.inner.config.root_dir);
        let what = || io_error(format!("cannot read {}", root.display()));
        for found in fs::read_dir(&root).map_err(what())? {
            let path = found.map_err(what())?.path();
            let Some(id) = path.file_name().and_then(|name| name.to_str()) else {
                continue;
            };
            let meta =
                fs::read(path.join(META_FILE)).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
            let Some(mut meta): Option<Meta> = meta.filter(|_| !id.ends_with(PARTIAL)) else {
                // The container was only partly created or removed.
                remove_directory(&path).map_err(what())?;
                continue;
            };
            // If this disk is a clone and the original node runs on the same host, the cgroup belongs to that node.
            let config = &self.inner.config;
            if !config.run_dir.join(id).exists() {
                meta.cgroup =
                    meta.cgroup.filter(|cgroup| Path::new(&cgroup.path).starts_with(&config.cgroup_parent));
            }
            let entry = Arc::new(Entry::new(&self.inner.config, id, meta, State::Created));
            self.recover_state(&entry).await;
            self.entries().insert(id.into(), entry);
        }
        // Containers may have exited while no daemon was running.
        let needs = |id: &str| self.entry(id).is_ok_and(|entry| !matches!(entry.state(), State::Exited(_)));
        let kept = self.inner.memory_files.keep(needs);
        kept.map_err(io_error("cannot remove the secrets and configs of former containers"))
    }

    /// Recovers the state of a container after a period without a daemon.
    pub(super) async fn recover_state(&self, entry: &Arc<Entry>) {
        if let Some(exit) = entry.exit_record() {
            entry.state.send_replace(State::Exited(exit));
            return;
        }
        if !entry.run_directory.exists() && !entry.was_started() {
            return;
        }
        if let Some((client, running)) = entry.reach().await {
            entry.state.send_replace(State::Running(running));
            return self.watch(entry.clone(), Some(client));
        }
        // The container may have exited normally between the two checks.
        let lost = entry.clone();
        let exit =
            blocking(move || lost.exit_record().unwrap_or_else(|| record_lost_exit(&lost, None))).await;
        entry.state.send_replace(State::Exited(exit));
    }

    /// Waits in a background task for a running container to exit.
    pub(super) fn watch(&self, entry: Arc<Entry>, client: Option<Client>) {
        let executor = self.clone();
        tokio::spawn(async move {
            let result = entry.await_exit(client).await;
            let exit = match result {
                Ok(exit) => exit,
                Err(_) => {
                    let _ = entry.wait_for_shim_exit().await;
                    let lost = entry.clone();
                    let end = move || lost.exit_record().unwrap_or_else(|| record_lost_exit(&lost, None));
                    blocking(end).await
                }
            };
            executor.settle(&entry, exit);
        });
    }
}
