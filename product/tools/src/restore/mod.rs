//! `flotilla restore`: writes the keys of a backup into a new, empty cluster.
//!
//! The loader of imports sends the keys as ordinary commands, so the new cluster may have any
//! number of nodes and shards. The restore verifies the backup, sets a marker key in the cluster,
//! writes the keys, reads every key back for comparison, and only then deletes the marker. The
//! settings and groups come before the keys, and indexes, eviction and users after them. Some keys
//! can also go into a cluster that is in use (`live`).
//!
//! # Invariants
//! - Nothing is written until all files are verified.
//! - The marker key exists from before the first restored key until all keys are compared. So an
//!   incomplete cluster is known as such, and `--again` can repeat every step (`marker.rs`).
//! - The keys that match, those that have expired, and the stale copies of a partial move must add
//!   up to the backup's digest.

mod advice;
mod batch;
mod contents;
mod drill;
mod groups;
mod live;
mod live_indexes;
mod marker;
mod pipe;
mod settings;
mod streams;
mod users;
mod verify;

use std::io::Write as _;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Mutex, PoisonError};
use std::thread;

use anyhow::{Context as _, anyhow, bail};
use flotilla_cli::login::Login;
use flotilla_cli::progress::Progress;
use flotilla_kv::KeySums;
use flotilla_server::wall_ms;
use serde_json::json;

use self::batch::Batch;
pub(crate) use self::contents::Contents;
pub(crate) use self::drill::drill;
use self::marker::Marker;
pub(crate) use self::marker::key_count;
pub(crate) use self::pipe::{Pipe, Requests};
use self::users::Users;
use self::verify::{CLOCK_SKEW_MS, Tally, compare};
use crate::archive::choice::Wanted;
use crate::archive::store::Store;
use crate::arguments::Restore;
use crate::backup::RestoredMetadata;
use crate::indexes::target::Copier;
use crate::migrate::load::Loader;
use crate::migrate::serialized::Serialized;
use crate::status::look_at_founded;

/// The least memory that a key takes besides its name and value.
const KEY_BYTES: u64 = 12;

/// Runs the subcommand.
pub fn run(restore: &Restore) -> anyhow::Result<ExitCode> {
    let mut progress = Progress::new();
    let selection = crate::selection::of(&restore.patterns, restore.db)?;
    let words = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
    let mut contents =
        Contents::read(&Store::open(&restore.from)?, wanted(restore)?, &mut progress)
            .map_err(|error| advice::with_commands(error, words))?;
    if !restore.patterns.is_empty() || restore.db.is_some() || restore.replace || restore.dry_run {
        return live::run(restore, &contents, &selection, &mut progress)
            .map(|()| ExitCode::SUCCESS);
    }
    let RestoredMetadata { users, cache, sharding, indexes } = contents.metadata()?;
    let manifest = &contents.manifest;
    let totals = contents.totals()?;
    progress.say(&format!("the backup is intact: {} keys", totals.keys));
    let login = restore.login.read()?;
    let addresses = addresses(&restore.at, &login)?;
    let mut pipe = Pipe::new(addresses.clone(), login.clone(), 0);
    let users = if restore.without_users { Vec::new() } else { users };
    // A missing permission must show now, and not after all keys are written.
    let users = Users::check(users, &login, &mut pipe)?;
    // The planner sets a new cluster's default settings in its first run. The restore changes only
    // the settings that differ, so it must wait for those defaults.
    if manifest.settings.as_ref().is_some_and(|saved| !settings::has_no_planner(saved)) {
        settings::await_planner(&restore.at, &login)?;
    }
    // An empty cluster may split first, to make room for the data. With `None` it does not: a
    // cluster with keys must stay as it is, since `Marker::set` may yet refuse the restore.
    let shards = (key_count(&mut pipe)? == 0).then(|| sharding.as_ref().map_or(1, |it| it.shards));
    crate::capacity::prepare(
        &restore.at,
        &login,
        totals.bytes + totals.keys * KEY_BYTES,
        shards,
        &mut progress,
    )?;
    marker::check_no_other(&addresses, &login, Some(&contents.id()))?;
    let marker = Marker::set(&mut pipe, &contents.id(), restore.again)?;
    let mut refused = Vec::new();
    if let Some(saved) = &manifest.settings {
        refused = settings::restore(saved, &addresses.join(","), &login, &mut progress)?;
    }
    if let Some(saved) = &sharding {
        refused.extend(groups::restore(saved, &addresses.join(","), &login, &mut progress));
    }
    let task = Task {
        contents: &contents,
        keys: totals.keys,
        addresses: &addresses,
        login: &login,
        connections: restore.connections.into(),
    };
    // After an interrupted restore, each collection must be deleted before it is written.
    let is_empty = !restore.again;
    task.write(is_empty, &mut progress)?;
    let found = task.compare(&mut progress)?;
    if found.there.with(found.expired).with(found.superseded) != totals {
        bail!("verification failed: the restored data does not match the backup's digest");
    }
    contents.restore_functions(&mut pipe)?;
    Copier::REPLACING.copy_and_build(&indexes, &mut pipe, &mut progress).check()?;
    // Another process may have taken the marker over with `--again`, and may still be writing.
    marker.check(&mut pipe)?;
    check_count(&mut pipe, found)?;
    // Eviction begins only now, since it would have failed the comparison and the count.
    refused.extend(crate::cache::restore(&cache, &mut pipe, &mut progress));
    // The marker is deleted before the login's own user is restored, whose rules may deny that.
    users.restore(&mut pipe, &mut progress, |pipe| marker.remove(pipe))?;
    if !refused.is_empty() {
        bail!(
            "the keys, functions, indexes and users are restored, but the cluster has refused \
             these settings. Remove the cause, and set them by hand:\n  {}\n{}",
            refused.join("\n  "),
            contents.remarks()
        );
    }
    let mut out = std::io::stdout().lock();
    if restore.json {
        let done = json!({
            "backup": manifest.id,
            "cluster": manifest.cluster,
            "keys": found.there.keys,
            "bytes": found.there.bytes,
            "expired_keys": found.expired.keys,
            "users": users.count(),
            "reached": contents.reached(),
            "warnings": contents.warnings(),
        });
        writeln!(out, "{}", serde_json::to_string_pretty(&done)?)?;
        return Ok(ExitCode::SUCCESS);
    }
    writeln!(
        out,
        "restored backup {} of cluster {}: {} keys, each read back and compared; {} have expired \
         since",
        manifest.id, manifest.cluster, found.there.keys, found.expired.keys
    )?;
    write!(out, "{}", contents.remarks())?;
    Ok(ExitCode::SUCCESS)
}

/// The point in time that the flags name; `None` without such a flag. With `--again`, a point that
/// moves, such as the archive's end or `10m ago`, stays where the first run had it.
fn wanted(restore: &Restore) -> anyhow::Result<Option<Wanted>> {
    let is_fixed = restore.before.is_some() || restore.time.is_some_and(|time| !time.is_relative);
    if restore.again && !is_fixed {
        let login = restore.login.read()?;
        let id = marker::unfinished(&addresses(&restore.at, &login)?, &login);
        if let Some(moment) = id.as_deref().and_then(Contents::point_in_time_of) {
            return Ok(Some(moment));
        }
    }
    let time = restore.time.map(|time| Wanted::Time(time.ms));
    let flush = restore.before_flush.then_some(Wanted::BeforeFlush(restore.db));
    Ok(time.or(restore.before.map(Wanted::Before)).or(flush))
}

/// The addresses of the cluster's reachable nodes.
pub(crate) fn addresses(at: &str, login: &Login) -> anyhow::Result<Vec<String>> {
    let view = look_at_founded(at, login)?;
    let up = view.nodes.iter().filter(|node| node.up);
    let addresses: Vec<String> = up.map(|node| node.address.clone()).collect();
    if addresses.is_empty() {
        bail!("no node of the cluster answers");
    }
    Ok(addresses)
}

/// Checks that the cluster holds only the backup's keys and the marker. Expired keys may or may not
/// be counted, depending on whether they have been purged.
fn check_count(pipe: &mut Pipe, found: Tally) -> anyhow::Result<()> {
    // The marker is the one key more.
    let count = key_count(pipe)?.saturating_sub(1);
    // A key with an expiry may have gone since its comparison.
    let least = found.there.keys - found.expiring_keys;
    let most = found.there.keys + found.expired.keys;
    if !(least..=most).contains(&count) {
        bail!(
            "the cluster has {count} keys but the backup has {}: another client is writing to the \
             cluster. Stop clients until the restore ends",
            found.there.keys
        );
    }
    Ok(())
}

/// A restore into a cluster that was claimed.
struct Task<'a> {
    contents: &'a Contents,
    /// The number of keys in the backup, for the progress line.
    keys: u64,
    addresses: &'a [String],
    login: &'a Login,
    connections: usize,
}

impl Task<'_> {
    /// Writes the keys that have not certainly expired. `is_empty` says that the cluster has none
    /// of them.
    fn write(&self, is_empty: bool, progress: &mut Progress) -> anyhow::Result<()> {
        let view = look_at_founded(&self.addresses.join(","), self.login)?;
        let mut loader = Loader::new(&view, self.login, Some(self.connections), is_empty, None);
        let mut written = 0;
        let all = self.keys;
        // The cluster's clock may be behind this one, and decides about the keys near their expiry.
        let certain_ms = wall_ms().saturating_sub(CLOCK_SKEW_MS);
        self.contents.each_key(&mut |item| {
            if item.expires_at_ms().is_some_and(|at_ms| at_ms <= certain_ms) {
                return Ok(());
            }
            // Only a hash whose fields have all expired has no dump.
            let Some((key, dump)) = item.dump() else { return Ok(()) };
            written += 1;
            progress.show(|| format!("written: {written} of {all} keys"));
            loader.key(&key, Serialized::Dump(&dump))
        })?;
        loader.finish()?;
        progress.say(&format!("written: {written} keys"));
        Ok(())
    }

    /// Reads all keys back over many connections.
    fn compare(&self, progress: &mut Progress) -> anyhow::Result<Tally> {
        // One batch in progress and one queued per worker keep memory bounded.
        let (batches, to_do) = sync_channel(self.connections);
        let to_do = Mutex::new(to_do);
        let sum = Mutex::new(Tally::default());
        let failed = AtomicBool::new(false);
        let all = self.keys;
        let superseded = thread::scope(|scope| {
            let workers: Vec<_> = (0..self.connections)
                .map(|first| {
                    let to_do = &to_do;
                    let sum = &sum;
                    let failed = &failed;
                    scope.spawn(move || {
                        let worked = self.work(first, to_do, sum);
                        // Drain the queue even after a failure, or the feeder would block.
                        failed.fetch_or(worked.is_err(), Ordering::Relaxed);
                        while lock(to_do).recv().is_ok() {}
                        worked
                    })
                })
                .collect();
            let fed = self.feed(&mut |batch| {
                progress.show(|| format!("compared: {} of {all} keys", lock(&sum).there.keys));
                anyhow::ensure!(!failed.load(Ordering::Relaxed), "a connection failed");
                batches.send(batch).context("all connections have failed")
            });
            drop(batches);
            for worker in workers {
                let worked = worker.join().map_err(|_| anyhow!("a restore thread panicked"))?;
                worked?;
            }
            fed
        })?;
        Ok(Tally { superseded, ..*lock(&sum) })
    }

    /// Compares batches until there are no more. `first` chooses the node, to spread the
    /// connections.
    fn work(
        &self,
        first: usize,
        to_do: &Mutex<Receiver<Batch>>,
        sum: &Mutex<Tally>,
    ) -> anyhow::Result<()> {
        let mut pipe = Pipe::new(self.addresses.to_vec(), self.login.clone(), first);
        loop {
            let Ok(batch) = lock(to_do).recv() else { return Ok(()) };
            let tally = compare(&mut pipe, &batch)?;
            let mut sum = lock(sum);
            *sum = sum.with(tally);
        }
    }

    /// Hands out the keys in batches. Returns the sums of superseded keys.
    fn feed(&self, send: &mut dyn FnMut(Batch) -> anyhow::Result<()>) -> anyhow::Result<KeySums> {
        let mut batch = Batch::default();
        let superseded = self.contents.each_key(&mut |item| {
            if batch.push(item)? { send(std::mem::take(&mut batch)) } else { Ok(()) }
        })?;
        send(batch).map(|()| superseded)
    }
}

/// Locks a mutex, also after another thread has panicked.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
