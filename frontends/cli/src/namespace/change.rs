//! `rswarm namespace create shop`, `namespace update` and `namespace rm`

use super::flags::NamespaceOptions;
use crate::{Context, Failure, IntoMessage, pb};
use anyhow::{Context as _, Result};
use pb::change_namespace_request::Action;
use rswarm_control::model::Namespace;
use std::io::Write as _;

/// Create a namespace with its default network
#[derive(Debug, clap::Args)]
pub struct Create {
    /// Name of the namespace
    #[arg(value_name = "NAMESPACE")]
    name: String,
    #[command(flatten)]
    options: NamespaceOptions,
}

/// Change a namespace's quotas, defaults and policies; a list replaces the previous one
#[derive(Debug, clap::Args)]
pub struct Update {
    /// Name of the namespace
    #[arg(value_name = "NAMESPACE")]
    name: String,
    #[command(flatten)]
    options: NamespaceOptions,
}

/// Remove empty namespaces, with their grants and tokens
#[derive(Debug, clap::Args)]
pub struct Rm {
    /// Names of the namespaces
    #[arg(required = true, value_name = "NAMESPACE")]
    names: Vec<String>,
}

impl Create {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let mut namespace = Namespace { name: self.name, ..Namespace::default() };
        self.options.update(&mut namespace)?;
        send_change(cx, "create", &namespace.name, Action::Create((&namespace).into())).await
    }
}

impl Update {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        if self.options == NamespaceOptions::default() {
            let help = "see `rswarm namespace update --help` for the available options";
            return Err(Failure::general("nothing to change").with_help(help).into());
        }
        let found = super::decode(super::fetch(cx, &[self.name]).await?.namespaces)?.pop();
        let (mut namespace, _) = found.context("the daemon returned no namespace")?;
        self.options.update(&mut namespace)?;
        send_change(cx, "update", &namespace.name, Action::Update((&namespace).into())).await
    }
}

impl Rm {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        cx.run_for_each(&self.names, async |cx, name| {
            send_change(cx, "remove", name, Action::Remove(name.clone())).await
        })
        .await
    }
}

async fn send_change(cx: &mut Context, verb: &str, name: &str, action: Action) -> Result<()> {
    let request = pb::ChangeNamespaceRequest { action: Some(action) };
    let response = cx.client().await?.namespaces.change_namespace(request).await;
    cx.print_warnings(&response.into_message().with_context(|| format!("cannot {verb} `{name}`"))?.warnings)?;
    Ok(writeln!(cx.out, "{name}")?)
}
