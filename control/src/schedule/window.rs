//! Weekly periods such as `Mon-Fri 08:00-18:00 Europe/Berlin`. As with cron jobs, a boundary that daylight saving time
//! skips is reached at the transition, and a repeated one is reached once.

use super::{find_zone, unknown_zone};
use crate::time::WallTime;
use jiff::Timestamp;
use jiff::tz::TimeZone;

const DAY: i64 = 86_400;
const WEEKDAYS: [&str; 7] = ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"];

/// A period that begins on certain weekdays, and may end on the next day.
#[derive(Clone, Debug)]
pub(crate) struct WeeklyWindow {
    days: [bool; 7],
    start_secs: i64,
    length_secs: i64,
    zone: TimeZone,
}

impl WeeklyWindow {
    /// Parses `[DAYS] HH:MM-HH:MM [ZONE]`.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let mut parts = text.split_whitespace().peekable();
        let days =
            parts.next_if(|it| it.starts_with(char::is_alphabetic)).map_or(Some([true; 7]), parse_days);
        let days = days.ok_or("expected days such as Mon-Fri or Sat,Sun")?;
        let times = parts.next().and_then(|it| it.split_once('-'));
        let times = times.and_then(|(start, end)| parse_time(start).zip(parse_time(end)));
        let (start, end) = times
            .filter(|(start, end)| start != end && *start < DAY)
            .ok_or("expected two different times, such as 08:00-18:00 or 00:00-24:00")?;
        let name = parts.next().unwrap_or_default();
        let zone = find_zone(name).ok_or_else(|| unknown_zone(name).to_string())?;
        if parts.next().is_some() {
            return Err("unexpected text after the time zone".into());
        }
        Ok(Self { days, start_secs: start, length_secs: (end - start - 1).rem_euclid(DAY) + 1, zone })
    }

    pub(crate) fn contains(&self, time: WallTime) -> bool {
        self.latest_local_secs((time.0 / 1000) as i64).is_some_and(|local| {
            let shifted = local - self.start_secs;
            // Add 3 so that Monday is 0: the Unix epoch was a Thursday.
            let weekday = (shifted.div_euclid(DAY) + 3).rem_euclid(7);
            self.days[weekday as usize] && shifted.rem_euclid(DAY) < self.length_secs
        })
    }

    /// The latest local time reached by `utc`, in seconds. It holds still instead of going backward when clocks are set
    /// back.
    fn latest_local_secs(&self, utc: i64) -> Option<i64> {
        let local = |utc: i64| {
            Some(utc + i64::from(self.zone.to_offset(Timestamp::from_second(utc).ok()?).seconds()))
        };
        let transition = self.zone.preceding(Timestamp::from_second(utc + 1).ok()?).next();
        local(utc).max(transition.and_then(|it| local(it.timestamp().as_second() - 1)))
    }
}

fn parse_days(text: &str) -> Option<[bool; 7]> {
    let index = |name: &str| WEEKDAYS.iter().position(|it| it.eq_ignore_ascii_case(name));
    let mut days = [false; 7];
    for range in text.split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let first = index(first)?;
        let last = index(last)?;
        (0..=(last + 7 - first) % 7).for_each(|offset| days[(first + offset) % 7] = true);
    }
    Some(days)
}

fn parse_time(text: &str) -> Option<i64> {
    let (hour, minute) = text.split_once(':').filter(|(_, minute)| minute.len() == 2)?;
    let hour = hour.parse::<u8>().ok()?;
    let minute = minute.parse::<u8>().ok()?;
    Some(i64::from(hour) * 3600 + i64::from(minute) * 60).filter(|secs| minute < 60 && *secs <= DAY)
}
