//! Rewrites a CronJob's schedule where Kubernetes (<https://pkg.go.dev/github.com/robfig/cron/v3>) reads it differently than Vixie
//! cron, which rswarm follows.

/// The lowest and highest value of each field.
const RANGES: [(u32, u32); 5] = [(0, 59), (0, 23), (1, 31), (1, 12), (0, 6)];
const DAY_FIELDS: [usize; 2] = [2, 4];

/// An expression that has the same times in Vixie cron. An invalid one stays invalid.
pub(super) fn to_vixie(schedule: &str) -> String {
    let words: Vec<_> = schedule.split_whitespace().collect();
    if words.len() != RANGES.len() {
        return schedule.to_owned();
    }
    let mut fields: Vec<_> =
        words.iter().zip(RANGES).map(|(word, range)| without_long_steps(word, range)).collect();

    // Either day field may match, unless one allows every day. In Vixie cron, it is enough for one to start with `*`.
    let is_unrestricted = |field: &str| field.split(',').any(|item| ["*", "?", "*/1", "?/1"].contains(&item));
    let are_both_restricted = DAY_FIELDS.iter().all(|index| !is_unrestricted(&fields[*index]));
    for index in DAY_FIELDS {
        let (first, last) = RANGES[index];
        if are_both_restricted {
            fields[index] = fields[index].replace(['*', '?'], &format!("{first}-{last}"));
        } else if is_unrestricted(&fields[index]) && !fields[index].starts_with(['*', '?']) {
            fields[index] = "*".into();
        }
    }
    if fields == words { schedule.to_owned() } else { fields.join(" ") }
}

/// A step that exceeds its field matches only the first value.
fn without_long_steps(field: &str, (first, last): (u32, u32)) -> String {
    let items = field.split(',').map(|item| match item.split_once('/') {
        Some((range, step)) if step.parse::<u32>().is_ok_and(|step| step > last - first + 1) => {
            range.split('-').next().unwrap_or_default().replace(['*', '?'], &first.to_string())
        }
        _ => item.to_owned(),
    });
    items.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schedules_keep_the_times_that_they_have_in_kubernetes() {
        for (kubernetes, vixie) in [
            ("0 0 */2 * MON", "0 0 1-31/2 * MON"),
            ("0 0 1 * */2", "0 0 1 * 0-6/2"),
            ("0 0 1 * MON,*", "0 0 1 * *"),
            ("*/120 * * * *", "0 * * * *"),
            ("0 5-9/48 * * *", "0 5 * * *"),
            ("0  0 */2 * *", "0  0 */2 * *"),
            ("@daily", "@daily"),
        ] {
            assert_eq!(to_vixie(kubernetes), vixie);
        }
    }
}
