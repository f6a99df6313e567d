//! One run, from its seed to its verdict.
//!
//! 1. Things go wrong while clients work.
//! 2. In some runs everything is repaired but for one node, which is dead or can't hear or can't
//!    speak: within a bound every shard takes a fresh write through every other node. Or two of
//!    three can't reach each other: every shard takes one through the third.
//! 3. Everything is repaired. Within a bound everybody keeps up with clients that go on, every
//!    request is answered, and every shard takes a fresh write through every node, without any
//!    error.
//! 4. Every key is read once more, and all replicas of a shard come to the same state; no log is
//!    larger than it may be.
//! 5. The histories are checked.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use flotilla_shard::ShardId;

use crate::check::linearizability::{Verdict, check};
use crate::check::{expiry, once, order, serializability};
use crate::client::{Ask, Client};
use crate::config::{Config, Ending};
use crate::counters::Counters;
use crate::fault::Fault;
use crate::features::Features;
use crate::groups;
use crate::history::{Answer, KeyState, Operation, Outcome};
use crate::lanes;
use crate::marks::Mark;
use crate::packets;
use crate::queue::Micros;
use crate::scenario::scenario;
use crate::trace::Listener;
use crate::workload::Command;
use crate::world::World;

const SECOND: Micros = 1_000_000;
/// What was committed so long ago is applied everywhere, once nothing goes wrong.
const KEPT_UP_WITHIN: Micros = SECOND;
/// After this, elections and founding are over and no request may fail.
const GRACE: Micros = 4 * SECOND;
/// A change of membership ends when a newcomer was silent for ten election timeouts.
const SILENT_FOR: Micros = 12;
/// The sender of a snapshot of which a message was lost begins again after ten election timeouts.
const UNANSWERED_FOR: Micros = 12;
/// What peers have comes back within this time, once all agree.
const MENDED_WITHIN: Micros = 10 * SECOND;
/// Every request is answered within this time after the repair.
const ANSWERED_WITHIN: Micros = 10 * SECOND;
/// All locks are released within this time after the last transaction.
const UNLOCKED_WITHIN: Micros = 2 * SECOND;
/// All replicas agree within this time after the last request.
const CONVERGED_WITHIN: Micros = 5 * SECOND;
/// A key with a time to live may be read so long after it, besides what clocks are wrong: a leader
/// that has just been elected learns the time from a quorum first.
const EXPIRY_SLACK: Micros = 3 * SECOND;
/// A run counts as busy from so many operations per second on.
const BUSY: u64 = 50;
/// The longest time to live that clients give, and some more.
const LIVES_MAX: Micros = 2 * SECOND;

/// What a run that went well has seen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// Its seed.
    pub seed: u64,
    /// Its family of scenarios.
    pub family: &'static str,
    /// Equal for equal runs.
    pub digest: u64,
    /// How often each thing happened.
    pub counters: Counters,
}

/// A run that went wrong.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// Its seed.
    pub seed: u64,
    /// Its family of scenarios.
    pub family: &'static str,
    /// Its features.
    pub features: Features,
    /// How far it came, virtual time.
    pub micros: Micros,
    /// What is wrong, and where.
    pub reason: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, family, features, reason, .. } = self;
        write!(
            f,
            "seed {seed} ({family}): {reason}\n  replay: cargo xtask sim-one {seed} --family \
             \"{family}\" --features {features}   (writes a trace; --shrink makes it smaller)"
        )
    }
}

impl std::error::Error for Failure {}

/// Runs what a seed stands for.
pub fn run_seed(seed: u64) -> Result<Report, Failure> {
    run(seed, scenario(seed), None)
}

/// Runs a configuration with a seed, and tells its story to `listener`. A panic of the code under
/// test is a failure of the run.
pub fn run(seed: u64, config: Config, listener: Option<Listener>) -> Result<Report, Failure> {
    let (family, features) = (config.family, config.features);
    match family {
        groups::FAMILY | groups::HURT => return groups::run(family, seed),
        lanes::FAMILY => return lanes::run(seed),
        packets::FAMILY => return packets::run(seed, listener),
        _ => {}
    }
    let mut place = None;
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        let world = place.insert(World::new(seed, config, listener));
        world.live()?;
        let counters = world.judge()?;
        let mut report = Report { seed, family, digest: world.digest(), counters };
        groups::run_beside(&mut report)?;
        Ok(report)
    }));
    let outcome = outcome.unwrap_or_else(|panic| Err(panic_text(panic.as_ref())));
    let micros = place.map_or(0, |world| world.now());
    outcome.map_err(|reason| Failure { seed, family, features, micros, reason })
}

pub(crate) fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    format!("panic: {}", text.unwrap_or("without words"))
}

impl World {
    /// The run itself, up to the point where nothing moves any more.
    fn live(&mut self) -> Result<(), String> {
        self.play()?;
        self.run_until(self.now() + self.config.faults_until)?;
        if self.config.joiners > 0 {
            // A machine with an old program can't join a cluster that was upgraded.
            self.upgrade_all_programs();
            self.await_balance()?;
        }
        if let Ending::Quorum(word) = self.config.ending {
            let mut out = self.leave_out(word);
            if !out.is_empty() {
                out.extend(self.outcasts());
                let (repair, reached) = (self.now(), self.reached());
                self.run_until(repair + GRACE)?;
                self.wait_for_stragglers(&reached, &out)?;
                self.await_all(|world| world.are_ready(&out))?;
                let first = self.clients.len();
                self.ask_every_shard(&out)?;
                self.await_answers(first, self.now() + ANSWERED_WITHIN - GRACE)?;
                self.counters.marks.reach(Mark::QuorumAlone);
            }
        }
        let repair = self.now();
        self.end_troubles();
        if self.config.quiet_ending {
            // What only goes on because something new comes must not look well.
            self.stop_improvising();
        }
        // Clients go on nearly to the end: after elections and founding nothing may fail.
        self.run_until(repair + GRACE - KEPT_UP_WITHIN)?;
        let reached = self.reached();
        self.run_until(repair + GRACE)?;
        self.await_members()?;
        self.await_followers(&reached)?;
        self.await_latest_level()?;
        self.stop_improvising();
        let ended = self.now();
        let before = self.reached();
        let out = self.outcasts();
        self.ask_every_shard(&out)?;
        self.await_answers(0, self.now() + ANSWERED_WITHIN - GRACE)?;
        self.check_times(&out)?;
        // A node gives up what its client has left by a clock that may be slow.
        let hold =
            self.config.node.request_timeout_ms * (1_000 + self.config.drift_ppm * 2 / 1_000);
        let mut quiet = (repair + hold).max(ended) + SECOND;
        if self.config.workload.expiring_percent > 0 {
            quiet = quiet.max(ended + LIVES_MAX + 2 * self.config.wall_error_ms() * 1_000);
        }
        if quiet > self.now() {
            self.run_until(quiet)?;
        }
        self.close_sessions()?;
        self.finish_work()?;
        self.await_unlocked(self.now() + UNLOCKED_WITHIN)?;
        self.read_every_key();
        self.await_answers(0, self.now() + ANSWERED_WITHIN)?;
        self.list_and_remove_keys(self.now() + ANSWERED_WITHIN)?;
        self.await_agreement(self.now() + CONVERGED_WITHIN)?;
        self.await_repair(self.now() + MENDED_WITHIN)?;
        self.went_beyond(&before)?;
        self.check_logs()?;
        self.judge_damage();
        Ok(())
    }

    /// Clients and sessions draw no more commands.
    fn stop_improvising(&mut self) {
        for client in &mut self.clients {
            client.improvises = false;
        }
        self.sessions.is_ending = true;
    }

    /// Lets time pass while a new replica is not a member yet: a leader may have begun with another
    /// one in its place, whose node has crashed, and waits for that as long as a core does. A node
    /// begins anew under the ids that it is given, and may have missed another one meanwhile.
    fn await_members(&mut self) -> Result<(), String> {
        let silence = SILENT_FOR * self.config.node.election_timeout_ms * 1_000;
        let (mut boots, mut until) = (self.counters().boots, self.now() + silence);
        while self.now() < until && !self.all_settled() {
            self.run_until(self.now() + SECOND / 10)?;
            if boots != self.counters().boots {
                (boots, until) = (self.counters().boots, self.now() + silence);
            }
        }
        Ok(())
    }

    /// Gives those that lag their time, if they need it: where a quorum can't do without one that
    /// is sent a snapshot, nothing is committed before it is there, and snapshots travel slowly.
    fn wait_for_stragglers(
        &mut self,
        reached: &BTreeMap<ShardId, u64>,
        out: &[usize],
    ) -> Result<(), String> {
        let until = self.now() + self.lag_max();
        while self.now() < until && self.keep_up(reached, out).is_err() {
            self.run_until(self.now() + SECOND / 10)?;
        }
        Ok(())
    }

    /// An operator ends the upgrade, for which all nodes are there.
    fn await_latest_level(&mut self) -> Result<(), String> {
        if self.is_upgraded() || !self.outcasts().is_empty() {
            return Ok(());
        }
        self.wish_level(0, self.lag_max() / (SECOND / 10));
        self.await_all(|world| {
            let told = "all nodes are there, and the feature level does not rise".to_string();
            if world.is_upgraded() { Ok(()) } else { Err(told) }
        })
    }

    /// Lets time pass until everybody has what was committed before, and serves it.
    fn await_followers(&mut self, reached: &BTreeMap<ShardId, u64>) -> Result<(), String> {
        let out = self.outcasts();
        self.await_all(|world| world.keep_up(reached, &[]).and_then(|()| world.are_ready(&out)))
    }

    /// Lets time pass until nobody lags. Who was sent a snapshot of which a message was lost at
    /// last waits as long as its sender does.
    fn await_all(&mut self, check: impl Fn(&Self) -> Result<(), String>) -> Result<(), String> {
        let until = self.now() + self.lag_max();
        while let Err(late) = check(self) {
            if self.now() >= until {
                return Err(late);
            }
            self.run_until(self.now() + SECOND / 10)?;
        }
        Ok(())
    }

    /// How long somebody may lag although nothing is wrong any more.
    fn lag_max(&self) -> Micros {
        let timeout = self.config.node.election_timeout_ms * 1_000;
        UNANSWERED_FOR * timeout + KEPT_UP_WITHIN + self.time_for_jobs()
    }

    /// Lets time pass until what was damaged has come back, on disk too.
    fn await_repair(&mut self, until: Micros) -> Result<(), String> {
        // A node that has refused its disk is out for good; every other one takes part again.
        let lacks = |world: &Self, at: &usize| {
            let machine = &world.machines[*at];
            machine.refused.is_none() && (!machine.serves() || world.lacks_payloads(*at))
        };
        while let Some(at) = (0..self.machines.len()).find(|at| lacks(self, at)) {
            if self.now() >= until {
                return Err(format!("node {} is never whole again", at + 1));
            }
            self.run_until(self.now() + SECOND / 10)?;
        }
        Ok(())
    }

    fn all_settled(&self) -> bool {
        let mut processes = self.machines.iter().filter_map(|machine| machine.process.as_ref());
        processes.all(|process| process.node.has_all_memberships() != Some(false))
    }

    /// Every key once more, through some node.
    pub(crate) fn read_every_key(&mut self) {
        let keys: Vec<String> = self.history().keys().map(|(key, _)| key.to_string()).collect();
        let out = self.outcasts();
        let nodes: Vec<usize> = (0..self.machines.len()).filter(|at| !out.contains(at)).collect();
        for (place, &at) in nodes.iter().enumerate() {
            let mut auditor = Client::auditor(at);
            for key in keys.iter().skip(place).step_by(nodes.len()) {
                auditor.script.push_back(Ask { command: Command::read(key), again: None });
            }
            self.add_client(auditor);
        }
    }

    /// The checks of the histories.
    pub(crate) fn judge(&mut self) -> Result<Counters, String> {
        let mut counters = self.counters();
        let mut slack = 2 * self.config.wall_error_ms() * 1_000 + EXPIRY_SLACK;
        if counters.fault(Fault::ClocksAhead) > 0 {
            // Where clocks are set while a shard has no leader, keys live longer by that time.
            // Whether times are right afterwards is looked at by `check_times`.
            slack += self.now();
        }
        for (key, operations) in self.history().keys() {
            match check(operations) {
                Verdict::Linearizable => {}
                Verdict::Violation(why) => {
                    return Err(format!("key {key} is not linearizable: {why}"));
                }
                Verdict::Unknown => {
                    let count = operations.len();
                    return Err(format!("key {key}: no verdict about its {count} operations"));
                }
            }
            let last = last_state(operations);
            let of_key = |error| format!("key {key}: {error}");
            once::check(operations, &last).map_err(of_key)?;
            counters.orders_checked += order::check(operations, &last).map_err(of_key)?;
            counters.expiries_checked +=
                expiry::check(operations, |value| self.history().life_of(value), slack)
                    .map_err(of_key)?;
            counters.operations_checked += operations.len() as u64;
            counters.histories += 1;
            let mortal = |value: &Vec<u8>| self.history().life_of(value).is_some();
            if last.as_ref().is_some_and(mortal) {
                return Err(format!("key {key} has outlived its time"));
            }
        }
        counters.transactions_checked += serializability::check(&self.history().on_lists())?;
        self.judge_sessions(&mut counters)?;
        if counters.completed * SECOND >= BUSY * counters.micros {
            counters.busy_micros = counters.micros;
        }
        Ok(counters)
    }
}

/// What the last read saw, which came after everything else.
pub(crate) fn last_state(operations: &[Operation]) -> KeyState {
    let read = operations.iter().rev().find_map(|operation| match &operation.outcome {
        Outcome::Known(Answer::Value(value)) if operation.call.is_read() => Some(value.clone()),
        _ => None,
    });
    read.flatten()
}
