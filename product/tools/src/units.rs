//! Parses human-readable sizes and durations: `1.5G`, `512Mi`, `2 GiB`, `90s`, `1h30m`.
//!
//! Flags and `flotilla set` use these functions, so an error is advice for the user.

use flotilla_cli::duration;

/// The size units. The units of Redis keep their meaning: `k` is 1,000 and `kb` is 1,024.
const BYTES: [(&[&str], u64); 9] = [
    (&["", "b"], 1),
    (&["k"], 1_000),
    (&["m"], 1_000_000),
    (&["g"], 1_000_000_000),
    (&["t"], 1_000_000_000_000),
    (&["kb", "ki", "kib"], 1 << 10),
    (&["mb", "mi", "mib"], 1 << 20),
    (&["gb", "gi", "gib"], 1 << 30),
    (&["tb", "ti", "tib"], 1 << 40),
];

/// Parses a size into bytes, rounded down.
pub fn bytes(text: &str) -> Result<u64, String> {
    Ok(size(text).ok_or("give a size such as 500mb, 1.5gb or 2Gi")?)
}

/// Parses a memory limit, and rejects one that is too small for a node.
pub fn memory(text: &str) -> Result<u64, String> {
    let bytes = bytes(text)?;
    flotilla_server::memory_bytes(&bytes.to_string())
        .map_err(|why| format!("{bytes} bytes is too small ({why}): give a size such as 500mb"))
}

/// Parses a time into whole seconds. A number without a unit means seconds.
pub fn seconds(text: &str) -> Result<u32, String> {
    let whole = duration::or_seconds(text).filter(|time| time.subsec_nanos() == 0);
    let seconds = whole.and_then(|time| time.as_secs().try_into().ok());
    Ok(seconds.ok_or("give a duration in whole seconds, such as 30s, 5m or 1h30m")?)
}

/// Parses a short time into milliseconds. The unit is required, since either is plausible.
pub fn millis(text: &str) -> Option<u64> {
    duration::with_units(text)?.as_millis().try_into().ok()
}

/// Multiplies a decimal number by its unit, and rounds down.
fn size(text: &str) -> Option<u64> {
    let text = text.trim().to_lowercase();
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let (_, factor) = BYTES.iter().find(|(names, _)| names.contains(&unit))?;
    let (whole, fraction) = number.trim().split_once('.').unwrap_or((number.trim(), ""));
    // Integers avoid the rounding errors of floating point: 1.5 is 15 divided by 10.
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    let divisor = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
    let product = digits.checked_mul((*factor).into())?;
    (product / divisor).try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_fractions_and_the_units_of_redis_and_kubernetes() {
        let sizes = ["1.5G", "1.5gb", "512Mi", " 2 GiB", "33554432"].map(memory);
        assert_eq!(sizes, [1_500_000_000, 3 << 29, 512 << 20, 2 << 30, 32 << 20].map(Ok));
        for wrong in ["", "gb", "512", "1,5gb", "-1gb", "1.5.0gb", "50%", "1e9", "99999999999tb"] {
            assert!(memory(wrong).is_err_and(|text| text.contains("such as 500mb")), "{wrong}");
        }
    }

    #[test]
    fn times_are_whole_seconds() {
        assert_eq!(
            ["5", "5m", "5 Min", "1.5h", "1d", "1h30m", "10 mins", "2000ms"].map(seconds),
            [5, 300, 300, 5_400, 86_400, 5_400, 600, 2].map(Ok)
        );
        for wrong in ["", "0.5", "500ms", "1h30", "5:00", "99999999d"] {
            assert!(seconds(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn short_times_need_a_unit() {
        let times = ["400ms", "1.5s", "2 secs", "1m", "400"].map(millis);
        assert_eq!(times, [Some(400), Some(1_500), Some(2_000), Some(60_000), None]);
    }
}
