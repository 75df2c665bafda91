//! The schedule of `x-cron` and `x-backup`.

use super::Cursor;
use rswarm_control::model::Schedule;
use rswarm_control::{WallTime, schedule};

/// The fixed time (the start of 2026) at which schedules are validated, because this crate reads no clock. The cluster
/// validates them again at the current time.
const REFERENCE_TIME: WallTime = WallTime(1_767_225_600_000);

/// Parses a schedule: one or more cron expressions, or a mapping with `schedule` and `timezone`.
pub(super) fn parse_schedule(from: &Cursor<'_>) -> Schedule {
    let check = |at: &Cursor<'_>, expressions: &[String], timezone: &str| {
        let part = Schedule { expressions: expressions.to_vec(), timezone: timezone.to_owned() };
        schedule::validate(&part, REFERENCE_TIME).map_err(|error| at.reject(error.to_string())).is_ok()
    };
    let mut schedule = Schedule::default();
    if let Some(at) = from.get("timezone")
        && let Some(name) = at.text()
        && check(&at, &["@daily".to_owned()], name)
    {
        name.clone_into(&mut schedule.timezone);
    }
    let value = if from.is_map() { from.get("schedule") } else { Some(from.clone()) };
    if let Some(at) = value {
        schedule.expressions = at.strings();
        if at.is_empty_or_false() {
            at.reject("the schedule is empty; expected an expression such as \"30 2 * * *\"");
        } else if !schedule.expressions.is_empty() {
            check(&at, &schedule.expressions, &schedule.timezone);
        }
    }
    schedule
}
