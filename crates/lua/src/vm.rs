//! The Lua state, and the only code that talks to Lua's C interface.
//!
//! Libraries are safe functions over a [`Lua`]. Their errors are values ([`Fault`]). The entry of
//! all library functions raises them when nothing with a destructor is left on the Rust stack,
//! since Lua leaves functions by `longjmp`. For the same reason the allocator refuses no memory
//! while a library function runs: the functions ask [`Lua::room`] before, and that gives an error
//! value too.
#![allow(unsafe_code, reason = "the interface of a C library")]

mod callbacks;
mod ffi;
mod stack;

use std::any::Any;
use std::cell::Cell;
use std::ffi::{CStr, c_int, c_void};
use std::panic::resume_unwind;
use std::ptr;

use flotilla_resp::Value;

use self::callbacks::{allocate, count, mark, protected_call, push_entry};
use crate::dialect::Dialect;
use crate::engine::{Error, Limit};
use crate::heap::{Heap, Image};
use crate::session::Session;

/// After how many instructions of a coroutine the work is added up.
pub(crate) const STEP: u64 = 1000;

/// How many instructions a byte of a script counts as that is compiled, besides the memory that
/// this needs.
pub(crate) const PARSER_WORK: u64 = 4;

/// Levels 0 and 1 don't count steps as work, but stop a script after so many for each instruction
/// of its budget. That takes seconds, and ends the loops that their estimates miss.
const STEPS_PER_INSTRUCTION_MAX: u64 = 64;

/// A function of a library.
pub(crate) type Function = fn(&mut Lua) -> Result<Answer, Fault>;

/// How a command is executed.
pub(crate) type Call<'a> = dyn FnMut(&Command<'_>) -> Value + 'a;

/// A command that a script executes.
#[derive(Clone, Copy, Debug)]
pub struct Command<'a> {
    /// The name of the command and its arguments.
    pub args: &'a [&'a [u8]],
    /// Whether the script asked for replies of RESP3, which have another structure for some
    /// commands. It does not depend on the client.
    pub is_resp3: bool,
    /// Whether the script has said that it writes nothing.
    pub is_read_only: bool,
    /// Whether the script only asks if it may execute it: the answer is a Boolean.
    pub is_question: bool,
    /// The work of the command beyond its reply, in instructions, if whoever executes it says so.
    pub work: &'a Cell<u64>,
}

/// What a library function gives back.
pub(crate) enum Answer {
    /// So many values on top of the stack.
    Values(i32),
    /// What Lua's own function of this name gives for the arguments on the stack.
    Original,
}

/// Why a library function fails.
#[derive(Debug)]
pub(crate) enum Fault {
    /// An error text, behind the position of the caller.
    Text(String),
    /// An error text without a position.
    Plain(String),
    /// A table with the text in its field `err`, as errors of commands are.
    Reply(String),
    /// An argument, counted from one, is wrong.
    Argument(i32, String),
    /// The script did more work than it may.
    Stopped,
}

/// The type of a value.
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

/// Where a function on the call stack is.
pub(crate) struct Position {
    /// The name of the chunk, with its leading `@` or `=`.
    pub(crate) source: Vec<u8>,
    /// The current line, or -1.
    pub(crate) line: i32,
    /// Whether the function is written in C or Rust.
    pub(crate) is_native: bool,
}

/// What belongs to a state beside its memory. Lua hands its address to the allocator.
struct Host {
    heap: Heap,
    dialect: Dialect,
    memory_bytes: usize,
    /// The limit of this run, in instructions.
    budget: u64,
    /// Whether a library function runs or the engine itself: then no memory is refused.
    is_inside: bool,
    spent: u64,
    /// The steps of loops in C and Rust, at levels 0 and 1.
    steps: u64,
    /// What the heap had done when the work was last added up.
    counted_work: u64,
    /// How much was allocated at the last full collection.
    collected_bytes: u64,
    /// The limit that ends the run.
    stop: Option<Limit>,
    /// With their libraries and names.
    functions: Vec<(&'static CStr, &'static CStr, Function)>,
    session: Session,
    /// The `&mut Call` of the running script, or null.
    call: *mut c_void,
    panic: Option<Box<dyn Any + Send>>,
    /// Where the stack of the thread was when the script began.
    stack_start: usize,
}

impl Host {
    /// Counts so many instructions, and all other work since the last time.
    fn add_up(&mut self, instructions: u64) {
        let allocated = self.heap.work();
        // SAFETY: the function only reads and writes a number of this thread.
        let beyond = unsafe { ffi::lua_takework() } as u64;
        let work = instructions + beyond + allocated - self.counted_work;
        self.counted_work = allocated;
        self.spent = self.spent.saturating_add(work);
    }

    /// Counts the steps of a loop in C or Rust.
    fn add_steps(&mut self, steps: u64) {
        if self.dialect >= Dialect::Level2 {
            return self.add_up(steps);
        }
        self.steps += steps;
        // SAFETY: the function only reads a number of this thread.
        let pending = unsafe { ffi::lua_peekwork() } as u64;
        if (self.steps + pending) / STEPS_PER_INSTRUCTION_MAX >= self.budget {
            self.spent = self.budget;
        }
    }

    /// Whether the run must end, because of its work or an earlier reason.
    fn must_stop(&mut self) -> bool {
        if self.spent >= self.budget {
            self.stop.get_or_insert(Limit::Instructions);
        }
        self.stop.is_some()
    }

    /// Notes that the script did not get the memory that it asked for.
    fn refuse_memory(&mut self) {
        if self.dialect >= Dialect::Level2 {
            self.stop.get_or_insert(Limit::Memory);
        }
    }
}

/// A Lua state with all its memory.
pub(crate) struct Machine {
    lua: Lua,
    host: *mut Host,
}

// SAFETY: the state and its host are reached through this value alone, and know no thread.
unsafe impl Send for Machine {}

/// A machine at one moment at which no Lua code runs.
pub(crate) struct Moment {
    memory: Image,
    spent: u64,
    steps: u64,
}

impl Moment {
    /// How much memory it takes.
    pub(crate) fn len(&self) -> usize {
        self.memory.len()
    }
}

/// Access to the stack of a running state.
///
/// Indexes count from one at the bottom, or from -1 at the top, as in Lua's own interface. Methods
/// on `&self` leave the stack as it is, so bytes that were borrowed from it stay valid.
pub(crate) struct Lua {
    state: *mut ffi::State,
    host: *mut Host,
}

/// How the execution of a script ended.
pub(crate) enum End {
    /// With a value, on top of the stack.
    Value,
    /// With an error text, made by the error handler.
    Error(String),
    /// With more work or memory than allowed.
    Stopped,
}

/// Places in the registry.
const CONTENTS: i32 = 1;
const LIBRARY_GLOBALS: i32 = 2;
const END_OF_LOADING: i32 = 3;
const CALLBACKS: i32 = 4;

impl Machine {
    /// A state with Lua's own libraries, and nothing else in it yet.
    pub(crate) fn new(dialect: Dialect, memory_bytes: usize) -> Result<Self, Error> {
        let host = Box::into_raw(Box::new(Host {
            heap: Heap::new(memory_bytes).map_err(Error::Memory)?,
            dialect,
            memory_bytes,
            budget: u64::MAX,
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
        // SAFETY: the host outlives the state, and `allocate` is what Lua wants.
        let state = unsafe { ffi::lua_newstate(allocate, host.cast()) };
        let machine = Self { lua: Lua::of(state), host };
        assert!(!state.is_null(), "a new region has room for an empty state");
        // SAFETY: the function stays for ever.
        unsafe {
            ffi::lua_setpow(state, power);
            ffi::lua_setdialect(state, dialect as c_int);
        }
        for (open, name) in ffi::LIBRARIES {
            // SAFETY: the calls leave the stack as it was, and nothing refuses memory yet.
            unsafe {
                ffi::lua_pushcclosure(state, open, 0);
                ffi::lua_pushlstring(state, name.as_ptr(), name.count_bytes());
                ffi::lua_call(state, 1, 0);
            }
        }
        Ok(machine)
    }

    /// Adds a function to a library, which is made if there is none; an empty name is for globals.
    pub(crate) fn register(
        &mut self,
        library: &'static CStr,
        name: &'static CStr,
        function: Function,
    ) {
        let state = self.lua.state;
        // SAFETY: the host is reached only here while no Lua code runs; the stack is balanced.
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
            // Some originals have an upvalue, and read it from the function that runs.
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

    /// Runs the chunk that arranges the globals, and takes from it the globals and their contents,
    /// and the globals of function libraries with what ends their loading.
    pub(crate) fn arrange(&mut self, chunk: &str) {
        let state = self.lua.state;
        // SAFETY: nothing refuses memory, and the chunk is this crate's own.
        unsafe {
            ffi::lua_pushcclosure(state, protected_call, 0);
            ffi::lua_setfield(state, ffi::GLOBALS, c"pcall".as_ptr());
            let text = chunk.as_ptr().cast();
            let loaded = ffi::luaL_loadbuffer(state, text, chunk.len(), c"=globals".as_ptr());
            assert_eq!(loaded, ffi::OK, "{:?}", self.lua.bytes(-1).map(<[u8]>::escape_ascii));
            ffi::lua_pushlightuserdata(state, mark());
            let ended = ffi::lua_pcall(state, 1, 4, 0);
            (*self.host).is_inside = true;
            assert_eq!(ended, ffi::OK, "{:?}", self.lua.bytes(-1).map(<[u8]>::escape_ascii));
            ffi::lua_rawseti(state, ffi::REGISTRY, END_OF_LOADING);
            ffi::lua_rawseti(state, ffi::REGISTRY, LIBRARY_GLOBALS);
            // The contents stay at hand for the arguments of scripts.
            ffi::lua_rawseti(state, ffi::REGISTRY, CONTENTS);
            ffi::lua_replace(state, ffi::GLOBALS);
            ffi::lua_createtable(state, 0, 0);
            ffi::lua_rawseti(state, ffi::REGISTRY, CALLBACKS);
            // Small steps would fall behind scripts that make long strings: collect all at once.
            ffi::lua_gc(state, ffi::GC_SET_STEP_MULTIPLIER, 0);
            ffi::lua_gc(state, ffi::GC_COLLECT, 0);
            ffi::lua_sethook(state, Some(count), ffi::MASK_COUNT, STEP as c_int);
            (*self.host).spent = 0;
            (*self.host).steps = 0;
        }
    }

    /// The machine as it is now, for [`Self::restore`]. All work so far is counted, so that the
    /// machine goes on from here as a restored one does.
    pub(crate) fn save(&mut self) -> Moment {
        let host = self.settled();
        Moment { memory: host.heap.image(), spent: host.spent, steps: host.steps }
    }

    /// Counts all work so far, and has everything else begin from here.
    pub(crate) fn settle(&mut self) {
        self.settled();
    }

    fn settled(&mut self) -> &mut Host {
        let host = self.host_mut();
        host.add_up(0);
        forget_work();
        host.collected_bytes = host.heap.allocated_bytes();
        host
    }

    /// Makes everything as it was at a moment, for the next script.
    pub(crate) fn restore(&mut self, moment: &Moment) {
        let host = self.host_mut();
        host.heap.restore(&moment.memory);
        host.counted_work = host.heap.work();
        host.collected_bytes = host.heap.allocated_bytes();
        forget_work();
        host.spent = moment.spent;
        host.steps = moment.steps;
        host.stop = None;
        host.is_inside = true;
    }

    /// Sets the limit of the next run, in instructions.
    pub(crate) fn set_budget(&mut self, instructions: u64) {
        self.host_mut().budget = instructions;
    }

    /// Gives the memory of a run back to the system. The next run must [`Self::restore`] first.
    pub(crate) fn release_memory(&mut self) {
        self.host_mut().heap.release();
    }

    /// Ends the run at a limit, which is that of memory unless another is known. Gives the error.
    pub(crate) fn stop(&mut self) -> String {
        let Host { stop, budget, memory_bytes, .. } = self.host_mut();
        match stop.get_or_insert(Limit::Memory) {
            Limit::Instructions => {
                format!("ERR script stopped: it took more than {budget} instructions")
            }
            Limit::Memory => {
                format!("ERR script stopped: it needed more than {memory_bytes} bytes of memory")
            }
        }
    }

    /// Compiles a text and leaves the function on the stack, or gives Lua's error text.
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
            return Err(self.stop());
        }
        Err(String::from_utf8_lossy(self.lua.bytes(-1).unwrap_or_default()).into_owned())
    }

    /// Has the function on top of the stack see the globals of a function library.
    pub(crate) fn begin_loading(&mut self) {
        let state = self.lua.state;
        // SAFETY: there is a function on top, and the registry has the globals.
        unsafe {
            ffi::lua_rawgeti(state, ffi::REGISTRY, LIBRARY_GLOBALS);
            ffi::lua_setfenv(state, -2);
        }
    }

    /// From now on the functions of the library see the globals of functions that run.
    pub(crate) fn end_loading(&mut self) {
        let state = self.lua.state;
        // SAFETY: the function is this crate's own and only writes two fields that are there.
        unsafe {
            ffi::lua_settop(state, 0);
            ffi::lua_rawgeti(state, ffi::REGISTRY, END_OF_LOADING);
            ffi::lua_call(state, 0, 0);
            (*self.host).is_inside = true;
        }
    }

    /// Pushes a registered function.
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

    /// Calls the function on the stack with the arguments above it, which are all there is.
    /// `handler` makes the text of an error.
    pub(crate) fn execute(
        &mut self,
        arguments: i32,
        handler: Function,
        call: &mut Call<'_>,
    ) -> End {
        let state = self.lua.state;
        // SAFETY: the pointer is used only while `call` is borrowed here, and forgotten below. The
        // protected call catches all errors. The host is never borrowed over a call into Lua.
        let status = unsafe {
            let mut call = call;
            (*self.host).call = (&raw mut call).cast();
            (*self.host).stack_start = (&raw const call).addr();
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
        if host.stop.is_some() {
            return End::Stopped;
        }
        match status {
            ffi::OK => End::Value,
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
        // SAFETY: Lua code runs only within other methods, so nobody else has the host.
        unsafe { &mut *self.host }
    }

    /// The work of the last run, in instructions.
    pub(crate) fn spent(&self) -> u64 {
        // SAFETY: as in `host_mut`.
        let host = unsafe { &*self.host };
        host.spent.min(host.budget)
    }

    /// The limit that has ended the last run.
    pub(crate) fn stopped(&self) -> Option<Limit> {
        // SAFETY: as in `host_mut`.
        unsafe { (*self.host).stop }
    }
}

/// Drops what an earlier script has left in the counters of this thread.
fn forget_work() {
    // SAFETY: the functions only read and write numbers of this thread.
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
        // SAFETY: nothing else has the host. The state lives in the heap of the host and holds
        // nothing outside of it, so it needs no closing.
        drop(unsafe { Box::from_raw(self.host) });
    }
}
