//! Chooses the RDB version of a copy: the oldest one that loses nothing.
//!
//! The version stands at the file's start, before any value is known. A shard names each key that
//! needs more than the format of Redis 7.0, and the node then acts by the kind of reader:
//!
//! | reader | action at a key that needs a newer version |
//! |---|---|
//! | only for the file, as `redis-cli --rdb` and `--cluster backup` | a first pass finds the version |
//! | a Redis replica, or `SAVE` | the copy ends, and the reader's next copy has that version |
//! | Valkey 9, which has no newer version | the copy fails |
//! | Flotilla's importer | none, since the importer takes the newest version from the start |
//!
//! A first pass keeps the old values of all changed keys until the second one, so readers that try
//! again by themselves get none. A server that is too old for a version refuses the file.
//!
//! Redis does not tell its version, and skips a command that it does not know. So only a loaded
//! file proves that a replica has the [commands](CommandSet) of that version. At a write that needs
//! more, the stream ends, and the replica's next copy has the newer version.

use std::collections::BTreeMap;

use flotilla_kv::{Loss, Server};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::gate::Gate;
use flotilla_raft::Time;

use super::handshake::{Extent, Handshake};

/// A server that is too old for a version asks again at once, and would keep the shards busy.
const PAUSE_MICROS: u64 = 1_000_000;

/// The version for want of which the last transfer has ended, for each kind of reader. The next
/// copy takes the entry, so a need that has passed affects at most one copy.
#[derive(Debug, Default)]
pub(super) struct NeededVersions {
    versions: BTreeMap<ReaderKind, u16>,
    /// The time before which a replica begins no further copy with such a version, by the replica's
    /// host and listening port.
    pauses: BTreeMap<(String, u16), Time>,
}

/// The data that a reader wants, and the number of the server as which it has introduced itself.
type ReaderKind = (Extent, u8);

impl NeededVersions {
    /// Notes that a replica needs commands which avoid this loss. Returns their version.
    pub(super) fn note(&mut self, handshake: &Handshake, loss: Loss) -> u16 {
        let server = if loss == Loss::FieldExpiry { Server::Redis74 } else { Server::Redis88 };
        self.versions.insert(kind_of(handshake), server.version());
        server.version()
    }

    /// Fails if a replica must wait for its copy. One that follows a failed copy begins a pause.
    pub(super) fn admit(
        &mut self,
        handshake: &Handshake,
        remote: &str,
        now: Time,
    ) -> Result<(), &'static str> {
        if !handshake.uses_psync || !self.versions.contains_key(&kind_of(handshake)) {
            return Ok(());
        }
        self.pauses.retain(|_, until| now < *until);
        let host = remote.rsplit_once(':').map_or(remote, |(host, _)| host);
        let replica = (host.to_owned(), handshake.port);
        if self.pauses.contains_key(&replica) {
            // After this code, Redis tries again within a second.
            return Err("NOMASTERLINK the last copy has needed a newer RDB version; try again");
        }
        self.pauses.insert(replica, now + PAUSE_MICROS);
        Ok(())
    }
}

/// The commands that a Redis replica can apply. Each set includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CommandSet {
    Redis7,
    /// With the expiries of hash fields.
    Redis74,
    /// With `XNACK`, `XIDMPRECORD` and `XCFGSET`.
    Redis88,
    /// With `XSETSTATE`. Only Flotilla's importer has that command.
    Flotilla,
}

impl CommandSet {
    /// The commands of a server that has loaded a file of this version.
    pub(super) fn of_version(version: u16) -> Self {
        match version {
            12 | 13 => Self::Redis74,
            14 => Self::Redis88,
            _ => Self::Redis7,
        }
    }
}

/// The format of one copy.
#[derive(Debug)]
pub(super) struct Format {
    /// The format in which the shards serialize the values.
    pub(super) server: Server,
    /// The version in the file's header.
    pub(super) version: u16,
    /// Whether a first pass finds the version.
    pub(super) needs_first_pass: bool,
    /// The oldest version that holds the values so far.
    needed: u16,
    reader: ReaderKind,
}

impl Format {
    /// The format with which a reader's copy begins.
    pub(super) fn new(
        facts: &Facts,
        handshake: &Handshake,
        is_save: bool,
        earlier: &mut NeededVersions,
    ) -> Self {
        let reader = kind_of(handshake);
        let newest = if facts.has(Gate::LosslessCopies) { Server::Redis88 } else { Server::Redis8 };
        let begin = |server: Server, version: u16| Self {
            server,
            version,
            needs_first_pass: false,
            needed: version,
            reader,
        };
        if handshake.takes_any_version {
            return begin(newest, Server::Redis88.version());
        }
        let oldest = handshake.server.version();
        if matches!(handshake.server, Server::Valkey9 | Server::Valkey90) {
            return begin(handshake.server, oldest);
        }
        // `redis-cli --cluster backup` sends only `SYNC`, and leaves after the file.
        let is_bare = !handshake.uses_psync && !handshake.supports_eof;
        let tries_once = !is_save && (handshake.extent == Extent::File || is_bare);
        if tries_once && newest == Server::Redis88 {
            return Self { needs_first_pass: true, ..begin(newest, oldest) };
        }
        let version = earlier.versions.remove(&reader).unwrap_or(oldest);
        begin(if version == Server::Redis7.version() { Server::Redis7 } else { newest }, version)
    }

    /// Handles a loss that a shard has named. Returns whether the file has that loss, which is then
    /// harmless. An `Err` says why no version that the reader may get avoids the loss.
    pub(super) fn on_loss(&mut self, facts: &Facts, loss: Loss) -> Result<bool, &'static str> {
        let is_replica = self.reader.0 == Extent::Stream;
        let is_avoidable = match (self.server, loss) {
            (Server::Valkey9 | Server::Valkey90, _) if loss.changes_data() => {
                return Err("Valkey has no format for that: use Redis 8.8, or delete the key");
            }
            (Server::Valkey9 | Server::Valkey90, _) => false,
            (_, Loss::Producers | Loss::Releases) if !facts.has(Gate::LosslessCopies) => {
                return Err("run `flotilla upgrade --finish`, or use `flotilla export`");
            }
            // The commands after the copy lack these times too. Below that level, the next version
            // would be one that Valkey refuses.
            (Server::Redis7, Loss::ActiveTimes) => !is_replica && facts.has(Gate::LosslessCopies),
            // A replica that has introduced itself as Redis 7 reads the older form.
            (Server::Redis7, Loss::Portability) => !is_replica,
            _ => true,
        };
        if is_avoidable {
            self.needed = self.needed.max(loss.version());
        }
        Ok(!is_avoidable)
    }

    /// Takes the version that the first pass has found.
    pub(super) fn end_first_pass(&mut self) {
        if std::mem::take(&mut self.needs_first_pass) {
            self.version = self.needed;
        }
    }

    /// Fails if a value needs a newer version than the header has, and notes that version for the
    /// reader's next copy.
    pub(super) fn check(&self, next: &mut NeededVersions) -> Result<(), String> {
        if self.needs_first_pass || self.needed <= self.version {
            return Ok(());
        }
        next.versions.insert(self.reader, self.needed);
        Err(format!("{NEWER_VERSION} {}, which the next copy gets", self.needed))
    }
}

fn kind_of(handshake: &Handshake) -> ReaderKind {
    (handshake.extent, handshake.server as u8)
}

/// The start of the reason for which a copy ends in order to begin again.
pub(super) const NEWER_VERSION: &str = "a value needs the RDB version";
