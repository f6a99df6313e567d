//! Nodes that reach their memory limit (P15). The simulator measures no memory; it tells a node
//! what the server would have measured.

use flotilla_node::MemoryUse;

use super::{Happening, World};
use crate::fault::Fault;
use crate::machine::Incoming;
use crate::queue::Micros;
use crate::random::Random;

const MAX_BYTES: u64 = 1 << 30;

impl World {
    /// A node's memory is full for a while. Returns whether the node runs.
    pub(super) fn fill_memory(&mut self, at: usize, random: &mut Random) -> bool {
        let lasts = self.lasting_by(random) / 2;
        self.after(lasts, Happening::MemoryReturns { at });
        self.measure_memory(at, true)
    }

    /// Tells a node that its memory is full, or no longer is. Returns whether that is news.
    pub(super) fn measure_memory(&mut self, at: usize, is_full: bool) -> bool {
        let (now, boot) = (self.now, self.machines[at].boots);
        let process = self.machines[at].process.as_mut();
        let Some(process) = process.filter(|it| it.memory_full_since.is_some() != is_full) else {
            return false;
        };
        process.memory_full_since = is_full.then_some(now);
        let used_bytes = if is_full { MAX_BYTES } else { 0 };
        self.tell_node(at, boot, Incoming::Memory(MemoryUse { used_bytes, max_bytes: MAX_BYTES }));
        true
    }

    /// Whether `OOM` has a cause.
    pub(crate) fn has_lacked_memory(&self) -> bool {
        self.counters.fault(Fault::MemoryFull) > 0
    }

    /// Whether a machine that votes in every shard has had no memory left since that moment.
    pub(super) fn lacks_memory_since(&self, at: usize, moment: Micros) -> bool {
        let since = self.machines[at].process.as_ref().and_then(|it| it.memory_full_since);
        since.is_some_and(|since| since < moment)
            && self.checkers.voters.values().all(|voters| voters.contains(&at))
    }
}
