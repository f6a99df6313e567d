//! A client's authenticated user, and the permission checks of its requests.
//!
//! The crate `access` decides whether a user may run a command. This file adds the login, picks the
//! error, and collects *denials*, which the node moves to the ACL log at the end of the turn.
//!
//! An [`Identity`] holds a copy of its user's rules. When a user changes, `users/revocations.rs`
//! passes the new rules to [`Client::set_rules`], and checks the client's waiting commands again.
//!
//! A node knows that its users are current only while it has the metadata lease
//! (`metadata/lease.rs`). Without that lease, a login is unconfirmed, and [`Client::confirm_login`]
//! checks it again later. A denial then gets `UNAVAILABLE`, and stays out of the ACL log.
//!
//! # Invariants
//! - `is_unrestricted` follows from the user and the login, so only `Identity::new` computes it.
//! - Each change of a client's identity is followed by `limit_requests`, so that a stranger can't
//!   make the node buffer a long request.

use std::sync::Arc;

use flotilla_access::{Denial, DenialContext, Denied, PasswordHash, Reason, Refusal, User, Users};
use flotilla_kv::command::{Flag, Spec, find};
use flotilla_kv::{Args, ArgsBuf};
use flotilla_node_base::limits::{
    UNAUTHENTICATED_ARGUMENT_BYTES_MAX, UNAUTHENTICATED_ARGUMENTS_MAX,
};
use flotilla_resp::{Limits, encode};

use super::Client;
use super::session::PendingSession;

/// The error for a command that requires authentication.
const NOT_LOGGED_IN: &str = "NOAUTH Authentication required.";

/// Replaces `NOPERM` on a node that is cut off: the user may have been granted the permission
/// since.
const UNKNOWN_PERMISSIONS: &str = "UNAVAILABLE this node can't confirm the user's rights: \
                                   shard 0 has no majority within reach; \
                                   the command was not applied";

/// The most denials that a client buffers in one turn; more would not fit in the ACL log anyway.
const DENIALS_MAX: usize = flotilla_access::ENTRIES_MAX;

/// A client's user and authentication state.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    /// `default` until the client authenticates as another user.
    user: Arc<User>,
    login: Login,
    /// Whether permission checks can be skipped.
    is_unrestricted: bool,
}

/// Whether a client has authenticated, or did not need to. An unconfirmed login happened while the
/// node's users may have been stale, and is checked again once they are current.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Login {
    /// The client has not logged in.
    None,
    /// Current users have accepted the password, or `default` needed none.
    Confirmed,
    /// The driver's client for `SAVE`, which no ACL user limits.
    DumpWriter,
    /// The user `default` seemed to need no password.
    UnconfirmedDefault,
    /// This password seemed to be right.
    Unconfirmed(PasswordHash),
}

/// The occasion of a check of permissions, which decides on the error and its entry in the ACL log.
#[derive(Clone, Copy, Debug)]
pub(super) enum Occasion {
    /// A request has arrived, or has waited while the user's rules changed.
    Request(DenialContext),
    /// A request has arrived or waits while the node may lack a change of users.
    StalePermissions,
    /// `EXEC` starts a queued command.
    Exec,
}

impl Identity {
    /// The identity of a client that has not authenticated.
    pub(super) fn anonymous(users: &Users) -> Self {
        let user = users.default_user();
        let is_open = user.is_on() && user.needs_no_password();
        Self::new(Arc::clone(user), if is_open { Login::Confirmed } else { Login::None })
    }

    /// The identity of a client that has given the right password.
    pub(crate) fn logged_in(user: &Arc<User>, password: &[u8], are_users_current: bool) -> Self {
        let unconfirmed = || Login::Unconfirmed(PasswordHash::of(password));
        Self::new(
            Arc::clone(user),
            if are_users_current { Login::Confirmed } else { unconfirmed() },
        )
    }

    /// Marks the login of an anonymous identity as unconfirmed.
    pub(crate) fn distrust_default_login(&mut self) {
        if self.login == Login::Confirmed {
            self.login = Login::UnconfirmedDefault;
        }
    }

    fn new(user: Arc<User>, login: Login) -> Self {
        let mut identity = Self { user, login, is_unrestricted: false };
        identity.is_unrestricted = identity.is_authenticated() && identity.user.is_unrestricted();
        identity
    }

    pub(super) fn user(&self) -> &Arc<User> {
        &self.user
    }

    /// Whether the client may send more than authentication commands.
    pub(crate) fn is_authenticated(&self) -> bool {
        // As in Redis, a client that is connected already gets in once `default` needs no password.
        self.login != Login::None || (self.user.is_on() && self.user.needs_no_password())
    }

    /// This identity with its user's new rules.
    pub(super) fn with_rules_of(&self, user: &Arc<User>) -> Self {
        Self::new(Arc::clone(user), self.login)
    }

    /// Whether the client may execute a request. Unlike `authorize`, records no denial.
    #[inline]
    pub(super) fn may(&self, spec: &Spec, args: Args<'_>) -> bool {
        self.is_unrestricted || (!self.must_log_in(spec) && self.user.authorize(spec, args).is_ok())
    }

    /// Checks the permissions for a request. Returns the error, and adds a denial for the ACL log.
    ///
    /// Every command of a client passes this check: on arrival, after a wait during which the rules
    /// have changed, and at `EXEC`. A script's commands are checked where the script runs.
    pub(super) fn authorize(
        &self,
        spec: &Spec,
        args: Args<'_>,
        occasion: Occasion,
        denials: &mut Vec<Denial>,
    ) -> Result<(), String> {
        if self.must_log_in(spec) {
            return Err(NOT_LOGGED_IN.to_owned());
        }
        let denied = match self.user.authorize(spec, args) {
            Ok(()) => return Ok(()),
            // A refused pattern of `SORT` has its own error, and no entry in the ACL log.
            Err(Refusal::Sort(error)) => return Err(error),
            Err(Refusal::Denied(denied)) => denied,
        };
        let (place, error) = match occasion {
            Occasion::StalePermissions => return Err(UNKNOWN_PERMISSIONS.to_owned()),
            Occasion::Request(place) => (place, denied.error(spec, self.user.name())),
            Occasion::Exec => (DenialContext::Multi, denied.error_of_exec()),
        };
        let object = denied.object(spec, args).to_vec();
        add(denials, place, reason_of(denied), object, self.user.name());
        Err(error)
    }

    fn must_log_in(&self, spec: &Spec) -> bool {
        !self.is_authenticated() && !spec.has(Flag::NoAuth)
    }
}

impl Client {
    /// Whether the client is this user now, or becomes this user if its transaction with `AUTH`
    /// commits.
    pub(crate) fn is_user(&self, name: &[u8]) -> bool {
        let after = match self.pending_session.as_deref() {
            Some(PendingSession::Waiting(_, after)) => Some(after),
            _ => None,
        };
        let mut sessions = std::iter::once(&self.session).chain(after);
        sessions.any(|it| it.identity.user().name() == name)
    }

    /// Logs the driver's client for `SAVE` in, with all permissions.
    pub(crate) fn become_dump_writer(&mut self) {
        let user = Arc::new(User::unlimited(b"(superuser)", None));
        self.session.identity = Identity::new(user, Login::DumpWriter);
        self.limit_requests();
    }

    /// Whether this is the driver's client for `SAVE`.
    pub(crate) fn is_dump_writer(&self) -> bool {
        self.session.identity.login == Login::DumpWriter
    }

    /// Whether the client has logged in by current users.
    pub(crate) fn has_logged_in(&self) -> bool {
        self.session.identity.login == Login::Confirmed
    }

    /// Whether the client has logged in by users that may have been stale.
    pub(crate) fn has_unconfirmed_login(&self) -> bool {
        !matches!(self.session.identity.login, Login::None | Login::Confirmed | Login::DumpWriter)
    }

    /// Records that a new client has connected while the users may have been stale.
    pub(crate) fn distrust_default_login(&mut self) {
        self.session.identity.distrust_default_login();
    }

    /// Checks an unconfirmed login by current users. Returns false if the client has got `OK` for a
    /// password that is wrong; the caller must then close the connection.
    ///
    /// The caller must have checked [`Client::has_unconfirmed_login`]: any other login would count
    /// as wrong.
    pub(crate) fn confirm_login(&mut self, users: &Users) -> bool {
        let identity = &mut self.session.identity;
        let is_wrong = match identity.login {
            Login::Unconfirmed(password) if identity.user.accepts(&password) => {
                identity.login = Login::Confirmed;
                return true;
            }
            // A client that has sent no password was promised nothing, and may still log in.
            login => login != Login::UnconfirmedDefault,
        };
        *identity = Identity::anonymous(users);
        self.limit_requests();
        !is_wrong
    }

    /// Whether the client may remain a monitor, a Redis replica or a subscriber. The caller checks
    /// a subscriber's channels.
    pub(crate) fn may_listen(&self) -> bool {
        let may = |name: &[u8]| self.may_run(&[name]);
        (!self.is_subscribed || self.session.identity.is_authenticated())
            && (!self.is_monitor || may(b"monitor"))
            && (!self.is_replica || may(b"psync") || may(b"sync"))
    }

    /// Whether the client may run a command without keys. `words` are its name, and perhaps a
    /// subcommand.
    pub(crate) fn may_run(&self, words: &[&[u8]]) -> bool {
        let of_words =
            |spec: &'static Spec| words.get(1).map_or(Some(spec), |it| spec.subcommand(it));
        let spec = words.first().and_then(|name| find(name)).and_then(of_words);
        let args = ArgsBuf::from_slices(words);
        spec.is_some_and(|it| self.session.identity.may(it, args.as_args()))
    }

    /// Checks the permissions for the current command.
    pub(super) fn authorize(&mut self, spec: &Spec, occasion: Occasion) -> Result<(), String> {
        self.session.identity.authorize(spec, self.args.as_args(), occasion, &mut self.denials)
    }

    /// Checks the permissions for the current command again, which has begun and waits. Returns the
    /// error reply if the client has lost them, or if the node is closing the client.
    pub(crate) fn recheck(&mut self) -> Result<(), Vec<u8>> {
        let occasion = Occasion::Request(DenialContext::TopLevel);
        let text = match self.last.map_or(Ok(()), |spec| self.authorize(spec, occasion)) {
            Err(text) => text,
            Ok(()) if self.closing => NOT_LOGGED_IN.to_owned(),
            Ok(()) => return Ok(()),
        };
        let mut error = Vec::new();
        encode::error(&mut error, text);
        Err(error)
    }

    /// Applies a user's new rules to the client's sessions of that user.
    pub fn set_rules(&mut self, user: &Arc<User>) {
        let after = match self.pending_session.as_deref_mut() {
            Some(PendingSession::Waiting(_, after)) => Some(after),
            _ => None,
        };
        for session in std::iter::once(&mut self.session).chain(after) {
            if session.identity.user().name() == user.name() {
                session.identity = session.identity.with_rules_of(user);
            }
        }
        self.limit_requests();
    }

    /// Sets the decoder's limits, which are lower for an unauthenticated client.
    pub(super) fn limit_requests(&mut self) {
        let limits = if self.session.identity.is_authenticated() {
            self.limits
        } else {
            Limits {
                max_elements: UNAUTHENTICATED_ARGUMENTS_MAX,
                max_bulk: UNAUTHENTICATED_ARGUMENT_BYTES_MAX,
                ..self.limits
            }
        };
        self.decoder.set_limits(limits);
    }

    /// Records denials, each with its reason and the denied name. `place` is the ACL log's
    /// `context`.
    pub(crate) fn note_denials(&mut self, place: DenialContext, all: Vec<(Reason, Vec<u8>)>) {
        let user = self.session.identity.user();
        for (reason, object) in all {
            add(&mut self.denials, place, reason, object, user.name());
        }
    }

    /// Marks the queued commands that the user may no longer execute as denied. As in Redis, such a
    /// command gets an error within the reply of `EXEC`, and the others run.
    pub(crate) fn check_queued(&mut self) {
        let identity = &self.session.identity;
        for queued in self.transaction.commands_mut().iter_mut().filter(|it| it.denied.is_none()) {
            let spec = queued.spec;
            let args = queued.args.as_args();
            let checked = identity.authorize(spec, args, Occasion::Exec, &mut self.denials);
            queued.denied = checked.err().map(String::into_bytes);
        }
    }

    /// Takes the denials since the last call.
    pub(crate) fn take_denials(&mut self) -> Vec<Denial> {
        std::mem::take(&mut self.denials)
    }

    /// Whether there are denials to take.
    pub(crate) fn has_denials(&self) -> bool {
        !self.denials.is_empty()
    }
}

/// The ACL log's reason for a denial.
pub(crate) fn reason_of(denied: Denied) -> Reason {
    match denied {
        Denied::Command => Reason::Command,
        Denied::Key(_) => Reason::Key,
        Denied::Channel(_) => Reason::Channel,
    }
}

/// Appends a denial, or counts it as a repeat of the last one.
#[cold]
pub(super) fn add(
    denials: &mut Vec<Denial>,
    place: DenialContext,
    reason: Reason,
    object: Vec<u8>,
    user: &[u8],
) {
    if let Some(last) = denials.last_mut()
        && (last.reason, last.place) == (reason, place)
        && (&last.object, last.user.as_slice()) == (&object, user)
    {
        last.count += 1;
    } else if denials.len() < DENIALS_MAX {
        denials.push(Denial { reason, place, object, user: user.to_vec(), count: 1 });
    }
}
