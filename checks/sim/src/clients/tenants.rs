//! Further workloads in databases of their own: one runs into a quota, and one follows a server
//! with some of its keys (P31). Their operator watches `FLOTILLA TOP`.
//!
//! An [`Errand`] is a few commands on a new connection to any node. The first error ends an errand.
//! The other clients' checkers show that the quota and the import leave their keys alone.

use std::collections::VecDeque;

use flotilla_node::PortKind;
use flotilla_node::top::Top;
use flotilla_resp::Value;

use super::poller::{Poller, Received};
use crate::clock::{MILLI, Micros};
use crate::cluster::Cluster;
use crate::features::Feature;
use crate::network::{Party, Piece};

/// The usual time between two errands.
const PACE: Micros = 25 * MILLI;
const LIMITED_DATABASE: u8 = 9;
const QUOTA_BYTES: usize = 240;
/// No run cuts so short a value into pieces, which would raise its size.
const VALUE_BYTES: usize = 4;
/// Fewer values never fill the quota, even while two shards have them during a move.
const VALUES_MIN: u64 = 3;
const IMPORTED_DATABASE: u8 = 10;
const IMPORTER: &str = "FLOTILLA IMPORTER 7";

/// One task of the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Errand {
    SetQuota,
    Reserve,
    PauseExpiry,
    /// Adds a value to the database with the quota.
    Fill,
    /// The importer finds a key after its time to live.
    Import,
    /// Another client writes an imported key.
    Intrude,
    /// Another client writes a free key of the same database.
    WriteFreeKey,
    Look,
    ResumeExpiry,
    Release,
}

/// The client.
#[derive(Debug)]
pub(super) struct Tenants {
    pub(super) poller: Poller<()>,
    /// The errands that must succeed, in this order.
    due: VecDeque<Errand>,
    /// The running errand, with its unsent commands.
    running: Option<(Errand, VecDeque<String>)>,
    /// Whether the last errands are still to be added.
    is_open: bool,
    /// The values that were sent to the database with the quota, and those that it has
    /// acknowledged.
    sent_values: u64,
    stored_values: u64,
}

impl Tenants {
    pub(super) fn start(cluster: &mut Cluster) -> Self {
        let config = &cluster.config;
        // An import of some keys refuses flushes, and needs the latest level.
        let is_open = config.features.has(Feature::Commands)
            && config.features.has(Feature::Databases)
            && !config.has_flushes()
            && config.old_percent == 0;
        let poller = Poller::new(Party::Tenant);
        let mut due = VecDeque::new();
        if is_open {
            poller.wake_after(cluster, PACE);
            due.extend([Errand::SetQuota, Errand::Reserve, Errand::PauseExpiry]);
        }
        Self { poller, due, running: None, is_open, sent_values: 0, stored_values: 0 }
    }

    /// Adds the last errands, and describes what is still amiss.
    pub(super) fn audit(&mut self) -> Option<String> {
        use Errand::{Fill, Look, Release, ResumeExpiry};
        if std::mem::take(&mut self.is_open) {
            self.due.extend([Fill, Look, ResumeExpiry, Release]);
        }
        self.due.front().map(|errand| format!("the tenants' errand {errand:?} does not succeed"))
    }

    /// Dials a node, or begins an errand.
    pub(super) fn poll(&mut self, cluster: &mut Cluster) {
        use Errand::{Fill, Import, Intrude, Look, WriteFreeKey};
        if !self.is_open && self.due.is_empty() {
            return self.poller.hang_up(cluster);
        }
        self.poller.wake_after(cluster, PACE);
        let drawn = *cluster.random.pick(&[Fill, Import, Intrude, WriteFreeKey, Look]);
        let errand = self.due.front().copied().or(cluster.is_in_fault_phase().then_some(drawn));
        let machine = cluster.random.position(cluster.machines.len());
        if let Some(errand) = errand
            && self.poller.connect(cluster, machine, PortKind::Plain)
        {
            self.sent_values += u64::from(errand == Fill);
            self.running = Some((errand, errand.commands(cluster.now).into()));
            self.send_next(cluster);
        }
    }

    /// Takes a reply, and continues or ends its errand.
    pub(super) fn receive(&mut self, cluster: &mut Cluster, id: u64, piece: Piece) {
        self.poller.receive(id, piece);
        let Some(Received::Reply((), reply)) = self.poller.take() else { return };
        if reply.as_error().is_none() && self.send_next(cluster) {
            return;
        }
        self.poller.hang_up(cluster);
        let (errand, _) = self.running.take().expect("a reply belongs to an errand");
        match self.judge(errand, &reply) {
            Ok(has_succeeded) => {
                cluster.counters.tenant_errands += u64::from(has_succeeded);
                self.due.pop_front_if(|due| *due == errand && has_succeeded);
            }
            Err(broken) => cluster.fail(format!("{broken}: {errand:?} gets {reply:?}")),
        }
    }

    /// Returns whether the running errand had another command.
    fn send_next(&mut self, cluster: &mut Cluster) -> bool {
        let next = self.running.as_mut().and_then(|(_, commands)| commands.pop_front());
        let Some(command) = next else { return false };
        self.poller.send(cluster, [(command, ())]);
        true
    }

    /// Judges the last reply of an errand. Returns whether the errand has reached its aim.
    fn judge(&mut self, errand: Errand, reply: &Value) -> Result<bool, &'static str> {
        let is_at_quota = reply.as_error().is_some_and(|it| it.contains("has reached its quota"));
        let is_imported = reply.as_error().is_some_and(|it| it.starts_with("READONLY"));
        match errand {
            Errand::Fill if is_at_quota && self.sent_values > VALUES_MIN => Ok(true),
            Errand::Intrude if is_imported => Ok(true),
            _ if is_at_quota => Err("a quota refuses a write that is within it"),
            _ if is_imported => Err("an import refuses a write that does not concern it"),
            _ if reply.as_error().is_some() => Ok(false),
            // A node may learn late of the database's size. The audit goes on until the refusal.
            Errand::Fill => {
                self.stored_values += 1;
                Ok(false)
            }
            Errand::Intrude => Err("a client changes an imported key"),
            Errand::Import if *reply != Value::Integer(1) => Err("an imported key expires"),
            Errand::Look => self.judge_top(reply),
            _ => Ok(true),
        }
    }

    /// Returns whether a report covers all keys. A scan may be old, or have met a move of keys.
    fn judge_top(&self, reply: &Value) -> Result<bool, &'static str> {
        let top: Top = serde_json::from_slice(reply.as_bytes().unwrap_or_default())
            .map_err(|_| "the report is malformed")?;
        if top.nodes.is_empty() || top.silent_nodes.iter().any(|it| top.nodes.contains(it)) {
            return Err("the report names the wrong nodes");
        }
        let is_limited = |database| database == Some(LIMITED_DATABASE);
        let mut largest = top.memory.largest_keys.iter().filter(|it| is_limited(it.database));
        if largest.any(|key| key.length != Some(VALUE_BYTES as u64)) {
            return Err("the report gives a key a wrong length");
        }
        let mut prefixes = top.memory.prefixes.iter().filter(|it| is_limited(it.database));
        Ok(top.memory.missing_shards.is_empty()
            && top.memory.keys >= self.stored_values
            && prefixes.all(|prefix| prefix.keys <= Some(self.sent_values)))
    }
}

impl Errand {
    /// The errand's commands. `now` makes new keys unique.
    fn commands(self, now: Micros) -> Vec<String> {
        let limited = format!("SELECT {LIMITED_DATABASE}");
        let imported = format!("SELECT {IMPORTED_DATABASE}");
        let importer = IMPORTER.to_owned();
        match self {
            Self::SetQuota => vec![format!("FLOTILLA QUOTA {LIMITED_DATABASE} {QUOTA_BYTES}")],
            Self::Reserve => vec![format!("FLOTILLA RESERVEKEYS 7 {IMPORTED_DATABASE} in:*")],
            Self::PauseExpiry => {
                vec![importer, format!("FLOTILLA PAUSEKEYS {IMPORTED_DATABASE} in:*")]
            }
            Self::Fill => vec![limited, format!("SET limited:{now} {}", "v".repeat(VALUE_BYTES))],
            Self::Import => {
                vec![
                    imported,
                    importer,
                    format!("SET in:{now} x PX 1"),
                    format!("PERSIST in:{now}"),
                ]
            }
            Self::Intrude => vec![imported, format!("MSET free 0 in:{now} x")],
            Self::WriteFreeKey => vec![imported, "INCR free".to_owned()],
            Self::Look => vec!["FLOTILLA TOP".to_owned()],
            Self::ResumeExpiry => vec![importer, "FLOTILLA EXPIRY RESUME".to_owned()],
            Self::Release => vec![importer, "FLOTILLA RESERVE 0".to_owned()],
        }
    }
}
