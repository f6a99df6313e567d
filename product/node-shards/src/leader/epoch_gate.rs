//! The leader admits an origin's batches in order, without gaps, from an epoch's start (P8).
//!
//! After the leader rejects one batch, it rejects the rest of that epoch; otherwise a later write
//! would overtake an earlier one. The leader also rejects an epoch whose start it has not seen in
//! its own term, because it cannot know the earlier batches.
//!
//! After a rejection the origin begins a new queue epoch, and resends its pending requests in
//! order.

use std::collections::BTreeMap;

use flotilla_kv::entry::Origin;

/// The latest epoch of one origin.
#[derive(Debug)]
struct Epoch {
    number: u64,
    /// Whether the leader has missed or rejected a request of the epoch.
    broken: bool,
}

/// The latest epoch of each origin's request queue in the leader's term.
#[derive(Debug, Default)]
pub(crate) struct EpochGate {
    epochs: BTreeMap<Origin, Epoch>,
}

impl EpochGate {
    /// Whether the leader may accept a batch. `begins` means that the batch is the first of its
    /// epoch, with the list of uncompleted writes.
    pub(crate) fn admits(&mut self, origin: Origin, number: u64, begins: bool) -> bool {
        match self.epochs.get_mut(&origin) {
            Some(epoch) if epoch.number == number => !epoch.broken,
            Some(epoch) if epoch.number > number => false,
            _ => {
                self.epochs.insert(origin, Epoch { number, broken: !begins });
                begins
            }
        }
    }

    /// Rejects the rest of every current epoch, after the leader has dropped accepted requests.
    pub(crate) fn refuse_all(&mut self) {
        self.epochs.values_mut().for_each(|epoch| epoch.broken = true);
    }

    /// Rejects the rest of this epoch.
    pub(crate) fn refuse(&mut self, origin: Origin, number: u64) {
        let epoch = self.epochs.entry(origin).or_insert(Epoch { number, broken: true });
        if number >= epoch.number {
            *epoch = Epoch { number, broken: true };
        }
    }

    /// Whether the leader may accept a read of this epoch. A read that must see writes of its epoch
    /// is accepted only if those writes were.
    pub(crate) fn admits_read(&self, origin: Origin, number: u64, after_writes: bool) -> bool {
        match self.epochs.get(&origin) {
            Some(epoch) if epoch.number == number => !epoch.broken,
            // The leader has no write of this epoch, so it can serve only a read that needs none.
            _ => !after_writes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORIGIN: Origin = Origin { node: 1, incarnation: 1, nonce: 7, lane: 0 };

    #[test]
    fn an_epoch_is_taken_from_its_beginning_and_in_order() {
        let mut gate = EpochGate::default();
        assert!(!gate.admits(ORIGIN, 3, false), "the epoch began at another leader");
        assert!(!gate.admits(ORIGIN, 3, true), "a refused epoch stays refused");
        assert!(gate.admits(ORIGIN, 4, true));
        assert!(gate.admits(ORIGIN, 4, false));
        assert!(!gate.admits(ORIGIN, 3, true), "an older epoch is refused");
        assert!(gate.admits_read(ORIGIN, 4, true));
        assert!(!gate.admits(ORIGIN, 6, false), "the beginning of epoch 6 is missing");
        assert!(!gate.admits_read(ORIGIN, 6, false), "so its reads may be out of order");
        assert!(gate.admits(ORIGIN, 7, true));
        gate.refuse_all();
        assert!(!gate.admits(ORIGIN, 7, false), "a later write would overtake");
        assert!(!gate.admits_read(ORIGIN, 7, false));
        assert!(gate.admits(ORIGIN, 8, true));
    }

    #[test]
    fn what_was_refused_for_another_reason_stays_refused_too() {
        let mut gate = EpochGate::default();
        assert!(gate.admits(ORIGIN, 3, true));
        gate.refuse(ORIGIN, 2);
        assert!(gate.admits(ORIGIN, 3, false), "an older epoch says nothing of this one");
        gate.refuse(ORIGIN, 3);
        assert!(!gate.admits(ORIGIN, 3, false));
        assert!(!gate.admits_read(ORIGIN, 3, false));
        assert!(gate.admits(ORIGIN, 4, true));
    }

    #[test]
    fn a_read_that_depends_on_nothing_needs_no_epoch() {
        let gate = EpochGate::default();
        assert!(gate.admits_read(ORIGIN, 1, false));
        assert!(!gate.admits_read(ORIGIN, 1, true));
    }
}
