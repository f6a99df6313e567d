//! A job queue of lists and one of a stream with a group. Each job is finished exactly once.

use flotilla_resp::Value;

use super::Workload;
use crate::soak::ledger::Ledger;
use crate::soak::session::{Outcome, Session, Setback, claim, elements, number, text};

/// Queues the delayed jobs.
const PROMOTE: &str = "\
    local due = redis.call('ZRANGEBYSCORE', KEYS[1], '-inf', redis.call('TIME')[1]) \
    for _, job in ipairs(due) do \
        redis.call('ZREM', KEYS[1], job) redis.call('RPUSH', KEYS[2], job) \
    end";
/// Finishes all jobs that were taken, also those of a worker that has lost its connection.
/// Returns how many of them were finished before.
const FINISH_JOBS: &str = "\
    local twice = 0 \
    for _ = 1, redis.call('LLEN', KEYS[1]) do \
        twice = twice + redis.call('SETBIT', KEYS[2], redis.call('LPOP', KEYS[1]), 1) \
    end \
    return twice";
/// Finishes a pending event. Returns 1 if it was finished before.
const FINISH_EVENT: &str = "\
    if ARGV[2] % 2 == 0 then \
        if redis.call('XACK', KEYS[1], 'workers', ARGV[1]) == 0 then return 0 end \
        redis.call('XDEL', KEYS[1], ARGV[1]) \
    elseif redis.call('XACKDEL', KEYS[1], 'workers', 'ACKED', 'IDS', 1, ARGV[1])[1] < 0 then \
        return 0 \
    end \
    return redis.call('SETBIT', KEYS[2], ARGV[2], 1)";

pub(super) fn workloads() -> Vec<Workload> {
    vec![
        Workload::new("added jobs", 1, add_job),
        Workload::new("delayed jobs", 5, |session, _| promote_jobs(session)),
        Workload::new("jobs of the first worker", 1, |session, _| take_job(session)),
        Workload::new("jobs of the second worker", 1, |session, _| take_job(session)),
        Workload::new("added events", 1, add_event),
        Workload::new("read events", 1, |session, _| read_events(session)),
        Workload::new("claimed events", 5, |session, _| claim_events(session)),
    ]
}

pub(super) fn prepare(session: &mut Session) -> Outcome {
    session.transaction(&["DEL events", "XGROUP CREATE events workers 0 MKSTREAM"]).map(drop)
}

/// Works on both queues; succeeds once they are empty.
pub(in crate::soak) fn drain(session: &mut Session) -> Outcome {
    promote_jobs(session)?;
    let queued = number(&session.run("LLEN jobs:queued")?)?;
    let moves = vec!["LMOVE jobs:queued jobs:taken LEFT RIGHT"; queued.min(500) as usize];
    session.transaction(&moves)?;
    finish_jobs(session)?;
    for step in [read_events, claim_events] {
        match step(session) {
            Ok(()) | Err(Setback::Idle) => {}
            other => return other,
        }
    }
    let left =
        session.transaction(&["EXISTS jobs:delayed jobs:queued jobs:taken", "XLEN events"])?;
    if left.iter().all(|it| *it == Value::Integer(0)) { Ok(()) } else { Err(Setback::Idle) }
}

fn add_job(session: &mut Session, ledger: &Ledger) -> Outcome {
    let list = if session.random.chance(30) { "ZADD jobs:delayed 0" } else { "RPUSH jobs:queued" };
    let commands = ["HINCRBY counts jobs 1", &format!("{list} {}", session.step)];
    ledger.count("jobs", || Ok(session.transaction(&commands)?.remove(0)))
}

fn promote_jobs(session: &mut Session) -> Outcome {
    session.run_with("EVAL", PROMOTE, "2 jobs:delayed jobs:queued").map(drop)
}

fn take_job(session: &mut Session) -> Outcome {
    match session.run("BLMOVE jobs:queued jobs:taken LEFT RIGHT 1")? {
        Value::Null => Err(Setback::Idle),
        _ => finish_jobs(session),
    }
}

fn finish_jobs(session: &mut Session) -> Outcome {
    let twice = number(&session.run_with("EVAL", FINISH_JOBS, "2 jobs:taken jobs:done")?)?;
    claim!(twice == 0, "{twice} jobs were delivered twice");
    Ok(())
}

fn add_event(session: &mut Session, ledger: &Ledger) -> Outcome {
    // The second `XADD` is a duplicate, and trimming spares the events that are not finished.
    let add = format!("XADD events IDMP adder {0} ACKED MAXLEN 0 * number {0}", session.step);
    let commands = ["HINCRBY counts events 1", &add, &add];
    ledger.count("events", || Ok(session.transaction(&commands)?.remove(0)))
}

fn read_events(session: &mut Session) -> Outcome {
    let reply =
        session.run("XREADGROUP GROUP workers reader COUNT 20 BLOCK 1000 STREAMS events >")?;
    let stream = elements(&reply).first().ok_or(Setback::Idle)?;
    // The reader releases or forgets some events, which the other consumer then claims.
    if session.random.chance(70) {
        return finish_events(session, &elements(stream)[1]);
    }
    let first = text(&elements(&elements(&elements(stream)[1])[0])[0]);
    session.run(&format!("XNACK events workers FAIL IDS 1 {first}")).map(drop)
}

fn claim_events(session: &mut Session) -> Outcome {
    if session.random.chance(50) {
        let reply = session.run(
            "XREADGROUP GROUP workers claimer COUNT 100 BLOCK 500 CLAIM 300 STREAMS events >",
        )?;
        let stream = elements(&reply).first().ok_or(Setback::Idle)?;
        return finish_events(session, &elements(stream)[1]);
    }
    let reply = session.run("XAUTOCLAIM events workers claimer 300 0")?;
    finish_events(session, &elements(&reply)[1])
}

fn finish_events(session: &mut Session, events: &Value) -> Outcome {
    for event in elements(events).iter().map(elements) {
        let (id, event) = (text(&event[0]), number(&elements(&event[1])[1])?);
        let arguments = format!("2 events events:done {id} {event}");
        let twice = number(&session.run_with("EVAL", FINISH_EVENT, &arguments)?)?;
        claim!(twice == 0, "event {event} is in the stream twice");
    }
    if elements(events).is_empty() { Err(Setback::Idle) } else { Ok(()) }
}
