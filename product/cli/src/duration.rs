//! Parses durations as people and other tools write them: `90s`, `1.5h`, `1h30m`, `10 mins`,
//! `2 days and 3 hours`, `half an hour`, `PT1H30M`.
//!
//! Months and years have no fixed length, and are refused. Units must go from long to short, so
//! that the `m` of `1m 2d` does not pass for minutes.

use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
/// The spellings of each unit, and its length.
const UNITS: [(&str, Duration); 6] = [
    ("ms msec msecs millis millisecond milliseconds", Duration::from_millis(1)),
    ("s sec secs second seconds", SECOND),
    ("m min mins minute minutes", Duration::from_mins(1)),
    ("h hr hrs hour hours", Duration::from_hours(1)),
    ("d day days", Duration::from_hours(24)),
    ("w wk wks week weeks", Duration::from_hours(7 * 24)),
];
/// The words for 1 to 12.
const NUMBERS: [&str; 12] = [
    "one", "two", "three", "four", "five", "six", "seven", "eight", "nine", "ten", "eleven",
    "twelve",
];

/// Parses a duration in which every number has a unit; `None` for any other text, or an overflow.
pub fn with_units(text: &str) -> Option<Duration> {
    let text = in_digits(&text.trim().to_lowercase());
    let text = without_designators(&text)?;
    let mut rest = text.as_str();
    let mut sum = Duration::ZERO;
    let mut previous_unit = Duration::MAX;
    loop {
        // Each round takes one number and its unit.
        let (number, after) = rest.split_at(rest.find(char::is_alphabetic)?);
        let name_bytes = after.find(|it: char| !it.is_alphabetic()).unwrap_or(after.len());
        let (name, after) = after.split_at(name_bytes);
        let (_, unit) = UNITS.iter().find(|(names, _)| names.split(' ').any(|it| it == name))?;
        if *unit >= previous_unit {
            return None;
        }
        previous_unit = *unit;
        sum = sum.checked_add(times(number.trim(), *unit)?)?;
        if after.is_empty() {
            return Some(sum);
        }
        rest = after.trim_start_matches([',', ' ']).trim_start_matches("and ");
    }
}

/// Like [`with_units`], but a number alone means seconds.
pub fn or_seconds(text: &str) -> Option<Duration> {
    times(text.trim(), SECOND).or_else(|| with_units(text))
}

/// Replaces the numbers that are written as words.
fn in_digits(text: &str) -> String {
    let text = text.replace("half an ", "0.5 ").replace("half a ", "0.5 ");
    let word_in_digits = |word: &str| match NUMBERS.iter().position(|number| *number == word) {
        Some(position) => (position + 1).to_string(),
        None if word == "a" || word == "an" => "1".to_owned(),
        None => word.to_owned(),
    };
    text.split_whitespace().map(word_in_digits).collect::<Vec<_>>().join(" ")
}

/// Removes the `P` and the `T` of ISO 8601. `None` if the text has months, an `M` before the `T`.
fn without_designators(text: &str) -> Option<String> {
    let Some(period) = text.strip_prefix('p') else { return Some(text.to_owned()) };
    let (date, time) = period.split_once('t').unwrap_or((period, ""));
    (!date.contains('m')).then(|| format!("{date}{time}"))
}

/// Multiplies a unit by a decimal number, without the errors of floating point.
fn times(number: &str, unit: Duration) -> Option<Duration> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    let divisor = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
    let nanos = digits.checked_mul(unit.as_nanos())? / divisor;
    Some(Duration::from_nanos(nanos.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ninety_minutes_have_many_spellings() {
        for text in [
            "5400",
            "90m",
            " 90 Mins ",
            "1.5h",
            "1h30m",
            "1h30m0s",
            "1hr 30min",
            "1 hour, 30 minutes",
            "an hour and 30 minutes",
            "one hour 30 min",
            "1h 29m 59s 1000ms",
            "PT1H30M",
            "P0DT90M",
        ] {
            assert_eq!(or_seconds(text), Some(Duration::from_mins(90)), "{text}");
        }
        assert_eq!(or_seconds("half an hour"), Some(Duration::from_mins(30)));
    }

    #[test]
    fn ambiguous_or_malformed_duration_is_refused() {
        for text in [
            "",
            "h",
            "1h30",
            "1h m",
            "5:00",
            "1,5h",
            "1 5m",
            "-5m",
            "1h-5m",
            "1m 2d",
            "5m 5m",
            "1mo",
            "1y",
            "P1M",
            "P",
            "1h and",
            "1h,",
            "1.2.3s",
            "5é",
            "999999999999999w",
        ] {
            assert_eq!(or_seconds(text), None, "{text}");
        }
        assert_eq!(with_units("5"), None);
    }
}
