//! Finds the times that cron patterns match in a time zone.
//!
//! Daylight saving time follows Debian's cron: a fixed time that is skipped runs at the transition, a repeated one runs
//! once, and a wildcard hour or minute follows elapsed time. The `croner` crate's own search is not used, because it
//! treats `1-5/2` as a wildcard, and continues to the year 5000 if nothing matches.
//!
//! Plain integers are seconds since 1970, in UTC unless their name contains `local`.

use super::expression::Pattern;
use crate::time::WallTime;
use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::{Offset, TimeZone};
use std::collections::BTreeMap;

const DAY: i64 = 86_400;
/// How many days ahead to search for a match. The rarest date, February 29 on a given weekday, recurs within 40 years.
const SEARCH_DAYS_MAX: i64 = 41 * 366;
/// Maximum number of elapsed schedule matches to step through individually. Further matches are counted a day at a
/// time.
const STEPS_MAX: u64 = 200;

pub(super) struct Calendar {
    pub(super) patterns: Vec<Pattern>,
    pub(super) zone: TimeZone,
}

impl Calendar {
    pub(super) fn next_after(&self, after: WallTime) -> Option<WallTime> {
        self.next_match_per_pattern(after).flatten().min()
    }

    /// Each pattern's first match later than `after`.
    pub(super) fn next_match_per_pattern(&self, after: WallTime) -> impl Iterator<Item = Option<WallTime>> {
        self.patterns.iter().map(move |pattern| {
            let next = self.next_match(pattern, seconds(after))?;
            Some(WallTime(u64::try_from(next).ok()? * 1000))
        })
    }

    /// The last match in `(from, to]`, or else `from`, and the number of matches in that range.
    pub(super) fn last_match_and_count(&self, mut from: WallTime, to: WallTime) -> (WallTime, u64) {
        let next_in_range = |after| self.next_after(after).filter(|next| *next <= to);
        for count in 0..STEPS_MAX {
            let Some(next) = next_in_range(from) else { return (from, count) };
            from = next;
        }
        // Binary search: `latest` is a match, and the range has none after `end`.
        let mut latest = from;
        let mut end = to;
        while latest < end {
            let middle = WallTime(latest.0.midpoint(end.0));
            match next_in_range(middle) {
                Some(next) => latest = next,
                None => end = middle,
            }
        }
        (latest, STEPS_MAX + self.count_by_day(seconds(from), seconds(latest)).unwrap_or(0))
    }

    /// The shortest interval between two different times of day, regardless of the dates on which they match.
    pub(super) fn shortest_interval_secs(&self) -> u64 {
        let mut times = times_of_day(self.patterns.iter());
        times.extend(times.first().map(|first| first + DAY));
        times.windows(2).map(|pair| pair[1].abs_diff(pair[0])).min().unwrap_or(u64::MAX)
    }

    /// Returns the pattern's first match later than `after`, searching each period between time zone transitions in
    /// turn.
    fn next_match(&self, pattern: &Pattern, after: i64) -> Option<i64> {
        let last_day = after / DAY + SEARCH_DAYS_MAX;
        let mut offset = self.offset_at(after)?;
        let mut local_from = after + 1 + offset;
        if pattern.is_fixed_time
            && let Some(previous) = self.zone.preceding(Timestamp::from_second(after + 1).ok()?).next()
        {
            // After the clocks are set back, skip the repeated local times, so that a fixed time does not run twice.
            let at = previous.timestamp().as_second();
            local_from = local_from.max(at + self.offset_at(at - 1)?);
        }
        let mut local = next_local_match(pattern, local_from, last_day)?;
        for transition in self.zone.following(Timestamp::from_second(after).ok()?) {
            let at = transition.timestamp().as_second();
            if local - offset < at {
                break;
            }
            offset = transition.offset().seconds().into();
            if !pattern.is_fixed_time {
                local = next_local_match(pattern, at + offset, last_day)?;
            } else if local - offset < at {
                return Some(at);
            }
        }
        Some(local - offset)
    }

    /// The number of matching local times in `(from, to]`.
    fn count_by_day(&self, from: i64, to: i64) -> Option<u64> {
        let local_from = from + self.offset_at(from)?;
        let local_to = to + self.offset_at(to)?;
        let mut cache = BTreeMap::new();
        let mut count = 0;
        for day in (local_from.div_euclid(DAY)..=local_to.div_euclid(DAY)).take(SEARCH_DAYS_MAX as usize) {
            let date = date_of(day)?;
            let key: Vec<bool> = self.patterns.iter().map(|pattern| pattern.matches_date(date)).collect();
            let matching = self.patterns.iter().filter(|pattern| pattern.matches_date(date));
            let times = cache.entry(key).or_insert_with(|| times_of_day(matching));
            let until = |local: i64| times.partition_point(|time| day * DAY + time <= local);
            count += until(local_to).saturating_sub(until(local_from)) as u64;
        }
        Some(count)
    }

    fn offset_at(&self, time: i64) -> Option<i64> {
        Some(self.zone.to_offset(Timestamp::from_second(time).ok()?).seconds().into())
    }
}

/// The first matching local time that is not before `local_from`.
fn next_local_match(pattern: &Pattern, local_from: i64, last_day: i64) -> Option<i64> {
    let mut day = local_from.div_euclid(DAY);
    while day <= last_day {
        let date = date_of(day)?;
        if !pattern.matches_month(date) {
            day += i64::from(date.days_in_month() - date.day());
        } else if pattern.matches_date(date)
            && let Some(time) = pattern.times_from(local_from - day * DAY).next()
        {
            return Some(day * DAY + time);
        }
        day += 1;
    }
    None
}

fn times_of_day<'a>(patterns: impl Iterator<Item = &'a Pattern>) -> Vec<i64> {
    let mut times: Vec<i64> = patterns.flat_map(|pattern| pattern.times_from(0)).collect();
    times.sort();
    times.dedup();
    times
}

fn date_of(day: i64) -> Option<Date> {
    Some(Offset::UTC.to_datetime(Timestamp::from_second(day * DAY).ok()?).date())
}

fn seconds(time: WallTime) -> i64 {
    (time.0 / 1000) as i64
}
