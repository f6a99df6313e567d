//! Clients that record each operation on registers, counters and lists of tokens.
//!
//! After each round of faults, every key's history must be linearizable, every write must have
//! taken effect at most once, and every acknowledged write exactly once.

mod book;

use std::sync::{Mutex, PoisonError, RwLock};
use std::time::Instant;

use flotilla_resp::Value;
use flotilla_sim::check::linearizability::{self, Verdict};
use flotilla_sim::check::once;
use flotilla_sim::{Call, History, KeyReply, Micros, Operation, Outcome as Recorded};

use self::book::{Book, words};
use super::ledger::lock;
use super::session::{Outcome, Session, Setback};

/// The most requests of one pipeline.
const PIPELINE_MAX: usize = 16;

/// The operations of all recording clients since the last check.
pub(super) struct Histories {
    began: Instant,
    book: Mutex<Book>,
    history: Mutex<History>,
    /// Each step shares this lock, and a check takes it alone.
    steps: RwLock<()>,
}

impl Histories {
    pub(super) fn new() -> Self {
        Self {
            began: Instant::now(),
            book: Mutex::new(Book::new()),
            history: Mutex::default(),
            steps: RwLock::default(),
        }
    }

    /// Sends one pipeline, most often of a single request.
    pub(super) fn step(&self, session: &mut Session) -> Outcome {
        let _step = self.steps.read().unwrap_or_else(PoisonError::into_inner);
        let random = &mut session.random;
        let count = if random.chance(70) { 1 } else { random.between(2, PIPELINE_MAX as u64) };
        let calls: Vec<_> = (0..count).map(|_| lock(&self.book).next(random)).collect();
        self.record(session, &calls)
    }

    /// Reads all keys through each session, checks their histories, and goes on with new keys.
    /// Returns the number of operations that clients had got an answer to.
    pub(super) fn check(&self, sessions: &mut [Session]) -> usize {
        let _no_steps = self.steps.write().unwrap_or_else(PoisonError::into_inner);
        let mut answered = 0;
        let mut reads = Vec::new();
        for (key, operations) in lock(&self.history).keys() {
            answered += operations.iter().filter(|it| answer(it).is_some()).count();
            reads.push((key.to_owned(), Call::Get));
        }
        for session in &mut *sessions {
            for reads in reads.chunks(PIPELINE_MAX) {
                session.insist("the last reads", |session| self.record(session, reads));
            }
        }
        let history = std::mem::take(&mut *lock(&self.history));
        for (key, operations) in history.keys() {
            check_key(operations).unwrap_or_else(|error| panic!("{key}: {error}"));
            sessions[0].insist("a deletion", |it| it.run(&format!("DEL {key}")).map(drop));
        }
        lock(&self.book).retire_all();
        answered
    }

    /// Sends a pipeline. A request that was sent and not answered keeps an unknown outcome.
    fn record(&self, session: &mut Session, calls: &[(String, Call)]) -> Outcome {
        session.connect()?;
        // The checker keeps the order of one connection's requests. Time orders the pipelines.
        let pipeline = session.random.word();
        let mut ids = Vec::new();
        for (key, call) in calls {
            ids.push(lock(&self.history).invoke(key, call.clone(), self.now(), pipeline));
            session.send(&words(key, call));
        }
        for (id, (_, call)) in ids.into_iter().zip(calls) {
            let reply = session.receive().and_then(|reply| session.judge(reply));
            let returned = self.now();
            if let Err(Setback::NotApplied(_)) = reply {
                lock(&self.history).settle(id, Recorded::Refused, returned);
            }
            let answer = answer_of(call, reply?)?;
            lock(&self.history).settle(id, Recorded::Known(answer), returned);
        }
        Ok(())
    }

    fn now(&self) -> Micros {
        self.began.elapsed().as_micros() as Micros
    }
}

/// Checks the history of a key, which ends with a read.
fn check_key(operations: &[Operation]) -> Result<(), String> {
    match linearizability::check(operations) {
        Verdict::Linearizable => {}
        Verdict::Violation(why) => return Err(format!("not linearizable: {why}")),
        Verdict::Unknown => return Err("the history is too long to be judged".to_owned()),
    }
    let Some(KeyReply::Value(last)) = operations.last().and_then(answer) else {
        unreachable!("the last read was answered")
    };
    once::check(operations, last)
}

fn answer(operation: &Operation) -> Option<&KeyReply> {
    if let Recorded::Known(answer) = &operation.outcome { Some(answer) } else { None }
}

fn answer_of(call: &Call, reply: Value) -> Outcome<KeyReply> {
    Ok(match (call, reply) {
        (Call::Set(_), Value::Simple(text)) if text == "OK" => KeyReply::Done,
        (Call::SetIfAbsent(_), Value::Simple(text)) if text == "OK" => KeyReply::Number(1),
        (Call::SetIfAbsent(_), Value::Null) => KeyReply::Number(0),
        (Call::Get | Call::GetSet(_), Value::Null) => KeyReply::Value(None),
        (Call::Get | Call::GetSet(_), Value::Bulk(bytes)) => KeyReply::Value(Some(bytes)),
        (Call::Del | Call::Incr | Call::Append(_), Value::Integer(number)) => {
            KeyReply::Number(number)
        }
        (call, reply) => return Err(Setback::Wrong(format!("{call:?} is answered {reply:?}"))),
    })
}

#[test]
#[should_panic = "not linearizable"]
fn lost_writes_fail_the_check() {
    let node = crate::support::Cluster::of_run(1).start();
    let mut session = Session::new(vec![node.address(1)], flotilla_cli::login::Login::default(), 1);
    let histories = Histories::new();
    for _ in 0..20 {
        histories.step(&mut session).expect("the node answers");
    }
    session.run("FLUSHALL").expect("the node answers");
    histories.check(&mut [session]);
}
