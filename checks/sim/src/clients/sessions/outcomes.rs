//! Records the outcome of each call: its commands, its watch, its messages, or its change.

use flotilla_kv::command::Family;
use flotilla_resp::Value;

use super::judge::Judge;
use super::{Pending, Sessions};
use crate::check::deliveries::Publishing;
use crate::check::metadata::{MetadataRecord, Permissions};
use crate::check::sequential::{Kind, Operation};
use crate::clock::{MILLI, Micros, right_ms};
use crate::cluster::Cluster;
use crate::fault::Fault;
use crate::marks::Mark;
use crate::mixed::call::{Call, Closing, Ending, Item, Source};
use crate::mixed::composer::{Role, is_publish, timeout_ms};
use crate::mixed::{ALL_KEYS, Step};

/// In a calm cluster, a blocked client is woken within this time.
const WOKEN_WITHIN: Micros = 350 * MILLI;
/// In a calm cluster, a blocked client learns within this time that it has lost its right.
const INTERRUPTED_WITHIN: Micros = 100 * MILLI;
/// A shard ends a watch after this time on its clock, which may jump ahead.
const WATCH_LIFETIME_MS: u64 = 3_600_000;

impl Sessions {
    /// Judges a call that has all its replies.
    pub(super) fn judge_replies(
        &mut self,
        cluster: &mut Cluster,
        at: usize,
        id: u64,
        pending: &Pending,
    ) -> Result<(), String> {
        let mut judge = Judge::new(cluster, self, at, pending);
        let is_done = judge.judge_call()?;
        let Judge { ran, is_uncertain, marks, .. } = judge;
        let steps: Vec<_> = ran
            .into_iter()
            .map(|(step, reply, in_script)| {
                let has_counts = in_script && step.spec.family == Family::Stream;
                let reply = reply.map(if has_counts { before_lua } else { Value::clone });
                (self.in_context(at, step, in_script), reply)
            })
            .collect();
        self.record_acts(cluster, at, pending, &steps, &marks);
        for mark in marks {
            cluster.counters.marks.reach(mark);
        }
        cluster.counters.completed += u64::from(is_done);
        let kind = self.follow_watch(cluster, at, pending, is_done)?;
        if is_uncertain {
            self.record_unknown(cluster, at, id, pending, true);
            return Ok(());
        }
        if let Call::Change(_, record, version) = pending.call {
            if is_done {
                cluster.counters.documents_changed += 1;
                self.metadata.acknowledge(record, pending.number, cluster.now);
                cluster.observe_acknowledgement(pending.sent, record.is_new_in(version));
            } else {
                self.metadata.refuse(record, pending.number);
            }
        }
        count_meetings(cluster, pending, &steps);
        self.judge_lost_right(cluster, at, pending)?;
        self.record_messages(cluster, at, id, pending, &steps)?;
        self.record(
            cluster,
            at,
            Operation { kind, ..operation(cluster, id, pending, steps) },
            pending,
        );
        Ok(())
    }

    /// Follows the connection's watch through a call. Returns how the call counts.
    fn follow_watch(
        &mut self,
        cluster: &mut Cluster,
        at: usize,
        pending: &Pending,
        is_done: bool,
    ) -> Result<Kind, String> {
        let connection = &mut self.all[at].connection;
        let last = pending.replies.last().expect("a call has a reply");
        match &pending.call {
            Call::Watch(_) if is_done => {
                if connection.watch.is_none() {
                    connection.watch_clock_ms = pending.clock_ms;
                }
                return Ok(Kind::Watch(*connection.watch.get_or_insert(pending.number)));
            }
            Call::Watch(_) => connection.is_watch_unknown = true,
            Call::Unchecked(step) if step.spec.name == "unwatch" => {
                connection.watch = None;
                connection.is_watch_unknown |= !is_done;
            }
            Call::Transaction(..) => {
                let (watch, was_unknown) = (connection.watch.take(), connection.is_watch_unknown);
                let has_run = matches!(last, Value::Null | Value::Array(_));
                // `EXEC` and `DISCARD` end every watch, unless `MULTI` has failed.
                connection.is_watch_unknown =
                    pending.replies[0].as_error().is_some() && (was_unknown || watch.is_some());
                let age_ms = cluster
                    .checkers
                    .shard_clocks
                    .bounds_ms()
                    .1
                    .saturating_sub(connection.watch_clock_ms);
                let has_jumped = cluster.counters.fault(Fault::ClocksAhead) > 0;
                let is_excused = has_jumped && age_ms >= WATCH_LIFETIME_MS;
                cluster.counters.watches_checked += u64::from(has_run && watch.is_some());
                return match (watch, last) {
                    _ if was_unknown || !has_run => Ok(Kind::Plain),
                    (Some(_), Value::Null) if is_excused => Ok(Kind::Plain),
                    (Some(watch), Value::Null) => Ok(Kind::Aborted(watch)),
                    (Some(watch), _) => Ok(Kind::Exec(watch)),
                    (None, Value::Null) => Err("EXEC has failed without a watch".to_owned()),
                    (None, _) => Ok(Kind::Plain),
                };
            }
            _ => {}
        }
        Ok(Kind::Plain)
    }

    /// In a calm cluster, a blocked client that loses its right gets an error without delay.
    fn judge_lost_right(
        &self,
        cluster: &Cluster,
        at: usize,
        pending: &Pending,
    ) -> Result<(), String> {
        let Call::Single(Item::Command(step)) = &pending.call else { return Ok(()) };
        let allows = |version| version > 0 && Permissions::of(version).allows(step);
        let is_judged = self.all[at].role == Role::Restricted
            && cluster.is_calm_at(pending.sent)
            && timeout_ms(step).is_some()
            && pending.replies == [Value::Null];
        match self.metadata.visible_until(MetadataRecord::User, allows) {
            Some(until) if is_judged && until < cluster.now.saturating_sub(INTERRUPTED_WITHIN) => {
                Err(format!(
                    "the client stays blocked without its right, which ended at {until} µs"
                ))
            }
            _ => Ok(()),
        }
    }

    fn record_messages(
        &mut self,
        cluster: &mut Cluster,
        at: usize,
        id: u64,
        pending: &Pending,
        ran: &[(Step, Option<Value>)],
    ) -> Result<(), String> {
        let (machine, is_calm) =
            (self.all[at].connection.machine, cluster.is_calm_at(pending.sent));
        for (step, reply) in ran {
            let is_calm = is_calm && cluster.config.is_short();
            self.messages.events.record(step, reply.as_ref(), pending.sent, is_calm);
        }
        for (place, step) in pending.call.steps().filter(|step| is_publish(step.spec)).enumerate() {
            let text = step.words()[2];
            if ran.iter().any(|(it, _)| is_publish(it.spec) && it.words()[2] == text) {
                let publishing = Publishing {
                    connection: id,
                    position: (pending.number, place),
                    sent: pending.sent,
                    answered: cluster.now,
                    faulty_from: (!is_calm).then_some(machine),
                };
                self.messages.deliveries.publish(text, publishing);
            } else {
                self.messages.deliveries.refuse(text)?;
            }
        }
        Ok(())
    }

    fn record(
        &mut self,
        cluster: &mut Cluster,
        at: usize,
        mut operation: Operation,
        pending: &Pending,
    ) {
        let blocked = match &pending.call {
            Call::Single(Item::Command(step)) => timeout_ms(step).map(|ms| (step, ms)),
            _ => None,
        };
        if blocked.is_some_and(|(step, _)| step.spec.name == "xreadgroup") {
            let times = (operation.sent, operation.returned);
            self.generations[pending.generation].group_reads.push(times);
        }
        operation.steps.retain(|(step, _)| step.keys != 0);
        if operation.steps.is_empty() && operation.kind == Kind::Plain {
            return;
        }
        let (role, is_calm) = (self.all[at].role, cluster.is_calm_at(pending.sent));
        let generation = &mut self.generations[pending.generation];
        if let Some((step, timeout_ms)) = blocked {
            if pending.replies == [Value::Null] && !operation.is_optional {
                cluster.counters.marks.reach(Mark::BlockedInVain);
                let awake = operation.sent + (timeout_ms * MILLI).saturating_sub(WOKEN_WITHIN);
                if is_calm || awake >= cluster.calm_from {
                    operation.sent = awake;
                }
                operation.kind = Kind::TimedOut;
            }
            // Rights count when a command takes effect, however long it was blocked.
            let allows = |version| version > 0 && Permissions::of(version).allows(step);
            let until = self.metadata.visible_until(MetadataRecord::User, allows);
            let has_data = matches!(pending.replies[..], [Value::Array(_) | Value::Bulk(_)]);
            if let Some(until) = until.filter(|_| is_calm && has_data && role == Role::Restricted) {
                operation.returned = operation.returned.min(until.saturating_add(WOKEN_WITHIN));
            }
        }
        let is_split = match &pending.call {
            Call::Single(Item::Command(step)) if pending.has_latest_rules => {
                step.spec.name == "scan"
            }
            Call::Single(Item::Command(step)) => step.is_of_keyspace() || step.is_search(),
            _ => false,
        };
        generation.operations.push((operation, is_split));
    }

    /// Records a call that may or may not take effect. Without a reply, the call gets its deadline
    /// from the end of its connection, which the node may not have seen yet.
    pub(super) fn record_unknown(
        &mut self,
        cluster: &mut Cluster,
        at: usize,
        id: u64,
        pending: &Pending,
        has_reply: bool,
    ) {
        let mut steps = Vec::new();
        for item in pending.call.items() {
            let is_read_only = matches!(item, Item::Script(script) if script.is_read_only);
            let writes = item.steps().iter().filter(|step| step.spec.is_write() && !is_read_only);
            steps.extend(writes.map(|step| (self.in_context(at, step, false), None)));
        }
        let is_dropped =
            matches!(pending.call, Call::Transaction(_, closing) if closing != Closing::Exec);
        if steps.is_empty() || is_dropped {
            return;
        }
        for (step, _) in &steps {
            self.messages.events.record(step, None, pending.sent, false);
        }
        cluster.counters.unknown += 1;
        let is_one_command = matches!(pending.call, Call::Single(Item::Command(_)));
        let may_fail_alone = |item: &Item| {
            item.reaches_limit()
                || matches!(item, Item::Script(it) if it.ending == Ending::Branch
                || (pending.call.items().len() > 1 && !matches!(it.source, Source::Text { .. })))
        };
        let is_all_or_nothing = is_one_command
            || (runs_all_steps(cluster, self.all[at].role, pending)
                && !pending.call.items().iter().any(may_fail_alone));
        if !is_all_or_nothing || steps.iter().any(|(step, _)| step.has_random_effect()) {
            let known_until = &mut self.generations[pending.generation].known_until;
            *known_until = pending.sent.saturating_sub(1).min(*known_until);
        }
        self.read_after_deadline(cluster, pending.generation, &steps);
        let has_deadline = has_reply && pending.has_latest_rules;
        let returned =
            if has_deadline { cluster.checkers.deadlines.after(cluster.now) } else { Micros::MAX };
        let operation = operation(cluster, id, pending, steps);
        let clocks_ms = (operation.clocks_ms.0, u64::MAX);
        self.record(
            cluster,
            at,
            Operation { returned, is_optional: true, clocks_ms, ..operation },
            pending,
        );
    }

    /// A command with the database and the protocol in which the command ran.
    fn in_context(&self, at: usize, step: &Step, is_in_script: bool) -> Step {
        let (connection, mut step) = (&self.all[at].connection, step.clone());
        step.args.set_database(step.selected.unwrap_or(connection.database));
        if step.spec.replies_by_protocol && (is_in_script || !connection.is_resp3) {
            step.args.set_resp2();
        }
        step
    }
}

/// Counts the rare sequences among the commands of one call that have succeeded.
fn count_meetings(cluster: &mut Cluster, pending: &Pending, ran: &[(Step, Option<Value>)]) {
    let done =
        ran.iter().filter(|(_, reply)| reply.as_ref().is_none_or(|it| it.as_error().is_none()));
    let steps: Vec<&Step> = done.map(|(step, _)| step).collect();
    let changes_key = |step: &&Step| step.spec.is_write() && step.spec.has_keys();
    let counters = &mut cluster.counters;
    if steps.iter().any(|step| step.is_search()) {
        let maps = cluster.checkers.slots.maps_between(pending.sent, cluster.now);
        counters.session_searches += 1;
        counters.searches_across_moves += u64::from(maps.count() > 1);
    }
    if let Some(at) = steps.iter().position(|step| changes_key(step) && step.has_large_value()) {
        let reads_it = |step: &&Step| !step.spec.is_write() && step.keys == steps[at].keys;
        counters.large_writes_read += u64::from(steps[at..].iter().any(reads_it));
    }
    let after_write = steps.iter().copied().skip_while(|step| !changes_key(step));
    let mut after_flush = after_write.skip_while(|step| !step.is_flush());
    counters.flushes_between_writes += u64::from(after_flush.any(|step| changes_key(&step)));
    let is_elsewhere = |step: &&Step| changes_key(step) && step.selected.is_some();
    counters.databases_changed += u64::from(steps.iter().any(is_elsewhere));
}

/// Whether a script of this call may not know the commands of a level. A script runs at the level
/// of its shard's leader, which may learn of an upgrade after the client's node.
pub(super) fn may_be_unknown(cluster: &Cluster, pending: &Pending, level: u8) -> bool {
    level > pending.level
        || (level > flotilla_shard::OLDEST_SERVED_LEVEL && cluster.config.old_percent > 0)
}

/// Whether nothing can refuse single commands of a call.
pub(super) fn runs_all_steps(cluster: &Cluster, role: Role, pending: &Pending) -> bool {
    let exists =
        |step: &Step| !may_be_unknown(cluster, pending, step.spec.level_of(step.args.as_args()));
    role == Role::Default
        && !cluster.may_lack_disk()
        && !cluster.has_lacked_memory()
        && pending.call.steps().all(exists)
}

fn operation(
    cluster: &Cluster,
    connection: u64,
    pending: &Pending,
    steps: Vec<(Step, Option<Value>)>,
) -> Operation {
    // A node that computes a command itself takes the time from the wall clocks (P16).
    let error_ms = cluster.time_error_ms();
    let highest_ms = cluster.checkers.shard_clocks.bounds_ms().1.max(right_ms(cluster.now));
    Operation {
        kind: Kind::Plain,
        steps,
        view: ALL_KEYS,
        sent: pending.sent,
        returned: cluster.now,
        is_optional: false,
        has_latest_rules: pending.has_latest_rules,
        clocks_ms: (pending.clock_ms.saturating_sub(error_ms), highest_ms.saturating_add(error_ms)),
        connection,
        call: pending.number,
    }
}

/// Undoes the overflow of the highest delivery count on its way through a Lua number.
fn before_lua(reply: &Value) -> Value {
    match reply {
        Value::Integer(i64::MIN) => Value::Integer(i64::MAX),
        Value::Array(parts) => Value::Array(parts.iter().map(before_lua).collect()),
        other => other.clone(),
    }
}
