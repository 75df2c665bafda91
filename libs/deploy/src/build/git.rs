//! Checks out Git repositories with this machine's `git`, so that nodes need neither Git nor credentials.

use super::context::{CheckoutView, Directory, Kind, resolve};
use anyhow::{Context as _, Result, bail, ensure};
use rswarm_dockerfile::GitUrl;
use rustix::process::{Pid, Signal, kill_process_group};
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Stdio;
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::Command;

const OUTPUT_BYTES_MAX: u64 = 16 << 10;
const SETTINGS: &str = "core.autocrlf=false core.eol=lf core.hooksPath=/dev/null core.fsmonitor=false \
    core.logAllRefUpdates=false gc.auto=0 maintenance.auto=false http.lowSpeedLimit=1 http.lowSpeedTime=300";
/// The only environment variables (matched case-insensitively) that `git` inherits when the URL comes from a
/// Dockerfile.
const INHERITED_VARIABLES: &str = "PATH HTTP_PROXY HTTPS_PROXY ALL_PROXY NO_PROXY SSL_CERT_FILE SSL_CERT_DIR GIT_SSL_CAINFO \
    GIT_SSL_CAPATH GIT_EXEC_PATH";
/// Variables that are removed from the environment of `git`, because inside a Git hook they point at the user's own
/// repository.
const REPOSITORY_VARIABLES: &str = "GIT_DIR GIT_WORK_TREE GIT_INDEX_FILE GIT_COMMON_DIR GIT_OBJECT_DIRECTORY \
    GIT_ALTERNATE_OBJECT_DIRECTORIES GIT_QUARANTINE_PATH GIT_SHALLOW_FILE GIT_NAMESPACE GIT_CONFIG";

/// Where a Git URL came from, which determines the credentials that `git` may use.
#[derive(Clone, Copy)]
pub enum Origin<'a> {
    /// The user, whose Git configuration and credentials apply.
    User,
    /// An untrusted Dockerfile, which gets no credentials except the agent of `--ssh`.
    Dockerfile { agent: Option<&'a Path> },
}

pub struct GitSource<'a> {
    pub url: GitUrl,
    pub origin: Origin<'a>,
    pub keep_git_dir: bool,
    /// A prefix of the expected commit; may be empty.
    pub checksum: &'a str,
}

impl GitSource<'_> {
    /// The repository's URL without credentials or query, for display.
    pub fn name(&self) -> String {
        self.public_remote().split('?').next().unwrap_or_default().to_owned()
    }

    /// Checks out the repository. The files exist until the returned temporary directory is dropped.
    pub async fn check_out(&self) -> Result<(TempDir, Directory)> {
        let private = fs::Permissions::from_mode(0o700);
        let temp = tempfile::Builder::new().prefix("rswarm-git-").permissions(private).tempdir();
        let temp =
            temp.context("a Git URL in a build needs a temporary directory, and does not work in a sync")?;
        let files =
            self.check_out_in(temp.path()).await.with_context(|| format!("cannot fetch {}", self.name()))?;
        Ok((temp, files))
    }

    async fn check_out_in(&self, root: &Path) -> Result<Directory> {
        self.validate()?;
        let git = async |args: &[&str]| self.run(root, args).await;
        git(&["init", "-q", "--template="]).await?;
        git(&["remote", "add", "--", "origin", &self.public_remote()]).await?;
        let revision = self.fetch(root).await?;
        // For an annotated tag, the checksum may be that of the tag or of its commit.
        let ids = git(&["rev-parse", revision, &format!("{revision}^{{commit}}")]).await;
        let ids =
            ids.ok().with_context(|| format!("the repository has no commit `{}`", self.url.reference))?;
        let commit = ids.lines().last().unwrap_or_default();
        let checksum = self.checksum.to_lowercase();
        ensure!(
            ids.lines().any(|id| id.starts_with(&checksum)),
            "checksum mismatch: expected {checksum}, but the commit is {commit}"
        );
        git(&["checkout", "-q", "--detach", commit]).await?;
        if root.join(".gitmodules").exists() {
            let update = ["submodule", "-q", "update", "--init", "--recursive"];
            if git(&[&update[..], &["--depth=1"]].concat()).await.is_err() {
                // Retry with full clones of the submodules, because some servers only serve whole branches.
                git(&["submodule", "-q", "deinit", "--all", "--force"]).await?;
                let _ = fs::remove_dir_all(root.join(".git/modules"));
                git(&[&update[..], &["--no-recommend-shallow"]].concat()).await?;
            }
        }
        if self.keep_git_dir {
            // Recreate Git's index without inode numbers and timestamps, which would invalidate the build cache.
            git(&["read-tree", "HEAD"]).await?;
            git(&["submodule", "-q", "foreach", "--recursive", "git read-tree HEAD"]).await?;
            fs::remove_file(root.join(".git/FETCH_HEAD"))?;
        }
        let committed_seconds =
            git(&["log", "-1", "--no-show-signature", "--format=%ct"]).await?.parse().unwrap_or(0);
        let view = Some(CheckoutView { committed_seconds, keep_git_dir: self.keep_git_dir });
        match resolve(&Directory::new(root, view)?, self.url.directory.as_bytes())? {
            Some((path, Kind::Directory)) => Ok(Directory::new(&root.join(OsStr::from_bytes(&path)), view)?),
            _ => bail!("the repository has no directory `{}`", self.url.directory),
        }
    }

    fn validate(&self) -> Result<()> {
        let GitUrl { remote, reference, .. } = &self.url;
        let is_special = |c: char| c.is_control() || " :*?[\\^~".contains(c);
        ensure!(
            !reference.starts_with(['-', '+']) && !reference.contains(is_special),
            "`{reference}` is not a valid branch, tag or commit"
        );
        let needs_agent = !["http://", "https://", "git://"].iter().any(|scheme| remote.starts_with(scheme));
        if needs_agent && matches!(self.origin, Origin::Dockerfile { agent: None }) {
            bail!("SSH needs an agent; pass `--ssh default`, or use an https:// URL");
        }
        Ok(())
    }

    /// Returns the name of the fetched revision.
    async fn fetch(&self, root: &Path) -> Result<&str> {
        let reference = if self.url.reference.is_empty() { "HEAD" } else { &self.url.reference };
        let fetch = async |args: &[&str]| self.run(root, &[&["fetch", "-q"], args].concat()).await;
        let Err(error) = fetch(&["--depth=1", "--", "origin", reference]).await else {
            return Ok("FETCH_HEAD");
        };
        // Fetch the whole history, which is the only way to resolve an abbreviated commit hash.
        if reference.len() >= 4 && reference.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return fetch(&["--tags", "origin"]).await.map(|_| reference);
        }
        // Retry without `--depth`, because Git's "dumb" HTTP protocol does not support shallow fetches.
        if self.url.remote.starts_with("http") {
            return fetch(&["--", "origin", reference]).await.map(|_| "FETCH_HEAD");
        }
        Err(error)
    }

    async fn run(&self, root: &Path, args: &[&str]) -> Result<String> {
        let mut child = self
            .command(root)
            .args(args)
            .spawn()
            .context("cannot run `git`, which Git sources need on this machine")?;
        let leader = child.id().filter(|_| matches!(self.origin, Origin::Dockerfile { .. }));
        let mut group = ProcessGroup(leader.and_then(|id| Pid::from_raw(id.cast_signed())));
        let (output, errors) =
            tokio::join!(read_truncated(child.stdout.take()), read_truncated(child.stderr.take()));
        let status = child.wait().await?;
        group.0 = None;
        if status.success() {
            return Ok(output);
        }
        let errors =
            self.base_url_pair().iter().fold(errors, |text, (private, public)| text.replace(private, public));
        let lines =
            errors.lines().filter(|line| !line.is_empty()).map(|line| line.trim_start_matches("fatal: "));
        bail!("git {} failed ({status}): {}", args[0], lines.collect::<Vec<_>>().join("\n  "))
    }

    fn command(&self, root: &Path) -> Command {
        let mut git = Command::new("git");
        git.current_dir(root).args(SETTINGS.split(' ').flat_map(|setting| ["-c", setting]));
        git.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        for name in REPOSITORY_VARIABLES.split(' ') {
            git.env_remove(name);
        }
        if let Origin::Dockerfile { agent } = self.origin {
            let inherited = std::env::vars_os()
                .filter(|(name, _)| INHERITED_VARIABLES.split(' ').any(|it| name.eq_ignore_ascii_case(it)));
            git.process_group(0)
                .env_clear()
                .envs(inherited)
                .envs(agent.map(|socket| ("SSH_AUTH_SOCK", socket)));
            git.args(["-c", "credential.helper="]).envs([
                // Hides `.gitconfig` and `.netrc`.
                ("HOME", "/dev/null"),
                ("GIT_CONFIG_NOSYSTEM", "1"),
                ("GIT_TERMINAL_PROMPT", "0"),
                ("GIT_ALLOW_PROTOCOL", if agent.is_some() { "http:https:git:ssh" } else { "http:https:git" }),
                (
                    "GIT_SSH_COMMAND",
                    "ssh -F /dev/null -oBatchMode=yes -oIdentityFile=none -oConnectTimeout=30",
                ),
            ]);
        }
        // Pass the URL's credentials through the environment, so that they are not stored in `.git`, which can end up
        // in the image.
        if let Some((private, public)) = self.base_url_pair() {
            git.env("GIT_CONFIG_COUNT", "1").env("GIT_CONFIG_KEY_0", format!("url.{private}.insteadOf"));
            git.env("GIT_CONFIG_VALUE_0", public);
        }
        git
    }

    /// For an HTTP remote with credentials, returns `scheme://user@host/` and `scheme://host/`.
    fn base_url_pair(&self) -> Option<(String, String)> {
        let (scheme, rest) =
            self.url.remote.split_once("://").filter(|(scheme, _)| scheme.starts_with("http"))?;
        let (user, host) = rest.split('/').next()?.rsplit_once('@')?;
        Some((format!("{scheme}://{user}@{host}/"), format!("{scheme}://{host}/")))
    }

    fn public_remote(&self) -> String {
        let remote = &self.url.remote;
        self.base_url_pair()
            .map_or_else(|| remote.clone(), |(private, public)| remote.replacen(&private, &public, 1))
    }
}

/// Kills Git's subprocesses when a build is canceled.
struct ProcessGroup(Option<Pid>);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(leader) = self.0 {
            let _ = kill_process_group(leader, Signal::KILL);
        }
    }
}

/// Drains a pipe, and returns its first `OUTPUT_BYTES_MAX` bytes as text.
async fn read_truncated(pipe: Option<impl AsyncRead + Unpin>) -> String {
    let mut bytes = Vec::new();
    if let Some(mut pipe) = pipe {
        let _ = (&mut pipe).take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes).await;
        let _ = tokio::io::copy(&mut pipe, &mut tokio::io::sink()).await;
    }
    String::from_utf8_lossy(&bytes).trim().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::build::context::Tree as _;

    fn source(remote: &str, reference: &str, directory: &str) -> GitSource<'static> {
        let url = GitUrl { remote: remote.into(), reference: reference.into(), directory: directory.into() };
        GitSource { url, origin: Origin::User, keep_git_dir: false, checksum: "" }
    }

    #[tokio::test]
    async fn a_checkout_is_verified_and_confined() {
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path();
        let remote = temp.path().to_str().unwrap();
        fs::write(root.join("a"), "a").unwrap();
        std::os::unix::fs::symlink(root, root.join("out")).unwrap();
        let mut commit = String::new();
        let record = "-c user.name=a -c user.email=a@example.com commit --no-gpg-sign -m a";
        for args in ["init", "add .", record, "rev-parse --short HEAD"] {
            commit = source(remote, "", "").run(root, &Vec::from_iter(args.split(' '))).await.unwrap();
        }
        let (_checkout, files) =
            GitSource { checksum: &commit, ..source(remote, &commit, "") }.check_out().await.unwrap();
        assert_eq!(files.entry(b"a").unwrap().unwrap().mode, 0o644);
        assert!(files.entry(b".git").unwrap().is_none());

        let untrusted = |agent| GitSource { origin: Origin::Dockerfile { agent }, ..source(remote, "", "") };
        for (source, expected) in [
            (source(remote, "", "out"), "no directory `out`"),
            (source(remote, "--all", ""), "not a valid branch"),
            (GitSource { checksum: "00000000", ..source(remote, "", "") }, "checksum mismatch"),
            (untrusted(None), "--ssh default"),
            (untrusted(Some(root)), "transport 'file' not allowed"),
        ] {
            let error = format!("{:#}", source.check_out().await.err().expect(expected));
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn messages_omit_credentials() {
        assert_eq!(
            source("https://ann:p@ss@git.test/a.git?token=1", "", "").name(),
            "https://git.test/a.git"
        );
    }
}
