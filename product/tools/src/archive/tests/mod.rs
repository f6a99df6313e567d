//! The real archiver and the real restore, against a store that misbehaves, in virtual time.
//!
//! Every restore here must give exactly the moment that it prints, or fail.

mod bucket;
mod cases;
mod cluster;
mod duties;
mod leases;
mod machine;
mod seeds;

use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use flotilla_archive::Segment;
use flotilla_cli::progress::Progress;
use tempfile::TempDir;

use self::bucket::Bucket;
use self::cluster::{Model, TICK_EVERY};
use self::machine::Machine;
use super::archiver::{Options, Shared, Worker};
use super::choice::{Refusal, Wanted};
use super::host::Host as _;
use crate::restore::Contents;

struct World {
    seed: u64,
    machine: Machine,
    bucket: Bucket,
    cluster: Model,
    options: Options,
    spools: TempDir,
}

/// A running archiver.
struct Process {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
    /// The error with which it has ended.
    exit: Arc<OnceLock<String>>,
}

impl World {
    fn new(seed: u64) -> Self {
        let machine = Machine::default();
        let options = Options {
            name: "archive".to_owned(),
            place: 1,
            keep_ms: None,
            interval: Duration::from_secs(1),
            spool_bytes: u64::MAX,
            takes_over: false,
        };
        // On a disk, the spool's syncs would take most of the time.
        let spools = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
        Self {
            seed,
            bucket: Bucket::new(machine.clone(), seed),
            cluster: Model::new(machine.clone()),
            machine,
            options,
            spools: spools.expect("a directory for the test"),
        }
    }

    /// Starts an archiver with the spool of this number.
    fn start(&self, spool: u32) -> Process {
        self.start_for(&self.cluster, &self.bucket, spool)
    }

    fn start_for(&self, cluster: &Model, bucket: &Bucket, spool: u32) -> Process {
        self.machine.say(&format!("> start with spool {spool}"));
        let spool = self.spools.path().join(spool.to_string());
        let shared =
            Shared::new(self.options.clone(), bucket.store(), Box::new(cluster.clone()), &spool);
        let shared = Arc::new(shared.expect("the spool is free"));
        let exit = Arc::new(OnceLock::new());
        let spawn = |mut worker: Worker| {
            let shared = Arc::clone(&shared);
            let exit = Arc::clone(&exit);
            let machine = self.machine.clone();
            self.machine.spawn(move || {
                while !shared.store.is_ending() {
                    match worker.step(&shared) {
                        Ok(pause) => machine.sleep(pause),
                        Err(error) => {
                            machine.say(exit.get_or_init(|| format!("error: {error:#}")));
                            shared.store.end_within(Duration::ZERO);
                        }
                    }
                }
            })
        };
        let threads = Worker::writing().into_iter().chain(Worker::reading()).map(spawn).collect();
        Process { shared, threads, exit }
    }

    /// Cuts a process off from the store in the middle of its requests, and waits for its end.
    fn kill(&self, process: Process) {
        process.shared.store.end_within(Duration::ZERO);
        while Arc::strong_count(&process.shared) > 1 {
            self.wait(1);
        }
        for thread in process.threads {
            thread.join().expect("the archiver does not panic");
        }
    }

    fn wait(&self, seconds: u64) {
        self.machine.sleep(Duration::from_secs(seconds));
    }

    /// Sets the clocks of the cluster and of the archiver wrong for a while.
    fn step_clocks(&self, ahead_ms: i64, seconds: u64) {
        drop(self.cluster.history());
        self.machine.set_clock_ahead(ahead_ms);
        self.wait(seconds);
        drop(self.cluster.history());
        self.machine.set_clock_ahead(0);
    }

    fn last_segment(&self) -> Option<Segment> {
        let files = self.bucket.files("/log/");
        files.iter().filter_map(|(name, _)| Segment::of_name(name)).max_by_key(|it| it.finish())
    }

    /// The age of the moment that the archiver has reported as restorable, seconds.
    fn reported_age(&self) -> u64 {
        let stored_ms = self.cluster.history().reader.as_ref().map_or(0, |it| it.stored_ms);
        self.machine.wall_ms().abs_diff(stored_ms) / 1_000
    }

    /// Restores a moment, checks it, and returns its number of writes.
    fn restore(&self, wanted: Wanted) -> anyhow::Result<usize> {
        self.machine.say(&format!("> restore {wanted:?}"));
        let evidence = self.last_segment().map_or(0, |last| last.end);
        let contents = Contents::read(&self.bucket.store(), Some(wanted), &mut Progress::new())?;
        let mut value = Vec::new();
        contents.each_key(&mut |item| {
            item.commands(&mut |set| value.extend_from_slice(set[2]));
            Ok(())
        })?;
        let reached_ms = contents.moment.expect("the store has an archive").reached_ms;
        self.machine.sleep(TICK_EVERY);
        let history = self.cluster.history();
        assert!(history.value().starts_with(&value), "{}", value.escape_ascii());
        let last = history.writes[value.len() - 1];
        let next = history.writes[value.len()];
        let facts = format!("{wanted:?} has reached {reached_ms}, between {last:?} and {next:?}");
        // A time within a step of the clocks belongs to either side.
        let is_near = |ms: u64| {
            let tick_ms = TICK_EVERY.as_millis() as u64;
            (last.time_ms..=last.time_ms + tick_ms).contains(&ms)
                || (next.time_ms - tick_ms..next.time_ms).contains(&ms)
        };
        assert!(reached_ms <= last.time_ms || is_near(reached_ms), "{facts}");
        let is_wanted = match wanted {
            Wanted::Time(ms) => is_near(ms) || (last.time_ms..next.time_ms).contains(&ms),
            Wanted::Before(id) => last.id < id.tick && id.tick <= next.id,
            _ => evidence <= last.id,
        };
        assert!(is_wanted, "{facts}");
        Ok(value.len())
    }

    fn refusal(&self, wanted: Wanted) -> Refusal {
        self.restore(wanted).expect_err("it is refused").downcast().expect("a refusal")
    }

    /// Checks that the archive's end is recent, and that the cluster knows it.
    #[track_caller]
    fn assert_current(&self) {
        let seconds_max = 9 + self.options.interval.as_secs();
        let written = self.cluster.history().writes.len();
        assert!(self.reported_age() < seconds_max, "the age is {} s", self.reported_age());
        let restored = self.restore(Wanted::End).expect("the end can be restored");
        let lag = TICK_EVERY * written.saturating_sub(restored) as u32;
        assert!(lag.as_secs() < seconds_max, "{restored} of {written} writes");
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let files: Vec<_> = self.bucket.files("").into_iter().map(|(name, _)| name).collect();
            eprintln!("{}\n{}\nthe seed was {}", files.join("\n"), self.machine.log(), self.seed);
        }
    }
}
