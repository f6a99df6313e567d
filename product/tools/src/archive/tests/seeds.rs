//! Random faults. Once they end, the archiver must recover, by itself or after an exit.
//!
//! `FLOTILLA_SEEDS=0..1000 cargo test -p flotilla-tools --lib random_faults` runs other seeds.

use std::time::Duration;

use fastrand::Rng;
use flotilla_archive::ChangeId;

use super::cluster::Model;
use super::{Process, World};
use crate::archive::choice::{Refusal, Wanted};
use crate::archive::host::Host as _;

const FAULTS: usize = 10;
const RECOVERY_SECONDS: u64 = 300;

struct Run {
    world: World,
    random: Rng,
    /// The archivers of the cluster, each with its spool.
    running: Vec<(u32, Process)>,
    spools: u32,
    /// Whether a fault has taken data from the cluster or from the store.
    may_have_hole: bool,
}

#[test]
fn a_restore_is_exact_or_fails_and_the_archiver_recovers_from_random_faults() {
    let seeds = std::env::var("FLOTILLA_SEEDS").unwrap_or_else(|_| "0..8".to_owned());
    let (first, end) = seeds.split_once("..").expect("a range such as 0..100");
    for seed in first.parse().expect("a number")..end.parse().expect("a number") {
        run(seed);
    }
}

#[test]
fn a_seed_repeats_its_run() {
    assert_eq!(run(99), run(99));
}

/// Returns the log.
fn run(seed: u64) -> String {
    let mut run = Run::new(seed);
    for _ in 0..FAULTS {
        run.world.machine.sleep(Duration::from_millis(run.random.u64(..12_000)));
        run.supervise();
        run.strike();
        run.restore_some_moment();
    }
    run.recover()
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut random = Rng::with_seed(seed);
        let mut world = World::new(seed);
        world.options.keep_ms = random.bool().then_some(20_000);
        world.options.interval = Duration::from_secs([1, 1, 3][random.usize(..3)]);
        let mut faults = world.bucket.faults();
        faults.percent = [0, 5, 20][random.usize(..3)];
        faults.latency = Duration::from_millis([0, 400][random.usize(..2)]);
        faults.lacks_bulk_delete = random.bool();
        faults.lacks_conditions = random.bool();
        faults.has_small_parts = random.bool();
        drop(faults);
        Self { running: vec![(0, world.start(0))], world, random, spools: 0, may_have_hole: false }
    }

    fn strike(&mut self) {
        let world = &self.world;
        let seconds = self.random.u64(1..30);
        let say = |what: &str| world.machine.say(&format!("> {what} ({seconds})"));
        match self.random.u32(..10) {
            0 => {
                say("outage");
                world.bucket.faults().down_until =
                    world.machine.now() + Duration::from_secs(seconds);
            }
            1 => {
                say("full store");
                world.bucket.faults().bytes_max = Some(world.bucket.bytes() + 100 * seconds);
            }
            2 | 3 => self.damage(),
            4 => {
                let ahead_ms = [3_600_000, -3_600_000, 7_000, -7_000][self.random.usize(..4)];
                say(&format!("clocks ahead by {ahead_ms}"));
                world.step_clocks(ahead_ms, 1 + seconds / 4);
            }
            5 => {
                say("overflow");
                self.may_have_hole = true;
                world.cluster.history().reader.iter_mut().for_each(|reader| reader.lost = true);
            }
            6 => self.start_with_new_spool(),
            7 => self.try_clone(&world.cluster.copy()),
            _ => {
                say("kill");
                let (spool, process) = self.running.remove(0);
                world.kill(process);
                if self.random.bool() {
                    self.running.push((spool, world.start(spool)));
                } else {
                    self.start_with_new_spool();
                }
            }
        }
    }

    fn damage(&mut self) {
        let part = ["/log/", "/log/", "/base/", "archive.json"][self.random.usize(..4)];
        let Some((name, _)) = self.random.choice(self.world.bucket.files(part)) else { return };
        self.may_have_hole = true;
        if self.random.bool() {
            self.world.machine.say(&format!("> delete {name}"));
            self.world.bucket.remove(&name);
        } else {
            self.world.machine.say(&format!("> cut {name}"));
            self.world.bucket.cut(&name);
        }
    }

    /// The clone has the same addresses. Until the archive has a later tick, nothing tells it
    /// apart.
    fn try_clone(&mut self, clone: &Model) {
        let world = &self.world;
        let copied_ms = world.machine.wall_ms();
        world.wait(10);
        if world.last_segment().is_some_and(|last| last.time_ms == last.end && last.end > copied_ms)
        {
            world.machine.say("> clone");
            self.spools += 1;
            let process = world.start_for(clone, &world.bucket, self.spools);
            world.wait(25);
            assert!(!process.shared.is_admitted());
            world.kill(process);
        }
    }

    fn start_with_new_spool(&mut self) {
        self.spools += 1;
        self.running.push((self.spools, self.world.start(self.spools)));
    }

    /// Starts an archiver again if the last one has exited.
    fn supervise(&mut self) {
        while let Some(at) = self.running.iter().position(|(_, it)| it.exit.get().is_some()) {
            let (spool, process) = self.running.remove(at);
            self.world.kill(process);
            if self.running.is_empty() {
                self.running.push((spool, self.world.start(spool)));
            }
        }
    }

    fn restore_some_moment(&mut self) {
        let write = *self.random.choice(&self.world.cluster.history().writes).expect("a write");
        let wanted = match self.random.u32(..6) {
            0 => Wanted::End,
            1 => Wanted::Time(write.time_ms + self.random.u64(..2) * 123),
            2 => Wanted::Before(ChangeId { tick: write.id, number: 0 }),
            _ => return,
        };
        if let Err(error) = self.world.restore(wanted)
            && let Some((_, offer)) =
                error.downcast_ref().and_then(|it: &Refusal| it.offers.first())
        {
            _ = self.world.restore(*offer);
        }
    }

    fn recover(mut self) -> String {
        self.world.machine.say("> the faults end");
        self.world.bucket.faults().percent = 0;
        self.world.bucket.faults().bytes_max = None;
        // The archiver's next check of the store comes within ten intervals.
        let checked_within = 20 + 10 * self.world.options.interval.as_secs();
        let mut well_for = 0;
        for _ in 0..RECOVERY_SECONDS {
            self.world.wait(1);
            self.supervise();
            well_for = if self.world.reported_age() < 8 { well_for + 1 } else { 0 };
            if well_for > checked_within {
                break;
            }
        }
        self.world.assert_current();
        assert_eq!(self.running.len(), 1, "a second archiver ends");
        let log = self.world.machine.log();
        assert!(self.may_have_hole || !log.contains("can't be restored"), "there is a hole");
        self.world.kill(self.running.remove(0).1);
        log
    }
}
