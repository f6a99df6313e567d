//! Estimates the work of Lua's pattern functions at levels 0 and 1.
//!
//! A single match can take time polynomial in the subject's length. If a call could be slow, this
//! module first runs the search itself and counts the steps. Lua's own function runs afterwards.
//! Captures matter only for back references.
//!
//! So [`Matcher`] mirrors `match` in Lua's `lstrlib.c`, but its result is only a count: Lua reports
//! the matches and the errors. Later feature levels count inside the C code. Old log entries are
//! replayed, so no count here may change, even where it is too high.
//!
//! `at` is a position in the *subject*, the string that is searched. `item` is a position in the
//! pattern, and `next` is the end of the single-character item at `item`, such as `a`, `%d` or
//! `[a-z]`.

use crate::limits::PATTERN_REPEATS_MAX;
use crate::vm::{CallResult, Fault, Lua};

/// A call of at most this many steps goes straight to Lua, and is charged a quarter of its steps.
const CHEAP_STEPS: f64 = 500.0;

/// The maximum number of captures in a pattern, as in Lua.
const MAX_CAPTURES: usize = 32;

/// Wraps `string.find`, which can also search for plain text.
pub(crate) fn guard_find(lua: &mut Lua) -> Result<CallResult, Fault> {
    // The fourth argument asks for a plain search.
    if !lua.truth(4) {
        return guard(lua);
    }
    let subject = lua.string_length(1);
    let wanted = lua.string_length(2);
    charge_plain(lua, subject, wanted)?;
    Ok(CallResult::Original)
}

/// Charges for a search of `wanted` plain bytes in `subject` bytes.
fn charge_plain(lua: &mut Lua, subject: usize, wanted: usize) -> Result<(), Fault> {
    lua.charge((subject as f64 * (1.0 + wanted as f64 / 64.0)) as u64 / 4)
}

/// Wraps `string.match`, `gmatch` and `gsub`.
pub(crate) fn guard(lua: &mut Lua) -> Result<CallResult, Fault> {
    // Lua converts a number, and refuses any other type. Neither is estimated.
    let (Some(subject), Some(pattern)) = (lua.bytes(1), lua.bytes(2)) else {
        return Ok(CallResult::Original);
    };
    let length = subject.len() as f64 + 1.0;
    let repeats = pattern.iter().filter(|byte| b"*+-?".contains(byte)).count();
    if repeats > PATTERN_REPEATS_MAX {
        return Err(Fault::Text("pattern too complex".to_owned()));
    }
    // A match may start anywhere, and each repetition may then take any length.
    let worst = length * length.powi(repeats as i32) + length * pattern.len() as f64 / 16.0;
    if worst <= CHEAP_STEPS {
        lua.charge(10 + worst as u64 / 4)?;
        return Ok(CallResult::Original);
    }
    if !pattern.iter().any(|byte| b"^$*+?.([%-".contains(byte)) {
        // The pattern has no special character.
        let subject = subject.len();
        let wanted = pattern.len();
        charge_plain(lua, subject, wanted)?;
        return Ok(CallResult::Original);
    }
    let steps = {
        let mut matcher = Matcher::new(subject, pattern, lua.remaining());
        matcher.all();
        matcher.steps
    };
    // The search is done twice, here and by Lua. If the budget has stopped it here, this charge
    // ends the script before Lua begins.
    lua.charge(steps)?;
    Ok(CallResult::Original)
}

/// A backtracking search that counts its steps.
struct Matcher<'a> {
    subject: &'a [u8],
    pattern: &'a [u8],
    /// The captures, in the order of their opening parentheses.
    captures: Vec<Capture>,
    steps: u64,
    /// The search stops after this many steps, which use up the script's budget.
    allowed: u64,
    /// The nesting of [`Matcher::run`]. Each repetition adds a level, and each capture two.
    depth: usize,
}

/// A part of the subject that a pair of parentheses has matched.
struct Capture {
    start: usize,
    /// `None` until the closing parenthesis.
    length: Option<usize>,
}

/// The pattern is not valid or needs too many steps.
struct Stop;

impl<'a> Matcher<'a> {
    fn new(subject: &'a [u8], pattern: &'a [u8], allowed: u64) -> Self {
        Self { subject, pattern, captures: Vec::new(), steps: 0, allowed, depth: 0 }
    }

    /// Finds all matches in order, as `gmatch` and `gsub` would, also for a function that stops at
    /// the first.
    fn all(&mut self) {
        let is_anchored = self.pattern.first() == Some(&b'^');
        let mut start = 0;
        while start <= self.subject.len() {
            self.captures.clear();
            self.depth = 0;
            match self.run(start, usize::from(is_anchored)) {
                Ok(Some(end)) if end > start => start = end,
                Ok(_) => start += 1,
                Err(Stop) => return,
            }
            if is_anchored {
                return;
            }
        }
    }

    /// Counts one step, and stops the search once the script's budget is used up.
    fn step(&mut self) -> Result<(), Stop> {
        self.steps += 1;
        if self.steps > self.allowed { Err(Stop) } else { Ok(()) }
    }

    /// Matches the pattern from `item` on against the subject at `at`. Returns the end of the
    /// match, or `None` if there is none.
    fn run(&mut self, at: usize, item: usize) -> Result<Option<usize>, Stop> {
        self.depth += 1;
        if self.depth > PATTERN_REPEATS_MAX + 2 * MAX_CAPTURES {
            return Err(Stop);
        }
        let end = self.run_items(at, item);
        self.depth -= 1;
        end
    }

    /// The body of [`Self::run`]. Plain items advance in a loop. Captures and repetitions, which
    /// may have to backtrack, recurse.
    fn run_items(&mut self, mut at: usize, mut item: usize) -> Result<Option<usize>, Stop> {
        loop {
            self.step()?;
            let Some(&first) = self.pattern.get(item) else { return Ok(Some(at)) };
            let second = self.pattern.get(item + 1).copied();
            match (first, second) {
                (b'(', _) => {
                    if self.captures.len() >= MAX_CAPTURES {
                        return Err(Stop);
                    }
                    // `()` captures a position, and is closed at once.
                    let is_position = second == Some(b')');
                    self.captures.push(Capture { start: at, length: is_position.then_some(0) });
                    let end = self.run(at, item + 1 + usize::from(is_position))?;
                    if end.is_none() {
                        self.captures.pop();
                    }
                    return Ok(end);
                }
                (b')', _) => {
                    let open = self.captures.iter().rposition(|capture| capture.length.is_none());
                    let open = open.ok_or(Stop)?;
                    self.captures[open].length = Some(at - self.captures[open].start);
                    let end = self.run(at, item + 1)?;
                    if end.is_none() {
                        self.captures[open].length = None;
                    }
                    return Ok(end);
                }
                (b'$', None) => return Ok((at == self.subject.len()).then_some(at)),
                (b'%', Some(b'b')) => {
                    let Some(end) = self.balance(at, item + 2)? else { return Ok(None) };
                    at = end;
                    item += 4;
                }
                // A frontier: the set must refuse the byte before, and accept the byte after.
                (b'%', Some(b'f')) => {
                    let next = self.item_end(item + 2)?;
                    let before = if at == 0 { 0 } else { self.subject[at - 1] };
                    let after = self.subject.get(at).copied().unwrap_or(0);
                    if self.accepts(before, item + 2, next) || !self.accepts(after, item + 2, next)
                    {
                        return Ok(None);
                    }
                    item = next;
                }
                // A back reference.
                (b'%', Some(digit @ b'1'..=b'9')) => {
                    let capture = self.captures.get(usize::from(digit - b'1')).ok_or(Stop)?;
                    let start = capture.start;
                    let length = capture.length.ok_or(Stop)?;
                    self.steps += length as u64 / 16;
                    if !self.subject[at..].starts_with(&self.subject[start..start + length]) {
                        return Ok(None);
                    }
                    at += length;
                    item += 2;
                }
                _ => {
                    let next = self.item_end(item)?;
                    let fits = self.fits(at, item, next);
                    match self.pattern.get(next) {
                        Some(b'?') => {
                            if fits && let Some(end) = self.run(at + 1, next + 1)? {
                                return Ok(Some(end));
                            }
                            item = next + 1;
                        }
                        Some(b'*') => return self.longest(at, item, next, 0),
                        Some(b'+') => return self.longest(at, item, next, 1),
                        Some(b'-') => return self.shortest(at, item, next),
                        _ if fits => (at, item) = (at + 1, next),
                        _ => return Ok(None),
                    }
                }
            }
        }
    }

    /// `*` and `+`: tries the longest repetition first, down to `least` bytes.
    fn longest(
        &mut self,
        at: usize,
        item: usize,
        next: usize,
        least: usize,
    ) -> Result<Option<usize>, Stop> {
        let mut count = 0;
        while self.fits(at + count, item, next) {
            self.step()?;
            count += 1;
        }
        loop {
            if count < least {
                return Ok(None);
            }
            if let Some(end) = self.run(at + count, next + 1)? {
                return Ok(Some(end));
            }
            if count == 0 {
                return Ok(None);
            }
            count -= 1;
        }
    }

    /// `-`: tries the shortest repetition first.
    fn shortest(&mut self, mut at: usize, item: usize, next: usize) -> Result<Option<usize>, Stop> {
        loop {
            if let Some(end) = self.run(at, next + 1)? {
                return Ok(Some(end));
            }
            if !self.fits(at, item, next) {
                return Ok(None);
            }
            at += 1;
        }
    }

    /// `%bxy`: returns the end of a balanced text. `pair` is the position of `xy` in the pattern.
    fn balance(&mut self, at: usize, pair: usize) -> Result<Option<usize>, Stop> {
        let &[open, close] = self.pattern.get(pair..pair + 2).ok_or(Stop)? else {
            return Err(Stop);
        };
        if self.subject.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut depth = 1;
        for (offset, &byte) in self.subject[at + 1..].iter().enumerate() {
            self.step()?;
            if byte == close {
                depth -= 1;
                if depth == 0 {
                    return Ok(Some(at + offset + 2));
                }
            } else if byte == open {
                depth += 1;
            }
        }
        Ok(None)
    }

    /// Returns the end of the single-character item that begins at `item`.
    fn item_end(&self, item: usize) -> Result<usize, Stop> {
        match self.pattern.get(item).ok_or(Stop)? {
            b'%' if item + 1 < self.pattern.len() => Ok(item + 2),
            b'%' => Err(Stop),
            b'[' => {
                let mut end = item + 1;
                if self.pattern.get(end) == Some(&b'^') {
                    end += 1;
                }
                // A `]` at the start of a set is a literal.
                loop {
                    let byte = *self.pattern.get(end).ok_or(Stop)?;
                    end += if byte == b'%' { 2 } else { 1 };
                    if self.pattern.get(end) == Some(&b']') {
                        return Ok(end + 1);
                    }
                }
            }
            _ => Ok(item + 1),
        }
    }

    /// Whether the subject has a byte at `at` that the item accepts.
    fn fits(&self, at: usize, item: usize, next: usize) -> bool {
        self.subject.get(at).is_some_and(|&byte| self.accepts(byte, item, next))
    }

    /// Whether the single-character item from `item` to `next` accepts a byte.
    fn accepts(&self, byte: u8, item: usize, next: usize) -> bool {
        match self.pattern[item] {
            b'.' => true,
            b'%' => in_class(byte, self.pattern[item + 1]),
            b'[' => in_set(byte, &self.pattern[item + 1..next - 1]),
            literal => literal == byte,
        }
    }
}

/// Whether a set, given without its brackets, contains a byte.
fn in_set(byte: u8, set: &[u8]) -> bool {
    let (is_negated, mut set) = match set {
        [b'^', rest @ ..] => (true, rest),
        _ => (false, set),
    };
    loop {
        set = match set {
            [] => return is_negated,
            [b'%', class, ..] if in_class(byte, *class) => return !is_negated,
            [b'%', _, rest @ ..] => rest,
            [low, b'-', high, rest @ ..] if !(*low..=*high).contains(&byte) => rest,
            [_, b'-', _, ..] => return !is_negated,
            [literal, ..] if *literal == byte => return !is_negated,
            [_, rest @ ..] => rest,
        };
    }
}

/// Whether a byte is in the class `%class`. An upper case letter negates the class, and any other
/// character stands for itself.
fn in_class(byte: u8, class: u8) -> bool {
    let is_in = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => byte.is_ascii_whitespace() || byte == 0x0B,
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    is_in != class.is_ascii_uppercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(subject: &str, pattern: &str, end: Option<usize>) {
        let mut matcher = Matcher::new(subject.as_bytes(), pattern.as_bytes(), 1_000_000);
        assert_eq!(matcher.run(0, 0).ok().flatten(), end, "{subject} {pattern}");
    }

    #[test]
    fn patterns_match_as_in_lua() {
        check("hello world", "%a+ (%a)", Some(7));
        check("aaab", "a-b", Some(4));
        check("aaab", "a*b$", Some(4));
        check("key = 1", "(%w+)%s*=%s*(%d+)", Some(7));
        check("abab", "(ab)%1", Some(4));
        check("(a(b)c)d", "%b()", Some(7));
        check("THE", "%f[%a]%u+", Some(3));
        check("]x", "[]]x", Some(2));
        check("b", "[^%d%s]", Some(1));
        check("5", "[^%d]", None);
        check("-", "[a-]", Some(1));
        check("c", "[a-d]?x?$", Some(1));
    }

    #[test]
    fn slow_patterns_are_cut_off() {
        let subject = "a".repeat(200);
        let mut matcher = Matcher::new(subject.as_bytes(), b"a-a-a-a-a-a-b", 100_000);
        matcher.all();
        assert!(matcher.steps > 100_000);
    }
}
