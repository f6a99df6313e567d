//! The operator of a soak, and the accidents.

use std::path::Path;
use std::thread::{self, Scope};
use std::time::{Duration, Instant};

use flotilla_shard::{FEATURE_LEVEL, OLDEST_SERVED_LEVEL};
use flotilla_sim::Random;
use rustix::process::Signal;

use super::deployment::{Deployment, PLACES};
use super::ledger::{Counts, Ledger};
use super::plan::Plan;
use super::roster::Duty;
use super::rotation::Rotation;
use super::session::{Session, Setback, claim, number, text};
use super::workloads::reports;
use super::{audit, strangers, workloads};
use crate::archive::wait_until_archived;
use crate::backup::{from_data, succeeded};
use crate::support::{Ailment, ClusterExt as _, Process, wait_for};

/// So many values of 16 KiB are written while a node is away, which then has to catch up.
const BALLAST_KEYS: usize = 100;
const SAVE_ATTEMPTS_MAX: usize = 3;
/// The choices for the keys of the operator's group, beside the reports.
const GROUPS: [&str; 3] = [
    "--prefix events --prefix order:",
    "--prefix jobs --prefix page: --key account:hash",
    "--prefix tokens: --prefix side: --prefix lease --prefix ballast:",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// `kill -9`, and a start a little later.
    Kill,
    /// The same for the leader of a shard.
    KillLeader(u32),
    /// The same, and the node comes back at another address.
    Readdress,
    /// All nodes are killed and started.
    KillAll,
    /// `SIGSTOP`, for up to a few election time-outs.
    Pause,
    /// A node is half dead until the others have named it, and a little longer.
    Sick(Ailment),
    /// `SIGTERM`, and a start.
    Restart,
    /// A node starts with an empty disk.
    Wipe,
    /// A node joins.
    Add,
    /// The node that has joined last starts with an empty disk.
    WipeAdded,
    /// Any node leaves.
    Remove,
    /// A backup and a dump are each loaded into a second cluster, and audited there.
    Backup,
    /// The archiver is killed and started, and the end of its archive is restored and audited.
    Archive,
    /// All nodes are killed, and a backup from one disk is restored and audited.
    BackupFromData,
    /// A second cluster imports and follows this one, and is audited.
    Follow,
    /// The number of shards changes, or returns to that of the founding.
    Reshard,
    /// The operator's group is added, moved or removed, in turn.
    Regroup,
    /// Read leases are turned on and off, in turn.
    SwitchReads,
    /// The secret, the certificate and the CA take one step of their rotation.
    Rotate,
    /// The node at a place restarts with the program under test.
    Upgrade(usize),
    /// The node at a place restarts with the old release.
    Downgrade(usize),
    /// All nodes are killed, and start with the program under test. Each is killed once more.
    Migrate,
    /// The cluster goes to the latest feature level.
    FinishUpgrade,
}

/// Strikes until a moment, but at least one whole round. The cluster is well afterwards.
pub(super) fn strike_until(
    until: Instant,
    cluster: &mut Deployment,
    ledger: &Ledger,
    random: &mut Random,
) {
    thread::scope(|scope| {
        let shards = cluster.shards;
        let rotation = Rotation::default();
        let mut operator = Operator { cluster, ledger, random, scope, added: 0, shards, rotation };
        let plan = operator.cluster.plan;
        let is_upgrade = plan.begins_old();
        if is_upgrade {
            operator.check_stage();
        }
        for fault in plan.round(shards, operator.random) {
            operator.strike(fault);
            if is_upgrade {
                operator.check_stage();
            }
        }
        let answered = operator.check_histories();
        assert!(answered >= plan.operations_min(), "only {answered} operations were recorded");
        // A cluster is upgraded once.
        while Instant::now() < until && !is_upgrade {
            let faults = plan.round(shards, operator.random).into_iter();
            faults.take_while(|_| Instant::now() < until).for_each(|fault| operator.strike(fault));
            operator.check_histories();
        }
        // All moves must end.
        operator.run(&format!("set shards {}", operator.shards));
    });
    assert!(ledger.times_seen("strangers at starting nodes") > 0, "no starting node was tried");
}

struct Operator<'scope, 'env> {
    cluster: &'env mut Deployment,
    ledger: &'env Ledger,
    random: &'env mut Random,
    /// For the strangers that await starting nodes.
    scope: &'scope Scope<'scope, 'env>,
    /// The place of the node that has joined last.
    added: usize,
    /// The setting `shards`.
    shards: u64,
    rotation: Rotation,
}

impl Operator<'_, '_> {
    fn strike(&mut self, fault: Fault) {
        // A fault that destroys nothing may strike a cluster that still recovers.
        let waits = match fault {
            Fault::Kill | Fault::KillAll | Fault::Pause => self.random.chance(50),
            Fault::KillLeader(_) => false,
            _ => true,
        };
        if waits {
            self.cluster.wait_until_well();
        }
        let place = match fault {
            Fault::Add => self.free_place(),
            Fault::WipeAdded => self.added,
            Fault::KillLeader(shard) => self.cluster.nodes.leader(shard),
            Fault::Upgrade(place) | Fault::Downgrade(place) => place,
            _ => *self.random.pick(&self.cluster.nodes.running()),
        };
        self.ledger.say(&match fault {
            Fault::KillAll
            | Fault::Archive
            | Fault::Backup
            | Fault::BackupFromData
            | Fault::FinishUpgrade
            | Fault::Follow
            | Fault::Migrate
            | Fault::Reshard
            | Fault::Regroup
            | Fault::Rotate
            | Fault::SwitchReads => {
                format!("{fault:?}")
            }
            _ => format!("{fault:?} {}", self.cluster.nodes.address(place)),
        });
        self.inject(fault, place);
        self.ledger.saw(&format!("{fault:?}"));
        if self.cluster.plan.spares_clients() {
            // A node with a new disk or address is no replacement for the next victim yet.
            if waits {
                self.cluster.wait_until_well();
            }
            self.cluster.wait_until_serving();
        }
        // The next fault may strike while keys move, or leases begin and end, or files change.
        if !matches!(fault, Fault::Reshard | Fault::Regroup | Fault::SwitchReads | Fault::Rotate) {
            self.watch(500, 2_000);
        }
    }

    fn inject(&mut self, fault: Fault, place: usize) {
        let running = self.cluster.nodes.running();
        match fault {
            Fault::Kill | Fault::KillLeader(_) | Fault::Wipe | Fault::WipeAdded => {
                self.kill(place);
                if matches!(fault, Fault::Wipe | Fault::WipeAdded) {
                    std::fs::remove_dir_all(self.cluster.nodes.data(place)).expect("it is ours");
                }
                self.go_on_without_a_node();
                self.start(place);
            }
            Fault::KillAll => {
                for place in &running {
                    self.cluster.nodes.kill(*place);
                }
                for place in &running {
                    self.start(*place);
                }
            }
            Fault::Pause => {
                self.cluster.nodes.process(place).signal(Signal::STOP);
                self.watch(500, 3_000);
                self.cluster.nodes.process(place).signal(Signal::CONT);
            }
            Fault::Sick(ailment) => {
                self.cluster.nodes.sicken(place, ailment);
                self.cluster.wait_until_named(place, ailment.claim());
                self.watch(1_000, 5_000);
                self.cluster.nodes.cure();
            }
            Fault::Restart => self.restart(place),
            Fault::Readdress => self.readdress(place),
            Fault::Upgrade(_) => {
                self.cluster.old_places.remove(&place);
                self.replace_program(place, FEATURE_LEVEL);
            }
            Fault::Downgrade(_) => {
                self.cluster.old_places.insert(place);
                self.replace_program(place, self.cluster.plan.first_level());
            }
            Fault::Migrate => self.migrate(&running),
            Fault::FinishUpgrade => self.finish_upgrade(place),
            Fault::Add => {
                self.added = place;
                self.start(place);
            }
            Fault::Reshard => self.reshard(),
            Fault::Regroup => self.regroup(),
            Fault::SwitchReads => self.switch_reads(),
            Fault::Rotate => self.rotation.step(&mut self.cluster.nodes, self.random.word()),
            Fault::Remove => self.remove(place),
            Fault::Follow => self.follow_and_cut_over(&running),
            Fault::Archive => self.restore_archive(),
            Fault::Backup => {
                self.back_up_and_restore();
                self.save_and_import(&running);
            }
            Fault::BackupFromData => self.restore_from_disks(&running),
        }
    }

    /// Checks a stage of an upgrade through every node, which the workloads' random choice of nodes
    /// does not ensure. The stage lasts until the load has got on.
    fn check_stage(&mut self) {
        let ledger = self.ledger;
        let transactions = ledger.times_seen("transactions");
        for place in self.cluster.nodes.running() {
            let mut session = self.session_at(place);
            if self.cluster.plan.has_reports() {
                session.insist(&format!("node {place} finds hashes"), workloads::search_hashes);
                session.insist(&format!("node {place} edits and finds a report"), |session| {
                    reports::edit_as_operator(session, ledger)
                });
            }
            session.insist(&format!("the audit through node {place}"), |session| {
                audit::check(session, ledger, &ledger.counts())
            });
        }
        wait_for("a transaction of the load", || {
            (ledger.times_seen("transactions") > transactions).then_some(())
        });
    }

    /// Checks the recorded histories through every node, and returns their answered operations.
    fn check_histories(&mut self) -> usize {
        self.cluster.wait_until_well();
        let running = self.cluster.nodes.running().into_iter();
        let mut sessions: Vec<_> = running.map(|place| self.session_at(place)).collect();
        let answered = self.ledger.histories.check(&mut sessions);
        self.ledger.say(&format!("{answered} operations are linearizable"));
        answered
    }

    fn session_at(&mut self, place: usize) -> Session {
        self.cluster.session(self.random.word()).with_node(self.cluster.nodes.address(place))
    }

    fn free_place(&self) -> usize {
        let running = self.cluster.nodes.running();
        *PLACES.iter().find(|place| !running.contains(place)).expect("one is free")
    }

    fn kill(&mut self, place: usize) {
        self.cluster.set_duty(place, Duty::Off);
        self.cluster.nodes.kill(place);
    }

    fn restart(&mut self, place: usize) {
        self.cluster.set_duty(place, Duty::Off);
        self.cluster.nodes.process(place).terminate();
        let status = self.cluster.nodes.process(place).wait();
        assert!(status.success(), "node {place} has not stopped in good order: {status}");
        self.kill(place);
        self.go_on_without_a_node();
        self.start(place);
    }

    fn readdress(&mut self, place: usize) {
        let next = self.free_place();
        self.kill(place);
        let nodes = &self.cluster.nodes;
        std::fs::remove_dir_all(nodes.data(next)).expect("a node has left its disk there");
        std::fs::rename(nodes.data(place), nodes.data(next)).expect("both are ours");
        self.go_on_without_a_node();
        self.start(next);
    }

    /// Restarts a node, whose program must then know this level. The cluster keeps its own level.
    fn replace_program(&mut self, place: usize, known_level: u8) {
        self.restart(place);
        self.cluster.wait_until_well();
        let status = self.cluster.nodes.status(place);
        assert_eq!(status.known_level, known_level, "node {place} runs another program");
        assert_eq!(status.level, self.cluster.plan.first_level());
        if !self.cluster.old_places.is_empty() && known_level > status.level {
            let (code, said) = self.cluster.nodes.run(&["upgrade", "--finish"]);
            assert!(code == Some(1) && said.contains("install this version on"), "{said}");
        }
        self.session_at(place).insist("the node reads by its lease", workloads::reads_by_lease);
    }

    /// The kills leave prepared transactions in the old logs, and then strike the migration.
    fn migrate(&mut self, running: &[usize]) {
        assert_eq!(self.cluster.nodes.status(running[0]).level, self.cluster.plan.first_level());
        self.cluster.stop_archiver();
        for place in running {
            self.kill(*place);
        }
        self.cluster.old_places.clear();
        for place in running {
            self.start(*place);
        }
        for place in running {
            self.watch(100, 700);
            self.kill(*place);
            self.start(*place);
        }
        self.cluster.wait_until_well();
        for place in running {
            assert_eq!(self.cluster.nodes.status(*place).level, OLDEST_SERVED_LEVEL);
        }
        self.cluster.start_archiver();
    }

    /// Closes the way back: the old program then refuses the disk at a place, and spoils nothing.
    fn finish_upgrade(&mut self, place: usize) {
        self.run("upgrade --finish");
        wait_for("the node is at the new level", || {
            (self.cluster.nodes.status(place).level == FEATURE_LEVEL).then_some(())
        });
        self.watch(1_000, 2_000);
        self.cluster.set_duty(place, Duty::Off);
        self.cluster.nodes.stop(place);
        self.cluster.old_places.insert(place);
        self.cluster.start_node(place);
        assert!(!self.cluster.nodes.process(place).wait().success());
        self.cluster.nodes.wait_until_it_says(place, "install a later one");
        self.cluster.old_places.clear();
        self.start(place);
    }

    fn reshard(&mut self) {
        let founded = self.cluster.shards;
        let others: Vec<u64> = (1..=founded + 2).filter(|shards| *shards != founded).collect();
        self.shards = if self.shards == founded { *self.random.pick(&others) } else { founded };
        self.run(&format!("set shards {} --no-wait", self.shards));
    }

    fn regroup(&mut self) {
        let change = match self.ledger.times_seen("Regroup") % 3 {
            0 => format!("add soak --prefix report: {}", self.random.pick(&GROUPS)),
            1 => format!("move soak {}", self.random.between(1, self.shards)),
            _ => "remove soak".to_owned(),
        };
        self.run(&format!("groups {change} --no-wait"));
    }

    fn switch_reads(&mut self) {
        if self.ledger.times_seen("SwitchReads") % 2 == 1 {
            return self.run("set reads quorum");
        }
        self.run("set reads lease");
        let mut session = self.cluster.session(self.random.word());
        session.insist("a node reads by its lease", workloads::reads_by_lease);
    }

    fn run(&mut self, line: &str) {
        self.ledger.say(line);
        self.cluster.operate(self.cluster.nodes.verb(&line.split(' ').collect::<Vec<_>>()));
    }

    fn watch(&mut self, least_ms: u64, most_ms: u64) {
        self.cluster.watch_for(Duration::from_millis(self.random.between(least_ms, most_ms)));
    }

    fn start(&mut self, place: usize) {
        let (stranger, ledger) = (self.cluster.stranger(&[place], self.random.word()), self.ledger);
        self.scope.spawn(move || strangers::await_node(stranger, ledger));
        self.cluster.start_node(place);
    }

    /// Lets the others get ahead of a node that is down. They may lack a majority meanwhile.
    fn go_on_without_a_node(&mut self) {
        self.watch(200, 2_000);
        let mut session = self.cluster.session(self.random.word());
        let value: String = (0..1_024).map(|_| self.random.word().to_string()).collect();
        let commands: Vec<String> =
            (0..BALLAST_KEYS).map(|key| format!("SET ballast:{key} {value:.16384}")).collect();
        if PLACES.iter().any(|_| session.connect().is_ok()) {
            let commands: Vec<Vec<_>> = commands.iter().map(|it| it.split(' ').collect()).collect();
            // Nothing reads these keys.
            let _ = session.exchange(&commands);
        }
    }

    /// Has a node leave. Its disk stays, so that a later node at this place starts with that disk.
    fn remove(&mut self, place: usize) {
        self.cluster.leaving = Some(place);
        self.cluster.set_duty(place, Duty::Leaving);
        let leave = self.cluster.nodes.verb(&["leave", &self.cluster.nodes.address(place)]);
        self.cluster.operate(leave);
        self.cluster.check_log(place);
        self.kill(place);
        self.cluster.leaving = None;
    }

    fn back_up_and_restore(&mut self) {
        let directory = tempfile::tempdir().expect("a directory for the test");
        let path = directory.path().to_str().expect("a plain path");
        let before = self.ledger.counts();
        self.cluster.operate(self.cluster.nodes.verb(&["backup", "--to", path]));
        self.restore_and_audit(directory.path(), &before);
    }

    fn save_and_import(&mut self, running: &[usize]) {
        let place = *self.random.pick(running);
        let before = self.ledger.counts();
        let session = self.cluster.session(self.random.word());
        let mut session = session.with_node(self.cluster.nodes.address(place));
        // Under load, a save can outlast a client's timeout, or find the shards locked.
        let is_saved = (0..SAVE_ATTEMPTS_MAX).any(|_| save_in_background(&mut session));
        assert!(is_saved, "no save succeeds");

        let second = self.cluster.found_second(1);
        let mut import = second.nodes.verb(&["import"]);
        import.arg(self.cluster.nodes.data(place).join("dump.rdb"));
        self.cluster.operate(import);
        second.session(self.random.word()).insist("the audit of an imported dump", |session| {
            session.run("FCALL version 0")?;
            audit::check(session, self.ledger, &before)
        });
    }

    fn restore_archive(&mut self) {
        self.cluster.start_archiver();
        let (before, archive) = (self.ledger.counts(), self.cluster.nodes.file("archive"));
        let path = archive.to_str().expect("a plain path");
        wait_until_archived(|| self.cluster.nodes.verb(&["restore", "--from", path]));
        self.restore_and_audit(&archive, &before);
    }

    /// A second cluster follows this one as it would follow a Redis, while a node restarts. Of
    /// several shards it takes only database 0, and serves another database meanwhile.
    fn follow_and_cut_over(&mut self, running: &[usize]) {
        let first = self.random.position(running.len());
        let (source, victim) = (running[first], running[(first + 1) % running.len()]);
        let Deployment { nodes, password, .. } = &*self.cluster;
        let second = self.cluster.found_second(self.random.between(1, 3));
        let url = format!("rediss://:{password}@{}", nodes.address(source));
        let mut import = second.nodes.verb(&["import", &url, "--follow", "--replace"]);
        import.arg("--source-tls-ca").arg(nodes.file("ca.pem"));
        let is_partial = self.cluster.shards > 1 && self.random.chance(50);
        if is_partial {
            import.args(["--db", "0"]);
            count_in_own_database(&mut second.session(0), 1);
        }
        let mut importer = Process::start(import, &second.nodes.file("log-of-importer"));
        wait_for("the copy", || importer.printed().contains("following the source").then_some(()));
        self.cluster.nodes.kill(victim);
        self.go_on_without_a_node();
        self.start(victim);
        if is_partial {
            count_in_own_database(&mut second.session(0), 2);
        }
        let (before, mark) = (self.ledger.counts(), self.random.word() >> 1);
        self.cluster.session(mark).insist("a mark behind the counts", |session| {
            session.run(&format!("SET {{counts}}:mark {mark}")).map(drop)
        });
        let mut session = second.session(mark);
        wait_for("the mark", || {
            session.run("GET {counts}:mark").ok().filter(|it| text(it) == mark.to_string())
        });
        self.cluster.operate(second.nodes.verb(&["import", "--cut-over", "--force"]));
        assert!(importer.wait().success() && !importer.printed().contains("unsupported:"));
        session.insist("the audit of an import", |session| {
            session.run("FCALL version 0")?;
            audit::check(session, self.ledger, &before)
        });
    }

    /// Uses one disk of three, which may lack the last writes, or a majority of each shard's disks.
    fn restore_from_disks(&mut self, running: &[usize]) {
        let directory = tempfile::tempdir().expect("a directory for the test");
        let mut disks: Vec<_> = running.iter().map(|it| self.cluster.nodes.data(*it)).collect();
        let mut before = self.ledger.counts();
        if running.len() == 3 {
            (disks, before) = (vec![self.random.pick(&disks).clone()], Counts::new());
        }
        for place in running {
            self.cluster.nodes.kill(*place);
        }
        let said = succeeded(from_data(&disks, directory.path()));
        for place in running {
            self.start(*place);
        }
        if said.to_lowercase().contains("may be partial") {
            assert_eq!(disks.len(), 1, "all disks together have whole transactions: {said}");
            self.ledger.say(&said);
            return;
        }
        self.restore_and_audit(directory.path(), &before);
    }

    fn restore_and_audit(&mut self, backup: &Path, before: &Counts) {
        let path = backup.to_str().expect("a plain path");
        let mut second = self.cluster.found_second(self.random.between(1, 3));
        self.cluster.operate(second.nodes.verb(&["restore", "--from", path]));
        second.use_later_password();
        second.session(self.random.word()).insist("the audit of a restored backup", |session| {
            session.run("FCALL version 0")?;
            workloads::fits_budget(session)?;
            if self.cluster.plan == Plan::Everything {
                workloads::quotas::check_setting(session)?;
            }
            if self.cluster.plan.has_reports() {
                reports::check_index(session)?;
            }
            audit::check(session, self.ledger, before)
        });
    }
}

/// Increments a key of a database that no import touches. The key must reach this value.
fn count_in_own_database(session: &mut Session, expected: i64) {
    session.insist("a write beside an import", |session| {
        let count = number(&session.pipeline(&["SELECT 5", "INCR own"])?[1])?;
        claim!(count == expected, "the cluster's own key counts {count}, not {expected}");
        Ok(())
    });
}

/// Sends `BGSAVE` and waits for its end, as a backup script does. Returns whether it has succeeded.
fn save_in_background(session: &mut Session) -> bool {
    session.insist("BGSAVE", |session| session.run("BGSAVE").map(drop));
    let mut info = String::new();
    session.insist("the end of the save", |session| {
        text(&session.run("INFO persistence")?).clone_into(&mut info);
        if info.contains("rdb_bgsave_in_progress:0") { Ok(()) } else { Err(Setback::Idle) }
    });
    info.contains("rdb_last_bgsave_status:ok")
}
