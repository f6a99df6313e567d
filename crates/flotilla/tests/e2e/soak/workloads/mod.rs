//! The clients of the soak. Each repeats one step, and checks the replies that it can predict.

mod bank;
mod caches;
mod cross_shard;
mod keys;
mod queues;

use super::audit;
use super::ledger::Ledger;
use super::session::{Outcome, Session};

pub(super) use self::caches::{fits_budget, sentinels_agree};
pub(super) use self::cross_shard::PLAYERS;
pub(super) use self::keys::{TOKENS, deliver_all};
pub(super) use self::queues::drain;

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
    let audit = Workload::new("audits", 3, |session, ledger| {
        audit::check(session, ledger, &ledger.counts())
    });
    [
        bank::workloads(),
        queues::workloads(),
        keys::workloads(),
        cross_shard::workloads(),
        caches::workloads(),
        vec![audit],
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// Creates the keys, users, scripts and functions that the workloads expect. May be repeated.
pub(super) fn prepare(session: &mut Session) -> Outcome {
    bank::prepare(session)?;
    queues::prepare(session)?;
    cross_shard::prepare(session)?;
    caches::prepare(session)?;
    keys::prepare(session)
}
