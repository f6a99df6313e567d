//! `flotilla restore`: writes the keys of a backup into a new, empty cluster.
//!
//! The keys are sent as ordinary commands over many connections, so the new cluster may have any
//! number of nodes and shards. The restore verifies the backup, sets a marker key in the cluster,
//! writes the keys, reads every key back for comparison, and only then deletes the marker. The
//! settings and groups come before the keys, and eviction and the users after them.

mod batch;
mod groups;
mod mark;
mod parts;
mod pipe;
mod settings;
mod users;
mod write;

use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Mutex, PoisonError};
use std::thread;

use anyhow::{Context as _, anyhow, bail};
use flotilla_cli::login::Login;
use flotilla_cli::progress::Progress;
use flotilla_kv::KeySums;
use flotilla_resp::Value;
use serde_json::json;

use self::batch::Batch;
use self::mark::Mark;
pub(crate) use self::mark::key_count;
pub(crate) use self::pipe::{Pipe, Requests};
use self::users::Users;
use self::write::{Tally, compare, write};
use crate::arguments::Restore;
use crate::backup::{Documents, Manifest, check, read_documents, read_through, warnings};
use crate::status::look_at_founded;

/// An operation on a batch: writing or comparing.
type Work = fn(&mut Pipe, &Batch) -> anyhow::Result<Tally>;

/// Runs the subcommand.
pub(crate) fn run(restore: &Restore) -> anyhow::Result<ExitCode> {
    let mut progress = Progress::new();
    let manifest = check(&restore.from, &mut progress)?;
    let totals = manifest.totals()?;
    progress.say(&format!("the backup is intact: {} keys", totals.keys));
    let login = restore.login.read()?;
    let addresses = addresses(&restore.at, &login)?;
    let mut pipe = Pipe::new(addresses.clone(), login.clone(), 0);
    let Documents { users, cache, sharding } = read_documents(&restore.from, &manifest)?;
    let users = if restore.without_users { Vec::new() } else { users };
    let users = Users::check(users, &login, &mut pipe)?;
    let mark = Mark::set(&mut pipe, &manifest, restore.again)?;
    if let Some(saved) = &manifest.settings {
        settings::restore(saved, &addresses.join(","), &login, &mut progress)?;
    }
    if let Some(saved) = &sharding {
        groups::restore(saved, &addresses.join(","), &login, &mut progress);
    }
    let task = Task {
        manifest: &manifest,
        directory: &restore.from,
        addresses: &addresses,
        login: &login,
        connections: restore.connections.into(),
    };
    let written = task.pass("written", write, &mut progress)?;
    progress.say(&format!("written: {} keys", written.there.keys));
    let found = task.pass("compared", compare, &mut progress)?;
    if found.there.with(found.expired).with(found.superseded) != totals {
        bail!("verification failed: the restored data does not match the backup's digest");
    }
    if let Some(functions) = manifest.functions()? {
        let restored = pipe.ask(&[b"FUNCTION", b"RESTORE", &functions, b"REPLACE"])?;
        if restored != Value::Simple("OK".to_owned()) {
            bail!("the functions can't be restored: {restored:?}");
        }
    }
    mark.check(&mut pipe)?;
    check_count(&mut pipe, found)?;
    crate::cache::restore(&cache, &mut pipe, &mut progress);
    users.restore(&mut pipe, &mut progress, |pipe| mark.remove(pipe))?;
    let mut out = std::io::stdout().lock();
    if restore.json {
        let done = json!({
            "backup": manifest.id,
            "cluster": manifest.cluster,
            "keys": found.there.keys,
            "bytes": found.there.bytes,
            "expired_keys": found.expired.keys,
            "users": users.count(),
            "warnings": manifest.warnings,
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
    write!(out, "{}", warnings(&manifest))?;
    Ok(ExitCode::SUCCESS)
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
    let count = key_count(pipe)?.saturating_sub(1);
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
    manifest: &'a Manifest,
    directory: &'a Path,
    addresses: &'a [String],
    login: &'a Login,
    connections: usize,
}

impl Task<'_> {
    /// Reads the backup once, and applies `work` to all its keys over many connections.
    fn pass(&self, what: &str, work: Work, progress: &mut Progress) -> anyhow::Result<Tally> {
        // One batch in progress and one queued per worker keep memory bounded.
        let (batches, to_do) = sync_channel(self.connections);
        let to_do = Mutex::new(to_do);
        let (sum, failed) = (Mutex::new(Tally::default()), AtomicBool::new(false));
        let all = self.manifest.totals()?.keys;
        let superseded = thread::scope(|scope| {
            let workers: Vec<_> = (0..self.connections)
                .map(|first| {
                    let (to_do, sum, failed) = (&to_do, &sum, &failed);
                    scope.spawn(move || {
                        let worked = self.work(first, work, to_do, sum);
                        // Drain the queue even after a failure, or the feeder would block.
                        failed.fetch_or(worked.is_err(), Ordering::Relaxed);
                        while lock(to_do).recv().is_ok() {}
                        worked
                    })
                })
                .collect();
            let fed = self.feed(&mut |batch| {
                progress.show(|| format!("{what}: {} of {all} keys", lock(&sum).there.keys));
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

    /// Works on batches until there are no more.
    fn work(
        &self,
        first: usize,
        work: Work,
        to_do: &Mutex<Receiver<Batch>>,
        sum: &Mutex<Tally>,
    ) -> anyhow::Result<()> {
        let mut pipe = Pipe::new(self.addresses.to_vec(), self.login.clone(), first);
        loop {
            let Ok(batch) = lock(to_do).recv() else { return Ok(()) };
            let tally = work(&mut pipe, &batch)?;
            let mut sum = lock(sum);
            *sum = sum.with(tally);
        }
    }

    /// Reads all shards and hands out their keys in batches. Returns the sums of superseded keys.
    fn feed(&self, send: &mut dyn FnMut(Batch) -> anyhow::Result<()>) -> anyhow::Result<KeySums> {
        let (mut batch, mut superseded) = (Batch::default(), KeySums::default());
        let owners = self.manifest.owners.as_ref();
        for shard in &self.manifest.shards {
            read_through(self.directory, &shard.file, &mut |_, _| (), &mut |item| {
                if owners.is_some_and(|it| it.is_superseded(shard.shard, item.key())) {
                    superseded.add_item(item);
                    return Ok(());
                }
                if batch.push(item) { send(std::mem::take(&mut batch)) } else { Ok(()) }
            })?;
        }
        if !batch.items.is_empty() {
            send(batch)?;
        }
        Ok(superseded)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
