//! Groups under load while a minority of them is in trouble. That costs the others no election, no
//! write and no read, and neither a transfer of the leadership nor a change of members takes long;
//! who is back catches up at once, although the load goes on.
//!
//! All other runs judge whether a group is alive only once every fault has ended, and a group that
//! elects, waits and begins anew all the time passes that.

use flotilla_raft::{Config, Index, Input, Recovered, ReplicaId, RequestId, Time};

use super::host::Clock;
use super::world::{Dice, MS, World};
use super::{Cluster, id, voters};

/// How often a minority gets into trouble in a run.
const ROUNDS: u64 = 3;
/// The time between two proposals at most.
const LOAD_EVERY: u64 = 12 * MS;
/// Messages and writes take so long at most here, which the limits below follow from.
const DELAY_MAX: u64 = 5 * MS;
const WRITE_MAX: u64 = 2 * MS;
/// An entry is committed, and a read is served, within this time: a few round trips, and a
/// heartbeat for a follower that was in reserve.
const ANSWERED_WITHIN: u64 = 110 * MS;
/// Somebody else leads so long after that was asked for.
const HANDED_OVER_WITHIN: u64 = 100 * MS;
/// A change of members is over after this time: a newcomer is sent all there is first.
const CHANGED_WITHIN: u64 = 600 * MS;
/// A replica that returns must get all previously committed entries within this time.
const CAUGHT_UP_WITHIN: u64 = 300 * MS;
/// The sender of a snapshot repeats a lost message after this time. If the receiver's last replies
/// are lost, the sender first repeats a chunk, and then the offer: both must fit into the limit.
const RESENT_AFTER: u64 = CAUGHT_UP_WITHIN / 3;
/// Without a leader another one is elected within this time: two timeouts and a split vote.
const ELECTED_WITHIN: u64 = 1_700 * MS;

/// A leader and what must go on under it.
struct Steady {
    leader: ReplicaId,
    /// The replicas that currently have a fault.
    out: Vec<ReplicaId>,
    /// Entries that were proposed and are not committed, with the time.
    proposed: Vec<(Index, Time)>,
    /// Reads that were asked of those who are well, with the time.
    asked: Vec<(RequestId, ReplicaId, Time)>,
}

impl Steady {
    fn under(leader: ReplicaId) -> Self {
        Self { leader, out: Vec::new(), proposed: Vec::new(), asked: Vec::new() }
    }
}

impl World {
    /// Clients go on, and nothing changes for them.
    fn go_on(&mut self, steady: &mut Steady, lasts: u64) {
        let term = self.cluster.raft(steady.leader).term();
        let end = self.cluster.now + lasts;
        while self.cluster.now < end {
            let pause = 1 + self.dice.below(LOAD_EVERY);
            self.run_until(self.cluster.now + pause);
            let raft = self.cluster.raft(steady.leader);
            let leads = raft.is_leader() && raft.term() == term;
            assert!(leads, "the trouble of a minority costs no election");
            self.load(steady);
            self.check_waits(steady);
        }
    }

    /// A proposal, and reads of some of those who are well.
    fn load(&mut self, steady: &mut Steady) {
        let (leader, now) = (steady.leader, self.cluster.now);
        if self.dice.percent(self.write_percent) {
            let before = self.cluster.raft(leader).last_index();
            self.cluster.propose(leader, &format!("{now}"));
            let last = self.cluster.raft(leader).last_index();
            assert!(last > before, "a leader without trouble takes proposals");
            steady.proposed.push((last, now));
        }
        for at in self.cluster.raft(leader).configuration().members() {
            let chance = if at == leader { 40 } else { 10 };
            // A newcomer has not heard of its leader yet.
            let knows = self.cluster.is_up(at) && self.cluster.raft(at).leader() == Some(leader);
            if knows && !steady.out.contains(&at) && self.dice.percent(chance) {
                steady.asked.push((self.cluster.read(at), at, now));
            }
        }
        if self.dice.percent(4) {
            let ids = self.cluster.ids();
            let any = ids[self.dice.below(ids.len() as u64) as usize];
            self.cluster.compact(any);
        }
    }

    /// Nobody waits for longer than messages and disks explain.
    fn check_waits(&self, steady: &mut Steady) {
        let now = self.cluster.now;
        let commit = self.cluster.raft(steady.leader).commit_index();
        steady.proposed.retain(|(index, _)| *index > commit);
        let judge = &self.cluster.judge;
        let Steady { out, asked, .. } = steady;
        let members = self.cluster.raft(steady.leader).configuration().members();
        asked.retain(|(read, at, _)| {
            !judge.served.contains_key(read) && !out.contains(at) && members.contains(at)
        });
        let late = |since: Time| now.since(since) > ANSWERED_WITHIN;
        let entry = steady.proposed.iter().find(|(_, since)| late(*since));
        assert!(entry.is_none(), "an entry is committed in time while a minority is in trouble");
        let read = asked.iter().find(|(.., since)| late(*since));
        assert!(read.is_none(), "a read is served in time while a minority is in trouble");
    }

    /// Something is wrong with a replica, in one of many ways, while all others go on.
    fn trouble(&mut self, steady: &mut Steady, at: ReplicaId) {
        let others: Vec<ReplicaId> =
            self.cluster.ids().into_iter().filter(|other| *other != at).collect();
        let (told, lasts) = (self.dice.percent(50), (400 + self.dice.below(600)) * MS);
        match self.dice.below(10) {
            0 => self.part(at, &others, (true, true), told),
            1 => self.part(at, &others, (true, false), told),
            2 => self.part(at, &others, (false, true), told),
            3 => {
                for _ in 0..4 {
                    self.part(at, &others, (true, true), told);
                    self.go_on(steady, lasts / 8);
                    self.join_again(at, &others, told);
                    self.go_on(steady, lasts / 8);
                }
            }
            4 => {
                for _ in 0..3 {
                    self.fall(at);
                    self.go_on(steady, lasts / 6);
                    self.cluster.restart(at);
                    self.go_on(steady, lasts / 6);
                }
                self.fall(at);
            }
            5 => {
                let late = (50 + self.dice.below(250)) * MS;
                for &other in &others {
                    self.slow.extend([((at, other), late), ((other, at), late)]);
                }
            }
            6 => self.cluster.host_mut(at).disk_hangs = true,
            // All others hear the leader, and this one hears them.
            7 => self.part(at, &[steady.leader], (true, true), told),
            8 => self.part(at, &[steady.leader], (true, false), told),
            _ => self.starved.push(at),
        }
        self.go_on(steady, lasts);
        self.slow.clear();
        self.starved.clear();
        self.cluster.host_mut(at).disk_hangs = false;
        if !self.cluster.is_up(at) {
            self.cluster.restart(at);
        }
        let told = told || self.dice.percent(50);
        self.join_again(at, &others, told);
    }

    /// A replica does not hear the others, or is not heard; the hosts may notice.
    fn part(
        &mut self,
        at: ReplicaId,
        others: &[ReplicaId],
        (deaf, dumb): (bool, bool),
        told: bool,
    ) {
        for &other in others {
            if deaf {
                self.cut.push((other, at));
            }
            if dumb {
                self.cut.push((at, other));
            }
            if told {
                self.cluster.step(other, Input::PeerGone(at));
                self.cluster.step(at, Input::PeerGone(other));
            }
        }
    }

    fn join_again(&mut self, at: ReplicaId, others: &[ReplicaId], told: bool) {
        self.cut.clear();
        for &other in others.iter().filter(|_| told) {
            self.cluster.step(other, Input::PeerAlive(at));
            self.cluster.step(at, Input::PeerAlive(other));
        }
    }

    fn fall(&mut self, at: ReplicaId) {
        self.disks.retain(|disk| disk.0 != at);
        let kept = self.dice.below(4) as usize;
        self.cluster.crash(at, kept);
    }

    /// A recovered replica soon has all previously committed entries, although writes continue.
    fn catch_up(&mut self, steady: &mut Steady, at: ReplicaId) {
        let committed = self.cluster.judge.committed_index();
        let until = self.cluster.now + CAUGHT_UP_WITHIN;
        while self.cluster.host(at).applied_index() < committed {
            assert!(self.cluster.now < until, "who is back catches up while the load goes on");
            self.go_on(steady, LOAD_EVERY);
        }
    }

    /// The lead goes to somebody who is well, while clients go on.
    fn hand_over(&mut self, steady: &mut Steady) {
        let leader = steady.leader;
        let mut able = self.cluster.raft(leader).configuration().voters.clone();
        able.retain(|at| *at != leader && !steady.out.contains(at));
        if able.is_empty() {
            return;
        }
        let to = able[self.dice.below(able.len() as u64) as usize];
        let term = self.cluster.raft(leader).term();
        let until = self.cluster.now + HANDED_OVER_WITHIN;
        while !self.cluster.raft(to).is_leader() {
            // It is refused while the leader finds out how far somebody is who has just come back.
            self.cluster.transfer(leader, to);
            assert!(self.cluster.now < until, "the lead is handed over while clients go on");
            let pause = 1 + self.dice.below(LOAD_EVERY / 4);
            self.run_until(self.cluster.now + pause);
            self.cluster.propose(leader, "meanwhile");
            self.cluster.read(leader);
        }
        assert_eq!(self.cluster.raft(to).term(), term.next(), "it takes one election");
        *steady = Steady { out: std::mem::take(&mut steady.out), ..Steady::under(to) };
        // All others have to hear of it before they can ask it.
        self.run_until(self.cluster.now + 2 * DELAY_MAX);
    }

    /// Members come and go, while clients go on.
    fn change_members(&mut self, steady: &mut Steady) {
        let leader = steady.leader;
        let mut voters = self.cluster.raft(leader).configuration().voters.clone();
        let mut learners = self.cluster.raft(leader).configuration().learners.clone();
        let highest = self.cluster.ids().into_iter().max().expect("a group has replicas");
        let leaves = voters.iter().rposition(|at| *at != leader);
        let leaves = leaves.expect("a group has others than its leader");
        match self.dice.below(4) {
            0 if voters.len() > 3 => {
                voters.remove(leaves);
            }
            1 => {
                self.cluster.join(id(highest.0 + 1));
                learners.push(id(highest.0 + 1));
            }
            2 if voters.len() < 5 => {
                self.cluster.join(id(highest.0 + 1));
                voters.push(id(highest.0 + 1));
            }
            _ => {
                self.cluster.join(id(highest.0 + 1));
                voters.remove(leaves);
                voters.push(id(highest.0 + 1));
            }
        }
        let done = self.cluster.judge.changes_done;
        let until = self.cluster.now + CHANGED_WITHIN;
        self.cluster.change(leader, &voters, &learners);
        while self.cluster.judge.changes_done == done {
            assert!(self.cluster.now < until, "members change while clients go on");
            self.go_on(steady, LOAD_EVERY);
        }
    }

    /// The leader is gone: the others elect one of them.
    fn lose_leader(&mut self, steady: &mut Steady) {
        let (gone, told) = (steady.leader, self.dice.percent(50));
        self.fall(gone);
        for other in self.cluster.ids().into_iter().filter(|_| told) {
            self.cluster.step(other, Input::PeerGone(gone));
        }
        let until = self.cluster.now + ELECTED_WITHIN;
        let next = loop {
            assert!(self.cluster.now < until, "those who are left elect one of them");
            self.run_until(self.cluster.now + 5 * MS);
            // A removed replica may win while it takes its removal for uncommitted, and then
            // transfers the leadership at once [Thesis §4.2.2]. The deadline covers that transfer.
            let leads = |at: &ReplicaId| {
                let raft = self.cluster.host(*at).raft.as_ref();
                raft.is_some_and(|raft| raft.is_leader() && raft.is_voter())
            };
            if let Some(next) = self.cluster.ids().into_iter().find(leads) {
                break next;
            }
        };
        *steady = Steady { out: vec![gone], ..Steady::under(next) };
        self.run_until(self.cluster.now + 2 * DELAY_MAX);
        self.go_on(steady, 100 * MS);
        self.cluster.restart(gone);
        self.catch_up(steady, gone);
        steady.out.clear();
    }
}

/// A minority is in trouble, again and again, and the rest goes on.
pub(super) fn run_steady(seed: u64) -> World {
    let mut dice = Dice::of(seed);
    let mut configuration = voters([3, 3, 5][dice.below(3) as usize]);
    configuration.lease = [0, 0, 100, 200][dice.below(4) as usize] * MS;
    let reserve_period = [0, 0, 10, 50][dice.below(4) as usize] * MS;
    let max_held_bytes = [0, 5_000][dice.below(2) as usize];
    let max_trailing_bytes = [0, 2_000][dice.below(2) as usize];
    let config =
        |id| Config { reserve_period, max_held_bytes, max_trailing_bytes, ..Config::new(id, seed) };
    let mut cluster = Cluster::with(&configuration, |_| Recovered::default(), config);
    for host in cluster.hosts.values_mut() {
        let clock = Clock { per_mille: 980 + dice.below(41), offset: dice.below(1_000 * MS) };
        host.set_clock(clock, Time(0));
        host.transfers.chunking.chunk_bytes = 4_000;
        host.transfers.chunking.sender.retry = RESENT_AFTER;
    }
    let (delay_max, write_max) = (MS + dice.below(DELAY_MAX - MS), 1 + dice.below(WRITE_MAX));
    let calm = World::without_faults(cluster, dice);
    let mut world = World { delay_max, write_max, ..calm };
    world.run_until(Time(2_000 * MS));
    let leader = world.cluster.leader().expect("a group without faults has a leader");
    let mut steady = Steady::under(leader);
    for _ in 0..ROUNDS {
        // Where nobody writes, who is in trouble has a log that others would vote for.
        world.write_percent = [100, 100, 0][world.dice.below(3) as usize];
        world.go_on(&mut steady, 50 * MS);
        let mut others = world.cluster.raft(steady.leader).configuration().voters.clone();
        others.retain(|at| *at != steady.leader);
        let at = others[world.dice.below(others.len() as u64) as usize];
        steady.out = vec![at];
        world.trouble(&mut steady, at);
        world.catch_up(&mut steady, at);
        steady.out.clear();
        match world.dice.below(5) {
            0 | 1 => world.hand_over(&mut steady),
            2 | 3 => world.change_members(&mut steady),
            _ => world.lose_leader(&mut steady),
        }
        world.cluster.judge.check_logs(&world.cluster.hosts);
    }
    world
}
