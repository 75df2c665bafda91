//! `rswarm login -u alice lan:5000`

use super::file_object::credential;
use super::prompt::prompt_user;
use crate::{Context, IntoMessage, pb};
use anyhow::{Context as _, Result};
use std::io::Read as _;
use std::io::Write as _;

/// Maximum number of bytes read for a password.
const PASSWORD_MAX: u64 = 64 << 10;

/// Log in to a registry on this node
#[derive(Debug, clap::Args)]
pub struct Login {
    /// Registry host and optional port (default: Docker Hub)
    #[arg(value_name = "SERVER", default_value = "docker.io", hide_default_value = true)]
    registry: String,
    /// Username
    #[arg(short, long)]
    username: Option<String>,
    /// Password or token (visible to other users of this machine)
    #[arg(short, long, conflicts_with = "password_stdin")]
    password: Option<String>,
    /// Read the password from standard input
    #[arg(long, requires = "username")]
    password_stdin: bool,
    /// Also store the credentials in the cluster, so that all nodes can pull without logging in
    #[arg(long)]
    cluster: bool,
    /// With --cluster: only list the registries for which the cluster has credentials
    #[arg(long, requires = "cluster", conflicts_with_all = ["username", "password"])]
    list: bool,
}

impl Login {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        if self.list {
            for registry in credential::list_registries(&mut cx.client().await?).await? {
                writeln!(cx.out, "{registry}")?;
            }
            return Ok(());
        }
        let username = match &self.username {
            Some(username) => username.clone(),
            None => prompt_user(cx, "Username: ", false, NO_TERMINAL_HINT)?,
        };
        let password = match &self.password {
            Some(password) => {
                cx.print_warnings(&["using --password is insecure; use --password-stdin".into()])?;
                password.clone()
            }
            None if self.password_stdin => {
                let mut password = String::new();
                let read = std::io::stdin().take(PASSWORD_MAX).read_to_string(&mut password);
                read.context("cannot read the password")?;
                password.trim_end_matches(['\r', '\n']).to_owned()
            }
            None => prompt_user(cx, "Password: ", true, NO_TERMINAL_HINT)?,
        };
        let request = pb::LoginRequest {
            registry: self.registry,
            username: username.clone(),
            password: password.clone(),
        };
        let mut client = cx.client().await?;
        let registry = client.local.login(request).await.into_message()?.registry;
        if self.cluster {
            let stored = credential::store(&mut client, &registry, &username, &password).await;
            stored.context("logged in on this node, but cannot store the credentials in the cluster")?;
        }
        writeln!(cx.out, "Login Succeeded")?;
        tracing::debug!(registry, "logged in");
        Ok(())
    }
}

const NO_TERMINAL_HINT: &str = "use --username and --password-stdin";
