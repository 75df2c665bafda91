//! Opens a job's Dockerfile, contexts, secrets and SSH agents, so that mistakes surface before any step runs.

use super::agent::Agents;
use super::context::{BuildContext, Directory, HashCache, Kind, StdinContext, Tree, resolve};
use super::git::{GitSource, Origin};
use super::{Dockerfile, Job, Secret, run_blocking};
use crate::{Failure, pb};
use anyhow::{Context as _, Result, anyhow, bail, ensure};
use bytes::Bytes;
use rswarm_dockerfile::{DOCKERFILE_BYTES_MAX, GitUrl, IgnoreRules};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

const SECRET_BYTES_MAX: usize = 500 << 10;
const DEFAULT_NAMES: [&str; 3] = ["Dockerfile", "dockerfile", "Containerfile"];

/// The client-side inputs that the daemon can request during a build.
#[derive(Default)]
pub struct Inputs {
    pub start: pb::BuildStart,
    /// The Dockerfile's name in messages.
    pub dockerfile_name: String,
    /// The build contexts by name. The main context has an empty name.
    pub contexts: BTreeMap<String, BuildContext>,
    pub secrets: BTreeMap<String, Bytes>,
    pub agents: Agents,
    checkouts: Vec<TempDir>,
}

/// Where the files of a build context come from.
enum Source {
    Local(PathBuf),
    Checkout(Directory),
    Stdin,
}

/// Where a Dockerfile or an ignore file is looked up.
#[derive(Clone, Copy)]
enum Scope<'a> {
    /// On this machine, relative to a directory.
    Local(&'a Path),
    /// Inside a build context, which symlinks cannot escape.
    Confined(&'a dyn Tree),
}

impl Inputs {
    pub async fn load(job: Job, on_fetch: &dyn Fn(&str)) -> Result<Self> {
        let mut inputs = Self { start: job.start, ..Self::default() };
        if let Some(epoch) = std::env::var("SOURCE_DATE_EPOCH").ok().filter(|epoch| !epoch.is_empty()) {
            inputs.start.args.entry("SOURCE_DATE_EPOCH".into()).or_insert(epoch);
        }
        inputs.start.ssh_ids = job.ssh.keys().cloned().collect();
        inputs.agents = run_blocking(|| Agents::new(job.ssh)).await?;
        for (id, secret) in job.secrets {
            inputs.add_secret(&id, secret).await.with_context(|| format!("cannot read the secret `{id}`"))?;
        }
        let source =
            if job.context == "-" { Source::Stdin } else { inputs.locate(&job.context, on_fetch).await? };
        let (context, name, text) = run_blocking(move || open_context(source, job.dockerfile)).await?;
        inputs.dockerfile_name = name;
        inputs.start.dockerfile = text.into();
        inputs.contexts.insert(String::new(), context);
        for (name, location) in job.contexts {
            let image = location.strip_prefix("docker-image://");
            ensure!(image != Some(""), "the context `{name}` needs an image after docker-image://");
            inputs.start.contexts.insert(name.clone(), image.unwrap_or_default().into());
            if image.is_none() {
                let source = inputs.locate(&location, on_fetch).await?;
                // A named context has no Dockerfile, so pass an empty one. Only the context's own `.dockerignore` then
                // applies.
                let (context, ..) =
                    run_blocking(|| open_context(source, Dockerfile::Inline(String::new()))).await?;
                inputs.contexts.insert(name, context);
            }
        }
        Ok(inputs)
    }

    async fn add_secret(&mut self, id: &str, secret: Secret) -> Result<()> {
        let value = match secret {
            Secret::File(path) => run_blocking(move || read_file(&path, SECRET_BYTES_MAX)).await?,
            Secret::Value(value) => read_limited(&value[..], SECRET_BYTES_MAX)?,
            Secret::Cluster(name) => {
                self.start.cluster_secrets.insert(id.into(), name);
                return Ok(());
            }
        };
        self.secrets.insert(id.into(), value.into());
        Ok(())
    }

    async fn locate(&mut self, location: &str, on_fetch: &dyn Fn(&str)) -> Result<Source> {
        let is_local = tokio::fs::try_exists(location).await.unwrap_or(false);
        let Some(url) = GitUrl::parse(location).filter(|_| !is_local) else {
            if location.contains("://") && !is_local {
                let failure = Failure::usage_error(
                    "a context URL must name a Git repository, as in https://HOST/REPOSITORY.git",
                );
                bail!(failure.with_help("to build from an archive, run `curl -L URL | rswarm build -`"));
            }
            return Ok(Source::Local(location.into()));
        };
        let keep_git_dir = self
            .start
            .args
            .get("BUILDKIT_CONTEXT_KEEP_GIT_DIR")
            .is_some_and(|value| value == "1" || value.eq_ignore_ascii_case("true"));
        let source = GitSource { url, origin: Origin::User, keep_git_dir, checksum: "" };
        on_fetch(&source.name());
        let (temp, files) = source.check_out().await?;
        self.checkouts.push(temp);
        Ok(Source::Checkout(files))
    }
}

/// Opens a context with its ignore rules. Also returns the Dockerfile's name and contents.
fn open_context(source: Source, dockerfile: Dockerfile) -> Result<(BuildContext, String, Vec<u8>)> {
    // As in Docker, `.dockerignore` does not apply to an archive from stdin.
    let has_rules = !matches!(source, Source::Stdin);
    let (mut context, directory) = match source {
        Source::Local(path) => (open_directory(&path)?, Some(path)),
        Source::Checkout(files) => (BuildContext::new(files), None),
        Source::Stdin => {
            let piped = StdinContext::read(io::stdin().lock())
                .context("cannot read the context from standard input")?;
            if let Some(text) = piped.dockerfile {
                ensure!(
                    dockerfile == Dockerfile::Default,
                    "standard input is not a tar archive, so --file cannot be used"
                );
                let text = read_limited(&text[..], DOCKERFILE_BYTES_MAX)
                    .context("standard input is not a Dockerfile")?;
                return Ok((BuildContext::new(piped.archive), "Dockerfile".into(), text));
            }
            (BuildContext::new(piped.archive), None)
        }
    };
    let confined = Scope::Confined(&*context.tree);
    // Let a `.dockerignore` symlink point outside a local context: its target is not uploaded, and skipping it would
    // expose ignored files.
    let root = directory.as_deref().map_or(confined, Scope::Local);
    let (location, text) = match dockerfile {
        Dockerfile::Inline(text) => (None, read_limited(text.as_bytes(), DOCKERFILE_BYTES_MAX)),
        Dockerfile::Path(path) if path == Path::new("-") => {
            (None, read_limited(io::stdin().lock(), DOCKERFILE_BYTES_MAX))
        }
        Dockerfile::Path(path) if directory.is_some() => {
            let text = read_file(&path, DOCKERFILE_BYTES_MAX);
            (Some((Scope::Local(Path::new("")), path)), text)
        }
        Dockerfile::Path(path) => {
            let text = confined
                .read(&path)?
                .with_context(|| format!("the context has no file `{}`", path.display()));
            (Some((confined, path)), text)
        }
        Dockerfile::Default => {
            let found =
                DEFAULT_NAMES.iter().find_map(|name| Some((name, confined.read(name.as_ref()).transpose()?)));
            let (name, text) = found.ok_or_else(|| missing_dockerfile(directory.as_deref()))?;
            (Some((root, name.into())), text)
        }
    };
    let text = text.context("cannot read the Dockerfile")?;
    if has_rules {
        let specific_ignore =
            location.iter().map(|(scope, path)| (*scope, path.with_added_extension("dockerignore")));
        let mut files = specific_ignore.chain([(root, ".dockerignore".into())]);
        let rules = files.find_map(|(scope, path)| scope.read_rules(&path).transpose());
        context.ignore = rules.transpose()?.unwrap_or_default();
    }
    let name = location.map_or("Dockerfile".into(), |(_, path)| path.display().to_string());
    Ok((context, name, text))
}

fn open_directory(path: &Path) -> Result<BuildContext> {
    let directory = Directory::new(path, None).map_err(|error| {
        let failure =
            Failure::general(format!("cannot open the build context `{}`: {error}", path.display()));
        if path.is_file() {
            failure.with_help("use `-f FILE .` for a Dockerfile, or `- < FILE` for an archive")
        } else {
            failure
        }
    })?;
    Ok(BuildContext { hash_cache: HashCache::for_user(directory.path()), ..BuildContext::new(directory) })
}

fn missing_dockerfile(directory: Option<&Path>) -> Failure {
    let message = match directory {
        Some(path) if path.join("Dockerfile").is_symlink() => {
            format!("the Dockerfile in `{}` is a link to a file that is not in the context", path.display())
        }
        Some(path) => format!("no Dockerfile in `{}`", path.display()),
        None => "no Dockerfile in the build context".into(),
    };
    Failure::general(message)
        .with_help("specify its path with `-f FILE`, or with `dockerfile` in a Compose file")
}

impl Scope<'_> {
    /// Returns `None` unless the path leads to a regular file.
    fn read(self, path: &Path) -> Result<Option<Vec<u8>>> {
        match self {
            Self::Local(directory) => {
                let path = directory.join(path);
                path.is_file().then(|| read_file(&path, DOCKERFILE_BYTES_MAX)).transpose()
            }
            Self::Confined(tree) => {
                let Some((resolved, Kind::File)) = resolve(tree, path.as_os_str().as_bytes())? else {
                    return Ok(None);
                };
                let read = || read_limited(tree.open(&resolved)?, DOCKERFILE_BYTES_MAX);
                read().map(Some).with_context(|| path.display().to_string())
            }
        }
    }

    fn read_rules(self, path: &Path) -> Result<Option<IgnoreRules>> {
        let text = self.read(path)?;
        // Reject a dangling `.dockerignore` symlink, because building without its rules would upload files that should
        // be excluded.
        let is_broken =
            text.is_none() && matches!(self, Self::Local(directory) if directory.join(path).is_symlink());
        ensure!(!is_broken, "{} is a link to a file that does not exist: fix or remove it", path.display());
        let rules = text.map(|text| IgnoreRules::parse(&text)).transpose();
        rules.map_err(|error| anyhow!("{}:{}: {}", path.display(), error.lines.first.max(1), error.message))
    }
}

fn read_file(path: &Path, bytes_max: usize) -> Result<Vec<u8>> {
    let read = || read_limited(File::open(path)?, bytes_max);
    read().with_context(|| path.display().to_string())
}

fn read_limited(input: impl Read, bytes_max: usize) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    input.take(bytes_max as u64 + 1).read_to_end(&mut bytes)?;
    ensure!(bytes.len() <= bytes_max, "the input is larger than {} KiB", bytes_max >> 10);
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_dockerfile_selects_the_ignore_file() {
        let temp = tempfile::tempdir().unwrap();
        for (file, text, expected) in [
            (".dockerignore", "a", "no Dockerfile in"),
            ("Containerfile", "", r#"Containerfile ["a"]"#),
            ("Containerfile.dockerignore", "b", r#"Containerfile ["b"]"#),
            ("Dockerfile", "", r#"Dockerfile ["a"]"#),
            (".dockerignore", "a\n!", ".dockerignore:2: "),
        ] {
            std::fs::write(temp.path().join(file), text).unwrap();
            let found = match open_context(Source::Local(temp.path().into()), Dockerfile::Default) {
                Ok((context, name, _)) => format!("{name} {:?}", context.ignore.patterns()),
                Err(error) => error.to_string(),
            };
            assert!(found.starts_with(expected), "{file}: {found}");
        }
    }

    #[test]
    fn a_broken_link_to_the_ignore_file_is_an_error() {
        let temp = tempfile::tempdir().unwrap();
        std::fs::write(temp.path().join("Dockerfile"), "").unwrap();
        std::os::unix::fs::symlink("missing", temp.path().join(".dockerignore")).unwrap();
        let error = open_context(Source::Local(temp.path().into()), Dockerfile::Default).err().unwrap();
        assert!(error.to_string().starts_with(".dockerignore is a link"), "{error}");
    }

    #[tokio::test]
    async fn an_oversized_secret_is_rejected() {
        let error = Inputs::default().add_secret("a", Secret::Value(vec![0; SECRET_BYTES_MAX + 1])).await;
        assert_eq!(error.unwrap_err().to_string(), "the input is larger than 500 KiB");
    }
}
