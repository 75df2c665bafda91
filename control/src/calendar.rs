//! Gregorian calendar conversions, for formatting and parsing timestamps.

/// The number of days from 1970-01-01 to the given date, which must not be earlier.
pub fn days(year: u64, month: u64, day: u64) -> u64 {
    // Years are counted from March, so that a leap day is the last of its year.
    let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    let (era, of_era) = (year / 400, year % 400);
    era * 146_097 + of_era * 365 + of_era / 4 - of_era / 100 + (month * 153 + 2) / 5 + day - 1 - 719_468
}

/// The inverse of [`days`]: a year, a month and a day.
pub fn date(days: u64) -> (u64, u64, u64) {
    let days = days + 719_468;
    let (era, days) = (days / 146_097, days % 146_097);
    let year = (days - days / 1460 + days / 36_524 - days / 146_096) / 365;
    let of_year = days - (year * 365 + year / 4 - year / 100);
    let month = (of_year * 5 + 2) / 153;
    let day = of_year - (month * 153 + 2) / 5 + 1;
    if month > 9 { (era * 400 + year + 1, month - 9, day) } else { (era * 400 + year, month + 3, day) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_and_days_are_the_same() {
        assert_eq!((date(0), date(11_016)), ((1970, 1, 1), (2000, 2, 29)));
        for number in 0..200_000 {
            let (year, month, day) = date(number);
            assert_eq!(days(year, month, day), number);
        }
    }
}
