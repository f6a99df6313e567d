//! The clients of the soak. Each repeats one step, and checks the replies that it can predict.

mod bank;
mod caches;
mod cluster_clients;
mod cross_shard;
mod documents;
mod filters;
mod keys;
mod library;
mod programs;
mod queues;
pub(super) mod quotas;
pub(super) mod reports;
mod search;
mod series;
mod top;

use super::audit;
use super::deployment::MEMORY_LIMIT;
use super::ledger::Ledger;
use super::session::{Outcome, Session};

pub(super) use self::caches::{fits_budget, reads_by_lease, sentinels_agree};
pub(super) use self::cluster_clients::primaries_list_all_keys;
pub(super) use self::cross_shard::PLAYERS;
pub(super) use self::keys::{TOKENS, deliver_all};
pub(super) use self::library::prepare_library;
pub(super) use self::queues::drain;
pub(super) use self::search::search_hashes;

const BALLAST_KEYS: u64 = 400;
/// The mean size of a value of the ballast.
const BALLAST_BYTES: u64 = (TABLES_BYTES_MAX - MOVE_BYTES_MAX - OTHER_BYTES_MAX) / BALLAST_KEYS;
/// Tables of this size may fill a node: their overhead counts as data up to half of their size, and
/// writes get `OOM` at 15/16 of the limit.
const TABLES_BYTES_MAX: u64 = MEMORY_LIMIT * 15 / 16 * 2 / 3;
/// A move takes a quarter of the least budget (P35). Its keys are in two tables of each node from
/// the receiver's commit until the sender's, which a busy machine delays.
const MOVE_BYTES_MAX: u64 = 4 << 20;
/// The room for the other keys, the indexes, and the swings of the ballast's size.
const OTHER_BYTES_MAX: u64 = 4 << 20;

type Step = Box<dyn FnMut(&mut Session, &Ledger) -> Outcome + Send>;

/// One client.
pub(super) struct Workload {
    pub(super) name: &'static str,
    /// The time between two steps, in pauses of the soak's pace.
    pub(super) pauses: u32,
    pub(super) step: Step,
}

impl Workload {
    pub(super) fn new(
        name: &'static str,
        pauses: u32,
        step: impl FnMut(&mut Session, &Ledger) -> Outcome + Send + 'static,
    ) -> Self {
        Self { name, pauses, step: Box::new(step) }
    }
}

pub(super) fn all() -> Vec<Workload> {
    let mut all = never_refused();
    all.push(documents::workload(3));
    all.push(filters::workload());
    all.push(series::workload(3));
    all.extend(reports::workloads(3));
    all.extend(cross_shard::workloads());
    all.push(cluster_clients::workload());
    all.push(library::forwarded_cursors());
    all.extend(caches::workloads());
    all.push(quotas::workload());
    all.push(top::workload());
    all.extend(programs::workloads());
    all.push(programs::sums());
    all.push(bank::long_scripts());
    all.push(Workload::new("ballast", 2, |session, _| write_ballast(session, session.step)));
    all
}

/// The clients that get no error while only other nodes fail: all types, transactions and scripts
/// over shards, and blocking commands.
pub(super) fn never_refused() -> Vec<Workload> {
    let lists = [
        bank::workloads(),
        queues::workloads(),
        keys::workloads(),
        search::workloads(),
        library::workloads(),
        vec![auditor(3)],
    ];
    lists.into_iter().flatten().collect()
}

/// A few of those that a feature level has, slow enough for an unoptimized program. Starved nodes
/// would decline leases.
pub(super) fn light() -> Vec<Workload> {
    let lists = [
        bank::light(),
        keys::light(),
        vec![auditor(10)],
        search::workloads(),
        vec![documents::workload(15)],
    ];
    lists.into_iter().flatten().collect()
}

/// The further workloads of an upgrade, whose documents and indexes need feature level 5.
pub(super) fn of_level_5() -> Vec<Workload> {
    reports::workloads(15).into_iter().chain(library::workloads()).collect()
}

fn auditor(pauses: u32) -> Workload {
    Workload::new("audits", pauses, |session, ledger| {
        audit::check(session, ledger, &ledger.counts())
    })
}

/// Fills the nodes' memory as far as it leaves room for a move.
pub(super) fn fill(session: &mut Session) -> Outcome {
    (0..BALLAST_KEYS).try_for_each(|key| write_ballast(session, key))
}

/// Creates the keys, users, scripts and functions that the workloads expect. May be repeated.
pub(super) fn prepare(session: &mut Session) -> Outcome {
    bank::prepare(session)?;
    queues::prepare(session)?;
    cross_shard::prepare(session)?;
    search::prepare(session)?;
    caches::prepare(session)?;
    programs::prepare(session)?;
    keys::prepare(session)
}

/// Keeps the nodes near their memory limit, with a value whose size changes.
fn write_ballast(session: &mut Session, key: u64) -> Outcome {
    let value = "x".repeat((BALLAST_BYTES * session.random.between(50, 150) / 100) as usize);
    session.run_with(&format!("SET ballast:{}", key % BALLAST_KEYS), &value, "").map(drop)
}
