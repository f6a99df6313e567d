//! The handle through which a program uses its replica.
//!
//! Each method sends a request to the replica's task (`driver/mod.rs`), and waits for the reply.
//! The host (`host/mod.rs`) makes all decisions. This file keeps one rule: if the task ends without
//! a reply, a request that may change the group has an *unknown* outcome. Only a read, or a request
//! that the task never got, is then *not applied*.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use tokio::sync::{oneshot, watch};

use crate::driver::{self, Handle};
use crate::host::{AnyMachine, BUNDLE_BYTES_MAX, Change, Freshness, Request, View};
use crate::{Cause, Config, DiskMachine, Error, Failure, Leader, StateMachine, Status, Ticket};

/// One running member of a group. Clones are cheap, and refer to the same replica.
///
/// Every method works at every member: a follower asks the leader, and waits for an election if
/// there is none. Dropping a future does not withdraw its request. Dropping the last clone begins
/// a graceful stop.
pub struct Replica<M> {
    handle: Handle<M>,
}

impl<M: StateMachine> Replica<M> {
    /// Recovers the directory, restores `machine` from the snapshot there, and runs the replica as
    /// a task of the current tokio runtime. Returns without waiting for other members, or for the
    /// commands after that snapshot.
    ///
    /// `machine` must be in its initial state, the same at every member and at every start. The
    /// runtime needs its IO and time drivers. One more thread runs the machine, and four use the
    /// disk.
    pub async fn start(config: Config, machine: M) -> Result<Self, Failure> {
        config.validate()?;
        Ok(Self { handle: driver::start(config, AnyMachine::in_memory(machine)).await? })
    }
}

impl<M: DiskMachine> Replica<M> {
    /// Like [`Replica::start`], for a machine that resumes where its files end.
    ///
    /// A machine without records gets the directory's snapshot, or else one from another member. So
    /// a group may move from a [`StateMachine`] to a [`DiskMachine`] one replica at a time, if both
    /// write the same snapshots.
    pub async fn start_on_disk(config: Config, machine: M) -> Result<Self, Failure> {
        config.validate()?;
        Ok(Self { handle: driver::start(config, AnyMachine::on_disk(machine)).await? })
    }
}

impl<M: Send + 'static> Replica<M> {
    /// Replicates a command, and returns the reply of [`StateMachine::apply`].
    ///
    /// On success the command is durable on a majority, and this replica has applied it. The
    /// replica repeats the command across changes of leader for [`Config::request_timeout`], and
    /// the group applies it at most once. Concurrent proposals take effect in any order.
    pub async fn propose(&self, command: impl Into<Vec<u8>>) -> Result<Vec<u8>, Error> {
        let command = command.into();
        if command.len() <= BUNDLE_BYTES_MAX {
            return self.handle.propose_short(command).await;
        }
        // The box keeps this path out of the size of each caller's future.
        Box::pin(self.submit(|reply| Request::Propose { ticket: None, command, reply })).await
    }

    /// Returns a new ticket for [`Replica::propose_once`]. This costs as much as a read.
    pub async fn ticket(&self) -> Result<Ticket, Error> {
        // The ticket names the applied index. With a stale index, the ticket could be expired from
        // the start.
        let session = driver::random();
        self.query(Freshness::Linearizable, move |view| view.ticket(session)).await
    }

    /// Like [`Replica::propose`], but the caller may repeat the call, also at another replica or
    /// after a crash. Of all calls with one ticket, the group applies one command, and each
    /// successful call returns the reply to that command.
    ///
    /// [`Error::NotApplied`] speaks only of this call. After an [`Error::Unknown`], keep the ticket
    /// until a call succeeds.
    pub async fn propose_once(
        &self,
        ticket: Ticket,
        command: impl Into<Vec<u8>>,
    ) -> Result<Vec<u8>, Error> {
        let command = command.into();
        self.submit(|reply| Request::Propose { ticket: Some(ticket), command, reply }).await
    }

    /// Runs `query` on a state that includes every proposal that succeeded before this call.
    ///
    /// The read is linearizable, relies on no clock, and writes nothing. `query` runs on the
    /// machine's thread, so this replica applies nothing meanwhile; see [`Replica::barrier`] for
    /// long queries. A panic in `query` reaches only the caller.
    pub async fn read<R: Send + 'static>(
        &self,
        query: impl FnOnce(&M) -> R + Send + 'static,
    ) -> Result<R, Error> {
        self.query(Freshness::Linearizable, |view| query(view.machine)).await
    }

    /// Runs `query` on this replica's state without asking any other member. That state may be
    /// arbitrarily old, and after a restart it may be older than before.
    pub async fn read_stale<R: Send + 'static>(
        &self,
        query: impl FnOnce(&M) -> R + Send + 'static,
    ) -> Result<R, Error> {
        self.query(Freshness::Stale, |view| query(view.machine)).await
    }

    /// Waits until this replica's machine has applied every proposal that succeeded before this
    /// call, and returns the index of the last applied entry. This costs as much as a read.
    ///
    /// A query that begins afterwards is linearizable without [`Replica::read`], for instance on
    /// your own connection to the machine's database.
    pub async fn barrier(&self) -> Result<u64, Error> {
        self.query(Freshness::Linearizable, |view| view.applied.0).await
    }

    /// Returns the group's version: the lowest [`Config::version`] that all members have had at one
    /// time. This costs as much as a read.
    ///
    /// The version begins at 0, rises by itself, and never falls. Propose a new kind of command
    /// only once the group has that command's version. A replica with a lower version then stops
    /// with [`Failure::Version`], before it meets such a command.
    pub async fn group_version(&self) -> Result<u32, Error> {
        self.query(Freshness::Linearizable, |view| view.version).await
    }

    /// Makes the replica at this address a voter, and leaves all other members as they are.
    ///
    /// Start that replica first, with [`Config::joining`]. It catches up before it counts. The call
    /// also promotes a learner, and takes back a member that runs on a new directory. The call
    /// gives up after a minute without progress, and may be repeated.
    ///
    /// The leader applies the change to the members that the group has then, so concurrent calls
    /// for different addresses all take effect. A leader of release 0.5.0 can't do that, and the
    /// call then fails with [`Cause::Invalid`].
    pub async fn add_voter(&self, address: &str) -> Result<(), Error> {
        self.change(Change::AddVoter(address.to_owned())).await
    }

    /// Like [`Replica::add_voter`], for a member that only receives the log. A voter at this
    /// address stays a voter.
    pub async fn add_learner(&self, address: &str) -> Result<(), Error> {
        self.change(Change::AddLearner(address.to_owned())).await
    }

    /// Removes the voter or learner at this address, and leaves all other members as they are, like
    /// [`Replica::add_voter`]. Stop that replica afterwards, and delete its directory.
    ///
    /// The call succeeds for a member that was removed earlier, and so may be repeated.
    pub async fn remove_member(&self, address: &str) -> Result<(), Error> {
        self.change(Change::Remove(address.to_owned())).await
    }

    /// Makes the replicas at these addresses the group's members, whatever the members are now.
    /// So this call can undo another caller's change, which [`Replica::add_voter`] can't.
    ///
    /// Start each new member first, with [`Config::joining`]. A new voter catches up before it
    /// counts. A member that runs on a new directory is replaced by that new replica, so the
    /// unchanged list brings back a member that has lost its disk. Stop a removed member
    /// afterwards, and delete its directory. The call gives up after a minute without progress, and
    /// may be repeated.
    pub async fn change_members(
        &self,
        voters: &[impl AsRef<str>],
        learners: &[&str],
    ) -> Result<(), Error> {
        let voters = voters.iter().map(|address| address.as_ref().to_owned()).collect();
        let learners = learners.iter().map(|&address| address.to_owned()).collect();
        self.change(Change::Members { voters, learners }).await
    }

    /// Ends the leader's term, and lets the voter at this address campaign first. That voter nearly
    /// always wins; [`Replica::status`] tells.
    pub async fn transfer_leadership(&self, address: &str) -> Result<(), Error> {
        self.change(Change::Leader(address.to_owned())).await
    }

    /// Returns this replica's view of the group, without asking any other member.
    pub async fn status(&self) -> Result<Status, Error> {
        let (reply, receiver) = oneshot::channel();
        self.handle.send(Request::Status(reply)).await?;
        receiver.await.map_err(|_| Error::NotApplied(Cause::Stopped))
    }

    /// Returns a watch on [`Replica::status`]. A new leader shows at once, and anything else within
    /// a tenth of the election timeout. The watch closes when the replica stops, and its last value
    /// names no leader.
    ///
    /// Don't hold a borrow of the value for long, since the replica waits for it.
    pub fn watch(&self) -> watch::Receiver<Status> {
        let mut receiver = self.handle.watches.status.clone();
        receiver.mark_unchanged();
        receiver
    }

    /// Like [`Replica::watch`], but changes only with the leader or its term; `None` while this
    /// replica knows no leader.
    ///
    /// A leader that is cut off learns so only later, so two replicas may both take themselves for
    /// the leader for a while. Let the state machine check the [`Leader::term`] where that matters.
    pub fn watch_leader(&self) -> watch::Receiver<Option<Leader>> {
        let mut receiver = self.handle.watches.leader.clone();
        receiver.mark_unchanged();
        receiver
    }

    /// Stops the replica for all clones, and returns like [`Replica::stopped`].
    ///
    /// The replica refuses new requests, finishes those it has, and transfers its leadership. The
    /// wait for other members lasts at most four election timeouts, and a change of members gets
    /// three of them. An unfinished request fails with [`Cause::Stopped`]. The replica gives up
    /// a snapshot or a replay, but waits for the machine's running command or query.
    pub async fn stop(&self) -> Result<(), Failure> {
        // A replica that has stopped already has its result too.
        let _ = self.handle.send(Request::Stop).await;
        self.stopped().await
    }

    /// Waits until the replica has stopped, and has released its directory and its port. An error
    /// is the failure that stopped the replica.
    pub async fn stopped(&self) -> Result<(), Failure> {
        self.handle.stopped().await
    }

    async fn change(&self, change: Change) -> Result<(), Error> {
        self.submit(|reply| Request::Change { change, reply }).await
    }

    /// Sends a request that may change the group, and waits for its result.
    async fn submit<R>(
        &self,
        request: impl FnOnce(oneshot::Sender<Result<R, Error>>) -> Request<M>,
    ) -> Result<R, Error> {
        let (reply, receiver) = oneshot::channel();
        self.handle.send(request(reply)).await?;
        receiver.await.unwrap_or(Err(Error::Unknown(Cause::Stopped)))
    }

    /// Runs `query` on the machine's thread, on a state of this freshness. Resumes a panic of
    /// `query` in the caller.
    async fn query<R: Send + 'static>(
        &self,
        freshness: Freshness,
        query: impl FnOnce(View<'_, M>) -> R + Send + 'static,
    ) -> Result<R, Error> {
        let (reply, receiver) = oneshot::channel();
        let query = Box::new(move |view: Result<View<'_, M>, Cause>| {
            // The query can't change the state, so its panic need not stop the replica.
            let _ = reply.send(view.map(|view| catch_unwind(AssertUnwindSafe(|| query(view)))));
        });
        self.handle.send(Request::Read { freshness, query }).await?;
        let ran = receiver.await.unwrap_or(Err(Cause::Stopped)).map_err(Error::NotApplied)?;
        Ok(ran.unwrap_or_else(|panic| resume_unwind(panic)))
    }
}

impl<M> Clone for Replica<M> {
    fn clone(&self) -> Self {
        Self { handle: self.handle.clone() }
    }
}

impl<M> fmt::Debug for Replica<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replica").finish_non_exhaustive()
    }
}
