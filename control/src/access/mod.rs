//! Role-based access control. A [`Caller`] has grants, each [`Action`] needs a role, and reads are served from a
//! [`view`] of the state that contains only what the caller may see.

mod action;
mod caller;
mod masking;
mod view;

pub use action::Action;
pub use caller::Caller;
pub(crate) use masking::mask_probe_output;
pub use view::{ViewKey, unmasked_view, view};
