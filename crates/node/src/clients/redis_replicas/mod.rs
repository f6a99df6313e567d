//! Serves the Redis servers that replicate the cluster through this node (P30).
//!
//! | step | messages |
//! |---|---|
//! | greeting | `REPLCONF` with the replica's abilities, which select the format |
//! | request | `PSYNC`, answered by `+FULLRESYNC id 0`; or `SYNC`, without an answer |
//! | copy | `$EOF:` and the id, an RDB file, and the id again |
//! | stream | after the first `REPLCONF ACK`: the effects of all shards, and a `PING` now and then |
//!
//! The node opens a [feed](flotilla_kv::feed) in each shard. [`transfer`] reads the feeds, and
//! [`merge`] puts their effects into one order.

mod greeting;
mod losses;
mod merge;
#[cfg(test)]
mod tests;
mod transfer;

use std::collections::BTreeMap;

use flotilla_kv::Documents;
use flotilla_kv::feed::FeedRequests;
use flotilla_raft::Time;

use self::greeting::{Configured, Greeting};
use self::transfer::{Transfer, TransferIo};
use crate::clients::connection::{Client, Connections};
use crate::context::Context;
use crate::event::{ConnId, Notice};
use crate::id_map::IdMap;
use crate::requests::{RequestList, Requests, ShardReply};

const NEEDS_MARKER: &str = "ERR the size of the file is not known beforehand: send REPLCONF capa \
                            eof first, as Redis and redis-cli do";
/// The least size of a page, which is otherwise half of a batch.
const PAGE_BYTES_MIN: usize = 1 << 10;

/// The connections that have sent a command of a replica.
#[derive(Debug)]
pub(crate) struct RedisReplicas {
    greetings: IdMap<ConnId, Greeting>,
    transfers: BTreeMap<ConnId, Transfer>,
    due_at: Time,
}

/// A replica as `INFO` and `ROLE` show it.
#[derive(Debug)]
pub(crate) struct RedisReplicaStatus {
    pub(crate) ip: String,
    pub(crate) port: u16,
    pub(crate) is_online: bool,
    /// The bytes of the stream that the node has sent, and those that the replica has yet to apply.
    pub(crate) offset: u64,
    pub(crate) behind: u64,
    pub(crate) silent_seconds: u64,
    /// The number of warnings about keys that the replica can't hold exactly.
    pub(crate) losses: u64,
}

impl RedisReplicas {
    pub(crate) fn new() -> Self {
        Self { greetings: IdMap::default(), transfers: BTreeMap::new(), due_at: Time::NEVER }
    }

    /// Executes `REPLCONF`.
    pub(crate) fn configure(&mut self, conn: ConnId, client: &mut Client) {
        match self.greetings.get_or_default(conn).configure(client.args()) {
            Ok(Configured::Options) => client.reply(flotilla_resp::encode::OK),
            Ok(Configured::Ack(offset)) => {
                if let Some(transfer) = self.transfers.get_mut(&conn) {
                    transfer.on_ack(offset);
                }
            }
            Err(text) => client.reply_error(&text),
        }
    }

    /// Begins a transfer, and returns the writes that open its feeds. The caller runs them as one
    /// command of the client, and passes the reply to [`RedisReplicas::on_opened`].
    pub(crate) fn begin(
        &mut self,
        cx: &Context,
        conn: ConnId,
        counts_offsets: bool,
        bytes_max: u64,
    ) -> Result<RequestList, &'static str> {
        let greeting =
            self.greetings.get(&conn).filter(|it| it.takes_marker).ok_or(NEEDS_MARKER)?;
        if self.transfers.contains_key(&conn) {
            return Err("ERR the connection is a replica already");
        }
        // The id also ends the file, so clients must not be able to guess it.
        let hash =
            flotilla_lua::sha1([cx.origin.nonce, conn.0].map(u64::to_le_bytes).as_flattened());
        let id = hash.map(|byte| format!("{byte:02x}")).concat();
        let page_bytes = (cx.options.max_batch_bytes / 2).max(PAGE_BYTES_MIN) as u64;
        let feed = FeedRequests { id, bytes_max, page_bytes, server: greeting.server };
        let transfer = Transfer::new(cx, feed, Greeting { counts_offsets, ..*greeting });
        Ok(self.transfers.entry(conn).or_insert(transfer).open_requests())
    }

    /// If a client waits for its feeds, returns the reply that replaces that of the shards.
    pub(crate) fn on_opened(&mut self, client: &mut Client, reply: &[u8]) -> Option<Vec<u8>> {
        self.due_at = Time(0);
        self.transfers.get_mut(&ConnId(client.id()))?.on_opened(client, reply)
    }

    /// Handles a shard's reply to a read of a feed.
    pub(crate) fn on_page(&mut self, conn: ConnId, reply: ShardReply<'_>) {
        if let Some(transfer) = self.transfers.get_mut(&conn) {
            transfer.on_page(reply);
            self.due_at = Time(0);
        }
    }

    /// Sends each replica what has arrived, and reads on. Returns the connections to close.
    pub(crate) fn advance(
        &mut self,
        cx: &mut Context,
        requests: &mut Requests,
        connections: &mut Connections,
        documents: Option<&Documents>,
    ) -> Vec<ConnId> {
        let mut failed = Vec::new();
        self.due_at = Time::NEVER;
        for (conn, transfer) in &mut self.transfers {
            let Some(caller) = connections.get_mut(*conn) else { continue };
            let client = &mut caller.client;
            match transfer.advance(&mut TransferIo { cx, requests, client }, documents) {
                Ok(due_at) => self.due_at = self.due_at.min(due_at),
                Err(why) => {
                    let remote = client.remote();
                    cx.notice(Notice::Warning(format!(
                        "disconnecting the Redis replica {remote}, which needs a new copy: {why}"
                    )));
                    failed.push(*conn);
                }
            }
            connections.schedule_flush(*conn);
        }
        failed
    }

    /// Closes the feeds of a connection that has ended.
    pub(crate) fn on_closed(&mut self, cx: &Context, requests: &mut Requests, conn: ConnId) {
        self.greetings.remove(&conn);
        if let Some(transfer) = self.transfers.remove(&conn) {
            transfer.close(cx, requests);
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
            Some(transfer.status(&connections.get(*conn)?.client, now))
        };
        self.transfers.iter().filter_map(status).collect()
    }
}
