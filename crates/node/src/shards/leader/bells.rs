//! The leader's side of blocking commands such as `BLPOP`: wakes clients when a key has data.
//!
//! A blocked client waits on its own node. That node registers a wakeup with the leader of each
//! shard that owns one of the keys. When a key has data, the leader notifies the node, and the node
//! executes the command like any other. So the leader pops nothing for a client that may be gone,
//! and waiting costs no log entries.
//!
//! The leader wakes a key's clients in the order in which they blocked, one per element. If a
//! client does not execute its command within [`PATIENCE_MICROS`], the leader wakes the next one.
//! Commands from different nodes could overtake each other. So the leader wakes a client of another
//! node only after the earlier clients have their elements, unless the key has a backlog.
//!
//! Registrations are not replicated. They end with the leader's term or with the link to their
//! node, which then registers again with the next leader.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_kv::command::resolve;
use flotilla_kv::{Args, ArgsBuf, AwaitedKey, Machine, Supply, awaited_keys};
use flotilla_raft::Time;
use flotilla_shard::{NodeId, ShardId};

use crate::context::Context;
use crate::shards::Shards;
use crate::shards::replica::{Replica, State};
use crate::transport::codec::{
    BellItem, BellItems, BellNews, LinkError, PacketKind, Since, put_bell,
};

/// The time that a woken client has to take its element, microseconds.
const PATIENCE_MICROS: u64 = 100_000;

/// With more elements than this, clients of different nodes are woken together: a busy queue can't
/// afford one commit after the other.
const BACKLOG: usize = 32;

/// A blocked client. The client that blocked first sorts first.
pub(crate) type Sleeper = (Since, NodeId);

/// The wakeup registrations of a shard.
#[derive(Debug, Default)]
pub(crate) struct Bells {
    all: BTreeMap<Sleeper, Bell>,
    by_key: BTreeMap<AwaitedKey, BTreeSet<Sleeper>>,
    /// The clients in `by_key` that run `XREADGROUP`. A missing key wakes them, for an error.
    consumers: BTreeMap<AwaitedKey, BTreeSet<Sleeper>>,
    /// The keys whose queue has changed. One pass over a queue serves all changes of a turn.
    unchecked: BTreeSet<AwaitedKey>,
    /// The next timeout of a woken client; may be stale.
    late_at: Option<Time>,
}

#[derive(Debug)]
struct Bell {
    args: ArgsBuf,
    /// The awaited keys in this shard, in the command's order.
    keys: Vec<(AwaitedKey, Vec<u8>)>,
    /// The key for which the client was woken, and when.
    rung: Option<(AwaitedKey, Time)>,
}

impl Bells {
    /// Registers a blocked client. Returns true if it must be woken at once, for an error.
    pub(crate) fn hang(
        &mut self,
        machine: &mut Machine,
        sleeper: Sleeper,
        (args, is_first): (ArgsBuf, bool),
    ) -> bool {
        self.remove(machine, sleeper);
        let Ok(spec) = resolve(args.as_args()) else { return false };
        let database = args.as_args().database();
        let named = awaited_keys(spec, args.as_args());
        let here =
            named.filter_map(|key| Some((machine.awaited_key(database, key)?, key.to_vec())));
        let keys: Vec<(AwaitedKey, Vec<u8>)> = here.collect();
        let supplies = || keys.iter().map(|(_, key)| machine.supply(args.as_args(), key));
        let first = supplies().find(|supply| *supply != Supply::Nothing);
        let is_error = is_first && first == Some(Supply::WrongKind);
        for (key, _) in &keys {
            machine.set_awaited(*key, true);
            self.unchecked.insert(*key);
            self.by_key.entry(*key).or_default().insert(sleeper);
            if spec.name == "xreadgroup" {
                self.consumers.entry(*key).or_default().insert(sleeper);
            }
        }
        self.all.insert(sleeper, Bell { args, keys, rung: None });
        is_error
    }

    /// Unregisters a client. The next check wakes others for any elements that it has left.
    fn remove(&mut self, machine: &mut Machine, sleeper: Sleeper) {
        let Some(bell) = self.all.remove(&sleeper) else { return };
        for (key, _) in bell.keys {
            if let Some(consumers) = self.consumers.get_mut(&key) {
                consumers.remove(&sleeper);
                if consumers.is_empty() {
                    self.consumers.remove(&key);
                }
            }
            let Some(sleepers) = self.by_key.get_mut(&key) else { continue };
            sleepers.remove(&sleeper);
            if sleepers.is_empty() {
                self.by_key.remove(&key);
                machine.set_awaited(key, false);
            } else {
                self.unchecked.insert(key);
            }
        }
    }

    /// Drops the registrations of an unreachable node. Clients that still wait will register again.
    pub(crate) fn forget_node(&mut self, machine: &mut Machine, node: NodeId) {
        let of_node = self.all.keys().filter(|(_, of)| *of == node);
        for sleeper in of_node.copied().collect::<Vec<_>>() {
            self.remove(machine, sleeper);
        }
    }

    /// Checks the changed keys and the timeouts of woken clients. Returns the clients to wake now.
    pub(crate) fn look_around(&mut self, machine: &mut Machine, now: Time) -> Vec<Sleeper> {
        if let Some(mut news) = machine.take_awaited_news() {
            if news.are_exchanged {
                self.hang_all_again(machine);
            }
            self.unchecked.append(&mut news.changed);
        }
        let mut keys = std::mem::take(&mut self.unchecked);
        if self.late_at.take_if(|at| *at <= now).is_some() {
            let rung = self.all.values().filter_map(|bell| bell.rung);
            keys.extend(rung.clone().filter(|(_, at)| is_late(*at, now)).map(|(key, _)| key));
            let next = rung.filter(|(_, at)| !is_late(*at, now)).map(|(_, at)| at).min();
            self.late_at = next.map(|at| at + PATIENCE_MICROS);
        }
        keys.into_iter().flat_map(|key| self.look(machine, key, now)).collect()
    }

    /// Registers all clients again after `SWAPDB`, since their key names now refer to other keys.
    fn hang_all_again(&mut self, machine: &mut Machine) {
        for sleeper in self.all.keys().copied().collect::<Vec<_>>() {
            if let Some(args) = self.all.get(&sleeper).map(|bell| bell.args.clone()) {
                self.hang(machine, sleeper, (args, false));
            }
        }
    }

    /// Wakes as many clients as the key can serve, minus the clients already woken for it.
    fn look(&mut self, machine: &Machine, key: AwaitedKey, now: Time) -> Vec<Sleeper> {
        let Some(sleepers) = self.by_key.get(&key) else { return Vec::new() };
        let (mut on_their_way, mut first_node, mut rung) = (0, None, Vec::new());
        for sleeper in sleepers {
            let Some(bell) = self.all.get_mut(sleeper) else { continue };
            if let Some((of, at)) = bell.rung {
                if of == key && !is_late(at, now) {
                    on_their_way += 1;
                    first_node.get_or_insert(sleeper.1);
                }
                continue;
            }
            let name = bell.keys.iter().find(|(it, _)| *it == key).map(|(_, name)| name);
            let supply = name.map(|name| machine.supply(bell.args.as_args(), name));
            match supply {
                Some(Supply::For(count)) if count > on_their_way => {
                    if *first_node.get_or_insert(sleeper.1) != sleeper.1 && count <= BACKLOG {
                        break;
                    }
                    on_their_way += 1;
                    bell.rung = Some((key, now));
                    rung.push(*sleeper);
                }
                // Later clients may wait for another type of value.
                Some(Supply::WrongKind) => {}
                Some(Supply::Nothing) if self.consumers.contains_key(&key) => {}
                _ => break,
            }
        }
        if !rung.is_empty() {
            self.late_at.get_or_insert(now + PATIENCE_MICROS);
        }
        rung
    }

    /// Drops all registrations because the leader or the state machine has changed, and returns
    /// their clients.
    pub(crate) fn end(&mut self, machine: Option<&mut Machine>) -> Vec<Sleeper> {
        if let Some(machine) = machine {
            self.by_key.keys().for_each(|key| machine.set_awaited(*key, false));
        }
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

fn is_late(rung_at: Time, now: Time) -> bool {
    now.since(rung_at) >= PATIENCE_MICROS
}

/// Wakeups of blocked clients, for all shards that this node leads.
impl Shards {
    /// Sends a registration or its cancellation to a local or remote leader.
    pub(crate) fn tell_of_bell(&mut self, cx: &mut Context, node: NodeId, item: BellItem<'_>) {
        if node == cx.me {
            self.on_bell(cx, node, item);
        } else if let Some(outbox) = cx.peers.outbox(node) {
            outbox.add(PacketKind::Bells, |out| put_bell(out, item));
        }
    }

    /// Handles a peer's packet: its registrations here, and wakeups for this node's clients.
    pub(crate) fn on_bells(
        &mut self,
        cx: &mut Context,
        node: NodeId,
        body: &[u8],
    ) -> Result<(), LinkError> {
        for item in BellItems::new(body) {
            self.on_bell(cx, node, item?);
        }
        Ok(())
    }

    fn on_bell(&mut self, cx: &mut Context, node: NodeId, (shard, since, news): BellItem<'_>) {
        if news == BellNews::Ring {
            return cx.news.rung.push((shard, since));
        }
        let sleeper = (since, node);
        let replica = self.replicas.get_mut(shard).filter(|replica| replica.lead.is_some());
        let Some(Replica { lead: Some(lead), state, .. }) = replica else { return };
        let is_woken = match (news, state) {
            (BellNews::Hang { is_first, command }, State::Serving(machine)) => {
                let Ok(args) = Args::parse(command) else { return };
                lead.bells.hang(machine, sleeper, (args.into(), is_first))
            }
            // Wake the client: its command waits until the data is loaded, then registers again.
            (BellNews::Hang { .. }, _) => true,
            (BellNews::TakeDown, State::Serving(machine)) => {
                lead.bells.remove(machine, sleeper);
                false
            }
            _ => false,
        };
        if is_woken {
            ring(cx, shard, vec![sleeper]);
        }
    }

    /// Wakes the clients whose keys now have data.
    pub(crate) fn ring_bells(&mut self, cx: &mut Context, now: Time) {
        let replicas = self.replicas.glance();
        if !replicas.has_rings && replicas.bells_at > now {
            return;
        }
        for shard in self.replicas.shards_of(|it| it.has_rings || it.bells_at <= now) {
            let Some(replica) = self.replicas.get_mut(shard) else { continue };
            if let Replica { lead: Some(lead), state: State::Serving(machine), .. } = replica {
                ring(cx, shard, lead.bells.look_around(machine, now));
                cx.news.key_events.append(&mut machine.take_key_events());
            }
        }
    }

    /// Turns the recording of keyspace events on or off. Only leaders record them.
    pub(crate) fn note_key_events(&mut self, are_wanted: bool) {
        if !are_wanted && !self.replicas.glance().notes_events {
            return;
        }
        for shard in self.replicas.shards_of(|it| it.notes_events != (are_wanted && it.leads)) {
            let Some(replica) = self.replicas.get_mut(shard) else { continue };
            let leads = replica.lead.is_some();
            if let Some(machine) = replica.machine_mut() {
                machine.set_listeners(are_wanted && leads);
            }
        }
    }

    /// Drops the registrations of an unreachable node in all shards.
    pub(crate) fn forget_bells_of(&mut self, node: NodeId) {
        for replica in self.replicas.values_mut() {
            if let Replica { lead: Some(lead), state: State::Serving(machine), .. } = replica {
                lead.bells.forget_node(machine, node);
            }
        }
    }
}

/// Sends wakeups to the nodes of these clients.
pub(crate) fn ring(cx: &mut Context, shard: ShardId, sleepers: Vec<Sleeper>) {
    for (since, node) in sleepers {
        if node == cx.me {
            cx.news.rung.push((shard, since));
        } else if let Some(outbox) = cx.peers.outbox(node) {
            outbox.add(PacketKind::Bells, |out| put_bell(out, (shard, since, BellNews::Ring)));
        }
    }
}
