//! Runs the `stack deploy` logic for a Git sync, returning the request instead of sending it. The process is sandboxed
//! to the checkout, so paths in the Compose files need no checks here.

use super::build::BuildPolicy;
use super::deploy::{DeployOptions, deploy_or_prepare};
use super::discovery::{find_stacks, open_stack};
use crate::failure::format_error;
use crate::output::terminal::Output;
use crate::remote::Target;
use crate::{Context, Failure, pb};
use anyhow::{Context as _, Result};
use rswarm_client::Connection;
use rswarm_formats::files::repository::{ErrorKind, Layout, PrepareOptions, SourceError, StackSource};
use rswarm_formats::files::set::DeployMode;
use std::cell::{Cell, RefCell};
use std::io;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::rc::Rc;

/// Lists the stacks of the checkout at `root`.
pub fn discover(root: &Path, layout: &Layout) -> Result<Vec<StackSource>, SourceError> {
    let mut cx = context(None, CapturedOutput::default());
    find_stacks(&mut cx, root, layout, |error| to_source_error(error).message).map_err(to_source_error)
}

/// Builds a stack's images and uploads its files through `api`. Returns the request that deploys it, and warnings.
pub fn prepare(
    root: &Path,
    layout: &Layout,
    stack: &PrepareOptions,
    api: UnixStream,
) -> Result<(pb::DeclaredSet, Vec<String>), SourceError> {
    let printed = CapturedOutput::default();
    let request = async {
        let mut cx = context(Some(connect(api)?.with_namespace(&stack.namespace)?), printed.clone());
        let (source, options) =
            (open_stack(root, &stack.directory, layout)?, DeployOptions::for_sync(stack)?);
        let compose_project = stack.is_compose.then(Default::default);
        let mode = DeployMode { prune: stack.prune, compose_project, ..DeployMode::default() };
        let set = deploy_or_prepare(&mut cx, source, &stack.name, mode, BuildPolicy::RequireImage, &options)
            .await?;
        set.context("the sync produced no deployment request")
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let set = runtime
        .map_err(|error| ErrorKind::Unavailable.error(error))?
        .block_on(request)
        .map_err(to_source_error)?;
    let printed = String::from_utf8_lossy(&printed.0.take()).into_owned();
    let warnings =
        printed.lines().filter_map(|line| line.strip_prefix("Warning: ").or(line.strip_prefix("Note: ")));
    Ok((set, warnings.map(str::to_owned).collect()))
}

fn connect(api: UnixStream) -> io::Result<Connection> {
    api.set_nonblocking(true)?;
    let api = Cell::new(Some(tokio::net::UnixStream::from_std(api)?));
    Ok(Connection::with_connector(Box::new(move || api.take().ok_or(io::ErrorKind::NotConnected.into()))))
}

fn context(connection: Option<Connection>, printed: CapturedOutput) -> Context {
    let mut cx = Context::with_stdio(Target::with_connection(connection), false, Default::default, |_| {
        Box::pin(async { anyhow::bail!("host checks are not available during a Git sync") })
    });
    cx.out = Output::new(Box::new(io::sink()), false);
    cx.err = Output::new(Box::new(printed), false);
    (cx.is_terminal, cx.use_colors) = (false, false);
    cx
}

fn to_source_error(error: anyhow::Error) -> SourceError {
    let kind = error.chain().find_map(|cause| match cause.downcast_ref::<rswarm_client::Error>() {
        Some(error) => Some(Failure::from(error.clone()).kind),
        None => cause.downcast_ref::<Failure>().map(|failure| failure.kind),
    });
    // Reword "permission denied": the only unreadable files in a checkout are Git LFS pointers and submodules.
    let message = format_error(&error).replace(
        &io::Error::from(rustix::io::Errno::ACCESS).to_string(),
        "it is a Git LFS pointer or part of a submodule, which a sync does not fetch; commit the file itself",
    );
    kind.unwrap_or(ErrorKind::Invalid).error(message.trim_start_matches("Error: ").trim_end())
}

#[derive(Clone, Default)]
struct CapturedOutput(Rc<RefCell<Vec<u8>>>);

impl io::Write for CapturedOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.borrow_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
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
