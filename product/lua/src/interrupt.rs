//! Stops a running script from another thread, as `SCRIPT KILL` needs.
//!
//! The engine reads the flag wherever it checks the script's budget of instructions.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A flag that its clones share. A script stops as at its instruction limit once the flag is
/// raised. The point of that stop depends on timing, so replicas could not repeat it: the caller
/// must discard the run.
#[derive(Clone, Debug, Default)]
pub struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    /// Raises the flag, for good.
    pub fn raise(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Whether the flag was raised.
    pub fn is_raised(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
