//! No read and no early commit comes between a push and the pop of a blocked client (P17).
//!
//! An entry *wakes* a client if the client was registered before the leader proposed the entry, and
//! the entry gives one of its keys data. The check finds such entries in the leader's tables.
//!
//! A consumer in `XREADGROUP` is also woken, for an error, when its stream is removed. The check
//! leaves out an eviction or an expiry of the stream: no client gets a reply for these, and Redis
//! too may run a command between the removal and the error.
//!
//! - No follower commits a waking entry before the leader (P36).
//! - While the leader has reserved the client's keys, no read that began after the entry's commit
//!   sees those keys: at the leader, at a follower (P6), or at a lease holder (P37).

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use flotilla_kv::command::{Family, Spec, awaits_idle_entries, entry_of};
use flotilla_kv::eviction::is_eviction;
use flotilla_kv::{Args, ArgsBuf, Machine, Readiness, awaited_keys};
use flotilla_node::Node;
use flotilla_node::probe::{BlockedClient, Reply};
use flotilla_raft::{Index, Raft, Term};
use flotilla_shard::{NodeId, ShardId};

use crate::clock::{MILLI, Micros};

/// A reservation counts for this long. A leader that is paused or cut off may keep it for ever.
const RESERVED_FOR: Micros = 100 * MILLI;

/// A blocked client's node and number.
type ClientId = (NodeId, u64);

/// The blocked clients of one shard, as of the last turn of its latest leader.
#[derive(Debug, Default)]
pub(super) struct Reservations {
    leader: usize,
    term: Term,
    /// The leader's applied index.
    applied: Index,
    /// The entries that a follower has committed first, until the leader has applied them.
    early: Vec<RangeInclusive<Index>>,
    clients: BTreeMap<ClientId, Client>,
    /// Whether the leader's last table had scripts that run in a later entry than their own.
    has_waiting_scripts: bool,
    /// The replies of the running turn that have shown reserved keys, unless the turn has ended the
    /// reservation before.
    suspects: Vec<(ClientId, String)>,
}

#[derive(Debug)]
struct Client {
    args: ArgsBuf,
    /// The leader has proposed the later entries with this client in mind.
    registered_at: Index,
    has_data: bool,
    /// None of the command's keys expires before this time.
    lives_until_ms: u64,
    /// The entry of the running turn that wakes the client.
    woken_by: Option<Index>,
    reserved: Option<Reserved>,
}

/// A reservation that the leader has made in the turn of the waking entry.
#[derive(Clone, Copy, Debug)]
struct Reserved {
    number: u64,
    entry: Index,
    until: Micros,
}

impl Reservations {
    /// Looks for the clients that the last entry of a machine's table wakes.
    pub(super) fn on_applied(&mut self, machine: usize, table: &Machine, entry: &[u8]) {
        if machine != self.leader || self.clients.is_empty() {
            return;
        }
        let index = Index(table.applied_index());
        for client in self.clients.values_mut() {
            let args = client.args.as_args();
            let had_data = client.has_data;
            let may_lose_key = client.lives_until_ms <= table.clock_ms() || is_eviction(entry);
            client.has_data = has_data(table, args);
            client.lives_until_ms = lives_until_ms(table, args);
            if !client.has_data {
                client.woken_by = None;
            } else if !had_data && index > client.registered_at && !self.has_waiting_scripts {
                let exists = |key: &[u8]| table.contains_key(args.database(), key);
                if !may_lose_key || ready_keys(table, args).any(exists) {
                    client.woken_by = Some(index);
                }
            }
        }
        self.has_waiting_scripts = has_waiting_scripts(table);
    }

    /// Records that a replica is the first to commit the entries after `before`.
    pub(super) fn on_first_commit(&mut self, before: Index, core: &Raft) {
        if !core.is_leader() && core.term() == self.term {
            self.early.push(before.next()..=core.commit_index());
        }
    }

    /// Notes a reply that shows reserved keys. `committed` is the commit at the read's start.
    pub(super) fn on_reply(&mut self, reply: Reply<'_>, committed: Index, now: Micros) {
        let applied = Index(reply.table.applied_index());
        // A table that is ahead of the leader's may have the client's pop.
        if self.clients.is_empty() || applied > self.applied {
            return;
        }
        for (id, client) in &self.clients {
            let Some(Reserved { entry, until, .. }) = client.reserved else { continue };
            let args = client.args.as_args();
            if entry <= committed.min(applied)
                && now < until
                && may_see_queues_of(reply.args, args)
                && has_data(reply.table, args)
            {
                let words = reply.args.iter().collect::<Vec<_>>().join(&b' ');
                let (read, words) = (reply.read, words.escape_ascii());
                let wrong = format!("{read:?} of {words} sees what entry {entry} has reserved");
                self.suspects.push((*id, wrong));
            }
        }
    }

    /// Reads of the keys that are reserved now, for a lease holder to try.
    pub(super) fn trial_reads(&self, now: Micros) -> Vec<ArgsBuf> {
        let mut reads = Vec::new();
        for client in self.clients.values() {
            if client.reserved.is_some_and(|reserved| now < reserved.until) {
                let args = client.args.as_args();
                for key in keys_of(args) {
                    let mut read = ArgsBuf::from_slices(&[b"EXISTS", key]);
                    read.set_database(args.database());
                    reads.push(read);
                }
            }
        }
        reads
    }

    /// Judges a node's turn. Returns the number of clients that the turn's entries have woken.
    pub(super) fn end_turn(
        &mut self,
        machine: usize,
        node: &Node,
        shard: ShardId,
        now: Micros,
    ) -> Result<u64, String> {
        let core = node.core(shard).filter(|core| core.is_leader() && core.term() >= self.term);
        let mut woken = 0;
        if let Some(core) = core {
            if core.term() > self.term {
                *self = Self { leader: machine, term: core.term(), ..Self::default() };
            }
            woken = self.follow_leader(node, shard, core, now)?;
        } else if machine == self.leader {
            self.clients.clear();
        }
        let is_reserved = |id: &ClientId| self.clients.get(id).is_some_and(Client::is_reserved);
        let wrong = self.suspects.drain(..).find(|(id, _)| is_reserved(id));
        wrong.map_or(Ok(woken), |(_, wrong)| Err(wrong))
    }

    fn follow_leader(
        &mut self,
        node: &Node,
        shard: ShardId,
        core: &Raft,
        now: Micros,
    ) -> Result<u64, String> {
        let table = node.table(shard);
        let mut before = std::mem::take(&mut self.clients);
        let mut woken = 0;
        for blocked in node.blocked_clients(shard).filter(|it| takes_elements(it.args)) {
            let id = (blocked.node, blocked.number);
            let mut client = before.remove(&id).unwrap_or_else(|| Client {
                args: blocked.args.into(),
                registered_at: core.last_index(),
                has_data: table.is_none_or(|table| has_data(table, blocked.args)),
                lives_until_ms: table.map_or(0, |table| lives_until_ms(table, blocked.args)),
                woken_by: None,
                reserved: None,
            });
            client.reserved.take_if(|it| Some(it.number) != blocked.reservation);
            if let Some(entry) = client.woken_by.take() {
                woken += 1;
                self.on_woken(&mut client, blocked, entry, now)?;
            }
            self.clients.insert(id, client);
        }
        if let Some(table) = table {
            self.applied = Index(table.applied_index());
            self.has_waiting_scripts = !self.clients.is_empty() && has_waiting_scripts(table);
        }
        self.early.retain(|entries| *entries.end() > self.applied);
        Ok(woken)
    }

    fn on_woken(
        &mut self,
        client: &mut Client,
        blocked: BlockedClient<'_>,
        entry: Index,
        now: Micros,
    ) -> Result<(), String> {
        if self.early.iter().any(|entries| entries.contains(&entry)) {
            return Err(format!("a follower has committed entry {entry}, which wakes a client"));
        }
        // An earlier suspect must not be judged by this reservation.
        self.suspects.retain(|(id, _)| *id != (blocked.node, blocked.number));
        let until = now + RESERVED_FOR;
        client.reserved = blocked.reservation.map(|number| Reserved { number, entry, until });
        Ok(())
    }
}

impl Client {
    fn is_reserved(&self) -> bool {
        self.reserved.is_some()
    }
}

/// Whether a blocking command removes elements, and only an entry can give it any.
fn takes_elements(args: Args<'_>) -> bool {
    entry_of(args).is_some_and(Spec::is_write) && !awaits_idle_entries(args)
}

fn has_data(table: &Machine, args: Args<'_>) -> bool {
    ready_keys(table, args).next().is_some()
}

/// The keys for which a blocking command would get a reply. A consumer gets one for a missing key.
fn ready_keys<'a>(table: &Machine, args: Args<'a>) -> impl Iterator<Item = &'a [u8]> {
    let keys = entry_of(args).into_iter().flat_map(move |spec| awaited_keys(spec, args));
    keys.filter(move |key| {
        table.awaited_key(args.database(), key).is_some()
            && matches!(table.readiness(args, key), Readiness::For(1..))
    })
}

fn lives_until_ms(table: &Machine, args: Args<'_>) -> u64 {
    let has_ttl = table.expiring_by(u64::MAX).is_read_by(args);
    if has_ttl { table.next_expiry_ms().unwrap_or(0) } else { u64::MAX }
}

fn has_waiting_scripts(table: &Machine) -> bool {
    table.has_deferred() || table.long_script().is_some()
}

/// Whether a client's read names a key of a blocking command, and can show a queue.
fn may_see_queues_of(read: Args<'_>, blocked: Args<'_>) -> bool {
    let Some(spec) = entry_of(read) else { return false };
    let is_blind =
        matches!(spec.family, Family::String | Family::Bitmap | Family::Hash | Family::Set);
    !is_blind
        && !spec.is_own()
        && read.database() == blocked.database()
        && keys_of(read).any(|key| keys_of(blocked).any(|other| other == key))
}

fn keys_of(args: Args<'_>) -> impl Iterator<Item = &[u8]> {
    let keys = entry_of(args).and_then(|spec| spec.keys(args).ok());
    keys.into_iter().flatten().map(|(_, key)| key)
}
