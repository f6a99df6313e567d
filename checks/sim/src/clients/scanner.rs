//! The client that lists all keys as a cluster client does: at each announced primary (P10).
//!
//! The scanner first writes a few keys that *stay*: no client removes them. In each *round*, the
//! scanner reads one node's map, and asks each primary of that map. A round counts if all those
//! primaries announce the same map before and after they plan the commands.
//!
//! | command | must hold |
//! |---|---|
//! | `SCAN` | finds each key that stays, also if slots or primaries change between two pages |
//! | `KEYS` | lists each key that stays, and no key twice; judged unless keys move meanwhile |
//! | `DBSIZE` | counts each key that stays; in `MULTI`, just the keys that `KEYS` lists |
//!
//! An election, a lost link or a silent node can give slots to another primary and back between two
//! equal maps. So a round judges only `SCAN` if one of its primaries has changed its map meanwhile.
//!
//! None of these excuses applies while one shard has all slots: any map of that time must do. So
//! some rounds then go by the map of an earlier round.
//!
//! In some runs the scanner uses plain ports, where one node has all keys.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_node::PortKind;
use flotilla_resp::Value;
use flotilla_shard::{SLOTS, SlotMap};

use super::poller::{Poller, Received};
use crate::clock::{MILLI, Micros, SECOND};
use crate::cluster::Cluster;
use crate::features::Feature;
use crate::mixed::PREFIX;
use crate::network::{Party, Piece};

/// The usual time between two rounds, and between the pages of a slow round.
const PACE: Micros = 240 * MILLI;
/// A round ends without a result after this time.
const PATIENCE: Micros = 2 * SECOND;
/// The number of keys that stay. Nearly always, each of five primaries has one.
const STAYING: usize = 16;
/// The chance that a round goes by an earlier map of one shard.
const OLD_MAP_PERCENT: u64 = 50;

/// The client.
#[derive(Debug)]
pub(super) struct Scanner {
    /// A connection to each machine.
    pollers: Vec<Poller<Purpose>>,
    port: PortKind,
    /// Whether the cluster has acknowledged the keys that stay.
    has_keys: bool,
    /// An earlier round's map of one shard, and the epoch of its placement of keys.
    old_map: Option<(Vec<Range>, u64)>,
    round: Option<Round>,
}

/// The meaning of a reply.
#[derive(Clone, Copy, Debug)]
enum Purpose {
    Write,
    /// The map that begins a round.
    Map,
    /// A primary's own map.
    SameMap,
    /// A primary's name. An outdated address may belong to another node by now.
    Name,
    Keys,
    Count,
    /// The `EXEC` of `KEYS` and `DBSIZE`.
    KeysAndCount,
    Page,
    Ignored,
}

/// A range of slots: its length, and the name and the machine of its primary.
type Range = (i64, Value, usize);

#[derive(Debug, Default)]
struct Round {
    began: Micros,
    map: Vec<Range>,
    /// The machines that owe a reply, or have further pages.
    open: BTreeSet<usize>,
    /// The epoch of the newest placement of keys, if all primaries knew it when they were asked.
    epoch: Option<u64>,
    /// Whether a machine was down when the primaries were asked.
    lacks_node: bool,
    /// The time when the primaries were asked.
    asked_at: Micros,
    /// The `COUNT` of each page.
    page_keys: u64,
    /// Whether the scanner pauses between two pages.
    is_slow: bool,
    /// The cursors of the pages that wait for the end of that pause, by machine.
    cursors: BTreeMap<usize, String>,
    scanned: BTreeSet<Vec<u8>>,
    listed: Vec<Vec<u8>>,
    counted: i64,
}

/// The end of a round before its last reply.
enum Break {
    /// The replies prove nothing.
    Void,
    Wrong(String),
}

impl Scanner {
    pub(super) fn start(cluster: &mut Cluster) -> Self {
        let port = cluster.config.workload.scanned_port;
        let count = if port.is_some() { cluster.machines.len() } else { 0 };
        let pollers: Vec<_> = (0..count).map(|at| Poller::new(Party::Scanner { at })).collect();
        if let Some(first) = pollers.first() {
            first.wake_after(cluster, MILLI);
        }
        let port = port.unwrap_or(PortKind::Plain);
        Self { pollers, port, has_keys: false, old_map: None, round: None }
    }

    /// One of the keys that stay, for the operator who moves keys.
    pub(super) fn movable_key(&self) -> Option<Vec<u8>> {
        staying_keys().next().filter(|_| self.has_keys).map(String::into_bytes)
    }

    pub(super) fn poll(&mut self, cluster: &mut Cluster) {
        if !cluster.is_in_fault_phase() {
            self.round = None;
            return self.pollers.iter_mut().for_each(|poller| poller.hang_up(cluster));
        }
        // Its peers take over a node's slots for only a part of the time that the node is down.
        let pace = if lacks_node(cluster) { PACE / 4 } else { PACE };
        self.pollers[0].wake_after(cluster, pace);
        if !self.has_keys {
            let machine = cluster.random.position(self.pollers.len());
            self.pollers[0].connect(cluster, machine, PortKind::Plain);
            return;
        }
        // A connection outlasts a power cut, and a short run is over before any timeout.
        let runs = |cluster: &Cluster, at: &usize| cluster.node_at(*at).is_some();
        let is_stuck = |round: &Round| {
            cluster.now - round.began > PATIENCE || !round.open.iter().all(|at| runs(cluster, at))
        };
        if self.round.as_ref().is_some_and(is_stuck) {
            self.abandon_round(cluster);
        }
        let mut ready = self.connect_all(cluster);
        ready.retain(|at| runs(cluster, at));
        match &mut self.round {
            Some(round) => {
                for (at, cursor) in std::mem::take(&mut round.cursors) {
                    self.pollers[at].send(cluster, [round.page_at(&cursor)]);
                }
            }
            None if ready.is_empty() => {}
            None => {
                let first = *cluster.random.pick(&ready);
                self.begin_round(cluster, first);
            }
        }
    }

    pub(super) fn on_dialed(&mut self, cluster: &mut Cluster, at: usize, id: Option<u64>) {
        self.pollers[at].on_dialed(id);
        if !cluster.is_in_fault_phase() {
            self.pollers[at].hang_up(cluster);
        } else if !self.has_keys {
            let pairs: Vec<String> = staying_keys().map(|key| key + " v").collect();
            self.pollers[at].send(cluster, [(format!("MSET {}", pairs.join(" ")), Purpose::Write)]);
        }
    }

    pub(super) fn receive(&mut self, cluster: &mut Cluster, at: usize, id: u64, piece: Piece) {
        self.pollers[at].receive(id, piece);
        while let Some(Received::Reply(purpose, reply)) = self.pollers[at].take() {
            cluster.trace_line(|| format!("the scanner has {purpose:?} of {}: {reply:?}", at + 1));
            match self.on_reply(cluster, at, purpose, &reply) {
                Ok(()) => {}
                Err(Break::Void) => self.abandon_round(cluster),
                Err(Break::Wrong(wrong)) => return cluster.fail(format!("the scanner: {wrong}")),
            }
        }
        let is_open = self.round.as_ref().is_some_and(|round| round.open.contains(&at));
        if is_open && !self.pollers[at].is_connected() {
            self.abandon_round(cluster);
        }
    }

    /// Dials the machines without a connection. Returns the machines that may be asked.
    fn connect_all(&mut self, cluster: &mut Cluster) -> Vec<usize> {
        let machines = 0..self.pollers.len();
        machines.filter(|at| self.pollers[*at].connect(cluster, *at, self.port)).collect()
    }

    fn begin_round(&mut self, cluster: &mut Cluster, first: usize) {
        // The clients of a long run have hundreds of keys.
        let sizes = if cluster.config.is_short() { [2, 6, 1_000] } else { [40, 1_000, 1_000] };
        self.round = Some(Round {
            began: cluster.now,
            open: [first].into(),
            page_keys: *cluster.random.pick(&sizes),
            is_slow: cluster.random.chance(20),
            ..Round::default()
        });
        if self.port == PortKind::Cluster {
            self.pollers[first].send(cluster, [("CLUSTER SLOTS".to_owned(), Purpose::Map)]);
        } else {
            self.ask_primaries(cluster);
        }
    }

    /// Ends the round without a result, and drops the replies that are still to come.
    fn abandon_round(&mut self, cluster: &mut Cluster) {
        for at in self.round.take().into_iter().flat_map(|round| round.open) {
            self.pollers[at].hang_up(cluster);
        }
    }

    fn ask_primaries(&mut self, cluster: &mut Cluster) {
        let round = self.round.as_mut().expect("a round has begun");
        let newest = cluster.checkers.slots.newest_epoch();
        let epoch_of = |at: &usize| cluster.node_at(*at)?.slot_maps().next().map(SlotMap::epoch);
        round.epoch = round.open.iter().all(|at| epoch_of(at) == Some(newest)).then_some(newest);
        round.lacks_node = lacks_node(cluster);
        round.asked_at = cluster.now;

        let command = |line: &str, purpose| (line.to_owned(), purpose);
        let mut commands = vec![round.page_at("0")];
        if cluster.random.chance(25) {
            commands.extend(["MULTI", "KEYS *", "DBSIZE"].map(|it| command(it, Purpose::Ignored)));
            commands.push(command("EXEC", Purpose::KeysAndCount));
        } else {
            commands.extend([command("KEYS *", Purpose::Keys), command("DBSIZE", Purpose::Count)]);
        }
        if self.port == PortKind::Cluster {
            commands.insert(0, command("CLUSTER MYID", Purpose::Name));
            commands.insert(1, command("CLUSTER SLOTS", Purpose::SameMap));
            commands.push(command("CLUSTER SLOTS", Purpose::SameMap));
        }
        for at in &round.open {
            self.pollers[*at].send(cluster, commands.clone());
        }
    }

    fn on_reply(
        &mut self,
        cluster: &mut Cluster,
        at: usize,
        purpose: Purpose,
        reply: &Value,
    ) -> Result<(), Break> {
        let Some(round) = &mut self.round else {
            // Only the write is sent outside a round, and on another port.
            self.pollers[at].hang_up(cluster);
            self.has_keys = reply.as_error().is_none();
            if self.has_keys {
                self.connect_all(cluster);
            }
            return Ok(());
        };
        // The sessions judge the causes of errors.
        if reply.as_error().is_some() {
            return Err(Break::Void);
        }
        match purpose {
            Purpose::Map => return self.on_map(cluster, reply),
            Purpose::SameMap if !round.may_go_on(&map_in(cluster, reply)?) => {
                return Err(Break::Void);
            }
            Purpose::Name if !round.map.iter().any(|it| it.1 == *reply && it.2 == at) => {
                return Err(Break::Void);
            }
            Purpose::Keys => round.listed.extend(keys_in(reply)?),
            Purpose::Count => round.counted += count_in(reply)?,
            Purpose::KeysAndCount => round.on_transaction(cluster, reply)?,
            Purpose::Page => match round.on_page(reply)? {
                Some(cursor) if round.is_slow => drop(round.cursors.insert(at, cursor)),
                Some(cursor) => self.pollers[at].send(cluster, [round.page_at(&cursor)]),
                None => {}
            },
            Purpose::Write | Purpose::SameMap | Purpose::Name | Purpose::Ignored => {}
        }
        if self.pollers[at].is_idle() && !round.cursors.contains_key(&at) {
            round.open.remove(&at);
        }
        match self.round.take_if(|round| round.open.is_empty()) {
            Some(round) => round.judge(cluster).map_err(Break::Wrong),
            None => Ok(()),
        }
    }

    fn on_map(&mut self, cluster: &mut Cluster, reply: &Value) -> Result<(), Break> {
        let mut map = map_in(cluster, reply)?;
        let epoch = cluster.checkers.slots.newest_epoch();
        if is_of_one_shard(&map) {
            match &self.old_map {
                Some((old, at)) if *at == epoch && cluster.random.chance(OLD_MAP_PERCENT) => {
                    map.clone_from(old);
                }
                _ => self.old_map = Some((map.clone(), epoch)),
            }
        }
        let primaries: BTreeSet<usize> = map.iter().map(|(.., machine)| *machine).collect();
        if !primaries.iter().all(|at| self.pollers[*at].is_connected()) {
            self.round = None;
            return Ok(());
        }
        let round = self.round.as_mut().expect("a round has begun");
        (round.map, round.open) = (map, primaries);
        self.ask_primaries(cluster);
        Ok(())
    }
}

impl Round {
    fn page_at(&self, cursor: &str) -> (String, Purpose) {
        (format!("SCAN {cursor} COUNT {}", self.page_keys), Purpose::Page)
    }

    /// Takes the keys of a page. Returns the cursor of the next page, if there is one.
    fn on_page(&mut self, reply: &Value) -> Result<Option<String>, Break> {
        let [Value::Bulk(cursor), keys] = elements(reply) else { return Err(malformed(reply)) };
        self.scanned.extend(keys_in(keys)?);
        Ok((cursor != b"0").then(|| cursor.escape_ascii().to_string()))
    }

    fn on_transaction(&mut self, cluster: &Cluster, reply: &Value) -> Result<(), Break> {
        let [keys, count] = elements(reply) else { return Err(malformed(reply)) };
        let keys = keys_in(keys)?;
        let count = count_in(count)?;
        // An expired key counts until it is purged.
        let may_expire = cluster.config.features.has(Feature::Expiry)
            || cluster.config.workload.expiring_percent > 0;
        if count < keys.len() as i64 || (count > keys.len() as i64 && !may_expire) {
            let wrong = format!("a transaction lists {} keys, and counts {count}", keys.len());
            return Err(Break::Wrong(wrong));
        }
        self.listed.extend(keys);
        self.counted += count;
        Ok(())
    }

    /// Whether the round counts, if one of its primaries has this map.
    fn may_go_on(&self, map: &[Range]) -> bool {
        *map == self.map || (is_of_one_shard(map) && is_of_one_shard(&self.map))
    }

    /// Whether a primary has changed its map since the scanner asked, if only for a moment.
    fn has_map_changed(&self, cluster: &Cluster) -> bool {
        let mut announced = self.map.iter().filter_map(|(.., at)| cluster.hosts.announced.get(at));
        announced.any(|announced| announced.since >= self.asked_at)
    }

    /// Judges the replies of all primaries together.
    fn judge(&self, cluster: &mut Cluster) -> Result<(), String> {
        if let Some(key) = staying_keys().find(|key| !self.scanned.contains(key.as_bytes())) {
            return Err(format!("SCAN misses {key}"));
        }
        let has_moved = self.epoch != Some(cluster.checkers.slots.newest_epoch());
        cluster.counters.scans_checked += 1;
        cluster.counters.scans_without_a_node += u64::from(self.lacks_node);
        cluster.counters.scans_across_moves += u64::from(has_moved);
        let has_new_primaries = !is_of_one_shard(&self.map) && self.has_map_changed(cluster);
        if (has_moved || has_new_primaries) && !self.map.is_empty() {
            return Ok(());
        }
        let mut listed = BTreeSet::new();
        if let Some(key) = self.listed.iter().find(|key| !listed.insert(key.as_slice())) {
            return Err(format!("KEYS lists {} twice", key.escape_ascii()));
        }
        if let Some(key) = staying_keys().find(|key| !listed.contains(key.as_bytes())) {
            return Err(format!("KEYS misses {key}"));
        }
        if self.counted < STAYING as i64 {
            return Err(format!("DBSIZE counts {} keys, but {STAYING} stay", self.counted));
        }
        Ok(())
    }
}

fn is_of_one_shard(map: &[Range]) -> bool {
    map.len() == 1
}

/// Whether a member of the cluster is down.
fn lacks_node(cluster: &Cluster) -> bool {
    cluster.machines.iter().any(|machine| machine.founded && machine.process.is_none())
}

fn staying_keys() -> impl Iterator<Item = String> {
    (0..STAYING).map(|number| format!("{PREFIX}stays:{number}"))
}

/// The ranges in a reply of `CLUSTER SLOTS`. A node that starts or joins may lack some.
fn map_in(cluster: &Cluster, reply: &Value) -> Result<Vec<Range>, Break> {
    let mut map = Vec::new();
    for range in elements(reply) {
        let [Value::Integer(first), Value::Integer(last), primary, ..] = elements(range) else {
            return Err(malformed(reply));
        };
        let [Value::Bulk(ip), Value::Integer(port), name, ..] = elements(primary) else {
            return Err(malformed(reply));
        };
        let address = format!("{}:{port}", ip.escape_ascii());
        let (machine, _) = cluster.machine_at(&address).ok_or(Break::Void)?;
        map.push((last + 1 - first, name.clone(), machine));
    }
    let slots: i64 = map.iter().map(|(slots, ..)| slots).sum();
    if slots == i64::from(SLOTS) { Ok(map) } else { Err(Break::Void) }
}

fn keys_in(reply: &Value) -> Result<Vec<Vec<u8>>, Break> {
    let Value::Array(keys) = reply else { return Err(malformed(reply)) };
    Ok(keys.iter().filter_map(Value::as_bytes).map(Vec::from).collect())
}

fn count_in(reply: &Value) -> Result<i64, Break> {
    if let Value::Integer(count) = reply { Ok(*count) } else { Err(malformed(reply)) }
}

fn elements(reply: &Value) -> &[Value] {
    if let Value::Array(elements) = reply { elements } else { &[] }
}

fn malformed(reply: &Value) -> Break {
    Break::Wrong(format!("the reply {reply:?} is malformed"))
}
