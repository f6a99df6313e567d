//! Admission: the checks that a request passes before it becomes a command.
//!
//! [`Client::next`] calls this module for each decoded request. The checks are, in order: the size
//! of the values, the name and arity, the user's permissions, the port, the cluster's feature
//! level, the state of the connection, and the arguments. The first failed check gives the error.
//! Inside `MULTI`, a command is queued in place of the last check, and `EXEC` checks the arguments.
//!
//! `admit` has a fast path that only asks whether any check applies, and a slow path that finds the
//! error. A new check must go into both.
//!
//! # Invariants
//! - A request either gets its reply here, or is returned as a command. Only an HTTP request gets
//!   neither, and closes the connection.
//! - A returned or queued command has its original name and its client's database, so any node can
//!   execute the command without knowing the connection.

use flotilla_access::Renames;
use flotilla_kv::command::{
    ClientVerb, Local, Rejected, Role, Route, Spec, SubscriptionKind, missing_search_error, resolve,
};
use flotilla_kv::execute::with_trimming_block;
use flotilla_kv::keyspace::DATABASES;
use flotilla_kv::limits::LARGE_VALUE_BYTES_MAX;
use flotilla_kv::{Args, ArgsBuf};
use flotilla_node_base::event::PortKind;
use flotilla_node_base::options::Options;
use flotilla_node_requests::errors::needs_level;
use flotilla_resp::encode;
use flotilla_resp::limits::VALUE_BYTES_MAX;
use flotilla_shard::FEATURE_LEVEL;

use super::identity::Occasion;
use super::{Client, Protocol};

/// The prefix of the error for a rejected `EXEC`.
const EXEC_ABORTED: &str = "EXECABORT Transaction discarded because of: ";

impl Client {
    /// Looks up and checks the request just decoded, for a cluster at feature level `level`.
    /// Returns `None` if the request needs nothing more: it was rejected, or queued until `EXEC`.
    #[inline(always)]
    pub(super) fn admit(&mut self, options: &Options, level: u8) -> Option<&'static Spec> {
        let args = self.args.as_args();
        // If the total is within the limit, so is each argument.
        let is_long = args.bytes().len() > options.max_value_bytes.min(VALUE_BYTES_MAX)
            && size_refusal(args, options, level).is_some();
        let renames = &options.startup.renames;
        match resolve(args) {
            Ok(spec)
                if !is_long
                    && spec.padding_of(args) <= options.affordable_padding_bytes
                    && (level >= FEATURE_LEVEL || spec.level_of(args) <= level)
                    && !self.is_resp2_subscriber()
                    && self.connected.port_kind != PortKind::Sentinel
                    && (renames.is_empty() || !renames.has_renamed(spec))
                    && spec.argument_error(args).is_none()
                    && self.session.identity.may(spec, args) =>
            {
                if self.transaction.is_open() {
                    return self.admit_in_transaction(spec, options, level);
                }
                self.add_context(spec);
                Some(spec)
            }
            _ => self.admit_slowly(options, level),
        }
    }

    /// Like `admit` inside `MULTI`, for a command that would pass outside.
    #[inline(never)]
    fn admit_in_transaction(
        &mut self,
        spec: &'static Spec,
        options: &Options,
        level: u8,
    ) -> Option<&'static Spec> {
        if spec.route == Route::Exec {
            self.add_context(spec);
            return Some(spec);
        }
        if !self.transaction.takes_as_is(spec) {
            return self.admit_slowly(options, level);
        }
        let mut out = std::mem::take(&mut self.scratch);
        out.clear();
        self.queue(spec, options, level, &mut out);
        self.reply(&out);
        self.scratch = out;
        None
    }

    /// Adds the client's context for the shard to the arguments: the database, the protocol if
    /// the reply depends on it, and the block size for trimming a stream.
    #[inline]
    fn add_context(&mut self, spec: &Spec) {
        if let Some(entries) = self.stream_block_entries
            && spec.role == Role::StreamTrim
            && let Some(args) = with_trimming_block(self.args(), entries)
        {
            self.args = args;
        }
        if self.session.database > 0 {
            self.args.set_database(self.session.database);
        }
        if spec.replies_by_protocol && self.session.protocol == Protocol::Resp2 {
            self.args.set_resp2();
        }
    }

    /// Answers a request that fails a check, or queues it until `EXEC`. Returns a command that must
    /// still be executed, such as `EXEC` itself.
    #[cold]
    fn admit_slowly(&mut self, options: &Options, level: u8) -> Option<&'static Spec> {
        if is_http(self.args()) {
            // Cross-protocol attack: a browser was lured into sending a request to this port. The
            // request's body must not be executed as commands.
            self.close();
            return None;
        }
        let mut out = std::mem::take(&mut self.scratch);
        out.clear();
        let admitted = self
            .look_up(options, level, &mut out)
            .filter(|spec| self.check(spec, options, level, &mut out));
        if admitted.is_none() {
            self.reply(&out);
        }
        self.scratch = out;
        admitted.inspect(|spec| self.add_context(spec))
    }

    /// Finds the request's command. Returns `None` after writing the error to `out`, if the request
    /// is too long, unknown or of the wrong arity.
    fn look_up(
        &mut self,
        options: &Options,
        level: u8,
        out: &mut Vec<u8>,
    ) -> Option<&'static Spec> {
        let is_known = self.restore_name(&options.startup.renames);
        let args = self.args.as_args();
        if let Some(text) = size_refusal(args, options, level) {
            encode::error(out, text);
            self.transaction.on_refused(None);
            return None;
        }
        let resolved = if is_known { resolve(args) } else { Err(Rejected::UnknownCommand(args)) };
        let rejected = match resolved {
            Ok(spec) => return Some(spec),
            Err(rejected) => rejected,
        };
        let known = if let Rejected::WrongArity(spec) = rejected { Some(spec) } else { None };
        if let Some(spec) = known {
            self.errors.add_rejected(spec);
        }
        // A command of Redis's search module that Flotilla lacks gets a more helpful error.
        match args.get(0).and_then(missing_search_error) {
            Some(text) => encode::error(out, text),
            None => rejected.write_to(out),
        }
        self.transaction.on_refused(known);
        None
    }

    /// Gives a renamed command its original name, which all nodes know. Returns false if the
    /// renames leave no command with the request's name.
    fn restore_name(&mut self, renames: &Renames) -> bool {
        // The driver's own client for `SAVE` sends the original names.
        if renames.is_empty() || self.is_dump_writer() {
            return true;
        }
        let name = self.args().name().unwrap_or_default();
        let Some(original) = renames.original_name(name) else { return false };
        if !original.eq_ignore_ascii_case(name) {
            let mut words = vec![&original[..]];
            words.extend(self.args().iter().skip(1));
            self.args = ArgsBuf::from_slices(&words);
        }
        true
    }

    /// Returns whether a command may start now. Otherwise writes its reply to `out`: an error, or
    /// `QUEUED` after queueing the command.
    fn check(
        &mut self,
        spec: &'static Spec,
        options: &Options,
        level: u8,
        out: &mut Vec<u8>,
    ) -> bool {
        let needed = spec.level_of(self.args());
        if let Err(error) = self.authorize(spec, self.occasion()) {
            self.deny(spec, &error, out);
        } else if self.connected.port_kind == PortKind::Sentinel && !is_of_sentinel(spec) {
            self.errors.add_rejected(spec);
            encode::error(out, sentinel_error(spec));
        } else if needed > level {
            self.errors.add_rejected(spec);
            let with = if spec.level > level { "" } else { " with this option" };
            let what = spec.name.replace('|', " ").to_ascii_uppercase() + with;
            encode::error(out, needs_level(&what, needed, level));
            self.transaction.on_refused(None);
        } else if self.is_resp2_subscriber() && !is_allowed_for_subscribers(spec) {
            encode::error(out, subscriber_error(spec));
        } else if self.transaction.rejects_in_multi(spec, out) {
            return false;
        } else if self.transaction.should_queue(spec) {
            self.queue(spec, options, level, out);
        } else if let Some(error) = spec.argument_error(self.args()) {
            encode::error(out, error);
        } else {
            return true;
        }
        false
    }

    /// Queues the current command until `EXEC`.
    fn queue(&mut self, spec: &'static Spec, options: &Options, level: u8, out: &mut Vec<u8>) {
        self.add_context(spec);
        // A queued `SELECT` changes the session only at `EXEC`, but counts for the commands behind
        // it.
        if let Some(database) = self.transaction.database() {
            self.args.set_database(database);
        }
        // The cluster port has only database 0, as Redis Cluster does.
        let databases = match self.connected.port_kind {
            PortKind::Plain => DATABASES,
            _ => 1,
        };
        // A whole transaction may be as long as one request.
        let (_, request_bytes_max) = options.present_size_limits(level);
        self.transaction.queue(spec, self.args.as_args(), request_bytes_max, databases, out);
    }

    /// Checks the permissions for a decoded command again, whose user has changed while the command
    /// waited to start. Returns false after rejecting the command.
    pub(crate) fn readmit(&mut self, spec: &'static Spec) -> bool {
        if self.has_started(spec) {
            return true;
        }
        let Err(error) = self.authorize(spec, self.occasion()) else { return true };
        let mut out = Vec::new();
        self.deny(spec, &error, &mut out);
        self.reply(&out);
        false
    }

    /// Rejects a decoded command with this reply. A rejected `EXEC` ends its transaction.
    pub(crate) fn reject(&mut self, spec: &'static Spec, error: &[u8]) {
        self.errors.add_rejected(spec);
        self.transaction.on_refused(Some(spec));
        self.reply(error);
    }

    /// Whether the command is an `EXEC` that has started. An `EXEC` whose effects depend on its
    /// commit stays parked until its reply, to hold back the next command. Such an `EXEC` has a
    /// reply slot already, and must be neither rejected nor run again.
    pub(crate) fn has_started(&self, spec: &Spec) -> bool {
        spec.route == Route::Exec && self.pending_session.is_some()
    }

    /// The occasion of a check of a command that has not started.
    #[inline]
    fn occasion(&self) -> Occasion {
        if self.has_stale_permissions {
            Occasion::StalePermissions
        } else {
            Occasion::Request(self.denial_context())
        }
    }

    /// Rejects a command that the client's user may not execute.
    fn deny(&mut self, spec: &'static Spec, error: &str, out: &mut Vec<u8>) {
        self.last = Some(spec);
        self.errors.add_rejected(spec);
        let aborted = if spec.route == Route::Exec { EXEC_ABORTED } else { "" };
        encode::error(out, aborted.to_owned() + error);
        self.transaction.on_refused(Some(spec));
    }
}

/// The error for a request that exceeds a limit on sizes, or the node's free memory.
fn size_refusal(args: Args<'_>, options: &Options, level: u8) -> Option<String> {
    let (value_max, request_max) = options.present_size_limits(level);
    let longest = args.iter().map(<[u8]>::len).max().unwrap_or_default();
    let bytes = args.bytes().len();
    if longest <= value_max && bytes <= request_max {
        // A short command such as `SETRANGE` may create a long string: its padding. Padding beyond
        // the fixed limit passes here, since the shard refuses that with another error.
        let padding = resolve(args).map_or(0, |spec| spec.padding_of(args));
        let lacks_room =
            padding > options.affordable_padding_bytes && padding < LARGE_VALUE_BYTES_MAX;
        return lacks_room.then(|| no_room(padding));
    }
    let (value_max, request_max) = options.size_limits(level);
    if longest <= value_max && bytes <= request_max {
        return Some(no_room(bytes));
    }
    let (size, most) =
        if longest > value_max { (longest, value_max) } else { (bytes, request_max) };
    Some(format!(
        "ERR string exceeds maximum allowed size (proto-max-bulk-len): {size} of {most} bytes"
    ))
}

/// The error for a request of this size, for which the node lacks memory. The factor is
/// `REQUEST_COPIES` in `node-base/budget.rs`.
pub(super) fn no_room(bytes: usize) -> String {
    format!(
        "OOM a request of {} MiB needs six times as much free memory: raise maxmemory",
        bytes >> 20
    )
}

/// Whether a RESP2 subscriber may send this command.
fn is_allowed_for_subscribers(spec: &Spec) -> bool {
    matches!(
        spec.route,
        Route::Subscribe(_)
            | Route::Unsubscribe(_)
            | Route::Local(Local::Ping | Local::Quit | Local::Reset)
    )
}

fn subscriber_error(spec: &Spec) -> String {
    let name = spec.name;
    format!(
        "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET \
         are allowed in this context"
    )
}

/// Whether the Sentinel port serves this command.
fn is_of_sentinel(spec: &Spec) -> bool {
    use ClientVerb::{GetName, Id, Info, NoEvict, NoTouch, SetInfo, SetName, Tracking};
    use Local::{Auth, Command, Echo, Hello, Ping, Quit, Reset, Sentinel};
    match spec.route {
        Route::Subscribe(kind) | Route::Unsubscribe(kind) => kind != SubscriptionKind::ShardChannel,
        Route::Local(Local::Client(verb)) => {
            // rueidis sets up its connections to sentinels like all others.
            matches!(verb, GetName | Id | Info | NoEvict | NoTouch | SetInfo | SetName | Tracking)
        }
        Route::Local(
            Auth
            | Command(_)
            | Echo
            | Hello
            | Ping
            | Quit
            | Reset
            | Sentinel
            | Local::Info
            | Local::Role,
        ) => true,
        _ => false,
    }
}

fn sentinel_error(spec: &Spec) -> String {
    format!(
        "ERR unknown command '{}' on the Sentinel port: send it to the address that SENTINEL \
         GET-MASTER-ADDR-BY-NAME returns",
        spec.name
    )
}

fn is_named(args: Args<'_>, name: &[u8]) -> bool {
    args.get(0).is_some_and(|word| word.eq_ignore_ascii_case(name))
}

/// Whether the arguments begin an HTTP request or header (`POST`, `Host:`), which no Redis
/// client sends.
fn is_http(args: Args<'_>) -> bool {
    is_named(args, b"post") || is_named(args, b"host:")
}
