//! Runs all checks of the basic clients' histories at the end of a run.

use super::deadlines::Deadlines;
use super::linearizability::{Verdict, check};
use super::serializability::{self, Access, Sender, Transaction};
use super::{View, expiry, once};
use crate::clock::{Micros, SECOND};
use crate::counters::Counters;
use crate::fault::Fault;
use crate::history::{Call, FullCopy, History, KeyReply, KeyState, Operation, Outcome, Request};
use crate::workload::is_append_only;

/// A key may outlive its time by this much, plus the error of the clocks: a new leader first learns
/// the time from a quorum.
const EXPIRY_SLACK: Micros = 3 * SECOND;

/// Checks the history of every key, and the order of all calls on append-only keys.
pub(crate) fn check_all(
    view: View<'_>,
    history: &History,
    deadlines: &Deadlines,
    counters: &mut Counters,
) -> Result<(), String> {
    let mut slack = 2 * view.config.wall_error_ms() * 1_000 + EXPIRY_SLACK;
    if counters.fault(Fault::ClocksAhead) > 0 {
        // If clocks are set while a shard has no leader, keys live longer by that time.
        // `check_times` checks that expiry is accurate afterwards.
        slack += view.now;
    }
    for (key, operations) in history.keys() {
        match check(operations) {
            Verdict::Linearizable => {}
            Verdict::Violation(why) => {
                return Err(format!("key {key} is not linearizable: {why}"));
            }
            Verdict::Unknown => {
                let count = operations.len();
                return Err(format!("key {key}: the search gave up on its {count} operations"));
            }
        }
        let last = last_state(operations);
        let of_key = |error| format!("key {key}: {error}");
        once::check(operations, &last).map_err(of_key)?;
        counters.expiries_checked +=
            expiry::check(operations, |value| history.life_of(value), slack).map_err(of_key)?;
        counters.operations_checked += operations.len() as u64;
        counters.histories += 1;
        let expiring = |value: &Vec<u8>| history.life_of(value).is_some();
        if last.as_ref().is_some_and(expiring) {
            return Err(format!("key {key} has outlived its time"));
        }
    }
    let requests = history.requests().iter();
    let mut transactions: Vec<_> =
        requests.filter_map(|request| transaction_of(history, request, deadlines)).collect();
    if !transactions.is_empty() {
        transactions.extend(history.copies().iter().map(|copy| read_of_all_keys(history, copy)));
        counters.copies_checked += history.copies().len() as u64;
    }
    let checked = serializability::check(&transactions)?;
    counters.transactions_checked += checked.transactions;
    counters.orders_checked += checked.orders;
    Ok(())
}

/// The operations of one request as a transaction; `None` if the request was refused.
fn transaction_of<'a>(
    history: &'a History,
    request: &Request,
    deadlines: &Deadlines,
) -> Option<Transaction<'a>> {
    let ids = &request.operations;
    let first = history.operation(ids[0]);
    if first.outcome == Outcome::Refused {
        return None;
    }
    let mut accesses = Vec::new();
    for id in ids {
        let operation = history.operation(*id);
        let access = match (&operation.call, &operation.outcome) {
            (Call::Append(element), _) => Access::Append(element),
            (_, Outcome::Known(KeyReply::Value(value))) => {
                Access::Read(value.as_deref().unwrap_or_default())
            }
            _ => continue,
        };
        accesses.push((history.key(*id), access));
    }
    let is_answered = first.outcome != Outcome::Unknown;
    let ended = match history.uncertain_at(ids[0]) {
        _ if is_answered || !request.has_latest_rules => first.returned,
        Some(at) => deadlines.after(at),
        None => deadlines.of_connection(first.connection),
    };
    Some(Transaction {
        accesses,
        sent: first.invoked,
        ended,
        is_answered,
        sender: Sender::Connection(first.connection),
    })
}

fn read_of_all_keys<'a>(history: &'a History, copy: &'a FullCopy) -> Transaction<'a> {
    let keys = history.keys().map(|(key, _)| key).filter(|key| is_append_only(key));
    let read = |key| (key, Access::Read(copy.values.get(key).map_or(&[], Vec::as_slice)));
    Transaction {
        accesses: keys.map(read).collect(),
        sent: copy.began,
        ended: copy.ended,
        is_answered: true,
        sender: Sender::Copy(&copy.name),
    }
}

/// The value that the final read of a key saw.
pub(crate) fn last_state(operations: &[Operation]) -> KeyState {
    let read = operations.iter().rev().find_map(|operation| match &operation.outcome {
        Outcome::Known(KeyReply::Value(value)) if operation.call.is_read() => Some(value.clone()),
        _ => None,
    });
    read.flatten()
}
