//! Refuses a command group that may change a [partner](crate::command::NEEDS_PARTNERS) which this
//! shard can't vouch for (P42).
//!
//! A group must not fail halfway, so the shard decides before the first command, by the state
//! before the group. The session records the refusal: a resent group must not run after its origin
//! has started the commands again.

use flotilla_shard::slot_of;

use super::answers::AnswerSink;
use super::batch::Execution;
use super::groups::Group;
use crate::command::{NEEDS_PARTNERS, Spec, entry_of};
use crate::entry::ChunkCommand;
use crate::transactions::LockSet;

impl Execution<'_> {
    /// Refuses a group that needs a partner outside this shard, or outside the group's `locks`.
    /// These are `None` if no key is locked. Returns whether the group was refused.
    #[inline]
    pub(super) fn refuses_partners(
        &mut self,
        group: &Group<'_>,
        locks: Option<&LockSet>,
        sink: &mut AnswerSink<'_>,
    ) -> bool {
        let is_refused = group.iter().any(may_write_partners) && !self.has_partners(group, locks);
        if is_refused {
            for command in group {
                let refusal = |out: &mut Vec<u8>| out.extend_from_slice(NEEDS_PARTNERS);
                let outcome =
                    self.reply_without_executing(command, refusal, &mut sink.answers.bytes);
                sink.report(command.seq, outcome);
            }
        }
        is_refused
    }

    /// Whether the group may change all partners that it needs.
    fn has_partners(&self, group: &Group<'_>, locks: Option<&LockSet>) -> bool {
        let keyspace = &self.state.keyspace;
        let is_at_hand = |key: &[u8]| {
            let slot = slot_of(key);
            let is_locked =
                |locks: &LockSet| locks.whole || locks.has(keyspace.locked_key(slot.0, key));
            self.ownership.owned.has_key(slot, key) && locks.is_none_or(is_locked)
        };
        let mut may_have_new_partners = false;
        for ChunkCommand { args, .. } in group {
            let Some(spec) = entry_of(*args) else { continue };
            if spec.may_write_partners() {
                let partners = spec.needed_partners(keyspace, *args, self.clock_ms);
                if may_have_new_partners || !partners.into_iter().all(is_at_hand) {
                    return false;
                }
            }
            may_have_new_partners |= spec.may_place_partners();
        }
        true
    }
}

/// Whether a command may change keys that it does not name.
#[inline]
pub(super) fn may_write_partners(command: &ChunkCommand<'_>) -> bool {
    entry_of(command.args).is_some_and(Spec::may_write_partners)
}

#[cfg(test)]
mod tests {
    use flotilla_shard::{Slot, slot_of};

    use super::*;
    use crate::{Answers, ArgsBuf, ChunkHead, ChunkWriter, EntryWriter, Machine, Origin};
    use crate::{TABLE_VERSION, WHOLE_SHARD};

    /// A shard of the slots of `{a}`, with a rule from `{a}` into `{a}sum`.
    fn machine() -> Machine {
        let Slot(slot) = slot_of(b"a");
        let mut machine = Machine::new(1, &[(Slot(slot), Slot(slot))]);
        let rule = "TS.CREATERULE {a} {a}sum AGGREGATION sum 10";
        run(&mut machine, &["TS.CREATE {a}", "TS.CREATE {a}sum", rule, "TS.ADD {a} 1 5"]);
        machine
    }

    /// Gives `{a}` a second rule, whose destination lies in another shard.
    fn add_foreign_rule(machine: &mut Machine) {
        let keyspace = &mut machine.state.keyspace;
        let at = slot_of(b"a").into();
        let buckets = flotilla_series::Buckets { duration_ms: 10, alignment: 0 };
        let rule = flotilla_series::Rule::new(b"b", flotilla_series::Aggregator::Sum, buckets);
        let edited = keyspace.edit_module(at, b"{a}", 1, &mut |value| {
            let series: &mut flotilla_series::Series = value.downcast_mut().expect("a series");
            series.rules.push(rule.clone());
            let sample = flotilla_series::Sample::new(2, 1.0);
            series.add(sample, None, &mut Vec::new()).expect("the sample is new");
        });
        edited.expect("the key has a series");
    }

    /// Applies commands as one group, and returns their replies.
    fn run(machine: &mut Machine, lines: &[&str]) -> Vec<String> {
        let index = machine.applied_index() + 1;
        let origin = Origin { node: 1, incarnation: 1, nonce: 1, lane: 0 };
        let unsettled = (index == 1).then(Vec::new);
        let head = ChunkHead { origin, epoch: 1, acked: 0, floor: 0, unsettled };
        let mut chunk = ChunkWriter::begin(&head);
        for (number, line) in lines.iter().enumerate() {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            let slot = words.get(1).map_or(WHOLE_SHARD, |key| slot_of(key).0);
            let args = ArgsBuf::from_slices(&words);
            chunk.push(
                10 * index + number as u64,
                slot,
                0,
                number + 1 < lines.len(),
                args.as_args(),
            );
        }
        let mut entry = EntryWriter::new(TABLE_VERSION, 1, None);
        entry.push_chunk(&chunk.finish());
        let mut answers = Answers::default();
        machine.apply(index, &entry.finish(), &mut answers).expect("no checkpoint is named");
        answers.iter().map(|it| String::from_utf8_lossy(answers.reply(it)).into_owned()).collect()
    }

    fn refusals(count: usize) -> Vec<String> {
        vec![String::from_utf8_lossy(NEEDS_PARTNERS).into_owned(); count]
    }

    #[test]
    fn group_changes_the_partners_of_its_own_shard() {
        let replies = run(&mut machine(), &["TS.ADD {a} 10 1", "TS.GET {a}sum"]);
        assert_eq!(replies, [":10\r\n", "*2\r\n:0\r\n,5\r\n"]);
    }

    #[test]
    fn only_a_write_that_needs_a_foreign_partner_is_refused_with_its_whole_group() {
        let mut machine = machine();
        add_foreign_rule(&mut machine);
        assert_eq!(run(&mut machine, &["TS.ADD {a} 3 1", "TS.ADD {a} 4 1"]), [":3\r\n", ":4\r\n"]);
        let before = machine.state.keyspace.digest();
        assert_eq!(run(&mut machine, &["TS.ADD {a} 10 1"]), refusals(1));
        assert_eq!(run(&mut machine, &["SET {a}x 1", "TS.ADD {a} 10 1"]), refusals(2));
        // The copy would bring partners that the shard has not seen before the group.
        assert_eq!(run(&mut machine, &["COPY {a} {a}x", "TS.ADD {a}x 10 1"]), refusals(2));
        assert_eq!(machine.state.keyspace.digest(), before);
    }
}
