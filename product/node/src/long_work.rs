//! Drives long work: the trials of scripts, their kills, and the reports to all nodes (P34).
//!
//! From outside, a node that works on one command for seconds looks like a node that has failed. So
//! a busy node sends a [`BusyReport`] to all nodes, itself included. The receivers postpone their
//! timeouts and resends, and answer `BUSY` once a script has exceeded `busy-reply-threshold`
//! (`node-requests/busy.rs`).
//!
//! A script that outlasts its budget in the log is undone, and gets a trial
//! (`node-shards/leader/trial.rs`). Only in a trial, or in an exclusive call of the coordinator,
//! can `SCRIPT KILL` stop a script. The killer's node does not know where the script runs, so a
//! *kill* goes to all linked nodes, and each answers.
#![cfg_attr(
    not(test),
    deny(
        clippy::indexing_slicing,
        clippy::string_slice,
        clippy::expect_used,
        clippy::panic,
        clippy::unreachable
    )
)]

use flotilla_node_base::event::Now;
use flotilla_node_io::transport::codec::{Activity, BusyReport, Control, Reply, ReplyEncoder};
use flotilla_node_requests::RequestKind;
use flotilla_node_shards::replicas::Flags;
use flotilla_raft::{Term, Time};
use flotilla_shard::{META, NodeId, ShardId};

use crate::node::Node;

impl Node {
    /// Advances the trials and the kills, in each pass.
    #[inline]
    pub(crate) fn drive_long_work(&mut self, now: Now) {
        if self.shards.replicas.summary().has(Flags::BUSY) {
            self.advance_trials(now);
        }
        if !self.clients.kills_mut().is_empty() || !self.io.notifications.kills.is_empty() {
            self.advance_kills(now);
        }
    }

    /// Lets each trial take its next step, and reports a change at once.
    #[cold]
    fn advance_trials(&mut self, now: Now) {
        for shard in self.shards.replicas.shards_of(|replica| replica.has(Flags::BUSY)) {
            if self.shards.advance_trial(&self.facts, &mut self.io, shard, now)
                && let Some(report) = self.shards.busy_report(shard, now.time)
            {
                self.broadcast(report);
            }
        }
    }

    /// Carries out the kills that have arrived, answers their nodes, and answers this node's
    /// clients whose kills have ended.
    #[cold]
    fn advance_kills(&mut self, now: Now) {
        for (origin, kill) in std::mem::take(&mut self.io.notifications.kills) {
            // An exclusive call runs only on this node, so the kill needs no trial.
            let outcome = self.coordinator.kill(kill.is_function);
            self.clients.kills_mut().receive(&self.shards, origin, kill, outcome);
        }
        let finished = self.clients.kills_mut().carry_out(&mut self.shards);
        // The reports precede the answers, so the killer's next command gets no `BUSY`.
        self.advance_trials(now);
        for done in finished {
            let answer = Reply::Killed(done.kill.number, done.outcome);
            if done.origin == self.facts.origin {
                self.on_long_work(answer, now.time);
            } else if self.io.peers.is_present(done.origin)
                && let Some(outbox) = self.io.peers.outbox(NodeId(done.origin.node))
            {
                ReplyEncoder::new(&mut outbox.replies).push(answer);
            }
        }
        for (to, reply) in self.clients.kills_mut().take_replies(&self.facts, &self.io) {
            // A kill has used no request queue, so no shard is named. Other kills may wait for its
            // room.
            self.clients.answer_client(None, to, RequestKind::Read, &reply);
            self.clients.connections_mut().release_throttled();
        }
    }

    /// Notes which shards still have work at the end of a turn, and sends the reports that are due.
    #[inline]
    pub(crate) fn watch_long_work(&mut self) {
        let replicas = self.shards.replicas.summary();
        let is_measuring = self.busy_meter.deadline() != Time::NEVER;
        if replicas.has(Flags::BUSY | Flags::WORK)
            || is_measuring
            || self.coordinator.is_computing()
        {
            self.report_long_work();
        }
    }

    #[cold]
    fn report_long_work(&mut self) {
        let busy = self.shards.replicas.shards_of(|replica| replica.has(Flags::BUSY | Flags::WORK));
        let is_computing = self.coordinator.is_computing();
        let now = self.facts.last_now.time;
        let Some(due) = self.busy_meter.end_turn(&self.facts, &busy, is_computing) else { return };
        let mut reports: Vec<BusyReport> =
            due.into_iter().filter_map(|shard| self.shards.busy_report(shard, now)).collect();
        // The coordinator's work belongs to no leader, so its reports name no real term.
        let of_coordinator =
            |activity, elapsed_ms| BusyReport { shard: META, term: Term(0), activity, elapsed_ms };
        if is_computing {
            reports.push(of_coordinator(Activity::Computation, 0));
        }
        if let Some((since, activity)) = self.coordinator.oldest_script() {
            reports.push(of_coordinator(activity, now.since(since) / 1_000));
        }
        for report in reports {
            self.broadcast(report);
        }
    }

    /// Passes a report to this node's own requests, and to all linked peers.
    fn broadcast(&mut self, report: BusyReport) {
        self.on_long_work(Reply::Busy(report), self.facts.last_now.time);
        for peer in self.io.peers.map.values_mut().filter(|peer| peer.link.is_some()) {
            ReplyEncoder::new(&mut peer.outbox.replies).push(Reply::Busy(report));
        }
    }

    /// Handles a node's report, or its answer to a kill.
    #[cold]
    pub(crate) fn on_long_work(&mut self, reply: Reply<'_>, now: Time) {
        if let Reply::Killed(number, outcome) = reply {
            self.clients.kills_mut().on_answer(&self.facts, number, outcome, now);
        } else if let Reply::Busy(report) = reply {
            if let Some(from) =
                self.requests.on_busy(&self.facts, &mut self.io, &self.shards, report, now)
            {
                self.facts.timeouts_from = from;
            }
            self.abandon_reads(report.shard, now);
            // Recovery must not abort a transaction whose coordinator is still computing.
            if report.activity == Activity::Computation {
                self.coordinator
                    .keep_locks_until(now + self.facts.options.request_timeout_ms * 1_000);
            }
            let threshold_micros = self.clients.stats().timing.slow_script_micros;
            let failed = self.requests.fail_beside_script(&self.facts, report, threshold_micros);
            for (shard, failures) in failed {
                self.fail_all(shard, failures);
            }
        }
    }

    /// Tells a busy leader of the reads whose clients have gone, so that it need not run them.
    fn abandon_reads(&mut self, shard: ShardId, now: Time) {
        let has_abandoned = |to| self.clients.has_abandoned(self.coordinator.owner_of(to), now);
        let ids = self.requests.reads_for(shard, has_abandoned);
        if ids.is_empty() {
            return;
        }
        match self.shards.target_of(&self.facts, &self.io, shard) {
            Some((_, leader)) if leader == self.facts.me => {
                self.shards.abandon_reads(shard, self.facts.origin, &ids);
            }
            Some((_, leader)) => {
                self.io.queue_control(leader, &Control::Abandoned(shard, ids));
            }
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    //! Long work on one node, whose jobs the test holds back.

    use std::collections::BTreeMap;

    use flotilla_node_base::event::{ConnId, Event};
    use flotilla_shard::ShardId;

    use crate::testing::{CLIENT, Host};

    const OTHER: ConnId = ConnId(900);
    const KILLER: ConnId = ConnId(901);

    const LONG: &str = "for i = 1, 3e6 do end return redis.call('INCR', KEYS[1])";

    /// A node with two shards, which `a` and `c` are in.
    fn host() -> Host {
        let mut host = Host::start(None, BTreeMap::new());
        (host.may_warn, host.holds_jobs) = (true, true);
        host.node.facts.options.max_script_instructions = 10_000_000;
        host
    }

    fn finish_job(host: &mut Host) {
        host.wait(10_000);
        let mut job = host.jobs.remove(0);
        job.run();
        host.node.finish_job(host.now, job);
        host.wait(10_000);
    }

    /// Runs jobs until one can be killed.
    fn begin_trial(host: &mut Host) {
        host.wait(10_000);
        while !host.jobs[0].is_killable() {
            finish_job(host);
        }
    }

    fn wait_seconds(host: &mut Host, seconds: u64) {
        (0..seconds * 20).for_each(|_| host.wait(50_000));
    }

    fn release_jobs(host: &mut Host) {
        host.holds_jobs = false;
        wait_seconds(host, 1);
    }

    fn answer(host: &mut Host, conn: ConnId, command: &str) -> String {
        host.ask_as(conn, command);
        host.wait(10_000);
        host.take_answer_of(conn)
    }

    #[test]
    fn a_trial_is_reported_once_holds_its_leader_and_ends_with_its_node() {
        let mut host = host();
        let held = |host: &Host| {
            host.node.shards.replicas.values().find(|it| it.leads_long_script()).map(|it| it.shard)
        };
        assert_eq!(held(&host), None);
        host.ask_args(&["EVAL", LONG, "1", "a"]);
        begin_trial(&mut host);
        let shard = held(&host).expect("a shard tries the script");
        assert!(!host.node.shards.advance_trial(
            &host.node.facts,
            &mut host.node.io,
            shard,
            host.now
        ));
        let job = host.jobs.remove(0);
        assert!(!job.is_killed());
        drop(host);
        assert!(job.is_killed());
    }

    #[test]
    fn a_long_script_and_its_pipeline_outlast_the_request_timeout() {
        let flushing = format!("redis.call('FLUSHALL') {LONG}");
        for call in [
            &["EVAL", LONG, "1", "a"][..],
            &["EVAL", LONG, "2", "a", "c"],
            &["EVAL", &flushing, "2", "a", "c"],
        ] {
            let mut host = host();
            host.ask_args(call);
            begin_trial(&mut host);
            host.ask("INCR a");
            wait_seconds(&mut host, 20);
            release_jobs(&mut host);
            assert_eq!(host.take_answer(), ":1\r\n:2\r\n", "{call:?}");
        }
    }

    #[test]
    fn commands_wait_until_the_threshold_and_then_never_run() {
        let mut host = host();
        host.ask_args(&["EVAL", LONG, "1", "a"]);
        host.wait(10_000);
        host.ask_as(OTHER, "INCR a");
        begin_trial(&mut host);
        wait_seconds(&mut host, 4);
        assert_eq!(host.take_answer_of(OTHER), "");
        wait_seconds(&mut host, 2);
        assert!(host.take_answer_of(OTHER).starts_with("-BUSY "));
        for command in [
            "GET a",
            "MSET a 7 c 7",
            "MGET a c",
            "RENAME a c",
            "DBSIZE",
            "FLUSHALL",
            "WATCH a c",
            "EVAL return 1 a",
        ] {
            assert!(answer(&mut host, OTHER, command).starts_with("-BUSY "), "{command}");
        }
        assert_eq!(answer(&mut host, OTHER, "INCR c"), ":1\r\n");
        release_jobs(&mut host);
        assert_eq!(answer(&mut host, OTHER, "INCR a"), ":2\r\n");
    }

    #[test]
    fn a_read_of_a_lent_key_gets_busy_and_a_logged_write_waits() {
        // The second script runs on its coordinator.
        for script in [LONG, &format!("redis.call('FLUSHALL') {LONG}")] {
            let mut host = host();
            host.ask_args(&["EVAL", script, "2", "a", "c"]);
            begin_trial(&mut host);
            host.ask_as(OTHER, "GET c");
            host.ask_as(KILLER, "INCR c");
            wait_seconds(&mut host, 6);
            assert!(host.take_answer_of(OTHER).starts_with("-BUSY "), "{script}");
            release_jobs(&mut host);
            assert_eq!([host.take_answer(), host.take_answer_of(KILLER)], [":1\r\n"; 2]);
        }
    }

    #[test]
    fn a_threshold_of_0_lets_commands_wait() {
        let mut host = host();
        answer(&mut host, OTHER, "CONFIG SET lua-time-limit 0");
        host.ask_args(&["EVAL", LONG, "1", "a"]);
        begin_trial(&mut host);
        host.ask_as(OTHER, "MSET a 7 c 7");
        wait_seconds(&mut host, 20);
        release_jobs(&mut host);
        assert_eq!(host.take_answer_of(OTHER), "+OK\r\n");
    }

    #[test]
    fn an_early_kill_waits_for_the_trial_and_a_late_one_loses() {
        for (jobs, of_kill, of_script) in [
            (0, "+OK", "-ERR Script killed"),
            (1, "+OK", "-ERR Script killed"),
            (2, "-UNKILLABLE", ":1"),
            (3, "-NOTBUSY", ":1"),
        ] {
            let mut host = host();
            host.ask_args(&["EVAL", LONG, "1", "a"]);
            host.wait(10_000);
            (0..jobs).for_each(|_| finish_job(&mut host));
            host.ask_as(KILLER, "SCRIPT KILL");
            release_jobs(&mut host);
            assert!(host.take_answer_of(KILLER).starts_with(of_kill), "after {jobs} jobs");
            assert!(host.take_answer().starts_with(of_script), "after {jobs} jobs");
        }
    }

    #[test]
    fn killed_script_releases_its_locks_without_the_replies_to_its_reads() {
        let mut host = host();
        assert_eq!(answer(&mut host, OTHER, "INCR a"), ":1\r\n");
        host.ask_args(&["EVAL", "return #redis.call('KEYS', '*')", "0"]);
        let deadline = host.now.time + 1_000_000;
        while !host.node.has_parked_script() {
            assert!(host.now.time < deadline, "the script asks for no reads");
            host.wait(10_000);
            // No turn follows the job, so its reads stay in their queues.
            if let Some(mut job) = host.jobs.pop() {
                job.run();
                host.node.finish_job(host.now, job);
            }
        }
        // No shard ever answers the script's reads.
        for shard in [ShardId(1), ShardId(2)] {
            host.node.requests.take_reads(shard);
        }
        release_jobs(&mut host);
        assert!(host.node.has_parked_script());

        assert_eq!(answer(&mut host, KILLER, "SCRIPT KILL"), "+OK\r\n");
        assert!(host.take_answer().starts_with("-ERR Script killed"));
        assert_eq!(answer(&mut host, OTHER, "INCR a"), ":2\r\n");
    }

    #[test]
    fn a_kill_ends_only_its_call_of_a_batch() {
        let mut host = host();
        let call = |loops| {
            format!(
                "EVAL \"for i=1,ARGV[1] do end return redis.call('INCR','{{a}}n')\" 1 a {loops}\r\n"
            )
        };
        let send = |host: &mut Host, lines: String| {
            host.tell(Event::Received { conn: CLIENT, bytes: lines.as_bytes() });
        };
        (0..20).for_each(|_| send(&mut host, call(0)));
        host.take_answer();
        send(&mut host, [0, 3_000_000, 0].map(call).concat());
        begin_trial(&mut host);
        assert_eq!(answer(&mut host, KILLER, "SCRIPT KILL"), "+OK\r\n");
        release_jobs(&mut host);
        let replies = host.take_answer();
        assert!(
            replies.starts_with(":21\r\n-ERR Script killed") && replies.ends_with(":22\r\n"),
            "{replies}"
        );
    }
}
