//! Writes dumps with the help of the driver: for `SAVE` and `BGSAVE`, at the save points, and
//! before the node stops.
//!
//! The node emits [`Notice::Save`]. The driver connects a client of its own, which asks for an RDB
//! file as a Redis replica does (P30), and writes that file. The driver then reports the outcome.
//!
//! A *save point* is a pair of seconds and changes in the setting `save`. The *final save* is the
//! one for `SHUTDOWN` or a signal. The file is an export, and the node never needs it for a
//! restart.
//!
//! # Invariants
//! - At most one save runs: the part `local` refuses a second one before it comes here.
//! - The final save begins after the request to stop. A node without peers starts no write from
//!   that request on, so its final dump has all acknowledged writes.

use flotilla_kv::MetadataKind;
use flotilla_kv::command::Spec;
use flotilla_node_base::event::{ConnId, Notice, Now, PortKind};
use flotilla_node_base::facts::Facts;
use flotilla_node_coordinator::WaitingClient;
use flotilla_node_io::Io;
use flotilla_node_shards::Shards;
use flotilla_raft::Time;
use flotilla_resp::encode;

use crate::connection::{Closing, Connected, Paused, Start};
use crate::local::{SaveReply, SaveStatus, Shutdown};
use crate::metadata::stored_metadata;
use crate::settings::Settings;
use crate::settings::table::SAVE;
use crate::users::audit;
use crate::{Backend, Clients};

/// The time between two looks at the save points, which count whole seconds.
const CHECK_EVERY_MICROS: u64 = 1_000_000;
/// The pause of the save points after a failed save, as in Redis.
const RETRY_MICROS: u64 = 5_000_000;
/// Clients know the first two sentences from Redis.
const SHUTDOWN_FAILED: &[u8] = b"-ERR Errors trying to SHUTDOWN. Check logs. The dump has failed; \
    SHUTDOWN NOSAVE stops without one, and loses no write\r\n";

/// A node's saves, of which at most one runs.
#[derive(Debug)]
pub(super) struct Saves {
    pub(super) status: SaveStatus,
    /// The client of a running `SAVE`.
    waiting: Option<WaitingClient>,
    /// The save points, as seconds and changes; none if the node has no file for a dump.
    points: Vec<[u64; 2]>,
    /// The time of the next look at the save points.
    check_at: Time,
    /// The end of the last successful save, or else the node's start.
    saved_at: Time,
    /// The result of [`applied_changes`] at the start of the last successful save.
    saved_changes: u64,
    /// The same for the running save.
    saving_changes: u64,
    /// Set while a stop waits for its final save.
    final_save: Option<FinalSave>,
    /// Whether the driver was told to stop.
    is_stopping: bool,
    /// Whether clients' writes wait, so that none is missing in the final dump.
    holds_writes: bool,
}

/// A stop that waits for its dump.
#[derive(Debug, Default)]
struct FinalSave {
    shutdown: Shutdown,
    /// False while an earlier save still runs.
    has_begun: bool,
    /// The clients that have sent `SHUTDOWN`.
    clients: Vec<WaitingClient>,
}

impl Saves {
    pub(super) fn new(started: Now) -> Self {
        let last_success_seconds = started.wall_ms / 1_000;
        Self {
            status: SaveStatus { last_success_seconds, ..SaveStatus::default() },
            waiting: None,
            points: Vec::new(),
            check_at: Time::NEVER,
            saved_at: started.time,
            saved_changes: 0,
            saving_changes: 0,
            final_save: None,
            is_stopping: false,
            holds_writes: false,
        }
    }

    /// Takes the save points from the settings.
    pub(super) fn configure(&mut self, facts: &Facts, settings: &Settings) {
        let words = settings.text(SAVE).split(' ');
        let numbers: Vec<u64> = words.filter_map(|word| word.parse().ok()).collect();
        self.points = if has_file(facts) { numbers.as_chunks().0.to_vec() } else { Vec::new() };
        self.check_at = if self.points.is_empty() { Time::NEVER } else { facts.last_now.time };
    }

    /// The time for the next [`Clients::check_save_points`].
    pub(super) fn deadline(&self) -> Time {
        self.check_at
    }

    /// The changes that the last dump lacks.
    pub(super) fn unsaved_changes(&self, shards: &Shards) -> u64 {
        // A replica that loads a snapshot, or leaves this node, takes its count along.
        applied_changes(shards).abs_diff(self.saved_changes)
    }

    fn begin(&mut self, io: &mut Io, shards: &Shards) {
        assert!(!self.status.is_running, "a second save is refused");
        self.status.is_running = true;
        self.saving_changes = applied_changes(shards);
        io.notice(Notice::Save);
    }

    fn stop(&mut self, io: &mut Io, shutdown: Shutdown) {
        self.is_stopping = true;
        io.notice(Notice::Stop { is_forced: shutdown.is_forced });
    }
}

impl Clients {
    /// Asks the driver for a dump. `BGSAVE` is answered at once, and the client of `SAVE` waits.
    pub(super) fn start_save(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &Shards,
        conn: ConnId,
        spec: &Spec,
        reply: SaveReply,
    ) -> Start {
        if !has_file(facts) {
            self.saves.status.has_last_failed = true;
            return self.reply_locally(conn, b"-ERR this node has no file for a dump\r\n");
        }
        let Some(caller) = self.connections.get_mut(conn) else { return Start::Done };
        io.log(audit::local(&caller.client, spec, None));
        self.saves.begin(io, shards);
        if reply == SaveReply::AtStart {
            return self.reply_locally(conn, b"+Background saving started\r\n");
        }
        let place = caller.client.defer_with_command();
        let is_write = false;
        self.saves.waiting = Some(caller.client.wait_for(conn, vec![place], is_write));
        Start::Done
    }

    /// Begins a save if a save point is reached.
    pub(super) fn check_save_points(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &Shards,
        now: Time,
    ) {
        let saves = &mut self.saves;
        if now < saves.check_at {
            return;
        }
        saves.check_at = now + CHECK_EVERY_MICROS;
        if saves.status.is_running || saves.is_stopping || !self.metadata.is_current() {
            return;
        }
        // The node can't count the changes of a shard without a replica here, so time alone counts.
        let sees_all = facts.data_shards.iter().all(|shard| shards.replicas.get(*shard).is_some());
        let unsaved = if sees_all { saves.unsaved_changes(shards) } else { u64::MAX };
        let elapsed_seconds = now.since(saves.saved_at) / 1_000_000;
        let is_reached =
            |&[seconds, changes]: &[u64; 2]| elapsed_seconds >= seconds && unsaved >= changes;
        if saves.points.iter().any(is_reached) {
            saves.begin(io, shards);
        }
    }

    /// Tells the driver to stop, after a final save if the options or the save points ask for one.
    pub(super) fn shut_down(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &Shards,
        shutdown: Shutdown,
    ) {
        let saves = &mut self.saves;
        if !shutdown.saves.unwrap_or(!saves.points.is_empty()) || !has_file(facts) {
            return saves.stop(io, shutdown);
        }
        // Other nodes take writes anyway, and this node serves on while they take over its shards.
        if io.peers.map.is_empty() {
            saves.holds_writes = true;
            self.connections.begin_pause(Time::NEVER, Paused::Writes);
        }
        let final_save = saves.final_save.get_or_insert_default();
        final_save.shutdown = shutdown;
        // A running save may lack the last writes, so the final one follows it.
        if !saves.status.is_running {
            final_save.has_begun = true;
            saves.begin(io, shards);
        }
    }

    /// Closes the client of a `SHUTDOWN`, which as in Redis has no reply. During a final save, the
    /// client waits instead.
    pub(super) fn await_stop(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
    ) {
        let is_stopping = self.saves.is_stopping;
        let Some(final_save) = self.saves.final_save.as_mut().filter(|_| !is_stopping) else {
            return self.disconnect(facts, io, backend, conn);
        };
        final_save.clients.retain(|client| self.connections.get(client.conn).is_some());
        if let Some(caller) = self.connections.get_mut(conn) {
            let place = caller.client.defer_with_command();
            let is_write = false;
            final_save.clients.push(caller.client.wait_for(conn, vec![place], is_write));
        }
    }

    /// Begins the final save for a signal, unless a `SHUTDOWN` has decided on that. `setting` has
    /// the signal's options. Returns whether the driver must wait for a save.
    pub fn save_for_signal(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &Shards,
        setting: &str,
    ) -> bool {
        if !self.saves.is_stopping && self.saves.final_save.is_none() {
            let options = facts.options.startup.setting(setting).unwrap_or_default().to_lowercase();
            let has = |option: &str| options.split(' ').any(|word| word == option);
            let saves = (has("save") || has("nosave")).then_some(has("save"));
            self.shut_down(facts, io, shards, Shutdown { saves, ..Shutdown::default() });
        }
        !self.saves.is_stopping
    }

    /// Closes the clients whose writes have come too late for the final dump.
    pub fn close_held_writers(&mut self, facts: &Facts, io: &mut Io, backend: &mut Backend<'_>) {
        if self.saves.holds_writes {
            let conns = self.connections.paused().iter().copied().collect();
            self.close_all(facts, io, backend.shards, backend.requests, conns, Closing::Orderly);
        }
    }

    /// Registers the driver's client for the running save.
    pub fn connect_dump_writer(&mut self, facts: &Facts, io: &mut Io, conn: ConnId) {
        assert!(self.saves.status.is_running, "only a save gets a client without a login");
        // This is no IP address, so protected mode lets the client in.
        let remote = "dump:0".to_owned();
        let local = remote.clone();
        let connected = Connected { id: conn.0, port_kind: PortKind::Plain, remote, local };
        self.connect(facts, io, conn, connected, facts.last_now);
        if let Some(caller) = self.connections.get_mut(conn) {
            caller.client.become_dump_writer();
        }
    }

    /// Records the outcome of the running save, and answers a `SAVE`. The text of an error begins
    /// with its code, such as `ERR`.
    pub fn finish_save(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        outcome: Result<(), String>,
    ) {
        let saves = &mut self.saves;
        assert!(saves.status.is_running, "the driver reports each save once");
        saves.status.is_running = false;
        saves.status.has_last_failed = outcome.is_err();
        let mut reply = Vec::new();
        match outcome {
            Ok(()) => {
                saves.status.successes += 1;
                saves.status.last_success_seconds = facts.last_now.wall_ms / 1_000;
                saves.saved_at = facts.last_now.time;
                saves.saved_changes = saves.saving_changes;
                encode::ok(&mut reply);
            }
            Err(error) => {
                saves.check_at = saves.check_at.max(facts.last_now.time + RETRY_MICROS);
                encode::error(&mut reply, error);
            }
        }
        if let Some(client) = saves.waiting.take() {
            self.answer_waiting(facts, io, backend, &client, &[reply]);
        }
        self.continue_stop(facts, io, backend);
    }

    /// After a save, begins the final one, stops the node, or fails the `SHUTDOWN`.
    fn continue_stop(&mut self, facts: &Facts, io: &mut Io, backend: &mut Backend<'_>) {
        let saves = &mut self.saves;
        let Some(final_save) = saves.final_save.take() else { return };
        if !final_save.has_begun && !saves.is_stopping {
            saves.final_save = Some(FinalSave { has_begun: true, ..final_save });
            return saves.begin(io, backend.shards);
        }
        let FinalSave { shutdown, clients, .. } = final_save;
        if !saves.status.has_last_failed || shutdown.ignores_failure {
            saves.stop(io, shutdown);
            let conns = clients.iter().map(|client| client.conn).collect();
            return self.close_all(
                facts,
                io,
                backend.shards,
                backend.requests,
                conns,
                Closing::Orderly,
            );
        }
        if std::mem::take(&mut saves.holds_writes) {
            self.connections.end_pause();
        }
        for client in &clients {
            self.answer_waiting(facts, io, backend, client, &[SHUTDOWN_FAILED]);
        }
    }
}

/// Whether the driver writes dumps. Such a driver names their file.
fn has_file(facts: &Facts) -> bool {
    facts.options.startup.setting("dbfilename").is_some()
}

/// The changes of keys, functions and search indexes that this node's replicas have applied.
fn applied_changes(shards: &Shards) -> u64 {
    let of_keys: u64 = shards.replicas.values().map(|it| it.table_figures().changes).sum();
    let Some(metadata) = stored_metadata(shards) else { return of_keys };
    of_keys + metadata.version(MetadataKind::Functions) + metadata.indexes_version()
}
