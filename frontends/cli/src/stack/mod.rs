//! `rswarm stack`: manages the services, networks, secrets and configs of Compose files as a unit.
//!
//! The files become one request, which the managers apply atomically. `rswarm_deploy::stack` prepares it.

pub mod build;
pub mod config;
pub mod cron_jobs;
pub mod deploy;
pub(crate) mod edits;
pub mod file_flags;
pub mod frontend;
pub mod history;
pub mod image_flags;
pub mod ls;
pub mod project_options;
pub mod ps;
pub mod rm;
pub mod short_names;
pub mod stop;
pub mod volumes;

group! {
    /// Manage stacks: services, networks, secrets and configs that Compose files declare together
    StackCommand {
        #[command(visible_alias = "up")]
        Deploy(deploy::Deploy),
        #[command(visible_alias = "list")]
        Ls(ls::Ls),
        Ps(ps::Ps),
        Services(ps::Services),
        Logs(ps::Logs),
        History(history::History),
        Rollback(history::Rollback),
        #[command(visible_aliases = ["remove", "down"])]
        Rm(rm::Rm),
        Config(config::Config),
    }
}
