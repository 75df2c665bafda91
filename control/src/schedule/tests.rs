use super::*;
use rand::prelude::*;

const MINUTE: u64 = 60_000;
const DAY: u64 = 1440 * MINUTE;
const BERLIN: &str = "Europe/Berlin";

/// Expressions are separated by semicolons.
fn schedule(expressions: &str, zone: &str) -> Schedule {
    Schedule { expressions: expressions.split(';').map(str::to_owned).collect(), timezone: zone.into() }
}

/// A UTC time in 2027.
fn at(text: &str) -> WallTime {
    let midnight = if text.contains(':') { "" } else { " 00:00" };
    WallTime(format!("2027-{text}{midnight}Z").parse::<jiff::Timestamp>().unwrap().as_millisecond() as u64)
}

fn times(schedule: &Schedule, from: WallTime) -> impl Iterator<Item = WallTime> {
    std::iter::successors(Some(from), move |time| next_after(schedule, from, *time)).skip(1)
}

#[track_caller]
fn check(expressions: &str, zone: &str, from: &str, expected: &str) {
    let schedule = schedule(expressions, zone);
    assert_eq!(validate(&schedule, at(from)), Ok(()));
    let expected: Vec<String> = expected.split(", ").map(at).map(format_utc).collect();
    let found: Vec<String> = times(&schedule, at(from)).take(expected.len()).map(format_utc).collect();
    assert_eq!(found, expected);
}

fn pick<'a>(rng: &mut StdRng, choices: &'a str) -> &'a str {
    let choices: Vec<&str> = choices.split(' ').collect();
    choices[rng.random_range(0..choices.len())]
}

#[test]
fn a_skipped_fixed_time_runs_at_the_transition() {
    check("30 2 * * *", BERLIN, "03-27", "03-27 01:30, 03-28 01:00, 03-29 00:30");
    check("30 2 * * *", BERLIN, "03-28 00:59:59.999", "03-28 01:00");
    check("30 2,14 * * *", BERLIN, "03-28", "03-28 01:00, 03-28 12:30");
    check("0,30 2-3 * * *", BERLIN, "03-28", "03-28 01:00, 03-28 01:30, 03-29");
    check("30 2-4/2 * * *", BERLIN, "03-28", "03-28 01:00, 03-28 02:30");
    check("15 2 * * *", "Australia/Lord_Howe", "10-02", "10-02 15:30, 10-03 15:15");
}

#[test]
fn a_repeated_fixed_time_runs_once() {
    check("30 2 * * *", BERLIN, "10-31", "10-31 00:30, 11-01 01:30");
    check("30 2 * * *", BERLIN, "10-31 01:00", "11-01 01:30");
    check("30 2,14 * * *", BERLIN, "10-31", "10-31 00:30, 10-31 13:30");
    check("30 1 * * *", "America/New_York", "11-07", "11-07 05:30, 11-08 06:30");
}

#[test]
fn wildcards_and_intervals_follow_elapsed_time() {
    check("*/30 * * * *", BERLIN, "10-30 23:59", "10-31, 10-31 00:30, 10-31 01:00, 10-31 01:30, 10-31 02:00");
    check("30 * * * *", BERLIN, "03-28", "03-28 00:30, 03-28 01:30");
    check("@every 1d", BERLIN, "03-26 12:00", "03-27 12:00, 03-28 12:00");
    check("@every 90s", "", "01-01 00:00:07", "01-01 00:01:37, 01-01 00:03:07");
    check("@every 1h30m", "", "01-01", "01-01 01:30, 01-01 03:00");
}

#[test]
fn either_day_field_may_match_unless_one_starts_with_a_star() {
    check("0 0 13 * 5", "", "08-10", "08-13, 08-20, 08-27, 09-03, 09-10, 09-13");
    check("0 0 */2 * 5", "", "08-10", "08-13, 08-27, 09-03");
    check("0 0 1-31/2 * 5", "", "08-18", "08-19, 08-20, 08-21");
}

#[test]
fn expressions_support_names_seconds_macros_and_modifiers() {
    for sunday in ["0 0 * * 0", "0 0 * * 7", "0 0 * * sun", "@weekly"] {
        check(sunday, "UTC", "08-01", "08-08, 08-15");
    }
    check("0 0 * * 6-7", "", "08-01", "08-07, 08-08, 08-14");
    check("0 9 * * 1-5", "Asia/Kolkata", "08-13", "08-13 03:30, 08-16 03:30");
    check("0 0 31 * *", "", "01-01", "01-31, 03-31, 05-31, 07-31, 08-31, 10-31, 12-31");
    check("0 0 L FEB,apr *", "", "01-01", "02-28, 04-30");
    check("0 0 15W * *", "", "08-01", "08-16, 09-15");
    check("0 0 * * 5#2;0 0 * * 5L", "", "08-01", "08-13, 08-27, 09-10");
    check("*/10 * * * * *", "", "01-01 00:00:49.5", "01-01 00:00:50, 01-01 00:01");
    check(" @Daily ", BERLIN, "01-01", "01-01 23:00, 01-02 23:00");
    check(&["@monthly"; 10].join(";"), "", "01-01", "02-01, 03-01");
}

#[test]
fn kubernetes_expressions_are_accepted() {
    check("0 0 ? * 1", "", "08-01", "08-02, 08-09");
    check("0 0 13 * ?", "", "08-01", "08-13, 09-13");
    check("5/20 * * * *", "", "08-01 00:10", "08-01 00:25, 08-01 00:45, 08-01 01:05");
    check("0 0 * * MON/2", "", "08-01", "08-02, 08-04, 08-06, 08-09");
    check("*/60 * * * *", "", "08-01", "08-01 01:00, 08-01 02:00");
}

#[test]
fn rejections_name_the_cause() {
    for (expressions, zone, expected) in [
        ("@reboot", "", "--mode global-job"),
        ("@dayly", "", "`@daily`"),
        ("CRON_TZ=Europe/Berlin 0 2 * * *", "", "--timezone"),
        ("0 0 12 ? * 2", "", "Quartz"),
        ("*/90 * * * *", "", "`@every`"),
        ("0 1,2/36 * * *", "", "24 values of the hour"),
        ("5/20 24 ? * *", "", "not a valid hour"),
        ("", "", "found 0"),
        ("0 0 0 * * * 2027", "", "found 7"),
        ("0 24 * * *", "", "`24` is not a valid hour; use 0-23"),
        ("*/0 * * * *", "", "not a valid minute"),
        ("0 0 * * 8", "", "not a valid day of week"),
        ("@every 90", "", "needs a duration"),
        ("@every -1h", "", "needs a duration"),
        ("@every 1h;@daily", "", "cannot be combined"),
        ("@every 0s", "", "are 0s apart"),
        ("@every 9s", "", "are 9s apart"),
        ("*/11 * * * * *", "", "are 5s apart"),
        ("@daily;57 59 23 * * *", "", "are 3s apart"),
        ("@daily;0 0 30 2 *", "", "`0 0 30 2 *` never matches"),
        ("0 0 * 2 1#5", "", "five years"),
        ("* 2 * 3 0L", BERLIN, "five years"),
        ("@every 2000d", "", "five years"),
        (&["@daily"; 11].join(";"), "", "maximum 10"),
        (&"1,".repeat(300), "", "longer than"),
        ("@daily", "Europe/Berln", "did you mean `Europe/Berlin`"),
        ("@daily", "new york", "did you mean `America/New_York`"),
        ("@daily", "PST", "IANA"),
        ("@daily", "Etc/Unknown", "unknown time zone"),
    ] {
        let error = validate(&schedule(expressions, zone), at("01-01")).expect_err(expressions).to_string();
        assert!(error.contains(expected), "{error}");
    }
    assert_eq!(validate(&Schedule::default(), at("01-01")), Err(ScheduleError::Empty));
    assert_eq!(validate(&schedule("0 0 29 2 *", ""), at("01-01")), Ok(()));
}

#[test]
fn times_are_formatted_in_whole_seconds() {
    let time = at("12-23 01:30:00.999");
    assert_eq!(format_utc(time), "2027-12-23T01:30:00Z");
    assert_eq!(format_in_zone(&schedule("@daily", BERLIN), time, "%Y%m%d-%H%M %Z"), "20271223-0230 CET");
}

#[test]
fn years_of_missed_times_are_counted_without_visiting_each() {
    let next = at("01-01");
    let latest = WallTime(next.0 + 3650 * DAY);
    for expressions in ["*/10 * * * * *;@hourly", "@every 10s"] {
        let due = |now| due(&schedule(expressions, BERLIN), next, next, WallTime(now));
        assert_eq!(due(next.0 - 1), None);
        assert_eq!(due(next.0), Some(Due { latest: next, earlier: 0, next: Some(next.after(INTERVAL_MIN)) }));
        let expected = Due { latest, earlier: 3650 * 8640, next: Some(latest.after(INTERVAL_MIN)) };
        assert_eq!(due(latest.0 + 9_999), Some(expected));
    }
}

#[test]
fn due_times_agree_with_visiting_each() {
    let rng = &mut StdRng::seed_from_u64(1);
    for _ in 0..40 {
        let fields = ["0 */20 7,8", "* 3 9-17", "* L 1-10", "*", "* 1-5"];
        let expressions = [(); 2].map(|()| fields.map(|choices| pick(rng, choices)).join(" "));
        let schedule = schedule(&expressions.join(";"), "Asia/Kolkata");
        let all: Vec<WallTime> = times(&schedule, at("01-01")).take(rng.random_range(2..400)).collect();
        let latest = all[all.len() - 2];
        let next = all[all.len() - 1];
        let found = due(&schedule, all[0], all[0], WallTime(rng.random_range(latest.0..next.0)));
        assert_eq!(
            found,
            Some(Due { latest, earlier: all.len() as u64 - 2, next: Some(next) }),
            "{schedule:?}"
        );
    }
}

/// The reference works like a cron daemon: it wakes every minute, and runs fixed times as the clock first passes them.
#[test]
fn transitions_agree_with_a_daemon_that_wakes_every_minute() {
    let rng = &mut StdRng::seed_from_u64(2);
    for _ in 0..100 {
        let name =
            pick(rng, "Europe/Berlin America/Santiago America/Havana Australia/Lord_Howe Antarctica/Troll");
        let minute = pick(rng, "0 15 30 59 *");
        let hour = pick(rng, "0 1 2 3 23 *");
        let schedule = schedule(&format!("{minute} {hour} * * *"), name);
        let zone = find_zone(name).unwrap();
        let transition = zone.following(instant(at("01-01"))).nth(rng.random_range(0..30)).unwrap();
        let start = transition.timestamp().as_second() / 60 - 200;
        let time = |minutes: i64| WallTime(minutes as u64 * MINUTE);
        let local = |minutes| minutes + i64::from(zone.to_offset(instant(time(minutes))).seconds() / 60);
        let is = |field: &str, value: i64| field == "*" || field.parse() == Ok(value);
        let mut passed = local(start);
        let mut previous = start;
        for now in start + 1..start + 1800 {
            let first = if minute == "*" || hour == "*" { local(now) } else { passed + 1 };
            passed = passed.max(local(now));
            if (first..=local(now)).any(|local| is(minute, local % 60) && is(hour, local / 60 % 24)) {
                for after in [time(previous).0, rng.random_range(time(previous).0..time(now).0)] {
                    let found = next_after(&schedule, WallTime(0), WallTime(after));
                    assert_eq!(found, Some(time(now)), "{schedule:?} after {after}");
                }
                previous = now;
            }
        }
    }
}

#[test]
fn malformed_input_and_extreme_times_cause_no_panic() {
    let rng = &mut StdRng::seed_from_u64(3);
    let tokens = "* 0 1 5 7 31 65535 99999999999999999999 , - / # L W + SUN feb h d @ é \u{1b} \t";
    for _ in 0..5_000 {
        let mut words: Vec<String> =
            pick(rng, "0_0_0_*_*_* 0_0_1_1_1 @every_1h").split('_').map(Into::into).collect();
        let index = rng.random_range(0..words.len());
        words[index] = (0..rng.random_range(1..5)).map(|_| pick(rng, tokens)).collect();
        let schedule = schedule(&words.join(" "), pick(rng, "UTC Pacific/Apia America/Adak"));
        let now = WallTime([0, at("01-01").0, 253_402_207_200_000, u64::MAX][rng.random_range(0..4)]);
        match validate(&schedule, now) {
            Ok(()) => assert!(next_after(&schedule, now, now) > Some(now), "{schedule:?}"),
            Err(error) => assert!(!error.to_string().contains(char::is_control), "{error:?}"),
        }
        let due = due(&schedule, WallTime(0), WallTime(now.0.saturating_sub(DAY)), now).unwrap();
        assert!(due.latest <= now && due.next.is_none_or(|next| next > now), "{schedule:?}");
        assert!(!format_in_zone(&schedule, now, "%F %").is_empty());
    }
}
