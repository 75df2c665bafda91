//! Parses one expression of a schedule.

use crate::util::spelling::sanitize_for_display;
use croner::parser::CronParser;
use croner::{CronPattern, Weekday};
use jiff::SignedDuration;
use jiff::civil::Date;

const EXPRESSION_BYTES_MAX: usize = 512;

const MACROS: [(&str, &str); 7] = [
    ("@hourly", "0 * * * *"),
    ("@daily", "0 0 * * *"),
    ("@midnight", "0 0 * * *"),
    ("@weekly", "0 0 * * 0"),
    ("@monthly", "0 0 1 * *"),
    ("@yearly", "0 0 1 1 *"),
    ("@annually", "0 0 1 1 *"),
];

/// The name and the allowed values of each cron field, for error messages.
const FIELDS: [(&str, &str); 6] = [
    ("second", "0-59"),
    ("minute", "0-59"),
    ("hour", "0-23"),
    ("day of month", "1-31, `L`, `15W`"),
    ("month", "1-12, JAN-DEC"),
    ("day of week", "0-7, SUN-SAT, `5L`, `5#2`"),
];

/// The minimum and maximum of each cron field. Weekday 7 is left out, since it is an alias of 0.
const FIELD_RANGES: [(u64, u64); 6] = [(0, 59), (0, 59), (0, 23), (1, 31), (1, 12), (0, 6)];

pub(super) enum Expression {
    /// `@every`, in milliseconds.
    Interval(u64),
    Pattern(Box<Pattern>),
}

/// A parsed cron expression, which matches local dates and times.
pub(super) struct Pattern {
    fields: CronPattern,
    hours: Vec<u16>,
    minutes: Vec<u16>,
    seconds: Vec<u16>,
    /// Whether neither the hour nor the minute is a wildcard.
    pub(super) is_fixed_time: bool,
}

impl Pattern {
    pub(super) fn matches_month(&self, date: Date) -> bool {
        self.fields.month_match(date.month() as u32) == Ok(true)
    }

    pub(super) fn matches_date(&self, date: Date) -> bool {
        let weekday = Weekday::from_days_from_sunday(date.weekday().to_sunday_zero_offset() as u32);
        let year = date.year().into();
        let month = date.month() as u32;
        let day = date.day() as u32;
        self.matches_month(date) && self.fields.day_match(year, month, day, weekday) == Ok(true)
    }

    /// The matching times of day that are not before `from`, in ascending seconds since midnight.
    pub(super) fn times_from(&self, from: i64) -> impl Iterator<Item = i64> {
        fn expand(values: &[u16], base: i64, unit: i64, from: i64) -> impl Iterator<Item = i64> {
            let starts = values.iter().map(move |value| base + i64::from(*value) * unit);
            starts.filter(move |start| start + unit > from)
        }
        expand(&self.hours, 0, 3600, from)
            .flat_map(move |hour| expand(&self.minutes, hour, 60, from))
            .flat_map(move |minute| expand(&self.seconds, minute, 1, from))
    }
}

/// Parses a cron expression or an `@` macro. The error says why the expression is invalid and how to fix it.
pub(super) fn parse(text: &str) -> Result<Expression, String> {
    if text.len() > EXPRESSION_BYTES_MAX {
        return Err(format!("the expression is longer than {EXPRESSION_BYTES_MAX} bytes"));
    }
    if text.chars().any(|c| !c.is_ascii_graphic() && c != ' ' && c != '\t') {
        return Err("only printable ASCII characters are allowed".into());
    }
    let words: Vec<&str> = text.split_whitespace().collect();
    let first = words.first().map(|word| word.to_ascii_lowercase()).unwrap_or_default();
    if first.starts_with("cron_tz=") || first.starts_with("tz=") {
        return Err("set the time zone with `--timezone`, or with `timezone` in a Compose file".into());
    }
    // Reject expressions that look like Quartz's (`?` with six or seven fields), because Quartz numbers weekdays
    // differently.
    if text.contains('?') && words.len() > 5 {
        return Err(
            "Quartz's `?` is only supported with five fields; use `*`, and note that Monday is 1 here".into(),
        );
    }
    match (first.as_str(), words.as_slice()) {
        ("@every", [_, rest @ ..]) => parse_interval(&rest.join(" ")),
        ("@reboot", _) => {
            Err("a cluster has no boot time; to run a job once on each node, create a service \
                               with `--mode global-job`"
                .into())
        }
        (name, _) if name.starts_with('@') => match MACROS.iter().find(|(known, _)| *known == name) {
            Some((_, fields)) if words.len() == 1 => parse(fields),
            _ => Err("use `@hourly`, `@daily`, `@weekly`, `@monthly`, `@yearly` or `@every DURATION`".into()),
        },
        (_, &[minute, hour, day, month, weekday]) => parse_fields(["0", minute, hour, day, month, weekday]),
        (_, words) => parse_fields(words.try_into().map_err(|_| {
            format!(
                "expected 5 fields (minute, hour, day of month, month, day of week), or 6 with leading \
                 seconds, but found {}",
                words.len()
            )
        })?),
    }
}

fn parse_interval(text: &str) -> Result<Expression, String> {
    let span = text.parse::<jiff::Span>().ok();
    span.and_then(|span| span.to_duration(jiff::SpanRelativeTo::days_are_24_hours()).ok())
        .filter(|interval: &SignedDuration| interval.subsec_nanos() == 0)
        .and_then(|interval| u64::try_from(interval.as_millis()).ok())
        .map(Expression::Interval)
        .ok_or_else(|| "`@every` needs a duration in whole seconds, such as `90s`, `1h30m` or `7d`".into())
}

fn parse_fields(words: [&str; 6]) -> Result<Expression, String> {
    let fields =
        (0..words.len()).map(|index| normalize_field(index, words[index])).collect::<Result<Vec<_>, _>>()?;
    let [_, minute, hour, day, _, weekday] = words.map(|word| word.starts_with(['*', '?']));
    // As in Vixie cron, either day field may match, unless one of them starts with `*`.
    let parser = CronParser::builder().dom_and_dow(day || weekday).build();
    let fields = parser.parse(&fields.join(" ")).map_err(|_| describe_invalid_field(words, &fields))?.pattern;
    Ok(Expression::Pattern(Box::new(Pattern {
        hours: fields.hours.values(),
        minutes: fields.minutes.values(),
        seconds: fields.seconds.values(),
        is_fixed_time: !minute && !hour,
        fields,
    })))
}

/// Rewrites `?` to `*` and `5/20` to `5-MAX/20`, as Kubernetes interprets them, and rejects a step that is larger than
/// the field's range.
fn normalize_field(index: usize, word: &str) -> Result<String, String> {
    let (first, last) = FIELD_RANGES[index];
    let count = last - first + 1;
    let normalize = |item: &str| match item.split_once('/') {
        Some((_, step)) if step.parse::<u64>().is_ok_and(|step| step > count) => Err(format!(
            "the step {step} exceeds the {count} values of the {} field; for a longer interval, use \
             `@every`, as in `@every 90m`",
            FIELDS[index].0
        )),
        Some((start, step)) if !start.is_empty() && !start.contains(['*', '-']) => {
            Ok(format!("{start}-{last}/{step}"))
        }
        _ => Ok(item.to_owned()),
    };
    let items: Result<Vec<_>, _> = word.replace('?', "*").split(',').map(normalize).collect();
    Ok(items?.join(","))
}

/// Finds and describes the invalid cron field. The `croner` crate's errors do not name the field, so each field is
/// parsed separately.
fn describe_invalid_field(words: [&str; 6], normalized: &[String]) -> String {
    let is_invalid = |index: &usize| {
        let mut isolated = ["*"; 6];
        isolated[*index] = &normalized[*index];
        CronParser::new().parse(&isolated.join(" ")).is_err()
    };
    let index = (0..words.len()).find(is_invalid).unwrap_or_default();
    let (name, values) = FIELDS[index];
    let word = sanitize_for_display(words[index]);
    format!(
        "`{word}` is not a valid {name}; use {values}, `*`, a list (`1,3`), an ascending range (`1-5`) or a \
         step (`*/2`, `1-5/2`)"
    )
}
