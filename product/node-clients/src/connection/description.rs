//! A client's line in `CLIENT LIST`, `CLIENT INFO` and the ACL log.
//!
//! Tools parse these lines, so the names, the order and the letters of the flags are those of
//! Redis. Fields that have no meaning here are constant (`fd`, `events`, `io-thread`), or show
//! the nearest figure: `oll` counts the outstanding replies, and `rbs` and `rbp` both show the
//! capacity of the reply buffers.

use std::fmt::Write;

use flotilla_node_base::event::Now;
use flotilla_resp::encode_command;

use super::Client;

/// A client's state in a listing of clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Listed {
    /// The client has asked for the listing.
    Asking,
    /// The client is blocked on a key.
    Blocked,
    Other,
}

/// The totals of a connection.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// The commands that have begun, without those in transactions and scripts.
    pub(super) commands: u64,
    /// The commands in transactions and scripts.
    pub(crate) inner_commands: u64,
    /// The reads from the socket.
    pub(super) reads: u64,
    pub(super) sent_bytes: u64,
}

impl Client {
    /// The client's line, without the newline, with the fields of Redis 8.8 in their order. The
    /// node knows no file descriptors.
    pub(crate) fn description(&self, listed: Listed, now: Now) -> String {
        let session = &self.session;
        let shown = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let seconds = |micros: u64| micros / 1_000_000;
        let mut flags = String::new();
        for (flag, set) in [
            ('O', self.is_monitor),
            ('S', self.is_replica),
            ('P', self.is_subscribed),
            ('x', self.transaction.is_open()),
            ('b', listed == Listed::Blocked),
            ('t', self.tracker.is_some()),
            ('R', self.tracker.as_ref().is_some_and(|it| it.is_redirect_broken)),
            ('B', self.tracker.as_ref().is_some_and(|it| it.mode.is_broadcast())),
            ('r', session.read_only),
            ('e', session.no_evict),
            ('T', session.no_touch),
        ] {
            if set {
                flags.push(flag);
            }
        }
        if flags.is_empty() {
            flags.push('N');
        }
        let [channels, patterns, shard_channels] = self.subscription_counts;
        // As in Redis, the request that is being answered still counts as buffered.
        let mut request = Vec::new();
        if listed == Listed::Asking {
            encode_command(&self.args().iter().collect::<Vec<_>>(), &mut request);
        }
        let running_bytes = request.len();
        let reply_room = self.replies.capacity();
        let Counters { commands, inner_commands, reads, sent_bytes } = self.counters;
        // As in Redis, a command counts once it has ended.
        let ended = commands.saturating_sub((listed != Listed::Other).into()) + inner_commands;
        let output_bytes = self.reply_bytes() + self.unsent;
        let mut line = String::new();
        // Writing to a `String` can't fail.
        _ = write!(
            line,
            "id={} addr={} laddr={} fd=-1 name={} age={} idle={} flags={flags} db={} sub={} \
             psub={} ssub={} multi={} watch={} qbuf={} qbuf-free={} argv-mem={} multi-mem={} \
             rbs={reply_room} rbp={reply_room} obl={} oll={} omem={output_bytes} omem-shared=0 \
             omem-unshared={output_bytes} tot-mem={} events=r cmd={} user={} redir={} resp={} \
             lib-name={} lib-ver={} io-thread=0 tot-net-in={} tot-net-out={sent_bytes} \
             tot-cmds={ended} read-events={reads} avg-pipeline-len-sum={commands} \
             avg-pipeline-len-cnt={reads}",
            self.public_id(),
            self.connected.remote,
            self.connected.local,
            shown(&session.name),
            seconds(now.time.since(self.since)),
            seconds(now.time.since(self.last_input_at)),
            session.database,
            channels,
            patterns,
            shard_channels,
            self.queued().map_or(-1, |queued| queued.len() as i64),
            self.watch.keys(),
            self.unread() + running_bytes,
            self.buffer.capacity() - self.buffer.len(),
            self.args().bytes().len(),
            self.transaction.queued_bytes(),
            self.reply_bytes(),
            self.pending(),
            self.memory(),
            self.last.map_or("NULL", |spec| spec.name),
            shown(session.identity.user().name()),
            self.redirect_id(),
            session.protocol.number(),
            shown(&session.library_name),
            shown(&session.library_version),
            self.received_bytes,
        );
        line
    }
}
