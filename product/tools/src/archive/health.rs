//! The archives in `flotilla status`, and `--check archive`.
//!
//! This file reads no store. Each archiver is a named reader, and reports the newest time that its
//! archive can restore. The nodes pass that on as a [`ReaderStatus`].

use flotilla_node::ReaderStatus;
use flotilla_server::utc;

/// The default of the archiver's `--name`.
const DEFAULT_NAME: &str = "archive";

/// A line for each archive, with the age of the newest time that it can restore.
pub(crate) fn lines(readers: &[ReaderStatus]) -> impl Iterator<Item = String> {
    archives(readers).map(|archive| match archive.name.as_str() {
        DEFAULT_NAME => format!("continuous backup: {}", state(archive)),
        name => format!("continuous backup '{name}': {}", state(archive)),
    })
}

/// The reason why the check fails; `None` if there is an archive, and each one is recent and has a
/// working archiver. `age_seconds_max` replaces the limit of the health assessment.
pub(crate) fn failure(readers: &[ReaderStatus], age_seconds_max: Option<u32>) -> Option<String> {
    if archives(readers).next().is_none() {
        return Some("the cluster has no archive: run `flotilla backup --follow --to URL`".into());
    }
    archives(readers).find_map(|archive| {
        let limit_ms = age_seconds_max.map_or(archive.lag_ms_max(), |it| 1_000 * u64::from(it));
        if !archive.lost && archive.age_ms.is_some_and(|ms| ms <= limit_ms) {
            let cause = archive.failure.as_ref()?;
            return Some(format!("the archiver '{}' keeps failing: {cause}", archive.name));
        }
        Some(format!(
            "the archive '{}' is not within {} s of the present: {}; check the archiver's log",
            archive.name,
            limit_ms / 1_000,
            state(archive)
        ))
    })
}

/// The readers that are archivers, which report a hash of their URL. One from before feature level
/// 4 has only the default name to tell it from other readers.
fn archives(readers: &[ReaderStatus]) -> impl Iterator<Item = &ReaderStatus> {
    readers.iter().filter(|reader| reader.place.is_some() || reader.name == DEFAULT_NAME)
}

fn state(archive: &ReaderStatus) -> String {
    let Some(age_ms) = archive.age_ms else { return "nothing can be restored".to_owned() };
    let loss = if archive.lost { ", and later changes are lost" } else { "" };
    let time = utc(archive.stored_ms);
    format!("the newest restorable moment is {} s old ({time}){loss}", age_ms / 1_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_check_needs_an_archive_with_a_recent_moment() {
        let aged = |age_ms| ReaderStatus { place: Some(1), age_ms, ..ReaderStatus::default() };
        assert_eq!(failure(&[aged(Some(30_000))], None), None);
        assert_eq!(failure(&[aged(Some(50_000))], Some(60)), None);
        let fresh = || aged(Some(0));
        for readers in [
            vec![ReaderStatus { place: None, ..fresh() }],
            vec![ReaderStatus { lost: true, ..fresh() }],
            vec![ReaderStatus { failure: Some("no base".to_owned()), ..fresh() }],
            vec![aged(None)],
            vec![fresh(), aged(Some(30_001))],
        ] {
            assert!(failure(&readers, None).is_some(), "{readers:?}");
        }
    }
}
