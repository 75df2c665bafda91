//! `rswarm context docker`

use crate::{Context, Failure};
use anyhow::{Context as _, Result};
use serde_json::json;
use std::io;
use std::io::Write as _;
use std::path::{Path, PathBuf};

/// Create a Docker CLI context for this node
#[derive(Debug, clap::Args)]
pub struct Docker {
    /// Name of the context
    #[arg(long, value_name = "NAME", default_value = "rswarm")]
    name: String,
}

/// File name of the Docker API socket, next to the daemon's socket.
const SOCKET_NAME: &str = "docker.sock";

impl Docker {
    pub fn run(self, cx: &mut Context) -> Result<()> {
        validate_name(&self.name)?;
        let socket =
            cx.local_socket("`context docker`", "use `docker context create NAME --docker host=ssh://HOST`")?;
        let socket = std::path::absolute(socket.with_file_name(SOCKET_NAME));
        let socket = socket.context("cannot determine the current directory")?;
        let file = write(&docker_config_dir()?, &self.name, &socket).context("cannot write the context")?;
        writeln!(cx.out, "Wrote {}. To use the Docker CLI with this node, run:\n", file.display())?;
        writeln!(cx.out, "    docker --context {0} ps\n    docker context use {0}", self.name)?;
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
pub(super) fn validate_name(name: &str) -> Result<(), Failure> {
    if is_valid_name(name) {
        return Ok(());
    }
    Err(Failure::usage_error(format!("invalid context name `{name}`"))
        .with_help("use two or more letters, digits and `_.+-`; the name `default` is reserved"))
}

fn is_valid_name(name: &str) -> bool {
    let is_part = |c: char| c.is_ascii_alphanumeric() || "_.+-".contains(c);
    name.len() > 1
        && name != "default"
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.chars().all(is_part)
}

/// The Docker CLI's configuration directory.
fn docker_config_dir() -> Result<PathBuf> {
    let set = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let directory = set("DOCKER_CONFIG").or_else(|| Some(set("HOME")?.join(".docker")));
    directory.context("neither DOCKER_CONFIG nor HOME is set")
}

/// Writes the context where the docker command looks for it, and returns the file.
fn write(directory: &Path, name: &str, socket: &Path) -> io::Result<PathBuf> {
    let directory = directory
        .join("contexts/meta")
        .join(rswarm_system::manifest::hex(ring::digest::digest(&ring::digest::SHA256, name.as_bytes())));
    std::fs::create_dir_all(&directory)?;
    let host = format!("unix://{}", socket.display());
    let meta = json!({
        "Name": name,
        "Metadata": { "Description": "rswarm on this machine" },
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
        let file = write(home.path(), "rswarm", Path::new("/run/rswarm/docker.sock")).expect("it is written");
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
