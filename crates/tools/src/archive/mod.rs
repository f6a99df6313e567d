//! Continuous backup (P38): the files, sockets and threads around [`flotilla_archive`].
//!
//! | step | module |
//! |---|---|
//! | the cluster sends its changes | `link` |
//! | the archiver writes them to a local directory, and uploads them | `archiver`, `spool`, `store` |
//! | it takes bases, and deletes old files | `bases` |
//! | a reader lists and fetches the files | `catalog`, `report`, `changes` |
//! | a restore replays the changes up to a moment on a base | `moment` |

pub mod changes;
pub(crate) mod moment;
pub(crate) mod store;

mod archiver;
mod bases;
mod catalog;
mod keep;
mod link;
mod report;
mod spool;

pub(crate) use self::archiver::follow;
pub(crate) use self::catalog::is_archive;
pub(crate) use self::keep::Keep;
pub(crate) use self::report::report;

use flotilla_server::wall_ms;

/// Parses a time into milliseconds since 1970: RFC 3339, or a duration and the word `ago`.
pub(crate) fn time(text: &str) -> Result<u64, String> {
    let text = text.trim();
    if let Some(duration) = text.strip_suffix("ago") {
        return Ok(wall_ms().saturating_sub(1_000 * u64::from(crate::units::seconds(duration)?)));
    }
    let parsed = chrono::DateTime::parse_from_rfc3339(text).ok();
    let advice =
        "give a time with its zone, such as 2026-03-01T14:05:00Z, or one such as '10m ago'";
    Ok(parsed.and_then(|time| time.timestamp_millis().try_into().ok()).ok_or(advice)?)
}

/// Checks the name of a reader of changes.
pub(crate) fn name(text: &str) -> Result<String, &'static str> {
    let is_plain = |it: u8| it.is_ascii_lowercase() || it.is_ascii_digit() || b"._-".contains(&it);
    let is_name = (1..=32).contains(&text.len()) && text.bytes().all(is_plain);
    is_name.then(|| text.to_owned()).ok_or("give 1 to 32 small letters, digits, '.', '_' or '-'")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_needs_its_zone() {
        let times = ["2023-11-14T22:13:20.123Z", "2023-11-14 23:13:20.123+01:00"];
        assert_eq!(times.map(time), [Ok(1_700_000_000_123), Ok(1_700_000_000_123)]);
        assert!(time("2023-11-14 22:13:20").is_err_and(|text| text.contains("zone")));
        assert!(time("2m ago").is_ok_and(|ms| ms.abs_diff(wall_ms() - 120_000) < 60_000));
    }
}
