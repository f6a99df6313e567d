//! The engine: an interpreter for each dialect, and the limits of a run.
//!
//! This is the crate's public interface; `kv/scripts/run.rs` is the caller. Each call names its
//! feature level, which selects a dialect (`dialect.rs`). So one engine replays old log entries and
//! runs new ones. `interpreter.rs` does the work.
//!
//! *Work* is counted in instructions of Lua's VM, and never in time. So all replicas stop a script
//! at the same point. Nothing that a run leaves in the engine can change a later run's reply or
//! work.

use std::sync::Arc;

use flotilla_resp::Value;
use thiserror::Error;

use crate::dialect::Dialect;
use crate::functions::Library;
use crate::interpreter::Interpreter;
use crate::interrupt::Interrupt;
use crate::limits::{LEVEL_1_MEMORY_BYTES_MAX, MEMORY_BYTES_MAX};
use crate::vm::Call;

/// The resource limits of one script.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The budget in Lua VM instructions. The work of library functions is charged in the same
    /// unit.
    pub instructions: u64,
    /// The bytes that a script may hold at one time, including uncollected garbage. The engine
    /// touches memory only when a script uses it, and releases the memory after the run.
    pub memory_bytes: usize,
    /// The memory limit at feature levels 0 and 1.
    pub level_1_memory_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            instructions: 100_000_000,
            memory_bytes: MEMORY_BYTES_MAX,
            level_1_memory_bytes: LEVEL_1_MEMORY_BYTES_MAX,
        }
    }
}

/// The limit that has ended a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// The script did more work than allowed.
    Instructions,
    /// The script needed more memory than allowed.
    Memory,
    /// The script needed more memory than [`Run::heap_bytes_max`].
    FreeMemory,
}

/// The reason why an engine could not be created.
#[derive(Debug, Error)]
pub enum Error {
    /// The operating system refused to map memory.
    #[error("no memory for Lua: {0}")]
    Memory(std::io::Error),
    /// The memory limit is too low for any script.
    #[error("the memory limit of Lua has to be at least {LEAST_MEMORY_BYTES} bytes")]
    Limit,
}

/// The lowest memory limit that [`Engine::new`] accepts.
const LEAST_MEMORY_BYTES: usize = 1 << 20;

/// One run of a script, or of a function.
#[derive(Clone, Copy, Debug, Default)]
pub struct Run<'a> {
    /// The text of the script, or the code of the function's library.
    pub script: &'a [u8],
    /// The allocation that holds `script`, if the caller keeps one. The engine then recognizes the
    /// script by its address, and compares no texts.
    pub owner: Option<&'a Arc<[u8]>>,
    /// The registered name of the function; `None` for a script.
    pub function: Option<&'a str>,
    /// The elements of `KEYS`, or of the function's first argument.
    pub keys: &'a [&'a [u8]],
    /// The elements of `ARGV`, or of the function's second argument.
    pub args: &'a [&'a [u8]],
    /// The seed of `math.random`.
    pub seed: u32,
    /// The feature level of the log entry. Results and counted work of a level never change.
    pub level: u8,
    /// Replaces [`Limits::instructions`]. A script can't see its limit: a run that is not
    /// [stopped](Engine::stopped) has the same result and work under every higher limit.
    pub instructions: Option<u64>,
    /// The memory that the run may take beyond its compiled script, from level 2 on. The script's
    /// values may fill half of that: a library function builds its result before Lua copies it.
    pub heap_bytes_max: Option<usize>,
}

/// Runs scripts one at a time, each isolated from all earlier ones.
pub struct Engine {
    /// Indexed by dialect.
    interpreters: [Interpreter; 2],
    /// The budget of a run that names none.
    instructions: u64,
    /// The dialect of the last run.
    last: Dialect,
}

impl Engine {
    /// Creates an engine whose scripts have these limits.
    pub fn new(limits: Limits) -> Result<Self, Error> {
        if limits.memory_bytes.min(limits.level_1_memory_bytes) < LEAST_MEMORY_BYTES {
            return Err(Error::Limit);
        }
        let interpreters = [
            Interpreter::new(Dialect::Level1, limits.level_1_memory_bytes)?,
            Interpreter::new(Dialect::Level2, limits.memory_bytes)?,
        ];
        Ok(Self { interpreters, instructions: limits.instructions, last: Dialect::Level1 })
    }

    /// Compiles a script without running it. Fails with the error reply of `SCRIPT LOAD`.
    pub fn check(&mut self, script: &[u8], level: u8) -> Result<(), String> {
        self.with_interpreter(level, None, |interpreter| interpreter.compile(script).map(|_| ()))
    }

    /// Loads a function library without keeping it. Fails with the error reply of `FUNCTION LOAD`.
    pub fn library(&mut self, code: &[u8], level: u8) -> Result<Library, String> {
        self.library_within(code, level, None)
    }

    /// Like [`Engine::library`], with a limit as in [`Run::heap_bytes_max`].
    pub fn library_within(
        &mut self,
        code: &[u8],
        level: u8,
        heap_bytes_max: Option<usize>,
    ) -> Result<Library, String> {
        self.with_interpreter(level, None, |it| it.load_library(code, heap_bytes_max))
    }

    /// Runs a script and returns its reply. `call` executes the script's commands.
    ///
    /// The reply is a RESP3 value, and `call` may return RESP3 values too. For a RESP2 client, the
    /// caller encodes the reply and then downgrades it, as for any other command.
    ///
    /// # Panics
    /// If `call` panics. The engine remains usable afterwards.
    pub fn run(&mut self, run: &Run<'_>, call: &mut Call<'_>) -> Value {
        self.run_until(run, None, call)
    }

    /// Like [`Engine::run`], but another thread may stop the script through `interrupt`.
    pub fn run_until(
        &mut self,
        run: &Run<'_>,
        interrupt: Option<Interrupt>,
        call: &mut Call<'_>,
    ) -> Value {
        self.with_interpreter(run.level, run.instructions, |interpreter| {
            interpreter.interrupt = interrupt;
            interpreter.run(run, call)
        })
    }

    /// Calls `work` with the interpreter of a feature level, and frees the run's memory afterwards.
    /// `instructions` replaces the default budget.
    fn with_interpreter<R>(
        &mut self,
        level: u8,
        instructions: Option<u64>,
        work: impl FnOnce(&mut Interpreter) -> R,
    ) -> R {
        self.last = Dialect::of(level);
        let interpreter = &mut self.interpreters[self.last as usize];
        interpreter.within(instructions.unwrap_or(self.instructions), work)
    }

    /// The work of the last run, in instructions.
    pub fn spent(&self) -> u64 {
        self.interpreters[self.last as usize].last_machine().spent()
    }

    /// Like [`Engine::spent`], but with the work beyond the run's limit. Replicas may differ in
    /// that work, so it must not reach their state.
    pub fn spent_uncapped(&self) -> u64 {
        self.interpreters[self.last as usize].last_machine().spent_uncapped()
    }

    /// The part of [`Engine::spent`] that is charged for compiling the script or loading its
    /// library.
    ///
    /// The engine does this work only on a cache miss. Every run is charged for it nonetheless,
    /// because replicas cache different scripts.
    pub fn spent_loading(&self) -> u64 {
        self.interpreters[self.last as usize].loading_work
    }

    /// The limit that ended the last run, if any. The reply of such a run is an error, and the
    /// script executed no command after reaching the limit.
    ///
    /// At levels 0 and 1 a refused allocation is an ordinary error, which a script can catch.
    pub fn stopped(&self) -> Option<Limit> {
        self.interpreters[self.last as usize].last_machine().stopped()
    }
}
