//! Redis's replication in both directions, and the setting `min-replicas-to-write`.
//!
//! **Outwards.** A Redis server or an archiver connects as a replica, and gets a copy and then all
//! changes. This module starts and drives those transfers;
//! [`redis_replicas`](super::redis_replicas) has their state. One transaction over all shards opens
//! a transfer, so that the copy is of one moment (P30).
//!
//! **Inwards.** While the cluster follows a Redis, the meta shard reserves the writes of all keys,
//! or of a selection, for the importer's token (P31). The node copies both to its facts, and
//! [`refusal_of_import`] keeps each connection to its side.

use flotilla_kv::Args;
use flotilla_kv::command::{Combine, Flag, Merge, ReplicaVerb, Route, Spec, entry_of};
use flotilla_kv::following::{KEYS_READ_ONLY, READ_ONLY};
use flotilla_kv::index_catalog::NamedIndex;
use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_coordinator::Commands;
use flotilla_node_coordinator::gather::Gather;
use flotilla_node_io::Io;
use flotilla_node_requests::{Requests, positions_of};
use flotilla_node_shards::Shards;
use flotilla_raft::Time;

use crate::connection::{Caller, Client, Closing, Start, Wait};
use crate::metadata::stored_metadata;
use crate::settings::table::MIN_REPLICAS;
use crate::users::audit;
use crate::{Backend, Clients};

const UNBLOCKED: &[u8] = b"-UNBLOCKED force unblock from blocking operation, instance state \
    changed (master -> replica?)\r\n";

impl Clients {
    /// Starts `REPLCONF`, `SYNC` or `PSYNC`.
    pub(super) fn start_for_replica(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
        verb: ReplicaVerb,
    ) -> Start {
        let Some(Caller { client, .. }) = self.connections.get_mut(conn) else {
            return Start::Done;
        };
        let requests = if verb == ReplicaVerb::Configure {
            self.redis_replicas.configure(conn, client)
        } else if client.pending() > 0 {
            return Start::Wait(Wait::Replies);
        } else {
            // A transfer on the cluster port begins with the node's present slots.
            backend.shards.note_led_slots(facts, io);
            let uses_psync = verb == ReplicaVerb::PartialSync;
            let bytes_max = self.settings.replica_bytes_max();
            match self.redis_replicas.begin(
                facts,
                io,
                client,
                uses_psync,
                bytes_max,
                backend.shards,
            ) {
                Ok(requests) => requests,
                Err(text) => {
                    client.reply_error(text);
                    return Start::Done;
                }
            }
        };
        let commands = (!requests.is_empty()).then(|| {
            let place = client.defer_with_command();
            let merge = Merge::Combine(Combine::AllOk);
            let is_write = true;
            let gather = Gather::new(place, is_write, merge, positions_of(&requests));
            Commands::new(facts, client.wait_for(conn, vec![place], is_write), requests, gather)
        });
        if verb != ReplicaVerb::Configure {
            client.become_replica();
            io.log(audit::from_client(client, "a Redis replica or an archiver reads all data"));
        }
        if let Some(commands) = commands {
            self.begin_cross_shard(facts, io, backend, commands);
        }
        Start::Done
    }

    /// Continues the transfers, if one is due.
    pub(super) fn serve_redis_replicas(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        queues: &mut Requests,
        now: Time,
    ) {
        if self.redis_replicas.deadline() <= now {
            let connections = &mut self.connections;
            let none = flotilla_kv::Metadata::default();
            // Without the metadata lease, a reader may have lost its permissions unnoticed. The
            // transfers then get `None`, and send no data.
            let current =
                self.metadata.is_current().then(|| stored_metadata(shards).unwrap_or(&none));
            let failed =
                self.redis_replicas.advance(facts, io, queues, connections, shards, current);
            for conn in failed {
                // An abort logs a warning, but a save that begins again is no news.
                let is_save =
                    self.connections.get(conn).is_some_and(|it| it.client.is_dump_writer());
                let closing = if is_save {
                    Closing::Orderly
                } else {
                    Closing::Abort("its replication has ended")
                };
                self.close(facts, io, shards, queues, conn, closing);
            }
        }
    }

    /// Decides whether `min-replicas-to-write` forbids writes. A commit proves that a majority has
    /// the write, so the number of voters counts, and not the number of live ones.
    pub(super) fn check_min_replicas(&self, facts: &Facts, shards: &mut Shards) {
        let needed = self.settings.number(MIN_REPLICAS) as usize;
        // A majority of 2n or 2n + 1 voters is one node and n others.
        shards.lacks_replicas = needed > 0
            && facts
                .data_shards
                .iter()
                .any(|shard| facts.members.voters_of(*shard).len() / 2 < needed);
    }

    /// Unblocks the clients that wait to pop, since an import has begun: they would take imported
    /// elements. Redis unblocks its clients likewise when it becomes a replica.
    pub fn on_import(&mut self, facts: &Facts, io: &mut Io, backend: &mut Backend<'_>) {
        let pops = |it: &Caller| {
            let args = it.client.args();
            let takes_imported =
                |spec: &Spec| facts.imported.as_ref().is_none_or(|it| spec.reach(args, it).inside);
            entry_of(args).is_some_and(|spec| spec.is_write() && takes_imported(spec))
        };
        for conn in self.connections.ids_where(|it| it.blocked_id().is_some() && pops(it)) {
            self.interrupt_blocked(facts, io, backend, conn, UNBLOCKED.to_vec());
        }
    }
}

/// The error for a command that would change keys which are not its connection's to change. The
/// cluster follows a server, or the connection is that of an importer.
#[cold]
pub(super) fn refusal_of_import(
    facts: &Facts,
    client: &Client,
    spec: &Spec,
) -> Option<&'static str> {
    const NOT_SELECTED: &str = "ERR an importer may change only the keys that it has reserved";
    let token = client.session().importer;
    let is_importer = token == facts.importer;
    match &facts.imported {
        Some(selection) if is_importer => {
            any_write(client, spec, |spec, args| spec.reach(args, selection).outside)
                .then_some(NOT_SELECTED)
        }
        // Our own commands for the data shards would end the pause of expiry.
        Some(selection) if token == 0 => any_write(client, spec, |spec, args| {
            spec.is_own() || spec.reach(args, selection).inside
        })
        .then_some(KEYS_READ_ONLY),
        _ => (!is_importer && changes_data(client, spec)).then_some(READ_ONLY),
    }
}

/// Whether `FT.DROPINDEX … DD` of this index could delete keys of a running import.
pub(crate) fn covers_imported_keys(facts: &Facts, index: &NamedIndex) -> bool {
    let prefixes = index.definition.prefixes();
    let of_indexes = facts.imported.as_ref().filter(|selection| selection.has_database(0));
    of_indexes.is_some_and(|selection| prefixes.iter().any(|it| selection.may_have_under(it)))
}

/// Whether a command changes keys or functions, alone or as a transaction. A script gets its error
/// at its first write.
#[cold]
pub(super) fn changes_data(client: &Client, spec: &Spec) -> bool {
    any_write(client, spec, |_, _| true)
}

/// Whether a command, or one of its transaction, changes data and passes a test.
fn any_write(client: &Client, spec: &Spec, test: impl Fn(&Spec, Args<'_>) -> bool) -> bool {
    // Our own commands for the meta shard stay allowed: one of them ends the reservation.
    let changes = |spec: &Spec, args| {
        spec.has(Flag::Write) && !(spec.is_own() && spec.is_of_meta()) && test(spec, args)
    };
    if changes(spec, client.args()) {
        return true;
    }
    let mut queued = client.queued().unwrap_or_default().iter();
    spec.route == Route::Exec && queued.any(|queued| changes(queued.spec, queued.args.as_args()))
}
