//! Bounds the bytes that wait in the driver's send buffers.
//!
//! The driver reports each connection's unsent bytes ([`Connections::on_unsent`]). While there are
//! any, each turn begins with [`Connections::check_output_buffers`], and the caller closes the
//! connections that this returns. `output.rs` checks a client's hard limit, as it emits the bytes.
//!
//! A client is closed beyond the limit of its class, as in Redis. If the buffers of all clients
//! together take more than a share of the memory limit, the largest ones go first: a full memory
//! would stop the writes of the whole cluster.
//!
//! On a link, only published messages have no flow control of their own. So publishers wait while a
//! link is congested. The link is closed if its peer has stopped, or if messages that can't wait,
//! such as keyspace events, pile up.
//!
//! Invariant: `total` is the sum over `clients`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_io::transport::peers::SILENT_MICROS;
use flotilla_raft::Time;

use super::{Caller, Closing, Connections};
use crate::settings::Settings;

/// Beyond `maxmemory-clients`, a client that only has replies unread is closed after this long
/// without progress, microseconds. Back pressure bounds the buffer of such a client while the
/// client reads.
const STUCK_MICROS: u64 = 1_000_000;
/// The same beyond the readers' share of the memory budget. Long replies are postponed meanwhile,
/// so the node can wait longer.
pub const BUDGET_STUCK_MICROS: u64 = 5_000_000;
/// The interval between checks of the limits that depend on time, microseconds.
const CHECK_MICROS: u64 = 50_000;
/// A link with more unsent bytes than this is congested.
const LINK_CONGESTED_BYTES: usize = 4 << 20;
/// The most bytes of messages for a link that stays congested.
const LINK_MESSAGE_BYTES_MAX: usize = 32 << 20;

const OVER_SOFT_LIMIT: Closing = Closing::Abort("see the soft limit of client-output-buffer-limit");
const OVER_TOTAL_LIMIT: Closing =
    Closing::Abort("all clients' unread bytes exceed maxmemory-clients, or the free memory");

/// The connections whose sockets have not taken all bytes.
#[derive(Debug, Default)]
pub struct OutputBuffers {
    clients: BTreeMap<ConnId, Unsent>,
    /// The sum over `clients`, bytes.
    pub total: usize,
    /// The replies to reads in this turn, which the driver does not have yet, bytes.
    pub(super) unflushed: usize,
    /// The replies that jobs convert to RESP2, bytes.
    pub(super) converting: usize,
    /// The congested links.
    links: BTreeMap<ConnId, Unsent>,
    /// Whether a buffer has grown since the last check.
    pub(super) has_grown: bool,
    /// The time of the last check of the soft limits.
    checked_at: Time,
}

/// The unsent bytes of one connection.
#[derive(Clone, Copy, Debug)]
struct Unsent {
    /// For a client, all unsent bytes; for a link, the messages since the congestion began.
    bytes: usize,
    /// When the socket last took bytes.
    progress_at: Time,
    /// Since when a client exceeds its soft limit.
    over_since: Option<Time>,
}

impl OutputBuffers {
    /// The bytes on their way to clients.
    pub(super) fn bytes(&self) -> usize {
        self.total + self.unflushed + self.converting
    }

    /// The bytes on their way to clients, without the clients that have more than `most` unsent.
    pub(super) fn bytes_up_to(&self, most: usize) -> usize {
        self.bytes()
            - self.clients.values().map(|it| it.bytes).filter(|it| *it > most).sum::<usize>()
    }

    /// Forgets a connection that has closed.
    pub(super) fn remove(&mut self, conn: ConnId) {
        self.total -= self.clients.remove(&conn).map_or(0, |backlog| backlog.bytes);
    }
}

/// The connections whose buffers are beyond their limits.
#[derive(Debug, Default)]
pub(crate) struct Excess {
    pub(crate) clients: Vec<(ConnId, Closing)>,
    pub(crate) links: Vec<ConnId>,
}

impl Caller {
    /// Whether this many unsent bytes are beyond the hard limit of the client's class. A limit of 0
    /// is none. A Redis replica counts as a normal client here: its transfer stops at a full send
    /// buffer, and applies the replicas' limit itself.
    pub(super) fn exceeds_hard_limit(&self, settings: &Settings, bytes: usize) -> bool {
        let limit = settings.output_limit(self.subscriptions.has_any()).hard_bytes;
        limit > 0 && bytes as u64 >= limit
    }
}

impl Connections {
    /// Whether any connection has unsent bytes.
    #[inline]
    pub fn has_backlog(&self) -> bool {
        !self.output_buffers.clients.is_empty() || !self.output_buffers.links.is_empty()
    }

    /// Counts the reply to a read until the driver has it.
    pub fn note_reply(&mut self, bytes: usize) {
        self.output_buffers.unflushed += bytes;
    }

    /// Whether publishers must wait for a congested link.
    pub(crate) fn has_congested_link(&self) -> bool {
        !self.output_buffers.links.is_empty()
    }

    /// Counts a published message for a link.
    pub(crate) fn note_message(&mut self, link: ConnId, bytes: usize) {
        if let Some(backlog) = self.output_buffers.links.get_mut(&link) {
            backlog.bytes += bytes;
            self.output_buffers.has_grown = true;
        }
    }

    /// Records the driver's report of a connection's unsent bytes. `has_progressed` says that the
    /// socket has taken some bytes.
    pub fn on_unsent(
        &mut self,
        io: &Io,
        conn: ConnId,
        bytes: usize,
        has_progressed: bool,
        now: Time,
    ) {
        let new = Unsent { bytes: 0, progress_at: now, over_since: None };
        let backlog = if let Some(caller) = self.callers.get_mut(&conn) {
            caller.client.set_unsent(bytes);
            if caller.client.replies.backlog.is_some() {
                self.continue_backlog(conn);
            }
            let buffers = &mut self.output_buffers;
            if bytes == 0 {
                return buffers.remove(conn);
            }
            let backlog = buffers.clients.entry(conn).or_insert(new);
            buffers.has_grown |= bytes > backlog.bytes;
            buffers.total = buffers.total + bytes - std::mem::replace(&mut backlog.bytes, bytes);
            backlog
        } else if bytes > LINK_CONGESTED_BYTES
            && io.peers.map.values().any(|it| it.link == Some(conn))
        {
            self.output_buffers.links.entry(conn).or_insert(new)
        } else {
            // The congestion is over, so the publishers may go on.
            if self.output_buffers.links.remove(&conn).is_some() {
                self.release_throttled();
            }
            return;
        };
        if has_progressed {
            backlog.progress_at = now;
        }
    }

    /// Returns the connections to close. `max_memory` is the node's memory limit, bytes.
    pub(crate) fn check_output_buffers(
        &mut self,
        facts: &Facts,
        io: &Io,
        settings: &Settings,
        max_memory: u64,
        now: Time,
    ) -> Excess {
        let buffers = &mut self.output_buffers;
        let mut excess = Excess::default();
        let is_due = now.since(buffers.checked_at) >= CHECK_MICROS;
        if !std::mem::take(&mut buffers.has_grown) && !is_due {
            return excess;
        }
        if is_due {
            buffers.checked_at = now;
            excess.clients = self.take_over_soft_limit(settings, now);
        }
        if let Some(limit) = settings.clients_memory(max_memory) {
            excess.clients.extend(self.take_over_total_limit(limit, STUCK_MICROS, now));
        }
        // Buffers that fill the share exactly leave no room for a long reply, so that counts as an
        // excess too.
        let limit = facts.budget.readers_share() - 1;
        excess.clients.extend(self.take_over_total_limit(limit, BUDGET_STUCK_MICROS, now));
        excess
            .clients
            .extend(self.longest_backlogs(limit).iter().map(|it| (*it, OVER_TOTAL_LIMIT)));
        excess.links = self.take_stalled_links(io, now);
        excess
    }

    /// Forgets and returns the clients that have exceeded their soft limit for too long.
    fn take_over_soft_limit(&mut self, settings: &Settings, now: Time) -> Vec<(ConnId, Closing)> {
        let mut late = Vec::new();
        for (conn, backlog) in &mut self.output_buffers.clients {
            let Some(caller) = self.callers.get(conn) else { continue };
            let limit = settings.output_limit(caller.subscriptions.has_any());
            let bytes = backlog.bytes + caller.client.replies.backlog_bytes();
            if limit.soft_bytes == 0 || (bytes as u64) < limit.soft_bytes {
                backlog.over_since = None;
            } else if now.since(*backlog.over_since.get_or_insert(now))
                > limit.soft_seconds.saturating_mul(1_000_000)
            {
                late.push((*conn, OVER_SOFT_LIMIT));
            }
        }
        for (conn, _) in &late {
            self.output_buffers.remove(*conn);
        }
        late
    }

    /// Forgets and returns clients, the largest buffer first, until all buffers fit into `limit`
    /// bytes. Spares a client that only has replies unread, and has read some within
    /// `stuck_micros`. A `limit` of 0 is none.
    fn take_over_total_limit(
        &mut self,
        limit: u64,
        stuck_micros: u64,
        now: Time,
    ) -> Vec<(ConnId, Closing)> {
        let fits = |buffers: &OutputBuffers| limit == 0 || buffers.total as u64 <= limit;
        let mut largest = Vec::new();
        if fits(&self.output_buffers) {
            return largest;
        }
        // No back pressure slows the output for a subscriber, a monitor or a Redis replica.
        let may_grow = |(conn, backlog): &(&ConnId, &Unsent)| {
            now.since(backlog.progress_at) >= stuck_micros
                || self.callers.get(*conn).is_some_and(|it| it.client.is_listening())
        };
        let behind = self.output_buffers.clients.iter().filter(may_grow);
        let mut behind: Vec<_> = behind.map(|(conn, it)| (Reverse(it.bytes), *conn)).collect();
        behind.sort_unstable();
        for (_, conn) in behind {
            if !fits(&self.output_buffers) {
                self.output_buffers.remove(conn);
                largest.push((conn, OVER_TOTAL_LIMIT));
            }
        }
        largest
    }

    /// Forgets and returns the links whose peers have stopped, or whose messages pile up.
    fn take_stalled_links(&mut self, io: &Io, now: Time) -> Vec<ConnId> {
        let mut stalled = Vec::new();
        for (conn, backlog) in self.output_buffers.links.clone() {
            if let Some(peer) = io.peers.map.values().find(|peer| peer.link == Some(conn)) {
                // A peer that still sends is alive. The grace period covers a peer that is busy
                // with a long value.
                let idle = now.since(backlog.progress_at.max(peer.heard_at));
                if idle < SILENT_MICROS + io.grace_period.micros(now)
                    && backlog.bytes <= LINK_MESSAGE_BYTES_MAX
                {
                    continue;
                }
                stalled.push(conn);
            }
            // The link has closed, or is about to. Publishers must not wait for such a link.
            self.output_buffers.links.remove(&conn);
            self.release_throttled();
        }
        stalled
    }
}
