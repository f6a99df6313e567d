//! No lock outlives its transaction (P16): once clients start no more, all locks are released.

use crate::queue::Micros;
use crate::scenario::MILLI;
use crate::world::World;

impl World {
    /// Lets time pass until no replica has a lock.
    pub(crate) fn await_unlocked(&mut self, until: Micros) -> Result<(), String> {
        while let Some(locked) = self.locked() {
            if self.now() >= until {
                return Err(format!("a lock outlives its transaction: {locked}"));
            }
            self.run_until(self.now() + 50 * MILLI)?;
        }
        Ok(())
    }

    /// Names a replica that has a lock, if there is one.
    pub(crate) fn locked(&self) -> Option<String> {
        self.machines.iter().enumerate().find_map(|(at, machine)| {
            let node = &machine.process.as_ref()?.node;
            let replica = node.inspect().find(|it| node.lock_holders(it.shard) > 0)?;
            Some(format!("node {} shard {}", at + 1, replica.shard))
        })
    }
}
