//! The Lua state, and the only code that calls Lua's C API.
//!
//! Library functions are safe Rust functions over a [`Lua`], and return errors as values
//! ([`Fault`]). Lua raises errors with `longjmp`, so the common entry point raises a fault only
//! when no value with a destructor is left on the Rust stack. For the same reason the allocator
//! does not enforce the memory limit while a library function runs. The function calls
//! [`Lua::check_room`] first, which also returns its error as a value.
//!
//! A [`Machine`] owns a state, and `interpreter.rs` drives it. Once: [`Machine::new`],
//! [`Machine::register`] for each function, [`Machine::set_up_globals`] and [`Machine::save`]. For
//! each run: [`Machine::set_budget`], [`Machine::restore`], perhaps [`Machine::load`], then
//! [`Machine::execute`] and [`Machine::release_memory`]. The [`Host`] is the state's data in Rust.
//! `vm/stack.rs` has the methods of [`Lua`], and `vm/callbacks.rs` the functions that Lua calls.
//!
//! The work of a script (`engine.rs`) has four sources: the VM's instructions, the allocations, the
//! counters of the patched C code (`patch/README.md`), and the charges of library functions. Old
//! log entries are replayed, so the work of a released dialect must not change, nor the points at
//! which it is added up.
//!
//! # Invariants
//! - No reference to the host lives across a call into Lua, which may call back.
//! - Once `Host::stop` is set, the script runs no more commands. The entry point charges each call
//!   of a library function, and that charge fails. `pcall` can't catch the stop
//!   (`vm/callbacks.rs`).
//! - A library function's panic never unwinds through C: the entry point catches the panic, and
//!   [`Machine::execute`] resumes it.
#![allow(unsafe_code, reason = "the interface of a C library")]

mod callbacks;
mod ffi;
mod heap_limits;
mod stack;

use std::any::Any;
use std::cell::Cell;
use std::ffi::{CStr, c_int, c_void};
use std::ops::Range;
use std::panic::resume_unwind;
use std::ptr;

use self::heap_limits::HeapLimits;
use flotilla_resp::Value;

use self::callbacks::{allocate, contents_key, count, protected_call, push_entry, report_write};
use crate::dialect::Dialect;
use crate::engine::{Error, Limit};
use crate::heap::{Heap, Image};
use crate::interrupt::Interrupt;
use crate::session::Session;

/// The number of instructions of a coroutine between two updates of the counted work.
pub(crate) const STEP: u64 = 1000;

/// The cost of compiling one byte of a script, in instructions. Allocations are charged separately.
pub(crate) const PARSER_WORK: u64 = 4;

/// Levels 0 and 1 don't count loop steps as work, but stop a script after this many steps per
/// instruction of its budget. Reaching the limit takes seconds. The limit ends the loops that the
/// estimates of these levels miss.
const STEPS_PER_INSTRUCTION_MAX: u64 = 64;

/// A library function.
pub(crate) type Function = fn(&mut Lua) -> Result<CallResult, Fault>;

/// The callback that executes a script's commands.
pub(crate) type Call<'a> = dyn FnMut(&Command<'_>) -> Value + 'a;

/// A command that a script executes.
#[derive(Clone, Copy, Debug)]
pub struct Command<'a> {
    /// The name of the command and its arguments.
    pub args: &'a [&'a [u8]],
    /// Whether the script asked for RESP3 replies, whose structure differs for some commands.
    /// Independent of the client's protocol.
    pub is_resp3: bool,
    /// Whether the script declared the `no-writes` flag.
    pub is_read_only: bool,
    /// Whether the script only checks its permission (`redis.acl_check_cmd`). The reply is a
    /// boolean.
    pub is_question: bool,
    /// The callback may set this to the command's work beyond its reply, in instructions.
    pub work: &'a Cell<u64>,
    /// The memory that the run has added to its heap.
    pub heap_bytes: usize,
    /// The callback may set this to replace [`Run::heap_bytes_max`](crate::Run::heap_bytes_max).
    pub heap_bytes_max: &'a Cell<Option<usize>>,
}

/// The result of a library function.
pub(crate) enum CallResult {
    /// Return this many values from the top of the stack.
    Values(i32),
    /// Call Lua's original function of this name with the arguments on the stack.
    Original,
}

/// The error of a library function.
#[derive(Debug)]
pub(crate) enum Fault {
    /// An error text, prefixed with the caller's position.
    Text(String),
    /// An error text without a position.
    Plain(String),
    /// A table with the text in its field `err`, like a command's error.
    Reply(String),
    /// The argument at this position, counted from 1, is invalid.
    Argument(i32, String),
    /// The script exceeded its limit.
    Stopped,
}

/// The type of a value. `None` is an index without a value, such as a missing argument. Callers
/// rely on the order: `kind <= Kind::Nil` means missing or nil.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    None,
    Nil,
    Boolean,
    LightUserdata,
    Number,
    String,
    Table,
    Function,
    Userdata,
    Thread,
}

impl Kind {
    /// The name that Lua gives the type.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::None => "no value",
            Self::Nil => "nil",
            Self::Boolean => "boolean",
            Self::LightUserdata | Self::Userdata => "userdata",
            Self::Number => "number",
            Self::String => "string",
            Self::Table => "table",
            Self::Function => "function",
            Self::Thread => "thread",
        }
    }
}

/// The source position of a function on the call stack.
pub(crate) struct Position {
    /// The name of the chunk, with its leading `@` or `=`.
    pub(crate) source: Vec<u8>,
    /// The current line, or -1.
    pub(crate) line: i32,
    /// Whether the function is written in C or Rust.
    pub(crate) is_native: bool,
}

/// The Rust data of a Lua state. Lua passes the host's address to the allocator.
#[repr(C)]
struct Host {
    /// The write barrier, by which Lua reports its writes for the next restore (`heap.rs`). The
    /// patched C code expects this field first.
    barrier: ffi::Barrier,
    heap: Heap,
    dialect: Dialect,
    limits: HeapLimits,
    /// The limit of this run, in instructions.
    budget: u64,
    interrupt: Option<Interrupt>,
    /// Whether Rust code is running: a library function, or the engine itself. The allocator then
    /// does not enforce the memory limit, since a refusal would raise an error through Rust's
    /// frames. False while Lua compiles or executes the script.
    is_inside: bool,
    /// The work of this run, as far as it is added up.
    spent: u64,
    /// The steps of loops in C and Rust, at levels 0 and 1.
    steps: u64,
    /// The heap's allocation cost when the work was last added up.
    counted_work: u64,
    /// The total bytes ever allocated, as of the last full collection.
    collected_bytes: u64,
    /// The limit that ends the run.
    stop: Option<Limit>,
    /// The registered Rust functions, each with its library and name.
    functions: Vec<(&'static CStr, &'static CStr, Function)>,
    session: Session,
    /// The `&mut Call` of the running script, or null.
    call: *mut c_void,
    /// The panic of a library function or of the callback, until Lua has returned.
    panic: Option<Box<dyn Any + Send>>,
    /// The thread's stack address when the script began.
    stack_start: usize,
}

impl Host {
    /// Charges `instructions`, plus all other work since the last call.
    fn add_up(&mut self, instructions: u64) {
        let allocated = self.heap.work();
        // SAFETY: the function only reads and writes a thread-local counter.
        let beyond = unsafe { ffi::lua_takework() } as u64;
        let work = instructions + beyond + allocated - self.counted_work;
        self.counted_work = allocated;
        self.spent = self.spent.saturating_add(work);
    }

    /// Counts the steps of a loop in C or Rust. From level 2 on a step is an instruction. Before,
    /// steps only have the limit of [`STEPS_PER_INSTRUCTION_MAX`].
    fn add_steps(&mut self, steps: u64) {
        if self.dialect >= Dialect::Level2 {
            return self.add_up(steps);
        }
        self.steps += steps;
        // SAFETY: the function only reads a thread-local counter.
        let pending = unsafe { ffi::lua_peekwork() } as u64;
        // Spending the whole budget makes `must_stop` end the run at its next check.
        if (self.steps + pending) / STEPS_PER_INSTRUCTION_MAX >= self.budget {
            self.spent = self.budget;
        }
    }

    /// Whether the run must end: its budget is spent, it is interrupted, or it hit a limit earlier.
    fn must_stop(&mut self) -> bool {
        if self.spent >= self.budget || self.interrupt.as_ref().is_some_and(Interrupt::is_raised) {
            self.stop.get_or_insert(Limit::Instructions);
        }
        self.stop.is_some()
    }

    /// Records that an allocation of the script was refused. From level 2 on that ends the run.
    /// Before, the script gets an error, which it can catch.
    fn refuse_memory(&mut self) {
        if self.dialect >= Dialect::Level2 {
            self.stop.get_or_insert(self.limits.lowest());
        }
    }
}

/// A Lua state with all its memory.
pub(crate) struct Machine {
    lua: Lua,
    host: *mut Host,
}

// SAFETY: only this value can reach the state and its host, and neither is tied to a thread.
unsafe impl Send for Machine {}

/// A snapshot of a machine, taken while no Lua code runs: its heap, and the work that has led
/// there.
pub(crate) struct MachineSnapshot {
    memory: Image,
    spent: u64,
    steps: u64,
}

impl MachineSnapshot {
    /// The snapshot's size in bytes.
    pub(crate) fn len(&self) -> usize {
        self.memory.len()
    }
}

/// Access to the stack of a running state.
///
/// Indexes count from 1 at the bottom, or from -1 at the top, as in Lua's C API. Methods on `&self`
/// don't change the stack, so bytes borrowed from the stack stay valid.
pub(crate) struct Lua {
    state: *mut ffi::State,
    host: *mut Host,
}

/// The outcome of a script's execution.
pub(crate) enum End {
    /// The script returned a value, which is on top of the stack.
    Value,
    /// The script failed with this text from the error handler.
    Error(String),
    /// The script exceeded its work or memory limit.
    Stopped,
}

/// Indexes in the Lua registry: the real table of globals, behind its read-only proxy.
const CONTENTS: i32 = 1;
/// The globals of function libraries.
const LIBRARY_GLOBALS: i32 = 2;
/// The function that gives a loaded library the globals of a run.
const END_OF_LOADING: i32 = 3;
/// The functions that a library has registered, by name.
const CALLBACKS: i32 = 4;

impl Machine {
    /// Creates a state that contains only Lua's own libraries.
    pub(crate) fn new(dialect: Dialect, memory_bytes: usize) -> Result<Self, Error> {
        let host = Box::into_raw(Box::new(Host {
            barrier: ffi::Barrier { end: 0, report: report_write },
            heap: Heap::new(memory_bytes).map_err(Error::Memory)?,
            dialect,
            limits: HeapLimits::new(memory_bytes),
            budget: u64::MAX,
            interrupt: None,
            is_inside: true,
            spent: 0,
            steps: 0,
            counted_work: 0,
            collected_bytes: 0,
            stop: None,
            functions: Vec::new(),
            session: Session::default(),
            call: ptr::null_mut(),
            panic: None,
            stack_start: 0,
        }));
        forget_work();
        // SAFETY: the host outlives the state, and `allocate` meets Lua's allocator contract.
        let state = unsafe { ffi::lua_newstate(allocate, host.cast()) };
        let machine = Self { lua: Lua::of(state), host };
        assert!(!state.is_null(), "a new region has room for an empty state");
        // SAFETY: the function pointer stays valid forever.
        unsafe {
            ffi::lua_setpow(state, power);
            ffi::lua_setdialect(state, dialect as c_int);
        }
        for (open, name) in ffi::LIBRARIES {
            // SAFETY: the calls leave the stack unchanged, and the memory limit is not enforced
            // yet.
            unsafe {
                ffi::lua_pushcclosure(state, open, 0);
                ffi::lua_pushlstring(state, name.as_ptr(), name.count_bytes());
                ffi::lua_call(state, 1, 0);
            }
        }
        Ok(machine)
    }

    /// Adds a function to a library, creating the library if needed. An empty `library` means the
    /// globals. A C function that had this name becomes the new function's *original*.
    pub(crate) fn register(
        &mut self,
        library: &'static CStr,
        name: &'static CStr,
        function: Function,
    ) {
        let state = self.lua.state;
        // SAFETY: no Lua code runs, so only this block accesses the host; the stack is balanced.
        unsafe {
            (*self.host).functions.push((library, name, function));
            let index = (*self.host).functions.len() - 1;
            ffi::lua_pushvalue(state, ffi::GLOBALS);
            if !library.is_empty() {
                ffi::lua_getfield(state, -1, library.as_ptr());
                if self.lua.kind(-1) == Kind::Nil {
                    ffi::pop(state, 1);
                    ffi::lua_createtable(state, 0, 0);
                    ffi::lua_pushvalue(state, -1);
                    ffi::lua_setfield(state, -3, library.as_ptr());
                }
            }
            ffi::lua_getfield(state, -1, name.as_ptr());
            let original = ffi::lua_tocfunction(state, -1);
            // Some originals read an upvalue from the running function, so the wrapper inherits it.
            if original.is_none() || ffi::lua_getupvalue(state, -1, 1).is_null() {
                ffi::lua_pushnil(state);
            }
            ffi::lua_remove(state, -2);
            let original = original.map_or(ptr::null_mut(), |function| function as *mut c_void);
            push_entry(state, index, original);
            ffi::lua_setfield(state, -2, name.as_ptr());
            ffi::lua_settop(state, 0);
        }
    }

    /// Runs the chunk that sets up the globals, and stores its four results: the read-only globals,
    /// their contents, the globals of function libraries, and the function that ends a library's
    /// loading.
    pub(crate) fn set_up_globals(&mut self, chunk: &str) {
        let state = self.lua.state;
        // SAFETY: no allocation is refused, and the chunk is this crate's own.
        unsafe {
            ffi::lua_pushcclosure(state, protected_call, 0);
            ffi::lua_setfield(state, ffi::GLOBALS, c"pcall".as_ptr());
            let text = chunk.as_ptr().cast();
            let loaded = ffi::luaL_loadbuffer(state, text, chunk.len(), c"=globals".as_ptr());
            assert_eq!(loaded, ffi::OK, "{:?}", self.lua.bytes(-1).map(<[u8]>::escape_ascii));
            ffi::lua_pushlightuserdata(state, contents_key());
            let ended = ffi::lua_pcall(state, 1, 4, 0);
            // Each library function that the chunk has called has cleared this flag.
            (*self.host).is_inside = true;
            assert_eq!(ended, ffi::OK, "{:?}", self.lua.bytes(-1).map(<[u8]>::escape_ascii));
            ffi::lua_rawseti(state, ffi::REGISTRY, END_OF_LOADING);
            ffi::lua_rawseti(state, ffi::REGISTRY, LIBRARY_GLOBALS);
            // Keep the contents accessible, to set `KEYS` and `ARGV` for each script.
            ffi::lua_rawseti(state, ffi::REGISTRY, CONTENTS);
            ffi::lua_replace(state, ffi::GLOBALS);
            ffi::lua_createtable(state, 0, 0);
            ffi::lua_rawseti(state, ffi::REGISTRY, CALLBACKS);
            // Incremental steps would fall behind scripts that make long strings: collect in full.
            ffi::lua_gc(state, ffi::GC_SET_STEP_MULTIPLIER, 0);
            ffi::lua_gc(state, ffi::GC_COLLECT, 0);
            ffi::lua_sethook(state, Some(count), ffi::MASK_COUNT, STEP as c_int);
            (*self.host).spent = 0;
            (*self.host).steps = 0;
        }
    }

    /// Takes a snapshot for [`Self::restore`]. Charges all pending work first, so that the machine
    /// continues exactly like a restored one.
    pub(crate) fn save(&mut self) -> MachineSnapshot {
        unsafe extern "C" fn add(all: *mut c_void, start: *const c_void, bytes: usize) {
            // SAFETY: `all` is the vector below, which nothing else uses meanwhile.
            unsafe { (*all.cast::<Vec<Range<usize>>>()).push(start.addr()..start.addr() + bytes) };
        }
        // Lua writes its own stacks without the write barrier, so each restore must copy those.
        let mut unreported: Vec<Range<usize>> = Vec::new();
        let context = (&raw mut unreported).cast();
        // SAFETY: no Lua code runs, and the function only reads the state.
        let is_complete =
            unsafe { ffi::flotilla_visit_unreported(self.lua.state, add, context) } != 0;
        let host = self.settled();
        let memory = host.heap.image(is_complete.then_some(&unreported));
        host.barrier.end = host.heap.watched_bytes();
        MachineSnapshot { memory, spent: host.spent, steps: host.steps }
    }

    /// Charges all pending work and resets the other counters, as [`Self::save`] does, but takes no
    /// snapshot. So a script that is not cached counts the same work as one that is.
    pub(crate) fn settle(&mut self) {
        self.settled();
    }

    /// Adds up the pending work, so that nothing outside the host and the heap affects the run.
    fn settled(&mut self) -> &mut Host {
        let host = self.host_mut();
        host.add_up(0);
        forget_work();
        host.collected_bytes = host.heap.allocated_bytes();
        host
    }

    /// Restores a snapshot of this machine for the next script.
    ///
    /// The snapshot has neither the budget nor the session, so the caller sets both for each run.
    pub(crate) fn restore(&mut self, snapshot: &MachineSnapshot) {
        let host = self.host_mut();
        host.heap.restore(&snapshot.memory);
        host.barrier.end = host.heap.watched_bytes();
        host.counted_work = host.heap.work();
        host.collected_bytes = host.heap.allocated_bytes();
        forget_work();
        host.spent = snapshot.spent;
        host.steps = snapshot.steps;
        host.stop = None;
        host.is_inside = true;
    }

    /// Sets the limit of the next run, in instructions, and the flag that ends the run earlier.
    pub(crate) fn set_budget(&mut self, instructions: u64, interrupt: Option<Interrupt>) {
        let host = self.host_mut();
        host.budget = instructions;
        host.interrupt = interrupt;
        host.limits.lift();
    }

    /// Limits the memory that the run adds to the heap from here on.
    pub(crate) fn limit_heap(&mut self, bytes: Option<usize>) {
        let host = self.host_mut();
        host.limits.begin_run(&host.heap);
        host.limits.allow(bytes);
    }

    /// Returns the memory of a run to the system. The next run must [`Self::restore`] first.
    pub(crate) fn release_memory(&mut self) {
        self.host_mut().heap.release();
    }

    /// Ends the run and returns the error text. If no limit is recorded, the cause is memory:
    /// levels 0 and 1 don't record a refused allocation.
    pub(crate) fn limit_error(&mut self) -> String {
        let Host { stop, budget, limits, .. } = self.host_mut();
        let memory_bytes = limits.live_bytes;
        match stop.get_or_insert(Limit::Memory) {
            Limit::Instructions => {
                format!("ERR script stopped: it took more than {budget} instructions")
            }
            Limit::Memory | Limit::FreeMemory => {
                format!("ERR script stopped: it needed more than {memory_bytes} bytes of memory")
            }
        }
    }

    /// Compiles a text and leaves the function on the stack, or returns Lua's error text.
    pub(crate) fn load(&mut self, text: &[u8], name: &CStr) -> Result<(), String> {
        let state = self.lua.state;
        let work = text.len() as u64 * PARSER_WORK;
        self.lua.charge(work).map_err(|_| "script too long".to_owned())?;
        // SAFETY: `lua_load` catches its own errors, so memory may be refused.
        let status = unsafe {
            (*self.host).is_inside = false;
            let start = text.as_ptr().cast();
            let status = ffi::luaL_loadbuffer(state, start, text.len(), name.as_ptr());
            (*self.host).is_inside = true;
            status
        };
        if status == ffi::OK {
            return Ok(());
        }
        if self.stopped().is_some() {
            return Err(self.limit_error());
        }
        Err(String::from_utf8_lossy(self.lua.bytes(-1).unwrap_or_default()).into_owned())
    }

    /// Sets the environment of the function on top of the stack to the globals of function
    /// libraries.
    ///
    /// Call this between [`Self::load`] and [`Self::execute`] of a library's code, and
    /// [`Self::end_loading`] after a successful execution.
    pub(crate) fn begin_loading(&mut self) {
        let state = self.lua.state;
        // SAFETY: there is a function on top, and the registry has the globals.
        unsafe {
            ffi::lua_rawgeti(state, ffi::REGISTRY, LIBRARY_GLOBALS);
            ffi::lua_setfenv(state, -2);
        }
    }

    /// Switches the library's functions from the load-time globals to the run-time globals.
    pub(crate) fn end_loading(&mut self) {
        let state = self.lua.state;
        // SAFETY: the function is this crate's own and only writes two existing fields.
        unsafe {
            ffi::lua_settop(state, 0);
            ffi::lua_rawgeti(state, ffi::REGISTRY, END_OF_LOADING);
            ffi::lua_call(state, 0, 0);
            (*self.host).is_inside = true;
        }
    }

    /// Pushes the function that a library has registered under this name, or nil.
    pub(crate) fn push_callback(&mut self, name: &[u8]) -> Result<(), Fault> {
        self.lua.push_callbacks();
        let table = self.lua.absolute(-1);
        self.lua.push_bytes(name)?;
        // SAFETY: the index is that of a table.
        unsafe {
            ffi::lua_rawget(self.lua.state, table);
            ffi::lua_remove(self.lua.state, table);
        }
        Ok(())
    }

    /// Calls the function on the stack with the `arguments` values above it. The stack must hold
    /// nothing else. `handler` formats the text of an error, and `call` executes the script's
    /// commands.
    pub(crate) fn execute(
        &mut self,
        arguments: i32,
        handler: Function,
        call: &mut Call<'_>,
    ) -> End {
        let state = self.lua.state;
        // SAFETY: the pointer is used only while `call` is borrowed here, and is cleared below. The
        // protected call catches all errors. The host is never borrowed across a call into Lua.
        let status = unsafe {
            let mut call = call;
            (*self.host).call = (&raw mut call).cast();
            (*self.host).stack_start = (&raw const call).addr();
            // The handler is a library function for this run, and goes to the bottom of the stack.
            (*self.host).functions.push((c"", c"", handler));
            let index = (*self.host).functions.len() - 1;
            ffi::lua_pushnil(state);
            push_entry(state, index, ptr::null_mut());
            ffi::lua_insert(state, 1);
            (*self.host).is_inside = false;
            let status = ffi::lua_pcall(state, arguments, 1, 1);
            (*self.host).is_inside = true;
            (*self.host).functions.pop();
            (*self.host).call = ptr::null_mut();
            status
        };
        let host = self.host_mut();
        if let Some(panic) = host.panic.take() {
            resume_unwind(panic);
        }
        // A limit wins over any result, since the script may have caught its error.
        if host.stop.is_some() {
            return End::Stopped;
        }
        match status {
            ffi::OK => End::Value,
            // Levels 0 and 1 record no limit for a refused allocation, and the script has not
            // caught this one.
            ffi::ERROR_MEMORY => End::Stopped,
            _ => {
                let text = self.lua.bytes(-1).unwrap_or(b"ERR unknown error");
                End::Error(String::from_utf8_lossy(text).into_owned())
            }
        }
    }

    /// Access to the stack.
    pub(crate) fn lua(&mut self) -> &mut Lua {
        &mut self.lua
    }

    fn host_mut(&mut self) -> &mut Host {
        // SAFETY: Lua code runs only within other methods, so nothing else borrows the host.
        unsafe { &mut *self.host }
    }

    /// The work of the last run, in instructions, at most its budget. The sum itself may be higher,
    /// since work is added up in steps.
    pub(crate) fn spent(&self) -> u64 {
        // SAFETY: as in `host_mut`.
        let host = unsafe { &*self.host };
        host.spent.min(host.budget)
    }

    /// The work of the last run, in instructions, even beyond its budget.
    pub(crate) fn spent_uncapped(&self) -> u64 {
        // SAFETY: as in `host_mut`.
        unsafe { (*self.host).spent }
    }

    /// The limit that has ended the last run.
    pub(crate) fn stopped(&self) -> Option<Limit> {
        // SAFETY: as in `host_mut`.
        unsafe { (*self.host).stop }
    }
}

/// Clears the patched C code's counters. They are thread-local, so all machines of a thread share
/// them, and an earlier script may have left work there.
fn forget_work() {
    // SAFETY: the functions only read and write thread-local counters.
    unsafe {
        ffi::lua_takework();
        ffi::lua_takesteps();
    }
}

/// `^`, with the same result on every processor.
extern "C" fn power(base: f64, exponent: f64) -> f64 {
    crate::math::power(base, exponent)
}

impl Drop for Machine {
    fn drop(&mut self) {
        // SAFETY: nothing else refers to the host. The state lives in the host's heap and owns
        // nothing outside that heap, so the state needs no closing.
        drop(unsafe { Box::from_raw(self.host) });
    }
}
