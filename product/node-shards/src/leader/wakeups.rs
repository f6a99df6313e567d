//! The leader's side of blocking commands such as `BLPOP`: wakes clients when a key has data.
//!
//! A blocked client waits on its own node. That node registers a wakeup with the leader of each
//! shard that owns one of the keys. When a key has data, the leader notifies the node, and the node
//! executes the command like any other. So the leader pops nothing for a client that may be gone,
//! and waiting costs no log entries.
//!
//! The leader wakes a key's clients in the order in which they blocked, one per element. If a
//! client does not execute its command within [`WAKEUP_TIMEOUT_MICROS`], the leader wakes the next
//! one. A woken client that had to wait gets a [reservation](super::reservations), if it waits only
//! in this shard. Without one, commands from different nodes could overtake each other. So the
//! leader wakes such a client of another node only after the earlier clients have their elements,
//! unless the key has a backlog.
//!
//! The order has three exceptions, so that a client that can't take an element delays no others.
//! The leader passes over a client whose node has left a wakeup unanswered, one that waits for
//! another type of value, and one for which a stream with consumer groups has no entry.
//!
//! A pending entry of a stream becomes idle without any change of its key. So the leader checks the
//! keys of `XREADGROUP` with `CLAIM` every [`POLL_MICROS`] as well.
//!
//! Registrations are not replicated. They end with the leader's term or with the link to their
//! node, which then registers again with the next leader.
//!
//! `reservations.rs` explains a woken client's attempt. A client's *claim* is the keys that a
//! reservation would cover; `claimers` are unrelated, and named after the option `CLAIM`. A *check*
//! is one call of `collect_wakeups`: the node runs it in each pass of a turn in which keys have
//! changed, or a timeout is due. Checks wait while a job has the shard's table.
//!
//! | a client is | until | and is then |
//! |---|---|---|
//! | `Blocked` | a check wakes it, or its node announces an attempt that needs a claim | `Woken` |
//! | `Woken` | its announced attempt finds nothing | `Blocked` |
//! | `Woken` | that attempt takes an element, or the client is late | `Over` |
//! | in any state | its node registers it again | `Blocked` |
//! | in any state | its node cancels the registration | removed |
//!
//! The table reports changes only of the keys that are marked as awaited. So each key that enters
//! or leaves `by_key` must be marked or unmarked there, even while a job has the table.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use flotilla_kv::command::{Role, awaits_idle_entries, found_nothing, resolve};
use flotilla_kv::machine::Answers;
use flotilla_kv::{Args, ArgsBuf, AwaitedKey, Machine, Readiness, awaited_keys};
use flotilla_node_base::event::Now;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::probe;
use flotilla_node_base::small_map::SmallMap;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{
    BlockedId, PacketKind, WakeupItem, WakeupMessage, put_wakeup,
};
use flotilla_raft::{Index, Time};
use flotilla_shard::{NodeId, ShardId};

use crate::leader::reservations::{Claim, Reservations};
use crate::replica::offload::TableChange;
use crate::replica::{Replica, State};
use crate::replicas::{Flags, Replicas};
use crate::wake_warnings::BlockedKeys;

/// The time that a woken client has to take its element, microseconds.
const WAKEUP_TIMEOUT_MICROS: u64 = 100_000;

/// The time that an attempt has for its commit, once the attempt has arrived, microseconds.
const ATTEMPT_TIMEOUT_MICROS: u64 = 1_000_000;

/// The time between two checks for idle entries, microseconds. Redis checks as often.
const POLL_MICROS: u64 = 100_000;

/// If a key has more elements than this, clients of different nodes are woken together: a busy
/// queue can't afford one commit after the other.
const BACKLOG: usize = 32;

/// A blocked client, and its node. The client that blocked first sorts first.
pub(crate) type BlockedClient = (BlockedId, NodeId);

/// The wakeup registrations of a shard.
#[derive(Debug, Default)]
pub struct WakeupRegistry {
    /// All registered clients.
    all: BTreeMap<BlockedClient, Registration>,
    /// The clients that wait for each key, in the order in which they blocked. The table reports
    /// the changes of exactly these keys.
    by_key: BTreeMap<AwaitedKey, BTreeSet<BlockedClient>>,
    /// The clients in `by_key` that run `XREADGROUP`. A missing key wakes them, for an error.
    consumers: BTreeMap<AwaitedKey, BTreeSet<BlockedClient>>,
    /// The clients that wait for idle entries, and the time of the next check of their keys.
    claimers: BTreeSet<BlockedClient>,
    poll_at: Time,
    /// The keys whose queue has changed. One pass over a queue serves all changes of a turn.
    unchecked: BTreeSet<AwaitedKey>,
    /// The woken clients, by the time at which they are late.
    timeouts: BTreeSet<(Time, BlockedClient)>,
    /// The nodes that have left a wakeup unanswered, each with the keys for which its clients were
    /// passed over since. A stopped node so delays others once, however many clients it has.
    silent: SmallMap<NodeId, BTreeSet<AwaitedKey>>,
    /// New clients, each with the index of an entry that was unapplied here when the client came. A
    /// follower may have committed that entry early, and answered its writer (P36). So the client's
    /// keys are checked again once the entry is applied.
    after_early_commit: VecDeque<(Index, BlockedClient)>,
    /// The number of checks so far.
    checks: u64,
    /// All keys of the registered commands, for the warnings to lease holders.
    pub(super) blocked_keys: BlockedKeys,
    pub(crate) reservations: Reservations,
}

/// One blocked client's command, as far as this shard is concerned.
#[derive(Debug)]
struct Registration {
    args: ArgsBuf,
    /// The awaited keys in this shard, in the command's order.
    keys: Vec<(AwaitedKey, Vec<u8>)>,
    /// The keys to reserve, if the command removes elements and waits only in this shard.
    claim: Option<Claim>,
    /// The number of the check that follows the registration, if a new client has found data. A
    /// client that this check wakes was never blocked, and gets no reservation.
    first_check: Option<u64>,
    state: Wait,
    /// Whether the woken client has got [`ATTEMPT_TIMEOUT_MICROS`] for its commit. Each wakeup gets
    /// that extension once.
    is_extended: bool,
}

impl Registration {
    /// Whether the first key with a value has a type that the command refuses.
    fn meets_wrong_type(&self, machine: &Machine) -> bool {
        let mut all = self.keys.iter().map(|(_, key)| machine.readiness(self.args.as_args(), key));
        all.find(|readiness| *readiness != Readiness::Nothing) == Some(Readiness::WrongKind)
    }
}

/// The state of a registered client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wait {
    Blocked,
    /// Woken for an element of this key, which stays the client's until this time.
    Woken(AwaitedKey, Time),
    /// The client has its element, or has let its time pass.
    Over,
}

impl WakeupRegistry {
    /// Whether any client is registered.
    pub fn has_clients(&self) -> bool {
        !self.all.is_empty()
    }

    /// The registered clients, for a simulator.
    pub fn clients(&self) -> impl Iterator<Item = probe::BlockedClient<'_>> {
        self.all.iter().map(|(client, registration)| probe::BlockedClient {
            node: client.1,
            number: client.0.number,
            args: registration.args.as_args(),
            reservation: self.reservations.number_of(*client),
        })
    }

    /// Whether a client waits for this key.
    pub(super) fn is_awaited(&self, key: AwaitedKey) -> bool {
        self.by_key.contains_key(&key) || self.consumers.contains_key(&key)
    }

    /// Whether a push to this key may wake a client whose reservation holds back other writes.
    pub(super) fn would_reserve(&self, key: AwaitedKey) -> bool {
        let clients = self.by_key.get(&key).into_iter().flatten();
        let mut registrations = clients.filter_map(|client| self.all.get(client));
        registrations.any(|it| {
            it.state == Wait::Blocked && it.claim.as_ref().is_some_and(|it| !it.is_cross_shard)
        })
    }

    /// Registers a blocked client. Returns true if a key has a wrong type. The caller then wakes
    /// the client out of turn: its attempt takes no element, and only fetches the error.
    ///
    /// `is_first` holds for the first registration of the client's command, and not for a
    /// repetition.
    pub(crate) fn register(
        &mut self,
        machine: &mut Machine,
        client: BlockedClient,
        (args, is_first): (ArgsBuf, bool),
    ) -> bool {
        // A client registers again after an attempt that has found nothing.
        self.remove(client, |key| machine.set_awaited(key, false));
        let Ok(spec) = resolve(args.as_args()) else { return false };
        let database = args.as_args().database();
        let named = awaited_keys(spec, args.as_args());
        let here =
            named.filter_map(|key| Some((machine.awaited_key(database, key)?, key.to_vec())));
        let keys: Vec<(AwaitedKey, Vec<u8>)> = here.collect();
        let mut supplies = keys.iter().map(|(_, key)| machine.readiness(args.as_args(), key));
        let has_data = supplies.any(|readiness| matches!(readiness, Readiness::For(_)));
        let waits_only_here = awaited_keys(spec, args.as_args()).count() == keys.len();
        // A command that only reads, such as `XREAD`, takes no element from others. A client that
        // waits in several shards may take its element elsewhere.
        let claim = (spec.is_write() && waits_only_here).then(|| {
            let all = spec.keys(args.as_args()).into_iter().flatten();
            let all: Vec<_> = all.map(|(_, key)| machine.awaited_key(database, key)).collect();
            Claim { is_cross_shard: all.contains(&None), keys: all.into_iter().flatten().collect() }
        });
        for (key, _) in &keys {
            machine.set_awaited(*key, true);
            // The data may have come before the registration, and no change would report it.
            self.unchecked.extend(has_data.then_some(*key));
            self.by_key.entry(*key).or_default().insert(client);
            if spec.role == Role::GroupRead {
                self.consumers.entry(*key).or_default().insert(client);
            }
        }
        if awaits_idle_entries(args.as_args()) {
            self.claimers.insert(client);
        }
        let first_check = (is_first && has_data).then_some(self.checks + 1);
        let state = Wait::Blocked;
        let is_extended = false;
        let registration = Registration { args, keys, claim, first_check, state, is_extended };
        // As in Redis, a key of a wrong type is an error only when the command arrives.
        let is_error = is_first && registration.meets_wrong_type(machine);
        self.blocked_keys.add(registration.args.as_args());
        self.all.insert(client, registration);
        is_error
    }

    /// Returns the new clients that an entry up to `applied` has given a key of a wrong type. That
    /// entry may have been acknowledged before they came, so they are owed the error.
    fn take_late_errors(&mut self, machine: &Machine, applied: Index) -> Vec<BlockedClient> {
        let due = self.after_early_commit.partition_point(|(index, _)| *index <= applied);
        let fails = |it: &Registration| it.state == Wait::Blocked && it.meets_wrong_type(machine);
        let clients = self.after_early_commit.drain(..due).map(|(_, client)| client);
        clients.filter(|client| self.all.get(client).is_some_and(fails)).collect()
    }

    /// Unregisters a client. `unawait` gets each key for which no client waits any more.
    fn remove(&mut self, client: BlockedClient, mut unawait: impl FnMut(AwaitedKey)) {
        self.set_state(client, Wait::Over);
        let Some(registration) = self.all.remove(&client) else { return };
        self.blocked_keys.remove(registration.args.as_args());
        self.claimers.remove(&client);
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
            }
        }
    }

    /// Changes a client's state. If the client was woken, the next check wakes others for any
    /// element that the client has left.
    fn set_state(&mut self, client: BlockedClient, state: Wait) {
        let Some(registration) = self.all.get_mut(&client) else { return };
        if let Wait::Woken(_, late_at) = std::mem::replace(&mut registration.state, state) {
            self.timeouts.remove(&(late_at, client));
            self.unchecked.extend(registration.keys.iter().map(|(key, _)| *key));
        }
        match state {
            Wait::Woken(_, late_at) => _ = self.timeouts.insert((late_at, client)),
            Wait::Blocked | Wait::Over => self.reservations.remove(client),
        }
    }

    /// Records that a client's attempt is on its way. A client that was not woken, as at its
    /// timeout, now counts as woken: its node would ignore a wakeup.
    fn on_attempt(&mut self, client: BlockedClient, seq: u64, now: Time) {
        if let Some(Registration { state: Wait::Blocked, claim: Some(_), keys, .. }) =
            self.all.get(&client)
            && let Some(&(key, _)) = keys.first()
        {
            self.set_state(client, Wait::Woken(key, now + WAKEUP_TIMEOUT_MICROS));
            self.reserve(client);
        }
        self.reservations.announce(client, seq);
    }

    /// Ends the reservations whose attempts an entry has executed. A client whose attempt has found
    /// nothing is blocked again at once, so that the next push finds the client waiting.
    #[inline]
    pub(crate) fn on_answers(&mut self, answers: &Answers) {
        if self.reservations.is_empty() {
            return;
        }
        for answer in answers {
            let client = self.reservations.client_of(NodeId(answer.origin.node), answer.seq);
            // Only a reply tells whether the attempt has found an element.
            let Some(client) = client.filter(|_| !answers.reply(answer).is_empty()) else {
                continue;
            };
            let spec = self.all.get(&client).and_then(|it| resolve(it.args.as_args()).ok());
            let is_unserved = spec.is_some_and(|spec| found_nothing(spec, answers.reply(answer)));
            self.set_state(client, if is_unserved { Wait::Blocked } else { Wait::Over });
        }
    }

    /// Records a sign of life of a node, whose clients then get wakeups again.
    fn on_heard(&mut self, node: NodeId) {
        self.unchecked.extend(self.silent.remove(&node).unwrap_or_default());
    }

    /// Drops the registrations of an unreachable node. Clients that still wait will register again.
    pub(crate) fn forget_node(&mut self, table: &mut State, node: NodeId) {
        self.silent.remove(&node);
        let of_node = self.all.keys().filter(|(_, of)| *of == node);
        for client in of_node.copied().collect::<Vec<_>>() {
            self.remove(client, |key| table.change_table(TableChange::Unawait(key)));
        }
    }

    /// Checks the changed keys and the timeouts of woken clients. Returns the clients to wake now.
    ///
    pub(crate) fn collect_wakeups(
        &mut self,
        machine: &mut Machine,
        Now { time: now, wall_ms }: Now,
    ) -> Vec<BlockedClient> {
        if let Some(mut news) = machine.take_awaited_changes() {
            if news.databases_swapped {
                self.register_all_again(machine);
            }
            self.unchecked.append(&mut news.changed);
        }
        while let Some(&(_, client)) = self.timeouts.first().filter(|(at, _)| *at <= now) {
            self.on_late(client, now);
        }
        if !self.claimers.is_empty() && self.poll_at <= now {
            self.poll_at = now + POLL_MICROS;
            let polled = self.claimers.iter().filter_map(|client| self.all.get(client));
            self.unchecked.extend(polled.flat_map(|it| it.keys.iter().map(|(key, _)| *key)));
        }
        self.checks += 1;
        let mut woken = Vec::new();
        for key in std::mem::take(&mut self.unchecked) {
            for (client, reserves) in self.clients_for(machine, key, wall_ms) {
                self.set_state(client, Wait::Woken(key, now + WAKEUP_TIMEOUT_MICROS));
                if reserves {
                    self.reserve(client);
                }
                woken.push(client);
            }
        }
        woken
    }

    /// Handles a woken client whose time has passed. The next check offers its element to later
    /// clients, unless the client's attempt has arrived and is about to commit.
    fn on_late(&mut self, client: BlockedClient, now: Time) {
        let Some(registration) = self.all.get_mut(&client) else { return };
        let has_arrived = self.reservations.has_arrived(client);
        if let Wait::Woken(key, _) = registration.state
            && has_arrived == Some(true)
            && !std::mem::replace(&mut registration.is_extended, true)
        {
            return self.set_state(client, Wait::Woken(key, now + ATTEMPT_TIMEOUT_MICROS));
        }
        // The node has not answered its wakeup. Its other clients are passed over until the node
        // speaks, or each would delay the queue by another timeout.
        if has_arrived == Some(false) {
            self.silent.get_or_default(client.1);
        }
        self.set_state(client, Wait::Over);
    }

    /// Reserves the keys of a woken client's command, if the client has a claim.
    fn reserve(&mut self, client: BlockedClient) {
        let Some(registration) = self.all.get_mut(&client) else { return };
        registration.is_extended = false;
        let Some(claim) = registration.claim.clone() else { return };
        // The keys after the awaited ones are those to which the command pushes, as in `BLMOVE`.
        let mut destinations = claim.keys.iter().skip(registration.keys.len());
        let has_others =
            |key| self.by_key.get(key).is_some_and(|it| it.iter().any(|it| *it != client));
        let is_chained = destinations.any(has_others);
        self.reservations.add(client, claim, is_chained);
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

    /// The clients to wake for a key: as many as the key can serve, minus those already woken for
    /// it. Each comes with whether the client gets a reservation.
    fn clients_for(
        &mut self,
        machine: &Machine,
        key: AwaitedKey,
        wall_ms: u64,
    ) -> Vec<(BlockedClient, bool)> {
        let Some(clients) = self.by_key.get(&key) else { return Vec::new() };
        let mut already_woken = 0;
        // The node of the first client that is woken for this key.
        let mut first_node = None;
        let mut woken = Vec::new();
        // A move to another shard takes longer than a pop, so no pop starts beside one.
        let mut has_woken_mover = false;
        for client in clients {
            let Some(registration) = self.all.get(client) else { continue };
            let is_mover = registration.claim.as_ref().is_some_and(|it| it.is_cross_shard);
            if matches!(registration.state, Wait::Woken(of, _) if of == key) {
                has_woken_mover |= is_mover;
                already_woken += 1;
                first_node.get_or_insert(client.1);
            }
            if registration.state != Wait::Blocked {
                continue;
            }
            // The key is checked again once that node answers.
            if let Some(passed_over) = self.silent.get_mut(&client.1) {
                passed_over.insert(key);
                continue;
            }
            let name = registration.keys.iter().find(|(it, _)| *it == key).map(|(_, name)| name);
            let args = registration.args.as_args();
            match name.map(|name| machine.readiness_at(args, name, wall_ms)) {
                Some(Readiness::For(count)) if count > already_woken => {
                    let has_waited = registration.first_check != Some(self.checks);
                    let claim = registration.claim.as_ref();
                    let claim = claim.filter(|_| has_waited);
                    let is_ordered = claim.is_some_and(|claim| !claim.is_cross_shard);
                    let is_of_other_node = *first_node.get_or_insert(client.1) != client.1;
                    // Only reservations order the attempts of different nodes. Without one, or
                    // beside a move to another shard, this attempt could overtake that of an
                    // earlier client. So it waits for a later check, unless the key has a backlog.
                    if (has_woken_mover || (is_of_other_node && !is_ordered)) && count <= BACKLOG {
                        break;
                    }
                    has_woken_mover |= is_mover;
                    already_woken += 1;
                    woken.push((*client, claim.is_some()));
                }
                // Later clients may wait for another type of value.
                Some(Readiness::WrongKind) => {}
                // A later client of another consumer group may have data.
                Some(Readiness::Nothing) if self.consumers.contains_key(&key) => {}
                // The key has no element left for this client, and so none for later ones.
                _ => break,
            }
        }
        woken
    }

    /// Drops all registrations because the leader or the state machine has changed, and returns
    /// their clients.
    pub(crate) fn end(&mut self, table: &mut State) -> Vec<BlockedClient> {
        self.by_key.keys().for_each(|key| table.change_table(TableChange::Unawait(*key)));
        std::mem::take(self).all.into_keys().collect()
    }

    /// Whether a queue has changed since the last check, or a new client is due for a second look.
    pub(crate) fn has_unchecked(&self, applied: Index) -> bool {
        !self.unchecked.is_empty()
            || self.after_early_commit.front().is_some_and(|it| it.0 <= applied)
    }

    /// The next timeout of a woken client, or the next check for idle entries.
    pub(crate) fn deadline(&self) -> Time {
        let poll_at = if self.claimers.is_empty() { Time::NEVER } else { self.poll_at };
        self.timeouts.first().map_or(poll_at, |(at, _)| poll_at.min(*at))
    }
}

/// Handles a message from `node`: a wakeup for a client here, or news of a client there.
///
/// `since` identifies the client. A node that does not lead the shard ignores the news: the
/// client's node registers again with the next leader.
pub(crate) fn on_item(
    facts: &Facts,
    io: &mut Io,
    replicas: &mut Replicas,
    node: NodeId,
    (shard, since, news): WakeupItem<'_>,
) {
    if news == WakeupMessage::Wake {
        return io.notifications.woken.push((shard, since));
    }
    let client = (since, node);
    let replica = replicas.get_mut(shard).filter(|replica| replica.lead.is_some());
    let Some(Replica { lead: Some(lead), state, applied, .. }) = replica else { return };
    lead.wakeups.on_heard(node);
    let is_woken = match (news, state) {
        (WakeupMessage::Attempt { seq }, _) => {
            lead.wakeups.on_attempt(client, seq, facts.last_now.time);
            false
        }
        (WakeupMessage::Register { is_first, command }, State::Serving(machine)) => {
            let Ok(args) = Args::parse(command) else { return };
            // A follower may have committed the entry `last_early` and answered its writer. This
            // client must see that write, so its keys are checked again once the entry is applied.
            if is_first && lead.waking.last_early > *applied {
                lead.wakeups.after_early_commit.push_back((lead.waking.last_early, client));
            }
            lead.wakeups.register(machine, client, (args.into(), is_first))
        }
        // The table is away or loading, so the leader can't check the keys. The woken client's
        // attempt waits for the table, and the client then registers again.
        (WakeupMessage::Register { .. }, _) => true,
        (WakeupMessage::Cancel, table) => {
            lead.wakeups.remove(client, |key| table.change_table(TableChange::Unawait(key)));
            false
        }
        _ => false,
    };
    if is_woken {
        send_wakeups(facts, io, shard, vec![client]);
    }
}

/// Wakes the clients whose keys now have data.
#[inline]
pub(crate) fn wake_clients(facts: &Facts, io: &mut Io, replicas: &mut Replicas, now: Time) {
    let summary = replicas.summary();
    if !summary.has(Flags::WAKEUPS) && summary.wakeups_at > now {
        return;
    }
    for shard in replicas.shards_of(|it| it.has(Flags::WAKEUPS) || it.wakeups_at <= now) {
        let Some(replica) = replicas.get_mut(shard) else { continue };
        if let Replica { lead: Some(lead), state: State::Serving(machine), applied, .. } = replica {
            let when = Now { time: now, ..facts.last_now };
            send_wakeups(facts, io, shard, lead.wakeups.collect_wakeups(machine, when));
            send_wakeups(facts, io, shard, lead.wakeups.take_late_errors(machine, *applied));
        }
    }
}

/// Holds back the staged commands that would overtake the attempts of woken clients. Must follow
/// [`wake_clients`], whose reservations take over from the applied pushes.
#[inline]
pub(crate) fn await_attempts(replicas: &mut Replicas) {
    if !replicas.summary().has(Flags::RESERVATIONS) {
        return;
    }
    for shard in replicas.shards_of(|it| it.has(Flags::RESERVATIONS)) {
        if let Some(Replica { lead: Some(lead), state: State::Serving(machine), applied, .. }) =
            replicas.get_mut(shard)
        {
            lead.pushes.on_applied(*applied);
            lead.await_attempts(machine);
        }
    }
}

/// Sends wakeups to the nodes of these clients.
pub(crate) fn send_wakeups(
    facts: &Facts,
    io: &mut Io,
    shard: ShardId,
    clients: Vec<BlockedClient>,
) {
    for (since, node) in clients {
        if node == facts.me {
            io.notifications.woken.push((shard, since));
        } else if let Some(outbox) = io.peers.outbox(node) {
            outbox.has_wakeups = true;
            outbox.add(PacketKind::Wakeups, |out| {
                put_wakeup(out, (shard, since, WakeupMessage::Wake));
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use flotilla_kv::{ChunkHead, ChunkWriter, EntryWriter, Origin, TABLE_VERSION};
    use flotilla_shard::{SLOTS, Slot, slot_of};

    use super::*;

    const NODE: NodeId = NodeId(2);

    /// Applies an entry that pushes one element to a list.
    fn push(machine: &mut Machine, key: &[u8]) {
        let index = machine.applied_index() + 1;
        let origin = Origin { node: 1, incarnation: 1, nonce: 1, lane: 0 };
        let unsettled = (index == 1).then(Vec::new);
        let head = ChunkHead { origin, epoch: 1, acked: 0, floor: 0, unsettled };
        let mut chunk = ChunkWriter::begin(&head);
        let args = ArgsBuf::from_slices(&[b"RPUSH", key, b"element"]);
        chunk.push(index, slot_of(key).0, 0, false, args.as_args());
        let mut entry = EntryWriter::new(TABLE_VERSION, 1_000, None);
        entry.push_chunk(&chunk.finish());
        let applied = machine.apply(index, &entry.finish(), &mut Answers::default());
        applied.expect("the entry names no checkpoint");
    }

    /// The clients that a check at this time wakes.
    fn woken(
        wakeups: &mut WakeupRegistry,
        machine: &mut Machine,
        time: Time,
    ) -> Vec<BlockedClient> {
        wakeups.collect_wakeups(machine, Now { time, wall_ms: 1_000 })
    }

    #[test]
    fn passed_over_client_is_woken_when_its_silent_node_answers() {
        let mut machine = Machine::new(1, &[(Slot(0), Slot(SLOTS - 1))]);
        let mut wakeups = WakeupRegistry::default();
        let first = (BlockedId { at_ms: 0, number: 1 }, NODE);
        let second = (BlockedId { at_ms: 0, number: 2 }, NODE);
        for (client, key) in [(first, b"a"), (second, b"b")] {
            let args = ArgsBuf::from_slices(&[b"BLPOP", key, b"0"]);
            wakeups.register(&mut machine, client, (args, true));
        }
        push(&mut machine, b"a");
        assert_eq!(woken(&mut wakeups, &mut machine, Time(0)), [first]);

        // The node leaves that wakeup unanswered.
        let late = Time(WAKEUP_TIMEOUT_MICROS);
        assert_eq!(woken(&mut wakeups, &mut machine, late), []);
        push(&mut machine, b"b");
        assert_eq!(woken(&mut wakeups, &mut machine, late), [], "the node is silent");

        wakeups.on_heard(NODE);
        assert_eq!(woken(&mut wakeups, &mut machine, late), [second]);
    }
}
