//! Cuts a master's replication stream into units: single commands, and whole transactions.
//!
//! `import --follow` commits whole units, each batch together with the stream's offset after its
//! last unit. So the offset in a [`Unit`] counts every byte, also of commands that change nothing.
//! A command is kept for the cluster, refused as unsupported, or ends the stream with
//! [`NeedsCopy`], after which the importer loads new snapshots. `link.rs` supplies the bytes.

use std::time::Instant;

use anyhow::{Context as _, bail};
use flotilla_kv::command::{Flag, resolve};
use flotilla_kv::keyspace::DATABASES;
use flotilla_kv::limits::{STRING_BYTES_MAX, WRITE_BYTES_MAX};
use flotilla_kv::{Args, ArgsBuf};
use flotilla_rdb::shown;
use flotilla_resp::RequestDecoder;
use flotilla_resp::limits::ARGUMENTS_MAX;

use super::failover::Hello;
use super::link::Link;
use super::marker::Position;
use super::selected::{Part, part_of};
use crate::migrate::live::{Connection, Offsets};
use crate::migrate::ownership::{Slots, has_foreign_key};
use crate::migrate::replay::{Step, database_of, deletes_indexed_keys, is_among};
use crate::migrate::skipped::hides_its_keys;
use crate::selection::Selection;

/// A transaction in the cluster ends at this many commands, or at this size in bytes.
const BATCH_COMMANDS: usize = 8_192;
const BATCH_BYTES: usize = 1 << 20;
/// Redis and Valkey send these commands while slots move.
const MIGRATIONS: [&[u8]; 3] = [b"restore-asking", b"cluster", b"trimslots"];

/// The source has done something that only a new copy can repeat.
#[derive(Debug, thiserror::Error)]
#[error("the import begins anew: {0}")]
pub(super) struct NeedsCopy(pub(super) String);

impl NeedsCopy {
    pub(super) fn new(cause: &str) -> Self {
        Self(cause.to_owned())
    }
}

/// The stream of one master.
pub(super) struct Stream {
    pub(super) link: Link,
    /// A second connection, which asks the master for its offset.
    pub(super) offsets: Offsets,
    /// The master's slots, if other masters have the rest.
    slots: Option<Slots>,
    decoder: RequestDecoder,
    buffer: Vec<u8>,
    /// The offset in `buffer` at which the next command begins.
    start: usize,
    /// The unit that is being read.
    open: Unit,
    is_in_transaction: bool,
    /// The last unit, if no unit since the last commit was a write.
    held: Option<Unit>,
    /// With a selection: whether the master has evicted keys before the last measurement.
    pub(super) is_evicting: bool,
    /// Whether the master has sent its periodic `PING`, and a write, since the last measurement.
    has_pinged: bool,
    has_written: bool,
    pub(super) started_at: Instant,
    /// The cluster has all writes that the master had at this time.
    pub(super) current_at: Instant,
    /// The oldest measured offset that the cluster may lack, with the time of that measurement.
    awaited: (u64, Instant),
    /// The master that Sentinel has named.
    pub(super) hello: Option<Hello>,
}

/// Commands that the source has applied atomically.
#[derive(Default)]
pub(super) struct Unit {
    /// The commands for the cluster, each with its database.
    pub(super) commands: Vec<ArgsBuf>,
    /// The commands that a cluster can't take, each with its database and the reason.
    pub(super) refused: Vec<(ArgsBuf, u64, String)>,
    /// Whether the source may have other search indexes after the unit.
    pub(super) changes_indexes: bool,
    /// Whether the unit has a `BLESS`.
    pub(super) blesses: bool,
    /// The names of the indexes and aliases that the unit changes.
    pub(super) index_names: Vec<Vec<u8>>,
    /// The unit's size in the stream.
    bytes: usize,
    /// The stream's offset and its selected database after the unit.
    pub(super) end: u64,
    pub(super) database: u64,
}

impl Stream {
    /// Begins to read at a position.
    pub(super) fn start(
        connection: Connection,
        offsets: Offsets,
        from: &Position,
        slots: Option<Slots>,
    ) -> Self {
        let now = Instant::now();
        Self {
            started_at: now,
            current_at: now,
            awaited: (offsets.last, now),
            hello: None,
            link: Link::start(connection),
            offsets,
            slots,
            decoder: flotilla_rdb::aof::decoder(),
            buffer: Vec::new(),
            start: 0,
            open: Unit { end: from.offset, database: from.database, ..Unit::default() },
            is_in_transaction: false,
            held: None,
            is_evicting: false,
            has_pinged: false,
            has_written: false,
        }
    }

    /// The whole units that have arrived, up to one batch, and whether they fill it. The units have
    /// only the selected part of each command.
    pub(super) fn next_units(
        &mut self,
        selection: &Selection,
    ) -> anyhow::Result<(Vec<Unit>, bool)> {
        let mut units = Vec::new();
        let mut commands = 0;
        let mut bytes = 0;
        let is_full =
            |commands: usize, bytes: usize| commands >= BATCH_COMMANDS || bytes >= BATCH_BYTES;
        while !is_full(commands, bytes)
            && let Some(command) = self.next_command()?
        {
            self.add(command, selection)?;
            if !self.is_in_transaction {
                let Unit { end, database, .. } = self.open;
                commands += self.open.commands.len();
                bytes += self.open.bytes;
                units.push(std::mem::replace(
                    &mut self.open,
                    Unit { end, database, ..Unit::default() },
                ));
            }
        }
        Ok((units, is_full(commands, bytes)))
    }

    /// Returns the units to commit. Units without a write only advance the offset, and wait until
    /// a check `is_due`. Otherwise the source's other workloads would keep the cluster committing.
    pub(super) fn hold_back(&mut self, mut units: Vec<Unit>, is_due: bool) -> Vec<Unit> {
        let held = self.held.take();
        if units.iter().any(Unit::is_write) {
            return units;
        }
        self.held = units.pop().or(held);
        self.held.take_if(|_| is_due).into_iter().collect()
    }

    /// The offset after the last command that was read.
    pub(super) fn offset(&self) -> u64 {
        self.open.end
    }

    /// Whether the lag can be measured now. Without `INFO`, only a `PING` shows that the stream is
    /// current.
    pub(super) fn is_measurable(&self) -> bool {
        self.offsets.has_info || self.has_pinged
    }

    /// Returns the lag in bytes of the applied offset, and whether the cluster has all writes of a
    /// master that has taken none since the last measurement.
    pub(super) fn measure(
        &mut self,
        applied: u64,
        selection: &Selection,
    ) -> anyhow::Result<(u64, bool)> {
        if self.offsets.has_info {
            // The offset of the last measurement counts, since the master's pings keep raising the
            // present one.
            let has_caught_up = applied >= self.offsets.last;
            // The server's count has the changes of all keys (`writers.rs`).
            let has_changes = selection.is_all() && self.offsets.has_new_changes()?;
            self.is_evicting = !selection.is_all() && self.offsets.has_new_evictions()?;
            let is_quiet = has_caught_up && !has_changes;
            let offset = self.offsets.ask()?;
            let (awaited_offset, measured_at) = self.awaited;
            if applied >= awaited_offset {
                self.current_at = measured_at;
                self.awaited = (offset, Instant::now());
            }
            return Ok((offset.saturating_sub(applied), is_quiet));
        }
        // Without `INFO`, this only renews the server's role, and the unread bytes stand in for the
        // lag.
        self.offsets.ask()?;
        let is_quiet = !self.has_written;
        self.has_pinged = false;
        self.has_written = false;
        self.current_at = Instant::now();
        Ok((self.link.unread(), is_quiet))
    }

    /// Takes the next command, and counts its bytes for the open unit; `None` until it is whole.
    fn next_command(&mut self) -> anyhow::Result<Option<ArgsBuf>> {
        loop {
            let decoded = self.decoder.decode(&self.buffer[self.start..]);
            let damaged = || format!("the source's stream is damaged at offset {}", self.open.end);
            if let Some(request) = decoded.with_context(damaged)? {
                self.start += request.consumed();
                self.open.end += request.consumed() as u64;
                self.open.bytes += request.consumed();
                // One word too many is enough for `refusal` to refuse the command.
                let words: Vec<_> = request.args().take(ARGUMENTS_MAX + 1).collect();
                return Ok(Some(ArgsBuf::from_slices(&words)));
            }
            self.buffer.drain(..std::mem::take(&mut self.start));
            if !self.link.read(&mut self.buffer)? {
                return Ok(None);
            }
        }
    }

    /// Adds a command to the open unit, or fails with [`NeedsCopy`].
    fn add(&mut self, command: ArgsBuf, selection: &Selection) -> anyhow::Result<()> {
        let database = database_of(command.as_args(), self.open.database);
        let (mut command, database) = match part_of(command.as_args(), database, selection)? {
            Part::Nothing => return Ok(()),
            Part::Whole => (command, database),
            Part::Instead(command, database) => (command, database),
        };
        let args = command.as_args();
        self.open.blesses |= is_among(args, &[b"bless"]);
        let step = Step::of(args);
        self.has_pinged |= is_among(args, &[b"ping"]);
        self.has_written |= !matches!(step, Step::Nothing);
        self.open.changes_indexes |= matches!(step, Step::Indexes | Step::AllKeys);
        match step {
            Step::Select(number) => self.open.database = number,
            Step::Begin => self.is_in_transaction = true,
            Step::Commit => self.is_in_transaction = false,
            Step::Nothing => Hello::note(&mut self.hello, args),
            // The command is not repeated: `indexes.rs` copies the source's present search indexes,
            // and needs the name in case it is an alias.
            Step::Indexes => self.open.index_names.extend(args.get(1).map(<[u8]>::to_vec)),
            _ if deletes_indexed_keys(args) => {
                bail!(NeedsCopy::new("an index was dropped with its keys"))
            }
            // The flush would remove the other masters' keys too.
            Step::AllKeys if self.slots.is_some() => {
                bail!(NeedsCopy::new("one master was flushed"))
            }
            // The streams of two masters have no common order.
            _ if is_among(args, &MIGRATIONS) => bail!(NeedsCopy::new("a slot is migrating")),
            _ if hides_its_keys(args) => {
                bail!(NeedsCopy::new("a command has changed unknown keys"))
            }
            _ if self.slots.as_ref().is_some_and(|slots| has_foreign_key(args, slots)) => {
                bail!(NeedsCopy::new("a master has sent a write to a slot of another master"))
            }
            _ if self.open.bytes > WRITE_BYTES_MAX => {
                bail!(NeedsCopy::new("a transaction of the source has more than 544 MiB"))
            }
            _ => {
                if let Some(reason) = refusal(args, database) {
                    self.open.refused.push((command, database, reason));
                } else {
                    command.set_database(database as u8);
                    self.open.commands.push(command);
                }
            }
        }
        Ok(())
    }
}

impl Unit {
    /// Whether the unit has changed the source's data.
    pub(super) fn is_write(&self) -> bool {
        !self.commands.is_empty() || !self.refused.is_empty() || self.changes_indexes
    }
}

/// Whether a command changes the function libraries.
pub(super) fn changes_functions(command: &ArgsBuf) -> bool {
    matches!(Step::of(command.as_args()), Step::Functions)
}

/// The reason why a cluster can't take a command; `None` if it can.
fn refusal(args: Args<'_>, database: u64) -> Option<String> {
    let name = || shown(args.get(0).unwrap_or_default());
    if database >= DATABASES.into() {
        Some(format!("a cluster has {DATABASES} databases"))
    } else if args.len() > ARGUMENTS_MAX || args.iter().any(|word| word.len() > STRING_BYTES_MAX) {
        Some(format!("the command {} has an argument above 512 MiB, or too many", name()))
    } else {
        // The importer's user may do more than a source should, such as change passwords.
        let is_plain = resolve(args).is_ok_and(|spec| !spec.is_of_node() && !spec.has(Flag::Admin));
        (!is_plain).then(|| format!("a cluster can't repeat the command {}", name()))
    }
}
