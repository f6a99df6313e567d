//! Programs of all feature levels: machines get a later program, or an earlier one again, while an
//! operator raises the level of the cluster.

use flotilla_shard::{FEATURE_LEVEL, MemberState, NodeId};

use super::{Happening, World};
use crate::check::levels;
use crate::fault::Fault;
use crate::machine::Machine;
use crate::marks::Mark;
use crate::queue::Micros;
use crate::random::Random;

/// `flotilla upgrade --finish` asks so often.
const ASK_EVERY: Micros = 100_000;
/// So long after a program has refused its disk the later one is there.
const INSTALLED_WITHIN: Micros = 50_000;

impl World {
    /// Gives some machines a program that does not know the latest feature level.
    pub(super) fn install_programs(&mut self, seed: u64) {
        // Another sequence than the world's own.
        let mut random = Random::new(seed ^ 0x01d_1e7e1);
        let old_level = random.below(FEATURE_LEVEL.into()) as u8;
        for machine in &mut self.machines {
            let is_old = self.config.old_percent > 0 && random.chance(self.config.old_percent);
            machine.known_level = if is_old { old_level } else { FEATURE_LEVEL };
        }
    }

    /// Restarts every machine that has an old program with the latest one.
    pub(crate) fn upgrade_all_programs(&mut self) {
        for at in 0..self.machines.len() {
            if std::mem::replace(&mut self.machines[at].known_level, FEATURE_LEVEL) < FEATURE_LEVEL
            {
                self.power_goes(at);
            }
        }
    }

    pub(super) fn trouble_programs(
        &mut self,
        fault: Fault,
        at: usize,
        random: &mut Random,
    ) -> bool {
        if fault == Fault::FinishUpgrade {
            self.wish_level(at, random.between(1, 12));
            let process = self.machines[at].process.as_ref();
            return process.is_some_and(|process| process.node.level() < FEATURE_LEVEL);
        }
        let known = match (fault, self.machines[at].known_level) {
            (Fault::Downgrade, known) => known.saturating_sub(1),
            (_, known) if random.chance(30) => FEATURE_LEVEL.min(known + 1),
            _ => FEATURE_LEVEL,
        };
        let changes = std::mem::replace(&mut self.machines[at].known_level, known) != known;
        if changes {
            self.tell(|| format!("node {} gets a program that knows level {known}", at + 1));
            self.crash(at, random);
        }
        changes
    }

    /// An operator asks a node for the next feature level, again and again.
    pub(crate) fn wish_level(&mut self, at: usize, times: u64) {
        let now = self.machines[at].clocks.read(self.now);
        if let Some(process) = &mut self.machines[at].process {
            process.node.request_next_level(now);
            self.stir(at);
        }
        if times > 0 {
            self.after(ASK_EVERY, Happening::WishLevel { at, times: times - 1 });
        }
    }

    /// Whether a node does not start since its program is too old for its disk.
    pub(super) fn is_of_later_level(&self, at: usize, reason: &str) -> bool {
        self.machines[at].known_level < FEATURE_LEVEL && reason.contains("install a later one")
    }

    /// The operator does what the program said.
    pub(super) fn install_latest(&mut self, at: usize, reason: &str) {
        self.tell(|| format!("node {} does not start: {reason}", at + 1));
        self.counters.marks.reach(Mark::RefusedLevel);
        self.machines[at].known_level = FEATURE_LEVEL;
        self.after(INSTALLED_WITHIN, Happening::SwitchOn { at });
    }

    /// Once the first node uses a feature level, no disk takes a program any more that does not
    /// know it.
    pub(super) fn see_level(&mut self, at: usize, boot: u64) {
        let founded = self.machines[at].founded;
        let Some(process) = self.machines[at].process_of(boot).filter(|_| founded) else { return };
        let level = process.node.level();
        if self.level.is_some_and(|known| known >= level) {
            return;
        }
        if self.level.replace(level).is_some() {
            self.counters.marks.reach(Mark::LevelRaised);
        }
        let Some(process) = &self.machines[at].process else { return };
        let takes_older = |(machine, number): (&Machine, u32)| {
            let is_as_it_was = !machine.ever_spoiled
                && !machine.spoiled
                && !machine.lying
                && machine.away.is_none();
            let has_left = process.node.members().state_of(NodeId(number)) == MemberState::Left;
            level > 0 && is_as_it_was && !has_left && !levels::refuses_older(&machine.disk, level)
        };
        let founders = &self.machines[..self.config.layout.nodes.len()];
        if let Some(other) = founders.iter().zip(1..).position(takes_older) {
            self.fail(format!(
                "node {} uses feature level {level}, and the disk of node {} takes a program that \
                 does not know it",
                at + 1,
                other + 1
            ));
        }
    }

    /// Whether every node uses the latest feature level.
    pub(crate) fn is_upgraded(&self) -> bool {
        let processes = self.machines.iter().filter_map(|machine| machine.process.as_ref());
        processes.into_iter().all(|process| process.node.level() == FEATURE_LEVEL)
    }
}
