//! Role-based access control. A [`Caller`] has grants, each [`Action`] needs a role, and reads are served from a
//! [`View`] of the state that contains only what the caller may see.

mod action;
mod caller;
mod masking;
mod removed_logs;
mod view;

pub use action::Action;
pub use caller::Caller;
pub use masking::mask_probe_output;
pub use view::{View, ViewKey, unmasked_view, view};
