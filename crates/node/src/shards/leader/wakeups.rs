//! The leader's side of blocking commands such as `BLPOP`: wakes clients when a key has data.
//!
//! A blocked client waits on its own node. That node registers a wakeup with the leader of each
//! shard that owns one of the keys. When a key has data, the leader notifies the node, and the node
//! executes the command like any other. So the leader pops nothing for a client that may be gone,
//! and waiting costs no log entries.
//!
//! The leader wakes a key's clients in the order in which they blocked, one per element. If a
//! client does not execute its command within [`WAKEUP_TIMEOUT_MICROS`], the leader wakes the next
//! one. Commands from different nodes could overtake each other. So the leader wakes a client of
//! another node only after the earlier clients have their elements, unless the key has a backlog.
//!
//! Registrations are not replicated. They end with the leader's term or with the link to their
//! node, which then registers again with the next leader.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_kv::command::resolve;
use flotilla_kv::{Args, ArgsBuf, AwaitedKey, Machine, Readiness, awaited_keys};
use flotilla_raft::Time;
use flotilla_shard::{NodeId, ShardId};

use crate::context::Context;
use crate::shards::Shards;
use crate::shards::offload::TableChange;
use crate::shards::replica::{Replica, State};
use crate::transport::codec::{
    BlockedId, LinkError, PacketKind, WakeupItem, WakeupItems, WakeupMessage, put_wakeup,
};

/// The time that a woken client has to take its element, microseconds.
const WAKEUP_TIMEOUT_MICROS: u64 = 100_000;

/// With more elements than this, clients of different nodes are woken together: a busy queue can't
/// afford one commit after the other.
const BACKLOG: usize = 32;

/// A blocked client. The client that blocked first sorts first.
pub(crate) type BlockedClient = (BlockedId, NodeId);

/// The wakeup registrations of a shard.
#[derive(Debug, Default)]
pub(crate) struct WakeupRegistry {
    all: BTreeMap<BlockedClient, Registration>,
    by_key: BTreeMap<AwaitedKey, BTreeSet<BlockedClient>>,
    /// The clients in `by_key` that run `XREADGROUP`. A missing key wakes them, for an error.
    consumers: BTreeMap<AwaitedKey, BTreeSet<BlockedClient>>,
    /// The keys whose queue has changed. One pass over a queue serves all changes of a turn.
    unchecked: BTreeSet<AwaitedKey>,
    /// The next timeout of a woken client; may be stale.
    late_at: Option<Time>,
}

#[derive(Debug)]
struct Registration {
    args: ArgsBuf,
    /// The awaited keys in this shard, in the command's order.
    keys: Vec<(AwaitedKey, Vec<u8>)>,
    /// The key for which the client was woken, and when.
    woken: Option<(AwaitedKey, Time)>,
}

impl WakeupRegistry {
    /// Registers a blocked client. Returns true if it must be woken at once, for an error.
    pub(crate) fn register(
        &mut self,
        machine: &mut Machine,
        client: BlockedClient,
        (args, is_first): (ArgsBuf, bool),
    ) -> bool {
        self.remove(client, |key| machine.set_awaited(key, false));
        let Ok(spec) = resolve(args.as_args()) else { return false };
        let database = args.as_args().database();
        let named = awaited_keys(spec, args.as_args());
        let here =
            named.filter_map(|key| Some((machine.awaited_key(database, key)?, key.to_vec())));
        let keys: Vec<(AwaitedKey, Vec<u8>)> = here.collect();
        let supplies = || keys.iter().map(|(_, key)| machine.readiness(args.as_args(), key));
        let first = supplies().find(|readiness| *readiness != Readiness::Nothing);
        let is_error = is_first && first == Some(Readiness::WrongKind);
        for (key, _) in &keys {
            machine.set_awaited(*key, true);
            self.unchecked.insert(*key);
            self.by_key.entry(*key).or_default().insert(client);
            if spec.name == "xreadgroup" {
                self.consumers.entry(*key).or_default().insert(client);
            }
        }
        self.all.insert(client, Registration { args, keys, woken: None });
        is_error
    }

    /// Unregisters a client. The next check wakes others for any elements that it has left.
    /// `unawait` gets each key for which no client waits any more.
    fn remove(&mut self, client: BlockedClient, mut unawait: impl FnMut(AwaitedKey)) {
        let Some(registration) = self.all.remove(&client) else { return };
        for (key, _) in registration.keys {
            if let Some(consumers) = self.consumers.get_mut(&key) {
                consumers.remove(&client);
                if consumers.is_empty() {
                    self.consumers.remove(&key);
                }
            }
            let Some(clients) = self.by_key.get_mut(&key) else { continue };
            clients.remove(&client);
            if clients.is_empty() {
                self.by_key.remove(&key);
                unawait(key);
            } else {
                self.unchecked.insert(key);
            }
        }
    }

    /// Drops the registrations of an unreachable node. Clients that still wait will register again.
    pub(crate) fn forget_node(&mut self, table: &mut State, node: NodeId) {
        let of_node = self.all.keys().filter(|(_, of)| *of == node);
        for client in of_node.copied().collect::<Vec<_>>() {
            self.remove(client, |key| table.change_table(TableChange::Unawait(key)));
        }
    }

    /// Checks the changed keys and the timeouts of woken clients. Returns the clients to wake now.
    pub(crate) fn collect_wakeups(
        &mut self,
        machine: &mut Machine,
        now: Time,
    ) -> Vec<BlockedClient> {
        if let Some(mut news) = machine.take_awaited_changes() {
            if news.databases_swapped {
                self.register_all_again(machine);
            }
            self.unchecked.append(&mut news.changed);
        }
        let mut keys = std::mem::take(&mut self.unchecked);
        if self.late_at.take_if(|at| *at <= now).is_some() {
            let woken = self.all.values().filter_map(|registration| registration.woken);
            keys.extend(woken.clone().filter(|(_, at)| is_late(*at, now)).map(|(key, _)| key));
            let next = woken.filter(|(_, at)| !is_late(*at, now)).map(|(_, at)| at).min();
            self.late_at = next.map(|at| at + WAKEUP_TIMEOUT_MICROS);
        }
        keys.into_iter().flat_map(|key| self.wake_for_key(machine, key, now)).collect()
    }

    /// Registers all clients again after `SWAPDB`, since their key names now refer to other keys.
    fn register_all_again(&mut self, machine: &mut Machine) {
        for client in self.all.keys().copied().collect::<Vec<_>>() {
            if let Some(args) = self.all.get(&client).map(|registration| registration.args.clone())
            {
                self.register(machine, client, (args, false));
            }
        }
    }

    /// Wakes as many clients as the key can serve, minus the clients already woken for it.
    fn wake_for_key(
        &mut self,
        machine: &Machine,
        key: AwaitedKey,
        now: Time,
    ) -> Vec<BlockedClient> {
        let Some(clients) = self.by_key.get(&key) else { return Vec::new() };
        let (mut already_woken, mut first_node, mut woken) = (0, None, Vec::new());
        for client in clients {
            let Some(registration) = self.all.get_mut(client) else { continue };
            if let Some((of, at)) = registration.woken {
                if of == key && !is_late(at, now) {
                    already_woken += 1;
                    first_node.get_or_insert(client.1);
                }
                continue;
            }
            let name = registration.keys.iter().find(|(it, _)| *it == key).map(|(_, name)| name);
            let readiness = name.map(|name| machine.readiness(registration.args.as_args(), name));
            match readiness {
                Some(Readiness::For(count)) if count > already_woken => {
                    if *first_node.get_or_insert(client.1) != client.1 && count <= BACKLOG {
                        break;
                    }
                    already_woken += 1;
                    registration.woken = Some((key, now));
                    woken.push(*client);
                }
                // Later clients may wait for another type of value.
                Some(Readiness::WrongKind) => {}
                Some(Readiness::Nothing) if self.consumers.contains_key(&key) => {}
                _ => break,
            }
        }
        if !woken.is_empty() {
            self.late_at.get_or_insert(now + WAKEUP_TIMEOUT_MICROS);
        }
        woken
    }

    /// Drops all registrations because the leader or the state machine has changed, and returns
    /// their clients.
    pub(crate) fn end(&mut self, table: &mut State) -> Vec<BlockedClient> {
        self.by_key.keys().for_each(|key| table.change_table(TableChange::Unawait(*key)));
        std::mem::take(self).all.into_keys().collect()
    }

    /// Whether a queue has changed since the last check.
    pub(crate) fn has_unchecked(&self) -> bool {
        !self.unchecked.is_empty()
    }

    /// The next timeout of a woken client.
    pub(crate) fn deadline(&self) -> Time {
        self.late_at.unwrap_or(Time::NEVER)
    }
}

fn is_late(woken_at: Time, now: Time) -> bool {
    now.since(woken_at) >= WAKEUP_TIMEOUT_MICROS
}

/// Wakeups of blocked clients, for all shards that this node leads.
impl Shards {
    /// Sends a registration or its cancellation to a local or remote leader.
    pub(crate) fn send_wakeup_item(
        &mut self,
        cx: &mut Context,
        node: NodeId,
        item: WakeupItem<'_>,
    ) {
        if node == cx.me {
            self.on_wakeup_item(cx, node, item);
        } else if let Some(outbox) = cx.peers.outbox(node) {
            outbox.add(PacketKind::Wakeups, |out| put_wakeup(out, item));
        }
    }

    /// Handles a peer's packet: its registrations here, and wakeups for this node's clients.
    pub(crate) fn on_wakeup_packet(
        &mut self,
        cx: &mut Context,
        node: NodeId,
        body: &[u8],
    ) -> Result<(), LinkError> {
        for item in WakeupItems::new(body) {
            self.on_wakeup_item(cx, node, item?);
        }
        Ok(())
    }

    fn on_wakeup_item(
        &mut self,
        cx: &mut Context,
        node: NodeId,
        (shard, since, news): WakeupItem<'_>,
    ) {
        if news == WakeupMessage::Wake {
            return cx.notifications.woken.push((shard, since));
        }
        let client = (since, node);
        let replica = self.replicas.get_mut(shard).filter(|replica| replica.lead.is_some());
        let Some(Replica { lead: Some(lead), state, .. }) = replica else { return };
        let is_woken = match (news, state) {
            (WakeupMessage::Register { is_first, command }, State::Serving(machine)) => {
                let Ok(args) = Args::parse(command) else { return };
                lead.wakeups.register(machine, client, (args.into(), is_first))
            }
            // Wake the client: its command waits until the table is there, then registers again.
            (WakeupMessage::Register { .. }, _) => true,
            (WakeupMessage::Cancel, table) => {
                lead.wakeups.remove(client, |key| table.change_table(TableChange::Unawait(key)));
                false
            }
            _ => false,
        };
        if is_woken {
            send_wakeups(cx, shard, vec![client]);
        }
    }

    /// Wakes the clients whose keys now have data.
    pub(crate) fn wake_blocked_clients(&mut self, cx: &mut Context, now: Time) {
        let replicas = self.replicas.summary();
        if !replicas.has_wakeups && replicas.wakeups_at > now {
            return;
        }
        for shard in self.replicas.shards_of(|it| it.has_wakeups || it.wakeups_at <= now) {
            let Some(replica) = self.replicas.get_mut(shard) else { continue };
            if let Replica { lead: Some(lead), state: State::Serving(machine), .. } = replica {
                send_wakeups(cx, shard, lead.wakeups.collect_wakeups(machine, now));
                cx.notifications.key_events.extend(machine.take_key_events());
            }
        }
    }

    /// Turns the recording of keyspace events on or off. Only leaders record them.
    pub(crate) fn set_key_events(&mut self, (are_wanted, has_new_keys): (bool, bool)) {
        if !are_wanted && !self.replicas.summary().records_events {
            return;
        }
        for shard in self.replicas.shards_of(|it| it.records_events || it.leads) {
            let Some(replica) = self.replicas.get(shard) else { continue };
            let leads = replica.lead.is_some();
            let wanted = (are_wanted && leads, has_new_keys && leads);
            let is_stale = |it: &Machine| (it.has_listeners(), it.has_new_key_events()) != wanted;
            if replica.machine().is_some_and(is_stale)
                && let Some(machine) = self.replicas.get_mut(shard).and_then(Replica::machine_mut)
            {
                machine.set_listeners(wanted.0);
                machine.set_new_key_events(wanted.1);
            }
        }
    }

    /// Drops the registrations of an unreachable node in all shards.
    pub(crate) fn forget_wakeups_of(&mut self, node: NodeId) {
        for replica in self.replicas.values_mut() {
            if let Replica { lead: Some(lead), state, .. } = replica {
                lead.wakeups.forget_node(state, node);
            }
        }
    }
}

/// Sends wakeups to the nodes of these clients.
pub(crate) fn send_wakeups(cx: &mut Context, shard: ShardId, clients: Vec<BlockedClient>) {
    for (since, node) in clients {
        if node == cx.me {
            cx.notifications.woken.push((shard, since));
        } else if let Some(outbox) = cx.peers.outbox(node) {
            outbox.add(PacketKind::Wakeups, |out| {
                put_wakeup(out, (shard, since, WakeupMessage::Wake));
            });
        }
    }
}
