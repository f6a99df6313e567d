//! The handshake of a reader: the options of `REPLCONF`, and the arguments of `PSYNC`.
//!
//! `mod.rs` has the table of the readers' messages. All words here come from a client, so none is
//! trusted.
//!
//! [`Resume::after`] decides about a partial resynchronization. A reader may resume only in the
//! stream that it has read, and only at or after the position that the meta shard has stored. Any
//! other resumption could skip changes in silence.

use flotilla_kv::changes::{ArchiveState, Reader};
use flotilla_kv::{Args, Server};

use super::format::CommandSet;
use super::slots::ReplicaSlots;
use super::stream::progress_of;

/// No valid word of a handshake is longer.
const WORD_BYTES_MAX: usize = 64;
/// The cause of an archiver's failure is truncated to this length, since every health report
/// carries it.
const FAILURE_CHARS_MAX: usize = 400;
const NAME_BYTES_MAX: usize = 32;
/// The bound on a tick's id that an archiver may ask for. The names of an archive's files have ids
/// of 13 digits.
const ID_MAX: u64 = 9_000_000_000_000;
/// Marks the stored format of a replica that gets only some slots. No node continues such a stream
/// with all slots, since the numbers differ.
const SOME_SLOTS: u8 = 0x80;
/// The bits of the stored format for a replica whose file has proved more commands than its
/// handshake.
const LOADED: [(u8, CommandSet); 2] = [(0x10, CommandSet::Redis74), (0x20, CommandSet::Redis88)];
const WRONG_NAME: &str = "ERR a reader's name has 1 to 32 letters, digits, '.', '_' or '-'";
const NO_READER: &str = "NOREADER the cluster has no such reader of changes";
const LOST: &str = "LOST the cluster no longer has the changes that follow";
const NO_NUMBER: &str = "ERR value is not an integer or out of range";

/// The facts that a replica has told about itself.
#[derive(Clone, Debug)]
pub(super) struct Handshake {
    /// The port on which the replica listens, for `INFO`; 0 if unknown.
    pub(super) port: u16,
    /// The newest format that the replica is known to read.
    pub(super) server: Server,
    /// The commands that the version of the replica's file proves.
    pub(super) loaded: CommandSet,
    /// Whether the replica is Flotilla's importer, which reads a file of any version.
    pub(super) takes_any_version: bool,
    /// Whether the replica takes a file that ends with a marker.
    pub(super) supports_eof: bool,
    pub(super) extent: Extent,
    /// Whether the replica wants all keys, also on the cluster port.
    pub(super) wants_all_slots: bool,
    /// The node's slots at the start of the transfer; `None` if the transfer does not follow them.
    pub(super) slots: Option<ReplicaSlots>,
    /// Whether the replica has sent `PSYNC`, and so acknowledges its offset every second.
    pub(super) uses_psync: bool,
    /// Whether the reader is one of Flotilla's tools.
    pub(super) is_native: bool,
    /// The name of a native reader that wants to come back.
    pub(super) name: Option<String>,
    /// For an archiver's new start: the hash of its archive's URL.
    pub(super) place: Option<u32>,
    /// For the same: the highest id of a tick in that archive, which the new stream must exceed.
    pub(super) highest_id: u64,
}

/// The point after which a reader asks to continue.
#[derive(Debug)]
pub(super) struct Resume {
    /// A Redis replica's replication id. For a native reader, the tick's id at which the stream
    /// began, or `*` for any.
    pub(super) id: String,
    /// The last offset or tick that the reader has; `None` for the stored position.
    progress: Option<u64>,
    /// The last change that the reader has. The ticks since then may have had none for it.
    last_change: Option<String>,
}

impl Resume {
    /// Parses `PSYNC id next [change]`; `None` if the reader asks for a new start.
    pub(super) fn of(args: Args<'_>) -> Option<Self> {
        let text = |at| {
            let word = args.get(at).filter(|word| word.len() <= WORD_BYTES_MAX)?;
            String::from_utf8(word.to_vec()).ok()
        };
        let id = text(1)?;
        if id == "?" {
            return None;
        }
        // As in Redis, the reader names the first byte or tick that it lacks.
        let progress = text(2)?.parse::<u64>().ok().and_then(|next| next.checked_sub(1));
        Some(Self { id, progress, last_change: text(3) })
    }

    /// The progress after which the stream continues, or the error for the reader. `reader` is the
    /// meta shard's record under the reader's name.
    pub(super) fn after(
        &self,
        handshake: &Handshake,
        reader: Option<&Reader>,
    ) -> Result<u64, &'static str> {
        let reader = reader.ok_or(NO_READER)?;
        // Another format has other bytes, so the stored offset would be wrong.
        if reader.server != handshake.continuing(reader).server_number() {
            return Err(NO_READER);
        }
        // A stream for other slots has other bytes too.
        if !self.id.ends_with(&handshake.fingerprint()) {
            return Err(NO_READER);
        }
        if reader.is_lost {
            return Err(LOST);
        }
        // The name now belongs to a stream that began later, after a gap.
        if handshake.is_native && self.id != "*" && self.id != reader.began.to_string() {
            return Err(LOST);
        }
        let stored = progress_of(handshake.redis(), &reader.position);
        // The ticks between the reader's last change and the stored position had nothing for it.
        if self.last_change.is_some() && self.last_change == reader.position.last_change {
            return Ok(stored);
        }
        let after = self.progress.unwrap_or(stored);
        // The reader has lost changes that it had acknowledged, and the shards may have freed them.
        if after < stored {
            return Err(LOST);
        }
        Ok(after)
    }
}

/// The data that a replica wants; each kind includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Extent {
    Functions,
    File,
    Stream,
}

/// The progress of a reader.
#[derive(Clone, Debug, Default)]
pub(super) struct Ack {
    /// The offset or tick up to which the reader needs nothing again.
    pub(super) progress: u64,
    /// For a native reader: the last tick that it has stored for good.
    pub(super) stored: Option<u64>,
    /// For a native reader: the last change that it has passed on before `progress`.
    pub(super) last_change: Option<String>,
    /// For an archiver: the last tick in its spool.
    pub(super) spooled: Option<u64>,
    /// For an archiver: the state of its archive.
    pub(super) archive: Option<ArchiveState>,
    /// The cause, if an archiver keeps failing at another duty than storing changes.
    pub(super) failure: Option<String>,
}

impl Ack {
    /// Parses the options of `REPLCONF ACK`. The command has no reply, so wrong values are ignored.
    /// `pairs` has the words of `args` in lower case.
    fn parse(pairs: &[[String; 2]], args: Args<'_>) -> Self {
        let value_of =
            |name: &str| pairs.iter().find(|[option, _]| option == name).map(|[_, value]| value);
        let number = |name: &str| value_of(name)?.parse::<u64>().ok();
        let archive = || {
            Some(ArchiveState {
                place: value_of("place")?.parse().ok()?,
                interval_ms: number("interval")?,
                restorable_ms: number("restorable")?,
            })
        };
        let failing = pairs.iter().position(|[option, _]| option == "failing");
        // The cause keeps its case and its length, so it comes from `args`, whose first word is the
        // command.
        let failure = failing.and_then(|pair| args.iter().nth(2 * pair + 2));
        Self {
            progress: number("ack").unwrap_or(0),
            stored: number("stored"),
            last_change: value_of("change").cloned(),
            spooled: number("spooled"),
            archive: archive(),
            failure: failure.map(short_line),
        }
    }
}

/// The meaning of a `REPLCONF`.
pub(super) enum Configured {
    /// The handshake has new options, and the reader gets `OK`.
    Options,
    /// The reader reports its progress, and expects no reply.
    Ack(Ack),
    /// The reader with this name is to be removed.
    Drop(String),
}

impl Default for Handshake {
    fn default() -> Self {
        Self {
            port: 0,
            server: Server::Redis7,
            loaded: CommandSet::Redis7,
            takes_any_version: false,
            supports_eof: false,
            extent: Extent::Stream,
            wants_all_slots: false,
            slots: None,
            uses_psync: false,
            is_native: false,
            name: None,
            place: None,
            highest_id: 0,
        }
    }
}

impl Handshake {
    /// The commands of a Redis replica; `None` for a native reader.
    pub(super) fn redis(&self) -> Option<CommandSet> {
        (!self.is_native).then_some(self.announced().max(self.loaded))
    }

    /// The commands that the replica's options prove.
    fn announced(&self) -> CommandSet {
        match self.server {
            Server::Redis7 => CommandSet::Redis7,
            Server::Redis88 => CommandSet::Flotilla,
            _ => CommandSet::Redis74,
        }
    }

    /// The number under which the meta shard stores a Redis replica's format.
    pub(super) fn server_number(&self) -> Option<u8> {
        let commands = self.redis()?;
        let mut number = self.server as u8;
        if commands > self.announced() {
            number |= LOADED.iter().find(|(_, set)| *set == commands).map_or(0, |(bit, _)| *bit);
        }
        if self.filter().is_some() {
            number |= SOME_SLOTS;
        }
        Some(number)
    }

    /// This handshake for a replica that has loaded the file with which a stored stream began.
    pub(super) fn continuing(&self, reader: &Reader) -> Self {
        let stored = LOADED.iter().find(|(bit, _)| reader.server.unwrap_or(0) & bit != 0);
        Self { loaded: stored.map_or(CommandSet::Redis7, |(_, set)| *set), ..self.clone() }
    }

    /// The replica's slots, unless it gets all.
    pub(super) fn filter(&self) -> Option<ReplicaSlots> {
        self.slots.clone().filter(|slots| !slots.is_whole())
    }

    /// The last digits of the replication id; empty if the replica gets all slots.
    pub(super) fn fingerprint(&self) -> String {
        self.filter().as_ref().map_or_default(ReplicaSlots::fingerprint)
    }

    /// Applies the options of a `REPLCONF`. An `Err` is the client's error; the options before the
    /// wrong one stay in force.
    pub(super) fn configure(&mut self, args: Args<'_>) -> Result<Configured, String> {
        let text =
            |word: &[u8]| word.get(..WORD_BYTES_MAX).unwrap_or(word).escape_ascii().to_string();
        let words: Vec<String> =
            args.iter().skip(1).map(|word| text(word).to_lowercase()).collect();
        let (pairs, []) = words.as_chunks() else { return Err("ERR syntax error".to_owned()) };
        for [option, value] in pairs {
            match (option.as_str(), value.as_str()) {
                ("ack", _) => return Ok(Configured::Ack(Ack::parse(pairs, args))),
                ("drop", _) => return Ok(Configured::Drop(value.clone())),
                ("capa", "flotilla-changes") => self.is_native = true,
                ("reader", _) if !is_name(value) => return Err(WRONG_NAME.to_owned()),
                ("reader", _) => {
                    self.is_native = true;
                    self.name = Some(value.clone());
                }
                ("place", _) => self.place = Some(value.parse().map_err(|_| NO_NUMBER)?),
                ("above", _) => {
                    let id = value.parse().ok().filter(|id| *id < ID_MAX);
                    self.highest_id = id.ok_or(NO_NUMBER)?;
                }
                ("listening-port", _) => self.port = value.parse().map_err(|_| NO_NUMBER)?,
                ("capa", "all-slots") => self.wants_all_slots = true,
                ("capa", "any-rdb-version") => self.takes_any_version = true,
                ("capa", "eof") => self.supports_eof = true,
                // Redis names no version, but only Redis 8 has this ability.
                ("capa", "rdb-channel-repl") => self.server = Server::Redis8,
                ("version", _) if value.starts_with("9.0.") => self.server = Server::Valkey90,
                ("version", _) if major_version(value) >= 9 => self.server = Server::Valkey9,
                ("rdb-only", "1") => self.extent = self.extent.min(Extent::File),
                ("rdb-filter-only", "functions") => self.extent = Extent::Functions,
                ("capa" | "version" | "ip-address" | "rdb-only" | "rdb-no-compress", _) => {}
                _ => return Err(format!("ERR Unrecognized REPLCONF option: {option}")),
            }
        }
        Ok(Configured::Options)
    }
}

/// Makes a client's text fit for the log and the status.
fn short_line(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let printable = text.chars().map(|letter| if letter.is_control() { ' ' } else { letter });
    printable.take(FAILURE_CHARS_MAX).collect()
}

fn major_version(version: &str) -> u32 {
    version.split('.').next().and_then(|major| major.parse().ok()).unwrap_or(0)
}

/// Whether a reader may have this name. A name is shorter than a replication id, under which the
/// other readers are stored, so the two can't collide.
fn is_name(text: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_that_has_lost_acknowledged_ticks_is_refused() {
        let mut reader = Reader { began: 7, ..Reader::default() };
        reader.position.tick = 50;
        let handshake = Handshake { is_native: true, ..Handshake::default() };
        let after = |tick| {
            let resume = Resume { id: "7".to_owned(), progress: Some(tick), last_change: None };
            resume.after(&handshake, Some(&reader)).ok()
        };
        assert_eq!([49, 50, 60].map(after), [None, Some(50), Some(60)]);
    }
}
