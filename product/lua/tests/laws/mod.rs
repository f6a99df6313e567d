//! Invariants for arbitrary bytes as a script, or as the input of `cjson`, `cmsgpack` or `struct`.
//!
//! `tests/fuzz.rs` draws the bytes from seeds, and the target `scripts` in `checks/fuzz/` from
//! libFuzzer.

mod scripts;

use std::cell::RefCell;

use flotilla_lua::{Command, Engine, Limits, Run};
use flotilla_resp::Value;

use self::scripts::Grammar;

/// Small, so that scripts reach them.
const LIMITS: Limits =
    Limits { instructions: 500_000, memory_bytes: 1 << 20, level_1_memory_bytes: 1 << 20 };

thread_local! {
    static ENGINE: RefCell<Engine> = RefCell::new(Engine::new(LIMITS).expect("an engine"));
}

/// Each of these scripts returns false if a value changes on its way through a codec.
const JSON: &str = "local ok, value = pcall(cjson.decode, ARGV[1])
    if ok then ok, value = pcall(cjson.encode, value) end
    return not ok or #cjson.encode(cjson.decode(value)) == #value";
const MESSAGEPACK: &str = "pcall(cmsgpack.unpack_limit, ARGV[1], #ARGV[2], #ARGV[1] / 2)
    local ok, value = pcall(cmsgpack.unpack, ARGV[1])
    value = cmsgpack.pack(ok and value, ARGV[1])
    return select(2, cmsgpack.unpack(value)) == ARGV[1]";
const STRUCT: &str = "local values = {pcall(struct.unpack, ARGV[2], ARGV[1])}
    pcall(struct.pack, ARGV[2], unpack(values, 2))
    local ok, size = pcall(struct.size, ARGV[2])
    return not (ok and values[1]) or values[#values] == size + 1";

/// A script with its arguments and its level.
#[derive(Debug)]
pub(crate) struct Case {
    pub(crate) script: Vec<u8>,
    pub(crate) args: [Vec<u8>; 2],
    pub(crate) level: u8,
    /// Whether the script checks a codec.
    is_law: bool,
}

impl Case {
    /// The first bytes choose the level and the use of the others.
    pub(crate) fn new(bytes: &[u8]) -> Self {
        let mut grammar = Grammar { bytes: bytes.iter() };
        let (level, kind) = (1 + grammar.pick(2) as u8, grammar.pick(12));
        let mut format = String::new();
        grammar.expand(if kind == 0 { "[$j, $j]" } else { "$u$u" }, 0, &mut format);
        let mut data = grammar.bytes.as_slice().to_vec();
        let script = match kind {
            0 => {
                data = damage(format.clone().into_bytes(), &data[..data.len().min(3)]);
                JSON.into()
            }
            1 => JSON.into(),
            2 => MESSAGEPACK.into(),
            3 => STRUCT.into(),
            4 => data.clone(),
            5 => damage(grammar.script().into_bytes(), &data[..data.len().min(6)]),
            _ => grammar.script().into_bytes(),
        };
        Self { script, args: [data, format.into_bytes()], level, is_law: kind < 4 }
    }
}

/// Overwrites a byte of a text for each three bytes: two for the place, and the new one.
fn damage(mut text: Vec<u8>, changes: &[u8]) -> Vec<u8> {
    for change in changes.as_chunks::<3>().0 {
        let place = usize::from(u16::from_le_bytes([change[0], change[1]])) % text.len();
        text[place] = change[2];
    }
    text
}

/// The script ends, its reply keeps the protocol intact, and it runs alike when it is compiled,
/// when it is saved, and when it is restored with a higher budget. Gives the reply.
pub(crate) fn scripts(bytes: &[u8]) -> Value {
    let case = Case::new(bytes);
    let args = case.args.each_ref().map(Vec::as_slice);
    let run = Run { script: &case.script, args: &args, level: case.level, ..Run::default() };
    ENGINE.with_borrow_mut(|engine| {
        let reply = engine.run(&run, &mut echo);
        assert_lines(&reply);
        if engine.stopped().is_some() {
            assert!(reply.as_error().is_some(), "a stopped script replies {reply:?}");
            return reply;
        }
        assert!(!case.is_law || reply != Value::Null, "a codec changes a value");
        // As text, since a NaN equals nothing.
        let first = (format!("{reply:?}"), engine.spent());
        for instructions in [None, Some(2 * LIMITS.instructions)] {
            let again = engine.run(&Run { instructions, ..run }, &mut echo);
            assert_eq!((format!("{again:?}"), engine.spent()), first, "the script runs otherwise");
        }
        reply
    })
}

/// Answers `ECHO`, and refuses all other commands.
fn echo(command: &Command<'_>) -> Value {
    match command.args {
        [b"echo", text] => Value::Bulk(text.to_vec()),
        _ => Value::Error("ERR Unknown Redis command called from script".to_owned()),
    }
}

fn assert_lines(reply: &Value) {
    match reply {
        Value::Simple(text) | Value::Error(text) | Value::BigNumber(text) => {
            assert!(!text.contains(['\r', '\n']), "{text:?} is more than a line");
        }
        Value::Array(elements) | Value::Set(elements) => elements.iter().for_each(assert_lines),
        Value::Map(pairs) => {
            pairs.iter().flat_map(|(key, value)| [key, value]).for_each(assert_lines);
        }
        _ => {}
    }
}
