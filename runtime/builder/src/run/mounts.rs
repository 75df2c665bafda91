//! Prepares the mounts of a RUN instruction.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use rswarm_containers::executor::{self, ContainerRequest, MemoryFile};
use rswarm_control::model::RedactedBytes;
use rswarm_dockerfile::{IgnoreRules, Mount, Permissions, Run, Source};

use super::agent::AgentSocket;
use super::cache_mounts::{self, CacheMount};
use crate::build::Build;
use crate::cache::{Key, TempPath};
use crate::copy::describe_missing;
use crate::files::{Changes, Kind, Tree, follow_symlinks};
use crate::session::Request;
use crate::step::{Files, StepRun};

/// The fixed name of a mount's source inside its temporary directory or cache record.
pub const MOUNT_SOURCE_NAME: &str = "mounted";

/// The resources behind a RUN step's mounts, which must be kept alive while the step runs.
#[derive(Default)]
pub struct Mounts<'a> {
    pub secrets: Vec<Bytes>,
    pub agents: Vec<AgentSocket>,
    copies: Vec<TempPath>,
    _caches: Vec<CacheMount<'a>>,
}

/// Waits for the stages that a step mounts, and returns the cache keys of the mounted files.
pub fn input_keys(build: &Build, run: &Run) -> Result<Vec<Key>> {
    let mut keys = Vec::new();
    for mount in &run.mounts {
        if let Mount::Bind { from, source, .. } | Mount::Cache { from, source, .. } = mount
            && *from != Source::Scratch
        {
            keys.push(source_key(build, from, source)?);
        }
    }
    Ok(keys)
}

pub fn source_key(build: &Build, from: &Source, source: &str) -> Result<Key> {
    match Files::of(build, from)? {
        Files::Context(context) => {
            collect_source_files(build, &*context.listing, from, source)?.content_key()
        }
        Files::Layers(rootfs) => Ok(Key::of(&(rootfs.layers_key, source))),
    }
}

/// Copies the source of a mount, so that writes are discarded and the timestamps are the current ones.
pub fn copy_source(build: &Build, from: &Source, source: &str) -> Result<TempPath> {
    let tree = Files::of(build, from)?.open(build)?;
    collect_source_files(build, &*tree, from, source)?.write(build.cache, &|| build.session.check_canceled())
}

fn collect_source_files(
    build: &Build,
    tree: &dyn Tree,
    from: &Source,
    source: &str,
) -> Result<Changes<'static>> {
    let (path, entry) =
        follow_symlinks(tree, Path::new(source))?.with_context(|| describe_missing(build, from, source))?;
    ensure!(
        matches!(entry.kind, Kind::Directory | Kind::File { .. }),
        "`{source}` is not a file or a directory"
    );
    let mut changes = Changes::default();
    let is_directory = entry.is_directory();
    let to = Path::new(MOUNT_SOURCE_NAME);
    changes.add(to, entry)?;
    if is_directory {
        changes.add_children(tree, &path, to, &IgnoreRules::default(), Path::new(""))?;
    }
    Ok(changes)
}

impl<'a> Mounts<'a> {
    pub fn prepare(step: &StepRun<'_, 'a>, run: &Run, request: &mut ContainerRequest) -> Result<Self> {
        let mut mounts = Self { _caches: cache_mounts::acquire(step, run, request)?, ..Self::default() };
        run.mounts.iter().try_for_each(|mount| mounts.add(step.build, mount, request))?;
        request.mounts.sort_by_key(|mount| Path::new(mount.target()).iter().count());
        mounts.create_nested_targets(request)?;
        Ok(mounts)
    }

    fn add(&mut self, build: &Build, mount: &Mount, request: &mut ContainerRequest) -> Result<()> {
        match mount {
            Mount::Cache { .. } => {}
            Mount::Bind { target, from, source, writable } => {
                let copy = copy_source(build, from, source)?;
                request.mounts.push(bind(copy.0.join(MOUNT_SOURCE_NAME), target, !writable));
                self.copies.push(copy);
            }
            Mount::Tmpfs { target, size_bytes } => {
                let target = target.clone();
                let size_bytes = *size_bytes;
                request.mounts.push(executor::Mount::Tmpfs {
                    target,
                    size_bytes,
                    mode: 0o1777,
                    exec: true,
                    owner: (0, 0),
                });
            }
            Mount::Script { target, content } => {
                request.memory_files.push(memory_file(
                    target,
                    content.as_bytes(),
                    Permissions { uid: 0, gid: 0, mode: 0o755 },
                ));
            }
            Mount::Secret { id, target, env, required, permissions } => {
                let Some(value) = read_secret(build, id)? else {
                    ensure!(!required, "the secret `{id}` is required: pass `--secret id={id},src=FILE`");
                    return Ok(());
                };
                request
                    .memory_files
                    .extend(target.iter().map(|target| memory_file(target, &value, *permissions)));
                if let Some(name) = env {
                    let text = str::from_utf8(&value).ok().filter(|text| !text.contains('\0'));
                    let text =
                        text.with_context(|| format!("the secret `{id}` is not text: mount it as a file"))?;
                    ensure!(!name.is_empty() && !name.contains('='), "`{name}` is not a variable name");
                    request.env.retain(|entry| !entry.starts_with(&format!("{name}=")));
                    request.env.push(format!("{name}={text}"));
                }
                self.secrets.push(value);
            }
            Mount::Ssh { id, .. } if !build.settings.request.ssh_ids.contains(id) => {}
            Mount::Ssh { id, target, permissions, .. } => {
                let socket = AgentSocket::listen(build.cache, id, *permissions)?;
                request.mounts.push(bind(socket.path.clone(), target, false));
                if !request.env.iter().any(|entry| entry.starts_with("SSH_AUTH_SOCK=")) {
                    request.env.push(format!("SSH_AUTH_SOCK={target}"));
                }
                self.agents.push(socket);
            }
        }
        Ok(())
    }

    /// Creates the mount points that lie inside a bind mount, since the shim cannot write to a read-only one.
    fn create_nested_targets(&self, request: &ContainerRequest) -> Result<()> {
        let is_file = |mount: &executor::Mount| matches!(mount, executor::Mount::Bind { source, .. } if !source.is_dir());
        let files = request.memory_files.iter().map(|file| (file.target.as_str(), true));
        let targets: Vec<_> =
            request.mounts.iter().map(|mount| (mount.target(), is_file(mount))).chain(files).collect();
        for outer in request.mounts.iter().filter(|mount| !is_file(mount)) {
            let executor::Mount::Bind { source, target, readonly: true } = outer else { continue };
            // Modify only this step's private copies. Cache mounts are skipped, because other steps can change them
            // concurrently.
            if !self.copies.iter().any(|copy| source.starts_with(&copy.0)) {
                continue;
            }
            let tree = crate::files::DiskTree::open(source)?;
            for (inner, is_file) in &targets {
                let Ok(relative) = Path::new(inner).strip_prefix(target) else { continue };
                let path = source.join(crate::files::resolve(&|path| tree.get(path), relative)?);
                let failed = || format!("cannot create the mount point {inner}");
                std::fs::create_dir_all(path.parent().filter(|_| *is_file).unwrap_or(&path))
                    .with_context(failed)?;
                if !path.exists() {
                    std::fs::File::create_new(path).with_context(failed)?;
                }
            }
        }
        Ok(())
    }
}

pub fn bind(source: PathBuf, target: &str, readonly: bool) -> executor::Mount {
    executor::Mount::Bind { source, target: target.into(), readonly }
}

fn memory_file(target: &str, bytes: &[u8], Permissions { uid, gid, mode }: Permissions) -> MemoryFile {
    MemoryFile { target: target.into(), uid, gid, mode, bytes: RedactedBytes(bytes.into()), signal: None }
}

fn read_secret(build: &Build, id: &str) -> Result<Option<Bytes>> {
    let session = build.session;
    match build.settings.request.cluster_secrets.get(id) {
        Some(name) => Ok(Some(session.wait(build.node.read_secret(name))??.into())),
        None => session.wait(session.request_value(Request::Secret(id.into())))?,
    }
}
