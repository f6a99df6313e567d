//! `cjson.decode`: a recursive parser that builds Lua values on the stack.
//!
//! The parser follows Lua CJSON 2.1.0, with its error texts and their positions. So it is more
//! lenient than JSON: strings may hold any bytes, and by default numbers may be `nan`, `inf` or
//! hexadecimal. `null` becomes `cjson.null`, since a table can't hold nil.
//!
//! The text comes from a script, so no input may panic, and the nesting has a limit. The work is
//! charged for the text's length and for each value. Old log entries are replayed, so the results
//! and the charges must not change.

use super::{ARRAY_MARK, ON, TEXT_BYTES_PER_WORK, VALUE_WORK, settings};
use crate::limits::JSON_DEPTH_MAX;
use crate::vm::{CallResult, Fault, Lua};

/// Pushes the value of a JSON text.
pub(super) fn decode(lua: &mut Lua) -> Result<CallResult, Fault> {
    if lua.count() != 1 {
        return Err(Fault::Argument(1, "expected 1 argument".to_owned()));
    }
    let text = lua.check_bytes(1)?.into_owned();
    // In those encodings, the first character of a JSON text has a zero byte.
    if text.len() >= 2 && text[..2].contains(&0) {
        let text = "JSON parser does not support UTF-16 or UTF-32";
        return Err(Fault::Text(text.to_owned()));
    }
    lua.charge(text.len() as u64 / TEXT_BYTES_PER_WORK)?;
    let settings = settings(lua);
    let max_depth = settings.decode_depth;
    let allows_invalid = settings.decode_invalid == ON;
    let marks_arrays = settings.mark_arrays == ON;
    let mut decoder =
        Decoder { lua, text: &text, position: 0, max_depth, allows_invalid, marks_arrays };
    let first = decoder.token();
    decoder.value(first, 0)?;
    let last = decoder.token();
    if last.kind != Token::End {
        return Err(last.unexpected("the end"));
    }
    Ok(CallResult::Values(1))
}

struct Decoder<'a> {
    lua: &'a mut Lua,
    text: &'a [u8],
    /// The offset of the next token's first byte, or of the white space before it.
    position: usize,
    max_depth: usize,
    /// Whether numbers that JSON forbids are accepted.
    allows_invalid: bool,
    /// Whether an array gets a metatable with [`ARRAY_MARK`], so that an empty one encodes as `[]`.
    marks_arrays: bool,
}

enum Token {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    String(Vec<u8>),
    Number(f64),
    Boolean(bool),
    Null,
    Colon,
    Comma,
    End,
    /// No token, with the reason. The caller reports it as an unexpected token.
    Wrong(&'static str),
}

/// Compares only the kinds, and not the values.
impl PartialEq for Token {
    fn eq(&self, other: &Self) -> bool {
        std::mem::discriminant(self) == std::mem::discriminant(other)
    }
}

/// A token and its zero-based start offset.
struct Found {
    kind: Token,
    start: usize,
}

impl Found {
    fn unexpected(&self, wanted: &str) -> Fault {
        let name = match self.kind {
            Token::ObjectBegin => "T_OBJ_BEGIN",
            Token::ObjectEnd => "T_OBJ_END",
            Token::ArrayBegin => "T_ARR_BEGIN",
            Token::ArrayEnd => "T_ARR_END",
            Token::String(_) => "T_STRING",
            Token::Number(_) => "T_NUMBER",
            Token::Boolean(_) => "T_BOOLEAN",
            Token::Null => "T_NULL",
            Token::Colon => "T_COLON",
            Token::Comma => "T_COMMA",
            Token::End => "T_END",
            Token::Wrong(what) => what,
        };
        let start = self.start + 1;
        Fault::Text(format!("Expected {wanted} but found {name} at character {start}"))
    }
}

impl Decoder<'_> {
    /// Pushes the value that begins with the token `found`. `depth` counts the arrays and objects
    /// around the value.
    fn value(&mut self, found: Found, depth: usize) -> Result<(), Fault> {
        self.lua.charge(VALUE_WORK)?;
        self.lua.reserve(4)?;
        match found.kind {
            Token::String(text) => self.lua.push_bytes(&text)?,
            Token::Number(number) => self.lua.push_number(number),
            Token::Boolean(truth) => self.lua.push_boolean(truth),
            Token::Null => self.lua.push_null(),
            Token::ObjectBegin | Token::ArrayBegin => {
                let depth = depth + 1;
                if depth > self.max_depth || depth > JSON_DEPTH_MAX {
                    let character = found.start + 1;
                    return Err(Fault::Text(format!(
                        "Found too many nested data structures ({depth}) at character {character}"
                    )));
                }
                self.lua.push_table(0, 0)?;
                if found.kind == Token::ArrayBegin {
                    self.array(depth)?;
                } else {
                    self.object(depth)?;
                }
            }
            _ => return Err(found.unexpected("value")),
        }
        Ok(())
    }

    /// Fills the table on top of the stack, after `[`.
    fn array(&mut self, depth: usize) -> Result<(), Fault> {
        let table = self.lua.absolute(-1);
        if self.marks_arrays {
            self.lua.push_table(0, 1)?;
            self.lua.push_boolean(true);
            self.lua.set_field(-2, ARRAY_MARK)?;
            self.lua.set_metatable(table);
        }
        let mut found = self.token();
        if found.kind == Token::ArrayEnd {
            return Ok(());
        }
        for index in 1.. {
            self.value(found, depth)?;
            self.lua.set_element(table, index)?;
            let behind = self.token();
            match behind.kind {
                Token::ArrayEnd => break,
                Token::Comma => found = self.token(),
                _ => return Err(behind.unexpected("comma or array end")),
            }
        }
        Ok(())
    }

    /// Fills the table on top of the stack, after `{`.
    fn object(&mut self, depth: usize) -> Result<(), Fault> {
        let table = self.lua.absolute(-1);
        let mut found = self.token();
        if found.kind == Token::ObjectEnd {
            return Ok(());
        }
        loop {
            let Token::String(key) = &found.kind else {
                return Err(found.unexpected("object key string"));
            };
            self.lua.push_bytes(key)?;
            let colon = self.token();
            if colon.kind != Token::Colon {
                return Err(colon.unexpected("colon"));
            }
            let value = self.token();
            self.value(value, depth)?;
            self.lua.set(table)?;
            let behind = self.token();
            match behind.kind {
                Token::ObjectEnd => return Ok(()),
                Token::Comma => found = self.token(),
                _ => return Err(behind.unexpected("comma or object end")),
            }
        }
    }

    /// Reads the next token.
    fn token(&mut self) -> Found {
        while matches!(self.text.get(self.position), Some(b' ' | b'\t' | b'\r' | b'\n')) {
            self.position += 1;
        }
        let start = self.position;
        let rest = &self.text[start..];
        let (kind, length) = match rest {
            [] => (Token::End, 0),
            [b'{', ..] => (Token::ObjectBegin, 1),
            [b'}', ..] => (Token::ObjectEnd, 1),
            [b'[', ..] => (Token::ArrayBegin, 1),
            [b']', ..] => (Token::ArrayEnd, 1),
            [b':', ..] => (Token::Colon, 1),
            [b',', ..] => (Token::Comma, 1),
            [b't', b'r', b'u', b'e', ..] => (Token::Boolean(true), 4),
            [b'f', b'a', b'l', b's', b'e', ..] => (Token::Boolean(false), 5),
            [b'n', b'u', b'l', b'l', ..] => (Token::Null, 4),
            [b'"', ..] => {
                return match string(rest) {
                    Ok((text, length)) => {
                        self.position += length;
                        Found { kind: Token::String(text), start }
                    }
                    Err((what, offset)) => {
                        Found { kind: Token::Wrong(what), start: start + offset }
                    }
                };
            }
            [b'0'..=b'9' | b'+' | b'-' | b'i' | b'I' | b'n' | b'N', ..] => self.number(rest),
            _ => (Token::Wrong("invalid token"), 0),
        };
        self.position += length;
        Found { kind, start }
    }

    /// Reads a token that may be a number, and returns it with its length. `rest` is not empty.
    fn number(&self, rest: &[u8]) -> (Token, usize) {
        let is_word = !matches!(rest[0], b'0'..=b'9' | b'+' | b'-');
        let parsed = number(rest);
        let is_allowed = self.allows_invalid || (!is_word && is_strict(rest));
        match parsed {
            Some((number, length)) if is_allowed => (Token::Number(number), length),
            _ if is_word => (Token::Wrong("invalid token"), 0),
            _ => (Token::Wrong("invalid number"), 0),
        }
    }
}

/// Whether the start of a number is valid in strict JSON.
fn is_strict(text: &[u8]) -> bool {
    match text.strip_prefix(b"-").unwrap_or(text) {
        [b'0', b'0'..=b'9' | b'x' | b'X', ..] => false,
        rest => rest.first().is_some_and(u8::is_ascii_digit),
    }
}

/// Parses the number at the start of `text` as C's `strtod` does. Also returns its length.
fn number(text: &[u8]) -> Option<(f64, usize)> {
    let signs = usize::from(matches!(text[0], b'+' | b'-'));
    let sign = if text[0] == b'-' { -1.0 } else { 1.0 };
    let rest = &text[signs..];
    let begins = |word: &str| {
        rest.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word.as_bytes()))
    };
    for (word, value) in [("infinity", f64::INFINITY), ("inf", f64::INFINITY), ("nan", f64::NAN)] {
        if begins(word) {
            return Some((sign * value, signs + word.len()));
        }
    }
    if begins("0x") {
        let digits = rest[2..].iter().take_while(|byte| byte.is_ascii_hexdigit());
        let mut length = 0;
        let mut value = 0.0;
        for &digit in digits {
            value = value * 16.0 + f64::from(char::from(digit).to_digit(16).unwrap_or(0));
            length += 1;
        }
        if length > 0 {
            return Some((sign * value, signs + 2 + length));
        }
    }
    let digits = |from: usize| rest[from..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    let whole = digits(0);
    let mut end = whole;
    if rest.get(end) == Some(&b'.') {
        end += 1 + digits(end + 1);
    }
    // There is no digit, at most a point.
    if whole == 0 && end <= 1 {
        return None;
    }
    if matches!(rest.get(end), Some(b'e' | b'E')) {
        let signed = end + 1 + usize::from(matches!(rest.get(end + 1), Some(b'+' | b'-')));
        let exponent = if signed <= rest.len() { digits(signed) } else { 0 };
        // An `e` without digits is no part of the number.
        if exponent > 0 {
            end = signed + exponent;
        }
    }
    let value: f64 = std::str::from_utf8(&rest[..end]).ok()?.parse().ok()?;
    Some((sign * value, signs + end))
}

/// Parses the string at the start of `text`. Returns its value and length, or an error and offset.
fn string(text: &[u8]) -> Result<(Vec<u8>, usize), (&'static str, usize)> {
    const BAD_UNICODE: &str = "invalid unicode escape code";
    let mut out = Vec::new();
    let mut at = 1;
    loop {
        let Some(&byte) = text.get(at) else { return Err(("unexpected end of string", at)) };
        match byte {
            b'"' => return Ok((out, at + 1)),
            b'\\' => {
                let escaped = match text.get(at + 1) {
                    Some(b'b') => 0x08,
                    Some(b'f') => 0x0C,
                    Some(b'n') => b'\n',
                    Some(b'r') => b'\r',
                    Some(b't') => b'\t',
                    Some(&byte @ (b'"' | b'\\' | b'/')) => byte,
                    Some(b'u') => {
                        let (character, length) = unicode(&text[at..]).ok_or((BAD_UNICODE, at))?;
                        let mut buffer = [0; 4];
                        out.extend_from_slice(character.encode_utf8(&mut buffer).as_bytes());
                        at += length;
                        continue;
                    }
                    _ => return Err(("invalid escape code", at)),
                };
                out.push(escaped);
                at += 2;
            }
            _ => {
                out.push(byte);
                at += 1;
            }
        }
    }
}

/// Decodes one `\u` escape or a surrogate pair. Returns the character and the bytes consumed.
fn unicode(text: &[u8]) -> Option<(char, usize)> {
    let unit = |text: &[u8]| {
        let digits = text.strip_prefix(b"\\u")?.get(..4)?;
        let digits = digits.iter().all(u8::is_ascii_hexdigit).then_some(digits)?;
        u16::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
    };
    let first = unit(text)?;
    let (units, length) = match first {
        0xD800..0xDC00 => (vec![first, unit(&text[6..])?], 12),
        _ => (vec![first], 6),
    };
    Some((char::decode_utf16(units).next()?.ok()?, length))
}
