//! `rswarm image`

pub mod history;
pub mod inspect;
pub mod load;
pub mod ls;
pub mod prune;
pub mod pull;
pub mod push;
pub mod rm;
pub mod save;
pub mod tag;

group! {
    /// Manage this node's images
    ImageCommand {
        #[command(visible_alias = "list")]
        Ls(ls::Ls),
        Pull(pull::Pull),
        Push(push::Push),
        Load(load::Load),
        Save(save::Save),
        Tag(tag::Tag),
        Inspect(inspect::Inspect),
        History(history::History),
        #[command(visible_alias = "remove")]
        Rm(rm::Rm),
        Prune(prune::Prune),
    }
}
