//! What has run, and what a rollback returns to. Services, stacks and syncs all follow the rules of docs/releases.md
//! through this module. The choice of targets lives with the model and the state, because pruning spares them.

pub(crate) mod file_objects;
pub(crate) mod judge;
mod revert;

pub use crate::model::history::{Selector, Standing, Target, fallback_revision, revision_target};
pub(crate) use crate::model::history::{fallback_after_update, keep_later_scaling};
pub(crate) use crate::state::release_history::release_before_withdrawal;
pub(crate) use crate::state::release_history::{
    has_served_release, is_inherited, is_rollback_waiting, last_served_release, may_have_served,
    original_release,
};
pub use crate::state::release_history::{is_withdrawn, release_target};
pub(crate) use revert::{
    CanaryReversion, is_rotated, keep_data_of_return, keep_rotated_data, revert_canary, with_current_data,
};
