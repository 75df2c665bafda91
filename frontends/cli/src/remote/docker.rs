//! Manages the Docker CLI contexts that `rswarm context docker` and `rswarm auth login` create.

use super::DaemonAddress;
use super::credentials::{Credentials, Secret, write_private};
use crate::{Context, Failure};
use anyhow::{Context as _, Result};
use rswarm_client::tls::ApiAddress;
use serde_json::json;
use std::io;
use std::io::Write as _;
use std::path::{Path, PathBuf};

/// Create a Docker CLI context for this node, or for your login
#[derive(Debug, clap::Args)]
pub struct Docker {
    /// Name of the context [default: rswarm]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
}

/// File name of the Docker API socket, next to the daemon's socket.
const SOCKET_NAME: &str = "docker.sock";
/// The description that marks a Docker context as created by `rswarm auth login`, so that rswarm may replace or remove
/// it.
const LOGIN_DESCRIPTION: &str = "rswarm auth login";

impl Docker {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        if let DaemonAddress::Api(address) = &cx.target.address {
            let (name, credentials) = cx.target.stored_login(address).await?;
            anyhow::ensure!(
                self.name.is_none_or(|it| it == name),
                "this login's Docker context must be named {name}"
            );
            write_login(&name, address, &credentials)?;
            return Ok(writeln!(cx.out, "{name}")?);
        }
        let name = self.name.as_deref().unwrap_or("rswarm");
        validate_name(name)?;
        let socket =
            cx.local_socket("`context docker`", "use `docker context create NAME --docker host=ssh://HOST`")?;
        let socket = std::path::absolute(socket.with_file_name(SOCKET_NAME));
        let socket = socket.context("cannot determine the current directory")?;
        let file = write(
            &docker_config_dir()?,
            name,
            &format!("unix://{}", socket.display()),
            "rswarm on this machine",
        )
        .context("cannot write the Docker context")?;
        writeln!(cx.out, "Wrote {}. To use the Docker CLI with this node, run:\n", file.display())?;
        writeln!(cx.out, "    docker --context {name} ps\n    docker context use {name}")?;
        if !socket.exists() {
            writeln!(
                cx.err,
                "Note: {} does not exist yet; the daemon creates it on startup",
                socket.display()
            )?;
        }
        Ok(())
    }
}

/// Checks the name of a context, by Docker's rules.
pub(crate) fn validate_name(name: &str) -> Result<(), Failure> {
    if is_valid_name(name) {
        return Ok(());
    }
    Err(Failure::usage_error(format!("invalid context name `{name}`"))
        .with_help("use two or more letters, digits and `_.+-`; the name `default` is reserved"))
}

fn is_valid_name(name: &str) -> bool {
    let is_allowed_char = |c: char| c.is_ascii_alphanumeric() || "_.+-".contains(c);
    name.len() > 1
        && name != "default"
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.chars().all(is_allowed_char)
}

/// The Docker CLI's configuration directory.
fn docker_config_dir() -> Result<PathBuf> {
    let set = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let directory = set("DOCKER_CONFIG").or_else(|| Some(set("HOME")?.join(".docker")));
    directory.context("neither DOCKER_CONFIG nor HOME is set")
}

/// Creates the Docker context of a login. It replaces only a context that an earlier login has created.
pub(crate) fn write_login(name: &str, address: &ApiAddress, credentials: &Credentials) -> Result<()> {
    let config = docker_config_dir()?;
    anyhow::ensure!(
        is_login_context(&config, name) || !context_dir(&config, "meta", name).exists(),
        "Docker already has a context `{name}`; remove it, and run `rswarm context docker`"
    );
    write(&config, name, &address.to_string(), LOGIN_DESCRIPTION)
        .with_context(|| format!("cannot write to {}", config.display()))?;
    update_login(name, credentials)
}

/// Replaces the certificates in the Docker context of a login, if it still exists.
pub(super) fn update_login(name: &str, credentials: &Credentials) -> Result<()> {
    let Some(config) = docker_config_dir().ok().filter(|config| is_login_context(config, name)) else {
        return Ok(());
    };
    let directory = context_dir(&config, "tls", name).join("docker");
    match &credentials.secret {
        Secret::Certificate { cert_pem, key_pem, .. } => {
            write_private(&directory.join("key.pem"), key_pem)?;
            write_private(&directory.join("cert.pem"), cert_pem)?;
        }
        Secret::Token { .. } => remove_directory(&directory)?,
    }
    write_private(&directory.join("ca.pem"), &credentials.ca_pem)
}

/// Removes the Docker context of a login, if it still exists.
pub(super) fn remove_login(name: &str) -> Result<()> {
    let Some(config) = docker_config_dir().ok().filter(|config| is_login_context(config, name)) else {
        return Ok(());
    };
    ["tls", "meta"].iter().try_for_each(|store| remove_directory(&context_dir(&config, store, name)))
}

fn remove_directory(path: &Path) -> Result<()> {
    match std::fs::remove_dir_all(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.with_context(|| format!("cannot remove {}", path.display())),
    }
}

fn is_login_context(config: &Path, name: &str) -> bool {
    let meta = std::fs::read(context_dir(config, "meta", name).join("meta.json")).unwrap_or_default();
    serde_json::from_slice::<serde_json::Value>(&meta)
        .is_ok_and(|meta| meta["Metadata"]["Description"] == LOGIN_DESCRIPTION)
}

/// Where the docker command looks for a context's `meta` or `tls` files.
fn context_dir(config: &Path, store: &str, name: &str) -> PathBuf {
    let hash = rswarm_system::manifest::hex(ring::digest::digest(&ring::digest::SHA256, name.as_bytes()));
    config.join("contexts").join(store).join(hash)
}

/// Writes a context's metadata, and returns the file.
fn write(config: &Path, name: &str, host: &str, description: &str) -> io::Result<PathBuf> {
    let directory = context_dir(config, "meta", name);
    std::fs::create_dir_all(&directory)?;
    let meta = json!({
        "Name": name,
        "Metadata": { "Description": description },
        "Endpoints": { "docker": { "Host": host, "SkipTLSVerify": false } },
    });
    let file = directory.join("meta.json");
    std::fs::write(&file, meta.to_string())?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_context_is_where_docker_looks_for_it() {
        let home = tempfile::tempdir().expect("a directory");
        let file = write(home.path(), "rswarm", "unix:///run/rswarm/docker.sock", "").expect("it is written");
        let expected_path =
            "contexts/meta/1ed49f3062c9cb4ee4f00ed7e832dca235221a7d67b5ef5c74dd436f404ad8ea/meta.json";
        assert_eq!(file, home.path().join(expected_path));
        let meta = std::fs::read_to_string(&file).expect("it is there");
        let meta: serde_json::Value = serde_json::from_str(&meta).expect("it is JSON");
        assert_eq!(meta["Endpoints"]["docker"]["Host"], "unix:///run/rswarm/docker.sock");
    }

    #[test]
    fn names_are_those_that_docker_accepts() {
        assert!(is_valid_name("rswarm") && is_valid_name("lab-1.x"));
        assert!(
            !is_valid_name("default")
                && !is_valid_name("a/b")
                && !is_valid_name("-a")
                && !is_valid_name("a")
                && !is_valid_name("")
        );
    }
}
