//! Helpers that the tests of several crates share.

mod seeds;
mod skips;

pub use seeds::run_seeds;
pub use skips::{Prerequisite, report_skip};
