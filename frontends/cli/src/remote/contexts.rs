//! `rswarm context`: named daemon addresses, stored in the current user's configuration directory.

use super::credentials::Credentials;
use super::{DaemonAddress, docker};
use crate::output::{ListFormat, ListOptions, Struct, filter};
use crate::{Context, Failure};
use anyhow::{Context as _, Result};
use rswarm_client::DEFAULT_SOCKET;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;

/// The built-in context, for the daemon on this machine.
const DEFAULT_CONTEXT: &str = "default";
const FILE_NAME: &str = "contexts.json";

const LISTING: ListFormat = ListFormat {
    columns: &[("Name", "NAME"), ("Host", "HOST"), ("Current", "CURRENT")],
    table: "{{.Name}}\t{{.Host}}\t{{.Current}}",
    raw_template: "name: {{.Name}}\nhost: {{.Host}}\ncurrent: {{.Current}}\n",
};

/// Manage the names of the clusters that you connect to
#[derive(Debug, clap::Subcommand)]
pub enum ContextCommand {
    /// Create a context
    Create {
        /// Name of the context
        name: String,
        /// Address of a manager, such as ssh://root@n1
        url: DaemonAddress,
    },
    /// List contexts
    #[command(visible_alias = "list")]
    Ls {
        #[command(flatten)]
        options: ListOptions,
    },
    /// Set the current context
    Use {
        /// Name of the context; `default` is this machine
        name: String,
    },
    /// Remove contexts and their credentials
    #[command(visible_alias = "remove")]
    Rm {
        /// Names of the contexts
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
    Docker(docker::Docker),
}

impl ContextCommand {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        match self {
            Self::Create { name, url } => {
                ContextFile::update(|file| file.add(&name, &url))?;
                Ok(writeln!(cx.out, "{name}")?)
            }
            Self::Ls { options } => {
                filter::validate_keys(&options.filters, &["name"])?;
                let file = ContextFile::load()?;
                let mut rows = Vec::new();
                for name in [DEFAULT_CONTEXT].into_iter().chain(file.hosts.keys().map(String::as_str)) {
                    if filter::matches_any(&options.filters, "name", |part| name.contains(part)) {
                        let row = Struct::new("context")
                            .with("Name", name)
                            .with("Host", file.address(name)?.to_string());
                        rows.push(row.with("Current", name == file.current()));
                    }
                }
                cx.print(&LISTING.print(&rows, "Name", &options)?)?;
                warn_if_overridden(cx)
            }
            Self::Use { name } => {
                ContextFile::update(|file| file.select(&name))?;
                writeln!(cx.out, "{name}")?;
                warn_if_overridden(cx)
            }
            Self::Rm { names } => {
                ContextFile::update(|file| {
                    names.iter().try_for_each(|name| file.remove(name))?;
                    names.iter().try_for_each(|name| Credentials::remove(name))
                })?;
                Ok(writeln!(cx.out, "{}", names.join("\n"))?)
            }
            Self::Docker(command) => command.run(cx).await,
        }
    }
}

pub(crate) fn warn_if_overridden(cx: &mut Context) -> Result<()> {
    let variable = ["RSWARM_SOCKET", "RSWARM_HOST", "RSWARM_CONTEXT"]
        .into_iter()
        .find(|name| std::env::var_os(name).is_some());
    let warning = variable.map(|name| format!("{name} is set, and overrides the current context"));
    Ok(cx.print_warnings(warning.as_slice())?)
}

/// The contents of `~/.config/rswarm/contexts.json`.
#[derive(Clone, Default, Deserialize, Serialize)]
pub(crate) struct ContextFile {
    current: Option<String>,
    /// The address of each context, by name.
    hosts: BTreeMap<String, String>,
}

impl ContextFile {
    pub(crate) fn load() -> Result<Self> {
        let path = directory().map(|directory| directory.join(FILE_NAME));
        let Some(path) = path.filter(|path| path.exists()) else { return Ok(Self::default()) };
        let unreadable = || format!("cannot read the contexts in {}", path.display());
        serde_json::from_slice(&fs::read(&path).with_context(unreadable)?).with_context(unreadable)
    }

    pub(super) fn current(&self) -> &str {
        self.current.as_deref().unwrap_or(DEFAULT_CONTEXT)
    }

    pub(super) fn address(&self, name: &str) -> Result<DaemonAddress> {
        match self.hosts.get(name) {
            Some(url) => url.parse().with_context(|| format!("invalid context `{name}`")),
            None if name == DEFAULT_CONTEXT => Ok(DaemonAddress::Unix(DEFAULT_SOCKET.into())),
            None => Err(Failure::general(format!("no such context: {name}"))
                .with_help("see `rswarm context ls`")
                .into()),
        }
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.hosts.keys().cloned().collect()
    }

    /// The names of the contexts with this address.
    pub(crate) fn names_with_address(&self, address: &DaemonAddress) -> Vec<String> {
        let url = address.to_string();
        self.hosts.iter().filter(|(_, host)| **host == url).map(|(name, _)| name.clone()).collect()
    }

    pub(crate) fn add(&mut self, name: &str, address: &DaemonAddress) -> Result<()> {
        docker::validate_name(name)?;
        let existing = self.hosts.entry(name.to_owned()).or_insert_with(|| address.to_string());
        anyhow::ensure!(
            *existing == address.to_string(),
            "context `{name}` already exists, for {existing}; remove it, or choose another name"
        );
        Ok(())
    }

    pub(crate) fn select(&mut self, name: &str) -> Result<()> {
        self.address(name)?;
        self.current = Some(name.to_owned());
        Ok(())
    }

    fn remove(&mut self, name: &str) -> Result<()> {
        anyhow::ensure!(name != DEFAULT_CONTEXT, "the default context cannot be removed");
        if name == self.current() {
            let failure = Failure::general(format!("`{name}` is the current context and cannot be removed"));
            return Err(failure.with_help("run `rswarm context use default` first").into());
        }
        self.hosts.remove(name).map(drop).with_context(|| format!("no such context: {name}"))
    }

    /// Changes the file atomically, under a lock on its directory.
    pub(crate) fn update(change: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        let directory = config_directory()?;
        let unwritable = || format!("cannot write to {}", directory.display());
        let lock =
            fs::create_dir_all(&directory).and_then(|()| File::open(&directory)).with_context(unwritable)?;
        lock.lock().with_context(unwritable)?;
        let mut contexts = Self::load()?;
        change(&mut contexts)?;
        let file = tempfile::NamedTempFile::new_in(&directory).with_context(unwritable)?;
        serde_json::to_writer_pretty(&file, &contexts).with_context(unwritable)?;
        file.as_file().sync_all().with_context(unwritable)?;
        file.persist(directory.join(FILE_NAME)).map(drop).with_context(unwritable)
    }
}

pub(super) fn config_directory() -> Result<PathBuf> {
    directory().context("neither XDG_CONFIG_HOME nor HOME is set")
}

fn directory() -> Option<PathBuf> {
    let path = |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    Some(path("XDG_CONFIG_HOME").or_else(|| Some(path("HOME")?.join(".config")))?.join("rswarm"))
}
