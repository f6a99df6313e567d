//! The interpreter: a few Lua states for many scripts.
//!
//! Every run starts from a memory image. The image is either that of the freshly created state or,
//! for a recurring script, a cached image taken after compilation. A script cannot tell the two
//! cases apart, nor the states. Short scripts share the first state. Long ones are spread over the
//! others, where their byte code stays in place between calls.
//!
//! `engine.rs` has one interpreter for each dialect. A *state* is a [`Machine`] with its own heap,
//! and an image is a [`MachineSnapshot`]. A *text* is a script or the code of a function library. A
//! run takes three steps: [`Interpreter::begin`] restores or compiles, the machine executes, and
//! [`Replies`] converts the result.
//!
//! Invariant: a run has the same reply and the same counted work, whether or not its text was
//! cached. Replicas cache different texts, and must agree. So an image also stores the work that
//! has led to it.

use flotilla_resp::Value;
use rustix::process::{Resource, getrlimit};
use smallvec::SmallVec;

use crate::convert::Replies;
use crate::dialect::Dialect;
use crate::engine::{Error, Limit, Run};
use crate::flags::Flags;
use crate::functions::{Library, name_of_library};
use crate::interrupt::Interrupt;
use crate::script_cache::ScriptCache;
use crate::session::Session;
use crate::vm::{Call, End, Fault, Lua, Machine, MachineSnapshot};
use crate::{bits, json, math, messagepack, random, redis, sha1_hex, stdlib_guards, structs};

/// A text of at least this length is *long*. In a shared state, each switch between two texts
/// copies the byte code of the next one.
const LONG_BYTES: usize = 4 << 10;
/// The states for long texts. Each keeps about a megabyte, and reserves 4 GiB of addresses.
const LONG_STATES_MAX: usize = 8;

/// Runs the scripts of one dialect.
pub(crate) struct Interpreter {
    /// The first state serves short texts, and is never missing.
    states: Vec<State>,
    /// The state of the present or last run.
    current: usize,
    /// The number of long texts that were given a state so far, which selects the next state.
    long_texts: usize,
    /// The memory limit of a script, for the states that are created later.
    memory_bytes: usize,
    /// The budget of the present run.
    instructions: u64,
    /// The flag that ends the present run early.
    pub(crate) interrupt: Option<Interrupt>,
    cache: ScriptCache,
    /// The work before the last run's first instruction; 0 if the run did not get that far.
    pub(crate) loading_work: u64,
}

/// A Lua state, and the point to which a compilation resets it.
struct State {
    machine: Machine,
    /// The image before any script was loaded.
    empty: MachineSnapshot,
}

/// A compiled script, or a library that was loaded.
pub(crate) struct Program {
    pub(crate) snapshot: MachineSnapshot,
    /// The state of which `snapshot` was taken.
    state: usize,
    /// The SHA-1 of a script in hexadecimal digits.
    sha1: String,
    /// The flags of a script's shebang. A function has its own, in `library`.
    flags: Flags,
    /// The library's description; `None` for a script.
    library: Option<Library>,
}

impl Interpreter {
    /// Creates an interpreter whose scripts may hold up to `memory_bytes`.
    pub(crate) fn new(dialect: Dialect, memory_bytes: usize) -> Result<Self, Error> {
        Ok(Self {
            states: vec![Self::new_state(dialect, memory_bytes)?],
            current: 0,
            long_texts: 0,
            memory_bytes,
            instructions: 0,
            interrupt: None,
            cache: ScriptCache::default(),
            loading_work: 0,
        })
    }

    /// Creates a state with all libraries, and its image. The order of the registrations decides
    /// addresses in the heap, and must not change for a released dialect.
    fn new_state(dialect: Dialect, memory_bytes: usize) -> Result<State, Error> {
        let mut machine = Machine::new(dialect, memory_bytes)?;
        let (standard, more_json) = match dialect {
            Dialect::Level1 => (stdlib_guards::level_1::FUNCTIONS, [].as_slice()),
            Dialect::Level2 => (stdlib_guards::FUNCTIONS, json::LEVEL_2_FUNCTIONS),
        };
        for &(library, name, function) in standard {
            machine.register(library, name, function);
        }
        let libraries = [
            (c"bit", bits::FUNCTIONS),
            (c"cjson", json::FUNCTIONS),
            (c"cjson", more_json),
            (c"cmsgpack", messagepack::FUNCTIONS),
            (c"math", math::FUNCTIONS),
            (c"math", random::FUNCTIONS),
            (c"redis", redis::FUNCTIONS),
            (c"struct", structs::FUNCTIONS),
        ];
        for (library, functions) in libraries {
            for &(name, function) in functions {
                machine.register(library, name, function);
            }
        }
        // Levels 0 and 1 never see the lines that are marked for level 2, so the allocations of
        // their state stay the same.
        let lines = include_str!("globals.lua").split_inclusive('\n');
        let is_wanted = |line: &&str| dialect >= Dialect::Level2 || !line.ends_with("-- level 2\n");
        machine.set_up_globals(&lines.filter(is_wanted).collect::<String>());
        let empty = machine.save();
        Ok(State { machine, empty })
    }

    /// Calls `work`, which runs or compiles one text within a budget of `instructions`. Then
    /// releases the memory of that run. All other methods that run or compile must be called within
    /// `work`.
    pub(crate) fn within<R>(&mut self, instructions: u64, work: impl FnOnce(&mut Self) -> R) -> R {
        self.current = 0;
        self.instructions = instructions;
        self.interrupt = None;
        let result = work(self);
        self.machine().release_memory();
        result
    }

    /// The machine of the last run.
    pub(crate) fn last_machine(&self) -> &Machine {
        &self.states[self.current].machine
    }

    fn machine(&mut self) -> &mut Machine {
        &mut self.states[self.current].machine
    }

    /// Chooses the state for a long text, in turn, and creates that state if it is missing. A
    /// process with a limited address space creates none, and keeps its addresses for its data.
    fn next_long_state(&mut self) -> usize {
        let state = 1 + self.long_texts % LONG_STATES_MAX;
        self.long_texts += 1;
        if state >= self.states.len() && getrlimit(Resource::As).current.is_none() {
            let dialect = self.machine().lua().dialect();
            // After a failure an existing state serves, which is only slower.
            if let Ok(new) = Self::new_state(dialect, self.memory_bytes) {
                self.states.push(new);
            }
        }
        state.min(self.states.len() - 1)
    }

    /// Brings the current state to the point before any script.
    fn clear(&mut self) {
        let State { machine, empty } = &mut self.states[self.current];
        machine.set_budget(self.instructions, self.interrupt.clone());
        machine.restore(empty);
    }

    /// Runs a script and returns its reply.
    pub(crate) fn run(&mut self, run: &Run<'_>, call: &mut Call<'_>) -> Value {
        self.loading_work = 0;
        if let Err(text) = self.begin(run) {
            // The budget may end during the compilation. A replica that has cached the script does
            // not compile, and stops at the first instruction. So both must give the reply of that
            // limit. Levels 0 and 1 keep the compiler's error.
            let is_stopped = self.machine().stopped() == Some(Limit::Instructions)
                && self.machine().lua().dialect() >= Dialect::Level2;
            return if is_stopped { self.limit_error() } else { Value::Error(text) };
        }
        self.loading_work = self.machine().spent();
        // A replica that has cached the script compiles nothing, so the limit begins only here.
        self.machine().limit_heap(run.heap_bytes_max);
        // The number of arguments of the call: a script has none, and reads globals. A function
        // gets its keys and its arguments as two tables.
        let arguments = match run.function {
            None => push_globals(self.machine().lua(), run).map(|()| 0),
            Some(name) => push_arguments(self.machine(), name, run).map(|()| 2),
        };
        let Ok(arguments) = arguments else { return self.limit_error() };
        match self.machine().execute(arguments, redis::describe_error, call) {
            End::Value => {
                let reply = Replies::new(self.machine().lua(), run.level).take(0);
                reply.unwrap_or_else(|_| self.limit_error())
            }
            End::Error(text) => Value::Error(text),
            End::Stopped => self.limit_error(),
        }
    }

    /// Brings the state to the point just after the script was compiled or the library was loaded,
    /// and gives it the run's session. An error is the text of the reply.
    fn begin(&mut self, run: &Run<'_>) -> Result<(), String> {
        let is_library = run.function.is_some();
        if let Some(program) = self.cache.find(run) {
            self.current = program.state;
            let machine = &mut self.states[self.current].machine;
            machine.set_budget(self.instructions, self.interrupt.clone());
            machine.restore(&program.snapshot);
            *machine.lua().session() = program.session(run)?;
            return Ok(());
        }
        // An image costs a copy, so a script is cached only when it recurs. A library is cached at
        // once.
        let is_wanted = is_library || self.cache.is_wanted(run.script);
        if is_wanted && run.script.len() >= LONG_BYTES {
            self.current = self.next_long_state();
        }
        let program = if is_library {
            let library = Some(self.load_library(run.script, None)?);
            let sha1 = String::new();
            let flags = Flags::default();
            Program { snapshot: self.machine().save(), state: self.current, sha1, flags, library }
        } else {
            let flags = self.compile(run.script)?;
            let sha1 = sha1_hex(run.script);
            let library = None;
            if !is_wanted {
                let session = session_of(run, &sha1, flags);
                // `save` would add up the work at this point, and both ways must count alike.
                self.machine().settle();
                *self.machine().lua().session() = session;
                return Ok(());
            }
            Program { snapshot: self.machine().save(), state: self.current, sha1, flags, library }
        };
        // The library is cached even if it lacks the function.
        let session = program.session(run);
        self.cache.add(run.script, is_library, program);
        *self.machine().lua().session() = session?;
        Ok(())
    }

    /// Compiles a script in a cleared state, and leaves its function on the stack. Returns the
    /// flags of its shebang, or the text of the error reply.
    pub(crate) fn compile(&mut self, script: &[u8]) -> Result<Flags, String> {
        self.clear();
        let flags = Flags::of(script)?.unwrap_or_default();
        self.machine().load(without_shebang(script), c"@user_script").map_err(|text| {
            let text = text.replace(['\r', '\n'], " ");
            format!("ERR Error compiling script (new function): {text}")
        })?;
        Ok(flags)
    }

    /// Runs the code of a library in a cleared state, which registers its functions. An error is
    /// the text of the reply.
    pub(crate) fn load_library(
        &mut self,
        code: &[u8],
        heap_bytes_max: Option<usize>,
    ) -> Result<Library, String> {
        self.clear();
        let name = name_of_library(code, self.machine().lua().dialect())?;
        *self.machine().lua().session() = Session { is_loading: true, ..Session::default() };
        self.machine().load(without_shebang(code), c"@user_function").map_err(|text| {
            let text = text.replace(['\r', '\n'], " ");
            format!("ERR Error compiling function: {text}")
        })?;
        self.machine().limit_heap(heap_bytes_max);
        self.machine().begin_loading();
        // Never called: a library that is loading has no `redis.call`.
        let mut call = |_: &crate::Command<'_>| Value::Null;
        let error = match self.machine().execute(0, redis::describe_error, &mut call) {
            End::Value => None,
            End::Error(text) => Some(text),
            End::Stopped => Some(self.machine().limit_error()),
        };
        if let Some(text) = error {
            return Err(format!("ERR Error registering functions: {text}"));
        }
        self.machine().end_loading();
        let functions = std::mem::take(&mut self.machine().lua().session().registered);
        if functions.is_empty() {
            return Err("ERR No functions registered".to_owned());
        }
        Ok(Library { name, functions })
    }

    /// The reply of a run that has reached a limit. Outside of Lua code, only a limit can cause a
    /// fault.
    fn limit_error(&mut self) -> Value {
        Value::Error(self.machine().limit_error())
    }
}

impl Program {
    /// The initial session of a run, or an error if the library has no such function.
    fn session(&self, run: &Run<'_>) -> Result<Session, String> {
        let (name, flags) = match (&self.library, run.function) {
            (Some(library), Some(name)) => {
                let found = library.functions.iter().find(|function| function.name == name);
                (name, found.ok_or("ERR Function not found")?.flags)
            }
            _ => (self.sha1.as_str(), self.flags),
        };
        Ok(session_of(run, name, flags))
    }
}

fn session_of(run: &Run<'_>, name: &str, flags: Flags) -> Session {
    let name = SmallVec::from(name.as_bytes());
    let random = random::Generator::new(run.seed);
    Session { name, random, is_read_only: flags.no_writes, ..Session::default() }
}

/// Strips a shebang line, which is not Lua. The other lines keep their numbers.
fn without_shebang(text: &[u8]) -> &[u8] {
    let has_shebang = text.starts_with(b"#!");
    let line_end = if has_shebang { text.iter().position(|&byte| byte == b'\n') } else { None };
    &text[line_end.unwrap_or(0)..]
}

/// Sets `KEYS` and `ARGV`.
fn push_globals(lua: &mut Lua, run: &Run<'_>) -> Result<(), Fault> {
    lua.push_globals();
    for (name, values) in [("KEYS", run.keys), ("ARGV", run.args)] {
        push_values(lua, values)?;
        lua.set_field(-2, name)?;
    }
    lua.pop(1);
    Ok(())
}

/// Pushes a function and its two arguments.
fn push_arguments(machine: &mut Machine, name: &str, run: &Run<'_>) -> Result<(), Fault> {
    machine.push_callback(name.as_bytes())?;
    push_values(machine.lua(), run.keys)?;
    push_values(machine.lua(), run.args)
}

/// Pushes a table of values.
fn push_values(lua: &mut Lua, values: &[&[u8]]) -> Result<(), Fault> {
    lua.charge(values.len() as u64)?;
    lua.push_table(values.len(), 0)?;
    for (index, value) in values.iter().enumerate() {
        lua.push_bytes(value)?;
        lua.set_element(lua.absolute(-2), index + 1)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each call writes to one kind of object that is part of the library's image.
    #[test]
    fn writes_to_a_librarys_objects_never_reach_the_next_call() {
        let changes = [
            "n = n + 1",
            "list[30] = 0",
            "table.insert(list, 1, 0)",
            "map.k7 = 0",
            "map[args[1]] = 0",
            "for i = 1, 99 do map[i] = i end",
            "setmetatable(list, map)",
            "local _ = setmetatable({}, map).absent",
            "letters()",
            "for i = 1, 600 do local _ = 'new' .. i end",
            "collectgarbage()",
            "local function f(i) return i > 0 and 1 + f(i - 1) or 0 end f(150)",
        ];
        let mut interpreter = Interpreter::new(Dialect::Level2, 8 << 20).expect("there is memory");
        for change in changes {
            let library = format!(
                "#!lua name=l
                local padding = {{}} for i = 1, 200 do padding[i] = {{i}} end
                local n, list, map, letters = 0, {{}}, {{}}, ('abc'):gmatch('.')
                for i = 1, 50 do list[i], map['k' .. i] = i, i end
                redis.register_function('write', function(_, args) {change} return 1 end)
                redis.register_function('read', function()
                    return cjson.encode {{n, list, map, letters(),
                        not getmetatable(list), #padding}}
                end)"
            );
            let mut call = |function, argument: u8| {
                let script = library.as_bytes();
                let args: &[&[u8]] = &[&[argument]];
                let run = Run { script, function: Some(function), args, ..Run::default() };
                let reply = interpreter.within(1_000_000, |it| it.run(&run, &mut |_| Value::Null));
                (reply, interpreter.last_machine().spent())
            };
            let fresh = call("read", 0);
            assert!(matches!(fresh.0, Value::Bulk(_)), "{fresh:?}");
            for argument in b'a'..=b'z' {
                assert_eq!(call("write", argument).0, Value::Integer(1), "{change}");
                assert_eq!(call("read", 0), fresh, "{change}");
            }
        }
    }

    #[test]
    fn long_scripts_get_states_of_their_own_and_notice_nothing() {
        let mut interpreter = Interpreter::new(Dialect::Level2, 8 << 20).expect("there is memory");
        // The order of the keys shows the addresses of the tables.
        let code = "local t, s = {}, '' for i = 1, 9 do t[{}] = i end \
            for _, i in pairs(t) do s = s .. i end return s";
        let mut round = || -> (Vec<_>, Vec<_>) {
            let outcomes = (0..10).map(|number| {
                let text = format!("{}{code} .. {number}", " ".repeat(LONG_BYTES));
                let run = Run { script: text.as_bytes(), ..Run::default() };
                let reply = interpreter.within(1_000_000, |it| it.run(&run, &mut |_| Value::Null));
                assert_eq!(reply.as_bytes().map(<[u8]>::len), Some(10));
                ((reply, interpreter.last_machine().spent()), interpreter.current)
            });
            outcomes.unzip()
        };
        let expected = (round().0, vec![1, 2, 3, 4, 5, 6, 7, 8, 1, 2]);
        assert_eq!([round(), round()], [expected.clone(), expected]);
    }
}
