//! `rswarm service`

pub mod apply_plan;
pub mod autoscale;
pub mod create;
pub mod dependencies;
pub mod dry_run;
pub mod endpoint_flags;
pub mod env_file;
pub mod file_object_flags;
pub mod flags;
pub mod health;
pub mod hostnames;
pub mod http_flags;
pub mod inspect;
pub(crate) mod log_stream;
pub mod logs;
pub mod ls;
pub mod placement;
mod pod_flags;
pub mod profile;
pub mod ps;
pub mod rebalance;
pub mod registry_flags;
pub mod removals;
pub mod results;
pub mod revisions;
pub mod rm;
pub mod rollback_flags;
pub mod scale;
mod scheduling;
pub mod security;
pub mod strategy;
pub mod update;
pub mod update_flags;
pub mod wait;

group! {
    /// Manage services
    ServiceCommand {
        Create(create::Create),
        #[command(visible_alias = "list")]
        Ls(ls::Ls),
        Ps(ps::Ps),
        Inspect(inspect::Inspect),
        Update(update::Update),
        Scale(scale::Scale),
        Autoscale(autoscale::Autoscale),
        Promote(strategy::Promote),
        Rollback(revisions::Rollback),
        ApplyPlan(apply_plan::ApplyPlan),
        History(revisions::History),
        Pause(revisions::Pause),
        Resume(revisions::Resume),
        Rebalance(rebalance::Rebalance),
        #[command(visible_alias = "remove")]
        Rm(rm::Rm),
        Logs(logs::Logs),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Args {
        #[command(subcommand)]
        command: ServiceCommand,
    }

    #[test]
    fn command_aliases_work() {
        let named = |message: &str| Args::try_parse_from(message.split(' ')).expect(message).command;
        assert!(matches!(named("service remove web"), ServiceCommand::Rm(_)));
        assert!(matches!(named("service list"), ServiceCommand::Ls(_)));
    }
}
