//! Handles the packets of other replicas, and founds or joins a group by their hellos.
//!
//! Each side of a link first sends a *hello* with its identity: its address, its disk's random id,
//! and its group with the roster (`identity.rs`). A *fellow* is a peer in the same group.
//! `peers.rs` keeps the links, and `packet.rs` has the formats.
//!
//! Invariants:
//! - Only a fellow's packets reach the Raft core, and only under the id in that fellow's hello.
//! - A replica stops for good once a fellow shows that its directory is an old copy. For that,
//!   pings report the last durable frame of the log, and a peer returns the last report after each
//!   hello.

use flotilla_raft::{Body, EntryKind, Index, Input, Message, Recovered, ReplicaId};

use super::control::Versions;
use super::identity::{Binding, Group};
use super::packet::{Hello, Packet, Progress};
use super::{Host, LinkId, Output, Phase};
use crate::{Cause, Failure};

/// The reason why a rolled back directory must not run.
pub(super) const OUTDATED: &str = "it is an old copy, and lacks writes that it had acknowledged";
/// A link is closed after this many election timeouts without a byte. Each timeout has a ping.
const SILENCE_TIMEOUTS: u64 = 10;

impl<M: Send + 'static> Host<M> {
    pub(super) fn on_connected(&mut self, link: LinkId, dialed: Option<String>) {
        self.peers.on_connected(link, dialed, self.now);
        self.peers.send(link, &self.hello());
    }

    pub(super) fn on_disconnected(&mut self, link: LinkId, reason: String) {
        self.peers.remove(link, reason, self.now, self.settings.heartbeat_micros);
        self.reroute();
    }

    /// Takes a part of a packet as a sign of life, since pings and heartbeats wait behind that
    /// packet.
    pub(super) fn on_arriving(&mut self, link: LinkId) {
        if self.peers.on_heard(link, self.now)
            && let Some(from) = self.peers.replica_on(link)
        {
            self.step(Input::Arriving(from));
        }
    }

    /// Handles one packet. An invalid packet closes its link.
    pub(super) fn on_packet(&mut self, link: LinkId, body: Vec<u8>) {
        if !self.peers.on_heard(link, self.now) {
            return;
        }
        match Packet::decode(body) {
            Err(error) => self.close(link, format!("a packet is invalid: {error}")),
            Ok(Packet::Hello(hello)) => self.on_hello(link, hello),
            Ok(Packet::Ping { frame, is_disk_full }) => {
                self.peers.on_ping(link, frame, is_disk_full);
            }
            Ok(packet) => {
                // The replicas of other groups have the same ids as ours.
                if let Some(from) = self.peers.replica_on(link) {
                    self.on_fellow_packet(link, from, packet);
                }
            }
        }
    }

    /// Handles a packet from the replica `from` of this group.
    fn on_fellow_packet(&mut self, link: LinkId, from: ReplicaId, packet: Packet) {
        match packet {
            Packet::Message(message) if message.from == from => self.on_message(message),
            Packet::Signal(signal) if signal.from == from => {
                self.raft.on_signal(self.now, signal, &mut self.effects);
                self.run_effects();
            }
            Packet::Seen(progress) => self.on_seen(progress),
            Packet::Propose { attempt, batch } => {
                if let Err(cause) = self.append_for(from, batch) {
                    self.peers.send(link, &Packet::Refused { attempt, cause });
                }
            }
            Packet::Refused { attempt, cause } => self.proposals.on_refused(attempt, cause),
            Packet::Change { id, change } => self.begin_change(id, Some(link), change),
            Packet::Changed { id, result } => self.changes.on_answer(id, result),
            Packet::ChangeAdvances { id } => self.changes.on_progress(id, self.now),
            Packet::Removed(index) => self.on_removed(index),
            Packet::Chunk(message) => self.on_chunk_message(from, message),
            Packet::Digest { index, digest } => self.on_digest(from, index, digest),
            // Hellos and pings never get here, since `on_packet` handles them.
            Packet::Message(_) | Packet::Signal(_) | Packet::Hello(_) | Packet::Ping { .. } => {
                self.close(link, "a message names another sender".to_owned());
            }
        }
    }

    fn on_message(&mut self, message: Message) {
        match &message.body {
            Body::AppendEntries { commit, entries, .. } => {
                self.heard_commit = self.heard_commit.max(*commit);
                // The last room on the disk is for votes and compactions, and a slow state machine
                // needs back pressure. The leader takes the dropped append for lost. Its heartbeats
                // have no entries, and arrive.
                let is_full = self.journal.is_exhausted() || self.is_overloaded();
                if is_full && entries.iter().any(|entry| entry.kind == EntryKind::Normal) {
                    return;
                }
            }
            // The follower's reads wait until it has the entries, so those must not be deferred.
            Body::ReadIndex { .. } => self.suspend_deferral(),
            _ => {}
        }
        self.step(Input::Message(message));
    }

    /// Handles a peer's identity, which may put this replica into a group, complete the founders,
    /// or let a waiting change of members go on.
    fn on_hello(&mut self, link: LinkId, hello: Box<Hello>) {
        let peer = hello.identity.clone();
        if let Err(reason) = self.check_link(&hello).and_then(|()| self.peers.on_hello(link, hello))
        {
            return self.close(link, reason);
        }
        let had_group = self.identity.group.is_some();
        if self.identity.learn(&peer) {
            self.publish_identity();
            if !had_group {
                self.enter_group();
            }
        }
        // The peer must be able to notice its rollback before it gets any message.
        if let Some(progress) = self.peers.progress_of(peer.disk) {
            self.peers.send(link, &Packet::Seen(progress));
        }
        self.found_if_ready();
        self.reroute();
        self.tell_removed();
        self.advance_change();
    }

    /// Tells the former members that have a link of their removal. No leader sends them the log, so
    /// a replica that was down during its removal would never find out.
    fn tell_removed(&mut self) {
        if !self.raft.is_configuration_committed() {
            return;
        }
        let configuration = self.raft.configuration();
        for (replica, link) in self.peers.routes() {
            // A higher id may still be added.
            if !configuration.is_member(replica) && replica <= configuration.highest_id() {
                self.peers.send(link, &Packet::Removed(self.raft.commit_index()));
            }
        }
    }

    /// Takes a peer's word that this replica is no member at `index`. The replica's own log counts
    /// again if it reaches that index: a new learner may have a lower id than a new voter of the
    /// same change, and so look removed until the change's last entry.
    fn on_removed(&mut self, index: Index) {
        self.removed_at = self.removed_at.max(index);
        if self.is_removed() {
            self.proposals.fail_all(&Cause::NotMember);
        }
    }

    /// Stops for good if a peer has seen a frame from an earlier run that the disk no longer has.
    /// The frames of the present run are all above `recovered_frame`, and prove nothing.
    fn on_seen(&mut self, seen: Progress) {
        if seen.run != self.run && seen.frame > self.recovered_frame {
            self.identity.is_outdated = true;
            self.journal.write_identity(&self.identity);
            self.enter(Phase::Closing(Err(Failure::Damaged(OUTDATED.to_owned()))));
        }
    }

    /// Founds the group, as the first founder, once all others have shown a disk without a group.
    ///
    /// The first founder is the one with the lowest address. If it has lost its disk, it founds no
    /// second group: a group that has committed anything is known to another founder.
    pub(super) fn found_if_ready(&mut self) {
        let founders = &self.settings.founders;
        if self.identity.group.is_some() || founders.first() != Some(&self.identity.address) {
            return;
        }
        // All founders may have lost their disks, while later members have kept theirs.
        if self.knows_founded_group() {
            return;
        }
        let blank = |address: &String| {
            let hello = self.peers.hello_at(address)?;
            let is_blank = hello.identity.group.is_none() && hello.founders == *founders;
            is_blank.then(|| hello.identity.binding())
        };
        let own = std::iter::once(Some(self.identity.binding()));
        // `None` while any other founder is unreachable, has a group, or names other founders.
        let bindings: Option<Vec<Binding>> = own.chain(founders[1..].iter().map(blank)).collect();
        if let Some(bindings) = bindings {
            self.identity.group = Some(Group::found(bindings));
            self.publish_identity();
            self.enter_group();
        }
    }

    /// Whether a peer is in a group that has this replica's founders.
    pub(super) fn knows_founded_group(&self) -> bool {
        let mut groups = self.peers.hellos().filter_map(|hello| hello.identity.group.as_ref());
        groups.any(|group| group.founders().eq(&self.settings.founders))
    }

    /// Replaces the idle core of a replica that has just got its group. That core had no id and got
    /// no messages, so the new one starts with an empty log.
    fn enter_group(&mut self) {
        log::info!("{}: has entered a group", self.identity.address);
        let seed = self.random.draw();
        self.raft = self.settings.core(&self.identity, Recovered::default(), seed, self.now);
    }

    /// Writes a changed identity to the disk, and sends it to all peers.
    pub(super) fn publish_identity(&mut self) {
        self.journal.write_identity(&self.identity);
        self.peers.broadcast(&self.hello());
    }

    /// Tells the core of changed links, and repeats the requests that such a link may have lost.
    fn reroute(&mut self) {
        for replica in self.peers.reroute(&self.identity) {
            if self.raft.leader() == Some(replica) {
                self.repeat_requests();
            }
            if self.peers.route(replica).is_some() {
                self.transfers.on_link_restored(replica);
                self.step(Input::PeerAlive(replica));
            } else {
                self.step(Input::PeerGone(replica));
            }
        }
    }

    /// Dials all members, and those of a running change; without a group, the founders.
    pub(super) fn dial(&mut self) {
        let mut wanted: Vec<String> = if self.identity.group.is_some() {
            let members = self.raft.configuration().members().into_iter();
            members.filter_map(|id| self.identity.address_of(id)).cloned().collect()
        } else {
            self.settings.founders.clone()
        };
        if let Some(running) = &self.leading.change {
            wanted.extend(running.change.addresses().into_iter().cloned());
        }
        wanted.retain(|address| *address != self.identity.address);
        self.peers.dial(&wanted, self.now, &mut self.outputs);
    }

    /// Pings all peers, and closes the links of silent ones.
    pub(super) fn check_links(&mut self) {
        let frame = self.journal.log.durable_through();
        self.peers.broadcast(&Packet::Ping { frame, is_disk_full: self.is_disk_full() });
        self.tell_removed();
        for link in self.peers.silent(self.now, SILENCE_TIMEOUTS * self.settings.election_micros) {
            self.close(link, "the link is silent".to_owned());
        }
    }

    /// Closes a link, and forgets it without waiting for the driver's report.
    fn close(&mut self, link: LinkId, reason: String) {
        log::debug!("{}: closing a link: {reason}", self.identity.address);
        self.outputs.push(Output::Close(link));
        self.on_disconnected(link, reason);
    }

    fn hello(&self) -> Packet {
        let identity = self.identity.clone();
        let founders = self.settings.founders.clone();
        let Versions { protocol, commands: version } = self.settings.versions;
        Packet::Hello(Box::new(Hello { run: self.run, identity, founders, protocol, version }))
    }
}

#[cfg(test)]
mod tests {
    use std::io::{self, Read};
    use std::ops::RangeInclusive;
    use std::sync::atomic::AtomicBool;

    use flotilla_raft::{Entry, Payload, Term};
    use flotilla_storage::{MemoryDisk, Options};

    use super::super::identity::Identity;
    use super::super::{AnyMachine, Change, Event, FrameOutcome, Job, Request};
    use super::*;
    use crate::{COMMAND_BYTES_MAX, Config, Snapshot, StateMachine};

    struct Stateless;

    impl StateMachine for Stateless {
        fn apply(&mut self, _: &[u8]) -> Vec<u8> {
            Vec::new()
        }

        fn snapshot(&self) -> Snapshot {
            Vec::<u8>::new().into()
        }

        fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
            Ok(())
        }
    }

    fn sole_founder() -> Host<Stateless> {
        let config = Config::new("", "a:1", ["a:1"]);
        let options = Options { segment_bytes: 256 << 10, ..Options::default() };
        let machine = AnyMachine::in_memory(Stateless);
        Host::recover(&config, options, &mut MemoryDisk::new(), machine, 1).expect("a blank disk")
    }

    /// Runs turns in which all writes succeed, and the machine's tasks too if it `applies`.
    fn run_turns(host: &mut Host<Stateless>, applies: bool) {
        for _ in 0..6 {
            let outputs: Vec<_> = host.end_turn().collect();
            for output in outputs {
                match output {
                    Output::Write(frame) => {
                        host.on_event(Event::Written(frame, FrameOutcome::Durable));
                    }
                    Output::Run(job @ Job::Machine(..)) if applies => {
                        let done = job.run(&mut MemoryDisk::new(), &AtomicBool::new(false));
                        host.on_event(Event::Done(done));
                    }
                    _ => {}
                }
            }
        }
    }

    /// Returns entries of 4 MiB, which share their memory and have no readable command.
    fn long_entries(indexes: RangeInclusive<u64>) -> Vec<Entry> {
        let payload = Payload::new(vec![0xFF; COMMAND_BYTES_MAX]);
        let entry = |index| Entry {
            index: Index(index),
            term: Term(1),
            kind: EntryKind::Normal,
            payload: payload.clone(),
        };
        indexes.map(entry).collect()
    }

    /// Returns an append that also commits its entries.
    fn append(prev_index: u64, prev_term: u64, last_index: u64) -> Message {
        let body = Body::AppendEntries {
            prev_index: Index(prev_index),
            prev_term: Term(prev_term),
            commit: Index(last_index),
            round: 0,
            entries: long_entries(prev_index + 1..=last_index),
        };
        Message { from: ReplicaId(2), to: ReplicaId(1), term: Term(1), body }
    }

    /// Opens a link to a replica of the host's group.
    fn connect(host: &mut Host<Stateless>, own: ReplicaId, protocol: u64) {
        let mut identity = Identity { address: "b:1".to_owned(), ..host.identity.clone() };
        identity.group.as_mut().expect("a founder has a group").own = own;
        host.on_connected(LinkId(1), None);
        host.peers.flush::<Stateless>(&mut Vec::new());
        let hello = Hello { run: 1, identity, founders: Vec::new(), protocol, version: 0 };
        host.on_hello(LinkId(1), Box::new(hello));
    }

    #[test]
    fn peer_of_release_0_5_is_not_told_of_its_removal() {
        for (protocol, packets) in [(0, 0), (1, 1)] {
            let mut host = sole_founder();
            connect(&mut host, ReplicaId(0), protocol);
            let mut outputs: Vec<Output<Stateless>> = Vec::new();
            host.peers.flush(&mut outputs);
            assert_eq!(outputs.len(), packets);
        }
    }

    #[test]
    fn change_of_one_member_under_a_leader_of_release_0_5_is_not_applied() {
        let mut host = sole_founder();
        connect(&mut host, ReplicaId(2), 0);
        host.on_message(append(0, 0, 0));
        let (reply, mut result) = tokio::sync::oneshot::channel();
        host.on_request(Request::Change { change: Change::AddVoter("c:1".to_owned()), reply });
        host.send_requests();
        let Ok(Err(crate::Error::NotApplied(cause))) = result.try_recv() else {
            panic!("the change fails at once")
        };
        assert!(cause.to_string().contains("the leader has release 0.5.0"), "{cause}");
    }

    #[test]
    fn follower_with_a_long_backlog_drops_appends_until_it_has_applied_some() {
        let mut host = sole_founder();
        host.on_message(append(0, 0, 17));
        host.on_message(append(17, 1, 18));
        assert_eq!(host.raft.last_index(), Index(17));
        run_turns(&mut host, true);
        host.on_message(append(17, 1, 18));
        assert_eq!(host.raft.last_index(), Index(18));
    }

    #[test]
    fn leader_with_a_long_backlog_refuses_batches() {
        let mut host = sole_founder();
        run_turns(&mut host, false);
        // These entries have 64 MiB, and the log counts some more bytes for each.
        for entry in long_entries(1..=16) {
            assert_eq!(host.append(entry.payload), Ok(()));
            run_turns(&mut host, false);
        }
        assert_eq!(host.append(Payload::default()), Err(Cause::Overloaded));
    }
}
