//! Serves the readers of changes that are connected to this node: Redis replicas (P30), and
//! Flotilla's archiver and `flotilla changes` (P38), which the code calls *native* readers.
//!
//! | step | Redis replica | Flotilla's reader |
//! |---|---|---|
//! | handshake | `REPLCONF` with its abilities | `REPLCONF capa flotilla-changes [reader NAME]` |
//! | new start | `PSYNC ? -1` or `SYNC`: `+FULLRESYNC id 0` | `PSYNC ? -1`: `+CONTINUE began tick` |
//! | copy | an RDB file after its size, or between markers | none |
//! | later start | `PSYNC id offset`: `+CONTINUE id` | `PSYNC began tick`: as above, or an error |
//! | stream | commands, after the first `REPLCONF ACK` | [items](flotilla_kv::feed) |
//! | progress | `REPLCONF ACK offset` | `REPLCONF ACK tick STORED tick [CHANGE id]` |
//!
//! An archiver adds `place HASH above ID` to its handshake, and `SPOOLED tick` and
//! `PLACE hash INTERVAL ms RESTORABLE ms` to its progress. `FAILING cause` follows while its bases
//! or deletions keep failing.
//!
//! A [`transfer`] sends the [`copy`] and the [`stream`]. The
//! [ticker](flotilla_node_sharding::ticker) and the [`merge`] put the shards' effects into one
//! order. On the cluster port, a Redis replica gets only the node's [`slots`], unless it sends
//! `REPLCONF capa all-slots`.
//!
//! The node makes the RDB file from the shards' feeds. `SAVE` is a reader too: the driver connects
//! a client of its own, the *dump writer*, which asks only for the file.
//!
//! This file keeps one handshake and at most one transfer for each connection.
//! `replication.rs` passes it the commands, and calls [`RedisReplicas::advance`] on the event loop
//! when [`RedisReplicas::deadline`] has come. A reply of a shard only makes that call due.

mod copy;
pub mod copy_filter;
mod format;
mod handshake;
mod losses;
mod merge;
mod output;
mod pager;
pub mod slots;
mod stream;
#[cfg(test)]
mod tests;
pub mod transfer;

use std::collections::BTreeMap;

use flotilla_kv::feed::{FeedRequests, SAVE_ID_PREFIX};
use flotilla_kv::{ArgsBuf, Metadata, Server, WHOLE_SHARD, changes};
use flotilla_node_base::event::{ConnId, Notice, PortKind};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::gate::Gate;
use flotilla_node_base::id_map::IdMap;
use flotilla_node_io::Io;
use flotilla_node_requests::queue::Submission;
use flotilla_node_requests::{
    FeedRequest, ReplyTo, Request, RequestKind, RequestList, Requests, ShardReply,
};
use flotilla_node_shards::Shards;
use flotilla_raft::Time;
use flotilla_shard::{META, ShardId};

use self::format::{CommandSet, Format, NEWER_VERSION, NeededVersions};
use self::handshake::{Configured, Handshake, Resume};
use self::transfer::Transfer;
use crate::connection::{Client, Connections};

/// The least size of a page of a shard's copy or effects. A page is otherwise half of a batch of
/// requests.
const PAGE_BYTES_MIN: usize = 1 << 10;

/// The connections that have sent a command of a replica.
#[derive(Debug)]
pub struct RedisReplicas {
    handshakes: IdMap<ConnId, Handshake>,
    /// The readers that get a copy or the stream of changes.
    pub transfers: BTreeMap<ConnId, Transfer>,
    /// The time of the next `advance`; 0 for at once.
    due_at: Time,
    needed_versions: NeededVersions,
}

/// The parts of the node that a transfer uses.
struct TransferEnv<'a> {
    facts: &'a Facts,
    io: &'a mut Io,
    shards: &'a Shards,
    requests: &'a mut Requests,
    client: &'a mut Client,
    needed_versions: &'a mut NeededVersions,
}

impl TransferEnv<'_> {
    fn now(&self) -> Time {
        self.facts.last_now.time
    }

    /// Sends a request whose reply comes to the transfer. Returns false if this node has no queue
    /// for the shard.
    fn ask(
        &mut self,
        shard: ShardId,
        kind: RequestKind,
        args: ArgsBuf,
        request: FeedRequest,
    ) -> bool {
        let to = ReplyTo::Feed { replica: ConnId(self.client.id()), request };
        let submission = Submission::single(WHOLE_SHARD, args, to, self.facts.request_deadline());
        self.requests.submit_own(shard, kind, submission)
    }
}

/// A replica as `INFO` and `ROLE` show it.
#[derive(Debug)]
pub(crate) struct RedisReplicaStatus {
    pub(crate) ip: String,
    pub(crate) port: u16,
    pub(crate) is_online: bool,
    /// The bytes of the stream that the node has sent.
    pub(crate) offset: u64,
    /// The part of those bytes that the replica has not acknowledged.
    pub(crate) lag_bytes: u64,
    pub(crate) silent_seconds: u64,
    /// The number of warnings about keys that the replica can't hold exactly.
    pub(crate) losses: u64,
}

impl RedisReplicas {
    pub(crate) fn new() -> Self {
        Self {
            handshakes: IdMap::default(),
            transfers: BTreeMap::new(),
            due_at: Time::NEVER,
            needed_versions: NeededVersions::default(),
        }
    }

    /// The names of this node's archivers that report a lasting failure, with its cause.
    pub(crate) fn failures(&self) -> impl Iterator<Item = (&str, &str)> {
        self.transfers.values().filter_map(Transfer::failure)
    }

    /// Executes `REPLCONF`, and replies unless the command is an acknowledgement. For
    /// `REPLCONF DROP`, returns the write instead whose reply the client gets.
    pub(crate) fn configure(&mut self, conn: ConnId, client: &mut Client) -> RequestList {
        match self.handshakes.get_or_default(conn).configure(client.args()) {
            Ok(Configured::Options) => client.reply(flotilla_resp::encode::OK),
            Ok(Configured::Ack(ack)) => {
                if let Some(transfer) = self.transfers.get_mut(&conn) {
                    transfer.on_ack(ack);
                }
            }
            Ok(Configured::Drop(name)) => match admit_native(client) {
                Ok(()) => {
                    return [Request::whole(META, WHOLE_SHARD, changes::remove(&name))].into();
                }
                Err(text) => client.reply_error(text),
            },
            Err(text) => client.reply_error(&text),
        }
        RequestList::new()
    }

    /// Begins a transfer for `SYNC` or `PSYNC`, and returns the writes that open the shards' feeds
    /// and backlogs, if any. The caller runs them as one command of the client, and passes the
    /// reply to [`RedisReplicas::on_opened`]. `bytes_max` is the hard limit of
    /// `client-output-buffer-limit` for replicas. An `Err` is the client's error.
    pub(crate) fn begin(
        &mut self,
        facts: &Facts,
        io: &Io,
        client: &Client,
        uses_psync: bool,
        bytes_max: u64,
        shards: &Shards,
    ) -> Result<RequestList, &'static str> {
        let conn = ConnId(client.id());
        let told = self.handshakes.get(&conn).cloned().unwrap_or_default();
        let mut handshake = Handshake { uses_psync, ..told };
        // Flotilla's importer takes the commands on the state of streams too.
        if handshake.takes_any_version && facts.has(Gate::StreamStateCommands) {
            handshake.server = Server::Redis88;
        }
        if self.transfers.contains_key(&conn) {
            return Err("ERR the connection is a replica already");
        }
        if handshake.is_native {
            admit_native(client)?;
        } else if client.port_kind() == PortKind::Cluster && !handshake.wants_all_slots {
            handshake.slots = Some(slots::admit(facts, io, shards, client)?);
        }
        // A Redis replica gets a copy unless it can probably continue. Other readers get an error.
        // This node's replica of the meta shard may lag, so the transfer checks again at the
        // leader.
        let resume = Resume::of(client.args()).filter(|resume| {
            let reader = shards.readers().and_then(|readers| readers.all.get(&resume.id));
            handshake.is_native || resume.after(&handshake, reader).is_ok()
        });
        // The replication id also ends the file, so clients must not be able to guess it. Its last
        // digits name the replica's slots, and its start tells the shards that a feed is a save's.
        let hash =
            flotilla_lua::sha1([facts.origin.nonce, conn.0].map(u64::to_le_bytes).as_flattened());
        let mut id = hash.map(|byte| format!("{byte:02x}")).concat();
        let fingerprint = handshake.fingerprint();
        id.replace_range(id.len() - fingerprint.len().., &fingerprint);
        if client.is_dump_writer() {
            id.replace_range(..SAVE_ID_PREFIX.len(), SAVE_ID_PREFIX);
        }
        let page_bytes = (facts.options.max_batch_bytes / 2).max(PAGE_BYTES_MIN) as u64;
        // `client-output-buffer-limit` applies only to Redis replicas.
        let is_redis = !handshake.is_native && !client.is_dump_writer();
        let bytes_max = if is_redis { bytes_max } else { u64::MAX };
        let mut format = None;
        if resume.is_none() && !handshake.is_native {
            let needed = &mut self.needed_versions;
            needed.admit(&handshake, client.remote(), facts.last_now.time)?;
            let begun =
                format.insert(Format::new(facts, &handshake, client.is_dump_writer(), needed));
            handshake.loaded = CommandSet::of_version(begun.version);
        }
        let server = format.as_ref().map_or(handshake.server, |format| format.server);
        let feed = FeedRequests { id, bytes_max, page_bytes, server };
        let transfer = Transfer::new(facts, feed, handshake, resume, format);
        self.due_at = Time(0);
        Ok(self.transfers.entry(conn).or_insert(transfer).open_requests(facts))
    }

    /// If a client waits for its feeds, returns the reply that replaces that of the shards. `None`
    /// means that the reply belongs to another command.
    pub(crate) fn on_opened(&mut self, client: &mut Client, reply: &[u8]) -> Option<Vec<u8>> {
        self.due_at = Time(0);
        self.transfers.get_mut(&ConnId(client.id()))?.on_opened(client, reply)
    }

    /// Handles a shard's reply to a request of a transfer.
    pub(crate) fn on_reply(
        &mut self,
        connections: &mut Connections,
        conn: ConnId,
        request: FeedRequest,
        reply: ShardReply<'_>,
    ) {
        if let Some(transfer) = self.transfers.get_mut(&conn)
            && let Some(caller) = connections.get_mut(conn)
        {
            transfer.on_reply(&mut caller.client, request, reply);
            self.due_at = Time(0);
        }
    }

    /// Sends each reader what has arrived, and reads on. Returns the connections to close.
    /// `metadata` is `None` while the node's users may be stale; no reader gets data then.
    pub(crate) fn advance(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        requests: &mut Requests,
        connections: &mut Connections,
        shards: &Shards,
        metadata: Option<&Metadata>,
    ) -> Vec<ConnId> {
        let mut failed = Vec::new();
        self.due_at = Time::NEVER;
        for (conn, transfer) in &mut self.transfers {
            // A transfer that still opens the shards outlasts its connection.
            let Some(caller) = connections.get_mut(*conn) else { continue };
            let client = &mut caller.client;
            let env = &mut TransferEnv {
                facts,
                io,
                shards,
                requests,
                client,
                needed_versions: &mut self.needed_versions,
            };
            match transfer.advance(env, metadata) {
                Ok(due_at) => self.due_at = self.due_at.min(due_at),
                Err(why) if client.is_dump_writer() => {
                    // With such a value, every save takes a second attempt.
                    if !why.starts_with(NEWER_VERSION) {
                        io.notice(Notice::Warning(format!("ending an attempt to save: {why}")));
                    }
                    failed.push(*conn);
                }
                Err(why) => {
                    let remote = client.remote();
                    io.notice(Notice::Warning(format!(
                        "disconnecting the Redis replica or reader of changes {remote}: {why}"
                    )));
                    failed.push(*conn);
                }
            }
            connections.schedule_flush(*conn);
        }
        failed
    }

    /// Handles the end of a connection. A transfer that still opens the shards stays until their
    /// reply, since its closing requests could overtake that transaction.
    pub(crate) fn on_closed(&mut self, facts: &Facts, requests: &mut Requests, conn: ConnId) {
        self.handshakes.remove(&conn);
        if !self.transfers.get(&conn).is_some_and(Transfer::is_opening) {
            self.end_transfer(facts, requests, conn);
        }
    }

    /// Closes the feeds of a connection that has ended, if it has any.
    pub(crate) fn end_transfer(&mut self, facts: &Facts, requests: &mut Requests, conn: ConnId) {
        if let Some(transfer) = self.transfers.remove(&conn) {
            transfer.close(facts, requests);
        }
    }

    /// The time for the next [`RedisReplicas::advance`].
    #[inline]
    pub(crate) fn deadline(&self) -> Time {
        self.due_at
    }

    /// The replicas, oldest first.
    pub(crate) fn statuses(&self, connections: &Connections, now: Time) -> Vec<RedisReplicaStatus> {
        let status = |(conn, transfer): (&ConnId, &Transfer)| {
            transfer.status(&connections.get(*conn)?.client, now)
        };
        self.transfers.iter().filter_map(status).collect()
    }
}

/// Checks a request of Flotilla's readers. A Redis replica's user must not disturb an archiver.
fn admit_native(client: &Client) -> Result<(), &'static str> {
    if !client.may_run(&[b"flotilla", b"status"]) || !client.may_run(&[b"psync"]) {
        return Err("NOPERM this user may not manage readers of changes");
    }
    Ok(())
}
