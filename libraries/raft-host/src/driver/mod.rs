//! Runs a [`Host`] on tokio, with real sockets, files and time. The driver decides nothing.
//!
//! One task owns the host (`host/mod.rs`) and runs its turns. A turn passes in the callers'
//! requests and the *notices* of the links (`links.rs`) and the threads (`workers.rs`), and
//! then carries out the host's outputs. The task never waits for a socket, a disk or the state
//! machine.
//!
//! Invariant: [`Handle::stopped`] returns only after the port is closed and all threads have
//! ended, so the program may start the replica again at once.

mod directory;
mod links;
mod tcp;
mod watchers;
mod workers;

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use directory::Directory;
use flotilla_raft::Time;
use flotilla_storage::Options;
use links::{Links, Outbox};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{JoinError, spawn_blocking, yield_now};
use tokio::time::{Instant, sleep_until};
use watchers::{Watchers, Watches};
use workers::Workers;

use crate::error::panic_text;
use crate::host::{AnyMachine, Event, Host, Intake, LinkId, Output, Request};
use crate::transport::Stream;
use crate::{Cause, Config, Error, Failure};

/// More callers wait until the driver has taken these requests.
const REQUESTS_MAX: usize = 4096;
/// Links stop reading while this many notices wait.
const NOTICES_MAX: usize = 64;
/// A sparse log with more segments relocates its oldest entries. Each start begins a segment, but
/// writes too little to make a snapshot due. By default a snapshot comes at about half this number.
const SEGMENTS_MAX: usize = 32;

/// A report to the driver from one of its tasks or threads.
enum Notice<M> {
    /// A result for the host.
    Event(Event<M>),
    /// A connection has arrived, and needs its handshake.
    Accepted(Box<dyn Stream>),
    /// A connection could not be accepted, or has failed its handshake.
    Refused(String),
    /// A handshake has succeeded. `dialed` is the address, if this replica has opened the link.
    Connected { link: LinkId, dialed: Option<String>, outbox: Outbox },
    /// A thread has panicked, and has ended.
    Panicked(String),
}

type Inbox<M> = mpsc::Sender<Notice<M>>;

/// The callers' side of a driver.
pub(crate) struct Handle<M> {
    requests: mpsc::Sender<Request<M>>,
    intake: Arc<Intake>,
    /// The result of the run; `None` while the replica runs.
    outcome: watch::Receiver<Option<Result<(), Failure>>>,
    pub(crate) watches: Watches,
}

impl<M> Handle<M> {
    /// Queues a request, and waits while the queue is full. After an error, the host has not seen
    /// the request.
    pub(crate) async fn send(&self, request: Request<M>) -> Result<(), Error> {
        self.requests.send(request).await.map_err(|_| Error::NotApplied(Cause::Stopped))
    }

    /// Proposes a command of at most `BUNDLE_BYTES_MAX` together with those of other callers, and
    /// returns its reply.
    pub(crate) async fn propose_short(&self, command: Vec<u8>) -> Result<Vec<u8>, Error> {
        let place = if let Some(place) = self.intake.join(&command) {
            place
        } else {
            // The room comes first: a caller that gave up waiting for it would drop a whole bundle.
            // The box keeps this rare wait out of the size of each caller's future.
            let room = Box::pin(self.requests.reserve()).await;
            let room = room.map_err(|_| Error::NotApplied(Cause::Stopped))?;
            let (bundle, place) = self.intake.open(&command);
            room.send(Request::ProposeAll(bundle));
            place
        };
        drop(command);
        poll_fn(|context| place.poll(context)).await
    }

    pub(crate) async fn stopped(&self) -> Result<(), Failure> {
        let mut outcome = self.outcome.clone();
        let outcome = outcome.wait_for(Option::is_some).await.ok().and_then(|it| it.clone());
        outcome.unwrap_or_else(|| Err(Failure::Aborted("its runtime has shut down".to_owned())))
    }
}

impl<M> Clone for Handle<M> {
    fn clone(&self) -> Self {
        Self {
            requests: self.requests.clone(),
            intake: Arc::clone(&self.intake),
            outcome: self.outcome.clone(),
            watches: self.watches.clone(),
        }
    }
}

/// Recovers a replica, and spawns its tasks and threads. Returns once the machine has restored the
/// directory's snapshot, while the replica already serves its group.
pub(crate) async fn start<M: Send + 'static>(
    config: Config,
    machine: AnyMachine<M>,
) -> Result<Handle<M>, Failure> {
    let path = config.directory.clone();
    let mut directory = spawn_blocking(move || Directory::open(&path)).await.map_err(aborted)??;
    // A wrong address must fail before a new directory records it.
    let transport = tcp::open_transport(&config).await?;
    let settings = config.clone();
    let recover = move || {
        let host = Host::recover(&settings, log_options(), &mut directory.disk, machine, random());
        host.map(|host| (host, directory))
    };
    let (host, directory) = spawn_blocking(recover).await.map_err(aborted)??;

    let (inbox, notices) = mpsc::channel(NOTICES_MAX);
    let (workers, threads) = Workers::start(&directory, &inbox)?;
    let address = config.address.clone();
    let links = Links::new(transport, config, inbox);
    let (requests, queue) = mpsc::channel(REQUESTS_MAX);
    let (started, has_started) = oneshot::channel();
    let (watchers, watches) = Watchers::new(host.status());
    let driver =
        Driver { host, links, workers, watchers, started: Some(started), origin: Instant::now() };
    let running = tokio::spawn(driver.run(queue, notices));

    let (report, outcome) = watch::channel(None);
    // A second task reports the result, so that callers also hear of a panic in the first.
    tokio::spawn(async move {
        let result = running.await.unwrap_or_else(|error| Err(aborted(error)));
        // The threads hold the directory's lock, and have reported their panics.
        let _ = spawn_blocking(|| threads.map(std::thread::JoinHandle::join)).await;
        match &result {
            Ok(()) => log::info!("{address}: has stopped"),
            Err(failure) => log::error!("{address}: {failure}"),
        }
        report.send_replace(Some(result));
    });
    let handle = Handle { requests, intake: Arc::default(), outcome, watches };
    if has_started.await.is_err() {
        handle.stopped().await?;
    }
    Ok(handle)
}

struct Driver<M> {
    host: Host<M>,
    links: Links<M>,
    workers: Workers<M>,
    watchers: Watchers,
    /// Ends the wait of [`start`].
    started: Option<oneshot::Sender<()>>,
    /// The instant at which the host's time is zero.
    origin: Instant,
}

impl<M: Send + 'static> Driver<M> {
    /// Runs turns until the host has stopped. A turn takes all waiting requests and notices, so
    /// that they share one entry, one sync and one packet for each peer.
    async fn run(
        mut self,
        mut requests: mpsc::Receiver<Request<M>>,
        mut notices: mpsc::Receiver<Notice<M>>,
    ) -> Result<(), Failure> {
        let mut timer = pin!(sleep_until(self.origin));
        let mut new_requests = Vec::new();
        let mut new_notices = Vec::new();
        let mut has_callers = true;
        let outcome = loop {
            tokio::select! {
                biased;
                _ = notices.recv_many(&mut new_notices, NOTICES_MAX) => {}
                count = requests.recv_many(&mut new_requests, REQUESTS_MAX), if has_callers => {
                    // The last handle was dropped.
                    if count == 0 {
                        has_callers = false;
                        new_requests.push(Request::Stop);
                    }
                }
                () = &mut timer => {}
            }
            // The select prefers notices, and a steady stream of them must not starve the callers.
            if new_requests.is_empty() && !requests.is_empty() {
                requests.recv_many(&mut new_requests, REQUESTS_MAX).await;
            }
            let now = Time(self.origin.elapsed().as_micros() as u64);
            self.host.begin_turn(now);
            new_notices.drain(..).for_each(|notice| self.on_notice(notice));
            new_requests.drain(..).for_each(|request| self.host.on_request(request));
            self.end_turn();
            if let Some(started) = self.started.take_if(|_| self.host.has_started()) {
                let _ = started.send(());
            }
            if let Some(outcome) = self.host.outcome() {
                break outcome;
            }
            // Moving the timer is costly, and an early wake-up is harmless.
            let deadline = self.origin + Duration::from_micros(self.host.deadline().0);
            if timer.is_elapsed() || deadline < timer.deadline() {
                timer.as_mut().reset(deadline);
            }
            // The next turn is due at once, so other tasks need their chance first.
            if self.host.deadline() <= now {
                yield_now().await;
            }
        };
        // The host refuses the requests that it has not seen, so that their outcome is known.
        requests.close();
        while let Some(request) = requests.recv().await {
            self.host.on_request(request);
        }
        self.links.shut_down().await;
        outcome
    }

    fn on_notice(&mut self, notice: Notice<M>) {
        match notice {
            Notice::Event(event) => {
                if let Event::Disconnected { link, .. } = event {
                    self.links.close(link);
                }
                self.host.on_event(event);
            }
            Notice::Accepted(socket) => self.links.accept(socket),
            Notice::Refused(reason) => self.links.log_refusal(&reason),
            Notice::Connected { link, dialed, outbox } => {
                self.links.add(link, outbox);
                self.host.on_event(Event::Connected { link, dialed });
            }
            Notice::Panicked(text) => self.host.fail(Failure::Aborted(text)),
        }
    }

    /// Ends the host's turn, and passes its outputs to the links and the threads.
    fn end_turn(&mut self) {
        for output in self.host.end_turn() {
            match output {
                Output::Dial(address) => self.links.dial(address),
                Output::Send(link, bytes) => self.links.send(link, bytes),
                Output::Close(link) => self.links.close(link),
                Output::Write(frame) => self.workers.write(frame),
                Output::Run(job) => self.workers.run(job),
            }
        }
        if let Some(status) = self.host.take_report() {
            self.watchers.report(status);
        }
    }
}

/// The settings of the log. Segments begin small, so that a new replica starts at once.
pub(crate) fn log_options() -> Options {
    Options { first_segment_bytes: Some(2 << 20), max_segments: SEGMENTS_MAX, ..Options::default() }
}

/// Returns a number from the kernel's generator.
pub(crate) fn random() -> u64 {
    getrandom::u64().expect("the system has random numbers")
}

fn aborted(error: JoinError) -> Failure {
    Failure::Aborted(match error.try_into_panic() {
        Ok(panic) => panic_text(&*panic),
        Err(error) => error.to_string(),
    })
}
