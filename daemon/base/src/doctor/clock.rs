//! Checks the machine's clock, on which certificates depend.

use super::{Check, failed_check, passed_check};
use crate::clock;
use rswarm_containers::wall_clock;
use rswarm_control::model::NodeCondition;
use rswarm_control::reconcile::conditions::clock_skew_condition;
use rswarm_control::report::problems::Kind;

const CHECK_NAME: &str = "clock";
/// The start of 2025, in Unix milliseconds. A clock that shows an earlier time was never set.
const EARLIEST_PLAUSIBLE_TIME_MS: u64 = 1_735_689_600_000;

pub(super) fn check() -> Check {
    if clock::now().0 < EARLIEST_PLAUSIBLE_TIME_MS {
        let message = "the clock is years behind, so certificates will not be valid";
        return failed_check(
            CHECK_NAME,
            NodeCondition::new(Kind::Clock, message, "run `timedatectl set-ntp true`"),
        );
    }
    match clock_skew_condition(clock::offset_ms()) {
        Some(condition) => failed_check(CHECK_NAME, condition),
        None if wall_clock::is_synchronized() => passed_check(CHECK_NAME, "synchronized with a time server"),
        // This still passes, because hypervisors and some time daemons keep the clock correct without telling the
        // kernel.
        None => passed_check(CHECK_NAME, "plausible, but not known to be synchronized; see `timedatectl`"),
    }
}
