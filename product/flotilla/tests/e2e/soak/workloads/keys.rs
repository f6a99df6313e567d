//! The other types, expiry, channels, and commands on a whole database.

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use flotilla_resp::Value;

use super::Workload;
use crate::soak::ledger::Ledger;
use crate::soak::session::{
    Outcome, REPLY_TIMEOUT, Session, Setback, claim, elements, number, text,
};

/// So many members move between two sets.
pub(in crate::soak) const TOKENS: i64 = 20;
/// A lease lasts so long.
const LEASE: Duration = Duration::from_millis(500);
/// So many keys are written to the side database before each flush.
const SIDE_KEYS: usize = 30;

pub(super) fn workloads() -> Vec<Workload> {
    vec![
        Workload::new("other types", 1, other_types),
        Workload::new("expired keys and fields", 2, expire()),
        Workload::new("messages", 3, |session, _| {
            let received = publish(session, Duration::from_millis(500))?;
            if received == [1, 2, 3] { Ok(()) } else { Err(Setback::Idle) }
        }),
        Workload::new("scans and flushes", 5, scan_and_flush()),
    ]
}

pub(super) fn light() -> Vec<Workload> {
    vec![
        Workload::new("other types", 10, other_types),
        Workload::new("expired keys and fields", 10, expire()),
    ]
}

pub(super) fn prepare(session: &mut Session) -> Outcome {
    for token in 0..TOKENS {
        session.run(&format!("SADD tokens:left {token}"))?;
    }
    session.transaction(&["GEOADD places 13 52 here", "PFADD visitors one"]).map(drop)
}

fn other_types(session: &mut Session, ledger: &Ledger) -> Outcome {
    let token = session.random.below(TOKENS as u64);
    let commands = [
        "HINCRBY counts types 1",
        "APPEND trail .",
        &format!("GEOADD places 13 {token} {token}"),
        "PFADD visitors one",
        "DELIFEQ trail never",
    ];
    ledger.count("types", || Ok(session.transaction(&commands)?.remove(0)))?;
    let sets = session.random.pick(&["tokens:left tokens:right", "tokens:right tokens:left"]);
    session.run(&format!("SMOVE {sets} {token}"))?;
    let all = number(&session.run(&format!("SUNIONSTORE tokens:all {sets}"))?)?;
    claim!(all == TOKENS, "the two sets have {all} tokens, not {TOKENS}");
    Ok(())
}

/// Takes a lease as a key and as a field of an account, and looks for one that has ended.
fn expire() -> impl FnMut(&mut Session, &Ledger) -> Outcome {
    let mut leases = VecDeque::new();
    move |session, _| {
        let (lease, lease_ms) = (format!("lease:{}", session.step), LEASE.as_millis());
        session.transaction(&[
            &format!("SET {lease} taken PX {lease_ms}"),
            &format!("HSET account:hash {lease} taken"),
            &format!("HPEXPIRE account:hash {lease_ms} FIELDS 1 {lease}"),
            &format!("HSETEX leases FNX PX {lease_ms} FIELDS 2 {lease} taken {lease}:x taken"),
            &format!("HGETEX leases PX {lease_ms} FIELDS 1 {lease}"),
            &format!("HGETDEL leases FIELDS 1 {lease}:x"),
            &format!("INCREX uses:{lease} UBOUND 1 PX {lease_ms} ENX"),
        ])?;
        leases.push_back((lease, Instant::now()));
        while let Some((lease, _)) = leases.pop_front_if(|(_, taken)| taken.elapsed() > 2 * LEASE) {
            for read in ["GET ", "GET uses:", "HGET account:hash ", "HGET leases "] {
                let found = session.run(&format!("{read}{lease}"))?;
                claim!(found == Value::Null, "{read}{lease} finds the lease after its end");
            }
        }
        Ok(())
    }
}

/// A cluster that is well loses no message.
pub(in crate::soak) fn deliver_all(session: &mut Session) -> Outcome {
    session.close();
    let received = publish(session, REPLY_TIMEOUT)?;
    claim!(received == [1, 2, 3], "of 1, 2, 3 by way of {}, {received:?} arrive", session.address);
    Ok(())
}

/// Subscribes on one node, publishes 1, 2 and 3 on another, and returns those that arrive in time.
/// Faults may lose messages, but the others arrive once and in order.
fn publish(session: &mut Session, patience: Duration) -> Outcome<Vec<i64>> {
    let (mut subscriber, channel) = (session.another(), format!("news:{}", session.random.word()));
    // Messages without a subscriber make the publisher's node filter (P18).
    for _ in 0..session.random.below(6) {
        session.run("PUBLISH news:unwanted 0")?;
    }
    subscriber.run(&format!("SUBSCRIBE {channel}"))?;
    session.run(&format!("PUBLISH {channel} 1"))?;
    session.transaction(&["GET account:string", &format!("PUBLISH {channel} 2")])?;
    session.run(&format!("PUBLISH {channel} 3"))?;
    let (mut received, until) = (Vec::new(), Instant::now() + patience);
    while received.len() < 3 && Instant::now() < until {
        std::thread::sleep(Duration::from_millis(20));
        // The reply to PING follows all messages that have arrived.
        let mut next = subscriber.run("PING")?;
        while let [_, _, message] = elements(&next) {
            received.push(number(message)?);
            next = subscriber.receive()?;
        }
    }
    claim!(received.is_sorted_by(|one, next| one < next), "1, 2, 3 arrive as {received:?}");
    Ok(received)
}

/// Fills database 1, finds its keys with `SCAN`, and flushes it.
fn scan_and_flush() -> impl FnMut(&mut Session, &Ledger) -> Outcome {
    // A flush with an unknown outcome may take effect during a later step.
    let mut flushed_until = Instant::now();
    move |session, _| {
        let prefix = format!("side:{}:", session.step);
        let keys: Vec<String> = (0..SIDE_KEYS).map(|key| format!("{prefix}{key}")).collect();
        let is_undisturbed = Instant::now() >= flushed_until;
        session.run("SELECT 1")?;
        session.run(&format!("MSET {} value", keys.join(" value ")))?;
        let found = scan(session, &prefix)?;
        claim!(found == SIDE_KEYS || !is_undisturbed, "SCAN finds {found} of {SIDE_KEYS} keys");
        let flushed = session.run("FLUSHDB");
        if matches!(flushed, Err(Setback::Unknown(_))) {
            flushed_until = Instant::now() + REPLY_TIMEOUT;
        }
        flushed?;
        let left = number(&session.run(&format!("EXISTS {}", keys.join(" ")))?)?;
        claim!(left == 0, "{left} keys have outlived FLUSHDB");
        Ok(())
    }
}

/// Counts the keys with a prefix, page by page.
fn scan(session: &mut Session, prefix: &str) -> Outcome<usize> {
    let (mut found, mut cursor) = (BTreeSet::new(), "0".to_owned());
    loop {
        let page = session.run(&format!("SCAN {cursor} MATCH {prefix}* COUNT 10"))?;
        found.extend(elements(&elements(&page)[1]).iter().map(|key| text(key).to_owned()));
        text(&elements(&page)[0]).clone_into(&mut cursor);
        if cursor == "0" {
            return Ok(found.len());
        }
    }
}
