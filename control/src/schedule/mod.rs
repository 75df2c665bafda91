//! Validates and evaluates the [`Schedule`]s of cron jobs and backups. Time zones come from the data in the binary, so
//! the result does not depend on which host is the leader.

mod calendar;
mod expression;
#[cfg(test)]
mod tests;
pub(crate) mod window;

use crate::model::Schedule;
use crate::time::WallTime;
use crate::util::spelling::{sanitize_for_display, typo_hint};
use calendar::Calendar;
use expression::Expression;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use std::time::Duration;

/// The maximum number of expressions in a schedule.
pub const EXPRESSIONS_MAX: usize = 10;
/// The minimum interval between two scheduled times.
pub const INTERVAL_MIN: Duration = Duration::from_secs(10);
/// Each expression must match within five years.
const FIRST_MATCH_DELAY_MAX: Duration = Duration::from_secs((5 * 365 + 2) * 86_400);

/// Why a schedule is rejected. Quoted input is safe to print.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum ScheduleError {
    #[error("a schedule is required, such as `30 2 * * *`, `@daily` or `@every 90s`")]
    Empty,
    #[error("the schedule has {0} expressions (maximum {EXPRESSIONS_MAX})")]
    TooManyExpressions(usize),
    #[error("invalid schedule `{expression}`: {reason}")]
    InvalidExpression { expression: String, reason: String },
    #[error("unknown time zone `{name}`{hint}")]
    UnknownZone { name: String, hint: String },
    #[error("the schedule has times that are {0}s apart; they must be at least 10s apart")]
    TooFrequent(u64),
    #[error("the schedule `{0}` never matches within the next five years")]
    NeverMatches(String),
    #[error("`@every` cannot be combined with other expressions; use fields, such as `*/5 * * * *`")]
    CombinedInterval,
}

/// The scheduled times that have been reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Due {
    /// The most recent scheduled time that has been reached.
    pub latest: WallTime,
    /// The number of due times before `latest`. Beyond a few hundred, the count ignores daylight saving time.
    pub earlier: u64,
    /// The next scheduled time that is still in the future.
    pub next: Option<WallTime>,
}

/// Checks a schedule that a user submits at `now`.
///
/// # Errors
/// If it is malformed, too frequent, or has an expression that does not match within five years.
pub fn validate(schedule: &Schedule, now: WallTime) -> Result<(), ScheduleError> {
    let (shortest, first_matches) = match parse(schedule)? {
        Recurrence::Interval(ms) => (ms / 1000, vec![next_interval(ms, now, now)]),
        Recurrence::Calendar(calendar) => {
            (calendar.shortest_interval_secs(), calendar.next_match_per_pattern(now).collect())
        }
    };
    if shortest < INTERVAL_MIN.as_secs() {
        return Err(ScheduleError::TooFrequent(shortest));
    }
    for (text, first) in schedule.expressions.iter().zip(first_matches) {
        if first.is_none_or(|first| first.since(now) > FIRST_MATCH_DELAY_MAX) {
            return Err(ScheduleError::NeverMatches(sanitize_for_display(text)));
        }
    }
    Ok(())
}

/// The first scheduled time later than `after`; `None` for an invalid schedule. `@every` counts from `anchor`.
pub fn next_after(schedule: &Schedule, anchor: WallTime, after: WallTime) -> Option<WallTime> {
    match parse(schedule).ok()? {
        Recurrence::Interval(ms) => next_interval(ms, anchor, after),
        Recurrence::Calendar(calendar) => calendar.next_after(after),
    }
}

/// The scheduled times from `next` to `now`, both inclusive; `None` if `next` is in the future.
pub fn due(schedule: &Schedule, anchor: WallTime, next: WallTime, now: WallTime) -> Option<Due> {
    if next > now {
        return None;
    }
    Some(match parse(schedule) {
        Ok(Recurrence::Interval(ms)) => {
            let periods = |time: WallTime| time.0.saturating_sub(anchor.0) / ms;
            let earlier = periods(now) - periods(next);
            let latest = if earlier == 0 { next } else { WallTime(anchor.0 + periods(now) * ms) };
            Due { latest, earlier, next: next_interval(ms, anchor, now) }
        }
        Ok(Recurrence::Calendar(calendar)) => {
            let (latest, earlier) = calendar.last_match_and_count(next, now);
            Due { latest, earlier, next: calendar.next_after(now) }
        }
        Err(_) => Due { latest: next, earlier: 0, next: None },
    })
}

/// A time in the schedule's zone, or in UTC if that zone is unknown.
pub fn zoned(schedule: &Schedule, time: WallTime) -> jiff::ZonedDateTime {
    instant(time).to_zoned_datetime(find_zone(&schedule.timezone).unwrap_or(TimeZone::UTC))
}

/// Formats a time in the schedule's zone.
pub fn format_in_zone(schedule: &Schedule, time: WallTime, strftime: &str) -> String {
    jiff::fmt::strtime::format(strftime, &zoned(schedule, time)).unwrap_or_else(|_| format_utc(time))
}

/// Formats a time as in RFC 3339, in whole seconds.
pub fn format_utc(time: WallTime) -> String {
    format!("{:.0}", instant(time))
}

/// A parsed schedule.
enum Recurrence {
    /// An `@every` interval in milliseconds; never zero.
    Interval(u64),
    Calendar(Calendar),
}

fn parse(schedule: &Schedule) -> Result<Recurrence, ScheduleError> {
    let count = match schedule.expressions.len() {
        0 => return Err(ScheduleError::Empty),
        count @ 1..=EXPRESSIONS_MAX => count,
        count => return Err(ScheduleError::TooManyExpressions(count)),
    };
    let zone = find_zone(&schedule.timezone).ok_or_else(|| unknown_zone(&schedule.timezone))?;
    let mut patterns = Vec::new();
    for text in &schedule.expressions {
        let invalid =
            |reason| ScheduleError::InvalidExpression { expression: sanitize_for_display(text), reason };
        match expression::parse(text).map_err(invalid)? {
            Expression::Pattern(pattern) => patterns.push(*pattern),
            Expression::Interval(0) => return Err(ScheduleError::TooFrequent(0)),
            Expression::Interval(ms) if count == 1 => return Ok(Recurrence::Interval(ms)),
            // `@every` cannot be combined with other expressions: its times drift relative to theirs, so the minimum
            // interval could not be guaranteed.
            Expression::Interval(_) => return Err(ScheduleError::CombinedInterval),
        }
    }
    Ok(Recurrence::Calendar(Calendar { patterns, zone }))
}

fn next_interval(interval_ms: u64, anchor: WallTime, after: WallTime) -> Option<WallTime> {
    let periods = (after.0.saturating_sub(anchor.0) / interval_ms).checked_add(1)?;
    anchor.0.checked_add(periods.checked_mul(interval_ms)?).map(WallTime)
}

fn find_zone(name: &str) -> Option<TimeZone> {
    if name.is_empty() {
        return Some(TimeZone::UTC);
    }
    TimeZoneDatabase::bundled().get(name).ok().filter(|zone| !zone.is_unknown())
}

fn unknown_zone(name: &str) -> ScheduleError {
    let database = TimeZoneDatabase::bundled();
    let zones: Vec<_> = database.available().collect();
    let zones = || zones.iter().map(|zone| zone.as_str());
    let name = sanitize_for_display(name);
    let city = |zone: &str| zone.rsplit('/').next().unwrap_or_default().replace(' ', "_").to_lowercase();
    let mut hint = match zones().find(|zone| city(zone) == city(&name)) {
        Some(zone) => format!("; did you mean `{zone}`?"),
        // Suggest only `Area/City` names, since abbreviations that differ by one letter are unrelated zones.
        None => typo_hint(&name, zones().filter(|zone| zone.contains('/'))),
    };
    if hint.is_empty() {
        hint = "; use an IANA name such as `Europe/Berlin`".into();
    }
    ScheduleError::UnknownZone { name, hint }
}

fn instant(time: WallTime) -> jiff::Timestamp {
    let instant = i64::try_from(time.0).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    instant.unwrap_or(jiff::Timestamp::MAX)
}
