//! The library `cjson`: settings and the encoder. The decoder is in [`decode`].
//!
//! This is a rewrite of Lua CJSON 2.1.0 as Redis has it, with its error texts. It has nothing to do
//! with the `JSON.*` commands. Settings last for one run of a script.
//!
//! A function takes its arguments from the Lua stack (`vm.rs`). The encoder's output lives outside
//! Lua's heap, so the encoder checks it against the script's memory limit, and charges each value.
//! Old log entries are replayed, so the results and the charges of a released feature level must
//! not change.

mod decode;

use std::ffi::CStr;

use crate::dialect::Dialect;
use crate::limits::JSON_DEPTH_MAX;
use crate::number;
use crate::vm::{CallResult, Fault, Function, Kind, Lua};

/// The functions of this file.
pub(crate) const FUNCTIONS: &[(&CStr, Function)] = &[
    (c"decode", decode::decode),
    (c"decode_invalid_numbers", |lua| {
        switch(lua, &["off", "on"], |settings| &mut settings.decode_invalid)
    }),
    (c"decode_max_depth", |lua| limit(lua, i32::MAX, |settings| &mut settings.decode_depth)),
    (c"encode", encode),
    (c"encode_invalid_numbers", |lua| {
        switch(lua, &["off", "on", "null"], |settings| &mut settings.encode_invalid)
    }),
    (c"encode_keep_buffer", |lua| {
        switch(lua, &["off", "on"], |settings| &mut settings.keep_buffer)
    }),
    (c"encode_max_depth", |lua| limit(lua, i32::MAX, |settings| &mut settings.encode_depth)),
    (c"encode_number_precision", |lua| limit(lua, 14, |settings| &mut settings.precision)),
    (c"encode_sparse_array", encode_sparse_array),
];

/// The functions that level 2 adds.
pub(crate) const LEVEL_2_FUNCTIONS: &[(&CStr, Function)] = &[
    (c"decode_array_with_array_mt", |lua| {
        switch(lua, &["off", "on"], |settings| &mut settings.mark_arrays)
    }),
    (c"new", new),
];

/// A table is encoded as an array, even an empty one, if this field of its metatable is true.
const ARRAY_MARK: &str = "__is_cjson_array";

/// The cost of encoding or decoding one value, in instructions.
const VALUE_WORK: u64 = 10;
/// Encoding or decoding this many bytes of text costs one instruction.
const TEXT_BYTES_PER_WORK: u64 = 8;

/// The values of a switch: the positions of `off`, `on` and `null` in its list of options.
const OFF: usize = 0;
const ON: usize = 1;
const AS_NULL: usize = 2;

/// The `cjson` settings that scripts can change. A switch is [`OFF`], [`ON`] or [`AS_NULL`].
pub(crate) struct Settings {
    /// Whether an excessively sparse array becomes an object, and no error.
    sparse_convert: usize,
    /// An array is excessively sparse if its largest index exceeds both this many times its
    /// elements and `sparse_safe`. With 0, no array is.
    sparse_ratio: usize,
    /// An array whose largest index is at most this is never excessively sparse.
    sparse_safe: usize,
    /// The deepest nesting that the encoder accepts. `JSON_DEPTH_MAX` applies too.
    encode_depth: usize,
    /// The same for the decoder.
    decode_depth: usize,
    /// The significant digits of an encoded number.
    precision: usize,
    /// Has no effect here, but a script can read it back.
    keep_buffer: usize,
    /// Whether NaN and infinities are an error, are written as words, or become `null`.
    encode_invalid: usize,
    /// Whether the decoder takes numbers that JSON forbids, such as `nan` and `0x10`.
    decode_invalid: usize,
    /// Whether a decoded array gets a metatable with [`ARRAY_MARK`].
    mark_arrays: usize,
}

/// The defaults of Lua CJSON.
impl Default for Settings {
    fn default() -> Self {
        Self {
            sparse_convert: OFF,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_depth: 1000,
            decode_depth: 1000,
            precision: 14,
            keep_buffer: ON,
            encode_invalid: OFF,
            decode_invalid: ON,
            mark_arrays: OFF,
        }
    }
}

/// The settings of the library that the running function belongs to. A function from `cjson.new`
/// has the index of its library's settings as its tag.
fn settings(lua: &mut Lua) -> &mut Settings {
    match lua.tag() {
        Some(index) => &mut lua.session().new_json[index],
        None => &mut lua.session().json,
    }
}

/// `cjson.new`: a library with settings of its own.
fn new(lua: &mut Lua) -> Result<CallResult, Fault> {
    let index = lua.session().new_json.len();
    // All settings so far live outside Lua's heap until the end of the run, and count against the
    // limit. The further 4,096 bytes are for the closures below, whose creation checks no room.
    lua.check_room(index * size_of::<Settings>() + 4096)?;
    lua.session().new_json.push(Settings::default());
    lua.push_table(0, 0)?;
    for (name, _) in FUNCTIONS.iter().chain(LEVEL_2_FUNCTIONS) {
        lua.push_bytes(name.to_bytes())?;
        lua.push_tagged_function(c"cjson", name, index);
        lua.set(lua.absolute(-3))?;
    }
    for (name, text) in [("_NAME", "cjson"), ("_VERSION", "2.1.0")] {
        lua.push_bytes(text.as_bytes())?;
        lua.set_field(-2, name)?;
    }
    lua.push_null();
    lua.set_field(-2, "null")?;
    Ok(CallResult::Values(1))
}

/// Selects one of the settings.
type Field = fn(&mut Settings) -> &mut usize;

/// Returns a numeric setting, after updating it if an argument is given.
fn limit(lua: &mut Lua, largest: i32, field: Field) -> Result<CallResult, Fault> {
    check_count(lua, 1)?;
    change_number(lua, 1, 1, largest, field)?;
    Ok(CallResult::Values(1))
}

/// Fails if the call has more than `most` arguments.
fn check_count(lua: &Lua, most: i32) -> Result<(), Fault> {
    if lua.count() <= most {
        return Ok(());
    }
    Err(Fault::Argument(most + 1, "found too many arguments".to_owned()))
}

/// Sets a number from the argument at this index, unless that is missing or nil. Pushes the
/// setting's value.
fn change_number(
    lua: &mut Lua,
    argument: i32,
    least: i32,
    largest: i32,
    field: Field,
) -> Result<(), Fault> {
    if lua.count() >= argument && lua.kind(argument) != Kind::Nil {
        let number = lua.check_number(argument)?.trunc();
        if !(f64::from(least)..=f64::from(largest)).contains(&number) {
            let text = format!("expected integer between {least} and {largest}");
            return Err(Fault::Argument(argument, text));
        }
        *field(settings(lua)) = number as usize;
    }
    let number = *field(settings(lua));
    lua.push_number(number as f64);
    Ok(())
}

/// Returns a switch, after updating it if an argument is given.
fn switch(lua: &mut Lua, options: &[&str], field: Field) -> Result<CallResult, Fault> {
    check_count(lua, 1)?;
    change_switch(lua, options, field)?;
    Ok(CallResult::Values(1))
}

/// Sets a switch from the first argument, unless that is missing or nil. Pushes the switch's value.
fn change_switch(lua: &mut Lua, options: &[&str], field: Field) -> Result<(), Fault> {
    match lua.kind(1) {
        Kind::None | Kind::Nil => {}
        Kind::Boolean => *field(settings(lua)) = usize::from(lua.truth(1)),
        _ => {
            let name = String::from_utf8_lossy(&lua.check_bytes(1)?).into_owned();
            let option = options.iter().position(|&option| option == name);
            *field(settings(lua)) =
                option.ok_or_else(|| Fault::Argument(1, format!("invalid option '{name}'")))?;
        }
    }
    match *field(settings(lua)) {
        AS_NULL => lua.push_bytes(b"null"),
        other => {
            lua.push_boolean(other == ON);
            Ok(())
        }
    }
}

/// `cjson.encode_sparse_array(convert, ratio, safe)`: changes and returns three settings.
fn encode_sparse_array(lua: &mut Lua) -> Result<CallResult, Fault> {
    check_count(lua, 3)?;
    lua.reserve(8)?;
    // Missing arguments become nil, so that the pushed results don't pass for them.
    lua.set_count(3);
    change_switch(lua, &["off", "on"], |settings| &mut settings.sparse_convert)?;
    change_number(lua, 2, 0, i32::MAX, |settings| &mut settings.sparse_ratio)?;
    change_number(lua, 3, 0, i32::MAX, |settings| &mut settings.sparse_safe)?;
    Ok(CallResult::Values(3))
}

/// `cjson.encode(value)`: returns the JSON text.
fn encode(lua: &mut Lua) -> Result<CallResult, Fault> {
    if lua.count() != 1 {
        return Err(Fault::Argument(1, "expected 1 argument".to_owned()));
    }
    let mut encoder = Encoder { lua, out: Vec::new() };
    encoder.value(0)?;
    let out = encoder.out;
    lua.push_bytes(&out)?;
    Ok(CallResult::Values(1))
}

struct Encoder<'a> {
    lua: &'a mut Lua,
    out: Vec<u8>,
}

impl Encoder<'_> {
    /// Encodes the value on top of the stack, and leaves it there.
    fn value(&mut self, depth: usize) -> Result<(), Fault> {
        self.lua.charge(VALUE_WORK + self.lua.string_length(-1) as u64 / TEXT_BYTES_PER_WORK)?;
        self.lua.check_room(self.out.len())?;
        match self.lua.kind(-1) {
            Kind::String => string(&mut self.out, self.lua.bytes(-1).unwrap_or_default()),
            Kind::Number => self.number()?,
            Kind::Boolean if self.lua.truth(-1) => self.out.extend_from_slice(b"true"),
            Kind::Boolean => self.out.extend_from_slice(b"false"),
            Kind::Nil | Kind::LightUserdata => self.out.extend_from_slice(b"null"),
            Kind::Table => self.table(depth + 1)?,
            other => {
                let text = format!("Cannot serialise {}: type not supported", other.name());
                return Err(Fault::Text(text));
            }
        }
        Ok(())
    }

    fn number(&mut self) -> Result<(), Fault> {
        let number = self.lua.number(-1).unwrap_or_default();
        let settings = settings(self.lua);
        let text = match settings.encode_invalid {
            _ if number.is_finite() => number::format(number, settings.precision),
            OFF => {
                let text = "Cannot serialise number: must not be NaN or Inf";
                return Err(Fault::Text(text.to_owned()));
            }
            ON if number.is_nan() => "nan".to_owned(),
            ON => number::format(number, 14),
            _ => "null".to_owned(),
        };
        self.out.extend_from_slice(text.as_bytes());
        Ok(())
    }

    /// Encodes the table on top of the stack. The limits on `depth` also end a table that contains
    /// itself.
    fn table(&mut self, depth: usize) -> Result<(), Fault> {
        if depth > settings(self.lua).encode_depth || depth > JSON_DEPTH_MAX {
            return Err(Fault::Text(format!("Cannot serialise, excessive nesting ({depth})")));
        }
        self.lua.reserve(4)?;
        match self.array_length()? {
            Some(length) => self.array(length, depth),
            None => self.object(depth),
        }
    }

    /// The table's length as an array; `None` if the table must be encoded as an object.
    fn array_length(&mut self) -> Result<Option<usize>, Fault> {
        let table = self.lua.absolute(-1);
        if self.lua.dialect() >= Dialect::Level2 && self.lua.push_metatable(table) {
            self.lua.push_field(-1, ARRAY_MARK)?;
            let is_array = self.lua.truth(-1);
            self.lua.pop(2);
            if is_array {
                return Ok(Some(self.lua.length(table)));
            }
        }
        let mut largest = 0.0_f64;
        let mut count = 0_usize;
        self.lua.push_nil();
        while self.lua.next(table) {
            self.lua.pop(1);
            count += 1;
            // `Lua::number` would also convert a string such as "1", which is no index.
            let key = if self.lua.kind(-1) == Kind::Number { self.lua.number(-1) } else { None };
            let is_index =
                |key: &f64| *key > 0.0 && *key <= f64::from(i32::MAX) && key.fract() == 0.0;
            let Some(key) = key.filter(is_index) else {
                self.lua.pop(1);
                self.lua.count_steps(count as u64)?;
                return Ok(None);
            };
            largest = largest.max(key);
        }
        self.lua.charge(count as u64)?;
        let settings = settings(self.lua);
        let is_sparse = settings.sparse_ratio > 0
            && largest > (count * settings.sparse_ratio) as f64
            && largest > settings.sparse_safe as f64;
        if is_sparse && settings.sparse_convert == OFF {
            let text = "Cannot serialise table: excessively sparse array";
            return Err(Fault::Text(text.to_owned()));
        }
        // An empty table is an object, and so is a sparse array that may be converted.
        if count == 0 || is_sparse {
            return Ok(None);
        }
        Ok(Some(largest as usize))
    }

    /// Encodes the elements from 1 to `length`; a hole becomes `null`.
    fn array(&mut self, length: usize, depth: usize) -> Result<(), Fault> {
        let table = self.lua.absolute(-1);
        self.out.push(b'[');
        for index in 1..=length {
            if index > 1 {
                self.out.push(b',');
            }
            self.lua.push_element(table, index);
            self.value(depth)?;
            self.lua.pop(1);
        }
        self.out.push(b']');
        Ok(())
    }

    /// Encodes all pairs, in the order of `next`.
    fn object(&mut self, depth: usize) -> Result<(), Fault> {
        let table = self.lua.absolute(-1);
        self.out.push(b'{');
        let mut is_first = true;
        self.lua.push_nil();
        while self.lua.next(table) {
            if !is_first {
                self.out.push(b',');
            }
            is_first = false;
            self.lua.count_steps(self.lua.string_length(-2) as u64 / TEXT_BYTES_PER_WORK)?;
            match self.lua.kind(-2) {
                Kind::String => string(&mut self.out, self.lua.bytes(-2).unwrap_or_default()),
                Kind::Number => {
                    // A key has 14 digits, whatever the precision of values is.
                    let digits = number::format(self.lua.number(-2).unwrap_or_default(), 14);
                    self.out.extend_from_slice(format!("\"{digits}\"").as_bytes());
                }
                other => {
                    return Err(Fault::Text(format!(
                        "Cannot serialise {}: table key must be a number or string",
                        other.name()
                    )));
                }
            }
            self.out.push(b':');
            self.value(depth)?;
            self.lua.pop(1);
        }
        self.out.push(b'}');
        Ok(())
    }
}

/// Appends a JSON string. As in CJSON, `/` is escaped, and bytes above 127 pass unchecked.
fn string(out: &mut Vec<u8>, text: &[u8]) {
    out.push(b'"');
    for &byte in text {
        match byte {
            b'"' | b'\\' | b'/' => out.extend_from_slice(&[b'\\', byte]),
            0x08 => out.extend_from_slice(b"\\b"),
            0x0C => out.extend_from_slice(b"\\f"),
            b'\n' => out.extend_from_slice(b"\\n"),
            b'\r' => out.extend_from_slice(b"\\r"),
            b'\t' => out.extend_from_slice(b"\\t"),
            0..0x20 | 0x7F => out.extend_from_slice(format!("\\u{byte:04x}").as_bytes()),
            _ => out.push(byte),
        }
    }
    out.push(b'"');
}
