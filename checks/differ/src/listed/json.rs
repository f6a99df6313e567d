//! The listed differences of the JSON commands.

use flotilla_resp::Value;

use super::{Exchange, Rule};
use crate::Command;
use crate::generate::FILTERED_ARRAY;
use crate::reply::text;

pub(super) const RULES: &[Rule] = &[
    Rule::adjusting(
        "order of members",
        "A deletion keeps the order of an object's members. RedisJSON moves the last member into \
         the gap.",
        order_of_members,
    )
    .ending_case(),
    Rule::adjusting(
        "order of paths",
        "`JSON.GET` lists several paths in the given order. RedisJSON's order varies.",
        order_of_paths,
    ),
    Rule::adjusting(
        "escapes in new names",
        "A path such as `$[\"a\\\"b\"]` adds the member that it names. RedisJSON keeps the \
         backslash in the name.",
        escapes_in_new_names,
    )
    .ending_case(),
    Rule::excusing(
        "integer overflow",
        "An integer result beyond 64 bits is an error. In RedisJSON it wraps around.",
        |exchange| exchange.ours.as_error().is_some_and(|error| error.contains("would overflow")),
    ),
    Rule::excusing(
        "malformed position",
        "`JSON.ARRPOP` refuses a position that is no integer. RedisJSON pops the last element.",
        |Exchange { command, ours, .. }| {
            command.is("JSON.ARRPOP") && text(ours).contains("not an integer")
        },
    ),
    Rule::excusing(
        "negative powers",
        "A negative power of an integer is a double. In RedisJSON the exponent wraps around.",
        |exchange| {
            let is_negative = |it: &Command| it.is("JSON.NUMPOWBY") && it.text(3).starts_with('-');
            shown_write(exchange).is_some_and(is_negative)
        },
    )
    .ending_case(),
    Rule::excusing(
        "wider paths",
        "A path may have a name such as `$.José` without quotes, and a number such as `1e3`. \
         RedisJSON takes such a path for malformed.",
        |Exchange { command, .. }| (2..command.args.len()).any(|at| is_wider(command.text(at))),
    ),
    Rule::excusing(
        "filters in writes",
        "A filter on an object's members also works in a write. RedisJSON changes none of them.",
        |exchange| shown_write(exchange).is_some_and(|write| may_filter_members(write.text(2))),
    )
    .ending_case(),
    Rule::excusing(
        "repeated matches",
        "A write changes a value once, even if its path selects the value twice. RedisJSON repeats \
         the change, or deletes nothing.",
        |exchange| shown_write(exchange).is_some_and(|write| may_repeat_matches(write.text(2))),
    )
    .ending_case(),
    Rule::excusing(
        "failed writes",
        "If a position is out of range in one match, or a power is no number, no match changes. \
         RedisJSON keeps its changes of the earlier matches.",
        has_partial_write,
    )
    .ending_case(),
    Rule::excusing(
        "nested matches",
        "A write selects its matches in the old document. RedisJSON looks up each match again in \
         the values that the write has set or moved.",
        |exchange| shown_write(exchange).is_some_and(may_move_matches),
    )
    .ending_case(),
];

/// The write whose result the replies show: the command, or the one before a read of the document.
fn shown_write<'a>(exchange: &Exchange<'a>) -> Option<&'a Command> {
    let reads_document = exchange.command.is("JSON.GET") && exchange.command.args.len() == 2;
    let command = if reads_document { exchange.earlier.last()? } else { exchange.command };
    command.is_write().then_some(command)
}

fn has_partial_write(exchange: &Exchange<'_>) -> bool {
    let Some(write) = shown_write(exchange) else { return false };
    let has_inserted = text(&exchange.ours).len() < text(&exchange.theirs).len();
    // Only the root of a negative number is no number.
    let takes_root = write.is("JSON.NUMPOWBY")
        && write.text(3).contains('.')
        && text(&exchange.ours).contains('-');
    exchange.command.is("JSON.GET")
        && (write.text(2).contains(['*', ',', ':', '?']) || write.text(2).contains(".."))
        && (takes_root || (write.is("JSON.ARRINSERT") && has_inserted))
}

fn order_of_members(exchange: &mut Exchange<'_>) {
    let Some(write) = shown_write(exchange) else { return };
    if !["JSON.DEL", "JSON.FORGET", "JSON.MERGE"].iter().any(|name| write.is(name)) {
        return;
    }
    for reply in exchange.both() {
        if let Ok(mut json) = serde_json::from_str::<serde_json::Value>(text(reply)) {
            json.sort_all_objects();
            *reply = Value::Bulk(json.to_string().into_bytes());
        }
    }
}

fn order_of_paths(exchange: &mut Exchange<'_>) {
    let command = exchange.command;
    if !command.is("JSON.GET") || command.args.len() < 4 {
        return;
    }
    let end = format!("{}}}", command.option("NEWLINE").unwrap_or_default());
    for reply in exchange.both() {
        let Value::Bulk(object) = reply else { continue };
        let mut members = outer_members(object, end.as_bytes());
        members.sort_unstable();
        *object = members.join(&b',');
    }
}

/// The members of an object in any layout, which puts `end` after the last member.
fn outer_members<'a>(object: &'a [u8], end: &[u8]) -> Vec<&'a [u8]> {
    let Some(inside) = object.strip_prefix(b"{").and_then(|it| it.strip_suffix(end)) else {
        return vec![object];
    };
    let mut quotes = Quotes::default();
    let mut depth = 0;
    let members = inside.split(|&byte| {
        if quotes.are_open_at(byte) {
            return false;
        }
        depth += i32::from(b"[{".contains(&byte)) - i32::from(b"]}".contains(&byte));
        byte == b',' && depth == 0
    });
    members.collect()
}

fn escapes_in_new_names(exchange: &mut Exchange<'_>) {
    if !shown_write(exchange).is_some_and(|write| write.text(2).contains('\\')) {
        return;
    }
    for reply in exchange.both() {
        if let Value::Bulk(document) = reply {
            document.retain(|&byte| byte != b'\\');
        }
    }
}

/// Whether a path has a letter beyond ASCII or an exponent outside its strings.
fn is_wider(path: &str) -> bool {
    let mut quotes = Quotes::default();
    let bare: Vec<u8> = path.bytes().filter(|&byte| !quotes.are_open_at(byte)).collect();
    let has_exponent = bare.windows(2).any(|pair| pair[0].is_ascii_digit() && pair[1] == b'e');
    !bare.is_ascii() || (has_exponent && bare.contains(&b'?'))
}

fn may_filter_members(path: &str) -> bool {
    let mut before_filters = path.rsplit("[?").skip(1);
    before_filters.any(|steps| steps != FILTERED_ARRAY)
}

/// Whether a path has two descents, or a union whose two items may be the same.
fn may_repeat_matches(path: &str) -> bool {
    let mut unions = path.split(['[', ']']).filter_map(|inside| inside.split_once(','));
    let may_be_same = |(one, other): (&str, &str)| {
        one.trim_matches(['"', '\'']) == other.trim_matches(['"', '\''])
            || one.starts_with('-')
            || other.starts_with('-')
    };
    path.matches("..").count() > 1 || unions.any(may_be_same)
}

/// Whether a write may put another value in the place of a match inside one of its matches.
fn may_move_matches(write: &Command) -> bool {
    let sets = ["JSON.SET", "JSON.MSET", "JSON.MERGE"].iter().any(|name| write.is(name));
    let sets_object = sets && write.text(3).starts_with('{');
    write.text(2).contains("..") && (sets_object || write.is("JSON.ARRINSERT"))
}

/// Follows the strings of a text or a path, byte by byte.
#[derive(Default)]
struct Quotes {
    /// The quote that has opened the current string.
    open: Option<u8>,
    is_escaped: bool,
}

impl Quotes {
    /// Whether the next byte belongs to a string.
    fn are_open_at(&mut self, byte: u8) -> bool {
        let Some(quote) = self.open else {
            self.open = b"\"'".contains(&byte).then_some(byte);
            return self.open.is_some();
        };
        if byte == quote && !self.is_escaped {
            self.open = None;
        }
        self.is_escaped = byte == b'\\' && !self.is_escaped;
        true
    }
}
