//! Parses times as people and other tools write them, for `restore --time`, `changes --since` and
//! the times in manifests.
//!
//! A time is relative (`10m ago`), a Unix time, or a date with its zone. A date without a zone is
//! refused, since a wrong guess would restore another hour.

use std::time::Duration;

use chrono::DateTime;
use flotilla_cli::duration;
use flotilla_server::wall_ms;

/// The forms of ISO 8601, SQL, `journalctl`, `date`, `git log` and web servers' logs.
const FORMATS: [&str; 10] = [
    "%Y-%m-%d %H:%M:%S%.f %#z",
    "%Y-%m-%dT%H:%M:%S%.f %#z",
    "%Y-%m-%d %H:%M %#z",
    "%Y-%m-%dT%H:%M %#z",
    "%Y%m%dT%H%M%S%#z",
    "%a %Y-%m-%d %H:%M:%S%.f %#z",
    "%a %b %e %H:%M:%S %z %Y",
    "%a %b %e %H:%M:%S %Y %z",
    "%d %b %Y %H:%M:%S%.f %z",
    "%d/%b/%Y:%H:%M:%S %z",
];
const ADVICE: &str = "give a time with its zone as UTC or an offset, such as 2026-03-01T14:05:00Z \
                      or '2026-03-01 15:05:00 +01:00', Unix seconds, or one such as '10m ago'";

/// The value of `restore --time`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Time {
    /// Milliseconds since 1970.
    pub(crate) ms: u64,
    /// Whether the same text means another time at the next run.
    pub(crate) is_relative: bool,
}

impl std::str::FromStr for Time {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if let Some(age) = age(&text.to_lowercase())? {
            let ms = wall_ms().saturating_sub(age.as_millis() as u64);
            return Ok(Self { ms, is_relative: true });
        }
        let ms = unix_ms(text).or_else(|| calendar_ms(text)).ok_or(ADVICE)?;
        Ok(Self { ms, is_relative: false })
    }
}

/// Parses a time into milliseconds since 1970.
pub(crate) fn time(text: &str) -> Result<u64, String> {
    text.parse().map(|time: Time| time.ms)
}

/// The duration that a time counts back from now: `10m ago`, `-10m` of `journalctl`, `now-10m` of
/// Grafana. `None` for a time of another form.
fn age(text: &str) -> Result<Option<Duration>, &'static str> {
    if text == "now" {
        return Ok(Some(Duration::ZERO));
    }
    let offset = text.strip_prefix("now").unwrap_or(text).trim_start();
    let age = match (text.strip_suffix("ago"), offset.strip_prefix('-')) {
        (Some(age), _) => duration::or_seconds(age),
        (None, Some(age)) => duration::with_units(age),
        (None, None) => return Ok(None),
    };
    age.map(Some).ok_or("count back in weeks or shorter units, as in '10m ago' or '1h30m ago'")
}

/// Parses a Unix time in seconds, milliseconds, microseconds or nanoseconds. The number of digits
/// tells these apart, and tells them from a date such as 20260301.
fn unix_ms(text: &str) -> Option<u64> {
    let text = text.strip_prefix('@').unwrap_or(text);
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits = format!("{whole}{fraction}000");
    if ![10, 13, 16, 19].contains(&whole.len()) || !digits.bytes().all(|it| it.is_ascii_digit()) {
        return None;
    }
    // In each of these units, the first 13 digits are the milliseconds.
    digits[..13].parse().ok()
}

/// Parses a date and time with a zone.
fn calendar_ms(text: &str) -> Option<u64> {
    // Only UTC and GMT count as names of zones. Others are ambiguous: CST is in America and in
    // China.
    let plain = text.to_uppercase().replace("+0000 UTC", "UTC").replace(',', ".");
    let plain = plain.replace("UTC", "+0000").replace("GMT", "+0000");
    let parsed = FORMATS.iter().find_map(|format| DateTime::parse_from_str(&plain, format).ok());
    parsed.or_else(|| DateTime::parse_from_rfc2822(text).ok())?.timestamp_millis().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_needs_its_zone() {
        let times = ["2023-11-14T22:13:20.123Z", "2023-11-14 23:13:20.123+01:00"];
        assert_eq!(times.map(time), [Ok(1_700_000_000_123), Ok(1_700_000_000_123)]);
        for wrong in ["2023-11-14 22:13:20", "2023-11-14 22:13:20 CST", "20231114", "600", ""] {
            assert!(time(wrong).is_err_and(|text| text.contains("zone")), "{wrong}");
        }
    }

    #[test]
    fn time_may_count_back_from_now() {
        for (text, back_ms) in [
            ("2m ago", 120_000),
            ("1h30m ago", 5_400_000),
            ("10 mins ago", 600_000),
            ("An Hour Ago", 3_600_000),
            ("2 hrs and 5 secs ago", 7_205_000),
            ("1.5s ago", 1_500),
            ("-10m", 600_000),
            ("now-1h", 3_600_000),
            ("now", 0),
        ] {
            let before_ms = wall_ms();
            let parsed: Time = text.parse().expect(text);
            let is_right = (before_ms..=wall_ms()).contains(&(parsed.ms + back_ms));
            assert!(is_right && parsed.is_relative, "{text}");
        }
        for wrong in ["ago", "1h30 ago", "2 months ago", "-600", "now+1h", "yesterday"] {
            assert!(time(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn times_of_other_tools_are_understood() {
        for text in [
            "2026-03-01 14:05:00 UTC",
            "2026-03-01 14:05 utc",
            "2026-03-01T14:05Z",
            "2026-03-01 15:05:00+01",
            "2026-03-01T15:05:00+0100",
            "2026-03-01T14:05:00,000000000+00:00",
            "2026-03-01 14:05:00 +0000 UTC",
            "20260301T140500Z",
            "Sun 2026-03-01 14:05:00 UTC",
            "Sun Mar  1 14:05:00 UTC 2026",
            "Sun Mar 1 15:05:00 2026 +0100",
            "Sun, 01 Mar 2026 14:05:00 GMT",
            "01 Mar 2026 14:05:00.000 UTC",
            "01/Mar/2026:14:05:00 +0000",
            "1772373900",
            "@1772373900",
            "1772373900.000123",
            "1772373900000",
        ] {
            assert_eq!(time(text), Ok(1_772_373_900_000), "{text}");
        }
    }
}
