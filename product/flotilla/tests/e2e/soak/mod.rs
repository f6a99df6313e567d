//! All features at once, on the production line of `serve`, while nodes fail, join and leave, and
//! keys move.
//!
//! [`workloads`] share keys and count what they do in a [`ledger`]; [`strangers`] knock; [`faults`]
//! strike; an [`audit`] compares the data with the ledger, also in restored backups, and in an
//! archive that must have no hole. Recorded [`histories`] must be linearizable. A [`plan`] chooses
//! the clients and the faults, and whether clients may rely on a [`roster`] of nodes.
//!
//! The soak fails if a node ends by itself, panics or outgrows its memory limit, a stranger gets an
//! answer, a reply or a count is wrong, a sick node is not named, the cluster is not well 30 s
//! after a fault, or a workload has hardly run. `cargo xtask soak` sets the variables
//! `FLOTILLA_SOAK_*`. The seed repeats the choices of a run, and not its timing.

mod audit;
mod deployment;
mod faults;
mod histories;
mod ledger;
mod memory_cgroup;
mod plan;
mod roster;
mod rotation;
mod session;
mod strangers;
mod workloads;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use flotilla_sim::Random;

use self::deployment::Deployment;
use self::ledger::Ledger;
use self::plan::Plan;
use self::session::{Session, Setback};
use self::workloads::Workload;

/// Each workload must succeed so often for each minute of the soak.
const SUCCESSES_PER_MINUTE_MIN: u64 = 5;
/// On a slow machine the workloads go on for so long after the last fault, to get that far.
const OVERTIME_MAX: Duration = Duration::from_mins(1);
/// The keys under these prefixes join no group, so that their calls keep spanning shards.
const UNGROUPED: [&str; 5] = ["account:", "program:", "ranking", "report:", "weight:"];

#[test]
#[ignore = "takes a minute and needs a release build"]
fn one_shard() {
    soak(Plan::Everything, 1);
}

#[test]
#[ignore = "takes a minute and needs a release build"]
fn several_shards() {
    soak(Plan::Everything, setting("SHARDS", 4));
}

#[test]
#[ignore = "takes a minute and needs a release build"]
fn chaos() {
    soak(Plan::Chaos, setting("SHARDS", 3));
}

#[test]
#[ignore = "needs the last release in FLOTILLA_LAST_RELEASE"]
fn upgrade() {
    soak(Plan::Upgrade, setting("SHARDS", 3));
}

#[test]
#[ignore = "needs the last release in FLOTILLA_LAST_RELEASE"]
fn migration() {
    soak(Plan::Migration, setting("SHARDS", 3));
}

fn setting(name: &str, default: u64) -> u64 {
    let text = std::env::var(format!("FLOTILLA_SOAK_{name}"));
    text.map_or(default, |text| text.parse().expect("a whole number"))
}

fn soak(plan: Plan, shards: u64) {
    let (seconds, seed) = (setting("SECONDS", 60), setting("SEED", 1));
    let pause = Duration::from_secs(1) / setting("RATE", 5) as u32;
    let host = if seed % 2 == shards % 2 { "127.0.0.1" } else { "localhost" };
    eprintln!("soak: {plan:?}, {shards} shards on {host}, {seconds} s, seed {seed}");
    let mut random = Random::new(seed ^ shards << 32);
    let mut cluster = Deployment::found(plan, shards, host);
    let (ledger, stop) = (&Ledger::new(), &AtomicBool::new(false));
    let mut session = cluster.session(random.word());
    if plan == Plan::Everything {
        session.insist("the ballast is written", workloads::fill);
        session.insist("the quota is set", workloads::quotas::prepare);
    }
    session.insist("the first keys are written", workloads::prepare);
    if plan != Plan::Migration {
        session.insist("the library is written", workloads::prepare_library);
    }
    if plan.has_reports() {
        session.insist("the reports are written", workloads::reports::prepare);
    }
    cluster.change_password(&mut session);
    for prefix in UNGROUPED {
        let forbid = cluster.oldest_verb(&["groups", "forbid", prefix]);
        cluster.operate(forbid);
    }

    cluster.start_archiver();

    cluster.wait_until_serving();
    let workloads = plan.workloads();
    let names: Vec<&str> = workloads.iter().map(|workload| workload.name).collect();
    let least = SUCCESSES_PER_MINUTE_MIN * seconds.div_ceil(60);
    let rare = || names.iter().filter(|name| ledger.times_seen(name) < least);
    thread::scope(|scope| {
        let _stops_workloads = StopOnDrop(stop);
        for workload in workloads {
            let mut session = cluster.session(random.word());
            if plan.spares_clients() {
                session.roster = Some(Arc::clone(&cluster.roster));
            }
            scope.spawn(move || repeat(workload, session, ledger, pause, stop));
        }
        let until = Instant::now() + Duration::from_secs(seconds);
        faults::strike_until(until, &mut cluster, ledger, &mut random);
        let until = Instant::now() + OVERTIME_MAX;
        while rare().next().is_some() && Instant::now() < until {
            cluster.watch_for(Duration::from_secs(1));
        }
    });

    let mut session = cluster.session(random.word());
    session.insist("all jobs are done", workloads::drain);
    for _ in 0..10 {
        session.insist("messages arrive", workloads::deliver_all);
        session.insist("the sentinels agree", workloads::sentinels_agree);
    }
    session.insist("the primaries list all keys", workloads::primaries_list_all_keys);
    session.insist("the cache fits its budget", workloads::fits_budget);
    session.insist("the last audit", |session| audit::check(session, ledger, &ledger.counts()));
    cluster.start_archiver();
    cluster.wait_until_well();
    cluster.check_io_threads();
    eprintln!("{}", ledger.summary());
    for name in rare() {
        ledger.report(name, &format!("fewer than {least} successes"));
    }
    assert!(ledger.findings().is_empty(), "seed {seed}:\n{}", ledger.findings().join("\n"));
}

/// Runs the steps of a workload at its pace until the soak ends.
fn repeat(
    mut workload: Workload,
    mut session: Session,
    ledger: &Ledger,
    pause: Duration,
    stop: &AtomicBool,
) {
    while !stop.load(Ordering::Relaxed) {
        session.begin_step();
        match (workload.step)(&mut session, ledger) {
            Ok(()) => ledger.saw(workload.name),
            Err(Setback::Idle | Setback::NotApplied(_) | Setback::Unknown(_)) => {}
            Err(Setback::Wrong(text)) => ledger.report(workload.name, &text),
        }
        let percent = session.random.between(50, 150) as u32;
        thread::sleep(pause * workload.pauses * percent / 100);
    }
}

/// Ends the workloads also when a fault panics.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
