//! `flotilla backup --follow`: keeps an archive up to date.
//!
//! One thread reads the stream into the spool, one uploads the spool, and one takes bases. Each
//! tries again after a failure. The process may be killed at any time.

use std::convert::Infallible;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use flotilla_archive::Gone;
use flotilla_cli::progress::{Progress, mib};
use flotilla_server::{utc, wall_ms};

use super::bases::Bases;
use super::catalog;
use super::link::{Final, Link, Source, is_final};
use super::spool::Spool;
use super::store::{Store, is_url};
use crate::arguments::Backup;

const RETRY_EVERY: Duration = Duration::from_millis(300);
const WARN_EVERY: Duration = Duration::from_mins(1);
/// The pause after a failed base, which may have cost much.
const BASE_RETRY_EVERY: Duration = Duration::from_secs(5);
/// A second archiver has stored its segments within this time.
const OTHERS_STORED_WITHIN: Duration = Duration::from_secs(2);

/// The state that the threads share.
struct Shared {
    spool: Spool,
    /// The reason why the store must not be used, once that is known.
    refusal: OnceLock<String>,
}

/// The time of the last warning about a task that is failing.
#[derive(Default)]
pub(super) struct Failures(Option<Instant>);

/// Runs the archiver until it is killed, or an error is final.
pub(crate) fn follow(backup: &Backup, to: &Path) -> anyhow::Result<Infallible> {
    let mut source = Source::find(&backup.at, backup.login.read()?, Some(backup.name.clone()))?;
    crate::backup::check_rights(&backup.at, &source.login)?;
    if !is_url(to) {
        std::fs::create_dir_all(to).with_context(|| format!("can't create {}", to.display()))?;
    }
    let spool = Spool::open(&backup.spool.join(format!("{}-{}", source.cluster, backup.name)))?;
    let shared = Arc::new(Shared { spool, refusal: OnceLock::new() });
    let store = Store::open(to)?;
    // After a restart within an outage, the stream must not wait for the store.
    if shared.spool.archiver().head().is_none() {
        catalog::claim(&store, &source.cluster)??;
        let last = catalog::last_segment(&store)?;
        shared.spool.archiver().continue_behind(last);
    }
    start_threads(backup, to, &source, &shared)?;
    let mut failures = Failures::default();
    loop {
        let start = shared.spool.archiver().start();
        let Err(error) = source.link(start).and_then(|link| {
            failures.end("the cluster sends its changes again");
            shared.record(link, backup.spool_size)
        });
        if is_final(&error) {
            return Err(error);
        } else if error.is::<Gone>() {
            shared.give_up_chain(&store, &error);
        } else {
            failures.pause(&error, RETRY_EVERY);
        }
    }
}

fn start_threads(
    backup: &Backup,
    to: &Path,
    source: &Source,
    shared: &Arc<Shared>,
) -> anyhow::Result<()> {
    let (store, cluster, shared) = (Store::open(to)?, source.cluster.clone(), Arc::clone(shared));
    let mut bases = Bases::new(backup, Store::open(to)?, source);
    thread::spawn(move || {
        let mut failures = Failures::default();
        let claim =
            || catalog::claim(&store, &cluster).inspect_err(|it| failures.pause(it, RETRY_EVERY));
        if let Some(Err(refusal)) = std::iter::repeat_with(claim).find_map(Result::ok) {
            _ = shared.refusal.set(refusal.to_string());
            return;
        }
        let own = Arc::clone(&shared);
        thread::spawn(move || {
            let mut failures = Failures::default();
            loop {
                let kept = bases.keep_up(&own.spool).context("the base has failed");
                failures.after(kept, "bases work again", BASE_RETRY_EVERY);
                sleep(RETRY_EVERY);
            }
        });
        loop {
            let uploaded = shared.spool.upload_next(&store);
            failures.after(uploaded, "the store takes files again", RETRY_EVERY);
        }
    });
    Ok(())
}

impl Shared {
    /// Writes a link's ticks to the spool, until something fails.
    fn record(&self, mut link: Link, spool_bytes: u64) -> anyhow::Result<Infallible> {
        let mut cutter = self.spool.archiver().on_linked(link.chain, link.after);
        say(&format!("archiving the changes after {}", utc(link.after)));
        loop {
            self.refusal.get().map_or(Ok(()), |text| Err(Final(text.clone())))?;
            link.acknowledge(self.spool.ack())?;
            ensure!(
                self.spool.archiver().spooled_bytes() < spool_bytes,
                "the spool has reached its {}; the cluster keeps further changes while it has room",
                mib(spool_bytes)
            );
            let Some(tick) = link.incoming.next_tick()? else {
                link.receive()?;
                continue;
            };
            if let Some((segment, ticks)) = cutter.push(&tick) {
                let is_short = u32::try_from(ticks.len()).is_ok();
                ensure!(is_short, Final("one second has more than 4 GiB of changes".to_owned()));
                self.spool.add(segment, &ticks)?;
            }
        }
    }

    /// Continues behind the files of another archiver, or else lets a new chain begin.
    fn give_up_chain(&self, store: &Store, why: &anyhow::Error) {
        sleep(OTHERS_STORED_WITHIN);
        let last = catalog::last_segment(store).ok().flatten();
        let ended = self.spool.archiver().continue_behind(last);
        if let Some(end) = ended.map(utc) {
            say(&format!("warning: {why}. The time from {end} to the next base can't be restored"));
        }
    }
}

impl Failures {
    /// Warns of a failure unless that was done lately, and waits.
    pub(super) fn pause(&mut self, error: &anyhow::Error, pause: Duration) {
        if self.0.is_none_or(|warned| warned.elapsed() >= WARN_EVERY) {
            self.0 = Some(Instant::now());
            say(&format!("warning: {error:#}; trying again"));
        }
        sleep(pause);
    }

    pub(super) fn end(&mut self, text: &str) {
        self.0.take().inspect(|_| say(text));
    }

    fn after(&mut self, outcome: anyhow::Result<()>, recovery: &str, pause: Duration) {
        match outcome {
            Ok(()) => self.end(recovery),
            Err(error) => self.pause(&error, pause),
        }
    }
}

/// Prints a line of the archiver's log.
pub(super) fn say(line: &str) {
    Progress::new().say(&format!("{} {line}", utc(wall_ms())));
}
