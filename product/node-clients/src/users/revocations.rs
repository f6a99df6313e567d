//! Applies a new version of the users to the connected clients.
//!
//! The node closes the clients of a user that is deleted or `off`, and the subscribers and monitors
//! that may no longer listen. A command that waits on this node is checked again. Commands that the
//! node has forwarded to a shard are answered first.
//!
//! `permissions.rs` calls [`Acl::apply`] when the local replica of the meta shard has changed,
//! before any command of that pass starts. The caller carries out the returned [`Revocation`]s.
//!
//! Invariant: after `apply`, each client has the present rules of its user, or is being
//! disconnected. So no command starts by rules that an acknowledged change has replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flotilla_access::{DEFAULT, User};
use flotilla_kv::execute::charge;
use flotilla_kv::{Metadata, MetadataKind};
use flotilla_node_base::event::ConnId;
use flotilla_node_io::transport::codec::Topic;

use super::Acl;
use crate::connection::{Connections, Subscription};

/// The work of parsing a user and of encoding its permissions, about nanoseconds.
const USER_WORK: u64 = 20_000;

/// The consequence for a client that has lost a permission.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Revocation {
    /// The client starts no more commands, and is closed after its outstanding replies.
    Disconnect(ConnId),
    /// The client's blocking command ends with this error.
    Unblock(ConnId, Vec<u8>),
}

impl Acl {
    /// Puts the users of the local replica in force, if they are newer.
    #[must_use]
    pub(crate) fn apply(
        &mut self,
        metadata: &Metadata,
        connections: &mut Connections,
    ) -> Vec<Revocation> {
        let version = metadata.version(MetadataKind::Users);
        let mut revocations = Vec::new();
        let is_due = version > self.version || (version == self.version && self.is_outdated);
        if !is_due {
            return revocations;
        }
        self.is_outdated = false;
        let (deleted, users) = self.differences(metadata);
        self.version = version;
        self.are_stored_users = self.unstored.is_none();
        // The user `default` always exists. Until a client changes that user, the meta shard has no
        // record of it, and the node's own password counts.
        for name in deleted.iter().filter(|name| *name != DEFAULT) {
            let Some(before) = self.users.find(name).cloned() else { continue };
            Arc::make_mut(&mut self.users).remove(name);
            self.unclaimed.note(name, Some(before));
            revocations.extend(clients_of(connections, name).map(Revocation::Disconnect));
        }
        for (name, user) in users {
            let name = name.as_slice();
            let before = self.users.find(name).cloned();
            if before.as_ref().is_none_or(|old| old.rules() != user.rules()) {
                Arc::make_mut(&mut self.users).set(user);
                self.unclaimed.note(name, before);
                let conns = clients_of(connections, name);
                revocations.extend(conns.filter_map(|conn| self.update(connections, conn, name)));
            }
        }
        revocations
    }

    /// Returns the names of the users that the metadata lacks, and the users that may have changed.
    /// Parses only the changed users if the metadata still knows their names, and if the users in
    /// force are exactly those of an earlier version.
    fn differences(&self, metadata: &Metadata) -> (Vec<Vec<u8>>, BTreeMap<Vec<u8>, User>) {
        if self.are_stored_users
            && let Some(changed) = metadata.changed_since(MetadataKind::Users, self.version)
        {
            let mut deleted = Vec::new();
            let mut users = BTreeMap::new();
            for name in changed.collect::<BTreeSet<_>>() {
                match metadata.get(MetadataKind::Users, name) {
                    Some(rules) => _ = users.insert(name.to_vec(), parse_user(name, rules)),
                    None => deleted.push(name.to_vec()),
                }
            }
            return (deleted, users);
        }
        let mut users = users_in(metadata);
        if let Some(first) = &self.unstored {
            first.impose(&mut users);
        }
        let names = self.users.iter().map(|user| user.name().to_vec());
        (names.filter(|name| !users.contains_key(name)).collect(), users)
    }

    /// Checks the logins of the time in which this node's users may have been stale. The node has
    /// just got its metadata lease, so its users are current.
    #[must_use]
    pub(crate) fn confirm_logins(&self, connections: &mut Connections) -> Vec<Revocation> {
        for conn in connections.ids_where(|caller| caller.client.has_stale_permissions) {
            if let Some(caller) = connections.get_mut(conn) {
                caller.client.has_stale_permissions = false;
            }
        }
        let conns = connections.ids_where(|caller| caller.client.has_unconfirmed_login());
        let confirm = |conn| {
            if connections.get_mut(conn)?.client.confirm_login(&self.users) {
                recheck(connections, conn)
            } else {
                Some(Revocation::Disconnect(conn))
            }
        };
        conns.into_iter().filter_map(confirm).collect()
    }

    /// Gives a client the present rules of its user.
    fn update(
        &self,
        connections: &mut Connections,
        conn: ConnId,
        name: &[u8],
    ) -> Option<Revocation> {
        let user = self.users.find(name)?;
        let client = &mut connections.get_mut(conn)?.client;
        // A client that has not logged in is `default` only in name, and may still send `AUTH`.
        let is_logged_out = !user.is_on() && client.has_logged_in();
        client.set_rules(user);
        if is_logged_out { Some(Revocation::Disconnect(conn)) } else { recheck(connections, conn) }
    }
}

/// Applies a client's present permissions for everything that the client has begun and that waits.
fn recheck(connections: &mut Connections, conn: ConnId) -> Option<Revocation> {
    let caller = connections.get_mut(conn)?;
    let user = caller.client.user();
    let may_subscribe =
        |(topic, name): &Subscription| user.may_subscribe(name, *topic == Topic::Pattern);
    if !caller.client.may_listen() || !caller.subscriptions.all().iter().all(may_subscribe) {
        return Some(Revocation::Disconnect(conn));
    }
    if caller.blocked_id().is_some() {
        return caller.client.recheck().err().map(|error| Revocation::Unblock(conn, error));
    }
    // The parked command has its error, so the client goes on with its next one.
    if !caller.readmit_parked() {
        connections.wake(conn);
    }
    None
}

/// The clients of a user. The iterator does not borrow `connections`.
fn clients_of(connections: &Connections, user: &[u8]) -> impl Iterator<Item = ConnId> + use<> {
    connections.ids_where(|caller| caller.client.is_user(user)).into_iter()
}

/// Parses the cluster's users.
pub(super) fn users_in(metadata: &Metadata) -> BTreeMap<Vec<u8>, User> {
    metadata
        .iter(MetadataKind::Users)
        .map(|(name, rules)| (name.to_vec(), parse_user(name, rules)))
        .collect()
}

/// Parses a stored user. A user whose rules this version cannot parse gets no permissions.
fn parse_user(name: &[u8], rules: &[u8]) -> User {
    charge(USER_WORK);
    User::from_rules(name, rules).unwrap_or_else(|_| User::new(name))
}
