//! `rswarm apply -f manifests/`

use super::frontend::TerminalFrontend;
use super::input_flags::InputFlags;
use crate::service::dry_run::DryRun;
use crate::service::wait::WaitOptions;
use crate::{Context, Failure};
use anyhow::Result;
use rswarm_deploy::manifests::{ApplyOptions, InputOptions, apply};
use rswarm_deploy::stack::project::reject_namespace_prefix;

/// Deploy Kubernetes manifests as a stack
#[derive(Debug, clap::Args)]
pub struct Apply {
    #[command(flatten)]
    input: InputFlags,
    /// Name of the stack [default: the name of the files' directory]
    #[arg(long, value_name = "NAME")]
    stack: Option<String>,
    /// Remove the stack's objects that are no longer in the files
    #[arg(long)]
    prune: bool,
    /// Keep the values that Secrets already have, such as passwords that a chart generates
    #[arg(long)]
    keep_secrets: bool,
    /// Allow new constraints to move tasks away from a host path or device that they use
    #[arg(long)]
    abandon_data: bool,
    #[command(flatten)]
    dry: DryRun,
    #[command(flatten)]
    wait: WaitOptions,
}

impl Apply {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let input = InputOptions::from(self.input);
        let documents = input.read(cx)?;
        let stack = self.stack.or_else(|| input.default_stack()).filter(|name| !name.is_empty());
        let stack =
            stack.ok_or(Failure::usage_error("the stack has no name").with_help("add --stack NAME"))?;
        reject_namespace_prefix(&stack)?;

        let options = ApplyOptions {
            stack,
            origin: input.origin(),
            prune: self.prune,
            keep_secrets: self.keep_secrets,
            abandon_data: self.abandon_data,
            purpose: self.dry.purpose(),
        };
        apply(&mut TerminalFrontend::new(cx, &self.dry, &self.wait), documents, &options).await
    }
}
