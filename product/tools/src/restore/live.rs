//! Restores some keys into a cluster that is in use: `flotilla restore` with `--match`, `--db`,
//! `--replace` or `--dry-run`.
//!
//! A key is written under a temporary name in its slot, read back, and then renamed. So each key
//! appears at once and whole, and `RENAMENX` decides against a client that writes it meanwhile.
//!
//! The keys go in *rounds* of limited size. Each round tries to delete its temporary keys at the
//! end, also after a failure. Unlike a full restore, this one sets no marker key, and changes no
//! users, functions or settings. The search indexes follow the keys (`live_indexes.rs`).

use std::io::Write as _;

use anyhow::{Context as _, bail};
use flotilla_cli::progress::Progress;
use flotilla_kv::SnapshotItem;
use flotilla_rdb::{Key, shown};
use flotilla_resp::Value;
use flotilla_server::wall_ms;
use flotilla_shard::slot_of;
use serde_json::json;

use super::batch::{Batch, Item};
use super::contents::Contents;
use super::live_indexes::LiveIndexes;
use super::pipe::{Pipe, Requests};
use super::verify::compare;
use crate::arguments::Restore;
use crate::backup::RESTORE_MARKER_PREFIX;
use crate::indexes::target::Outcome;
use crate::migrate::load::Loader;
use crate::migrate::serialized::{Serialized, type_name};
use crate::selection::Selection;
use crate::status::look_at_founded;

/// The end of a temporary name. A repeated restore overwrites what an interrupted one has left.
const SUFFIX: &[u8] = b":flotilla.restore";
/// A round ends at this number of keys, or at this size of their dumps.
const ROUND_KEYS: usize = 4_096;
const ROUND_BYTES: usize = 8 << 20;

/// The keys of a round: each with its dump, and how it is verified under its temporary name.
#[derive(Default)]
struct Round {
    keys: Vec<(Key, Vec<u8>)>,
    /// One item for each of `keys`, in the same order.
    checks: Batch,
    bytes: usize,
}

/// A restore in progress, with its counts of keys.
struct Task<'a> {
    restore: &'a Restore,
    pipe: Pipe,
    loader: Loader,
    restored: u64,
    /// The keys that exist in the cluster, and stay as they are.
    kept: u64,
    expired: u64,
}

/// Restores or lists the selected keys and their indexes, and prints the totals.
pub(super) fn run(
    restore: &Restore,
    contents: &Contents,
    selection: &Selection,
    progress: &mut Progress,
) -> anyhow::Result<()> {
    let login = restore.login.read()?;
    let view = look_at_founded(&restore.at, &login)?;
    // An interrupted run may have left temporary keys, which the loader must replace.
    let is_empty = false;
    let loader = Loader::new(&view, &login, Some(restore.connections.into()), is_empty, None);
    let addresses = super::addresses(&restore.at, &login)?;
    if !restore.dry_run {
        super::marker::check_no_other(&addresses, &login, None)?;
    }
    let pipe = Pipe::new(addresses, login, 0);
    let mut task = Task { restore, pipe, loader, restored: 0, kept: 0, expired: 0 };
    let mut round = Round::default();
    let mut indexes = LiveIndexes::new(contents, selection)?;
    contents.each_key(&mut |item| {
        if !selection.has(item.database(), item.key())
            || item.key().starts_with(RESTORE_MARKER_PREFIX)
        {
            return Ok(());
        }
        indexes.on_key(item.database(), item.key());
        let is_live = round.push(item)?;
        if !is_live {
            task.expired += 1;
        }
        if round.keys.len() >= ROUND_KEYS || round.bytes >= ROUND_BYTES {
            task.restore_round(std::mem::take(&mut round))?;
            progress.show(|| format!("restored: {} keys", task.restored));
        }
        Ok(())
    })?;
    task.restore_round(round)?;
    let outcome = indexes.restore(restore, &mut task.pipe, progress);
    let warnings = indexes.warnings(&mut task.pipe);
    progress.clear();
    task.print(contents, &outcome, &warnings)?;
    outcome.check().context("search indexes are missing; remove the cause, and run this again")
}

impl Round {
    /// Adds a key to the round. Returns false, and adds nothing, for a key that has expired.
    fn push(&mut self, item: &SnapshotItem<'_>) -> anyhow::Result<bool> {
        if item.expires_at_ms().is_some_and(|at_ms| at_ms <= wall_ms()) {
            return Ok(false);
        }
        // Only a hash whose fields have all expired has no dump.
        let Some((key, dump)) = item.dump() else { return Ok(false) };
        self.checks.push(item)?;
        if let Some(check) = self.checks.items.last_mut() {
            check.key = temporary_name(&key.name);
        }
        self.bytes += dump.len();
        self.keys.push((key, dump));
        Ok(true)
    }
}

impl Task<'_> {
    /// Writes, verifies and renames the keys of one round; a dry run only lists them.
    fn restore_round(&mut self, Round { keys, checks, .. }: Round) -> anyhow::Result<()> {
        assert_eq!(keys.len(), checks.items.len(), "each key of a round has its check");
        // This only saves the writes of keys that stay. The rename decides.
        let named = |at: usize| (keys[at].0.database, vec![&b"EXISTS"[..], &keys[at].0.name]);
        let exists = ask_each(&mut self.pipe, keys.len(), named)?;
        let mut names = Vec::new();
        let mut batch = Batch::default();
        // A failure must not return early, since the temporary keys have to be deleted.
        let mut loaded = Ok(());
        for (((key, dump), check), exists) in keys.into_iter().zip(checks.items).zip(exists) {
            let exists = exists == Value::Integer(1);
            let is_kept = exists && !self.restore.replace;
            if self.restore.dry_run {
                let action = match (is_kept, exists) {
                    (true, _) => "keep",
                    (false, true) => "replace",
                    (false, false) => "restore",
                };
                self.list(&key, action)?;
                self.restored += u64::from(!is_kept);
            } else if !is_kept && loaded.is_ok() {
                let temporary = Key { name: check.key.clone(), ..key };
                loaded = self.loader.key(&temporary, Serialized::Dump(&dump));
                names.push(key.name);
                batch.items.push(check);
            }
            self.kept += u64::from(is_kept);
        }
        let loaded = loaded.and_then(|()| self.loader.finish()).map_err(|error| {
            // A late write would bring a temporary key back after its deletion.
            self.loader.abandon();
            self.explain(error)
        });
        let written = loaded.and_then(|()| compare(&mut self.pipe, &batch));
        let renamed = written.and_then(|_| self.rename(&batch, &names));
        // A temporary key remains after a failure, and if a client's write has won against
        // `RENAMENX`.
        let delete = |at: usize| {
            (batch.items[at].database.into(), vec![&b"UNLINK"[..], &batch.items[at].key])
        };
        renamed.and(ask_each(&mut self.pipe, names.len(), delete).map(drop))
    }

    /// Adds the cause and advice to a lack of memory.
    fn explain(&self, error: anyhow::Error) -> anyhow::Error {
        if !error.to_string().contains(": OOM ") {
            return error;
        }
        error.context(format!(
            "the cluster lacks memory: {} keys are restored, and all others are unchanged. A key \
             is written beside the one that it replaces, and so needs room twice. Raise \
             maxmemory, or UNLINK the large key first, and run this command again",
            self.restored
        ))
    }

    /// Gives the temporary keys in `batch` their `names`, and counts the outcomes.
    fn rename(&mut self, batch: &Batch, names: &[Vec<u8>]) -> anyhow::Result<()> {
        let verb: &[u8] = if self.restore.replace { b"RENAME" } else { b"RENAMENX" };
        let items = &batch.items;
        let mut gone = Batch::default();
        let rename =
            |at: usize| (items[at].database.into(), vec![verb, &items[at].key, &names[at]]);
        for (at, reply) in ask_each(&mut self.pipe, names.len(), rename)?.into_iter().enumerate() {
            match reply {
                // A client has written the key meanwhile.
                Value::Integer(0) => self.kept += 1,
                Value::Error(_) => {
                    gone.items.push(Item { key: names[at].clone(), ..items[at].clone() });
                }
                _ => self.restored += 1,
            }
        }
        // The keys in `gone` had no temporary key to rename. Either that key has expired, or a
        // first attempt whose reply was lost has renamed it. A comparison under the real name tells
        // which, and fails for anything else.
        let found = compare(&mut self.pipe, &gone)?;
        self.restored += found.there.keys;
        self.expired += found.expired.keys;
        Ok(())
    }

    /// Prints a key's line of a dry run.
    fn list(&self, key: &Key, action: &str) -> anyhow::Result<()> {
        if !self.restore.json {
            let name = shown(&key.name);
            let kind = type_name(key.kind);
            writeln!(
                std::io::stdout().lock(),
                "{action:<7} db {:<2} {kind:<6} {name}",
                key.database
            )?;
        }
        Ok(())
    }

    fn print(
        &self,
        contents: &Contents,
        indexes: &Outcome,
        warnings: &[String],
    ) -> anyhow::Result<()> {
        let Self { restored, kept, expired, .. } = self;
        let mut out = std::io::stdout().lock();
        if self.restore.json {
            let done = json!({
                "reached": contents.reached(),
                "keys": restored,
                "kept_keys": kept,
                "expired_keys": expired,
                "dry_run": self.restore.dry_run,
                "indexes": indexes,
                "warnings": contents.warnings().into_iter().chain(warnings).collect::<Vec<_>>(),
            });
            return Ok(writeln!(out, "{}", serde_json::to_string_pretty(&done)?)?);
        }
        let verb = if self.restore.dry_run { "would restore" } else { "restored" };
        let advice = if *kept > 0 { " (--replace overwrites them)" } else { "" };
        writeln!(
            out,
            "{verb} {restored} keys; {kept} exist and stay{advice}; {expired} have expired since"
        )?;
        let verb = if self.restore.dry_run { "would create" } else { "created" };
        for item in &indexes.created {
            writeln!(out, "{verb} {item}")?;
        }
        for item in &indexes.kept {
            writeln!(out, "{item} differs, and stays (--replace --match '*' overwrites it)")?;
        }
        write!(out, "{}", contents.remarks())?;
        for warning in warnings {
            writeln!(out, "warning: {warning}")?;
        }
        Ok(())
    }
}

/// Sends `count` commands, and returns their replies in order. `command` gives the database and the
/// words of each. Fails at an error other than that of a missing key.
fn ask_each<'a>(
    pipe: &mut Pipe,
    count: usize,
    command: impl Fn(usize) -> (u64, Vec<&'a [u8]>),
) -> anyhow::Result<Vec<Value>> {
    let mut all = vec![Value::Null; count];
    let build = &mut |at, requests: &mut Requests| {
        // A request may be repeated on a new connection, so it selects its own database. The
        // command's reply is the second of three.
        let (database, words) = command(at);
        requests.push(&[b"SELECT", database.to_string().as_bytes()]);
        requests.push(&words);
        requests.push(&[b"SELECT", b"0"]);
    };
    pipe.settle(count, build, &mut |at, replies| {
        if let Some(error) =
            replies.iter().find_map(Value::as_error).filter(|it| *it != "ERR no such key")
        {
            bail!("the cluster rejected {}: {error}", shown(&command(at).1[..2].join(&b' ')));
        }
        all[at] = replies[1].clone();
        Ok(())
    })?;
    Ok(all)
}

/// A temporary name in the key's slot, so that the rename stays within a shard. A key with a hash
/// tag keeps its slot under a suffix. Any other key becomes the tag of its temporary name. That
/// fails for an empty key and for some keys with braces, whose rename may cross shards.
fn temporary_name(key: &[u8]) -> Vec<u8> {
    let suffixed = [key, SUFFIX].concat();
    let tagged = [key, SUFFIX, b"{", key, b"}"].concat();
    if slot_of(&suffixed) == slot_of(key) { suffixed } else { tagged }
}
