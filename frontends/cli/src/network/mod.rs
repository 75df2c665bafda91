//! `rswarm network`

pub mod can;
pub mod create;
pub mod doctor;
pub mod inspect;
pub mod ls;
pub mod rm;
pub mod share;
pub mod update;

group! {
    /// Manage networks
    NetworkCommand {
        Can(can::Can),
        Create(create::Create),
        Doctor(doctor::Doctor),
        #[command(visible_alias = "list")]
        Ls(ls::Ls),
        Inspect(inspect::Inspect),
        #[command(visible_alias = "remove")]
        Rm(rm::Rm),
        Share(share::Share),
        Unshare(share::Unshare),
        Update(update::Update),
    }
}
