//! Converts replies to Lua values, and Lua values to replies, by the rules of Redis.
//!
//! [`push_reply`] gives a script the reply of `redis.call`. [`Replies`] turns the script's return
//! value into the client's reply. Both run on every replica and count against the script's limits.
//! Old log entries are replayed, so the charges and the order of allocations must not change.
//!
//! Indexes such as -1 and -2 name values from the top of the Lua stack.
//!
//! | reply | after `redis.setresp(3)` | otherwise |
//! |---|---|---|
//! | integer, bulk | number, string | the same |
//! | simple, error | `{ok=…}`, `{err=…}` | the same |
//! | null | `nil` | `false` |
//! | array, push | table | the same |
//! | map | `{map={key=value}}` | table of keys and values in turn |
//! | set | `{set={element=true}}` | table |
//! | boolean | boolean | 1 or 0 |
//! | double | `{double=…}` | string |
//! | big number | `{big_number=…}` | string |
//! | verbatim | `{verbatim_string={string=…,format=…}}` | string |

use flotilla_resp::{Value, encode};

use crate::limits::REPLY_DEPTH_MAX;
use crate::vm::{Fault, Kind, Lua};

/// The cost of converting one value, in instructions.
const VALUE_WORK: u64 = 10;
/// The stack slots that are reserved for each level of nesting.
const STACK_SLOTS: i32 = 8;
/// From this feature level on, the texts in fields such as `ok` count towards a reply's size.
const COUNTED_TEXTS_LEVEL: u8 = 5;

/// Pushes the reply of a command, as one value. `is_resp3` is the script's choice, and not the
/// client's.
pub(crate) fn push_reply(lua: &mut Lua, reply: &Value, is_resp3: bool) -> Result<(), Fault> {
    lua.reserve(STACK_SLOTS)?;
    lua.charge(VALUE_WORK)?;
    match reply {
        Value::Simple(text) => push_tagged(lua, "ok", text.as_bytes()),
        Value::Error(text) => {
            push_tagged(lua, "err", text.as_bytes())?;
            // Redis's table has this field too, and a script can see it.
            lua.push_boolean(true);
            lua.set_field(-2, "ignore_error_stats_update")
        }
        Value::Integer(number) => {
            lua.push_number(*number as f64);
            Ok(())
        }
        Value::Bulk(bytes) => lua.push_bytes(bytes),
        Value::Null if is_resp3 => {
            lua.push_nil();
            Ok(())
        }
        Value::Null => {
            lua.push_boolean(false);
            Ok(())
        }
        Value::Array(elements) | Value::Push(elements) => push_array(lua, elements, is_resp3),
        Value::Set(elements) if !is_resp3 => push_array(lua, elements, is_resp3),
        Value::Set(elements) => {
            lua.push_table(0, 1)?;
            lua.push_table(0, elements.len())?;
            for element in elements {
                push_reply(lua, element, is_resp3)?;
                lua.push_boolean(true);
                lua.set(lua.absolute(-3))?;
            }
            lua.set_field(-2, "set")
        }
        Value::Map(pairs) if is_resp3 => {
            lua.push_table(0, 1)?;
            lua.push_table(0, pairs.len())?;
            for (key, value) in pairs {
                push_reply(lua, key, is_resp3)?;
                push_reply(lua, value, is_resp3)?;
                lua.set(lua.absolute(-3))?;
            }
            lua.set_field(-2, "map")
        }
        Value::Map(pairs) => {
            lua.push_table(pairs.len() * 2, 0)?;
            for (index, element) in pairs.iter().flat_map(|(key, value)| [key, value]).enumerate() {
                push_reply(lua, element, is_resp3)?;
                lua.set_element(lua.absolute(-2), index + 1)?;
            }
            Ok(())
        }
        Value::Boolean(truth) if is_resp3 => {
            lua.push_boolean(*truth);
            Ok(())
        }
        Value::Boolean(truth) => {
            lua.push_number(f64::from(u8::from(*truth)));
            Ok(())
        }
        Value::Double(number) if is_resp3 => {
            lua.push_table(0, 1)?;
            lua.push_number(*number);
            lua.set_field(-2, "double")
        }
        Value::Double(number) => {
            let mut line = Vec::new();
            encode::double(&mut line, *number);
            // The text of a RESP3 double, without its type byte and its line end.
            lua.push_bytes(line[1..].trim_ascii_end())
        }
        Value::BigNumber(digits) if is_resp3 => push_tagged(lua, "big_number", digits.as_bytes()),
        Value::BigNumber(digits) => lua.push_bytes(digits.as_bytes()),
        Value::Verbatim { kind, text } if is_resp3 => {
            lua.push_table(0, 1)?;
            push_tagged(lua, "string", text)?;
            lua.push_bytes(kind)?;
            lua.set_field(-2, "format")?;
            lua.set_field(-2, "verbatim_string")
        }
        Value::Verbatim { text, .. } => lua.push_bytes(text),
    }
}

/// Pushes a table with the elements at 1 and up.
fn push_array(lua: &mut Lua, elements: &[Value], is_resp3: bool) -> Result<(), Fault> {
    lua.push_table(elements.len(), 0)?;
    for (index, element) in elements.iter().enumerate() {
        push_reply(lua, element, is_resp3)?;
        lua.set_element(lua.absolute(-2), index + 1)?;
    }
    Ok(())
}

/// Pushes a table with one field.
pub(crate) fn push_tagged(lua: &mut Lua, tag: &str, text: &[u8]) -> Result<(), Fault> {
    lua.push_table(0, 1)?;
    lua.push_bytes(text)?;
    lua.set_field(-2, tag)
}

/// Converts a script's return value to a reply.
pub(crate) struct Replies<'a> {
    lua: &'a mut Lua,
    /// The feature level of the run.
    level: u8,
    /// The size of the reply's values and counted strings so far.
    bytes: usize,
}

impl<'a> Replies<'a> {
    /// Creates a converter that takes values from the stack of `lua`.
    pub(crate) fn new(lua: &'a mut Lua, level: u8) -> Self {
        Self { lua, level, bytes: 0 }
    }

    /// Pops a value and converts it to a reply. `depth` is the number of tables around the value.
    /// Fails if the script reaches a limit.
    pub(crate) fn take(&mut self, depth: usize) -> Result<Value, Fault> {
        self.lua.charge(VALUE_WORK)?;
        self.lua.reserve(STACK_SLOTS)?;
        self.bytes += size_of::<Value>() + self.lua.bytes(-1).map_or(0, <[u8]>::len);
        // The same table may occur many times in the reply, so bound the reply's size.
        self.lua.check_room(self.bytes)?;
        let value = match self.lua.kind(-1) {
            Kind::String => Value::Bulk(self.lua.bytes(-1).unwrap_or_default().to_vec()),
            Kind::Number => Value::Integer(integer(self.lua.number(-1).unwrap_or_default())),
            Kind::Boolean => match (self.lua.truth(-1), self.lua.session().is_resp3) {
                (truth, true) => Value::Boolean(truth),
                (true, false) => Value::Integer(1),
                (false, false) => Value::Null,
            },
            Kind::Table if depth > REPLY_DEPTH_MAX => {
                Value::Error("ERR reached lua stack limit".into())
            }
            Kind::Table => self.table(depth)?,
            _ => Value::Null,
        };
        self.lua.pop(1);
        Ok(value)
    }

    /// Converts the table on top of the stack, and leaves it there. The first special field of the
    /// right type decides; a table without any is an array.
    fn table(&mut self, depth: usize) -> Result<Value, Fault> {
        if let Some(text) = self.text("err")? {
            return Ok(Value::Error(line(&text)));
        }
        if let Some(text) = self.text("ok")? {
            return Ok(Value::Simple(line(&text)));
        }
        let number = self.field("double", Kind::Number, |lua| Ok(lua.number(-1)))?;
        if let Some(number) = number.flatten() {
            return Ok(Value::Double(number));
        }
        if self.push("map", Kind::Table)? {
            let with_values = true;
            let map = self.pairs(depth, with_values)?;
            return Ok(Value::Map(map));
        }
        if self.push("set", Kind::Table)? {
            let with_values = false;
            let elements = self.pairs(depth, with_values)?;
            return Ok(Value::Set(elements.into_iter().map(|(key, _)| key).collect()));
        }
        if let Some(digits) = self.text("big_number")? {
            return Ok(Value::BigNumber(line(&digits)));
        }
        if self.push("verbatim_string", Kind::Table)? {
            let text = self.text("string")?;
            let format = self.text("format")?;
            self.lua.pop(1);
            if let (Some(text), Some(format)) = (text, format) {
                let mut kind = [b' '; 3];
                // A format has exactly three bytes.
                kind.iter_mut().zip(&format).for_each(|(slot, &byte)| *slot = byte);
                return Ok(Value::Verbatim { kind, text });
            }
        }
        let table = self.lua.absolute(-1);
        let mut elements = Vec::new();
        loop {
            self.lua.push_element(table, elements.len() + 1);
            // As in Redis, the first nil ends an array.
            if self.lua.kind(-1) == Kind::Nil {
                self.lua.pop(1);
                return Ok(Value::Array(elements));
            }
            elements.push(self.take(depth + 1)?);
        }
    }

    /// Pops a table and returns its key-value pairs. Unless `with_values`, all values are null.
    fn pairs(&mut self, depth: usize, with_values: bool) -> Result<Vec<(Value, Value)>, Fault> {
        let table = self.lua.absolute(-1);
        let mut pairs = Vec::new();
        self.lua.push_nil();
        while self.lua.next(table) {
            let value = if with_values {
                self.take(depth + 1)?
            } else {
                self.lua.pop(1);
                Value::Null
            };
            // `take` pops its value, and the traversal still needs the key.
            self.lua.push_copy(-1);
            let key = self.take(depth + 1)?;
            pairs.push((key, value));
        }
        self.lua.pop(1);
        Ok(pairs)
    }

    /// Pushes a field of the table on top of the stack, if the field has type `kind`. Returns
    /// whether it has pushed the field.
    fn push(&mut self, name: &str, kind: Kind) -> Result<bool, Fault> {
        self.lua.push_field(-1, name)?;
        let found = self.lua.kind(-1) == kind;
        if !found {
            self.lua.pop(1);
        }
        Ok(found)
    }

    /// Reads a field of the table on top of the stack; `None` unless the field has type `kind`.
    fn field<T>(
        &mut self,
        name: &str,
        kind: Kind,
        read: impl FnOnce(&Lua) -> Result<T, Fault>,
    ) -> Result<Option<T>, Fault> {
        if !self.push(name, kind)? {
            return Ok(None);
        }
        let value = read(self.lua)?;
        self.lua.pop(1);
        Ok(Some(value))
    }

    /// Copies a field of the table on top of the stack; `None` unless the field is a string. Fails
    /// if the reply grows beyond the script's memory.
    fn text(&mut self, name: &str) -> Result<Option<Vec<u8>>, Fault> {
        if !self.push(name, Kind::String)? {
            return Ok(None);
        }
        if self.level >= COUNTED_TEXTS_LEVEL {
            self.bytes += self.lua.bytes(-1).map_or(0, <[u8]>::len);
            self.lua.check_room(self.bytes)?;
        }
        let text = self.lua.bytes(-1).unwrap_or_default().to_vec();
        self.lua.pop(1);
        Ok(Some(text))
    }
}

/// Truncates a number to an integer as C does on x86: a number out of range becomes `i64::MIN`.
fn integer(number: f64) -> i64 {
    const END: f64 = 9_223_372_036_854_775_808.0;
    if (-END..END).contains(&number) { number as i64 } else { i64::MIN }
}

/// Replaces line breaks with spaces, so that the text fits on one RESP line. Otherwise a script
/// could forge more replies.
pub(crate) fn line(text: &[u8]) -> String {
    String::from_utf8_lossy(text).replace(['\r', '\n'], " ")
}
