//! The commands that rename and copy keys, move them between databases, and swap databases.
//!
//! Shards call these functions through the rows in `table.rs`. Every replica runs a write from its
//! log, so a result may depend only on the arguments and on replicated state. The caller has
//! checked the arity. A function that fails has changed nothing, and the caller replaces its partly
//! written reply with the error.
//!
//! A copy has the value and the expiry of its source. A large collection is not duplicated: both
//! keys share its tree, copy on write. Two keys may be in different slots, but this shard owns or
//! has borrowed both. `SWAPDB` runs in every shard.

use crate::execute::memory::reserve_shared;
use crate::execute::number::integer;
use crate::execute::options::Keyword;
use crate::execute::{
    BYTES_PER_ELEMENT, Failure, Lookup, WriteCall, keyed_slot, record_work, reserve,
};
use crate::keyspace::{DATABASES, Entry, KeyCopy, TableId};
use crate::values::Value;
use flotilla_resp::encode;
use flotilla_shard::slot_of;

const NO_SUCH_KEY: Failure = Failure::Text(b"ERR no such key");
const SAME_OBJECT: Failure = Failure::Text(b"ERR source and destination objects are the same");
pub(super) const NO_DATABASE: Failure = Failure::Text(b"ERR DB index is out of range");
const NO_INT: Failure =
    Failure::Text(b"ERR value is out of range, value must between -2147483648 and 2147483647");

/// `RENAME key newkey`
pub(crate) fn rename(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(1);
    let new_key = call.arg(2);
    let source = call.source(key).ok_or(NO_SUCH_KEY)?;
    if key != new_key {
        reserve(source.value.text_bytes())?;
        let copy = KeyCopy::new(new_key, source);
        // The destination must not fail after the removal, or the value would be lost.
        call.check_writable(new_key)?;
        call.remove(key);
        call.set_copy(call.args.database(), copy);
    }
    encode::ok(out);
    Ok(())
}

/// `RENAMENX key newkey`
pub(crate) fn renamenx(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(1);
    let new_key = call.arg(2);
    let source = call.source(key).ok_or(NO_SUCH_KEY)?;
    // If both names are equal, the new one is taken.
    let is_free = call.entry(new_key).is_none();
    if is_free {
        reserve(source.value.text_bytes())?;
        let copy = KeyCopy::new(new_key, source);
        call.check_writable(new_key)?;
        call.remove(key);
        call.set_copy(call.args.database(), copy);
    }
    encode::integer(out, i64::from(is_free));
    Ok(())
}

/// `COPY source destination [DB destination-db] [REPLACE]`
pub(crate) fn copy(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(1);
    let new_key = call.arg(2);
    let mut target = call.args.database();
    let mut may_replace = false;
    let mut words = call.args.iter().skip(3);
    while let Some(word) = words.next() {
        match Keyword::of(word).as_slice() {
            b"replace" => may_replace = true,
            b"db" => target = database(words.next().ok_or(Failure::Syntax)?)?,
            _ => return Err(Failure::Syntax),
        }
    }
    if target == call.args.database() && key == new_key {
        return Err(SAME_OBJECT);
    }
    let is_free = may_replace || call.entry_of(new_key, target).is_none();
    let copy = match call.source(key) {
        Some(source) if is_free => {
            let copied_bytes = source.value.text_bytes();
            reserve(copied_bytes)?;
            reserve_shared((source.value.bytes() as usize).saturating_sub(copied_bytes))?;
            Some(KeyCopy::new(new_key, source))
        }
        _ => None,
    };
    encode::integer(out, i64::from(copy.is_some()));
    if let Some(copy) = copy {
        call.set_copy(target, copy);
    }
    Ok(())
}

/// `MOVE key db`
pub(crate) fn move_key(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(1);
    let target = database(call.arg(2))?;
    if target == call.args.database() {
        return Err(SAME_OBJECT);
    }
    let is_free = call.entry_of(key, target).is_none();
    let copy = match call.source(key) {
        Some(source) if is_free => {
            reserve(source.value.text_bytes())?;
            Some(KeyCopy::new(key, source))
        }
        _ => None,
    };
    encode::integer(out, i64::from(copy.is_some()));
    if let Some(copy) = copy {
        call.remove(key);
        call.set_copy(target, copy);
    }
    Ok(())
}

/// `SWAPDB index1 index2`
pub(crate) fn swapdb(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    const FIRST: Failure = Failure::Text(b"ERR invalid first DB index");
    const SECOND: Failure = Failure::Text(b"ERR invalid second DB index");
    let number =
        |at, wrong| integer(call.arg(at)).ok().and_then(|it| i32::try_from(it).ok()).ok_or(wrong);
    let one = number(1, FIRST)?;
    let other = number(2, SECOND)?;
    let known = |number: i32| u8::try_from(number).ok().filter(|&it| it < DATABASES);
    let (one, other) = known(one).zip(known(other)).ok_or(NO_DATABASE)?;
    call.state.keyspace.swap_databases(one, other);
    encode::ok(out);
    Ok(())
}

/// Parses the number of a database. As in Redis, a number beyond 32 bits has an error of its own.
fn database(text: &[u8]) -> Result<u8, Failure> {
    let number = i32::try_from(integer(text)?).map_err(|_| NO_INT)?;
    u8::try_from(number).ok().filter(|&it| it < DATABASES).ok_or(NO_DATABASE)
}

/// The work of copying a value, in elements. A tree is shared, and costs nothing.
fn work_of_copy(value: Value<'_>) -> usize {
    value.text_bytes() / BYTES_PER_ELEMENT
}

impl WriteCall<'_> {
    /// The value that a command copies. Its length counts as work even if no copy follows.
    fn source(&self, key: &[u8]) -> Option<Entry<'_>> {
        self.entry(key).inspect(|entry| record_work(work_of_copy(entry.value)))
    }

    /// Stores a copy in any database, and replaces the value there. If the key is not writable, the
    /// command fails when its function returns.
    fn set_copy(&mut self, database: u8, copy: KeyCopy<'_>) {
        if self.check_writable(copy.key()).is_ok() {
            let at = self.table_in(copy.key(), database);
            self.state.keyspace.set_copy(at, copy);
        }
    }

    /// The table that a key is in, in any database.
    fn table_in(&self, key: &[u8], database: u8) -> TableId {
        let slot = if self.has_several_slots { slot_of(key) } else { keyed_slot(self.scope) };
        self.state.keyspace.table(slot, database)
    }

    /// The value of a key of any database.
    fn entry_of(&self, key: &[u8], database: u8) -> Option<Entry<'_>> {
        self.state.keyspace.find(self.table_in(key, database), key, self.scope.now_ms)
    }
}

#[cfg(test)]
mod tests {
    use flotilla_shard::slot_of;

    use crate::scope::{Scope, SlotSet};
    use crate::{ArgsBuf, ShardState};

    #[test]
    fn long_string_is_copied_and_renamed_like_one_that_was_set() {
        let run = |lines: &[&str]| {
            let slot = Some(slot_of(b"k"));
            let scope = Scope { slot, now_ms: 1, ttl_clock_ms: 1, owned: SlotSet::all() };
            let mut state = ShardState::new(1);
            state.set_level(flotilla_shard::FEATURE_LEVEL);
            for line in lines {
                let line = line.replace('#', &"x".repeat(70_000));
                let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
                state.write(&scope, ArgsBuf::from_slices(&words).as_args(), &mut Vec::new());
            }
            (state.keyspace.digest(), state.keyspace.bytes(), state.keyspace.expiring())
        };
        let moved = run(&["SET k # PX 9", "SET {k}a 1", "COPY k {k}copy", "RENAME k {k}a"]);
        assert_eq!(moved, run(&["SET {k}a # PX 9", "SET {k}copy # PX 9"]));
    }
}
