//! The parts of Lua's C API that this crate uses.
//!
//! The declarations mirror `lua.h` and `lauxlib.h` of Lua 5.1.5 with `patch/flotilla.patch`, which
//! `build.rs` compiles. Constants and structures must match those headers, which the compiler can't
//! check. The C functions with a doc comment are our additions; Lua's manual describes the others.
//!
//! Functions that can raise an error exit by `longjmp`.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::marker::{PhantomData, PhantomPinned};
use std::ptr;

/// The statuses of a protected call: success, and `LUA_ERRMEM`.
pub(super) const OK: c_int = 0;
pub(super) const ERROR_MEMORY: c_int = 4;
/// `LUA_MULTRET`: a call keeps all its results.
pub(super) const MULTIPLE: c_int = -1;
/// The pseudo-indexes of the registry and of the globals.
pub(super) const REGISTRY: c_int = -10_000;
pub(super) const GLOBALS: c_int = -10_002;
/// `LUA_MASKCOUNT`: the hook runs after a number of instructions.
pub(super) const MASK_COUNT: c_int = 8;
/// The patch's event for the steps of a loop in C.
pub(super) const HOOK_STEPS: c_int = 5;
/// The options `LUA_GCCOLLECT` and `LUA_GCSETSTEPMUL` of `lua_gc`.
pub(super) const GC_COLLECT: c_int = 2;
pub(super) const GC_SET_STEP_MULTIPLIER: c_int = 7;

/// The pseudo-index of an upvalue of the running C function. Upvalues are numbered from 1.
pub(super) const fn upvalue(number: c_int) -> c_int {
    GLOBALS - number
}

/// A Lua thread.
#[repr(C)]
pub(super) struct State {
    _data: [u8; 0],
    _marker: PhantomData<(*mut u8, PhantomPinned)>,
}

/// `lua_Debug`: the record for a function on the call stack.
#[repr(C)]
pub(super) struct Debug {
    pub(super) event: c_int,
    name: *const c_char,
    name_what: *const c_char,
    pub(super) what: *const c_char,
    pub(super) source: *const c_char,
    pub(super) current_line: c_int,
    upvalues: c_int,
    first_line: c_int,
    last_line: c_int,
    short_source: [c_char; 60],
    call: c_int,
}

pub(super) type Function = unsafe extern "C-unwind" fn(*mut State) -> c_int;
pub(super) type Allocate =
    unsafe extern "C" fn(*mut c_void, *mut c_void, usize, usize) -> *mut c_void;
pub(super) type Hook = unsafe extern "C-unwind" fn(*mut State, *mut Debug);
pub(super) type Power = extern "C" fn(f64, f64) -> f64;

unsafe extern "C-unwind" {
    pub(super) fn lua_newstate(allocate: Allocate, data: *mut c_void) -> *mut State;
    pub(super) fn lua_gettop(state: *mut State) -> c_int;
    pub(super) fn lua_settop(state: *mut State, index: c_int);
    pub(super) fn lua_pushvalue(state: *mut State, index: c_int);
    pub(super) fn lua_remove(state: *mut State, index: c_int);
    pub(super) fn lua_insert(state: *mut State, index: c_int);
    /// Visits the memory that Lua writes without its barrier (`unreported.c`). Returns 0 if there
    /// may be more such memory.
    pub(super) fn flotilla_visit_unreported(
        state: *mut State,
        visit: unsafe extern "C" fn(*mut c_void, *const c_void, usize),
        context: *mut c_void,
    ) -> c_int;
    pub(super) fn lua_replace(state: *mut State, index: c_int);
    pub(super) fn lua_checkstack(state: *mut State, count: c_int) -> c_int;
    pub(super) fn lua_isnumber(state: *mut State, index: c_int) -> c_int;
    pub(super) fn lua_isstring(state: *mut State, index: c_int) -> c_int;
    pub(super) fn lua_type(state: *mut State, index: c_int) -> c_int;
    pub(super) fn lua_tonumber(state: *mut State, index: c_int) -> f64;
    pub(super) fn lua_tointeger(state: *mut State, index: c_int) -> isize;
    pub(super) fn lua_toboolean(state: *mut State, index: c_int) -> c_int;
    pub(super) fn lua_tolstring(
        state: *mut State,
        index: c_int,
        length: *mut usize,
    ) -> *const c_char;
    pub(super) fn lua_objlen(state: *mut State, index: c_int) -> usize;
    pub(super) fn lua_tocfunction(state: *mut State, index: c_int) -> Option<Function>;
    pub(super) fn lua_touserdata(state: *mut State, index: c_int) -> *mut c_void;
    pub(super) fn lua_topointer(state: *mut State, index: c_int) -> *const c_void;
    pub(super) fn lua_pushnil(state: *mut State);
    pub(super) fn lua_pushnumber(state: *mut State, number: f64);
    pub(super) fn lua_pushinteger(state: *mut State, number: isize);
    pub(super) fn lua_pushlstring(state: *mut State, text: *const c_char, length: usize);
    pub(super) fn lua_pushcclosure(state: *mut State, function: Function, upvalues: c_int);
    pub(super) fn lua_pushboolean(state: *mut State, truth: c_int);
    pub(super) fn lua_pushlightuserdata(state: *mut State, address: *mut c_void);
    pub(super) fn lua_getfield(state: *mut State, index: c_int, name: *const c_char);
    pub(super) fn lua_rawget(state: *mut State, index: c_int);
    pub(super) fn lua_rawgeti(state: *mut State, index: c_int, element: c_int);
    pub(super) fn lua_createtable(state: *mut State, elements: c_int, fields: c_int);
    pub(super) fn lua_getmetatable(state: *mut State, index: c_int) -> c_int;
    pub(super) fn lua_setfield(state: *mut State, index: c_int, name: *const c_char);
    pub(super) fn lua_setmetatable(state: *mut State, index: c_int) -> c_int;
    pub(super) fn lua_setfenv(state: *mut State, index: c_int) -> c_int;
    pub(super) fn lua_rawset(state: *mut State, index: c_int);
    pub(super) fn lua_rawseti(state: *mut State, index: c_int, element: c_int);
    pub(super) fn lua_call(state: *mut State, arguments: c_int, results: c_int);
    pub(super) fn lua_pcall(
        state: *mut State,
        arguments: c_int,
        results: c_int,
        handler: c_int,
    ) -> c_int;
    pub(super) fn lua_gc(state: *mut State, what: c_int, data: c_int) -> c_int;
    pub(super) fn lua_error(state: *mut State) -> c_int;
    pub(super) fn lua_next(state: *mut State, index: c_int) -> c_int;
    pub(super) fn lua_concat(state: *mut State, count: c_int);
    pub(super) fn lua_getallocf(state: *mut State, data: *mut *mut c_void) -> Allocate;
    pub(super) fn lua_getstack(state: *mut State, level: c_int, record: *mut Debug) -> c_int;
    pub(super) fn lua_getinfo(state: *mut State, what: *const c_char, record: *mut Debug) -> c_int;
    pub(super) fn lua_getupvalue(
        state: *mut State,
        function: c_int,
        number: c_int,
    ) -> *const c_char;
    pub(super) fn lua_sethook(
        state: *mut State,
        hook: Option<Hook>,
        mask: c_int,
        count: c_int,
    ) -> c_int;
    /// Returns and resets this thread's counter of work beyond VM instructions.
    pub(super) fn lua_takework() -> usize;
    /// Returns the same counter without a reset.
    pub(super) fn lua_peekwork() -> usize;
    /// Returns and resets this thread's counter of C loop steps.
    pub(super) fn lua_takesteps() -> usize;
    /// Sets the state's dialect.
    pub(super) fn lua_setdialect(state: *mut State, dialect: c_int);
    /// The number of nested C calls.
    pub(super) fn lua_getdepth(state: *mut State) -> c_int;
    /// Sets the state's implementation of `^`.
    pub(super) fn lua_setpow(state: *mut State, power: Power);
    pub(super) fn luaL_loadbuffer(
        state: *mut State,
        text: *const c_char,
        length: usize,
        name: *const c_char,
    ) -> c_int;
    pub(super) fn luaL_checkany(state: *mut State, argument: c_int);
    pub(super) fn luaL_argerror(state: *mut State, argument: c_int, text: *const c_char) -> c_int;
    pub(super) fn luaL_getmetafield(state: *mut State, index: c_int, name: *const c_char) -> c_int;
    pub(super) fn luaL_where(state: *mut State, level: c_int);
    fn luaopen_base(state: *mut State) -> c_int;
    fn luaopen_string(state: *mut State) -> c_int;
    fn luaopen_table(state: *mut State) -> c_int;
}

/// Lua's own libraries that scripts get, by name. The base library includes `coroutine`.
pub(super) const LIBRARIES: [(Function, &CStr); 3] =
    [(luaopen_base, c""), (luaopen_table, c"table"), (luaopen_string, c"string")];

/// Removes values from the top.
pub(super) unsafe fn pop(state: *mut State, count: c_int) {
    // SAFETY: the caller guarantees that the stack has `count` values.
    unsafe { lua_settop(state, -count - 1) }
}

/// The text of a string or number, or null.
pub(super) unsafe fn text(state: *mut State, index: c_int) -> *const c_char {
    // SAFETY: the caller has a valid state.
    unsafe { lua_tolstring(state, index, ptr::null_mut()) }
}

/// `lua_Barrier`: Lua reports its writes to objects below an offset in the heap.
#[repr(C)]
pub(super) struct Barrier {
    pub(super) end: usize,
    pub(super) report: unsafe extern "C" fn(*mut c_void, *const c_void, usize),
}
