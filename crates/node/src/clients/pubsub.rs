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

mod key_events;
mod patterns;
mod subscribers;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::iter;

use flotilla_kv::Args;
use flotilla_kv::execute::Glob;
use flotilla_kv::scripts::Message;
use flotilla_raft::Time;
use flotilla_resp::encode;
use flotilla_shard::NodeId;

use crate::clients::Clients;
use crate::context::Context;
use crate::event::{ConnId, PortKind};
use crate::limits::SUBSCRIPTIONS_MAX;
use crate::small_map::SmallMap;
use crate::transport::codec::{
    ChannelItem, ChannelItems, ChannelUpdate, LinkError, PacketKind, Topic, put_channel,
};
use key_events::{EventClasses, key_of_event};
use subscribers::Subscribers;

/// The bytes of messages that a turn delivers and sends, after which further messages wait.
const BYTES_PER_TURN: usize = 4 << 20;
/// The fixed cost of a message for one receiver, in bytes.
const MESSAGE_COST_BYTES: usize = 128;
/// With more waiting bytes of peers' messages, a turn delivers them whatever its budget.
const ARRIVED_BYTES_MAX: usize = 16 << 20;

/// The most subscriptions of closed clients that a turn removes, and the most counts that it sends.
const NAMES_PER_TURN: usize = 4_096;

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

/// The topics, in the order of [`index_of`].
const TOPICS: [Topic; 3] = [Topic::Channel, Topic::Pattern, Topic::ShardChannel];

/// A topic's index in the arrays of counts.
fn index_of(topic: Topic) -> usize {
    match topic {
        Topic::Channel => 0,
        Topic::Pattern => 1,
        Topic::ShardChannel => 2,
    }
}

/// The state of the request for another node's subscriber counts.
#[derive(Debug, Default)]
struct CountRequest {
    /// Whether that node has sent all its counts on the current link.
    has_counts: bool,
    /// When this node last requested the counts.
    requested_at: Option<Time>,
}

/// The subscribers of a node that get a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Audience {
    All,
    /// No client of the cluster port.
    PlainPort,
}

/// All subscriptions, local and remote, and the messages on their way.
#[derive(Debug, Default)]
pub(crate) struct Channels {
    subscribers: Subscribers,
    requests: SmallMap<NodeId, CountRequest>,
    /// The names whose changed counts have not been sent to peers yet.
    changed: BTreeSet<Name>,
    /// The subscriptions of closed clients that are not removed yet.
    abandoned: Vec<(ConnId, BTreeSet<Name>)>,
    classes: EventClasses,
    /// Whether any subscriber may get a keyspace notification.
    want_key_events: bool,
    /// The messages from peers that are not delivered yet, and their cost in bytes.
    arrived: VecDeque<(Audience, Publication)>,
    arrived_bytes: usize,
    /// The messages of open transactions, by connection and place of the reply. They outlast the
    /// connection, as the transaction does.
    uncommitted: BTreeMap<(ConnId, u64), Vec<Publication>>,
    /// The messages of transactions that have just committed.
    committed: Vec<Publication>,
    /// The cost of this turn's messages, bytes.
    spent: usize,
}

impl Channels {
    /// The number of receivers of a message, on all nodes.
    pub(crate) fn receiver_count(&self, topic: Topic, name: &[u8]) -> u64 {
        let patterns = self.subscribers.patterns_for(topic, name).into_iter();
        let by_pattern = patterns.map(|pattern| self.subscribers.count(Topic::Pattern, pattern));
        self.subscribers.count(topic, name) + by_pattern.sum::<u64>()
    }

    /// The known subscriptions with their subscriber counts.
    pub(crate) fn subscriptions(&self) -> impl Iterator<Item = (Topic, &[u8], u64)> {
        TOPICS.into_iter().flat_map(|topic| {
            let totals = self.subscribers.totals(topic).iter();
            totals.map(move |(name, count)| (topic, name.as_slice(), *count))
        })
    }

    /// Whether leaders record keyspace events, and whether those include `new`.
    pub(crate) fn want_key_events(&self) -> (bool, bool) {
        (self.want_key_events, self.want_key_events && self.classes.has_new_keys())
    }

    /// Recomputes `want_key_events`.
    fn update_want_key_events(&mut self) {
        self.want_key_events = self.classes.are_wanted_by(&self.subscribers);
    }

    /// The number of channels, patterns and shard channels with a local subscriber.
    pub(crate) fn local_counts(&self) -> [usize; 3] {
        TOPICS.map(|topic| self.subscribers.local(topic).len())
    }

    /// Whether this turn may deliver more messages.
    pub(crate) fn has_budget(&self) -> bool {
        self.spent < BYTES_PER_TURN
    }

    /// Renews the budget: once for a turn's own messages, and once for those of peers.
    pub(crate) fn renew_budget(&mut self) {
        self.spent = 0;
    }

    /// Keeps a transaction's messages until its reply, which has this place.
    pub(crate) fn hold(&mut self, conn: ConnId, place: u64, messages: Vec<Publication>) {
        self.uncommitted.insert((conn, place), messages);
    }

    /// Releases the messages of the transaction with this reply if it has committed, and drops them
    /// otherwise.
    #[inline]
    pub(crate) fn on_final_reply(&mut self, conn: ConnId, place: u64, reply: &[u8]) {
        if let Some(mut messages) = self.uncommitted.remove(&(conn, place))
            && reply.starts_with(b"*")
        {
            self.committed.append(&mut messages);
        }
    }

    fn add(&mut self, name: &Name, conn: ConnId) {
        self.subscribers.add(name.0, &name.1, conn);
        self.changed.insert(name.clone());
    }

    fn remove(&mut self, name: &Name, conn: ConnId) {
        self.subscribers.remove(name.0, &name.1, conn);
        self.changed.insert(name.clone());
    }
}

/// The message of a `PUBLISH` or `SPUBLISH`.
pub(crate) fn publication_of(args: Args<'_>) -> Publication {
    let is_sharded = args.name().is_some_and(|name| name.eq_ignore_ascii_case(b"spublish"));
    let topic = if is_sharded { Topic::ShardChannel } else { Topic::Channel };
    let [name, message] = [1, 2].map(|at| args.get(at).unwrap_or_default().to_vec());
    (topic, name, message)
}

/// The cost of a message for one receiver, bytes.
fn cost_of(name: &[u8], message: &[u8]) -> usize {
    name.len() + message.len() + MESSAGE_COST_BYTES
}

/// Sends an item to all connected peers, if the feature level supports pub/sub.
fn send_to_peers(cx: &mut Context, item: ChannelItem<'_>) {
    let nodes = if cx.level > 0 { cx.linked_nodes() } else { Vec::new() };
    for node in nodes {
        send_to(cx, node, item);
    }
}

fn send_to(cx: &mut Context, node: NodeId, item: ChannelItem<'_>) {
    if let Some(outbox) = cx.peers.outbox(node) {
        outbox.add(PacketKind::Channels, |out| put_channel(out, item));
    }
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
        let args = self.connections.get(conn)?.client.args();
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
        self.broadcast_to(cx, |_| Audience::All, (topic, name, message));
    }

    fn broadcast_to(
        &mut self,
        cx: &mut Context,
        audience_of: impl Fn(NodeId) -> Audience,
        (topic, name, message): (Topic, &[u8], &[u8]),
    ) {
        self.deliver_message(audience_of(cx.me), topic, name, message);
        for node in if cx.level > 0 { cx.linked_nodes() } else { Vec::new() } {
            let update = match audience_of(node) {
                Audience::All => ChannelUpdate::Message(message),
                Audience::PlainPort => ChannelUpdate::ForeignEvent(message),
            };
            send_to(cx, node, (topic, name, update));
            if let Some(link) = cx.peers.link(node) {
                self.connections.note_message(link, name.len() + message.len());
            }
        }
    }

    /// Publishes the messages of the transactions that have committed.
    #[inline]
    pub(crate) fn publish_committed(&mut self, cx: &mut Context) {
        if !self.channels.committed.is_empty() {
            for (topic, name, message) in std::mem::take(&mut self.channels.committed) {
                self.broadcast(cx, topic, &name, &message);
            }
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
    fn deliver_message(&mut self, audience: Audience, topic: Topic, name: &[u8], message: &[u8]) {
        let Channels { subscribers, spent, .. } = &mut self.channels;
        *spent += cost_of(name, message);
        let key = key_of_event(name, message).filter(|_| topic == Topic::Channel);
        let patterns = subscribers.patterns_for(topic, name).into_iter();
        let mut push = Vec::new();
        for (topic, subscribed) in
            [(topic, name)].into_iter().chain(patterns.map(|it| (Topic::Pattern, it)))
        {
            let Some(conns) = subscribers.local(topic).get(subscribed) else { continue };
            let pattern = (topic == Topic::Pattern).then_some(subscribed);
            push.clear();
            encode::push_header(&mut push, 3 + usize::from(pattern.is_some()));
            encode::bulk(&mut push, names_of(topic).1);
            let words = pattern.into_iter().chain([name, message]);
            words.for_each(|word| encode::bulk(&mut push, word));
            *spent += conns.len() * cost_of(name, message);
            for &conn in conns {
                if let Some(caller) = self.connections.get_mut(conn)
                    && (audience == Audience::All || caller.client.port_kind() == PortKind::Plain)
                    && key.is_none_or(|key| caller.client.user().may_know_of(key))
                {
                    caller.client.push(&push);
                    self.connections.schedule_flush(conn);
                }
            }
        }
    }

    fn subscribe(&mut self, conn: ConnId, topic: Topic, names: Vec<Vec<u8>>, out: &mut Vec<u8>) {
        for name in names {
            let Some(caller) = self.connections.get_mut(conn) else { return };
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
        let Some(caller) = self.connections.get(conn) else { return };
        let all = caller.subscriptions.names.iter().filter(|(of, _)| *of == topic);
        let names = if names.is_empty() { all.map(|it| it.1.clone()).collect() } else { names };
        if names.is_empty() {
            self.confirm(conn, topic, "unsubscribe", None, out);
        }
        for name in names {
            let name = (topic, name);
            if self
                .connections
                .get_mut(conn)
                .is_some_and(|caller| caller.subscriptions.remove(&name))
            {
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
        let Some(caller) = self.connections.get_mut(conn) else { return };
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

    /// Removes a closed client's subscriptions from the node's tables; many of them in later turns.
    pub(crate) fn remove_subscriptions(&mut self, conn: ConnId, subscriptions: Subscriptions) {
        if subscriptions.names.len() > NAMES_PER_TURN {
            self.channels.abandoned.push((conn, subscriptions.names));
        } else {
            subscriptions.names.iter().for_each(|name| self.channels.remove(name, conn));
        }
    }

    /// Cancels all subscriptions of a client after `RESET`.
    pub(crate) fn unsubscribe_all(&mut self, conn: ConnId) {
        if let Some(caller) = self.connections.get_mut(conn) {
            caller.client.set_subscription_counts([0; 3]);
            let subscriptions = std::mem::take(&mut caller.subscriptions);
            subscriptions.names.iter().for_each(|name| self.channels.remove(name, conn));
        }
    }

    /// Answers `PUBSUB`.
    fn answer_introspection(&self, verb: &str, args: Args<'_>, out: &mut Vec<u8>) -> Option<()> {
        let topic = if verb.contains("shard") { Topic::ShardChannel } else { Topic::Channel };
        let subscribers = &self.channels.subscribers;
        match verb.strip_prefix("pubsub|")? {
            "channels" | "shardchannels" => {
                let glob = args.get(2).map(|pattern| Glob::new(pattern, usize::MAX));
                let is_wanted = |name: &&Vec<u8>| {
                    glob.as_ref().is_none_or(|it| it.as_ref().is_some_and(|it| it.matches(name)))
                };
                let names: Vec<_> = subscribers.totals(topic).keys().filter(is_wanted).collect();
                encode::array_header(out, names.len());
                for name in names {
                    encode::bulk(out, name);
                }
            }
            "numsub" | "shardnumsub" => {
                encode::array_header(out, 2 * (args.len() - 2));
                for name in args.iter().skip(2) {
                    encode::bulk(out, name);
                    encode::integer(out, subscribers.count(topic, name) as i64);
                }
            }
            "numpat" => encode::integer(out, subscribers.totals(Topic::Pattern).len() as i64),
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
            let is_message =
                matches!(news, ChannelUpdate::Message(_) | ChannelUpdate::ForeignEvent(_));
            counts_changed |= !is_message;
            let channels = &mut self.channels;
            let mut arrive = |audience, message: &[u8]| {
                channels.arrived_bytes += cost_of(name, message);
                channels.arrived.push_back((audience, (topic, name.to_vec(), message.to_vec())));
            };
            match news {
                ChannelUpdate::Message(message) => arrive(Audience::All, message),
                ChannelUpdate::ForeignEvent(message) => arrive(Audience::PlainPort, message),
                ChannelUpdate::Subscribers(count) => {
                    channels.subscribers.set_remote(node, topic, name, count);
                }
                ChannelUpdate::Reset => {
                    channels.subscribers.forget(node);
                    channels.requests.get_or_insert(node, CountRequest::default).has_counts = true;
                }
                ChannelUpdate::EventClasses(version) => self.on_event_classes(name, version),
                ChannelUpdate::RequestCounts => self.send_all_counts(cx, node),
            }
        }
        if counts_changed {
            self.channels.update_want_key_events();
        }
        Ok(())
    }

    /// Delivers the messages from peers, within the turn's budget. Local requests run first,
    /// because a client may subscribe and have another client publish without waiting for the
    /// confirmation.
    pub(crate) fn deliver_peer_messages(&mut self) {
        while (self.channels.has_budget() || self.channels.arrived_bytes > ARRIVED_BYTES_MAX)
            && let Some((audience, (topic, name, message))) = self.channels.arrived.pop_front()
        {
            self.channels.arrived_bytes -= cost_of(&name, &message);
            self.deliver_message(audience, topic, &name, &message);
        }
        self.channels.renew_budget();
    }

    /// The time of the next work on messages and subscriptions: now, if a turn has left some.
    pub(crate) fn next_pubsub_work_at(&self, cx: &Context) -> Time {
        let Channels { arrived, changed, abandoned, .. } = &self.channels;
        let is_due = (!arrived.is_empty() && self.may_deliver_messages())
            || (!changed.is_empty() && cx.level > 0)
            || !abandoned.is_empty();
        if is_due { cx.last_now.time } else { Time::NEVER }
    }

    /// Drops the subscriber counts of a node whose link has closed.
    pub(crate) fn forget_subscribers(&mut self, node: NodeId) {
        self.channels.requests.remove(&node);
        self.channels.subscribers.forget(node);
        self.channels.update_want_key_events();
    }

    /// Requests a node's subscriber counts until they arrive, at most once per election timeout.
    pub(crate) fn request_subscriber_counts(&mut self, cx: &mut Context, node: NodeId, now: Time) {
        let remote = self.channels.requests.get_or_insert(node, CountRequest::default);
        let pause = cx.options.election_timeout_ms * 1_000;
        if cx.level == 0
            || remote.has_counts
            || remote.requested_at.is_some_and(|at| now.since(at) < pause)
        {
            return;
        }
        remote.requested_at = Some(now);
        send_to(cx, node, (Topic::Channel, b"", ChannelUpdate::RequestCounts));
    }

    fn send_all_counts(&self, cx: &mut Context, node: NodeId) {
        send_to(cx, node, (Topic::Channel, b"", ChannelUpdate::Reset));
        self.channels.classes.item().inspect(|item| send_to(cx, node, *item));
        for (topic, name, count) in self.channels.subscribers.local_counts() {
            send_to(cx, node, (topic, name, ChannelUpdate::Subscribers(count)));
        }
    }

    /// Removes some subscriptions of closed clients, and sends some changed counts to all peers.
    pub(crate) fn send_changed_counts(&mut self, cx: &mut Context) {
        if let Some((conn, mut names)) = self.channels.abandoned.pop() {
            for name in iter::from_fn(|| names.pop_first()).take(NAMES_PER_TURN) {
                self.channels.remove(&name, conn);
            }
            self.channels.abandoned.extend((!names.is_empty()).then_some((conn, names)));
        }
        if self.channels.changed.is_empty() || cx.level == 0 {
            // Keep the changes: a peer may learn the feature level first and have asked already.
            return;
        }
        self.channels.update_want_key_events();
        for name in iter::from_fn(|| self.channels.changed.pop_first()).take(NAMES_PER_TURN) {
            let conns = self.channels.subscribers.local(name.0).get(&name.1);
            let count = conns.map_or(0, |conns| conns.len() as u64);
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
        assert_eq!(host.node.clients.channels.local_counts(), [0; 3]);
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
    fn commands_publish_although_their_client_has_gone() {
        for shards in [1, 16] {
            let mut host = Host::with_shards(shards, None, BTreeMap::new());
            host.ask_as(LISTENER, "SUBSCRIBE news");
            let lines = "MULTI\nSET a 1\nSET b 1\nPUBLISH news first\nEXEC\n";
            host.node.handle(host.now, Event::Received { conn: CLIENT, bytes: lines.as_bytes() });
            let mut outputs = Vec::new();
            let write = host.node.end_turn(host.now, &mut outputs);
            host.node.handle(host.now, Event::Closed { conn: CLIENT });
            host.carry_out_all(outputs, write);
            host.wait(50_000);
            assert!(host.take_answer_of(LISTENER).contains("first"), "{shards} shards");

            let conn = ConnId(3);
            host.ask_as(conn, "PING");
            let bytes = b"SET a 2\nPUBLISH news second\nSET a 3\nPUBLISH news third\n";
            host.node.handle(host.now, Event::Received { conn, bytes });
            host.tell(Event::Closed { conn });
            host.wait(50_000);
            let pushes = host.take_answer_of(LISTENER);
            assert!(pushes.contains("second") && pushes.contains("third"), "{pushes}");
            assert_eq!((host.node.clients.connections.len(), &host.closed[..]), (1, &[][..]));
        }
    }

    #[test]
    fn many_subscriptions_of_a_closed_client_go_in_several_turns() {
        let mut host = Host::start(None, BTreeMap::new());
        let names: Vec<String> = (0..2 * NAMES_PER_TURN).map(|number| number.to_string()).collect();
        host.ask_as(LISTENER, &format!("SUBSCRIBE {}", names.join(" ")));
        host.node.handle(host.now, Event::Closed { conn: LISTENER });
        assert!(host.node.end_turn(host.now, &mut Vec::new()).is_none());
        assert_eq!(host.node.clients.channels.local_counts(), [NAMES_PER_TURN, 0, 0]);
        assert_eq!(host.node.deadline(), host.now.time);
        host.tell(Event::Wake);
        assert_eq!(host.node.clients.channels.local_counts(), [0; 3]);
    }

    #[test]
    fn a_publisher_without_replies_goes_on_after_the_budget_of_a_turn() {
        let mut host = Host::start(None, BTreeMap::new());
        host.ask_as(LISTENER, "SUBSCRIBE news");
        let publish = format!("PUBLISH news {}\n", "x".repeat(BYTES_PER_TURN / 100));
        let lines = format!("CLIENT REPLY OFF\n{}", publish.repeat(120));
        host.tell(Event::Received { conn: CLIENT, bytes: lines.as_bytes() });
        assert_eq!(host.take_answer_of(LISTENER).matches("message").count(), 120);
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
