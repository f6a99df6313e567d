//! The commands that delete stream entries by id: `XDEL`, `XDELEX` and `XACKDEL`.
//!
//! A consumer group *refers* to an entry that is pending in the group (delivered, but not
//! acknowledged), or that the group has yet to read. [`References`] says what a deletion does about
//! such groups; trimming has the same options.
//!
//! Every replica runs these writes from its log. All ids are parsed, and the work is checked,
//! before the first deletion, so an error changes nothing. For a missing key or group, the ids are
//! not checked. A stream stays when it becomes empty.

use flotilla_resp::encode;

use super::ids::strict_id;
use crate::args::{Args, ArgsIter};
use crate::execute::number::at_least;
use crate::execute::options::Keyword;
use crate::execute::{Failure, Lookup, WriteCall, check_work};
use crate::values::StreamEdit;
use crate::values::stream::{Head, StreamId};

/// The treatment of the groups that refer to an entry which is to be removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum References {
    /// `KEEPREF`: the entry stays pending.
    #[default]
    Keep,
    /// `DELREF`: the entry is no longer pending in any group.
    Delete,
    /// `ACKED`: the entry is not removed.
    Respect,
}

impl References {
    pub(super) fn of(word: &[u8]) -> Option<Self> {
        match Keyword::of(word).as_slice() {
            b"keepref" => Some(Self::Keep),
            b"delref" => Some(Self::Delete),
            b"acked" => Some(Self::Respect),
            _ => None,
        }
    }
}

/// The reply for one id.
#[derive(Clone, Copy, Debug)]
enum Outcome {
    Missing = -1,
    Deleted = 1,
    StillReferenced = 2,
}

/// `XDEL key id [id ...]`
pub(crate) fn xdel(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(1);
    if call.stream(key)?.is_none() {
        encode::integer(out, 0);
        return Ok(());
    }
    let ids: Vec<StreamId> = call.args.iter().skip(2).map(strict_id).collect::<Result<_, _>>()?;
    let removed = call.edit(key, |stream: &mut StreamEdit| {
        ids.into_iter().filter(|id| delete(stream, *id)).count()
    })?;
    encode::integer(out, removed as i64);
    Ok(())
}

/// Removes an entry; returns whether the entry existed. Records the highest deleted id, by which a
/// group knows that it can't compute its lag.
fn delete(stream: &mut StreamEdit, id: StreamId) -> bool {
    let head = stream.view().entries().head();
    let existed = stream.remove(id);
    if existed {
        stream.set_head(Head { max_deleted_id: head.max_deleted_id.max(id), ..head });
    }
    existed
}

/// `XDELEX key [KEEPREF | DELREF | ACKED] IDS numids id [id ...]`
pub(crate) fn xdelex(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    delete_each(call, None, out)
}

/// `XACKDEL key group [KEEPREF | DELREF | ACKED] IDS numids id [id ...]`
pub(crate) fn xackdel(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    delete_each(call, Some(call.arg(2)), out)
}

/// Deletes entries, and replies with an [`Outcome`] for each id. With a `group`, first acknowledges
/// each id there, and skips an id that was not pending.
fn delete_each(
    call: &mut WriteCall<'_>,
    group: Option<&[u8]>,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let stream = call.stream(call.arg(1))?;
    let (references, ids) = parse(call.args, 2 + usize::from(group.is_some()))?;
    encode::array_header(out, ids.len());
    let Some(stream) = stream.filter(|it| group.is_none_or(|name| it.group(name).is_some())) else {
        ids.for_each(|_| encode::integer(out, Outcome::Missing as i64));
        return Ok(());
    };
    let ids: Vec<StreamId> = ids.map(strict_id).collect::<Result<_, _>>()?;
    if references != References::Keep {
        // Each id is looked up in each group.
        check_work(call.args.len() * stream.groups_len())?;
    }
    let has_deleted = call.edit(call.arg(1), |stream: &mut StreamEdit| {
        let len = stream.view().entries().len();
        let mut gone = Vec::new();
        for id in ids {
            let acknowledge = |name| stream.change_group(name, |_, group| group.acknowledge(id));
            // `Some(false)` means that the id was not pending in the group of an `XACKDEL`.
            let outcome = if group.and_then(acknowledge) == Some(false) {
                Outcome::Missing
            } else if references == References::Respect && stream.view().refers_to(id) {
                Outcome::StillReferenced
            } else {
                gone.push(id);
                // For `XACKDEL` the acknowledgement counts, even if the entry was gone already.
                let is_found = delete(stream, id) || group.is_some();
                if is_found { Outcome::Deleted } else { Outcome::Missing }
            };
            encode::integer(out, outcome as i64);
        }
        if references == References::Delete {
            stream.change_groups(|_, group| gone.iter().for_each(|id| _ = group.acknowledge(*id)));
        }
        stream.view().entries().len() < len
    })?;
    if has_deleted {
        call.report("xdel");
    }
    Ok(())
}

/// Parses the options from argument `first` on, which may come in any order. Returns the ids
/// unparsed.
fn parse(
    args: Args<'_>,
    first: usize,
) -> Result<(References, std::iter::Take<ArgsIter<'_>>), Failure> {
    const TOO_FEW: Failure =
        Failure::Text(b"ERR The `numids` parameter must match the number of arguments");
    let mut references = None;
    let mut ids = None;
    let mut words = args.iter();
    words.nth(first - 1);
    while let Some(word) = words.next() {
        if word.eq_ignore_ascii_case(b"ids") {
            let count = words.next().ok_or(Failure::Syntax)?;
            let count = at_least(1, count, b"ERR Number of IDs must be a positive integer")?;
            ids = Some(words.clone().take(count));
            words.nth(count - 1).ok_or(TOO_FEW)?;
        } else if references.is_none() {
            references = Some(References::of(word).ok_or(Failure::Syntax)?);
        } else {
            return Err(Failure::Syntax);
        }
    }
    Ok((references.unwrap_or_default(), ids.ok_or(Failure::Syntax)?))
}
