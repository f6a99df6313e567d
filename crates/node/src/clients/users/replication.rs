//! Replication of ACL users, which shard 0 stores as documents.
//!
//! `ACL SETUSER`, `ACL DELUSER` and `CONFIG SET requirepass` write these documents. Every node
//! reads them from its own replica of shard 0; [`documents`](crate::clients::documents) says when.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use flotilla_access::{DEFAULT, User, Users};
use flotilla_kv::{DocumentChange, DocumentKind, Documents, change_documents};
use flotilla_resp::encode;

use crate::clients::Clients;
use crate::clients::connection::WaitingClient;
use crate::clients::dispatch::LEAVING;
use crate::clients::documents::documents;
use crate::clients::requests::errors::NOT_FOUNDED;
use crate::clients::requests::queue::RequestKind;
use crate::clients::scripts::waiting;
use crate::cluster::Cluster;
use crate::context::Context;
use crate::event::ConnId;
use crate::shards::Shards;

const KIND: DocumentKind = DocumentKind::Users;

/// A requested change of users. May contain passwords.
pub(crate) enum UserChange {
    /// Creates or updates a user.
    Set {
        /// The user's name.
        name: Vec<u8>,
        /// The rules, in the syntax of `ACL SETUSER`.
        rules: Vec<Vec<u8>>,
    },
    /// Deletes these users.
    Delete(Vec<Vec<u8>>),
}

/// A user's name and the rules to write; `None` deletes the user.
type Document = (Vec<u8>, Option<Vec<u8>>);

impl fmt::Debug for UserChange {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("UserChange")
    }
}

impl UserChange {
    /// Returns the documents to write, and the reply to send once they are applied.
    fn plan(&self, users: &Users) -> (Vec<Document>, Vec<u8>) {
        let mut answer = Vec::new();
        let documents = match self {
            Self::Set { name, rules } => match users.changed(name, rules.iter().map(Vec::as_slice))
            {
                Ok(user) => {
                    encode::ok(&mut answer);
                    vec![(name.clone(), Some(user.rules()))]
                }
                Err(error) => {
                    encode::error(&mut answer, format!("ERR {error}"));
                    Vec::new()
                }
            },
            Self::Delete(names) => {
                let mut names = names.clone();
                names.sort_unstable();
                names.dedup();
                names.retain(|name| users.find(name).is_some());
                encode::integer(&mut answer, names.len() as i64);
                names.into_iter().map(|name| (name, None)).collect()
            }
        };
        (documents, answer)
    }
}

/// This node's progress in applying the cluster's users.
#[derive(Debug, Default)]
pub(crate) struct UserReplication {
    /// The version in force on this node.
    version: u64,
    /// The changes in flight, by request number.
    changes: BTreeMap<u64, PendingChange>,
}

#[derive(Debug)]
struct PendingChange {
    client: WaitingClient,
    change: UserChange,
    answer: Vec<u8>,
    /// If a concurrent change committed first: the version at which this node tries again.
    retry_at: Option<u64>,
}

impl Clients {
    /// Applies the users from the replica of shard 0.
    pub(crate) fn apply_users(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        cluster: &mut Cluster,
    ) {
        let Some(documents) = documents(shards) else { return };
        let version = documents.version(KIND);
        if version > self.access.replication.version {
            let users = users_in(documents);
            self.access.replication.version = version;
            self.set_users(cx, shards, users);
            if version > cluster.founding.users() {
                // The previous release reads this number if the upgrade is taken back.
                cluster.founding.note_users(version);
            }
        }
    }

    /// Replaces all users.
    fn set_users(&mut self, cx: &mut Context, shards: &mut Shards, users: BTreeMap<Vec<u8>, User>) {
        let before = Arc::clone(&self.access.users);
        let removed = before.iter().map(|user| user.name().to_vec());
        let is_removed = |name: &Vec<u8>| name != DEFAULT && !users.contains_key(name);
        let removed: Vec<Vec<u8>> = removed.filter(is_removed).collect();
        self.delete_users(cx, shards, &removed);
        for (name, user) in users {
            if before.find(&name).is_none_or(|old| **old != user) {
                self.set_user(cx, shards, user);
            }
        }
    }

    /// Starts a client's change of users. The client has no other commands in flight.
    pub(crate) fn change_users(&mut self, cx: &mut Context, conn: ConnId, change: UserChange) {
        let Some(caller) = self.connections.get_mut(conn) else { return };
        if cx.map.is_none() {
            return caller.client.reply(NOT_FOUNDED);
        }
        if cx.is_draining {
            caller.is_refused = true;
            return caller.client.reply(LEAVING);
        }
        if cx.level == 0 {
            let text = b"-ERR users need feature level 1: run \"flotilla upgrade --finish\"\r\n";
            return caller.client.reply(text);
        }
        let place = caller.client.defer_with_command();
        let client = waiting(caller, conn, place);
        caller.changes_documents = true;
        self.write_users(cx, client, change);
    }

    fn write_users(&mut self, cx: &mut Context, client: WaitingClient, change: UserChange) {
        let (documents, answer) = change.plan(&self.access.users);
        if documents.is_empty() {
            return self.answer_waiting(cx, &client, &[], &[answer]);
        }
        let changes = documents.iter().map(|(name, rules)| match rules {
            Some(rules) => DocumentChange::Set(name, rules),
            None => DocumentChange::Delete(name),
        });
        let changes: Vec<DocumentChange<'_>> = changes.collect();
        let args = change_documents(KIND, Some(self.access.replication.version), &changes);
        let number = self.send_to_meta(cx, RequestKind::Write, args);
        let pending = PendingChange { client, change, answer, retry_at: None };
        self.access.replication.changes.insert(number, pending);
    }

    /// Handles the reply of shard 0 to a change of users. Returns false for any other reply.
    pub(crate) fn on_users_reply(&mut self, cx: &mut Context, number: u64, reply: &[u8]) -> bool {
        let changes = &mut self.access.replication.changes;
        let Some(mut pending) = changes.remove(&number) else { return false };
        let stale = str::from_utf8(reply).ok().filter(|text| text.starts_with("-STALE "));
        pending.retry_at = stale.and_then(|text| text.trim_end().rsplit(' ').next()?.parse().ok());
        if pending.retry_at.is_some() {
            changes.insert(number, pending);
        } else {
            let reply = if reply.starts_with(b":") { &pending.answer } else { reply };
            self.answer_waiting(cx, &pending.client, &[], &[reply]);
        }
        true
    }

    /// Recomputes the changes that a concurrent change has overtaken, once that one is applied.
    pub(crate) fn retry_user_changes(&mut self, cx: &mut Context) {
        let UserReplication { version, changes } = &mut self.access.replication;
        let is_due = |_: &u64, it: &mut PendingChange| it.retry_at.is_some_and(|at| at <= *version);
        let due: Vec<_> = changes.extract_if(.., is_due).collect();
        for (_, PendingChange { client, change, .. }) in due {
            // The overtaking change may have taken the right to this one.
            let caller = self.connections.get_mut(client.conn);
            match caller.map(|caller| caller.client.recheck()) {
                Some(Ok(())) => self.write_users(cx, client, change),
                Some(Err(error)) => self.answer_waiting(cx, &client, &[], &[error]),
                None => {}
            }
        }
    }
}

/// Parses the cluster's users. A user whose rules this version cannot parse gets no permissions.
fn users_in(documents: &Documents) -> BTreeMap<Vec<u8>, User> {
    let all = documents.iter(KIND).map(|(name, rules)| {
        (name.to_vec(), User::from_rules(name, rules).unwrap_or_else(|_| User::new(name)))
    });
    all.collect()
}
