//! A client's line in `CLIENT LIST`, `CLIENT INFO` and the ACL log.
//!
//! Tools parse these lines, so the names, the order and the letters of the flags are those of
//! Redis. Fields that have no meaning here are constant (`fd`, `events`), or show the nearest
//! figure: `oll` counts the outstanding replies, and `rbs` and `rbp` both show the capacity of the
//! reply buffers.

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

impl Client {
    /// The client's line, without the newline. The fields of Redis 7.0 come first, in their order.
    /// The node knows no file descriptors.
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
        let mut line = String::new();
        // Writing to a `String` can't fail.
        _ = write!(
            line,
            "id={} addr={} laddr={} fd=-1 name={} age={} idle={} flags={flags} db={} sub={} \
             psub={} ssub={} multi={} qbuf={} qbuf-free={} argv-mem={} multi-mem={} \
             rbs={reply_room} rbp={reply_room} obl={} oll={} omem={} tot-mem={} events=r cmd={} \
             user={} redir={} resp={} lib-name={} lib-ver={} watch={}",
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
            self.unread() + running_bytes,
            self.buffer.capacity() - self.buffer.len(),
            self.args().bytes().len(),
            self.transaction.queued_bytes(),
            self.reply_bytes(),
            self.pending(),
            self.reply_bytes() + self.unsent,
            self.memory(),
            self.last.map_or("NULL", |spec| spec.name),
            shown(session.identity.user().name()),
            self.redirect_id(),
            session.protocol.number(),
            shown(&session.library_name),
            shown(&session.library_version),
            self.watch.keys(),
        );
        line
    }
}
