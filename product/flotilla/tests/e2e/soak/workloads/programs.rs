//! Small programs that are right on one Redis, whatever errors and closed connections they meet.
//! A test runs them on `redis-server` to show that.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use flotilla_resp::Value;

use super::Workload;
use crate::soak::session::{Outcome, Session, Setback, claim, elements, number, text};

/// Each client of a step does its work so many times.
const ROUNDS: i64 = 10;
/// So many files exist at all times, in a database of their own.
const FILES: u64 = 8;
const SELECT_FILES: &str = "SELECT 3";
/// Money moves between so many hashes.
const PURSES: u64 = 8;
/// So many clients place orders, so that a node that hangs is likely to have one.
const SHOPS: usize = 3;
/// A shop gives a command up after this time, and tries it so many times.
const SHOP_TIMEOUT: Duration = Duration::from_millis(300);
const ATTEMPTS_MAX: usize = 10;
/// A write that was given up takes effect within a second or never. The rest is for a busy machine.
const GIVEN_UP_LAPSES_AFTER: Duration = Duration::from_millis(1_500);
/// A shop looks at a paid order after this time, when a node that has hung is back.
const REVIEW_AFTER: Duration = Duration::from_secs(15);
/// Raises a price, and announces the new one.
const RAISE: &str = "\
    local price = redis.call('INCR', KEYS[1]) \
    redis.call('PUBLISH', KEYS[1], price) \
    return price";

pub(super) fn workloads() -> Vec<Workload> {
    let mut all = vec![
        Workload::new("deposits under a lock", 10, |session, _| deposit_together(session)),
        Workload::new("flags behind their data", 10, |session, _| read_behind_flag(session)),
        Workload::new("listings beside renames", 10, |session, _| list_beside_renames(session)),
        Workload::new("caches that follow messages", 10, |session, _| follow_prices(session)),
    ];
    for number in 0..SHOPS {
        let mut shop = Shop { number, paid: VecDeque::new() };
        all.push(Workload::new("repeated writes", 2, move |session, _| shop.step(session)));
    }
    all
}

/// The one program that needs Redis 8, for its search.
pub(super) fn sums() -> Workload {
    Workload::new("sums beside transfers", 10, |session, _| sum_beside_transfers(session))
}

pub(super) fn prepare(session: &mut Session) -> Outcome {
    let files: Vec<_> = (0..FILES).map(|file| format!("program:draft:{file} text")).collect();
    session.run(SELECT_FILES)?;
    session.run(&format!("MSET {}", files.join(" ")))?;
    session.run("SELECT 0").map(drop)
}

/// Two clerks read a balance and write it back under a lock. No deposit may overwrite another.
fn deposit_together(session: &mut Session) -> Outcome {
    let balance = format!("program:balance:{}", session.step);
    let lock = format!("program:lock:{}", session.step);
    // A clerk that has failed may hold the lock for ever.
    let has_failed = AtomicBool::new(false);
    let clerk = |session: &mut Session| {
        let mut balances = Vec::new();
        let mut outcome = Ok(());
        while balances.len() < ROUNDS as usize && !has_failed.load(Ordering::Relaxed) {
            outcome = deposit(session, &balance, &lock, &mut balances);
            has_failed.fetch_or(outcome.is_err(), Ordering::Relaxed);
        }
        (balances, outcome)
    };
    let ((own, own_outcome), (others, other_outcome)) = together(session, clerk, clerk);
    let distinct: BTreeSet<_> = own.iter().chain(&others).collect();
    let is_whole = distinct.len() == own.len() + others.len();
    claim!(is_whole, "a deposit is lost: the clerks have written {own:?} and {others:?}");
    worst(own_outcome, other_outcome)?;
    let total = number(&session.run(&format!("GETDEL {balance}"))?)?;
    claim!(total == 2 * ROUNDS, "the balance is {total} after {} deposits", 2 * ROUNDS);
    Ok(())
}

/// Makes one deposit if the lock is free, and notes the new balance once that is acknowledged.
fn deposit(session: &mut Session, balance: &str, lock: &str, balances: &mut Vec<i64>) -> Outcome {
    if session.run(&format!("SET {lock} taken NX"))? == Value::Null {
        return Ok(());
    }
    let raised = number(&session.run(&format!("GET {balance}"))?)? + 1;
    let digits = raised.to_string();
    let mut replies = session.exchange(&[vec!["SET", balance, &digits], vec!["DEL", lock]])?;
    session.judge(replies.remove(0))?;
    balances.push(raised);
    session.judge(replies.remove(0)).map(drop)
}

/// A writer pipelines data and then a flag, and a reader pipelines the flag and then the data.
fn read_behind_flag(session: &mut Session) -> Outcome {
    let data = format!("program:data:{}", session.step);
    let flag = format!("program:flag:{}", session.step);
    let write = |session: &mut Session, round: i64| {
        session
            .pipeline(&[&format!("SET {data} {round}"), &format!("SET {flag} {round}")])
            .map(drop)
    };
    let read = |session: &mut Session| {
        let replies = session.pipeline(&[&format!("GET {flag}"), &format!("GET {data}")])?;
        let (announced, found) = (number(&replies[0])?, number(&replies[1])?);
        claim!(found >= announced, "the flag announces {announced}, but the data is {found}");
        Ok(())
    };
    let (written, read) = read_beside(session, write, read);
    // After an error, the flag may be there without its data.
    written?;
    read?;
    session.run(&format!("DEL {data} {flag}")).map(drop)
}

/// `KEYS` and `DBSIZE` find each file once, while a client renames the files.
fn list_beside_renames(session: &mut Session) -> Outcome {
    let rename = |session: &mut Session, _| {
        let file = session.random.below(FILES);
        let names = [format!("program:draft:{file}"), format!("program:final:{file}")];
        session.run(SELECT_FILES)?;
        for (from, to) in [(&names[0], &names[1]), (&names[1], &names[0])] {
            let reply = session.exchange(&[vec!["RENAME", from, to]])?.remove(0);
            // An earlier step may have ended between the two names.
            if reply.as_error() != Some("ERR no such key") {
                session.judge(reply)?;
            }
        }
        Ok(())
    };
    let list = |session: &mut Session| {
        session.run(SELECT_FILES)?;
        let listing = session.run("KEYS *")?;
        let names: Vec<&str> = elements(&listing).iter().map(text).collect();
        let files: BTreeSet<_> = names.iter().map(|name| name.rsplit(':').next()).collect();
        let is_whole = names.len() as u64 == FILES && files.len() == names.len();
        claim!(is_whole, "KEYS lists {names:?}, not the {FILES} files");
        let count = number(&session.run("DBSIZE")?)?;
        claim!(count as u64 == FILES, "DBSIZE counts {count} of {FILES} files");
        Ok(())
    };
    let (renamed, listed) = read_beside(session, rename, list);
    worst(renamed, listed)
}

/// An aggregation finds the same sum, while a client moves money in transactions.
fn sum_beside_transfers(session: &mut Session) -> Outcome {
    let transfer = |session: &mut Session, amount: i64| {
        let [from, to] = [(); 2].map(|()| session.random.below(PURSES));
        let debit = format!("HINCRBY program:purse:{from} coins -{amount}");
        let credit = format!("HINCRBY program:purse:{to} coins {amount}");
        session.transaction(&[&debit, &credit]).map(drop)
    };
    let add = |session: &mut Session| {
        let reply = session.run("FT.AGGREGATE purses * GROUPBY 0 REDUCE SUM 1 @coins")?;
        let sum = elements(&reply).get(1).and_then(|row| elements(row).get(1));
        claim!(sum.is_none_or(|sum| text(sum) == "0"), "the purses have {reply:?} in all");
        Ok(())
    };
    let (transferred, added) = read_beside(session, transfer, add);
    worst(transferred, added)
}

/// Two clients raise a price. While its connection lasts, a cache hears each price once, in order.
fn follow_prices(session: &mut Session) -> Outcome {
    let price = format!("program:price:{}", session.step);
    let mut cache = session.another();
    cache.run(&format!("SUBSCRIBE {price}"))?;
    let raise = |session: &mut Session| {
        let keys = format!("1 {price}");
        (0..ROUNDS).try_for_each(|_| session.run_with("EVAL", RAISE, &keys).map(drop))
    };
    let (own_outcome, other_outcome) = together(session, raise, raise);
    let mut heard = Vec::new();
    // The reply to `PING` follows the messages of all acknowledged calls.
    let mut next = cache.run("PING")?;
    while let [_, _, message] = elements(&next) {
        heard.push(number(message)?);
        next = cache.receive()?;
    }
    claim!(heard.iter().copied().eq(1..=heard.len() as i64), "the cache hears {heard:?}");
    worst(own_outcome, other_outcome)?;
    let stored = number(&session.run(&format!("GETDEL {price}"))?)?;
    claim!(heard.last() == Some(&stored), "the price is {stored}, but the cache hears {heard:?}");
    Ok(())
}

/// A client with a short timeout, which repeats its writes at other nodes.
struct Shop {
    number: usize,
    /// The keys of the paid orders, oldest first, with the times of their payments.
    paid: VecDeque<(String, Instant)>,
}

impl Shop {
    /// Places an order and pays it. An order that was paid earlier must not be pending again.
    fn step(&mut self, session: &mut Session) -> Outcome {
        session.timeout = SHOP_TIMEOUT;
        let order = format!("program:order:{}:{}", self.number, session.step);
        write_surely(session, &format!("SET {order} pending"))?;
        write_surely(session, &format!("SET {order} paid"))?;
        self.paid.push_back((order, Instant::now()));
        while let Some((order, _)) = self.paid.pop_front_if(|(_, at)| at.elapsed() > REVIEW_AFTER) {
            let state = session.run(&format!("GETDEL {order}"))?;
            claim!(text(&state) == "paid", "{order} was paid, and is now '{}'", text(&state));
        }
        Ok(())
    }
}

/// Repeats a write until a node acknowledges it. Then waits until no other attempt can take effect.
fn write_surely(session: &mut Session, command: &str) -> Outcome {
    let mut lapses_at = Instant::now();
    for _ in 0..ATTEMPTS_MAX {
        match session.run(command) {
            Ok(_) => {
                thread::sleep(lapses_at.saturating_duration_since(Instant::now()));
                return Ok(());
            }
            Err(Setback::Unknown(_)) => lapses_at = Instant::now() + GIVEN_UP_LAPSES_AFTER,
            Err(Setback::NotApplied(_)) => {}
            Err(other) => return Err(other),
        }
    }
    Err(Setback::Idle)
}

/// Runs two clients at once: the first on this session, the second on a new one.
fn together<A, B: Send>(
    session: &mut Session,
    first: impl FnOnce(&mut Session) -> A,
    second: impl FnOnce(&mut Session) -> B + Send,
) -> (A, B) {
    let mut other = session.another();
    thread::scope(|scope| {
        let second = scope.spawn(move || second(&mut other));
        (first(session), second.join().expect("the client does not panic"))
    })
}

/// Runs the rounds of a writer, and repeats a reader meanwhile. Returns the outcomes of both.
fn read_beside(
    session: &mut Session,
    write: impl Fn(&mut Session, i64) -> Outcome + Sync,
    read: impl Fn(&mut Session) -> Outcome,
) -> (Outcome, Outcome) {
    let is_written = AtomicBool::new(false);
    let writer = |session: &mut Session| {
        let outcome = (1..=ROUNDS).try_for_each(|round| write(session, round));
        is_written.store(true, Ordering::Relaxed);
        outcome
    };
    let reader = |session: &mut Session| {
        while !is_written.load(Ordering::Relaxed) {
            read(session)?;
        }
        Ok(())
    };
    let (read, written) = together(session, reader, writer);
    (written, read)
}

/// Joins the outcomes of two clients, so that no other setback hides a broken promise.
fn worst(one: Outcome, other: Outcome) -> Outcome {
    if matches!(other, Err(Setback::Wrong(_))) { other } else { one.and(other) }
}

#[cfg(test)]
mod tests {
    use flotilla_cli::login::Login;
    use rustix::process::Signal;

    use super::*;
    use crate::soak::ledger::Ledger;
    use crate::soak::{StopOnDrop, repeat};
    use crate::support::RedisServer;

    /// The server hangs a few times, for longer than a shop waits.
    #[test]
    #[ignore = "needs redis-server"]
    fn programs_are_right_on_redis() {
        let redis = RedisServer::empty("redis-server");
        let address = format!("127.0.0.1:{}", redis.port);
        let session = |seed| Session::new(vec![address.clone()], Login::default(), seed);
        session(0).insist("the files are written", prepare);
        let (ledger, stop) = (&Ledger::new(), &AtomicBool::new(false));
        let names: BTreeSet<&str> = workloads().iter().map(|workload| workload.name).collect();
        thread::scope(|scope| {
            let _stops_workloads = StopOnDrop(stop);
            for (seed, workload) in (1..).zip(workloads()) {
                let session = session(seed);
                let pause = Duration::from_millis(20);
                scope.spawn(move || repeat(workload, session, ledger, pause, stop));
            }
            for signal in [Signal::STOP, Signal::CONT].repeat(2) {
                thread::sleep(4 * SHOP_TIMEOUT);
                redis.process.signal(signal);
            }
            thread::sleep(REVIEW_AFTER + 2 * GIVEN_UP_LAPSES_AFTER);
        });
        assert_eq!(ledger.findings(), [""; 0]);
        assert!(names.iter().all(|name| ledger.times_seen(name) >= 10), "{}", ledger.summary());
    }
}
