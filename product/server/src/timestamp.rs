//! Timestamps for people, in log lines and backups.

use chrono::DateTime;

/// The last second of the year 9999. RFC 3339 has four digits for the year.
const SECONDS_MAX: u64 = 253_402_300_799;

/// Formats milliseconds since 1970 as an RFC 3339 timestamp in UTC. Times after the year 9999 show
/// as that year's last second.
pub fn utc(ms: u64) -> String {
    let seconds = (ms / 1_000).min(SECONDS_MAX);
    let at = DateTime::from_timestamp(seconds as i64, 0).unwrap_or_default();
    format!("{}T{}.{:03}Z", at.date_naive(), at.time(), ms % 1_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn days_are_those_of_the_calendar() {
        for (seconds, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_400, "2000-02-29T00:00:00.000Z"),
            (951_868_800, "2000-03-01T00:00:00.000Z"),
            (1_704_067_199, "2023-12-31T23:59:59.000Z"),
            (1_709_164_800, "2024-02-29T00:00:00.000Z"),
            (4_107_542_400, "2100-03-01T00:00:00.000Z"),
            (4_107_456_000, "2100-02-28T00:00:00.000Z"),
        ] {
            assert_eq!(utc(seconds * 1_000), text);
        }
        assert_eq!(utc(1_700_000_000_123), "2023-11-14T22:13:20.123Z");
        assert_eq!(utc(u64::MAX), "9999-12-31T23:59:59.615Z");
    }
}
