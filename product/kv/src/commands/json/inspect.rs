//! The JSON reads that describe each match of a path: its type, size, names, or its contents in
//! RESP.
//!
//! A `$` path gives an array with a result for each match, or null for a match of another type. A
//! legacy path gives the result for its first match. [`Selection::reply`] has these rules. In the
//! other cases the commands of RedisJSON differ from each other, and so do these:
//!
//! | command | missing key | legacy path without a match | legacy match of another type |
//! |---|---|---|---|
//! | `TYPE` | null | null, also if malformed | |
//! | `STRLEN` | null, or an error for `$` | an error | `WRONGTYPE` |
//! | `ARRLEN` | null, or an error for `$` | an error | `ERR` |
//! | `OBJLEN` | null, or an error for `$` | null, also if malformed | `WRONGTYPE` |
//! | `OBJKEYS` | null, or an error for `$` | null, also if malformed | `ERR` |
//! | `RESP` | null | an error | |

use flotilla_json::{Json, Kind, Node, Number, Stored};
use flotilla_resp::encode;

use super::work::Work;
use super::{
    NO_KEY, PathArgument, ROOT, check_argument_count, check_reply_len, string_len, type_name,
    wrong_type,
};
use crate::execute::{Failure, Lookup, ReadCall};
use crate::limits::JSON_RESP_DEPTH_MAX;

const TOO_DEEP: Failure = Failure::Text(b"ERR JSON.RESP shows at most 48 levels: use JSON.GET");

/// `JSON.TYPE key [path]`
pub(super) fn type_of(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    // In RESP3, RedisJSON wraps the whole reply in one more array.
    if !call.args.is_resp2() {
        encode::array_header(out, 1);
    }
    match Selection::lenient(call)? {
        Some(selection) if !selection.is_missing() => {
            selection.reply(None, out, |value, _, out| {
                encode::bulk(out, type_name(value));
                Ok(())
            })
        }
        _ => null(out),
    }
}

/// `JSON.STRLEN key [path]`
pub(super) fn strlen(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let Some(selection) = Selection::of(call)? else { return without_key(call, out) };
    selection.reply(Some(Kind::String), out, |string, _, out| size(string_len(string), out))
}

/// `JSON.ARRLEN key [path]`
pub(super) fn arrlen(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let Some(selection) = Selection::of(call)? else { return without_key(call, out) };
    selection.require(Kind::Array)?;
    selection.reply(Some(Kind::Array), out, |array, _, out| size(array.count(), out))
}

/// `JSON.OBJLEN key [path]`
pub(super) fn objlen(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let Some(selection) = Selection::lenient(call)? else { return without_key(call, out) };
    if selection.is_missing() {
        return null(out);
    }
    selection.reply(Some(Kind::Object), out, |object, _, out| size(object.count(), out))
}

/// `JSON.OBJKEYS key [path]`
pub(super) fn objkeys(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let Some(selection) = Selection::lenient(call)? else { return without_key(call, out) };
    if selection.is_missing() {
        return null(out);
    }
    selection.require(Kind::Object)?;
    selection.reply(Some(Kind::Object), out, |object, work, out| {
        encode::array_header(out, object.count());
        for (name, value) in object.members() {
            // The selection has counted a flat object whole, but not one that spans several pieces.
            if let Node::Spread(_) = object {
                work.add(value.walk_bytes())?;
            }
            write_resp(name, work, out)?;
        }
        Ok(())
    })
}

/// `JSON.RESP key [path]`
pub(super) fn resp(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let Some(selection) = Selection::of(call)? else { return null(out) };
    selection.reply(None, out, |value, work, out| {
        let text = work.text(value)?;
        let value = Json::new(&text);
        // Nodes parse the replies of shards, and only to a limited depth. The limit also bounds the
        // recursion of `write_resp`.
        if value.depth() > JSON_RESP_DEPTH_MAX {
            return Err(TOO_DEEP);
        }
        write_resp(value, work, out)
    })
}

/// `JSON.DEBUG MEMORY key [path]`
pub(super) fn memory(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    check_argument_count(call.args, 4)?;
    let path = PathArgument::parse(call.args.get(3).unwrap_or(ROOT), call.level())?;
    match call.json(call.arg(2))? {
        Some(document) => {
            Selection::new(path, document, Work::default())?.reply(
                None,
                out,
                |value, _, out| size(value.text_len(), out),
            )?;
        }
        None if path.is_legacy() => encode::integer(out, 0),
        None => encode::array_header(out, 0),
    }
    Ok(())
}

/// The matches of a read's path.
pub(super) struct Selection<'a> {
    path: PathArgument<'a>,
    matches: Vec<Node<'a>>,
    work: Work,
}

impl<'a> Selection<'a> {
    pub(super) fn new(
        path: PathArgument<'a>,
        document: Stored<'a>,
        mut work: Work,
    ) -> Result<Self, Failure> {
        Ok(Self { matches: work.select(&path, document)?, path, work })
    }

    /// Selects by the arguments `key [path]`; `None` if the key does not exist.
    fn of(call: &'a ReadCall<'_>) -> Result<Option<Self>, Failure> {
        let Some((path, document)) = path_and_document(call)? else { return Ok(None) };
        Self::new(path, document, Work::default()).map(Some)
    }

    /// Like [`Selection::of`], but a malformed legacy path has no match.
    fn lenient(call: &'a ReadCall<'_>) -> Result<Option<Self>, Failure> {
        let Some((path, document)) = path_and_document(call)? else { return Ok(None) };
        if path.is_legacy() && path.is_malformed() {
            return Ok(Some(Self { path, matches: Vec::new(), work: Work::default() }));
        }
        Self::new(path, document, Work::default()).map(Some)
    }

    /// Replies with the results that `write` gives for the matches of one type, or of any.
    pub(super) fn reply(
        mut self,
        kind: Option<Kind>,
        out: &mut Vec<u8>,
        write: impl Fn(Node<'_>, &mut Work, &mut Vec<u8>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let start = out.len();
        if self.is_missing() {
            return Err(self.path.missing());
        } else if self.path.is_legacy() {
            self.matches.truncate(1);
        } else {
            encode::array_header(out, self.matches.len());
        }
        for value in self.matches {
            match kind.filter(|kind| *kind != value.kind()) {
                Some(expected) if self.path.is_legacy() => return Err(wrong_type(expected, value)),
                Some(_) => encode::null(out),
                None => write(value, &mut self.work, out)?,
            }
            check_reply_len(out.len() - start)?;
        }
        Ok(())
    }

    /// Whether a legacy path has no match.
    fn is_missing(&self) -> bool {
        self.path.is_legacy() && self.matches.is_empty()
    }

    /// Fails with `ERR` where [`Selection::reply`] would with `WRONGTYPE`, as some commands do.
    fn require(&self, kind: Kind) -> Result<(), Failure> {
        if self.path.is_legacy() && self.matches.first().is_some_and(|first| first.kind() != kind) {
            return Err(self.path.lacks(kind));
        }
        Ok(())
    }
}

/// The arguments `key [path]`; `None` if the key does not exist.
fn path_and_document<'a>(
    call: &'a ReadCall<'_>,
) -> Result<Option<(PathArgument<'a>, Stored<'a>)>, Failure> {
    check_argument_count(call.args, 3)?;
    let path = PathArgument::after_key(call.args, call.level())?;
    Ok(call.json(call.arg(1))?.map(|document| (path, document)))
}

/// A missing key is null for a legacy path, and an error for a `$` path.
fn without_key(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    if PathArgument::after_key(call.args, call.level())?.is_legacy() {
        null(out)
    } else {
        Err(NO_KEY)
    }
}

/// Appends a value in RESP. An array or object becomes an array that begins with its bracket.
fn write_resp(value: Json<'_>, work: &mut Work, out: &mut Vec<u8>) -> Result<(), Failure> {
    work.add(value.text().len())?;
    match value.kind() {
        Kind::Null => encode::null(out),
        Kind::Boolean => encode::simple(out, value.text()),
        Kind::Number => write_number(value.as_number(), out),
        Kind::String => encode::bulk(out, value.as_str().unwrap_or_default().as_bytes()),
        Kind::Array | Kind::Object => {
            let mut items = value.elements().chain(value.members().flat_map(<[_; 2]>::from));
            encode::array_header(out, 1 + items.clone().count());
            encode::simple(out, &value.text()[..1]);
            items.try_for_each(|item| write_resp(item, work, out))?;
        }
    }
    Ok(())
}

/// Appends a number as an integer or a double, and `None` as null.
pub(super) fn write_number(number: Option<Number>, out: &mut Vec<u8>) {
    match number {
        Some(Number::Integer(integer)) => encode::integer(out, integer),
        Some(Number::Double(double)) => encode::double(out, double),
        None => encode::null(out),
    }
}

fn size(size: usize, out: &mut Vec<u8>) -> Result<(), Failure> {
    encode::integer(out, size as i64);
    Ok(())
}

fn null(out: &mut Vec<u8>) -> Result<(), Failure> {
    encode::null(out);
    Ok(())
}
