//! Reads stacks for a Git sync as `stack deploy` and `apply` do, but returns the request instead of sending it. The process is sandboxed
//! to the checkout, so paths in the Compose files need no checks here.

mod discovery;
mod manifests;

use crate::build::{BuildObserver, Job, run_all};
use crate::failure::describe_error;
use crate::stack::build::BuildPolicy;
use crate::stack::{self, Caller, Frontend, Options, ResolveImage};
use crate::{Client, Failure, Level, Purpose, Reporter, Warning, pb};
use anyhow::Result;
use discovery::{find_stacks, open_stack};
use futures_util::future::LocalBoxFuture;
use prost::Message as _;
use rswarm_client::Connection;
use rswarm_formats::files::repository::{
    ErrorKind, Format, Layout, PrepareOptions, SourceError, StackSource,
};
use rswarm_formats::files::set::DeployMode;
use rswarm_formats::terminal::escape;
use std::cell::{Cell, RefCell};
use std::io;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

/// Lists the stacks of the checkout at `root`.
pub fn discover(root: &Path, layout: &Layout) -> Result<Vec<StackSource>, SourceError> {
    // Warnings are dropped here, because `prepare` reports them again.
    find_stacks(&mut Vec::new(), root, layout, |error| to_source_error(error).message)
        .map_err(to_source_error)
}

/// Reads a stack, and returns it as its [`Format`] says, with warnings.
pub fn prepare(
    root: &Path,
    layout: &Layout,
    stack: &PrepareOptions,
    api: UnixStream,
) -> Result<(Vec<u8>, Vec<String>), SourceError> {
    let (encoded, mut warnings) = match stack.format {
        Format::Compose => prepare_compose_files(root, layout, stack, api)?,
        Format::Manifests => read_manifests(&root.join(&stack.directory)).map_err(to_source_error)?,
    };
    warnings.retain(|warning| warning.level() != Level::Info);
    Ok((encoded, warnings.iter().map(|warning| escape(&warning.to_string())).collect()))
}

fn read_manifests(directory: &Path) -> Result<(Vec<u8>, Vec<Warning>)> {
    let mut warnings = Vec::new();
    let directory: PathBuf = directory.components().collect();
    let objects = manifests::read_stack(&mut warnings, &directory)?;
    Ok((serde_json::to_vec(&objects)?, warnings))
}

/// Builds a stack's images and uploads its files through `api`. Returns the request that deploys it.
fn prepare_compose_files(
    root: &Path,
    layout: &Layout,
    stack: &PrepareOptions,
    api: UnixStream,
) -> Result<(Vec<u8>, Vec<Warning>), SourceError> {
    let request = async {
        let connection = connect(api)?.with_namespace(&stack.namespace)?;
        let mut frontend = SyncFrontend { connection, warnings: Vec::new() };
        let source = open_stack(root, &stack.directory, layout)?;
        let prepared = stack::prepare(&mut frontend, source, &stack.name, options(stack)).await?;
        anyhow::Ok((prepared.declared_set.encode_to_vec(), frontend.warnings))
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| ErrorKind::Unavailable.error(error))?;
    runtime.block_on(request).map_err(to_source_error)
}

fn options(stack: &PrepareOptions) -> Options {
    let compose_project = stack.is_compose.then(Default::default);
    Options {
        mode: DeployMode { prune: stack.prune, compose_project, ..DeployMode::default() },
        overrides: Default::default(),
        build_policy: if stack.build { BuildPolicy::All } else { BuildPolicy::RequireImage },
        resolve_image: Some(ResolveImage::Changed),
        on_conflict: None,
        with_registry_auth: false,
        abandon_data: false,
        one_shots: None,
        purpose: if stack.dry_run { Purpose::DryRun } else { Purpose::Apply },
        caller: Caller::Sync,
    }
}

fn connect(api: UnixStream) -> io::Result<Connection> {
    api.set_nonblocking(true)?;
    let api = Cell::new(Some(tokio::net::UnixStream::from_std(api)?));
    Ok(Connection::with_connector(Box::new(move || api.take().ok_or(io::ErrorKind::NotConnected.into()))))
}

fn to_source_error(error: anyhow::Error) -> SourceError {
    let kind = error.chain().find_map(|cause| match cause.downcast_ref::<rswarm_client::Error>() {
        Some(error) => Some(Failure::from(error.clone()).kind),
        None => cause.downcast_ref::<Failure>().map(|failure| failure.kind),
    });
    // Reword "permission denied": the only unreadable files in a checkout are Git LFS pointers and submodules.
    let message = describe_error(&error).replace(
        &io::Error::from(rustix::io::Errno::ACCESS).to_string(),
        "it is a Git LFS pointer or part of a submodule, which a sync does not fetch; commit the file itself",
    );
    kind.unwrap_or(ErrorKind::Invalid).error(message.trim_end())
}

/// Collects warnings, and ignores progress.
struct SyncFrontend {
    connection: Connection,
    warnings: Vec<Warning>,
}

impl Reporter for SyncFrontend {
    fn warn(&mut self, warning: Warning) -> io::Result<()> {
        self.warnings.warn(warning)
    }
}

impl Frontend for SyncFrontend {
    fn connect(&self) -> LocalBoxFuture<'_, Result<Client>> {
        Box::pin(async { Ok(self.connection.client(None)) })
    }

    fn run_builds<'a>(
        &'a mut self,
        client: &'a Client,
        jobs: Vec<Job>,
    ) -> LocalBoxFuture<'a, Result<Vec<pb::BuildResult>>> {
        Box::pin(async move { run_all(client, jobs, &RefCell::new(self)).await })
    }
}

impl BuildObserver for &mut SyncFrontend {
    fn warning(&mut self, label: &str, message: &str) {
        self.warnings.push(Warning::Dockerfile { service: label.to_owned(), message: message.to_owned() });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn each_directory_with_a_compose_file_is_a_stack_unless_its_parent_includes_it() {
        let temporary = tempfile::tempdir().unwrap();
        let root = temporary.path().canonicalize().unwrap().join("ops");
        for (name, text) in [
            ("compose.yaml", "include: [part/compose.yaml]"),
            ("part/compose.yaml", ""),
            (".devcontainer/compose.yaml", ""),
            ("apps/My Shop/docker-compose.yml", ""),
            ("apps/vote/compose.yaml", "name: development"),
            ("apps/vote/docker-stack.yml", "name: poll"),
            ("apps/vote/prod.yml", ""),
            ("broken/compose.yaml", "["),
            ("broken/inner/compose.yaml", ""),
            ("one/db/compose.yaml", ""),
            ("two/db/compose.yaml", ""),
            ("docs/example.yaml", ""),
        ] {
            fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            fs::write(root.join(name), format!("{text}\nservices: {{}}")).unwrap();
        }
        let list = |path: &str, file: Option<&str>| {
            let files = Vec::from_iter(file.map(str::to_owned));
            let stacks = discover(&root, &Layout { path: path.into(), files, ..Layout::default() }).ok()?;
            let names =
                stacks.iter().map(|it| format!("{}={}", it.directory, it.name.as_deref().unwrap_or("?")));
            Some(Vec::from_iter(names).join(", "))
        };
        let all = ".=ops, apps/My Shop=myshop, apps/vote=poll, broken=?, broken/inner=?, one/db=?, two/db=?";
        assert_eq!(list("", None).unwrap(), all);
        assert_eq!(list("/one/", None).unwrap(), "one/db=db");
        assert_eq!(list(".", Some("prod.yml")).unwrap(), "apps/vote=vote");
        assert_eq!(["docs", "missing", ".."].map(|path| list(path, None)), [None, None, None]);

        std::os::unix::fs::symlink("../.devcontainer", root.join("one/linked")).unwrap();
        let deployed = ["one/linked", "one/deleted"].map(str::to_owned).into();
        let stacks = discover(&root, &Layout { path: "one".into(), deployed, ..Layout::default() }).unwrap();
        let found = Vec::from_iter(stacks.iter().map(|it| (&*it.directory, it.name.is_ok())));
        assert_eq!(found, [("one/db", true), ("one/linked", false)]);
    }
}
