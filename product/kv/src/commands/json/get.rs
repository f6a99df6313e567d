//! `JSON.GET` and `JSON.MGET`, which reply with JSON text.
//!
//! A `$` path gives a JSON array of all its matches. A legacy path gives its first match; without a
//! match, `JSON.GET` fails and `JSON.MGET` replies null.
//!
//! Documents are stored as compact text, so a reply without a layout is copied straight from them.
//! A path may match one large value many times. So the length of a text is computed and checked
//! against the limit on replies before the text is written.

use std::collections::BTreeSet;

use flotilla_json::{Layout, Node, Stored, is_legacy, write_string};
use flotilla_resp::encode;

use super::work::Work;
use super::{PathArgument, check_reply_len};
use crate::execute::options::Keyword;
use crate::execute::{Failure, Lookup, ReadCall, check_work, reply_max};

const FORMAT: Failure =
    Failure::Text(b"ERR the option FORMAT is not supported: for a member of that name, use a dot");

/// `JSON.GET key [INDENT indent] [NEWLINE newline] [SPACE space] [path [path ...]]`
pub(super) fn get(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let (layout, paths) = arguments(call)?;
    let Some(document) = call.json(call.arg(1))? else {
        encode::null(out);
        return Ok(());
    };
    let work = &mut Work::default();
    let text = match paths[..] {
        [] => Text::Value(document.root()),
        [path] => {
            let path = PathArgument::parse(path, call.level())?;
            required_text(document, &path, path.is_legacy(), work)?
        }
        _ => Text::Built(object_of_paths(document, &paths, call.level(), work)?),
    };
    // Only `INDENT`, `NEWLINE` or `SPACE` needs a second pass over the text.
    if layout == Layout::default() {
        return text.write_bulk(out);
    }
    work.add(text.len())?;
    let mut compact = Vec::new();
    text.write_to(&mut compact);
    encode::bulk(out, layout.apply(&compact, reply_max()).ok_or(Failure::ReplyTooLong)?);
    Ok(())
}

/// `JSON.MGET key [key ...] path`: null for a key without a document.
pub(super) fn mget(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let count = call.args.len() - 2;
    check_work(count)?;
    let path = PathArgument::parse(call.arg(count + 1), call.level())?;
    let mut work = Work::default();
    let start = out.len();
    encode::array_header(out, count);
    for key in call.args.iter().skip(1).take(count) {
        let text = match call.json(key) {
            Ok(Some(document)) if !path.is_malformed() => {
                text_of(work.select(&path, document)?, path.is_legacy())?
            }
            // As in `MGET`, a key of another type is null. So is each key for a malformed path.
            _ => None,
        };
        match text {
            Some(text) => text.write_bulk(out)?,
            None => encode::null(out),
        }
        check_reply_len(out.len() - start)?;
    }
    Ok(())
}

/// The options and the paths of `JSON.GET`, which may come in any order.
fn arguments<'a>(call: &ReadCall<'a>) -> Result<(Layout<'a>, Vec<&'a [u8]>), Failure> {
    let mut layout = Layout::default();
    let mut paths = Vec::new();
    let mut words = call.args.iter().skip(2);
    while let Some(word) = words.next() {
        let mut operand = || words.next().ok_or(Failure::WrongArity(call.spec));
        match Keyword::of(word).as_slice() {
            b"indent" => layout.indent = operand()?,
            b"newline" => layout.newline = operand()?,
            b"space" => layout.space = operand()?,
            // Clients of RedisJSON 1 send this option, which asks for the only form that replies
            // have.
            b"noescape" => {}
            b"format" => return Err(FORMAT),
            _ => paths.push(word),
        }
    }
    Ok((layout, paths))
}

/// The reply to several paths: an object with a member for each distinct path that is not
/// malformed. If any path has a `$`, each member is an array of matches.
fn object_of_paths(
    document: Stored<'_>,
    paths: &[&[u8]],
    level: u8,
    work: &mut Work,
) -> Result<Vec<u8>, Failure> {
    let are_legacy = paths.iter().all(|path| is_legacy(path));
    let mut seen = BTreeSet::new();
    let mut object = vec![b'{'];
    for path in paths.iter().filter(|path| seen.insert(**path)) {
        let path = PathArgument::parse(path, level)?;
        if path.is_malformed() {
            continue;
        }
        let text = required_text(document, &path, are_legacy, work)?;
        if object.len() > 1 {
            object.push(b',');
        }
        write_string(path.text, &mut object);
        object.push(b':');
        text.write_to(&mut object);
        check_reply_len(object.len())?;
    }
    object.push(b'}');
    Ok(object)
}

/// The text for one path; fails if a legacy path has no match.
fn required_text<'a>(
    document: Stored<'a>,
    path: &PathArgument<'_>,
    is_legacy: bool,
    work: &mut Work,
) -> Result<Text<'a>, Failure> {
    text_of(work.select(path, document)?, is_legacy)?.ok_or_else(|| path.missing())
}

/// The first match of a legacy path, or else an array of all matches. Returns `None` only for a
/// legacy path without a match, and fails if the text is too long for a reply.
fn text_of(matches: Vec<Node<'_>>, is_legacy: bool) -> Result<Option<Text<'_>>, Failure> {
    let text = match matches.first() {
        _ if !is_legacy => Text::Array(matches),
        Some(&first) => Text::Value(first),
        None => return Ok(None),
    };
    check_reply_len(text.len())?;
    Ok(Some(text))
}

/// A compact text for a reply, into which the values are copied straight from their document.
enum Text<'a> {
    Value(Node<'a>),
    Array(Vec<Node<'a>>),
    Built(Vec<u8>),
}

impl Text<'_> {
    fn len(&self) -> usize {
        match self {
            Self::Value(value) => value.text_len(),
            Self::Array(values) => {
                let commas = values.len().saturating_sub(1);
                b"[]".len() + commas + values.iter().map(|value| value.text_len()).sum::<usize>()
            }
            Self::Built(text) => text.len(),
        }
    }

    fn write_to(&self, out: &mut Vec<u8>) {
        match self {
            Self::Value(value) => value.write_to(out),
            Self::Array(values) => {
                out.push(b'[');
                for (index, value) in values.iter().enumerate() {
                    if index > 0 {
                        out.push(b',');
                    }
                    value.write_to(out);
                }
                out.push(b']');
            }
            Self::Built(text) => out.extend_from_slice(text),
        }
    }

    fn write_bulk(&self, out: &mut Vec<u8>) -> Result<(), Failure> {
        let len = self.len();
        check_reply_len(len)?;
        encode::bulk_with(out, len, |out| self.write_to(out));
        Ok(())
    }
}
