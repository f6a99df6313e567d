//! The feature level of the command that this thread runs.
//!
//! A command from the log runs at the level of its entry, so that all replicas agree. Parsers and
//! limits deep inside a command need that level too, and would all need one more parameter for it.
//! So `execute` sets the level here before each command. Each thread has its own, since reads share
//! a machine between threads.

mod gates;

use std::cell::Cell;

pub(crate) use gates::Gate;

thread_local! {
    static LEVEL: Cell<u8> = const { Cell::new(0) };
}

/// Selects the level of the next command, and so its limits and its way to count work.
#[inline]
pub(crate) fn set_level(level: u8) {
    LEVEL.set(level);
}

/// Whether a gate is open for the running command.
#[inline]
pub(crate) fn is_gate_open(gate: Gate) -> bool {
    gate.is_open(LEVEL.get())
}
