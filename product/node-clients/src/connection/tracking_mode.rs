//! A client's choices for client-side caching, and the form of its invalidation messages.
//!
//! `local/tracking.rs` parses `CLIENT TRACKING`. The part `tracking` records the keys, and decides
//! when a message leaves. The options and the messages are those of Redis.

use flotilla_kv::Args;
use flotilla_resp::encode;

use super::{Client, Protocol};

/// The channel on which a RESP2 client gets invalidations.
const CHANNEL: &str = "__redis__:invalidate";

/// The keys whose changes a client is told of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TrackedKeys {
    /// The keys that the client reads.
    Read,
    /// The keys that the client reads after `CLIENT CACHING YES`.
    OptIn,
    /// The keys that the client reads, except after `CLIENT CACHING NO`.
    OptOut,
    /// All keys with one of these prefixes.
    Broadcast(Vec<Vec<u8>>),
}

/// The options of `CLIENT TRACKING ON`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TrackingMode {
    pub(crate) keys: TrackedKeys,
    /// The id of the client that gets the messages instead of this client.
    pub(crate) redirect: Option<u64>,
    /// Whether the client's own writes cause no message.
    pub(crate) is_no_loop: bool,
}

/// The state of a client that has turned tracking on.
#[derive(Debug)]
pub(crate) struct Tracker {
    pub(crate) mode: TrackingMode,
    /// Whether `CLIENT CACHING` applies to the current command.
    pub(crate) has_caching_choice: bool,
    /// Whether the last request was a subcommand of `CLIENT`. As in Redis, such a command does not
    /// use up the choice of `CLIENT CACHING`.
    keeps_choice: bool,
    /// Whether a message has found the client of `REDIRECT` gone.
    pub(crate) is_redirect_broken: bool,
    /// The replies before this reply slot may be cached, so an invalidation must not overtake them.
    pub(crate) cached_until: u64,
    /// The reply slot behind the last script whose reply the client may cache.
    pub(crate) scripts_until: u64,
}

impl TrackingMode {
    /// The prefixes of broadcast mode.
    pub(crate) fn prefixes(&self) -> &[Vec<u8>] {
        if let TrackedKeys::Broadcast(prefixes) = &self.keys { prefixes } else { &[] }
    }

    pub(crate) fn is_broadcast(&self) -> bool {
        matches!(self.keys, TrackedKeys::Broadcast(_))
    }
}

impl Tracker {
    /// Ends the choice of `CLIENT CACHING` after one command, or after one transaction. The client
    /// calls this for each decoded request, before that request runs.
    #[cold]
    pub(super) fn on_request(&mut self, args: Args<'_>, is_in_transaction: bool) {
        self.has_caching_choice &= self.keeps_choice || is_in_transaction;
        let is_client = args.name().is_some_and(|name| name.eq_ignore_ascii_case(b"client"));
        self.keeps_choice = is_client && !is_in_transaction;
    }

    /// Whether the client may cache the reply to its current command.
    pub(crate) fn caches_reply(&self) -> bool {
        match self.mode.keys {
            TrackedKeys::Read | TrackedKeys::Broadcast(_) => true,
            TrackedKeys::OptIn => self.has_caching_choice,
            TrackedKeys::OptOut => !self.has_caching_choice,
        }
    }
}

impl Client {
    /// Whether the node must track the keys that the client's current command reads.
    pub(crate) fn tracks_reads(&self) -> bool {
        self.tracker.as_ref().is_some_and(|it| it.caches_reply() && !it.mode.is_broadcast())
    }

    /// Turns tracking on or off. Returns the previous mode.
    pub(crate) fn set_tracking(&mut self, mode: Option<TrackingMode>) -> Option<TrackingMode> {
        let before = self.tracker.take();
        self.tracker = mode.map(|mode| {
            Box::new(Tracker {
                mode,
                has_caching_choice: false,
                keeps_choice: true,
                is_redirect_broken: false,
                // A new mode does not stop the client from caching the replies that are on their
                // way.
                cached_until: before.as_ref().map_or(0, |before| before.cached_until),
                scripts_until: before.as_ref().map_or(0, |before| before.scripts_until),
            })
        });
        before.map(|before| before.mode)
    }

    /// Sends an invalidation with these keys, an encoded array or a null. A RESP2 client gets only
    /// the messages that are redirected to it, and only while it has a subscription.
    pub(crate) fn push_invalidation(&mut self, keys: &[u8], is_redirected: bool) {
        let words: &[&str] = match self.protocol() {
            Protocol::Resp3 => &["invalidate"],
            Protocol::Resp2 if is_redirected && self.is_subscribed => &["message", CHANNEL],
            Protocol::Resp2 => return,
        };
        let mut push = Vec::with_capacity(keys.len() + 64);
        encode::push_header(&mut push, words.len() + 1);
        for word in words {
            encode::bulk(&mut push, word);
        }
        push.extend_from_slice(keys);
        self.push(&push);
    }

    /// Records that the client of `REDIRECT` is gone, and tells a RESP3 client.
    pub(crate) fn note_broken_redirect(&mut self, id: u64) {
        if let Some(tracker) = &mut self.tracker {
            tracker.is_redirect_broken = true;
        }
        if self.protocol() == Protocol::Resp3 {
            let mut push = Vec::new();
            encode::push_header(&mut push, 2);
            encode::bulk(&mut push, "tracking-redir-broken");
            encode::integer(&mut push, id as i64);
            self.push(&push);
        }
    }

    /// The slots of the replies that are outstanding, or wait behind such a reply.
    pub(crate) fn open_reply_slots(&self) -> std::ops::Range<u64> {
        self.replies.open_reply_slots()
    }

    /// The reply of `CLIENT GETREDIR`: -1 without tracking, 0 without a redirection.
    pub(crate) fn redirect_id(&self) -> i64 {
        let Some(tracker) = &self.tracker else { return -1 };
        tracker.mode.redirect.map_or(0, |conn| self.id_base + conn) as i64
    }
}
