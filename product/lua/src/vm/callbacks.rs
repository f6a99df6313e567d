//! Callbacks from Lua: the allocator, the write barrier, the counting hook, and the entry point of
//! library functions.
//!
//! `vm.rs` installs them, and explains the [`Host`] and how work is counted. The *write barrier* is
//! a patch of Lua's C code. It reports each write to memory that is older than the run, so that the
//! next restore undoes that write (`heap.rs`).
//!
//! Lua raises an error by `longjmp`, which runs no destructors. So a function here raises only
//! while no value with a destructor lives in its frame. Each `unsafe fn` needs a valid state or
//! host of a [`Machine`](super::Machine), and no borrow of that host.

use std::ffi::{c_int, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr;

use super::{CallResult, Fault, Host, Kind, Lua, STEP, ffi};
use crate::dialect::Dialect;
use crate::engine::Limit;

/// A full collection costs one instruction per this many bytes in use.
const BYTES_PER_COLLECTION_WORK: u64 = 16;

/// The bytes of thread stack that a script of level 0 or 1 may use before it calls another library
/// function. Lua limits the depth of such calls to 200, but `string.gsub` takes 9 KiB for each.
const STACK_BYTES: usize = 1 << 20;

/// The cost of calling a library function, in instructions.
const NATIVE_CALL_WORK: u64 = 8;

/// The cost of a `pcall`, including a caught error, in instructions.
const PROTECTED_CALL_WORK: u64 = 40;

/// The metatable key under which a read-only table stores its contents. Scripts can't forge this
/// key.
pub(super) fn contents_key() -> *mut c_void {
    ptr::without_provenance_mut(1)
}

/// The action to take once no Rust value with a destructor is left.
#[derive(Clone, Copy)]
enum Exit {
    /// Return this many values.
    Values(c_int),
    /// Call Lua's own function.
    Original(ffi::Function),
    /// Raise an error about this argument, with the text on top of the stack.
    Argument(c_int),
    /// Raise the value on top of the stack.
    Raise,
}

/// Pushes an [`entry`] closure for the Rust function with this index. The value on top of the stack
/// becomes its first upvalue. `original` is the wrapped C function, or null.
pub(super) unsafe fn push_entry(state: *mut ffi::State, index: usize, original: *mut c_void) {
    // SAFETY: the caller passes a valid state with free stack slots.
    unsafe {
        ffi::lua_pushinteger(state, index as isize);
        ffi::lua_pushlightuserdata(state, original);
        ffi::lua_pushcclosure(state, entry, 3);
    }
}

/// The C entry point of every library function. Its upvalues are the wrapped function's upvalue (or
/// a tag), the index of the Rust function, and the address of the wrapped function.
unsafe extern "C-unwind" fn entry(state: *mut ffi::State) -> c_int {
    // SAFETY: Lua calls this with a valid state. Errors are raised with nothing left to drop.
    unsafe {
        match enter(state) {
            Exit::Values(count) => count,
            Exit::Original(function) => function(state),
            Exit::Argument(argument) => ffi::luaL_argerror(state, argument, ffi::text(state, -1)),
            Exit::Raise => ffi::lua_error(state),
        }
    }
}

/// Runs a library function, and returns what [`entry`] must do. All Rust values of that function
/// are dropped when this returns.
unsafe fn enter(state: *mut ffi::State) -> Exit {
    let mut lua = Lua::of(state);
    let host = lua.host;
    // SAFETY: the host is never borrowed across the call of the function.
    unsafe {
        let index = ffi::lua_tointeger(state, ffi::upvalue(2));
        let (.., function) = (&(*host).functions)[index as usize];
        (*host).is_inside = true;
        let call = AssertUnwindSafe(|| {
            // Charge for copying the arguments, of which there may be thousands.
            lua.charge(NATIVE_CALL_WORK + lua.count() as u64 / 4)?;
            // The stack grows downwards, so the address of a local shows how much the script has
            // used.
            let here = (&raw const host).addr();
            if (*host).dialect == Dialect::Level1
                && (*host).stack_start.saturating_sub(here) > STACK_BYTES
            {
                return Err(Fault::Text("C stack overflow".to_owned()));
            }
            function(&mut lua)
        });
        let answer = catch_unwind(call);
        let exit = match answer {
            Ok(Ok(CallResult::Values(count))) => Exit::Values(count),
            Ok(Ok(CallResult::Original)) => {
                let original = ffi::lua_touserdata(state, ffi::upvalue(3));
                assert!(!original.is_null(), "the function has an original");
                Exit::Original(std::mem::transmute::<*mut c_void, ffi::Function>(original))
            }
            Ok(Err(fault)) => match lua.push_fault(fault) {
                None => Exit::Raise,
                Some(argument) => Exit::Argument(argument),
            },
            Err(panic) => {
                // The script ends as at a limit, and `Machine::execute` then resumes the panic.
                (*host).panic = Some(panic);
                (*host).stop = Some(Limit::Instructions);
                lua.push_fault(Fault::Stopped);
                Exit::Raise
            }
        };
        // After a stop, a count of 1 makes the hook fire at the next instruction. The hook then
        // raises the error again, even if the script has caught this one.
        if (*host).stop.is_some() {
            ffi::lua_sethook(state, Some(count), ffi::MASK_COUNT, 1);
        }
        (*host).is_inside = false;
        exit
    }
}

/// Redis's `pcall`: if the error is a table with a text in `err`, returns that text.
pub(super) unsafe extern "C-unwind" fn protected_call(state: *mut ffi::State) -> c_int {
    // SAFETY: Lua calls this with a valid state, and nothing here has a destructor.
    unsafe {
        ffi::luaL_checkany(state, 1);
        // If the budget is spent, the next instruction ends the script.
        _ = Lua::of(state).charge(PROTECTED_CALL_WORK);
        let status = ffi::lua_pcall(state, ffi::lua_gettop(state) - 1, ffi::MULTIPLE, 0);
        // A script can't catch a limit.
        if (*Lua::of(state).host).stop.is_some() {
            ffi::lua_pushnil(state);
            ffi::lua_error(state);
        }
        ffi::lua_checkstack(state, 2);
        if status != ffi::OK && Lua::of(state).kind(-1) == Kind::Table {
            ffi::lua_getfield(state, -1, c"err".as_ptr());
            if ffi::lua_isstring(state, -1) != 0 {
                ffi::lua_replace(state, -2);
            } else {
                ffi::pop(state, 1);
            }
        }
        // `pcall` returns its status before the results, or before the error.
        ffi::lua_pushboolean(state, c_int::from(status == ffi::OK));
        ffi::lua_insert(state, 1);
        ffi::lua_gettop(state)
    }
}

/// Calls the reader of `load` in the first upvalue, and charges the call.
pub(super) unsafe extern "C-unwind" fn read_text(state: *mut ffi::State) -> c_int {
    // SAFETY: Lua calls this with a valid state, and nothing here has a destructor.
    unsafe {
        // A native reader runs no instructions that the hook could count.
        if Lua::of(state).charge(NATIVE_CALL_WORK).is_err() {
            ffi::lua_pushnil(state);
            ffi::lua_error(state);
        }
        ffi::lua_pushvalue(state, ffi::upvalue(1));
        ffi::lua_call(state, 0, 1);
        1
    }
}

/// The hook that adds up the work after every [`STEP`] instructions and in long C loops. Stops a
/// script that has exceeded its budget.
pub(super) unsafe extern "C-unwind" fn count(state: *mut ffi::State, record: *mut ffi::Debug) {
    let host = Lua::of(state).host;
    // SAFETY: no library function runs, so the host is not borrowed; nothing here needs dropping.
    unsafe {
        if (*record).event == ffi::HOOK_STEPS {
            (*host).add_steps(ffi::lua_takesteps() as u64);
            if (*host).must_stop() {
                ffi::lua_sethook(state, Some(count), ffi::MASK_COUNT, 1);
                // By this field the hook asks the C loop to raise an error.
                (*record).current_line = 1;
            }
            return;
        }
        (*host).add_up(STEP);
        if (*host).must_stop() {
            // From now on the hook fires on every instruction, so `pcall` can't resume the script.
            ffi::lua_sethook(state, Some(count), ffi::MASK_COUNT, 1);
            ffi::lua_pushnil(state);
            ffi::lua_error(state);
        }
        // Lua collects only once the heap has doubled, which may be beyond the limit.
        if (*host).heap.used_bytes() > (*host).limits.live_bytes / 2 {
            collect(state);
        }
    }
}

/// Collects garbage if enough was allocated since the last collection to justify the work. Returns
/// whether it has collected.
pub(super) unsafe fn collect(state: *mut ffi::State) -> bool {
    let host = Lua::of(state).host;
    // SAFETY: the caller has a valid state.
    unsafe {
        // A script that lives near its limit would otherwise collect at every check. An eighth of
        // the limit must be allocated between two such collections.
        let allocated = (*host).heap.allocated_bytes() - (*host).collected_bytes;
        let is_worth_it = allocated >= (*host).limits.live_bytes as u64 / 8;
        if is_worth_it {
            collect_now(state);
        }
        is_worth_it
    }
}

/// Runs a full garbage collection and charges its cost.
pub(super) unsafe fn collect_now(state: *mut ffi::State) {
    let host = Lua::of(state).host;
    // SAFETY: the host is not borrowed while Lua collects, and no object has a finalizer.
    unsafe {
        (*host).collected_bytes = (*host).heap.allocated_bytes();
        let work = (*host).heap.used_bytes() as u64 / BYTES_PER_COLLECTION_WORK;
        (*host).spent = (*host).spent.saturating_add(work);
        ffi::lua_gc(state, ffi::GC_COLLECT, 0);
    }
}

/// The write barrier. A null `start` stands for the whole heap.
pub(super) unsafe extern "C" fn report_write(
    data: *mut c_void,
    start: *const c_void,
    bytes: usize,
) {
    // SAFETY: `data` is the host, which is never borrowed while Lua code runs.
    let heap = unsafe { &mut (*data.cast::<Host>()).heap };
    if start.is_null() {
        heap.mark_all_dirty();
    } else {
        heap.mark_dirty(start.cast(), bytes);
    }
}

/// Lua's allocator. Enforces the memory limit, except while Rust code runs: a refusal would raise
/// an error through Rust's frames.
pub(super) unsafe extern "C" fn allocate(
    data: *mut c_void,
    block: *mut c_void,
    old: usize,
    new: usize,
) -> *mut c_void {
    let host = data.cast::<Host>();
    // SAFETY: `data` is the host, which is never borrowed while Lua code runs.
    unsafe {
        let grows = new > old;
        let heap = &mut (*host).heap;
        let is_over = grows && !(*host).is_inside && !(*host).limits.has_room(heap, new - old);
        let block = if is_over { ptr::null_mut() } else { heap.resize(block.cast(), old, new) };
        if block.is_null() && new != 0 {
            (*host).refuse_memory();
        }
        block.cast()
    }
}
