//! `rswarm delete -f manifests/`

use super::frontend::TerminalFrontend;
use super::input_flags::InputFlags;
use crate::service::dry_run::DryRun;
use crate::service::wait::WaitOptions;
use crate::{Context, Failure};
use anyhow::{Result, ensure};
use rswarm_deploy::manifests::{InputOptions, delete};

/// Remove the objects in Kubernetes manifests, and keep their volumes
#[derive(Debug, clap::Args)]
pub struct Delete {
    #[command(flatten)]
    input: InputFlags,
    /// Fail unless the objects belong to this stack
    #[arg(long, value_name = "NAME")]
    stack: Option<String>,
    /// Succeed even if none of the objects exists
    #[arg(long)]
    ignore_not_found: bool,
    #[command(flatten)]
    dry: DryRun,
    #[command(flatten)]
    wait: WaitOptions,
}

impl Delete {
    pub async fn run(self, cx: &mut Context) -> Result<()> {
        let input = InputOptions::from(self.input);
        let documents = input.read(cx)?;
        let mut frontend = TerminalFrontend::new(cx, &self.dry, &self.wait);
        let found = delete(&mut frontend, documents, self.stack, input.origin(), self.dry.purpose()).await?;
        ensure!(
            found > 0 || self.ignore_not_found,
            Failure::general("none of the objects exists")
                .with_help("check --namespace, or add --ignore-not-found")
        );
        Ok(())
    }
}
