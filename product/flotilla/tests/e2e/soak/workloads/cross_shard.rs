//! Calls over several shards: on a large value, with keys that the data names, and in pipelines.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use flotilla_resp::Value;

use super::Workload;
use crate::soak::ledger::Ledger;
use crate::soak::session::{Outcome, Session, Setback, claim, elements, number};

/// The ranking begins with so many players, and so is too large to travel between shards.
pub(in crate::soak) const PLAYERS: i64 = 1_000;
/// The number of elements that `SORT` sorts.
const RUNNERS: i64 = 8;
/// Adds a player, and takes a fee from the counter whose name the second key holds.
const ENROLL: &str = "\
    local added = redis.call('ZADD', KEYS[1], ARGV[1], 'new' .. ARGV[1]) \
    redis.call('DECRBY', redis.call('GET', KEYS[2]), added) \
    return redis.call('HINCRBY', KEYS[3], 'ranking', 1)";

/// The orders whose data is acknowledged, and those whose data the worker has missed. No order may
/// be both, and either can be known first.
type Orders = Mutex<BTreeSet<i64>>;

pub(super) fn workloads() -> Vec<Workload> {
    let placed = Arc::new(Orders::default());
    let taken = Arc::clone(&placed);
    vec![
        Workload::new("scripts on a large value", 1, enroll),
        Workload::new("changed weights", 2, |session, _| rotate_weights(session)),
        Workload::new("sorts by patterns", 2, |session, _| sort_by_weights(session)),
        Workload::new("reads of weights", 2, |session, _| read_weights(session)),
        Workload::new("placed orders", 2, move |session, _| place_order(session, &placed)),
        Workload::new("taken orders", 1, move |session, _| take_order(session, &taken)),
    ]
}

pub(super) fn prepare(session: &mut Session) -> Outcome {
    let players: Vec<_> = (0..PLAYERS).map(|player| format!("0 player{player}")).collect();
    session.run(&format!("ZADD ranking {}", players.join(" ")))?;
    session.run("SET ranking:counter fees")?;
    let runners: Vec<_> = (0..RUNNERS).map(|runner| runner.to_string()).collect();
    session.run(&format!("SADD runners {}", runners.join(" ")))?;
    rotate_weights(session)
}

fn enroll(session: &mut Session, ledger: &Ledger) -> Outcome {
    let arguments = format!("3 ranking ranking:counter counts {}", session.step);
    ledger.count("ranking", || session.run_with("EVAL", ENROLL, &arguments))
}

/// Gives the runners the weights from 0 on, beginning with any runner.
fn rotate_weights(session: &mut Session) -> Outcome {
    let first = session.random.below(RUNNERS as u64) as i64;
    let pair = |weight| format!("weight:{} {weight}", (first + weight) % RUNNERS);
    let pairs: Vec<_> = (0..RUNNERS).map(pair).collect();
    session.run(&format!("MSET {}", pairs.join(" "))).map(drop)
}

/// `SORT` must see all weights of one rotation.
fn sort_by_weights(session: &mut Session) -> Outcome {
    let verb = session.random.pick(&["SORT", "SORT_RO"]);
    let reply = session.run(&format!("{verb} runners BY weight:* GET # GET weight:*"))?;
    let found: Vec<i64> = elements(&reply).iter().map(number).collect::<Outcome<_>>()?;
    let first = found.first().copied().unwrap_or(0);
    let expected = (0..RUNNERS).flat_map(|weight| [(first + weight) % RUNNERS, weight]);
    claim!(expected.eq(found.iter().copied()), "the runners and their weights are {found:?}");
    Ok(())
}

/// `MGET` must see all weights of one rotation too.
fn read_weights(session: &mut Session) -> Outcome {
    let keys: Vec<_> = (0..RUNNERS).map(|runner| format!("weight:{runner}")).collect();
    let reply = session.run(&format!("MGET {}", keys.join(" ")))?;
    let found: Vec<i64> = elements(&reply).iter().map(number).collect::<Outcome<_>>()?;
    let first = found.first().copied().unwrap_or(0);
    let expected = (0..RUNNERS).map(|runner| (first + runner) % RUNNERS);
    claim!(expected.eq(found.iter().copied()), "the weights are {found:?}");
    Ok(())
}

/// Writes an order's data and queues its id, in one pipeline.
fn place_order(session: &mut Session, orders: &Orders) -> Outcome {
    let order = session.step as i64;
    let (id, key) = (order.to_string(), format!("order:{order}"));
    let mut replies = session.exchange(&[vec!["SET", &key, &id], vec!["LPUSH", "orders", &id]])?;
    // The id may be queued although `SET` has failed.
    session.judge(replies.remove(0))?;
    note(orders, order)?;
    session.judge(replies.remove(0)).map(drop)
}

fn take_order(session: &mut Session, orders: &Orders) -> Outcome {
    let reply = session.run("BRPOP orders 1")?;
    let order = number(elements(&reply).get(1).ok_or(Setback::Idle)?)?;
    let data = session.run(&format!("GETDEL order:{order}"))?;
    if data == Value::Null {
        return note(orders, order).and(Err(Setback::Idle));
    }
    claim!(number(&data)? == order, "order {order} has the data {data:?}");
    Ok(())
}

fn note(orders: &Orders, order: i64) -> Outcome {
    let is_new = orders.lock().expect("no thread panics with the lock").insert(order);
    claim!(is_new, "the worker has popped order {order} without its acknowledged data");
    Ok(())
}
