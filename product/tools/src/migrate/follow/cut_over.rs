//! `flotilla import --cut-over`: waits until the lag is zero, and opens the cluster to writers.
//!
//! The importer, `flotilla import --follow`, is another process. It measures its lag in periodic
//! checks (`checks.rs`), and stores the results in the marker. This command only reads the marker,
//! so it needs no access to the source.
//!
//! Unless `--force` is given, the cluster opens only after three quiet checks that ended after this
//! command began, and after its search indexes are built. If data is missing, or no marker shows
//! that the copy was complete, the cluster opens all the same, and the exit code is 1.
//! If another server may have taken the source's place (`failover.rs`), the cluster stays closed.

use std::io::Write as _;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use flotilla_cli::progress::Progress;
use serde_json::json;

use super::marker::{Marker, Standby};
use super::{CHECK_EVERY, lag};
use crate::indexes::target::await_builds;
use crate::migrate::import::Import;

/// The quiet checks that a cut-over waits for. The first may have begun before the cut-over, the
/// second reads the source's offset, and the third finds that offset applied.
const QUIET_CHECKS: u64 = 3;
/// An importer that has a copy measures its lag much more often than this.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// A replica that restarts is a trouble for a moment. A cut-over fails at one that lasts this long.
const TROUBLE_MAX: Duration = Duration::from_secs(3);

/// A cut-over that has waited this long names the write that it waits for, and then so often.
const EXPLAIN_AFTER: Duration = Duration::from_secs(2);
const EXPLAIN_EVERY: Duration = Duration::from_secs(10);

/// Runs the subcommand.
pub(in crate::migrate) fn run(import: &Import) -> anyhow::Result<ExitCode> {
    let marker = open_cluster(&mut Standby::connect(import)?, import.force)?;
    let is_copied = marker.as_ref().is_some_and(has_copy);
    let skipped = marker.as_ref().map_or(0, |marker| marker.skipped);
    let summary = if import.json {
        json!({ "forced": import.force, "copy_complete": is_copied, "skipped_writes": skipped })
            .to_string()
    } else {
        format!("the cluster takes writes now; {}", describe(marker.as_ref(), import.force))
    };
    writeln!(std::io::stdout().lock(), "{summary}")?;
    check_complete(marker.as_ref(), import.skip.is_given())?;
    Ok(ExitCode::SUCCESS)
}

/// Waits for a lag of zero unless `is_forced`, and ends the import. Returns the importer's last
/// marker: until the import ends, the importer may skip a write or begin a new copy.
fn open_cluster(cluster: &mut Standby, is_forced: bool) -> anyhow::Result<Option<Marker>> {
    let marker = cluster.find()?;
    // Without a marker, a reservation is left from an interrupted start or cut-over.
    ensure!(
        marker.is_some() || cluster.is_reserved()?,
        "the cluster follows no server: the import has ended, or has yet to get its snapshot"
    );
    if !is_forced && let Some(first) = &marker {
        await_quiet(cluster, first)?;
        let quiet_at = Instant::now();
        await_builds(&mut cluster.pipe, &mut Progress::new())
            .context("the cluster has not cut over; --force does not wait for indexes")?;
        // During a long build, the source may have taken a write that the cluster lacks.
        if quiet_at.elapsed() > CHECK_EVERY
            && let Some(present) = cluster.read()?
        {
            await_quiet(cluster, &present)?;
        }
    }
    cluster.release()
}

/// Whether the importer has completed its copy. The marker has no sources until then.
fn has_copy(marker: &Marker) -> bool {
    !marker.sources.is_empty()
}

/// Says how the import has ended, by its last marker.
fn describe(marker: Option<&Marker>, is_forced: bool) -> String {
    let Some(marker) = marker else { return "the state of the copy is unknown".to_owned() };
    let state = match (has_copy(marker), is_forced) {
        (false, _) => "the copy was incomplete",
        (true, true) => "the source's last writes may be missing",
        (true, false) => "the lag was zero",
    };
    format!("{state}; {} writes of the source were skipped", marker.skipped)
}

/// Fails unless the last marker shows that the cluster has the source's data.
fn check_complete(marker: Option<&Marker>, allows_skipped: bool) -> anyhow::Result<()> {
    let marker = marker.context(
        "the import was interrupted before its copy, or another cut-over has ended it: run \
         `flotilla compare` to see whether the cluster has the source's data",
    )?;
    ensure!(
        has_copy(marker) && (marker.skipped == 0 || allows_skipped),
        "the cluster lacks data of the source: `flotilla compare` names the keys"
    );
    Ok(())
}

/// Waits until the cluster has all writes of a source that takes no more. `first` is the marker at
/// the start of the wait. The wait also ends if another cut-over removes the marker.
fn await_quiet(cluster: &mut Standby, first: &Marker) -> anyhow::Result<()> {
    let mut progress = Progress::new();
    // The importer's count of checks, and the time at which that count last rose.
    let mut checks = first.checks;
    let mut checked_at = Instant::now();
    let mut untroubled_at = Instant::now();
    let mut explain_at = Instant::now() + EXPLAIN_AFTER;
    // The sources' positions at the last explanation.
    let mut explained = first.sources.clone();
    while let Some(marker) = cluster.read()? {
        match &marker.trouble {
            Some(trouble) if untroubled_at.elapsed() > TROUBLE_MAX => {
                bail!("the cluster has not cut over, and stays read-only: {trouble}");
            }
            Some(_) => {}
            None => untroubled_at = Instant::now(),
        }
        // Quiet checks from before this wait say nothing about the writes since.
        if marker.quiet_checks.min(marker.checks.saturating_sub(first.checks)) >= QUIET_CHECKS {
            progress.clear();
            return Ok(());
        }
        let has_new_write =
            marker.sources.iter().zip(&explained).any(|(new, old)| new.written != old.written);
        if let Some(blocker) = marker.blocker.as_ref().filter(|_| has_new_write)
            && marker.quiet_checks == 0
            && Instant::now() >= explain_at
        {
            progress.say(&format!("waiting: the source still takes writes, such as {blocker}"));
            explain_at = Instant::now() + EXPLAIN_EVERY;
            explained.clone_from(&marker.sources);
        }
        if explained.is_empty() {
            explained.clone_from(&marker.sources);
        }
        // An importer makes no checks during a copy, which may take any time.
        if marker.checks != checks || marker.sources.is_empty() {
            checks = marker.checks;
            checked_at = Instant::now();
        }
        ensure!(
            checked_at.elapsed() < SILENCE_MAX,
            "the lag is unknown: `flotilla import --follow` is not running, can't reach the \
             master, or receives a new snapshot. To cut over without the last writes, pass --force"
        );
        progress.show(|| match marker.sources[..] {
            [] => "waiting for `flotilla import --follow` to complete its copy; start that \
                   command again if it has ended"
                .to_owned(),
            _ => format!(
                "waiting until the source has no writers and is known to be the master; lag: {}",
                lag(marker.lag_bytes)
            ),
        });
        std::thread::sleep(CHECK_EVERY / 4);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use flotilla_cli::login::Login;

    use super::*;
    use crate::mock;
    use crate::restore::Pipe;

    fn standby_at(address: String) -> Standby {
        Standby::over(Pipe::new(vec![address], Login::default(), 0).without_patience(), 1)
    }

    /// The reply with a marker, whose checks were all quiet.
    fn marker_reply(is_copied: bool, checks: u64) -> String {
        let source = json!({ "slots": 0, "id": "a", "offset": 0, "database": 0 });
        let sources = if is_copied { vec![source] } else { Vec::new() };
        let marker = json!({
            "token": 2,
            "version": 1,
            "sources": sources,
            "skipped": 0,
            "lag_bytes": 0,
            "checks": checks,
            "quiet_checks": checks,
        });
        let text = marker.to_string();
        format!("${}\r\n{text}", text.len())
    }

    #[test]
    fn reservation_without_a_marker_is_no_complete_import() {
        let mut cluster = standby_at(mock::start(|name| match name {
            b"GET" => "$-1",
            b"INFO" => "$11\r\nimporting:1",
            _ => "+OK",
        }));
        let marker = open_cluster(&mut cluster, false).expect("the cluster opens");
        assert_eq!(describe(marker.as_ref(), false), "the state of the copy is unknown");
        assert!(check_complete(marker.as_ref(), true).is_err());
    }

    #[test]
    fn copy_that_begins_just_before_the_cut_over_is_incomplete() {
        let mut is_copied = true;
        let mut cluster = standby_at(mock::start(move |name| {
            // The copy begins just before the cut-over takes the reservation.
            is_copied &= name != b"FLOTILLA";
            if name == b"GET" { marker_reply(is_copied, 0) } else { "+OK".to_owned() }
        }));
        let marker = open_cluster(&mut cluster, true).expect("the cluster opens");
        assert!(marker.is_some() && check_complete(marker.as_ref(), true).is_err());
    }

    #[test]
    fn lag_is_checked_again_after_a_long_build() {
        let (sender, commands) = channel();
        let mut checks = 0;
        let mut build_began: Option<Instant> = None;
        let mut cluster = standby_at(mock::start(move |name| {
            sender.send(name.to_vec()).expect("the test waits");
            match name {
                b"GET" => {
                    checks += 1;
                    marker_reply(true, checks)
                }
                b"FT._LIST" => "*1\r\n$5\r\nboats".to_owned(),
                b"FT.INFO" => {
                    let began = build_began.get_or_insert_with(Instant::now);
                    format!("*2\r\n+indexing\r\n:{}", u8::from(began.elapsed() <= CHECK_EVERY))
                }
                _ => "+OK".to_owned(),
            }
        }));
        let marker = open_cluster(&mut cluster, false).expect("the cluster opens");
        check_complete(marker.as_ref(), false).expect("the cluster has all data");
        let after_build = commands.try_iter().skip_while(|name| name != b"FT.INFO");
        let before_release = after_build.take_while(|name| name != b"FLOTILLA");
        // Each read of the marker finds one more check, and the first read only begins the wait.
        let reads = before_release.filter(|name| name == b"GET").count();
        assert_eq!(reads as u64, 1 + QUIET_CHECKS);
    }
}
