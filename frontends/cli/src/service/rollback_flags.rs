//! The flags with which deployments and rollbacks lift their safeguards.

use crate::pb;

/// What a command does with one-shot services.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct OneShotFlags {
    /// Stop running jobs and migrations that this changes, instead of waiting for them
    #[arg(long)]
    pub interrupt: bool,
    /// Run completed jobs and migrations again
    #[arg(long)]
    pub rerun: bool,
}

/// The flags of all rollback commands.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct RollbackFlags {
    #[command(flatten)]
    pub one_shots: OneShotFlags,
    /// Also restore the old values of secrets and configs that were updated by hand since
    #[arg(long)]
    pub with_secrets: bool,
    /// Skip the canary even if the target has never rolled out successfully, or was rolled back
    #[arg(long)]
    pub no_canary: bool,
}

impl OneShotFlags {
    pub fn to_wire(self) -> Option<pb::OneShotOptions> {
        let Self { interrupt, rerun } = self;
        (interrupt || rerun).then_some(pb::OneShotOptions { interrupt, rerun })
    }
}

impl RollbackFlags {
    pub fn to_wire(self) -> Option<pb::RollbackOptions> {
        let Self { one_shots, with_secrets, no_canary } = self;
        let options = pb::RollbackOptions { one_shots: one_shots.to_wire(), with_secrets, no_canary };
        (options != pb::RollbackOptions::default()).then_some(options)
    }
}
