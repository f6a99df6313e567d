//! Pub/sub: delivers each message to the subscribers on all nodes.
//!
//! A node broadcasts each message to all connected peers, and each peer delivers it to its own
//! subscribers. While the links stay up, a client misses no message published on any node after the
//! reply to its `SUBSCRIBE`. One client's messages arrive in order and at most once. As in Redis,
//! nothing is stored for absent clients.
//!
//! Nodes also exchange their subscriber counts, for the replies to `PUBLISH` and `PUBSUB`. A node
//! requests the counts on each new link and repeats the request until it is answered, because a
//! newly founded peer ignores nodes that it does not yet know as members.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_kv::execute::Glob;
use flotilla_kv::scripts::Message;
use flotilla_kv::{Args, KeyEvent};
use flotilla_raft::Time;
use flotilla_resp::encode;
use flotilla_shard::NodeId;

use crate::clients::Clients;
use crate::context::Context;
use crate::event::ConnId;
use crate::small_map::SmallMap;
use crate::transport::codec::{
    ChannelItem, ChannelItems, ChannelUpdate, LinkError, PacketKind, Topic, put_channel,
};

/// The most subscriptions per client.
const SUBSCRIPTIONS_MAX: usize = 1 << 20;
const TOO_MANY: &[u8] = b"ERR a client can subscribe to at most 1048576 channels and patterns";

/// A channel or a pattern.
type Name = (Topic, Vec<u8>);

/// A message: kind of channel, channel, payload.
pub(crate) type Publication = (Topic, Vec<u8>, Vec<u8>);

/// A client's subscriptions.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    names: BTreeSet<Name>,
    /// The number of channels, patterns and shard channels.
    counts: [usize; 3],
}

impl Subscriptions {
    fn insert(&mut self, name: &Name) -> bool {
        let is_new = self.names.insert(name.clone());
        self.counts[index_of(name.0)] += usize::from(is_new);
        is_new
    }

    fn remove(&mut self, name: &Name) -> bool {
        let was_there = self.names.remove(name);
        self.counts[index_of(name.0)] -= usize::from(was_there);
        was_there
    }

    /// Whether the client has any subscription.
    pub(crate) fn has_any(&self) -> bool {
        !self.names.is_empty()
    }

    /// All subscribed names.
    pub(crate) fn names(&self) -> impl Iterator<Item = &Name> {
        self.names.iter()
    }

    /// The subscription count for a reply about `topic`: shard channels are counted separately.
    fn count(&self, topic: Topic) -> usize {
        let [channels, patterns, shard_channels] = self.counts;
        if topic == Topic::ShardChannel { shard_channels } else { channels + patterns }
    }
}

/// A topic's index in the arrays of counts.
fn index_of(topic: Topic) -> usize {
    match topic {
        Topic::Channel => 0,
        Topic::Pattern => 1,
        Topic::ShardChannel => 2,
    }
}

/// The subscriptions of another node's clients.
#[derive(Debug, Default)]
struct PeerSubscriptions {
    /// The subscriber count of each channel and pattern.
    names: BTreeMap<Name, u64>,
    /// Whether that node has sent all its counts on the current link.
    has_counts: bool,
    /// When this node last requested the counts.
    requested_at: Option<Time>,
}

/// All subscriptions, local and remote.
#[derive(Debug, Default)]
pub(crate) struct Channels {
    local: BTreeMap<Name, BTreeSet<ConnId>>,
    /// The local patterns, compiled.
    patterns: BTreeMap<Vec<u8>, Option<Glob>>,
    remote: SmallMap<NodeId, PeerSubscriptions>,
    /// The names whose changed counts have not been sent to peers yet.
    changed: BTreeSet<Name>,
    /// Whether any subscription is for keyspace notifications.
    want_key_events: bool,
    /// The messages received from peers in this turn.
    arrived: Vec<Publication>,
}

impl Channels {
    /// The number of subscribers to `name` on all nodes.
    fn count(&self, name: &Name) -> u64 {
        let local = self.local.get(name).map_or(0, |conns| conns.len() as u64);
        local + self.remote.values().filter_map(|node| node.names.get(name)).sum::<u64>()
    }

    /// The names of one kind that have a subscriber on any node.
    fn names(&self, topic: Topic) -> BTreeSet<&[u8]> {
        let remote = self.remote.values().flat_map(|node| node.names.keys());
        let all = self.local.keys().chain(remote);
        all.filter(|(of, _)| *of == topic).map(|(_, name)| name.as_slice()).collect()
    }

    /// The number of receivers of a message, on all nodes.
    pub(crate) fn receiver_count(&self, topic: Topic, name: &[u8]) -> u64 {
        let exact = self.count(&(topic, name.to_vec()));
        if topic != Topic::Channel {
            return exact;
        }
        let matches = |pattern: &&[u8]| matches(pattern, name);
        let patterns = self.names(Topic::Pattern).into_iter().filter(matches);
        exact + patterns.map(|it| self.count(&(Topic::Pattern, it.to_vec()))).sum::<u64>()
    }

    /// The known subscriptions with their subscriber counts. A name may occur once for each node.
    pub(crate) fn subscriptions(&self) -> impl Iterator<Item = (Topic, &[u8], u64)> {
        let local = self.local.iter().map(|(name, conns)| (name, conns.len() as u64));
        let remote = self.remote.values().flat_map(|node| &node.names);
        let all = local.chain(remote.map(|(name, count)| (name, *count)));
        all.map(|((topic, name), count)| (*topic, name.as_slice(), count))
    }

    /// Whether a client on any node subscribes to keyspace notifications.
    pub(crate) fn want_key_events(&self) -> bool {
        self.want_key_events
    }

    /// Recomputes `want_key_events`.
    fn update_want_key_events(&mut self) {
        let of_others = self.remote.values();
        self.want_key_events = has_key_events(&self.local)
            || of_others.into_iter().any(|it| has_key_events(&it.names));
    }

    /// The number of channels, patterns and shard channels with a local subscriber.
    pub(crate) fn local_counts(&self) -> [usize; 3] {
        let mut counts = [0; 3];
        self.local.keys().for_each(|(topic, _)| counts[index_of(*topic)] += 1);
        counts
    }

    fn add(&mut self, name: &Name, conn: ConnId) {
        if name.0 == Topic::Pattern && !self.patterns.contains_key(&name.1) {
            self.patterns.insert(name.1.clone(), Glob::new(&name.1, usize::MAX));
        }
        self.local.entry(name.clone()).or_default().insert(conn);
        self.changed.insert(name.clone());
    }

    fn remove(&mut self, name: &Name, conn: ConnId) {
        let Some(conns) = self.local.get_mut(name) else { return };
        conns.remove(&conn);
        if conns.is_empty() {
            self.local.remove(name);
            if name.0 == Topic::Pattern {
                self.patterns.remove(&name.1);
            }
        }
        self.changed.insert(name.clone());
    }
}

/// The prefix of the keyspace notification channels.
const KEY_EVENTS: &[u8] = b"__key";

/// Whether any channel or pattern in `names` begins with that prefix, or any pattern with at least
/// its underscores and a wildcard. A pattern such as `*` does not count: Redis sends no
/// notifications by default, so such a subscriber expects none.
fn has_key_events<V>(names: &BTreeMap<Name, V>) -> bool {
    let has = |topic: Topic, prefix: &[u8]| {
        let mut from = names.range((topic, prefix.to_vec())..).map(|(name, _)| name);
        from.next().is_some_and(|(of, name)| *of == topic && name.starts_with(prefix))
    };
    let has_wildcard_at = |at: usize| {
        b"*?[".iter().any(|sign| has(Topic::Pattern, &[&KEY_EVENTS[..at], &[*sign]].concat()))
    };
    has(Topic::Channel, KEY_EVENTS)
        || has(Topic::Pattern, KEY_EVENTS)
        || (has(Topic::Pattern, b"__") && (2..KEY_EVENTS.len()).any(has_wildcard_at))
}

/// The key that a message is about, if the channel is one of keyspace notifications.
fn key_of_event<'a>(channel: &'a [u8], message: &'a [u8]) -> Option<&'a [u8]> {
    if channel.starts_with(b"__keyevent@") {
        return Some(message);
    }
    channel.strip_prefix(b"__keyspace@")?.splitn(2, |byte| *byte == b':').nth(1)
}

/// Sends an item to all connected peers, if the feature level supports pub/sub.
fn send_to_peers(cx: &mut Context, item: ChannelItem<'_>) {
    let nodes = if cx.level > 0 { cx.linked_nodes() } else { Vec::new() };
    for node in nodes {
        if let Some(outbox) = cx.peers.outbox(node) {
            outbox.add(PacketKind::Channels, |out| put_channel(out, item));
        }
    }
}

fn matches(pattern: &[u8], name: &[u8]) -> bool {
    Glob::new(pattern, usize::MAX).is_some_and(|glob| glob.matches(name))
}

/// A topic's command prefix and message type.
fn names_of(topic: Topic) -> (&'static str, &'static [u8]) {
    match topic {
        Topic::Channel => ("", b"message"),
        Topic::Pattern => ("p", b"pmessage"),
        Topic::ShardChannel => ("s", b"smessage"),
    }
}

impl Clients {
    /// Answers a pub/sub command. Returns `None` for any other command.
    pub(crate) fn answer_pubsub(
        &mut self,
        cx: &mut Context,
        conn: ConnId,
        verb: &'static str,
        out: &mut Vec<u8>,
    ) -> Option<()> {
        let args = self.callers.get(conn)?.client.args();
        let words: Vec<Vec<u8>> = args.iter().skip(1).map(<[u8]>::to_vec).collect();
        match verb {
            "publish" => self.publish(cx, Topic::Channel, &words, out),
            "spublish" => self.publish(cx, Topic::ShardChannel, &words, out),
            "subscribe" => self.subscribe(conn, Topic::Channel, words, out),
            "psubscribe" => self.subscribe(conn, Topic::Pattern, words, out),
            "ssubscribe" => self.subscribe(conn, Topic::ShardChannel, words, out),
            "unsubscribe" => self.unsubscribe(conn, Topic::Channel, words, out),
            "punsubscribe" => self.unsubscribe(conn, Topic::Pattern, words, out),
            "sunsubscribe" => self.unsubscribe(conn, Topic::ShardChannel, words, out),
            _ => self.answer_introspection(verb, args, out)?,
        }
        Some(())
    }

    fn publish(&mut self, cx: &mut Context, topic: Topic, words: &[Vec<u8>], out: &mut Vec<u8>) {
        let [name, message] = words else { unreachable!("the command table fixes the arity") };
        encode::integer(out, self.channels.receiver_count(topic, name) as i64);
        self.broadcast(cx, topic, name, message);
    }

    /// Publishes a message to the subscribers on all nodes.
    pub(crate) fn broadcast(
        &mut self,
        cx: &mut Context,
        topic: Topic,
        name: &[u8],
        message: &[u8],
    ) {
        self.deliver_message(topic, name, message);
        send_to_peers(cx, (topic, name, ChannelUpdate::Message(message)));
    }

    /// Queues a message to publish when the client's transaction commits. Returns the reply.
    pub(crate) fn publish_later(&mut self, conn: ConnId, args: Args<'_>) -> Vec<u8> {
        let is_sharded = args.name().is_some_and(|name| name.eq_ignore_ascii_case(b"spublish"));
        let topic = if is_sharded { Topic::ShardChannel } else { Topic::Channel };
        let [name, message] = [1, 2].map(|at| args.get(at).unwrap_or_default().to_vec());
        let mut reply = Vec::new();
        encode::integer(&mut reply, self.channels.receiver_count(topic, &name) as i64);
        if let Some(caller) = self.callers.get_mut(conn) {
            caller.pending_publishes.push((topic, name, message));
        }
        reply
    }

    /// Publishes a finished transaction's messages if it committed, and drops them otherwise.
    pub(crate) fn publish_after_transaction(&mut self, cx: &mut Context, conn: ConnId) {
        let Some(caller) = self.callers.get_mut(conn) else { return };
        if caller.pending_publishes.is_empty() {
            return;
        }
        match caller.client.has_committed() {
            Some(true) => self.publish_queued(cx, conn),
            Some(false) => caller.pending_publishes.clear(),
            None => {}
        }
    }

    /// Publishes the messages that a transaction has queued.
    pub(crate) fn publish_queued(&mut self, cx: &mut Context, conn: ConnId) {
        let pending_publishes =
            self.callers.get_mut(conn).map(|caller| std::mem::take(&mut caller.pending_publishes));
        self.broadcast_all(cx, pending_publishes.unwrap_or_default());
    }

    pub(crate) fn broadcast_all(&mut self, cx: &mut Context, to_publish: Vec<Publication>) {
        for (topic, name, message) in to_publish {
            self.broadcast(cx, topic, &name, &message);
        }
    }

    /// Publishes the messages of a script.
    pub(crate) fn publish_all(&mut self, cx: &mut Context, to_publish: Vec<Message>) {
        for Message { is_sharded, channel, message } in to_publish {
            let topic = if is_sharded { Topic::ShardChannel } else { Topic::Channel };
            self.broadcast(cx, topic, &channel, &message);
        }
    }

    /// Delivers a message to the local subscribers; a keyspace notification only to those whose
    /// user has a right to the key.
    fn deliver_message(&mut self, topic: Topic, name: &[u8], message: &[u8]) {
        let exact = (topic, name.to_vec());
        let mut pushes: Vec<(Vec<ConnId>, Vec<u8>)> = Vec::new();
        let mut tell = |conns: &BTreeSet<ConnId>, topic, pattern: Option<&[u8]>| {
            let mut push = Vec::with_capacity(name.len() + message.len() + 64);
            encode::push_header(&mut push, 3 + usize::from(pattern.is_some()));
            encode::bulk(&mut push, names_of(topic).1);
            let words = pattern.into_iter().chain([name, message]);
            words.for_each(|word| encode::bulk(&mut push, word));
            pushes.push((conns.iter().copied().collect(), push));
        };
        if let Some(conns) = self.channels.local.get(&exact) {
            tell(conns, topic, None);
        }
        let patterns = self.channels.patterns.iter().filter(|_| topic == Topic::Channel);
        for (pattern, _) in
            patterns.filter(|(_, it)| it.as_ref().is_some_and(|it| it.matches(name)))
        {
            if let Some(conns) = self.channels.local.get(&(Topic::Pattern, pattern.clone())) {
                tell(conns, Topic::Pattern, Some(pattern));
            }
        }
        let key = key_of_event(name, message).filter(|_| topic == Topic::Channel);
        for (conns, push) in pushes {
            for conn in conns {
                if let Some(caller) = self.callers.get_mut(conn)
                    && key.is_none_or(|key| caller.client.user().may_know_of(key))
                {
                    caller.client.push(&push);
                    self.answered.insert(conn);
                }
            }
        }
    }

    fn subscribe(&mut self, conn: ConnId, topic: Topic, names: Vec<Vec<u8>>, out: &mut Vec<u8>) {
        for name in names {
            let Some(caller) = self.callers.get_mut(conn) else { return };
            if caller.subscriptions.names.len() >= SUBSCRIPTIONS_MAX {
                return encode::error(out, TOO_MANY);
            }
            let name = (topic, name);
            if caller.subscriptions.insert(&name) {
                self.channels.add(&name, conn);
            }
            self.confirm(conn, topic, "subscribe", Some(&name.1), out);
        }
    }

    fn unsubscribe(&mut self, conn: ConnId, topic: Topic, names: Vec<Vec<u8>>, out: &mut Vec<u8>) {
        let Some(caller) = self.callers.get(conn) else { return };
        let all = caller.subscriptions.names.iter().filter(|(of, _)| *of == topic);
        let names = if names.is_empty() { all.map(|it| it.1.clone()).collect() } else { names };
        if names.is_empty() {
            self.confirm(conn, topic, "unsubscribe", None, out);
        }
        for name in names {
            let name = (topic, name);
            if self.callers.get_mut(conn).is_some_and(|caller| caller.subscriptions.remove(&name)) {
                self.channels.remove(&name, conn);
            }
            self.confirm(conn, topic, "unsubscribe", Some(&name.1), out);
        }
    }

    /// Encodes the confirmation of a subscribe or unsubscribe, with the new subscription count.
    fn confirm(
        &mut self,
        conn: ConnId,
        topic: Topic,
        verb: &str,
        name: Option<&[u8]>,
        out: &mut Vec<u8>,
    ) {
        let Some(caller) = self.callers.get_mut(conn) else { return };
        let count = caller.subscriptions.count(topic);
        caller.client.set_subscription_counts(caller.subscriptions.counts);
        encode::push_header(out, 3);
        encode::bulk(out, format!("{}{verb}", names_of(topic).0));
        match name {
            Some(name) => encode::bulk(out, name),
            None => encode::null(out),
        }
        encode::integer(out, count as i64);
    }

    /// Removes a client's subscriptions from the node's tables.
    pub(crate) fn remove_subscriptions(&mut self, conn: ConnId, subscriptions: &Subscriptions) {
        subscriptions.names.iter().for_each(|name| self.channels.remove(name, conn));
    }

    /// Cancels all subscriptions of a client after `RESET`.
    pub(crate) fn unsubscribe_all(&mut self, conn: ConnId) {
        if let Some(caller) = self.callers.get_mut(conn) {
            caller.client.set_subscription_counts([0; 3]);
            let subscriptions = std::mem::take(&mut caller.subscriptions);
            self.remove_subscriptions(conn, &subscriptions);
        }
    }

    /// Answers `PUBSUB`.
    fn answer_introspection(&self, verb: &str, args: Args<'_>, out: &mut Vec<u8>) -> Option<()> {
        let topic = if verb.contains("shard") { Topic::ShardChannel } else { Topic::Channel };
        match verb.strip_prefix("pubsub|")? {
            "channels" | "shardchannels" => {
                let is_wanted = |name: &&[u8]| args.get(2).is_none_or(|it| matches(it, name));
                let names = self.channels.names(topic).into_iter().filter(is_wanted);
                let names: Vec<&[u8]> = names.collect();
                encode::array_header(out, names.len());
                for name in names {
                    encode::bulk(out, name);
                }
            }
            "numsub" | "shardnumsub" => {
                encode::array_header(out, 2 * (args.len() - 2));
                for name in args.iter().skip(2) {
                    encode::bulk(out, name);
                    encode::integer(out, self.channels.count(&(topic, name.to_vec())) as i64);
                }
            }
            "numpat" => encode::integer(out, self.channels.names(Topic::Pattern).len() as i64),
            _ => return None,
        }
        Some(())
    }

    /// Handles a peer's packet of messages and subscriber counts.
    pub(crate) fn on_channels(
        &mut self,
        cx: &mut Context,
        node: NodeId,
        body: &[u8],
    ) -> Result<(), LinkError> {
        let mut counts_changed = false;
        for item in ChannelItems::new(body) {
            let (topic, name, news) = item?;
            counts_changed |= !matches!(news, ChannelUpdate::Message(_));
            let remote = self.channels.remote.get_or_insert(node, PeerSubscriptions::default);
            match news {
                ChannelUpdate::Message(message) => {
                    self.channels.arrived.push((topic, name.to_vec(), message.to_vec()));
                }
                ChannelUpdate::Subscribers(0) => {
                    remote.names.remove(&(topic, name.to_vec()));
                }
                ChannelUpdate::Subscribers(count) => {
                    remote.names.insert((topic, name.to_vec()), count);
                }
                ChannelUpdate::Reset => {
                    remote.names.clear();
                    remote.has_counts = true;
                }
                ChannelUpdate::RequestCounts => self.send_all_counts(cx, node),
            }
        }
        if counts_changed {
            self.channels.update_want_key_events();
        }
        Ok(())
    }

    /// Publishes keyspace notifications: the event on the key's channel, and the key on the event's
    /// channel.
    pub(crate) fn publish_key_events(&mut self, cx: &mut Context) {
        for KeyEvent { database, key, event } in std::mem::take(&mut cx.notifications.key_events) {
            let of_key = [format!("__keyspace@{database}__:").as_bytes(), &key].concat();
            self.broadcast(cx, Topic::Channel, &of_key, event.as_bytes());
            let of_event = format!("__keyevent@{database}__:{event}");
            self.broadcast(cx, Topic::Channel, of_event.as_bytes(), &key);
        }
    }

    /// Delivers this turn's messages from peers. Local requests run first, because a client may
    /// subscribe and have another client publish without waiting for the confirmation.
    pub(crate) fn deliver_peer_messages(&mut self) {
        for (topic, name, message) in std::mem::take(&mut self.channels.arrived) {
            self.deliver_message(topic, &name, &message);
        }
    }

    /// Drops the subscriber counts of a node whose link has closed.
    pub(crate) fn forget_subscribers(&mut self, node: NodeId) {
        self.channels.remote.remove(&node);
        self.channels.update_want_key_events();
    }

    /// Requests a node's subscriber counts until they arrive, at most once per election timeout.
    pub(crate) fn request_subscriber_counts(&mut self, cx: &mut Context, node: NodeId, now: Time) {
        let remote = self.channels.remote.get_or_insert(node, PeerSubscriptions::default);
        let pause = cx.options.election_timeout_ms * 1_000;
        if cx.level == 0
            || remote.has_counts
            || remote.requested_at.is_some_and(|at| now.since(at) < pause)
        {
            return;
        }
        remote.requested_at = Some(now);
        if let Some(outbox) = cx.peers.outbox(node) {
            let item = (Topic::Channel, &b""[..], ChannelUpdate::RequestCounts);
            outbox.add(PacketKind::Channels, |out| put_channel(out, item));
        }
    }

    fn send_all_counts(&self, cx: &mut Context, node: NodeId) {
        let Some(outbox) = cx.peers.outbox(node) else { return };
        let anew: ChannelItem<'_> = (Topic::Channel, b"", ChannelUpdate::Reset);
        outbox.add(PacketKind::Channels, |out| put_channel(out, anew));
        for ((topic, name), conns) in &self.channels.local {
            let item: ChannelItem<'_> =
                (*topic, name, ChannelUpdate::Subscribers(conns.len() as u64));
            outbox.add(PacketKind::Channels, |out| put_channel(out, item));
        }
    }

    /// Sends the changed subscriber counts to all peers.
    pub(crate) fn send_changed_counts(&mut self, cx: &mut Context) {
        if self.channels.changed.is_empty() || cx.level == 0 {
            // Keep the changes: a peer may learn the feature level first and have asked already.
            return;
        }
        let changed = std::mem::take(&mut self.channels.changed);
        self.channels.update_want_key_events();
        for name in changed {
            let count = self.channels.local.get(&name).map_or(0, |conns| conns.len() as u64);
            send_to_peers(cx, (name.0, &name.1, ChannelUpdate::Subscribers(count)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use flotilla_kv::Machine;

    use super::*;
    use crate::event::Event;
    use crate::single_node::{CLIENT, Host};

    const LISTENER: ConnId = ConnId(2);

    #[test]
    fn messages_reach_who_listens_in_their_order() {
        let mut host = Host::start(None, BTreeMap::new());
        host.ask_as(LISTENER, "SUBSCRIBE news other");
        host.ask_as(LISTENER, "PSUBSCRIBE n*");
        assert_eq!(host.take_answer_of(LISTENER), "*3\r\n$10\r\npsubscribe\r\n$2\r\nn*\r\n:3\r\n");
        for command in ["PUBLISH news a", "PUBLISH n b", "SPUBLISH news c", "PUBLISH x d"] {
            host.ask(command);
        }
        assert_eq!(host.take_answer(), ":2\r\n:1\r\n:0\r\n:0\r\n");
        let message = "*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$1\r\na\r\n";
        let by_pattern = |name: &str, message| {
            let length = name.len();
            format!(
                "*4\r\n$8\r\npmessage\r\n$2\r\nn*\r\n${length}\r\n{name}\r\n$1\r\n{message}\r\n"
            )
        };
        let expected = [message.to_owned(), by_pattern("news", 'a'), by_pattern("n", 'b')];
        assert_eq!(host.take_answer_of(LISTENER), expected.concat());
        host.ask("PUBSUB NUMSUB news x");
        host.ask("PUBSUB CHANNELS o*");
        host.ask("PUBSUB NUMPAT");
        let counts = "*4\r\n$4\r\nnews\r\n:1\r\n$1\r\nx\r\n:0\r\n";
        assert_eq!(host.take_answer(), format!("{counts}*1\r\n$5\r\nother\r\n:1\r\n"));
        host.tell(Event::Closed { conn: LISTENER });
        host.ask("PUBLISH news e");
        assert_eq!(host.take_answer(), ":0\r\n");
        assert!(host.node.clients.channels.local.is_empty());
    }

    #[test]
    fn a_message_comes_after_what_its_sender_has_written_before_it() {
        let mut host = Host::start(None, BTreeMap::new());
        host.ask_as(LISTENER, "SUBSCRIBE news");
        host.take_answer_of(LISTENER);
        let mut heard = |lines: &str| {
            host.tell(Event::Received { conn: CLIENT, bytes: lines.as_bytes() });
            let pushes = host.take_answer_of(LISTENER);
            (host.take_answer().replace("\r\n", " "), pushes.matches("message").count())
        };
        assert_eq!(heard("SET a 1\nPUBLISH news x\nGET a\n"), ("+OK :1 $1 1 ".to_owned(), 1));
        let done = heard("MULTI\nSET a 2\nPUBLISH news x\nEXEC\nGET a\n");
        assert_eq!(done, ("+OK +QUEUED +QUEUED *2 +OK :1 $1 2 ".to_owned(), 1));
        let alone = heard("MULTI\nPUBLISH news x\nEXEC\n");
        assert_eq!(alone, ("+OK +QUEUED *1 :1 ".to_owned(), 1));
        let vain = heard("WATCH a\nSET a 3\nMULTI\nGET a\nPUBLISH news x\nEXEC\nPING\n");
        assert_eq!(vain, ("+OK +OK +OK +QUEUED +QUEUED *-1 +PONG ".to_owned(), 0));
    }

    #[test]
    fn scripts_publish_and_ask_about_all_keys() {
        let mut host = Host::start(None, BTreeMap::new());
        host.ask_as(LISTENER, "SUBSCRIBE news");
        host.take_answer_of(LISTENER);
        for command in ["SET a1 x", "SET a2 x", "SET b1 x"] {
            host.ask(command);
        }
        host.take_answer();
        let mut evaluate = |script: &str| {
            host.ask_args(&["EVAL", script, "0"]);
            host.wait(50_000);
            (host.take_answer(), host.take_answer_of(LISTENER))
        };
        let hello = "return redis.call('publish', 'news', #redis.call('keys', 'a*'))";
        let message = "*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$1\r\n2\r\n";
        assert_eq!(evaluate(hello), (":1\r\n".to_owned(), message.to_owned()));
        let removal = "for _, key in ipairs(redis.call('scan', 0, 'match', 'a*')[2]) do \
                       redis.call('del', key) end return redis.call('dbsize')";
        assert_eq!(evaluate(removal).0, ":3\r\n", "as it was before the script");
        assert_eq!(evaluate("return redis.call('dbsize')").0, ":1\r\n");
    }

    #[test]
    fn subscribers_receive_keyspace_notifications() {
        let mut host = Host::start(None, BTreeMap::new());
        host.ask("SET a x");
        host.ask_as(LISTENER, "PSUBSCRIBE __keyevent@0__:*");
        host.ask_as(LISTENER, "SUBSCRIBE __keyspace@0__:a");
        host.ask("CONFIG SET notify-keyspace-events Ex");
        host.take_answer_of(LISTENER);
        host.ask("SET a x PX 20");
        host.wait(100_000);
        let pushes = host.take_answer_of(LISTENER);
        let words = pushes.split("\r\n").filter(|word| !word.starts_with(['*', '$']));
        let both = |event: &str| {
            format!(
                "message __keyspace@0__:a {event} \
                 pmessage __keyevent@0__:* __keyevent@0__:{event} a "
            )
        };
        let expected = ["set", "expire", "expired"].map(both).concat();
        assert_eq!(words.collect::<Vec<_>>().join(" "), expected);
        host.tell(Event::Closed { conn: LISTENER });
        assert!(
            host.node
                .shards
                .replicas
                .values()
                .all(|it| !it.machine().is_some_and(Machine::has_listeners))
        );
    }

    #[test]
    fn a_pattern_with_two_underscores_asks_for_key_events() {
        for (pattern, events) in [("__*", 2), ("__k?y*:a", 1), ("__[k]*", 2), ("__x*", 0), ("*", 0)]
        {
            let mut host = Host::start(None, BTreeMap::new());
            host.ask_as(LISTENER, &format!("PSUBSCRIBE {pattern}"));
            host.ask("SET a x");
            assert_eq!(
                host.take_answer_of(LISTENER).matches("pmessage").count(),
                events,
                "{pattern}"
            );
        }
    }

    #[test]
    fn a_user_is_notified_only_of_its_own_keys() {
        let mut host = Host::start(None, BTreeMap::new());
        host.ask("ACL SETUSER ann on nopass ~own* &* +@all");
        host.ask_as(LISTENER, "AUTH ann x");
        host.ask_as(LISTENER, "SUBSCRIBE __keyevent@0__:set news");
        host.ask_as(LISTENER, "PSUBSCRIBE __keyspace@*");
        for command in ["SET own:1 x", "SET other:own x", "PUBLISH news hello"] {
            host.ask(command);
        }
        let pushes = host.take_answer_of(LISTENER);
        assert_eq!(["own:1", "other", "hello"].map(|it| pushes.matches(it).count()), [2, 0, 1]);
    }

    #[test]
    fn a_client_that_listens_by_resp2_does_nothing_else() {
        let mut host = Host::start(None, BTreeMap::new());
        let mut answer = |command: &str| {
            host.ask_as(LISTENER, command);
            host.take_answer_of(LISTENER)
        };
        answer("SUBSCRIBE news");
        assert!(answer("GET key").starts_with("-ERR Can't execute 'get': only (P|S)SUBSCRIBE"));
        assert_eq!(answer("PING"), "*2\r\n$4\r\npong\r\n$0\r\n\r\n");
        assert_eq!(answer("UNSUBSCRIBE"), "*3\r\n$11\r\nunsubscribe\r\n$4\r\nnews\r\n:0\r\n");
        assert_eq!(answer("UNSUBSCRIBE"), "*3\r\n$11\r\nunsubscribe\r\n$-1\r\n:0\r\n");
        assert_eq!(answer("GET key"), "$-1\r\n");
        answer("HELLO 3");
        answer("SUBSCRIBE news");
        assert_eq!(answer("GET key"), "_\r\n");
        assert_eq!(answer("RESET"), "+RESET\r\n");
        assert_eq!(answer("PUBLISH news x"), ":0\r\n");
        answer("MULTI");
        assert!(answer("SUBSCRIBE news").starts_with("-ERR a transaction can't change subscr"));
        assert!(answer("EXEC").starts_with("-EXECABORT "));
    }
}
