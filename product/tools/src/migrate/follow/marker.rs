//! The marker: the key in which a *standby*, a cluster under `import --follow`, has the source's
//! offsets (P31).
//!
//! The importer applies a Redis server's stream of writes, and an `INCR` must not count twice. So
//! every transaction of the importer watches the marker and replaces it. A transaction with an
//! unknown outcome then either shows in the marker, or can no longer commit after its repetition.
//!
//! Each process has a random *token*. `FLOTILLA RESERVE token` makes the cluster refuse the writes
//! of all connections without that token: those of clients, and of any earlier importer. The
//! importer also pauses expiry, since only the source may remove keys. A cut-over (`cut_over.rs`)
//! undoes all three: marker, pause and reservation.
//!
//! With `--match` or `--db`, the reservation and the pause cover only the selected keys and the
//! marker. The marker then lies in the selected database, which no other client may flush.
//!
//! # Invariants
//! - The source's writes and their offset commit in one transaction.
//! - Each transaction raises `version`, so the old and the new marker always differ.
//! - The marker is written only under the reservation, and is deleted before that ends.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::rc::Rc;

use anyhow::{Context as _, bail, ensure};
use flotilla_kv::ArgsBuf;
pub(in crate::migrate) use flotilla_kv::following::MARKER;
use flotilla_kv::keyspace::DATABASES;
use flotilla_resp::Value;
use serde::{Deserialize, Serialize};

use super::failover::Peers;
use crate::migrate::import::Import;
use crate::migrate::neighbours::present_keys;
use crate::patience::{Attempts, PATIENCE};
use crate::restore::{Pipe, Requests};
use crate::selection::{self, Selection};

/// The errors that only an operator can end.
const LASTING: [&str; 3] = ["OOM ", "MISCONF ", "NOPERM "];

/// The marker is gone.
#[derive(Debug, thiserror::Error)]
#[error("the cluster has cut over")]
pub(super) struct IsCutOver;

/// The marker has a value that this process has not written.
#[derive(Debug, thiserror::Error)]
#[error("another importer has taken over")]
pub(super) struct Superseded;

/// The cluster has refused a whole transaction, for its size or its mix of commands.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Rejected(String);

/// The value of the marker, as JSON. The nodes read some fields for their health
/// (`node-base/health/import.rs`), and a marker of 0.5.0 lacks those with a default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Marker {
    /// The importer that has written the marker.
    pub(super) token: u64,
    /// Rises with each write.
    version: u64,
    /// One position for each master, in the order of their addresses. Empty until the copy is
    /// complete.
    pub(super) sources: Vec<Position>,
    /// The number of the source's writes that the cluster has not taken.
    pub(super) skipped: u64,
    /// The bytes of the source's streams that the cluster lacked at the last check.
    pub(super) lag_bytes: u64,
    /// The number of checks of the lag.
    pub(super) checks: u64,
    /// The number of the last checks that found all writes up to the check before them applied,
    /// with no write of a client in between.
    pub(super) quiet_checks: u64,
    /// The positions of the last complete copy, while a new copy replaces it.
    #[serde(default)]
    pub(super) former_sources: Vec<Position>,
    /// At the last check, the cluster had all writes that were older than this.
    #[serde(default)]
    pub(super) lag_ms: u64,
    /// Whether the importer may run `INFO`. Otherwise each check waits for a ping of the source.
    #[serde(default)]
    pub(super) has_info: bool,
    /// The reason why another server than the source may have the newest writes.
    #[serde(default)]
    pub(super) trouble: Option<String>,
    /// The servers around each master, by the master's replication id.
    #[serde(default)]
    pub(super) peers: BTreeMap<String, Peers>,
    /// The values of `--db` and `--match`.
    #[serde(default)]
    database: Option<u8>,
    #[serde(default)]
    patterns: Vec<String>,
    /// The number of new copies after the first one.
    #[serde(default)]
    pub(super) copies: u64,
    /// A recent write of the source, as an example of those that delay a cut-over.
    #[serde(default)]
    pub(super) blocker: Option<String>,
}

/// The point in a master's stream up to which the cluster has all writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    /// A hash of the master's slots, which its successor has too.
    pub(super) slots: u64,
    /// The replication id.
    pub(super) id: String,
    /// The replication offset, in bytes.
    pub(super) offset: u64,
    /// The database that the stream has selected there.
    pub(super) database: u64,
    /// The offset after the last write, if it is known. Only pings and messages have come since.
    #[serde(default)]
    pub(super) written: Option<u64>,
}

impl Position {
    /// The least offset that a server must have had, to have all writes of the cluster.
    pub(super) fn needed_offset(&self) -> u64 {
        self.written.unwrap_or(self.offset)
    }
}

/// A cluster, and the marker as this process has last written it.
pub(super) struct Standby {
    pub(super) pipe: Pipe,
    /// This process's token; 0 if the process only reads.
    token: u64,
    /// The keys of the import.
    pub(super) selection: Rc<Selection>,
    marker: Marker,
}

impl Standby {
    /// Draws a token, and prepares the connection. Reserves nothing yet.
    pub(super) fn connect(import: &Import) -> anyhow::Result<Self> {
        // A new `RandomState` has random keys. 0 is no token, since it ends a reservation.
        let token = RandomState::new().hash_one(0).max(1);
        Ok(Self {
            selection: Rc::new(import.keys.read()?),
            ..Self::over(import.pipe(token)?, token)
        })
    }

    /// A standby behind a pipe, for an import of all keys.
    pub(super) fn over(pipe: Pipe, token: u64) -> Self {
        Self { pipe, token, selection: Rc::default(), marker: Marker::default() }
    }

    /// Looks for a marker in all databases, and takes over its selection.
    pub(super) fn find(&mut self) -> anyhow::Result<Option<Marker>> {
        for database in 0..DATABASES {
            let Some(marker) = self.read_in(database)? else { continue };
            // A key of this name in another database belongs to no import.
            if marker.database.unwrap_or(0) == database {
                self.selection = Rc::new(selection::of(&marker.patterns, marker.database)?);
                return Ok(Some(marker));
            }
        }
        Ok(None)
    }

    /// Reserves the writes, which stops any other importer, and takes the marker over. Without a
    /// marker, the cluster must have no selected key, unless the import `replaces` them.
    pub(super) fn claim(&mut self, replaces: bool) -> anyhow::Result<()> {
        // An interrupted start or cut-over may have left a reservation, perhaps of other keys.
        if !self.has_marker()? && self.is_reserved()? {
            self.order(&[b"FLOTILLA", b"RESERVE", self.token.to_string().as_bytes()])?;
            self.open()?;
        }
        self.reserve()?;
        // Only under the reservation and the pause does a cluster stay without selected keys.
        let paused = if self.selection.is_all() {
            self.order(&[b"FLOTILLA", b"EXPIRY", b"PAUSE"])
        } else {
            self.order_for_selection(&[b"FLOTILLA", b"PAUSEKEYS"])
        };
        if self.read()?.is_some() {
            paused?;
        } else if let Err(error) = paused.and_then(|_| self.check_empty(replaces)) {
            return self.open().and(Err(error));
        }
        loop {
            let token = self.token;
            let selection = self.selection.clone();
            self.marker = self.read()?.unwrap_or_default();
            let take_over = |marker: &mut Marker| {
                marker.token = token;
                marker.quiet_checks = 0;
                marker.trouble = None;
                marker.database = selection.database();
                marker.patterns =
                    selection.patterns().map(|it| String::from_utf8_lossy(it).into()).collect();
            };
            match self.commit(&[], take_over) {
                // The last transaction of the other importer was still under way.
                Err(error) if error.is::<Superseded>() => self.reserve()?,
                other => return other.map(drop),
            }
        }
    }

    /// Stops the importer, and opens the cluster to all writers. Safe to repeat. Returns the
    /// marker as the importer has left it, or `None` if there was none.
    pub(super) fn release(&mut self) -> anyhow::Result<Option<Marker>> {
        // This process needs the reservation for the next steps, and the importer must lose it
        // first.
        self.reserve()?;
        let last = self.read()?;
        if last.is_some() {
            self.order_in(self.selection.database_of_marker(), &[b"DEL", MARKER])?;
        }
        self.open()?;
        Ok(last)
    }

    /// Ends the pause of expiry and this process's reservation.
    fn open(&mut self) -> anyhow::Result<()> {
        self.order(&[b"FLOTILLA", b"EXPIRY", b"RESUME"])?;
        self.order(&[b"FLOTILLA", b"RESERVE", b"0"]).map(drop)
    }

    /// Applies commands exactly once, with a change of the marker. Returns the commands that have
    /// failed, with their errors; none if the reply of `EXEC` was lost.
    ///
    /// Fails with [`IsCutOver`] or [`Superseded`] if another process has ended this import, and
    /// with [`Rejected`] if the cluster has applied none of the commands.
    pub(super) fn commit<'a>(
        &mut self,
        commands: &[&'a ArgsBuf],
        change: impl FnOnce(&mut Marker),
    ) -> anyhow::Result<Vec<(&'a ArgsBuf, String)>> {
        let mut next = Marker { version: self.marker.version + 1, ..self.marker.clone() };
        change(&mut next);
        let database = self.selection.database_of_marker();
        let (requests, positions) = transaction(commands, database, &serde_json::to_vec(&next)?);
        let attempts = Attempts::within(PATIENCE);
        let replies = loop {
            // A missing key reads as the default marker. That equals `self.marker` before a new
            // import's first commit, and means a cut-over at any later time.
            match self.watch()?.unwrap_or_default() {
                // An earlier attempt has committed, and its reply was lost.
                found if found == next => break Vec::new(),
                // No attempt has committed. If one does so late, it breaks the new watch.
                found if found == self.marker => {}
                found if found == Marker::default() => bail!(IsCutOver),
                _ => bail!(Superseded),
            }
            let trouble = match self.pipe.ask_once(&requests) {
                Err(trouble) => trouble,
                Ok(mut replies) => match replies.iter().find_map(Value::as_error) {
                    // Another process has taken the reservation. That process will change or delete
                    // the marker, and a later attempt then reports that.
                    Some(error) if error.starts_with("READONLY") => error.to_owned(),
                    Some(error) if LASTING.iter().any(|code| error.contains(code)) => {
                        bail!("the cluster rejects the source's writes: {error}")
                    }
                    Some(error) => bail!(Rejected(error.to_owned())),
                    None => match replies.pop() {
                        Some(Value::Array(replies)) => break replies,
                        _ => "the watch was broken".to_owned(),
                    },
                },
            };
            ensure!(attempts.await_next(), "no write has succeeded for a minute: {trouble}");
        };
        self.marker = next;
        let failure = |(command, at): (&&'a ArgsBuf, usize)| {
            Some((*command, replies.get(at)?.as_error()?.to_owned()))
        };
        Ok(commands.iter().zip(positions).filter_map(failure).collect())
    }

    /// The marker that the cluster has now; `None` without the key.
    pub(super) fn read(&mut self) -> anyhow::Result<Option<Marker>> {
        self.read_in(self.selection.database_of_marker())
    }

    fn read_in(&mut self, database: u8) -> anyhow::Result<Option<Marker>> {
        parse(self.order_in(database, &[b"GET", MARKER])?)
    }

    /// Whether the cluster has the marker of an import of these keys. Fails at any other marker.
    pub(super) fn has_marker(&mut self) -> anyhow::Result<bool> {
        let own = self.selection.clone();
        let found = self.find();
        let running = std::mem::replace(&mut self.selection, own);
        ensure!(
            running == self.selection,
            "the cluster already follows a server for {running}. Pass the same flags to resume \
             that import, or end it first with `flotilla import --cut-over`"
        );
        Ok(found?.is_some())
    }

    /// Fails if the cluster has selected keys. An import that `replaces` may take some keys over,
    /// but never all.
    pub(super) fn check_empty(&mut self, replaces: bool) -> anyhow::Result<()> {
        let is_all = self.selection.is_all();
        if replaces && !is_all {
            return Ok(());
        }
        let Some(present) = present_keys(&self.selection, &mut self.pipe)? else { return Ok(()) };
        if is_all {
            bail!("{present}, and only an empty cluster can follow all keys: pass --match or --db");
        }
        bail!("{present}. With --replace, the import overwrites or deletes all selected keys")
    }

    /// Whether a node refuses the writes of other clients.
    pub(super) fn is_reserved(&mut self) -> anyhow::Result<bool> {
        let info = self.order(&[b"INFO", b"replication"])?;
        Ok(String::from_utf8_lossy(info.as_bytes().unwrap_or_default()).contains("importing:1"))
    }

    /// The marker as this process has last written it.
    pub(super) fn marker(&self) -> &Marker {
        &self.marker
    }

    /// Whether this process has taken the marker over. Another one may have done so since.
    pub(super) fn is_claimed(&self) -> bool {
        self.marker.token == self.token
    }

    /// Watches the marker anew, and then reads it on the same connection.
    fn watch(&mut self) -> anyhow::Result<Option<Marker>> {
        let database = self.selection.database_of_marker();
        let mut replies = self.pipe.ask_all(&mut |requests| {
            requests.select(database);
            for words in [&[&b"UNWATCH"[..]][..], &[b"WATCH", MARKER], &[b"GET", MARKER]] {
                requests.push(words);
            }
            requests.select(0);
        })?;
        replies.pop();
        if let Some(error) = replies.iter().find_map(Value::as_error) {
            bail!("the cluster has rejected WATCH: {error}");
        }
        replies.pop().map_or(Ok(None), parse)
    }

    /// Reserves the writes of the selected keys for this process. Without a selection, a present
    /// reservation keeps its keys.
    fn reserve(&mut self) -> anyhow::Result<()> {
        let token = self.token.to_string();
        let reserved = if self.selection.is_all() {
            self.order(&[b"FLOTILLA", b"RESERVE", token.as_bytes()])
        } else {
            self.order_for_selection(&[b"FLOTILLA", b"RESERVEKEYS", token.as_bytes()])
        };
        reserved.map(drop)
    }

    /// Sends a command that must not fail, with the selection as its last arguments.
    fn order_for_selection(&mut self, words: &[&[u8]]) -> anyhow::Result<Value> {
        let selection = self.selection.words();
        self.order(&words.iter().copied().chain(selection.as_args().iter()).collect::<Vec<_>>())
    }

    /// Sends a command that must not fail.
    fn order(&mut self, words: &[&[u8]]) -> anyhow::Result<Value> {
        self.order_in(0, words)
    }

    fn order_in(&mut self, database: u8, words: &[&[u8]]) -> anyhow::Result<Value> {
        match self.pipe.ask_in(database, words)? {
            Value::Error(error) => {
                bail!("the cluster has rejected {}: {error}", words[..2].join(&b' ').escape_ascii())
            }
            reply => Ok(reply),
        }
    }
}

/// The requests of a transaction that ends by setting the marker, and the position of each command
/// among the replies of `EXEC`.
fn transaction(commands: &[&ArgsBuf], of_marker: u8, marker: &[u8]) -> (Requests, Vec<usize>) {
    let mut requests = Requests::default();
    let mut positions = Vec::new();
    let mut database = 0;
    // `SWAPDB` must not carry the marker into another database.
    let mut delete = ArgsBuf::from_slices(&[b"DEL", MARKER]);
    let mut set = ArgsBuf::from_slices(&[b"SET", MARKER, marker]);
    delete.set_database(of_marker);
    set.set_database(of_marker);
    requests.push(&[b"MULTI"]);
    for args in
        [&delete].into_iter().chain(commands.iter().copied()).chain([&set]).map(ArgsBuf::as_args)
    {
        if args.database() != database {
            database = args.database();
            requests.select(database);
        }
        // `MULTI` has no reply within that of `EXEC`.
        positions.push(requests.count() - 1);
        requests.push(&args.iter().collect::<Vec<_>>());
    }
    if database != 0 {
        requests.select(0);
    }
    requests.push(&[b"EXEC"]);
    (requests, positions.split_off(1))
}

fn parse(reply: Value) -> anyhow::Result<Option<Marker>> {
    let Value::Bulk(json) = reply else { return Ok(None) };
    let foreign = || format!("the key {} is not that of an import", MARKER.escape_ascii());
    serde_json::from_slice(&json).with_context(foreign).map(Some)
}
