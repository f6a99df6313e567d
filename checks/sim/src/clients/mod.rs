//! The clients of a run. Each kind owns its connections and the record of its replies.
//!
//! | kind | sends | checked by |
//! |---|---|---|
//! | [`basic`] | the commands of [`crate::workload`] | the linearizability of each key; a graph |
//! | [`workers`] | blocking commands and messages | a count of all jobs and messages |
//! | [`sessions`] | any command, from [`crate::mixed`] | a sequential model |
//! | [`cachers`] | tracked reads of the sessions' keys | later reads |
//! | [`eviction`] | budgets and policies | the sessions' model; the size of the cache |
//! | [`killer`] | `SCRIPT KILL`, `FUNCTION KILL` | the sessions' model |
//! | [`listeners`] | `SENTINEL` | the state of the machines; each other |
//! | [`moves`] | numbers of shards, and groups | all other clients; the end of all moves |
//! | [`redis_replicas`] | `PSYNC` | a new copy |
//! | [`archiver`] | `PSYNC` | restores from its [`archive`] |
//! | [`backups`] | cuts of all shards | the graph of the basic clients |
//! | [`searcher`] | `FT.*` | searches without an index; a sum that transfers keep |
//! | [`scanner`] | `SCAN`, `KEYS`, `DBSIZE` at all primaries | the keys that stay |
//! | [`tenants`] | writes beside a quota and an import; `FLOTILLA TOP` | each reply; all other clients |
//! | [`secrets`] | changed secrets | all other clients; the end of the last step |
//! | [`scripted`] | the commands of a scenario | that scenario |

mod archive;
mod archiver;
mod backups;
pub(crate) mod basic;
pub(crate) mod cachers;
pub(crate) mod eviction;
pub(crate) mod killer;
mod leases;
pub(crate) mod listeners;
mod logins;
pub(crate) mod moves;
mod poller;
pub(crate) mod redis_replicas;
mod scanner;
pub(crate) mod scripted;
mod searcher;
mod secrets;
pub(crate) mod sessions;
mod tenants;
pub(crate) mod workers;

use crate::clock::{MILLI, Micros};
use crate::cluster::Cluster;
use crate::event::ClientEvent;
use crate::network::{Party, Piece};
use archiver::ArchiverClient;
use backups::Backups;
use basic::BasicClients;
use cachers::Cachers;
use eviction::CacheOperator;
use killer::Killer;
use listeners::Listeners;
use logins::{Login, Logins};
use redis_replicas::RedisReplicas;
use scanner::Scanner;
use scripted::ScriptedClients;
use searcher::{Searcher, Teller};
use secrets::SecretOperator;
use sessions::Sessions;
use tenants::Tenants;
use workers::Workers;

/// A client with a timeout gives up within this time.
const PATIENCE: Micros = 300 * MILLI;
/// A client's close usually reaches its node within this time.
const CLOSE_ARRIVES_WITHIN: Micros = 5 * MILLI;

/// All clients of a run.
#[derive(Debug)]
pub(crate) struct Clients {
    pub(crate) basic: BasicClients,
    pub(crate) workers: Workers,
    pub(crate) sessions: Sessions,
    pub(crate) scripted: ScriptedClients,
    pub(crate) cachers: Cachers,
    pub(crate) operator: CacheOperator,
    pub(crate) listeners: Listeners,
    replicas: RedisReplicas,
    archiver: Option<ArchiverClient>,
    backups: Backups,
    killer: Killer,
    searcher: Searcher,
    teller: Teller,
    scanner: Scanner,
    tenants: Tenants,
    secrets: SecretOperator,
    logins: Logins,
}

impl Clients {
    /// Starts the clients that the run's configuration asks for.
    pub(crate) fn start(cluster: &mut Cluster, seed: u64) -> Self {
        let basic = BasicClients::start(cluster);
        let mut workers = Workers::default();
        workers.start(cluster);
        let mut sessions = Sessions::new(seed, &cluster.config);
        sessions.open_sessions(cluster);
        let (scripted, logins) = (ScriptedClients::default(), Logins::default());
        let (cachers, listeners) = (Cachers::start(cluster), Listeners::start(cluster));
        let (operator, replicas) = (CacheOperator::start(cluster), RedisReplicas::start(cluster));
        moves::start(cluster);
        leases::start(cluster);
        let killer = Killer::start(cluster);
        Self {
            basic,
            workers,
            sessions,
            scripted,
            cachers,
            operator,
            listeners,
            replicas,
            archiver: ArchiverClient::start(cluster),
            backups: Backups::start(cluster),
            killer,
            searcher: Searcher::start(cluster),
            teller: Teller::start(cluster),
            scanner: Scanner::start(cluster),
            tenants: Tenants::start(cluster),
            secrets: SecretOperator::start(cluster),
            logins,
        }
    }

    pub(crate) fn handle(&mut self, cluster: &mut Cluster, event: ClientEvent) {
        let Self { basic, workers, sessions, .. } = self;
        match event {
            ClientEvent::Step { client } => basic.client_step(cluster, client),
            ClientEvent::SendMore { client, id } => basic.send_more(cluster, client, id),
            ClientEvent::ClientTimeout { client, dials, sent } => {
                basic.patience(cluster, client, dials, sent);
            }
            ClientEvent::LargeRead { client, id } => basic.large_read(cluster, client, id),
            ClientEvent::Work { worker } => workers.work(cluster, worker),
            ClientEvent::WorkerTimeout { worker, dials, since } => {
                workers.time_out(cluster, worker, dials, since);
            }
            ClientEvent::SessionStep { session } => sessions.session_step(cluster, session),
            ClientEvent::WakeSessions { at } => sessions.wake_sessions(cluster, at),
            ClientEvent::HangUp { session, id } => sessions.hang_up_session(cluster, session, id),
            ClientEvent::SessionTimeout { session, call } => {
                sessions.time_out(cluster, session, call);
            }
            ClientEvent::Poll { party: Party::Cacher { at } } => {
                self.cachers.poll(cluster, at, sessions.present_keys());
            }
            ClientEvent::Poll { party: Party::Listener { at } } => self.listeners.poll(cluster, at),
            ClientEvent::Poll { party: Party::RedisReplica { at } } => {
                self.replicas.poll(cluster, at);
            }
            ClientEvent::Poll { party: Party::Archiver } => {
                self.archiver.iter_mut().for_each(|it| it.poll(cluster));
            }
            ClientEvent::BackUp => {
                if let Some(backup) = self.backups.step(cluster) {
                    basic.record_copy(backup);
                }
            }
            ClientEvent::SetReads => leases::switch(cluster),
            ClientEvent::RotateSecret => self.secrets.advance(cluster),
            ClientEvent::MoveKeys => {
                let mut keys = sessions.present_keys().to_vec();
                keys.extend(
                    self.scanner.movable_key().into_iter().chain(self.searcher.movable_key()),
                );
                moves::edit(cluster, &keys);
            }
            ClientEvent::Poll { party: Party::Killer } => self.killer.poll(cluster),
            ClientEvent::Poll { party: Party::Searcher } => self.searcher.poll(cluster),
            ClientEvent::Poll { party: Party::Tenant } => self.tenants.poll(cluster),
            ClientEvent::Poll { party: Party::Teller } => self.teller.poll(cluster),
            ClientEvent::Poll { party: Party::Scanner { .. } } => self.scanner.poll(cluster),
            ClientEvent::Poll { .. } => self.operator.poll(cluster),
            ClientEvent::ReadsAgain { id } => {
                cluster.network.pause(id, 0, false);
                self.deliver(cluster, id, 1);
                cluster.end_congestion(id);
            }
        }
    }

    /// Delivers the bytes that have arrived from one side of a connection.
    pub(crate) fn deliver(&mut self, cluster: &mut Cluster, id: u64, side: usize) {
        cluster.arrive(id, side, |cluster, party, piece| self.receive(cluster, party, id, piece));
    }

    /// Handles the result of a client's dial: a connection, or none.
    pub(crate) fn dial_answered(
        &mut self,
        cluster: &mut Cluster,
        party: Party,
        dials: u64,
        id: Option<u64>,
    ) {
        if !id.is_some_and(|id| self.logins.begin(cluster, party, dials, id)) {
            self.connected(cluster, party, dials, id);
        }
    }

    /// Lets the tenants and the operator of the secret finish, and describes what is still amiss.
    pub(crate) fn audit_operators(&mut self) -> Option<String> {
        self.tenants.audit().or(self.secrets.audit())
    }

    /// Takes a step of the audit of the Redis replica and of the archive, and describes what is
    /// still amiss. A reader that has passed stops.
    pub(crate) fn audit_readers(&mut self, cluster: &mut Cluster) -> Option<String> {
        let amiss = self.archiver.as_mut().and_then(|archiver| archiver.audit(cluster));
        if let Some(archiver) = self.archiver.take_if(|_| amiss.is_none()) {
            archiver.stop(cluster).into_iter().for_each(|moment| self.basic.record_copy(moment));
        }
        self.replicas.audit(cluster).or(amiss)
    }

    /// Ends the random commands of basic clients, sessions and cachers.
    pub(crate) fn stop_random_commands(&mut self) {
        self.basic.stop_random_commands();
        self.sessions.stop_random_commands();
        self.cachers.stop();
    }

    fn receive(&mut self, cluster: &mut Cluster, party: Party, id: u64, piece: Piece) {
        if self.logins.is_pending(id) {
            if let Some(Login { dials, connection }) = self.logins.receive(cluster, id, piece) {
                self.connected(cluster, party, dials, connection);
            }
            return;
        }
        let Self { basic, workers, sessions, scripted, .. } = self;
        match (party, piece) {
            (Party::Node { .. }, _) => unreachable!("the cluster delivers to nodes"),
            (_, Piece::Half) => {}
            (Party::Client { at }, Piece::Bytes(bytes)) => {
                basic.client_reads(cluster, at, id, &bytes);
            }
            (Party::Client { at }, Piece::End) => basic.client_loses(cluster, at, id),
            (Party::Worker { at }, Piece::Bytes(bytes)) => {
                workers.worker_reads(cluster, at, id, &bytes);
            }
            (Party::Worker { at }, Piece::End) => workers.worker_loses(cluster, at, id),
            (Party::Session { at }, Piece::Bytes(bytes)) => {
                sessions.session_reads(cluster, at, id, &bytes);
            }
            (Party::Session { at }, Piece::End) => sessions.session_loses(cluster, at, id),
            (Party::Scripted { at }, piece) => scripted.receive(at, piece),
            (Party::Cacher { at }, piece) => self.cachers.receive(cluster, at, id, piece),
            (Party::Listener { at }, piece) => self.listeners.receive(cluster, at, id, piece),
            (Party::RedisReplica { at }, piece) => {
                if let Some(copy) = self.replicas.receive(cluster, at, id, piece) {
                    basic.record_copy(copy);
                }
            }
            (Party::Archiver, piece) => {
                if let Some(archiver) = &mut self.archiver {
                    archiver.receive(cluster, id, piece);
                }
            }
            (Party::Killer, piece) => self.killer.receive(cluster, id, piece),
            (Party::Searcher, piece) => self.searcher.receive(cluster, id, piece),
            (Party::Tenant, piece) => self.tenants.receive(cluster, id, piece),
            (Party::Teller, piece) => self.teller.receive(id, piece),
            (Party::Scanner { at }, piece) => self.scanner.receive(cluster, at, id, piece),
            (Party::CacheOperator, piece) => self.operator.receive(cluster, id, piece),
        }
    }

    fn connected(&mut self, cluster: &mut Cluster, party: Party, dials: u64, id: Option<u64>) {
        match party {
            Party::Client { at } => self.basic.client_connected(cluster, at, dials, id),
            Party::Worker { at } => self.workers.worker_connected(cluster, at, dials, id),
            Party::Session { at } => self.sessions.session_connected(cluster, at, id),
            Party::Scripted { at } => self.scripted.on_dialed(at, id),
            Party::Cacher { at } => self.cachers.on_dialed(cluster, at, id),
            Party::Listener { at } => self.listeners.on_dialed(cluster, at, id),
            Party::RedisReplica { at } => self.replicas.on_dialed(cluster, at, id),
            Party::Archiver => self.archiver.iter_mut().for_each(|it| it.on_dialed(cluster, id)),
            Party::Killer => self.killer.poller.on_dialed(id),
            Party::Searcher => self.searcher.poller.on_dialed(id),
            Party::Tenant => self.tenants.poller.on_dialed(id),
            Party::Teller => self.teller.poller.on_dialed(id),
            Party::Scanner { at } => self.scanner.on_dialed(cluster, at, id),
            Party::CacheOperator => self.operator.on_dialed(id),
            Party::Node { .. } => unreachable!("the cluster handles the dials of nodes"),
        }
    }
}
