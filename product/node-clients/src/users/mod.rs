//! The cluster's ACL users on this node, and the log of denials (P19).
//!
//! The meta shard stores the users as metadata, and [`changes`] writes them. Every node reads the
//! users from its own replica; [`metadata`](crate::metadata) says when that copy is
//! current. A new version applies at once to all clients of this node, also to their commands that
//! wait ([`revocations`]).
//!
//! A node's start may name users or a password, which can differ from the stored ones:
//! [`first_users`] and [`reset`] settle that, and [`changed_password`] follows the password file.
//! The ACL log is local to the node, and only in memory.
//! `permissions.rs` drives this part, and carries out what it returns.

pub(crate) mod audit;
mod changed_password;
mod changes;
mod claims;
mod first_users;
mod reset;
mod revocations;

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_access::{AccessLog, DenialContext, Denied, PasswordHash, Secrets, User, Users};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::options::{FirstUsers, Startup};
use flotilla_node_io::Io;

use crate::connection::{Client, Listed, reason_of};
use crate::metadata::unclaimed::Unclaimed;
use crate::settings::Settings;
use changes::PendingChange;
pub(crate) use changes::{FinishedChange, UserChange};
use first_users::Unstored;
use reset::FirstPassword;
pub(crate) use revocations::Revocation;

/// A node's ACL state.
#[derive(Debug)]
pub struct Acl {
    /// The users that are in force on this node.
    users: Arc<Users>,
    /// The version of the users that is in force on this node.
    version: u64,
    /// Whether `users` are exactly the stored users of `version`, and not those of the start.
    are_stored_users: bool,
    /// Whether `users` lack a change of `unstored`.
    is_outdated: bool,
    /// This node's changes in flight, by request number.
    changes: BTreeMap<u64, PendingChange>,
    /// The former rules of the changed users that no client of this node has asked for
    /// ([`claims`]); `None` for a new user.
    unclaimed: Unclaimed<Option<Arc<User>>>,
    /// The progress with the password of this start.
    first_password: FirstPassword,
    /// The users of this start or of a changed password, until the meta shard has them.
    unstored: Option<Unstored>,
    /// The changed password that waits no longer, until the driver has learned that.
    settled_password: Option<PasswordHash>,
    log: AccessLog,
    secrets: Secrets,
}

impl Acl {
    /// Creates the state with only the user `default`, which has this optional password.
    pub fn new(password: Option<PasswordHash>, secrets: Secrets) -> Self {
        Self {
            users: Arc::new(Users::new(password)),
            version: 0,
            are_stored_users: false,
            is_outdated: false,
            changes: BTreeMap::new(),
            unclaimed: Unclaimed::default(),
            first_password: FirstPassword::Unchecked,
            unstored: None,
            settled_password: None,
            log: AccessLog::default(),
            secrets,
        }
    }

    /// Adds the users of the start, which replace the stored ones, and the renamed commands.
    pub fn with_startup(mut self, startup: &Startup) -> Self {
        let first = startup.users.clone();
        if let Some(FirstUsers::All(users)) = &first {
            self.users = Arc::clone(users);
        }
        Arc::make_mut(&mut self.users).set_renames(&startup.renames);
        Self { unstored: first.map(Unstored::new), ..self }
    }

    /// Moves a client's denials to the ACL log and the node's log.
    pub(crate) fn log_denials(&mut self, facts: &Facts, io: &mut Io, client: &mut Client) {
        let denials = client.take_denials();
        if denials.is_empty() {
            return;
        }
        let description = client.description(Listed::Other, facts.last_now);
        for denial in denials {
            io.log(audit::denial(client, &denial, &self.users));
            self.log.add(denial, description.clone(), facts.last_now.wall_ms);
        }
    }

    /// Adds the denials of a client's script to the ACL log.
    pub(crate) fn log_script_denials(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        client: &mut Client,
        denials: Vec<(Denied, Vec<u8>)>,
    ) {
        if !denials.is_empty() {
            let denials = denials.into_iter().map(|(denied, object)| (reason_of(denied), object));
            client.note_denials(DenialContext::Lua, denials.collect());
            self.log_denials(facts, io, client);
        }
    }

    /// Applies changed settings.
    pub(crate) fn configure(&mut self, settings: &Settings) {
        self.log.max_len = settings.number("acllog-max-len").try_into().unwrap_or(usize::MAX);
    }

    /// Executes `ACL LOG RESET`.
    pub(crate) fn reset_log(&mut self) {
        self.log.clear();
    }

    /// The users that are in force on this node.
    pub(crate) fn users(&self) -> &Arc<Users> {
        &self.users
    }

    /// The version of these users.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// The entries of `ACL LOG`.
    pub(crate) fn log(&self) -> &AccessLog {
        &self.log
    }

    /// The source of generated passwords.
    pub(crate) fn secrets(&self) -> &Secrets {
        &self.secrets
    }
}
