//! `JSON.GET` and `JSON.MGET`, which reply with JSON text.

use std::borrow::Cow;
use std::collections::BTreeSet;

use flotilla_json::{Json, Layout, is_legacy, write_array, write_string};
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
    let Some(root) = call.json(call.arg(1))? else {
        encode::null(out);
        return Ok(());
    };
    let work = &mut Work::default();
    let mut text = match paths[..] {
        [] => Cow::Borrowed(root.text()),
        [path] => {
            let path = PathArgument::parse(path, call.level())?;
            required_text(root, &path, path.is_legacy(), work)?
        }
        _ => Cow::Owned(object_of_paths(root, &paths, call.level(), work)?),
    };
    if layout != Layout::default() {
        work.add(text.len())?;
        text = Cow::Owned(layout.apply(&text, reply_max()).ok_or(Failure::ReplyTooLong)?);
    }
    check_reply_len(text.len())?;
    encode::bulk(out, text);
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
            Ok(Some(root)) if !path.is_malformed() => {
                text_of(&work.select(&path, root)?, path.is_legacy())?
            }
            _ => None,
        };
        match text {
            Some(text) => encode::bulk(out, text),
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
            // Clients of RedisJSON 1 ask for the only form that there is now.
            b"noescape" => {}
            b"format" => return Err(FORMAT),
            _ => paths.push(word),
        }
    }
    Ok((layout, paths))
}

/// An object with a member for each valid path. One `$` path makes all of them reply with arrays.
fn object_of_paths(
    root: Json<'_>,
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
        let text = required_text(root, &path, are_legacy, work)?;
        if object.len() > 1 {
            object.push(b',');
        }
        write_string(path.text, &mut object);
        object.push(b':');
        object.extend_from_slice(&text);
        check_reply_len(object.len())?;
    }
    object.push(b'}');
    Ok(object)
}

fn required_text<'a>(
    root: Json<'a>,
    path: &PathArgument<'_>,
    is_legacy: bool,
    work: &mut Work,
) -> Result<Cow<'a, [u8]>, Failure> {
    text_of(&work.select(path, root)?, is_legacy)?.ok_or_else(|| path.missing())
}

/// The first match of a legacy path, or else an array of all matches.
fn text_of<'a>(matches: &[Json<'a>], is_legacy: bool) -> Result<Option<Cow<'a, [u8]>>, Failure> {
    if is_legacy {
        return Ok(matches.first().map(|first| Cow::Borrowed(first.text())));
    }
    let len = matches.iter().map(|value| value.text().len() + 1).sum();
    check_reply_len(len)?;
    let mut array = Vec::with_capacity(len + 1);
    write_array(matches.iter().map(|value| value.text()), &mut array);
    Ok(Some(Cow::Owned(array)))
}
