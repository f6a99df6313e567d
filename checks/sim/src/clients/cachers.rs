//! Cachers: clients that keep values until `CLIENT TRACKING` invalidates them (P28).
//!
//! Cachers read the keys of the sessions, and a few keys that they write themselves. A cached value
//! is *stale* once a read that was sent after its arrival returns another value. The invalidation
//! must then come before the next reply if the same connection has made that read, and else within
//! a bound, whatever happens to the links of the cacher's node.

use std::collections::BTreeMap;

use flotilla_node::PortKind;
use flotilla_resp::Value;

use super::poller::{Poller, Received};
use crate::acts::Key;
use crate::clock::{MILLI, Micros};
use crate::cluster::Cluster;
use crate::features::Feature;
use crate::mixed::PREFIX;
use crate::network::{Party, Piece};
use crate::pairs::Actors;

const CACHERS: usize = 3;
const OWN_KEYS: u64 = 4;
/// The usual time between two pipelines of a cacher.
const PACE: Micros = 50 * MILLI;
/// A value stays stale for fewer election timeouts than this: a leader that is cut off needs two to
/// step down, and its subscribers need three to notice.
const STALE_TIMEOUTS: u64 = 8;
/// The first bytes of the dumps that hold times: streams, and hashes with expiring fields.
const TIMED_TYPES: [u8; 7] = [15, 19, 21, 24, 25, 26, 27];
/// The options of `CLIENT TRACKING ON`.
const MODES: [&str; 7] =
    ["", " NOLOOP", " OPTIN", " OPTOUT NOLOOP", " BCAST", " BCAST NOLOOP", " BCAST PREFIX mix:"];

/// All cachers.
#[derive(Debug)]
pub(crate) struct Cachers {
    all: Vec<Cacher>,
    is_ending: bool,
}

#[derive(Debug)]
struct Cacher {
    poller: Poller<Purpose>,
    mode: &'static str,
    database: u8,
    cache: BTreeMap<String, Cached>,
}

#[derive(Debug)]
struct Cached {
    value: Value,
    arrived: Micros,
    /// Since when the value is known to be stale, and the cacher's node could have said so.
    stale_since: Option<Micros>,
    /// Whether the cacher's own connection has returned another value.
    is_contradicted: bool,
}

#[derive(Debug)]
enum Purpose {
    /// The connection is of no use if this command fails.
    Setup,
    /// The reply has the values of these keys, and the request was sent at this time.
    Read(Vec<String>, Micros),
    /// The invalidations for all earlier replies precede this reply.
    Fence,
}

impl Cachers {
    pub(super) fn start(cluster: &mut Cluster) -> Self {
        let count = if cluster.config.features.has(Feature::Tracking) { CACHERS } else { 0 };
        let start = |at| {
            let poller = Poller::new(Party::Cacher { at });
            poller.wake_after(cluster, PACE);
            Cacher { poller, mode: "", database: 0, cache: BTreeMap::new() }
        };
        Self { all: (0..count).map(start).collect(), is_ending: false }
    }

    /// The failure message for a value that is known to be stale, if a connected cacher has one.
    pub(crate) fn describe_stale(&self) -> Option<String> {
        let connected = self.all.iter().filter(|cacher| cacher.poller.is_connected());
        let (key, _) =
            connected.flat_map(|it| &it.cache).find(|(_, it)| it.stale_since.is_some())?;
        Some(format!("a cacher keeps its stale {key}"))
    }

    /// Ends all requests. The stale values must still go.
    pub(super) fn stop(&mut self) {
        self.is_ending = true;
    }

    /// Checks a cacher's stale values, and lets the cacher dial or send.
    pub(super) fn poll(&mut self, cluster: &mut Cluster, at: usize, shared: &[Vec<u8>]) {
        let cacher = &mut self.all[at];
        let pace = if cluster.is_in_fault_phase() { PACE } else { 3 * PACE };
        cacher.poller.wake_after(cluster, pace);
        if let Some(key) = cacher.overdue_key(cluster) {
            return cluster.fail(format!("cacher {at} keeps a stale value of {key}"));
        }
        let machine = cluster.random.position(cluster.machines.len());
        if !self.is_ending && cacher.poller.connect(cluster, machine, PortKind::Plain) {
            cacher.send(cluster, shared);
        }
    }

    pub(super) fn on_dialed(&mut self, cluster: &mut Cluster, at: usize, id: Option<u64>) {
        let (cacher, features) = (&mut self.all[at], cluster.config.features);
        let may_select = features.has(Feature::Databases) || features.has(Feature::Eviction);
        cacher.database = u8::from(may_select && cluster.random.chance(40));
        cacher.mode = *cluster.random.pick(&MODES);
        cacher.cache.clear();
        cacher.poller.on_dialed(id);
        let select = format!("SELECT {}", cacher.database);
        let greeting = ["HELLO 3".into(), select, format!("CLIENT TRACKING ON{}", cacher.mode)];
        cacher.poller.send(cluster, greeting.map(|command| (command, Purpose::Setup)));
    }

    pub(super) fn receive(&mut self, cluster: &mut Cluster, at: usize, id: u64, piece: Piece) {
        self.all[at].poller.receive(id, piece);
        while let Some(received) = self.all[at].poller.take() {
            let cacher = &mut self.all[at];
            match received {
                Received::Push(message) => cacher.invalidate(cluster, &message[1]),
                Received::Reply(Purpose::Setup, Value::Error(_)) => cacher.poller.hang_up(cluster),
                Received::Reply(Purpose::Setup, _) | Received::Reply(_, Value::Error(_)) => {}
                Received::Reply(Purpose::Read(keys, sent), reply) => {
                    let values =
                        if let Value::Array(values) = reply { values } else { vec![reply] };
                    for (key, value) in keys.into_iter().zip(values) {
                        self.on_value(cluster, at, (key, value), sent);
                    }
                }
                Received::Reply(Purpose::Fence, _) => {
                    if let Some((key, _)) = cacher.cache.iter().find(|(_, it)| it.is_contradicted) {
                        cluster.fail(format!("cacher {at} has no invalidation for the new {key}"));
                    }
                }
            }
        }
    }

    /// Compares the value that a cacher has read with all caches, and adds it to the reader's.
    fn on_value(&mut self, cluster: &mut Cluster, at: usize, read: (String, Value), sent: Micros) {
        let ((key, value), database, now) = (read, self.all[at].database, cluster.now);
        if value.as_error().is_some() {
            return;
        }
        let keys = vec![Key::new(database, key.as_str())];
        let machine = self.all[at].poller.machine;
        cluster.record_on_keys(Actors::of(Feature::Tracking), keys, machine, sent);
        for (other, cacher) in self.all.iter_mut().enumerate() {
            let is_older = |it: &&mut Cached| it.arrived < sent && cacher.database == database;
            let Some(cached) = cacher.cache.get_mut(&key).filter(is_older) else { continue };
            cluster.counters.cached_checked += 1;
            if differ(&cached.value, &value) {
                cached.stale_since.get_or_insert(now);
                cached.is_contradicted |= other == at;
            }
        }
        let cached = Cached { value, arrived: now, stale_since: None, is_contradicted: false };
        self.all[at].cache.entry(key).or_insert(cached);
    }
}

impl Cacher {
    /// Sends a fence, sometimes a write, and a read of one key or two.
    fn send(&mut self, cluster: &mut Cluster, shared: &[Vec<u8>]) {
        let (now, random) = (cluster.now, &mut cluster.random);
        if random.chance(1) {
            return self.poller.hang_up(cluster);
        }
        let setup = |command: &str| (command.to_owned(), Purpose::Setup);
        let mut keys = [(); 2].map(|()| format!("{PREFIX}cached:{}", random.below(OWN_KEYS)));
        let mut commands = vec![("PING".to_owned(), Purpose::Fence)];
        if cluster.config.features.has(Feature::Limits) && random.chance(3) {
            let keys = random.between(1, OWN_KEYS);
            commands.push(setup(&format!("CONFIG SET tracking-table-max-keys {keys}")));
        }
        if random.chance(15) {
            // With `NOLOOP`, the client itself must drop the keys that it writes.
            self.cache.retain(|key, _| !(self.mode.ends_with("NOLOOP") && keys.contains(key)));
            commands.push(setup(&format!("MSET {} {now} {} {now}", keys[0], keys[1])));
        } else if !shared.is_empty() && random.chance(75) {
            keys = keys.map(|_| random.pick(shared).escape_ascii().to_string());
        }
        commands.extend((self.mode == " OPTIN").then(|| setup("CLIENT CACHING YES")));
        let [one, other] = &keys;
        let read = match random.below(4) {
            0 => {
                commands
                    .extend(["MULTI", &format!("DUMP {one}"), &format!("DUMP {other}")].map(setup));
                "EXEC".to_owned()
            }
            1 if cluster.config.has_scripts() => {
                let script = "return{redis.call('dump',KEYS[1]),redis.call('dump',KEYS[2])}";
                format!("EVAL_RO {script} 2 {one} {other}")
            }
            _ => format!("DUMP {one}"),
        };
        commands.push((read, Purpose::Read(keys.into(), now)));
        self.poller.send(cluster, commands);
    }

    fn invalidate(&mut self, cluster: &mut Cluster, keys: &Value) {
        let Value::Array(keys) = keys else { return self.cache.clear() };
        for key in keys.iter().filter_map(Value::as_bytes) {
            let dropped = self.cache.remove(&key.escape_ascii().to_string());
            if dropped.is_some() {
                cluster.counters.cached_dropped += 1;
                let keys = vec![Key::new(self.database, key)];
                cluster.record_now_on_keys(Feature::Tracking, keys, self.poller.machine);
            }
        }
    }

    /// A key that has been stale for too long. The time begins anew while the node is held up.
    fn overdue_key(&mut self, cluster: &Cluster) -> Option<String> {
        let bound = STALE_TIMEOUTS * cluster.config.node.election_timeout_ms * MILLI;
        let counts = self.poller.is_up_to_date(cluster);
        self.cache.iter_mut().find_map(|(key, cached)| {
            let since = cached.stale_since.as_mut()?;
            *since = if counts { *since } else { cluster.now };
            (cluster.now - *since > bound).then(|| key.clone())
        })
    }
}

/// Whether two dumps prove a change. The times in them
/// follow the offset of the shard's clock (P9).
fn differ(one: &Value, other: &Value) -> bool {
    match one.as_bytes().zip(other.as_bytes()) {
        Some((one, other)) if TIMED_TYPES.contains(&one[0]) => one.len() != other.len(),
        _ => one != other,
    }
}
