//! Copies of data: a database that is a cache, a cache in a client, and replicas that read by their
//! leases. Also a client that asks the sentinels.

use std::time::{Duration, Instant};

use flotilla_resp::Value;

use super::Workload;
use crate::soak::ledger::Ledger;
use crate::soak::session::{
    Outcome, REPLY_TIMEOUT, Session, Setback, claim, elements, number, text,
};

/// The budget of database 2, and the size of its values, bytes.
const BUDGET: i64 = 40_000;
const VALUE_BYTES: usize = 1_000;
/// The keys of one write to the cache.
const KEYS_PER_STEP: u64 = 8;

pub(super) fn workloads() -> Vec<Workload> {
    vec![
        Workload::new("evictions", 2, overflow),
        Workload::new("invalidations", 2, invalidate),
        Workload::new("reads after another node's write", 1, read_elsewhere),
        Workload::new("writes by way of Sentinel", 3, ask_sentinel),
    ]
}

pub(super) fn prepare(session: &mut Session) -> Outcome {
    session.run(&format!("FLOTILLA CACHE DATABASE 2 {BUDGET}")).map(drop)
}

/// Succeeds once the cache is within its budget. A restored backup has that budget, too.
pub(in crate::soak) fn fits_budget(session: &mut Session) -> Outcome {
    let info = session.run("INFO memory")?;
    claim!(text(&info).contains(&format!("cache_db2:budget={BUDGET},")), "the budget is lost");
    session.run("SELECT 2")?;
    let keys = number(&session.run("DBSIZE")?)?;
    session.run("SELECT 0")?;
    if keys * VALUE_BYTES as i64 <= BUDGET { Ok(()) } else { Err(Setback::Idle) }
}

/// Writes new keys to the full cache, and copies a durable key there. Only the copy may go.
fn overflow(session: &mut Session, _: &Ledger) -> Outcome {
    let (step, value) = (session.step, format!("{:0VALUE_BYTES$}", session.step));
    let keys: Vec<String> = (0..KEYS_PER_STEP).map(|key| format!("page:{step}:{key}")).collect();
    session.run("COPY counts counts DB 2 REPLACE")?;
    session.run("SELECT 2")?;
    session.run(&format!("MSET {} {value}", keys.join(&format!(" {value} "))))?;
    for found in elements(&session.run(&format!("MGET {}", keys.join(" ")))?) {
        claim!(*found == Value::Null || text(found) == value, "the cache has {found:?}");
    }
    fits_budget(session)
}

/// Succeeds if some node answers a read by its lease.
pub(in crate::soak) fn reads_by_lease(session: &mut Session) -> Outcome {
    session.close();
    let mut leased_reads = || {
        session.run("HGET counts read")?;
        let info = session.run("INFO stats")?;
        Ok(text(&info).lines().find(|it| it.starts_with("leased_reads:")).map(str::to_owned))
    };
    if leased_reads()? == leased_reads()? { Err(Setback::Idle) } else { Ok(()) }
}

/// Changes the shared counts on one node, and reads them at once on another.
fn read_elsewhere(session: &mut Session, ledger: &Ledger) -> Outcome {
    let mut reader = session.another();
    reader.connect()?;
    ledger.count("read", || session.run("HINCRBY counts read 1"))?;
    // A lease holder reads beside a read-only script, and must still see the write before it.
    if let Some(verb) = *session.random.pick(&[Some("EVAL"), Some("EVAL_RO"), None, None]) {
        session.run_with(verb, "return redis.call('HLEN', KEYS[1])", "1 counts")?;
    }
    let (written, read) =
        (ledger.counts()["read"].least, number(&reader.run("HGET counts read")?)?);
    claim!(read >= written, "{} reads {read} after a write of {written}", reader.address);
    Ok(())
}

/// Caches the shared counts on one node, changes them on another, and awaits the invalidation.
fn invalidate(session: &mut Session, ledger: &Ledger) -> Outcome {
    let mut reader = session.another();
    let key = *session.random.pick(&["counts", "cached"]);
    let mode = *session.random.pick(&["", " OPTOUT NOLOOP", " BCAST PREFIX c"]);
    reader.run("HELLO 3")?;
    reader.run(&format!("CLIENT TRACKING ON{mode}"))?;
    invalidates(&mut reader, &format!("HGET {key} cached"), key)?;
    let writes = ["HINCRBY counts cached 1", "HINCRBY cached cached 1"];
    ledger.count("cached", || Ok(session.transaction(&writes)?.remove(0)))?;
    let until = Instant::now() + REPLY_TIMEOUT;
    while !invalidates(&mut reader, "PING", key)? {
        claim!(Instant::now() < until, "{key} stays stale on {}{mode}", reader.address);
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

/// Runs a command. Returns whether an invalidation of the key precedes the reply.
fn invalidates(reader: &mut Session, command: &str, key: &str) -> Outcome<bool> {
    let (mut next, mut is_named) = (reader.run(command)?, false);
    while let Value::Push(message) = &next {
        is_named |=
            message[1] == Value::Null || elements(&message[1]).iter().any(|it| text(it) == key);
        next = reader.receive()?;
    }
    reader.judge(next).map(|_| is_named)
}

/// Writes on the node that some sentinel names.
fn ask_sentinel(session: &mut Session, ledger: &Ledger) -> Outcome {
    let refusal = session.anonymous().with_sentinels().exchange(&[vec!["SENTINEL", "MASTERS"]])?;
    claim!(refusal[0].as_error().is_some(), "a sentinel tells a stranger {refusal:?}");
    let master = master(session)?;
    let mut client = session.another().with_node(master);
    ledger.count("sentinel", || client.run("HINCRBY counts sentinel 1"))
}

/// In a cluster that is well, any two sentinels name the same node, and that node serves.
pub(in crate::soak) fn sentinels_agree(session: &mut Session) -> Outcome {
    let (one, other) = (master(session)?, master(session)?);
    claim!(one == other, "the sentinels name {one} and {other}");
    session.another().with_node(one).run("GET fees").map(drop)
}

fn master(session: &mut Session) -> Outcome<String> {
    let reply =
        session.another().with_sentinels().run("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")?;
    let [host, port] = elements(&reply) else { return Err(Setback::Idle) };
    Ok(format!("{}:{}", text(host), text(port)))
}
