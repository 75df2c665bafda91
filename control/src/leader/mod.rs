//! The leader's control loop, and the controllers that submit requests to admission as a user would.

pub(crate) mod control_loop;
pub mod cron;
pub mod rollout;
pub mod sync;
