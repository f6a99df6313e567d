//! The operator of a soak, and the accidents: rounds in which each kind strikes.

use std::path::Path;
use std::thread::{self, Scope};
use std::time::{Duration, Instant};

use flotilla_sim::Random;
use rustix::process::Signal;

use super::cluster::{Cluster, PLACES};
use super::ledger::{Counts, Ledger};
use super::session::text;
use super::{audit, strangers};
use crate::archive::wait_until_archived;
use crate::backup::{from_data, succeeded};
use crate::support::{Ailment, Process, wait_for};

/// So many values of 16 KiB are written while a node is away, which then has to catch up.
const BALLAST_KEYS: usize = 100;
/// The ways in which a node is half dead.
const AILMENTS: [Ailment; 5] = [
    Ailment::Delay(40),
    Ailment::Loss(5),
    Ailment::Loss(100),
    Ailment::SlowDisk(150),
    Ailment::Starved(80),
];
/// The choices for the keys of the operator's group.
const GROUPS: [&str; 3] = [
    "--prefix events --prefix order:",
    "--prefix jobs --prefix page: --key account:hash",
    "--prefix tokens: --prefix side: --prefix lease --prefix ballast:",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// `kill -9`, and a start a little later.
    Kill,
    /// The same for all nodes.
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
    /// A backup is restored into a second cluster, and audited there.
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
}

/// Strikes until a moment, but at least one whole round. The cluster is well afterwards.
pub(super) fn strike_until(
    until: Instant,
    cluster: &mut Cluster,
    ledger: &Ledger,
    random: &mut Random,
) {
    thread::scope(|scope| {
        let shards = cluster.shards;
        let mut operator = Operator { cluster, ledger, random, scope, added: 0, shards };
        for fault in round(operator.random) {
            operator.strike(fault);
        }
        while Instant::now() < until {
            let faults = round(operator.random).into_iter();
            faults.take_while(|_| Instant::now() < until).for_each(|fault| operator.strike(fault));
        }
        operator.cluster.wait_until_well();
        // All moves must end.
        operator.run(&format!("set shards {}", operator.shards));
    });
    assert!(ledger.times_seen("strangers at starting nodes") > 0, "no starting node was tried");
}

/// Each kind of fault. A node is added before that node is wiped and before any is removed.
fn round(random: &mut Random) -> Vec<Fault> {
    let mut faults = vec![Fault::Add, Fault::WipeAdded, Fault::Remove];
    let others =
        [Fault::Kill, Fault::KillAll, Fault::Pause, Fault::Restart, Fault::Wipe, Fault::Backup];
    let moves = [Fault::Reshard; 2].into_iter().chain([Fault::Regroup; 3]);
    let others = others
        .into_iter()
        .chain([Fault::Archive, Fault::BackupFromData, Fault::Follow])
        .chain([Fault::SwitchReads; 3]);
    for fault in others.chain(moves).chain(AILMENTS.map(Fault::Sick)) {
        faults.insert(random.position(faults.len() + 1), fault);
    }
    faults
}

struct Operator<'scope, 'env> {
    cluster: &'env mut Cluster,
    ledger: &'env Ledger,
    random: &'env mut Random,
    /// For the strangers that await starting nodes.
    scope: &'scope Scope<'scope, 'env>,
    /// The place of the node that has joined last.
    added: usize,
    /// The setting `shards`.
    shards: u64,
}

impl Operator<'_, '_> {
    fn strike(&mut self, fault: Fault) {
        // A fault that destroys nothing may strike a cluster that still recovers.
        let is_harmless = matches!(fault, Fault::Kill | Fault::KillAll | Fault::Pause);
        if !is_harmless || self.random.chance(50) {
            self.cluster.wait_until_well();
        }
        let running = self.cluster.nodes.places();
        let place = match fault {
            Fault::Add => *PLACES.iter().find(|it| !running.contains(it)).expect("one is free"),
            Fault::WipeAdded => self.added,
            _ => *self.random.pick(&running),
        };
        self.ledger.say(&match fault {
            Fault::KillAll
            | Fault::Archive
            | Fault::Backup
            | Fault::BackupFromData
            | Fault::Follow
            | Fault::Reshard
            | Fault::Regroup
            | Fault::SwitchReads => {
                format!("{fault:?}")
            }
            _ => format!("{fault:?} {}", self.cluster.nodes.address(place)),
        });
        match fault {
            Fault::Kill | Fault::Wipe | Fault::WipeAdded => {
                self.cluster.nodes.kill(place);
                if fault != Fault::Kill {
                    std::fs::remove_dir_all(self.cluster.nodes.disk(place)).expect("it is ours");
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
            Fault::Restart => {
                self.cluster.nodes.process(place).terminate();
                let status = self.cluster.nodes.process(place).wait();
                assert!(status.success(), "node {place} has not stopped in good order: {status}");
                self.cluster.nodes.kill(place);
                self.go_on_without_a_node();
                self.start(place);
            }
            Fault::Add => {
                self.added = place;
                self.start(place);
            }
            Fault::Reshard => self.reshard(),
            Fault::Regroup => self.regroup(),
            Fault::SwitchReads => self.switch_reads(),
            Fault::Remove => self.remove(place),
            Fault::Follow => self.follow_and_cut_over(&running),
            Fault::Archive => self.restore_archive(),
            Fault::Backup => self.back_up_and_restore(),
            Fault::BackupFromData => self.restore_from_disks(&running),
        }
        self.ledger.saw(&format!("{fault:?}"));
        // The next fault may strike while keys move, or leases begin and end.
        if !matches!(fault, Fault::Reshard | Fault::Regroup | Fault::SwitchReads) {
            self.watch(500, 2_000);
        }
    }

    fn reshard(&mut self) {
        let founded = self.cluster.shards;
        let others: Vec<u64> = (1..=founded + 2).filter(|shards| *shards != founded).collect();
        self.shards = if self.shards == founded { *self.random.pick(&others) } else { founded };
        self.run(&format!("set shards {} --no-wait", self.shards));
    }

    fn regroup(&mut self) {
        let change = match self.ledger.times_seen("Regroup") % 3 {
            0 => format!("add soak {}", self.random.pick(&GROUPS)),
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
        session.insist("a node reads by its lease", super::workloads::reads_by_lease);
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
        self.cluster.nodes.serve(place, place);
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
        let leave = self.cluster.nodes.verb(&["leave", &self.cluster.nodes.address(place)]);
        self.cluster.operate(leave);
        self.cluster.check_log(place);
        self.cluster.nodes.kill(place);
        self.cluster.leaving = None;
    }

    fn back_up_and_restore(&mut self) {
        let directory = tempfile::tempdir().expect("a directory for the test");
        let path = directory.path().to_str().expect("a plain path");
        let before = self.ledger.counts();
        self.cluster.operate(self.cluster.nodes.verb(&["backup", "--to", path]));
        self.restore_and_audit(directory.path(), &before);
    }

    fn restore_archive(&mut self) {
        self.cluster.start_archiver();
        let (before, archive) = (self.ledger.counts(), self.cluster.nodes.file("archive"));
        let path = archive.to_str().expect("a plain path");
        wait_until_archived(|| self.cluster.nodes.verb(&["restore", "--from", path]));
        self.restore_and_audit(&archive, &before);
    }

    /// A second cluster follows this one as it would follow a Redis, while a node restarts.
    fn follow_and_cut_over(&mut self, running: &[usize]) {
        let first = self.random.position(running.len());
        let (source, victim) = (running[first], running[(first + 1) % running.len()]);
        let Cluster { nodes, password, .. } = &*self.cluster;
        let second = Cluster::found(1, self.random.between(1, 3), nodes.host);
        let url = format!("rediss://:{password}@{}", nodes.address(source));
        let mut import = second.nodes.verb(&["import", &url, "--follow", "--replace"]);
        import.arg("--source-tls-ca").arg(nodes.file("ca.pem"));
        let mut importer = Process::start(import, &second.nodes.file("log-of-importer"));
        wait_for("the copy", || importer.printed().contains("following the source").then_some(()));
        self.cluster.nodes.kill(victim);
        self.go_on_without_a_node();
        self.start(victim);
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
        let mut disks: Vec<_> = running.iter().map(|it| self.cluster.nodes.disk(*it)).collect();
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
        let mut second = Cluster::found(1, self.random.between(1, 3), self.cluster.nodes.host);
        self.cluster.operate(second.nodes.verb(&["restore", "--from", path]));
        second.use_later_password();
        second.session(self.random.word()).insist("the audit of a restored backup", |session| {
            session.run("FCALL version 0")?;
            super::workloads::fits_budget(session)?;
            audit::check(session, self.ledger, before)
        });
    }
}
