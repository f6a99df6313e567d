//! Transfers between accounts of different types, in every way that is atomic.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use super::Workload;
use crate::soak::ledger::Ledger;
use crate::soak::session::{Outcome, REPLY_TIMEOUT, Session, Setback, claim, number, text};

/// Moves an amount from the first three accounts to the fourth, and counts that in a field.
const TRANSFER: &str = "\
    redis.call('INCRBY', KEYS[1], -ARGV[1]) \
    redis.call('HINCRBY', KEYS[2], 'balance', -ARGV[1]) \
    redis.call('ZINCRBY', KEYS[3], -ARGV[1], 'balance') \
    redis.call('BITFIELD', KEYS[4], 'INCRBY', 'i64', 0, 3 * ARGV[1]) \
    return redis.call('HINCRBY', KEYS[5], ARGV[2], 1)";
const KEYS: &str = "5 account:string account:hash account:zset account:bits counts";

/// The time for which an endless script runs: beyond the threshold for `BUSY`.
const KILL_EVERY: Duration = Duration::from_millis(150);

pub(super) fn workloads() -> Vec<Workload> {
    vec![
        Workload::new("transactions", 1, by_transaction),
        Workload::new("watched transactions", 1, by_watching),
        Workload::new("loaded scripts", 1, by_loaded_script()),
        Workload::new("scripts of a restricted user", 1, by_teller()),
        Workload::new("functions", 1, |session, ledger| {
            let arguments = arguments(session, "function");
            ledger.count("function", || session.run(&format!("FCALL transfer {arguments}")))
        }),
        Workload::new("scripts on all keys", 5, by_listing_script),
        Workload::new("replaced functions", 4, replace_library()),
    ]
}

pub(super) fn light() -> Vec<Workload> {
    vec![
        Workload::new("transactions", 5, by_transaction),
        Workload::new("loaded scripts", 10, by_loaded_script()),
    ]
}

/// Other clients get `BUSY` beside this one.
pub(super) fn long_scripts() -> Workload {
    Workload::new("long and killed scripts", 12, by_long_script)
}

pub(super) fn prepare(session: &mut Session) -> Outcome {
    session.run("ACL SETUSER teller on >counter ~account:* ~counts +@read +@write +@scripting")?;
    load_library(session, 0)
}

fn load_library(session: &mut Session, version: u64) -> Outcome {
    let library = format!(
        "#!lua name=bank\n\
         redis.register_function('transfer', function(KEYS, ARGV) {TRANSFER} end)\n\
         redis.register_function('version', function() return {version} end)"
    );
    session.run_with("FUNCTION LOAD REPLACE", &library, "").map(drop)
}

/// The keys and arguments of [`TRANSFER`].
fn arguments(session: &mut Session, field: &str) -> String {
    format!("{KEYS} {} {field}", session.random.between(1, 99))
}

/// Transfers in a script that must list its own write.
fn by_listing_script(session: &mut Session, ledger: &Ledger) -> Outcome {
    let script = format!(
        "redis.call('SET', 'account:0', 1) assert(#redis.call('KEYS', 'account:?') == 1) \
            redis.call('DEL', 'account:0') {TRANSFER}"
    );
    let arguments = arguments(session, "listing");
    ledger.count("listing", || session.run_with("EVAL", &script, &arguments))
}

fn by_transaction(session: &mut Session, ledger: &Ledger) -> Outcome {
    let amount = session.random.between(1, 99);
    let account = if session.random.chance(20) { "account:quiet" } else { "account:string" };
    let commands = [
        "HINCRBY counts transaction 1",
        &format!("BITFIELD account:bits INCRBY i64 0 -{}", 2 * amount),
        &format!("ZINCRBY account:zset {amount} balance"),
        &format!("INCRBY {account} {amount}"),
    ];
    ledger.count("transaction", || Ok(session.transaction(&commands)?.remove(0)))
}

/// Overwrites an account with a value that it has read: a missed conflict changes the sum.
fn by_watching(session: &mut Session, ledger: &Ledger) -> Outcome {
    // On a slow machine, others always change the busy account first.
    let account = session.random.pick(&["account:quiet", "account:string"]);
    session.run(&format!("WATCH {account}"))?;
    let balance = number(&session.run(&format!("GET {account}"))?)?;
    let commands = [
        "HINCRBY counts watching 1",
        &format!("SET {account} {} EX 86400", balance - 7),
        "HINCRBY account:hash balance 7",
    ];
    ledger.count("watching", || Ok(session.transaction(&commands)?.remove(0)))
}

/// Loads a new script now and then; every node must know the latest one.
fn by_loaded_script() -> impl FnMut(&mut Session, &Ledger) -> Outcome {
    let mut digest = String::new();
    move |session, ledger| {
        if digest.is_empty() || session.random.chance(5) {
            let script = format!("{TRANSFER} -- {}", session.step);
            text(&session.run_with("SCRIPT LOAD", &script, "")?).clone_into(&mut digest);
            session.close();
        }
        let arguments = arguments(session, "loaded");
        ledger.count("loaded", || session.run(&format!("EVALSHA {digest} {arguments}")))
    }
}

/// Transfers in a script that needs a trial. Every other script never ends, and is killed.
fn by_long_script(session: &mut Session, ledger: &Ledger) -> Outcome {
    session.run("CONFIG SET busy-reply-threshold 100")?;
    let is_endless = session.step.is_multiple_of(2);
    let work = if is_endless { "while true do end" } else { "for _ = 1, 5e6 do end" };
    let script = format!("local count = (function() {TRANSFER} end)() {work} return count");
    let (arguments, mut killer) = (arguments(session, "long"), session.another());
    if !is_endless {
        return ledger.count("long", || session.run_with("EVAL", &script, &arguments));
    }
    let outcome = thread::scope(|scope| {
        let call = scope.spawn(|| session.run_with("EVAL", &script, &arguments));
        while !call.is_finished() {
            thread::sleep(KILL_EVERY);
            let _ = killer.run("SCRIPT KILL");
        }
        call.join().expect("a session does not panic")
    });
    match outcome {
        Err(Setback::NotApplied(error)) if error.contains("Script killed") => Ok(()),
        Err(Setback::Unknown(error)) => {
            // The script may begin although its client has lost the connection.
            for _ in 0..REPLY_TIMEOUT.as_millis() / KILL_EVERY.as_millis() {
                thread::sleep(KILL_EVERY);
                if killer.run("SCRIPT KILL").is_ok() {
                    break;
                }
            }
            Err(Setback::Unknown(error))
        }
        other => Err(Setback::Wrong(format!("an endless script returns {:?}", other?))),
    }
}

/// A user with rights to the accounts only, whose script also tries another key.
fn by_teller() -> impl FnMut(&mut Session, &Ledger) -> Outcome {
    let mut teller = None;
    move |session, ledger| {
        let teller =
            teller.get_or_insert_with(|| session.anonymous().logged_in("teller", "counter"));
        teller.begin_step();
        let attempt =
            if teller.random.chance(20) { "redis.pcall('SET', 'forbidden', 1)" } else { "" };
        let (script, arguments) = (format!("{attempt} {TRANSFER}"), arguments(teller, "teller"));
        ledger.count("teller", || teller.run_with("EVAL", &script, &arguments))
    }
}

/// Replaces the library; the new version counts at once, on this node and on another.
fn replace_library() -> impl FnMut(&mut Session, &Ledger) -> Outcome {
    // A load with an unknown outcome may take effect after a later one.
    let mut unknown = BTreeSet::new();
    move |session, _| {
        let version = session.step;
        let loaded = load_library(session, version);
        if matches!(loaded, Err(Setback::Unknown(_))) {
            unknown.insert(version);
        }
        loaded?;
        for _ in 0..2 {
            let (found, node) =
                (number(&session.run("FCALL version 0")?)? as u64, &session.address);
            let is_right = found == version || unknown.contains(&found);
            claim!(is_right, "{node} runs version {found} after version {version} was loaded");
            session.close();
        }
        Ok(())
    }
}
