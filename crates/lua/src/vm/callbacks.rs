//! What Lua calls: the allocator, the hook that counts, and the entry of every library function.

use std::ffi::{c_int, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr;

use super::{Answer, Fault, Host, Kind, Lua, STEP, ffi};
use crate::dialect::Dialect;
use crate::engine::Limit;

/// So many bytes that are in use when all garbage is collected count as one instruction.
const BYTES_PER_COLLECTION_WORK: u64 = 16;

/// The bytes of thread stack that a script of level 0 or 1 may use before it calls another library
/// function. Lua limits the depth of such calls to 200, but `string.gsub` takes 9 KiB for each.
const STACK_BYTES: usize = 1 << 20;

/// How many instructions the call of a library function counts as.
const NATIVE_CALL_WORK: u64 = 8;

/// The same for `pcall`, with an error that it catches.
const PROTECTED_CALL_WORK: u64 = 40;

/// The key under which the metatable of a read-only table has the contents. Scripts can't make it.
pub(super) fn mark() -> *mut c_void {
    ptr::without_provenance_mut(1)
}

/// What is left to do when no Rust value needs a destructor any more.
#[derive(Clone, Copy)]
enum Exit {
    Values(c_int),
    Original(ffi::Function),
    Argument(c_int),
    Raise,
}

/// Makes an [`entry`] of the upvalue on top of the stack.
pub(super) unsafe fn push_entry(state: *mut ffi::State, index: usize, original: *mut c_void) {
    // SAFETY: the caller has a valid state with places on its stack.
    unsafe {
        ffi::lua_pushinteger(state, index as isize);
        ffi::lua_pushlightuserdata(state, original);
        ffi::lua_pushcclosure(state, entry, 3);
    }
}

/// Every library function as Lua sees it. Its upvalues are that of the function which it stands
/// before (or a tag), the number of the Rust function, and the address of the function which it
/// stands before.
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

unsafe fn enter(state: *mut ffi::State) -> Exit {
    let mut lua = Lua::of(state);
    let host = lua.host;
    // SAFETY: the host is never borrowed over the call of the function.
    unsafe {
        let index = ffi::lua_tointeger(state, ffi::upvalue(2));
        let (.., function) = (&(*host).functions)[index as usize];
        (*host).is_inside = true;
        let call = AssertUnwindSafe(|| {
            // Arguments were copied, of which there may be thousands.
            lua.charge(NATIVE_CALL_WORK + lua.count() as u64 / 4)?;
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
            Ok(Ok(Answer::Values(count))) => Exit::Values(count),
            Ok(Ok(Answer::Original)) => {
                let original = ffi::lua_touserdata(state, ffi::upvalue(3));
                assert!(!original.is_null(), "the function has an original");
                Exit::Original(std::mem::transmute::<*mut c_void, ffi::Function>(original))
            }
            Ok(Err(fault)) => match lua.push_fault(fault) {
                None => Exit::Raise,
                Some(argument) => Exit::Argument(argument),
            },
            Err(panic) => {
                (*host).panic = Some(panic);
                (*host).stop = Some(Limit::Instructions);
                lua.push_fault(Fault::Stopped);
                Exit::Raise
            }
        };
        if (*host).stop.is_some() {
            ffi::lua_sethook(state, Some(count), ffi::MASK_COUNT, 1);
        }
        (*host).is_inside = false;
        exit
    }
}

/// `pcall` as Redis has it: of an error that is a table with the text in `err`, it gives the text.
pub(super) unsafe extern "C-unwind" fn protected_call(state: *mut ffi::State) -> c_int {
    // SAFETY: Lua calls this with a valid state, and nothing here has a destructor.
    unsafe {
        ffi::luaL_checkany(state, 1);
        // If there is no work left, the next instruction ends the script.
        _ = Lua::of(state).charge(PROTECTED_CALL_WORK);
        let status = ffi::lua_pcall(state, ffi::lua_gettop(state) - 1, ffi::MULTIPLE, 0);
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
        ffi::lua_pushboolean(state, c_int::from(status == ffi::OK));
        ffi::lua_insert(state, 1);
        ffi::lua_gettop(state)
    }
}

/// Calls the reader in the first upvalue.
pub(super) unsafe extern "C-unwind" fn read_text(state: *mut ffi::State) -> c_int {
    // SAFETY: Lua calls this with a valid state, and nothing here has a destructor.
    unsafe {
        // A reader that is native runs no instructions that the hook could count.
        if Lua::of(state).charge(NATIVE_CALL_WORK).is_err() {
            ffi::lua_pushnil(state);
            ffi::lua_error(state);
        }
        ffi::lua_pushvalue(state, ffi::upvalue(1));
        ffi::lua_call(state, 0, 1);
        1
    }
}

/// Adds up the work after every [`STEP`] instructions and in long loops of C, and stops a script
/// that did too much.
pub(super) unsafe extern "C-unwind" fn count(state: *mut ffi::State, record: *mut ffi::Debug) {
    let host = Lua::of(state).host;
    // SAFETY: no library function runs, so nobody else has the host; nothing here needs dropping.
    unsafe {
        if (*record).event == ffi::HOOK_STEPS {
            (*host).add_steps(ffi::lua_takesteps() as u64);
            if (*host).must_stop() {
                ffi::lua_sethook(state, Some(count), ffi::MASK_COUNT, 1);
                (*record).current_line = 1;
            }
            return;
        }
        (*host).add_up(STEP);
        if (*host).must_stop() {
            // From now on every instruction ends here, so `pcall` can't go on.
            ffi::lua_sethook(state, Some(count), ffi::MASK_COUNT, 1);
            ffi::lua_pushnil(state);
            ffi::lua_error(state);
        }
        if (*host).heap.used_bytes() > (*host).memory_bytes / 2 {
            collect(state);
        }
    }
}

/// Frees what nobody uses, if enough was allocated since the last time to be worth the work.
pub(super) unsafe fn collect(state: *mut ffi::State) -> bool {
    let host = Lua::of(state).host;
    // SAFETY: the caller has a valid state.
    unsafe {
        let allocated = (*host).heap.allocated_bytes() - (*host).collected_bytes;
        let is_worth_it = allocated >= (*host).memory_bytes as u64 / 8;
        if is_worth_it {
            collect_now(state);
        }
        is_worth_it
    }
}

/// Frees what nobody uses, and counts the work.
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

/// Lua's allocator: within the limit, or without one while Rust code runs.
pub(super) unsafe extern "C" fn allocate(
    data: *mut c_void,
    block: *mut c_void,
    old: usize,
    new: usize,
) -> *mut c_void {
    let host = data.cast::<Host>();
    // SAFETY: the data is the host, which nobody borrows while Lua code runs.
    unsafe {
        let limit = (*host).memory_bytes;
        let grows = new > old;
        let heap = &mut (*host).heap;
        let is_over = grows && !(*host).is_inside && heap.used_bytes() - old + new > limit;
        let block = if is_over { ptr::null_mut() } else { heap.resize(block.cast(), old, new) };
        if block.is_null() && new != 0 {
            (*host).refuse_memory();
        }
        block.cast()
    }
}
