//! Access to the stack of a running state: the methods by which library functions, in safe Rust,
//! use Lua's C API.
//!
//! No method may let Lua raise an error, since its `longjmp` would skip Rust's destructors. So a
//! method that allocates first asks [`Lua::check_room`], and tables are read and written without
//! metamethods. A few methods allocate only a small object of a fixed size, and rely on the
//! region's margin. As in the C API, the caller has duties that the types don't enforce:
//!
//! - A function begins with 20 free stack slots, and calls [`Lua::reserve`] before it pushes more.
//! - An argument named `table` is the index of a table.
//! - A method pops only values that are there.
//!
//! `vm.rs` explains the host, and how work is counted.

use std::borrow::Cow;
use std::ffi::{CStr, c_char, c_int};
use std::{mem, ptr};

use flotilla_resp::Value;

use super::callbacks::{collect, collect_now, contents_key, push_entry, read_text};
use super::{CALLBACKS, CONTENTS, Call, Command, Fault, Kind, Lua, Position, ffi};
use crate::dialect::Dialect;
use crate::number;
use crate::session::Session;

/// Lua's own message for a refused allocation.
const NO_MEMORY: &str = "not enough memory";

// The estimates below decide when a script runs out of memory. Old log entries are replayed, so
// they must not change.

/// The size of a value on the stack, or in the array part of a table.
const VALUE_BYTES: usize = 16;
/// A field of a table takes 40 bytes, and Lua rounds the number of fields up to a power of two.
const FIELD_BYTES_MAX: usize = 80;
/// The room that one more entry of a table must find. [`Lua::has_room`] covers the table's growth.
const ENTRY_BYTES: usize = 64;
/// The margin of the region for small allocations that no method counts, such as headers.
const SPARE_BYTES: usize = 1 << 16;

impl Lua {
    /// Access to a valid state or coroutine.
    pub(super) fn of(state: *mut ffi::State) -> Self {
        let mut host = ptr::null_mut();
        // SAFETY: every state was made with its host as the allocator's data.
        unsafe { ffi::lua_getallocf(state, &raw mut host) };
        Self { state, host: host.cast() }
    }

    /// The running script's state outside the Lua heap.
    pub(crate) fn session(&mut self) -> &mut Session {
        // SAFETY: the borrow of `self` excludes all other access to the host.
        unsafe { &mut (*self.host).session }
    }

    /// Counts work that Lua does not count itself, in instructions. Fails if the run must end.
    pub(crate) fn charge(&mut self, instructions: u64) -> Result<(), Fault> {
        // SAFETY: as in `session`.
        let host = unsafe { &mut *self.host };
        host.spent = host.spent.saturating_add(instructions);
        if host.must_stop() { Err(Fault::Stopped) } else { Ok(()) }
    }

    /// Counts the steps of a loop, as the C code does. From level 2 on a step is an instruction.
    /// Levels 0 and 1 limit steps but charge none. Fails if the run must end.
    pub(crate) fn count_steps(&mut self, steps: u64) -> Result<(), Fault> {
        // SAFETY: as in `session`.
        unsafe { (*self.host).add_steps(steps) };
        self.charge(0)
    }

    /// The work of the script so far, in instructions.
    pub(crate) fn spent(&mut self) -> u64 {
        // SAFETY: as in `session`.
        let host = unsafe { &mut *self.host };
        host.add_up(0);
        host.spent
    }

    /// Frees all garbage.
    pub(crate) fn collect_garbage(&mut self) -> Result<(), Fault> {
        // SAFETY: the state is valid, and nothing is borrowed from it.
        unsafe { collect_now(self.state) };
        self.charge(0)
    }

    /// The dialect of the state.
    pub(crate) fn dialect(&self) -> Dialect {
        // SAFETY: only a number is read.
        unsafe { (*self.host).dialect }
    }

    /// The number of nested C calls.
    pub(crate) fn depth(&self) -> i32 {
        // SAFETY: only a number is read.
        unsafe { ffi::lua_getdepth(self.state) }
    }

    /// The number of instructions left in the script's budget.
    pub(crate) fn remaining(&self) -> u64 {
        // SAFETY: only numbers are read.
        let host = unsafe { &*self.host };
        host.budget.saturating_sub(host.spent)
    }

    /// Fails if the script may not allocate `bytes` more bytes. May collect garbage first.
    #[inline]
    pub(crate) fn check_room(&self, bytes: usize) -> Result<(), Fault> {
        if self.has_room(bytes) { Ok(()) } else { self.make_room(bytes) }
    }

    /// Collects garbage if that is worth its work, and fails if there is still no room.
    #[cold]
    fn make_room(&self, bytes: usize) -> Result<(), Fault> {
        // SAFETY: only unreachable objects are collected, so borrowed strings stay valid.
        if unsafe { collect(self.state) } && self.has_room(bytes) {
            return Ok(());
        }
        // SAFETY: no Lua code runs, and nothing in the host is borrowed.
        unsafe { (*self.host).refuse_memory() };
        Err(Fault::Plain(NO_MEMORY.to_owned()))
    }

    /// Whether `bytes` more bytes fit both into the script's limit and into the heap's region.
    fn has_room(&self, bytes: usize) -> bool {
        // SAFETY: only numbers are read, and no Lua code runs meanwhile.
        let host = unsafe { &*self.host };
        let after = host.heap.used_bytes().saturating_add(bytes);
        // While Rust code runs, only a full region makes an allocation fail, which must not happen.
        // In the worst case, one more value makes a table double in size.
        host.limits.has_room(&host.heap, bytes)
            && host.heap.untouched_bytes() / 2 >= after.saturating_add(SPARE_BYTES)
    }

    /// The memory that the run has added to its heap.
    pub(crate) fn heap_bytes(&self) -> usize {
        // SAFETY: only numbers are read.
        let host = unsafe { &*self.host };
        host.limits.added_bytes(&host.heap)
    }

    /// Replaces the limit on that memory, unless `bytes` is `None`.
    pub(crate) fn allow_heap(&mut self, bytes: Option<usize>) {
        // SAFETY: no Lua code runs, and nothing in the host is borrowed.
        unsafe { (*self.host).limits.allow(bytes) };
    }

    /// Executes a command for the script.
    pub(crate) fn execute(&self, command: &Command<'_>) -> Value {
        // SAFETY: the pointer is valid while `Machine::execute` borrows the function, and the
        // function cannot re-enter this state.
        unsafe {
            let call = (*self.host).call;
            assert!(!call.is_null(), "scripts run in `Machine::execute`");
            (*call.cast::<&mut Call<'_>>())(command)
        }
    }

    /// The number of values on the running function's stack.
    pub(crate) fn count(&self) -> i32 {
        // SAFETY: the state is valid, here and in all methods below.
        unsafe { ffi::lua_gettop(self.state) }
    }

    /// Truncates or pads the stack to `count` values. A negative `count` pops `-1 - count` values.
    pub(crate) fn set_count(&mut self, count: i32) {
        // SAFETY: callers call `reserve` before they grow the stack.
        unsafe { ffi::lua_settop(self.state, count) };
    }

    /// Removes values from the top.
    pub(crate) fn pop(&mut self, count: i32) {
        self.set_count(-1 - count);
    }

    /// Ensures that `count` more values can be pushed.
    pub(crate) fn reserve(&mut self, count: i32) -> Result<(), Fault> {
        self.check_room(VALUE_BYTES * count as usize)?;
        // SAFETY: there is enough memory for the stack to grow.
        match unsafe { ffi::lua_checkstack(self.state, count) } {
            0 => Err(Fault::Text("stack overflow".to_owned())),
            _ => Ok(()),
        }
    }

    /// The type of a value.
    pub(crate) fn kind(&self, index: i32) -> Kind {
        // SAFETY: any index is allowed.
        match unsafe { ffi::lua_type(self.state, index) } {
            0 => Kind::Nil,
            1 => Kind::Boolean,
            2 => Kind::LightUserdata,
            3 => Kind::Number,
            4 => Kind::String,
            5 => Kind::Table,
            6 => Kind::Function,
            7 => Kind::Userdata,
            8 => Kind::Thread,
            _ => Kind::None,
        }
    }

    /// The bytes of a string; `None` for all other types, numbers too.
    pub(crate) fn bytes(&self, index: i32) -> Option<&[u8]> {
        if self.kind(index) != Kind::String {
            return None;
        }
        let mut length = 0;
        // SAFETY: the value is a string, and stays on the stack while `self` is borrowed.
        unsafe {
            let start = ffi::lua_tolstring(self.state, index, &raw mut length);
            Some(std::slice::from_raw_parts(start.cast(), length))
        }
    }

    /// Returns a number, or a numeric string converted to a number.
    pub(crate) fn number(&self, index: i32) -> Option<f64> {
        // SAFETY: any index is allowed, and no value is changed.
        unsafe {
            (ffi::lua_isnumber(self.state, index) != 0)
                .then(|| ffi::lua_tonumber(self.state, index))
        }
    }

    /// Returns an argument as a number, or a type error.
    pub(crate) fn check_number(&self, argument: i32) -> Result<f64, Fault> {
        self.number(argument).ok_or_else(|| self.wrong_type(argument, "number"))
    }

    /// Returns an argument as a string, or a type error. Converts numbers as Lua does.
    pub(crate) fn check_bytes(&self, argument: i32) -> Result<Cow<'_, [u8]>, Fault> {
        if let Some(bytes) = self.bytes(argument) {
            return Ok(bytes.into());
        }
        match self.number(argument) {
            Some(number) => Ok(number::format(number, number::LUA_PRECISION).into_bytes().into()),
            None => Err(self.wrong_type(argument, "string")),
        }
    }

    /// The error for an argument of the wrong type.
    pub(crate) fn wrong_type(&self, argument: i32, wanted: &str) -> Fault {
        let found = self.kind(argument).name();
        Fault::Argument(argument, format!("{wanted} expected, got {found}"))
    }

    /// Whether a value is neither nil nor false.
    pub(crate) fn truth(&self, index: i32) -> bool {
        // SAFETY: any index is allowed.
        unsafe { ffi::lua_toboolean(self.state, index) != 0 }
    }

    /// The length of a table without metamethods, or of a string.
    pub(crate) fn length(&self, index: i32) -> usize {
        match self.kind(index) {
            // SAFETY: the value has a length.
            Kind::Table | Kind::String => unsafe { ffi::lua_objlen(self.state, index) },
            _ => 0,
        }
    }

    /// The length of a string, or zero for everything else.
    pub(crate) fn string_length(&self, index: i32) -> usize {
        if self.kind(index) == Kind::String { self.length(index) } else { 0 }
    }

    /// The heap offset of a table, function or coroutine, which is the same on all replicas. The
    /// heap begins at a multiple of 4 GiB, so the offset is the low 32 bits of the address.
    pub(crate) fn offset(&self, index: i32) -> u32 {
        // SAFETY: any index is allowed.
        unsafe { ffi::lua_topointer(self.state, index) }.addr() as u32
    }

    /// The tag of the running function, if [`Self::push_tagged_function`] has made the function. A
    /// *tag* is a number by which copies of one library function find their own settings, as those
    /// of `cjson.new` do.
    pub(crate) fn tag(&self) -> Option<usize> {
        self.number(ffi::upvalue(1)).map(|tag| tag as usize)
    }

    /// Pushes a tagged copy of a library function that wraps no original. The caller calls
    /// `check_room`.
    pub(crate) fn push_tagged_function(&mut self, library: &CStr, name: &CStr, tag: usize) {
        // SAFETY: the list does not change while a library function runs.
        let functions = unsafe { &(*self.host).functions };
        let index = functions.iter().position(|known| (known.0, known.1) == (library, name));
        self.push_number(tag as f64);
        // SAFETY: a function starts with more free stack slots than this call needs.
        unsafe { push_entry(self.state, index.expect("it is registered"), ptr::null_mut()) };
    }

    /// Pushes the metatable of a value, if it has one. Returns whether it has.
    pub(crate) fn push_metatable(&mut self, index: i32) -> bool {
        // SAFETY: as in `push_nil`.
        unsafe { ffi::lua_getmetatable(self.state, index) != 0 }
    }

    /// Pops a table and makes it the metatable of another.
    pub(crate) fn set_metatable(&mut self, table: i32) {
        // SAFETY: both values are tables.
        unsafe { ffi::lua_setmetatable(self.state, table) };
    }

    /// Pushes nil.
    pub(crate) fn push_nil(&mut self) {
        // SAFETY: the caller reserved the stack slot, here and in all methods that push.
        unsafe { ffi::lua_pushnil(self.state) };
    }

    /// Pushes a boolean.
    pub(crate) fn push_boolean(&mut self, truth: bool) {
        // SAFETY: as in `push_nil`.
        unsafe { ffi::lua_pushboolean(self.state, c_int::from(truth)) };
    }

    /// Pushes a number.
    pub(crate) fn push_number(&mut self, number: f64) {
        // SAFETY: as in `push_nil`.
        unsafe { ffi::lua_pushnumber(self.state, number) };
    }

    /// Pushes the light userdata that stands for null in JSON.
    pub(crate) fn push_null(&mut self) {
        // SAFETY: as in `push_nil`.
        unsafe { ffi::lua_pushlightuserdata(self.state, ptr::null_mut()) };
    }

    /// Pushes a string.
    pub(crate) fn push_bytes(&mut self, bytes: &[u8]) -> Result<(), Fault> {
        self.check_room(bytes.len())?;
        // SAFETY: there is room, so Lua raises no error.
        unsafe { ffi::lua_pushlstring(self.state, bytes.as_ptr().cast(), bytes.len()) };
        Ok(())
    }

    /// Pushes an empty table, preallocated for the given numbers of elements and fields.
    pub(crate) fn push_table(&mut self, elements: usize, fields: usize) -> Result<(), Fault> {
        let array_bytes = elements.saturating_mul(VALUE_BYTES);
        self.check_room(array_bytes.saturating_add(fields.saturating_mul(FIELD_BYTES_MAX)))?;
        // SAFETY: there is room.
        unsafe { ffi::lua_createtable(self.state, elements as c_int, fields as c_int) };
        Ok(())
    }

    /// Pushes a copy of a value.
    pub(crate) fn push_copy(&mut self, index: i32) {
        // SAFETY: the index is a valid one.
        unsafe { ffi::lua_pushvalue(self.state, index) };
    }

    /// Pops the top value and stores it at `index`.
    pub(crate) fn replace(&mut self, index: i32) {
        // SAFETY: the index is a valid one.
        unsafe { ffi::lua_replace(self.state, index) };
    }

    /// Pops a value and then a key, and sets the field without metamethods. Fails for a key that
    /// would make Lua raise an error.
    pub(crate) fn set(&mut self, table: i32) -> Result<(), Fault> {
        self.check_room(ENTRY_BYTES)?;
        let key = self.kind(-2);
        if key == Kind::Nil {
            return Err(Fault::Plain("table index is nil".to_owned()));
        }
        if key == Kind::Number && self.number(-2).is_some_and(f64::is_nan) {
            return Err(Fault::Plain("table index is NaN".to_owned()));
        }
        // SAFETY: the index is that of a table, the key is allowed, and there is room.
        unsafe { ffi::lua_rawset(self.state, table) };
        Ok(())
    }

    /// Pops a value and sets the element without metamethods.
    pub(crate) fn set_element(&mut self, table: i32, element: usize) -> Result<(), Fault> {
        self.check_room(ENTRY_BYTES)?;
        // SAFETY: the index is that of a table, and there is room.
        unsafe { ffi::lua_rawseti(self.state, table, element as c_int) };
        Ok(())
    }

    /// Pushes an element, read without metamethods.
    pub(crate) fn push_element(&mut self, table: i32, element: usize) {
        // SAFETY: the index is that of a table.
        unsafe { ffi::lua_rawgeti(self.state, table, element as c_int) };
    }

    /// Pushes a field, read without metamethods.
    pub(crate) fn push_field(&mut self, table: i32, name: &str) -> Result<(), Fault> {
        let table = self.absolute(table);
        self.push_bytes(name.as_bytes())?;
        // SAFETY: the index is that of a table.
        unsafe { ffi::lua_rawget(self.state, table) };
        Ok(())
    }

    /// Pops a value and sets a field without metamethods.
    pub(crate) fn set_field(&mut self, table: i32, name: &str) -> Result<(), Fault> {
        let table = self.absolute(table);
        self.push_bytes(name.as_bytes())?;
        // SAFETY: there are two values on top.
        unsafe { ffi::lua_insert(self.state, -2) };
        self.set(table)
    }

    /// Pops a key and pushes the next key with its value. After the last key, pushes nothing and
    /// returns false. A traversal begins with nil.
    ///
    /// The caller must leave the key as it is, and add no key to the table meanwhile. Otherwise Lua
    /// may raise an error.
    pub(crate) fn next(&mut self, table: i32) -> bool {
        // SAFETY: the index is that of a table, and the key came from it.
        unsafe { ffi::lua_next(self.state, table) != 0 }
    }

    /// Converts an index to one that counts from the bottom.
    pub(crate) fn absolute(&self, index: i32) -> i32 {
        if index < 0 { self.count() + index + 1 } else { index }
    }

    /// Pushes the real table of globals, bypassing its read-only proxy.
    pub(crate) fn push_globals(&mut self) {
        // SAFETY: the registry is a table.
        unsafe { ffi::lua_rawgeti(self.state, ffi::REGISTRY, CONTENTS) };
    }

    /// Pushes the table of registered functions.
    pub(crate) fn push_callbacks(&mut self) {
        // SAFETY: the registry is a table.
        unsafe { ffi::lua_rawgeti(self.state, ffi::REGISTRY, CALLBACKS) };
    }

    /// Pushes the contents of a read-only table, which is an empty proxy (`globals.lua`). For all
    /// other values, pushes nothing and returns false.
    pub(crate) fn push_contents(&mut self, index: i32) -> bool {
        if self.kind(index) != Kind::Table {
            return false;
        }
        // SAFETY: the index is that of a table; the caller's stack has two free slots.
        unsafe {
            if ffi::lua_getmetatable(self.state, index) == 0 {
                return false;
            }
            ffi::lua_pushlightuserdata(self.state, contents_key());
            ffi::lua_rawget(self.state, -2);
            ffi::lua_remove(self.state, -2);
        }
        if self.kind(-1) == Kind::Table {
            return true;
        }
        self.pop(1);
        false
    }

    /// Whether the metatable of a value has a field.
    pub(crate) fn has_metafield(&mut self, index: i32, name: &CStr) -> bool {
        // SAFETY: the name is short, and the stack has two free slots.
        unsafe {
            let has = ffi::luaL_getmetafield(self.state, index, name.as_ptr()) != 0;
            if has {
                ffi::pop(self.state, 1);
            }
            has
        }
    }

    /// Wraps the reader function at `index`, so that its calls are charged.
    pub(crate) fn count_reader(&mut self, index: i32) {
        // SAFETY: the index is that of a function.
        unsafe {
            ffi::lua_pushvalue(self.state, index);
            ffi::lua_pushcclosure(self.state, read_text, 1);
            ffi::lua_replace(self.state, index);
        }
    }

    /// The position of the function at a level of the call stack. The running function is level 0.
    pub(crate) fn position(&self, level: i32) -> Option<Position> {
        // SAFETY: the record is a plain C struct, and Lua fills it for a level that exists.
        unsafe {
            let mut record: ffi::Debug = mem::zeroed();
            if ffi::lua_getstack(self.state, level, &raw mut record) == 0 {
                return None;
            }
            ffi::lua_getinfo(self.state, c"Sl".as_ptr(), &raw mut record);
            Some(Position {
                source: CStr::from_ptr(record.source).to_bytes().to_vec(),
                line: record.current_line,
                is_native: *record.what == b'C' as c_char,
            })
        }
    }

    /// Pushes the error value for a fault, in place of the whole stack. For an argument error,
    /// returns the argument's position.
    pub(super) fn push_fault(&mut self, fault: Fault) -> Option<i32> {
        // The stack may be full, and nothing on it is needed any more.
        self.set_count(0);
        let bytes = match &fault {
            Fault::Text(text)
            | Fault::Plain(text)
            | Fault::Reply(text)
            | Fault::Argument(_, text) => text.len(),
            Fault::Stopped => 0,
        };
        // SAFETY: only a number is read.
        let is_full = unsafe { (*self.host).heap.untouched_bytes() } < 4 * bytes + SPARE_BYTES;
        // Lua always has this string interned, so pushing it needs no memory.
        let fault = if is_full { Fault::Plain(NO_MEMORY.to_owned()) } else { fault };
        // SAFETY: while a library function runs, memory is refused only if the region is full.
        let push = |text: &str| unsafe {
            ffi::lua_checkstack(self.state, 4);
            ffi::lua_pushlstring(self.state, text.as_ptr().cast(), text.len());
        };
        match fault {
            Fault::Text(text) => {
                // SAFETY: as above.
                unsafe {
                    ffi::lua_checkstack(self.state, 4);
                    ffi::luaL_where(self.state, 1);
                }
                push(&text);
                // SAFETY: there are two strings on top.
                unsafe { ffi::lua_concat(self.state, 2) };
            }
            Fault::Plain(text) => push(&text),
            Fault::Reply(text) => {
                // SAFETY: as above.
                unsafe {
                    ffi::lua_checkstack(self.state, 4);
                    ffi::lua_createtable(self.state, 0, 1);
                }
                push("err");
                push(&text);
                // SAFETY: a table, a key and a value are on top.
                unsafe { ffi::lua_rawset(self.state, -3) };
            }
            Fault::Argument(argument, text) => {
                push(&text);
                return Some(argument);
            }
            Fault::Stopped => push("too much work"),
        }
        None
    }
}
