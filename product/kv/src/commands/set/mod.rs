//! The commands of sets. [`crate::values::set_algebra`] computes unions, intersections and
//! differences.
//!
//! Shards call these functions through the rows in `table.rs`. Every replica runs a write from its
//! log, so a result may depend only on the arguments and on replicated state. The caller has
//! checked the arity. A function that fails has changed nothing, and the caller replaces its partly
//! written reply with the error.
//!
//! A set that exists is never empty: `WriteCall::edit` begins a missing set, and removes one that
//! the edit leaves empty. The order of a set's members is replicated state, and the seed of
//! `call.random()` is the same on all replicas. So all replicas pop the same members.

pub(super) mod table;

use crate::args::Args;
use crate::execute::number::{at_least, not_lowest};
use crate::execute::pages::MemberPage;
use crate::execute::{
    BYTES_PER_ELEMENT, Failure, Lookup, ReadCall, WriteCall, check_work, memory, record_work,
    replicated_work_max, reserve, reserve_popped, reserve_work, work_max, write_all, write_one,
};
use crate::values::set_algebra::{self, Member};
use crate::values::{Set, SetEdit, removal_work};
use flotilla_resp::encode;

/// `SADD key member [member ...]`
pub(crate) fn sadd(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let members = call.args.iter().skip(2);
    let added = call.edit(call.arg(1), |set: &mut SetEdit| {
        members.map(|member| i64::from(set.put([member]))).sum()
    })?;
    encode::integer(out, added);
    Ok(())
}

/// `SREM key member [member ...]`
pub(crate) fn srem(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let members = call.args.iter().skip(2);
    let removed = call.edit(call.arg(1), |set: &mut SetEdit| {
        members.map(|member| i64::from(set.remove(member))).sum()
    })?;
    encode::integer(out, removed);
    Ok(())
}

/// `SISMEMBER key member`
pub(crate) fn sismember(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let set = call.set(call.arg(1))?;
    encode::integer(out, i64::from(set.is_some_and(|set| set.contains(call.arg(2)))));
    Ok(())
}

/// `SMISMEMBER key member [member ...]`
pub(crate) fn smismember(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let set = call.set(call.arg(1))?;
    encode::array_header(out, call.args.len() - 2);
    for member in call.args.iter().skip(2) {
        encode::integer(out, i64::from(set.is_some_and(|set| set.contains(member))));
    }
    Ok(())
}

/// `SCARD key`
pub(crate) fn scard(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    encode::integer(out, call.set(call.arg(1))?.map_or(0, Set::len) as i64);
    Ok(())
}

/// `SMEMBERS key`
pub(crate) fn smembers(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let set = call.set(call.arg(1))?;
    encode::set_header(out, set.map_or(0, Set::len));
    write_all(set.into_iter().flat_map(|set| set.rows().elements(0)), out)
}

/// `SPOP key [count]`
pub(crate) fn spop(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(1);
    let count = match call.args.len() {
        2 => return pop_one(call, key, out),
        3 => at_least(0, call.arg(2), Failure::NOT_POSITIVE)?,
        _ => return Err(Failure::Syntax),
    };
    // Each seed that a command takes changes the later seeds of its entry. Old entries must replay
    // as they ran, so the seed is taken even if no choice follows.
    let mut random = call.random();
    let set = call.set(key)?;
    let len = set.map_or(0, Set::len);
    let count = count.min(len);
    check_work(removal_work(len, count))?;
    encode::set_header(out, count);
    // All members go, or the key is missing. No choice is needed then.
    if count == len {
        write_all(set.into_iter().flat_map(|set| set.rows().elements(0)), out)?;
        call.remove(key);
        return Ok(());
    }
    let positions = random.reserve_distinct(len, count)?;
    let chosen = set.into_iter().flat_map(|set| set.rows().pick(&positions));
    // The reply may be too long, so it precedes the removal.
    write_all(chosen.map(|[member]| member), out)?;
    call.edit(key, |set: &mut SetEdit| set.remove_each(&positions))
}

/// Pops one random member, and replies with it, or with null for a missing key.
fn pop_one(call: &mut WriteCall<'_>, key: &[u8], out: &mut Vec<u8>) -> Result<(), Failure> {
    let mut random = call.random();
    call.edit(key, |set: &mut SetEdit| {
        let len = set.view().len();
        if len == 0 {
            encode::null(out);
            return Ok(());
        }
        let position = random.below(len);
        reserve_popped(set.view().rows().at(position)[0].text_len())?;
        set.remove_at(position, |[member]| member.write_to(out));
        Ok(())
    })?
}

/// `SRANDMEMBER key [count]`: a negative count may return a member several times.
pub(crate) fn srandmember(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let count = match call.args.len() {
        2 => None,
        3 => Some(not_lowest(call.arg(2))?),
        _ => return Err(Failure::Syntax),
    };
    let set = call.set(call.arg(1))?;
    let Some(count) = count else {
        match set {
            Some(set) => write_one(set.rows().at(call.random().below(set.len()))[0], out)?,
            None => encode::null(out),
        }
        return Ok(());
    };
    let positions = call.random().positions(set.map_or(0, Set::len), count)?;
    encode::array_header(out, positions.len());
    let Some(set) = set else { return Ok(()) };
    // The positions are distinct and ascending for a positive count, and arbitrary otherwise.
    if count > 0 {
        write_all(set.rows().pick(&positions).map(|[member]| member), out)
    } else {
        write_all(set.rows().draw(&positions).into_iter().map(|[member]| member), out)
    }
}

/// `SMOVE source destination member`
pub(crate) fn smove(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let source = call.arg(1);
    let destination = call.arg(2);
    let member = call.arg(3);
    // As in Redis, the destination's type matters only if the source exists.
    let exists = match call.set(source)? {
        None => false,
        Some(set) => {
            call.set(destination)?;
            set.contains(member)
        }
    };
    if exists && source != destination {
        // The destination must not fail after the removal, or the member would be lost.
        call.check_writable(destination)?;
        call.edit(source, |set: &mut SetEdit| set.remove(member))?;
        call.edit(destination, |set: &mut SetEdit| set.put([member]))?;
    }
    encode::integer(out, i64::from(exists));
    Ok(())
}

/// An operation on several sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Intersection,
    Union,
    Difference,
}

/// The memory of a member in a set, beside its text.
const MEMBER_BYTES: usize = 16;

/// `SINTER key [key ...]`
pub(crate) fn sinter(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    reply_with_result(call, Operation::Intersection, out)
}

/// `SUNION key [key ...]`
pub(crate) fn sunion(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    reply_with_result(call, Operation::Union, out)
}

/// `SDIFF key [key ...]`
pub(crate) fn sdiff(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    reply_with_result(call, Operation::Difference, out)
}

/// `SINTERSTORE destination key [key ...]`
pub(crate) fn sinterstore(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    store(call, Operation::Intersection, out)
}

/// `SUNIONSTORE destination key [key ...]`
pub(crate) fn sunionstore(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    store(call, Operation::Union, out)
}

/// `SDIFFSTORE destination key [key ...]`
pub(crate) fn sdiffstore(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    store(call, Operation::Difference, out)
}

/// Replies with the result of an operation on all keys.
fn reply_with_result(
    call: &ReadCall<'_>,
    operation: Operation,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let sets = Sets::of(call, operation, call.args.iter().skip(1))?;
    let members = sets.members()?;
    encode::set_header(out, members.len());
    write_all(members.iter().map(|&(_, member)| member), out)
}

/// Replaces the first key with the result of an operation on the other keys, and replies with its
/// size. The destination may also be an operand, so the result is complete before the key changes.
fn store(call: &mut WriteCall<'_>, operation: Operation, out: &mut Vec<u8>) -> Result<(), Failure> {
    let sets = Sets::of(call, operation, call.args.iter().skip(2))?;
    // A union has at most all operands, and any other result at most the first one.
    let operands = if operation == Operation::Union { usize::MAX } else { 1 };
    let values = call.args.iter().skip(2).take(operands).filter_map(|key| call.entry(key));
    let bytes_max = values.map(|entry| entry.value.bytes() as usize).sum();
    let result = if let Some(changed) = sets.changed(bytes_max)? {
        changed
    } else {
        let members = sets.members()?;
        let bytes = |(_, member): &Member<'_>| member.text(&mut [0; 20]).len() + MEMBER_BYTES;
        reserve(members.iter().map(bytes).sum())?;
        SetEdit::of_members(call.state.keyspace.hasher(), members.into_iter())
    };
    encode::integer(out, result.view().len() as i64);
    call.store(call.arg(1), result);
    Ok(())
}

/// `SINTERCARD numkeys key [key ...] [LIMIT limit]`
pub(crate) fn sintercard(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let (keys, limit) = sintercard_arguments(call.args)?;
    let sets = Sets::of(call, Operation::Intersection, call.args.iter().skip(2).take(keys))?;
    let mut count = 0;
    sets.sift(|_| {
        count += 1;
        // The count is at least 1 here, so the limit 0 never ends the search.
        count != limit
    })?;
    encode::integer(out, count as i64);
    Ok(())
}

/// The error for SINTERCARD arguments that are invalid whatever the data.
pub(crate) fn sintercard_error(args: Args<'_>) -> Option<Vec<u8>> {
    sintercard_arguments(args).err().map(Failure::into_text)
}

/// The number of keys and the limit, which is 0 if there is none.
fn sintercard_arguments(args: Args<'_>) -> Result<(usize, usize), Failure> {
    let keys = at_least(1, args.get(1).unwrap_or_default(), Failure::NO_KEYS)?;
    if keys > args.len().saturating_sub(2) {
        return Err(Failure::Text(b"ERR Number of keys can't be greater than number of args"));
    }
    let mut words = args.iter().skip(2 + keys);
    let mut limit = 0;
    while let Some(word) = words.next() {
        if !word.eq_ignore_ascii_case(b"limit") {
            return Err(Failure::Syntax);
        }
        let value = words.next().ok_or(Failure::Syntax)?;
        limit = at_least(0, value, b"ERR LIMIT can't be negative")?;
    }
    Ok((keys, limit))
}

/// The operands of a set operation. The first is the set to subtract from, the smallest set of an
/// intersection, or the largest set of a union.
struct Sets<'a> {
    operation: Operation,
    sets: Vec<Set<'a>>,
}

impl<'a> Sets<'a> {
    /// Looks up the operands; each existing key must hold a set. The list is empty if the result is
    /// known to be empty.
    fn of<'k>(
        call: &'a impl Lookup,
        operation: Operation,
        keys: impl Iterator<Item = &'k [u8]>,
    ) -> Result<Self, Failure> {
        let found = keys.map(|key| call.set(key)).collect::<Result<Vec<_>, _>>()?;
        let is_empty = match operation {
            Operation::Intersection => found.iter().any(Option::is_none),
            Operation::Difference => found.first().is_none_or(Option::is_none),
            Operation::Union => false,
        };
        let mut sets: Vec<Set<'a>> =
            if is_empty { Vec::new() } else { found.into_iter().flatten().collect() };
        match operation {
            Operation::Intersection => sets.sort_by_key(|set| set.len()),
            Operation::Union => sets.sort_by_key(|set| std::cmp::Reverse(set.len())),
            // Large sets first: a member found there need not be looked up in the others.
            Operation::Difference => {
                let subtracted = sets.get_mut(1..).unwrap_or_default();
                subtracted.sort_by_key(|set| std::cmp::Reverse(set.len()));
            }
        }
        Ok(Self { operation, sets })
    }

    /// Passes the members of an intersection or a difference to `visitor`, until `visitor` returns
    /// `false`.
    fn sift(&self, visitor: impl FnMut(Member<'a>) -> bool) -> Result<(), Failure> {
        let Some((&base, others)) = self.sets.split_first() else { return Ok(()) };
        let is_in_others = self.operation == Operation::Intersection;
        // Long members are compared with those of each other set.
        reserve_work(base.tree_bytes() / BYTES_PER_ELEMENT * others.len())?;
        record_work(base.len() * others.len().max(1));
        set_algebra::sift(base, others.iter().copied(), is_in_others, work_max(), visitor)
            .map_err(|_| Failure::TooMuchWork)
    }

    /// All members of the result.
    fn members(&self) -> Result<Vec<Member<'a>>, Failure> {
        if self.operation == Operation::Union {
            let len: usize = self.sets.iter().map(|set| set.len()).sum();
            let bytes: usize = self.sets.iter().map(|set| set.tree_bytes()).sum();
            reserve_work(bytes / BYTES_PER_ELEMENT)?;
            record_work(len);
            // The sort needs a copy of the list.
            reserve(2 * len.min(work_max()) * size_of::<Member<'_>>())?;
            return set_algebra::union(&self.sets, work_max()).map_err(|_| Failure::TooMuchWork);
        }
        let mut members = Vec::new();
        let mut pushed = Ok(());
        self.sift(|member| {
            pushed = memory::push(&mut members, member);
            pushed.is_ok()
        })?;
        pushed.map(|()| members)
    }

    /// The result as a copy-on-write clone of the first set with a few changes. Returns `None` if
    /// building a new set is cheaper, and for an intersection of several sets.
    /// The clone reserves `bytes_max`.
    fn changed(&self, bytes_max: usize) -> Result<Option<SetEdit>, Failure> {
        let Some((&first, others)) = self.sets.split_first() else { return Ok(None) };
        let is_union = self.operation == Operation::Union;
        let is_derivable = is_union || self.operation == Operation::Difference || others.is_empty();
        if !is_derivable {
            return Ok(None);
        }
        let changes = others.iter().map(|set| set.len()).sum();
        record_work(changes);
        // This choice decides on the work that a script counts.
        let limit = replicated_work_max();
        if set_algebra::has_few_changes(first, others.iter().copied(), limit) {
            reserve_work(removal_work(first.len(), changes))?;
            memory::reserve_shared(bytes_max)?;
        }
        Ok(set_algebra::changed(first, others.iter().copied(), is_union, limit))
    }
}

/// `SSCAN key cursor [MATCH pattern] [COUNT count]`
pub(crate) fn sscan(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let mut words = call.args.iter();
    words.nth(1);
    let may_omit_values = false;
    let page = MemberPage::parse(words, may_omit_values, call.level())?;
    let set = call.set(call.arg(1))?;
    // `reply` gets a tree's members from the cursor on (`None` for a packed string), all members, a
    // test for `MATCH`, and a writer that returns the number of elements that it has written.
    page.reply(
        set.and_then(|set| set.starting_at(page.first_hash())),
        set.into_iter().flat_map(|set| set.rows().entries(0)).map(|(_, entry)| entry),
        |[member], pattern| pattern.matches(member.text(&mut [0; 20])),
        |[member], out| {
            member.write_to(out);
            1
        },
        out,
    )
}
