//! `rswarm sync`

mod flags;
mod lifecycle;
mod list;
mod plan;
mod settings;
mod wait;

group! {
    /// Keep the stacks of a git repository deployed
    SyncCommand {
        Add(settings::Add),
        #[command(visible_alias = "list")]
        Ls(list::Ls),
        Inspect(list::Inspect),
        Update(settings::Update),
        Now(lifecycle::Now),
        Diff(plan::Diff),
        Pause(lifecycle::Pause),
        Resume(lifecycle::Resume),
        Rollback(lifecycle::Rollback),
        #[command(visible_alias = "remove")]
        Rm(lifecycle::Rm),
    }
}
