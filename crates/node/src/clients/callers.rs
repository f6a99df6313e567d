//! The table of connected clients, with each client's open requests and flow-control state.

use std::collections::BTreeSet;
use std::hash::{BuildHasherDefault, Hasher};

use flotilla_kv::command::Spec;
use flotilla_shard::ShardId;
use hashbrown::HashMap;

use crate::clients::connection::Client;
use crate::clients::documents::gate::Hold;
use crate::clients::documents::reloads::VersionCheck;
use crate::clients::long_requests::LongRequest;
use crate::clients::pubsub::Subscriptions;
use crate::clients::requests::queue::RequestKind;
use crate::event::{ConnId, Now};
use crate::small_map::SmallMap;

/// A client connection and its scheduling state.
#[derive(Debug)]
pub(crate) struct Caller {
    /// The connection's protocol state.
    pub(crate) client: Client,
    /// A command that must wait for earlier ones.
    pub(crate) parked: Option<&'static Spec>,
    /// The client's open requests, by shard.
    pub(crate) open: OpenByShard,
    /// Whether the client must wait for replies before its next command.
    pub(crate) stalled: bool,
    /// Whether a command was refused because the node leaves the cluster.
    pub(crate) is_refused: bool,
    /// Whether the node has made the driver stop reading from the socket.
    pub(crate) paused: bool,
    /// Whether the client has closed its sending side.
    pub(crate) ended: bool,
    /// Whether unread replies are piling up.
    pub(crate) congested: bool,
    /// Whether a write was applied, or may have been, since the client was last idle.
    pub(crate) has_written: bool,
    /// Whether the client waits for the reply to a change of users, functions or scripts.
    pub(crate) changes_documents: bool,
    /// The client's last wait for the node's lease.
    pub(crate) hold: Option<Hold>,
    /// The client's last read of the documents' version.
    pub(crate) version_check: Option<VersionCheck>,
    /// The state of the client's long request, if any.
    pub(crate) long_request: LongRequest,
    /// The client's number among the blocked clients, while blocked on a key.
    pub(crate) blocked_id: Option<u64>,
    pub(crate) subscriptions: Subscriptions,
}

impl Caller {
    /// A client that has not sent anything yet.
    pub(crate) fn new(client: Client) -> Self {
        Self {
            client,
            parked: None,
            open: OpenByShard::default(),
            stalled: false,
            is_refused: false,
            paused: false,
            ended: false,
            congested: false,
            has_written: false,
            changes_documents: false,
            hold: None,
            version_check: None,
            long_request: LongRequest::default(),
            blocked_id: None,
            subscriptions: Subscriptions::default(),
        }
    }

    /// Buffers received bytes.
    #[inline(always)]
    pub(crate) fn feed(&mut self, bytes: &[u8], now: Now) {
        self.has_written &= self.client.pending() > 0 || self.client.unread() > 0;
        self.client.feed(bytes, now);
    }

    /// Bytes of the client's requests that are not in a request queue yet.
    pub(crate) fn waiting_bytes(&self) -> usize {
        let parked = if self.parked.is_some() { self.client.args().bytes().len() } else { 0 };
        self.client.unread() + parked
    }

    /// Records that a request to `shard` has completed.
    #[inline]
    pub(crate) fn complete(&mut self, shard: ShardId, kind: RequestKind) {
        if let Some(open) = self.open.get_mut(&shard) {
            open.complete(kind);
        }
    }

    /// Frees an idle client's buffers. A client with a parked command is never idle, because the
    /// buffers hold that command's arguments.
    pub(crate) fn release_buffers(&mut self) {
        if self.parked.is_none() && !self.stalled {
            self.client.release_buffers();
            if self.open.values().all(|open| open.reads + open.logged == 0) {
                self.open = OpenByShard::default();
            }
        }
    }

    /// Whether the client may need an output to the driver at the end of the turn.
    pub(crate) fn has_pending_output(&self) -> bool {
        self.client.has_output()
            || self.client.is_closing()
            || self.stalled
            || self.paused
            || self.ended
    }

    /// Whether a reply may unblock the client: a command or undecoded bytes are waiting.
    pub(crate) fn may_resume(&self) -> bool {
        self.stalled || self.parked.is_some() || self.client.unread() > 0
    }

    /// Whether the client has stopped sending and awaits no reply. A partial request is ignored.
    pub(crate) fn should_close(&self) -> bool {
        self.ended && !self.stalled && self.parked.is_none() && self.client.pending() == 0
    }
}

/// A client's open requests, by shard. Most clients use few shards and many are idle; an empty map
/// allocates nothing.
pub(crate) type OpenByShard = SmallMap<ShardId, OpenRequests>;

/// A client's open requests in one shard.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OpenRequests {
    /// Unanswered reads that bypass the log.
    pub(crate) reads: u32,
    /// Uncompleted requests for the log: writes and logged reads.
    pub(crate) logged: u32,
    /// The number of reads among `logged`.
    pub(crate) logged_reads: u32,
    /// The sequence number of the last request for the log.
    pub(crate) last_logged: u64,
}

impl OpenRequests {
    /// Chooses how to execute the next request. If `may_be_logged`, a read behind an open write
    /// goes through the log, so the next write need not wait for the read. An open unlogged read
    /// rules this out, because that read might be served after the logged one.
    #[inline]
    pub(crate) fn kind_of(&self, is_write: bool, may_be_logged: bool) -> RequestKind {
        if is_write {
            RequestKind::Write
        } else if may_be_logged && self.reads == 0 && self.logged > self.logged_reads {
            RequestKind::LoggedRead
        } else {
            RequestKind::Read
        }
    }

    /// Whether a request must wait for the client's earlier reads, so as not to overtake them.
    #[inline]
    pub(crate) fn blocks(&self, kind: RequestKind) -> bool {
        kind == RequestKind::Write && self.reads > 0
    }

    /// Counts a new request.
    #[inline]
    pub(crate) fn begin(&mut self, kind: RequestKind) {
        match kind {
            RequestKind::Read => self.reads += 1,
            RequestKind::Write => self.logged += 1,
            RequestKind::LoggedRead => {
                self.logged += 1;
                self.logged_reads += 1;
            }
        }
    }

    /// Stops counting a request that was answered or abandoned.
    #[inline]
    pub(crate) fn complete(&mut self, kind: RequestKind) {
        match kind {
            RequestKind::Read => self.reads = self.reads.saturating_sub(1),
            RequestKind::Write => self.logged = self.logged.saturating_sub(1),
            RequestKind::LoggedRead => {
                self.logged = self.logged.saturating_sub(1);
                self.logged_reads = self.logged_reads.saturating_sub(1);
            }
        }
    }
}

/// All clients, by connection id. The hash map serves the several lookups of each request;
/// iteration follows the order of the ids.
#[derive(Debug, Default)]
pub(crate) struct Callers {
    map: HashMap<ConnId, Box<Caller>, BuildHasherDefault<NumberHasher>>,
    order: BTreeSet<ConnId>,
}

/// A multiplicative hash, which suffices for sequential ids.
#[derive(Debug, Default)]
struct NumberHasher(u64);

impl Hasher for NumberHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64(u64::from(*byte));
        }
    }

    fn write_u64(&mut self, number: u64) {
        self.0 = (self.0 ^ number).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

impl Callers {
    /// Adds a client.
    pub(crate) fn insert(&mut self, id: ConnId, caller: Box<Caller>) {
        self.order.insert(id);
        self.map.insert(id, caller);
    }

    /// Removes a client.
    pub(crate) fn remove(&mut self, id: ConnId) -> Option<Box<Caller>> {
        self.order.remove(&id);
        self.map.remove(&id)
    }

    /// The client of a connection.
    #[inline]
    pub(crate) fn get(&self, id: ConnId) -> Option<&Caller> {
        self.map.get(&id).map(|caller| &**caller)
    }

    /// The client of a connection, mutably.
    #[inline]
    pub(crate) fn get_mut(&mut self, id: ConnId) -> Option<&mut Caller> {
        self.map.get_mut(&id).map(|caller| &mut **caller)
    }

    /// Visits up to `count` clients with ids below `last`, newest first, and returns the last id
    /// visited. The sweep descends because new connections could keep an ascending one from ending.
    pub(crate) fn visit_descending(
        &mut self,
        last: ConnId,
        count: usize,
        mut visit: impl FnMut(&mut Caller),
    ) -> Option<ConnId> {
        let mut reached = None;
        for id in self.order.range(..last).rev().take(count) {
            reached = Some(*id);
            if let Some(caller) = self.map.get_mut(id) {
                visit(caller);
            }
        }
        reached
    }

    /// All clients, with their connection ids.
    pub(crate) fn iter_with_ids(&self) -> impl Iterator<Item = (ConnId, &Caller)> {
        self.order.iter().filter_map(|id| Some((*id, self.get(*id)?)))
    }

    /// All clients.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Caller> {
        self.order.iter().filter_map(|id| self.get(*id))
    }

    /// The number of clients.
    pub(crate) fn len(&self) -> u64 {
        self.map.len() as u64
    }
}
