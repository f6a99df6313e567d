//! Replication of ACL users, which shard 0 stores as documents.
//!
//! `ACL SETUSER`, `ACL DELUSER` and `CONFIG SET requirepass` write these documents. Every node
//! reads them from its own replica of shard 0. The client gets its reply when the change is
//! committed and in force on the client's node.
//!
//! A starting node may have stale state that still grants revoked permissions. So the node records
//! the users' version on disk and serves clients only after it has caught up to that version. With
//! a new disk, the node first requests the version from shard 0.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use flotilla_access::{DEFAULT, User, Users};
use flotilla_kv::command::Spec;
use flotilla_kv::{Args, ArgsBuf, DocumentChange, DocumentKind, Documents, change_documents};
use flotilla_raft::Time;
use flotilla_resp::encode;
use flotilla_shard::META;

use crate::clients::Clients;
use crate::clients::callers::{Caller, OpenRequests};
use crate::clients::cross_shard::WaitingClient;
use crate::clients::plan::NOT_FOUNDED;
use crate::clients::requests::queue::{ReplyTo, RequestKind, Submission};
use crate::clients::script_catalog::{documents, versions_in};
use crate::clients::scripts::waiting;
use crate::cluster::Cluster;
use crate::context::Context;
use crate::event::ConnId;
use crate::shards::Shards;

const KIND: DocumentKind = DocumentKind::Users;

pub(crate) const LOADING: &[u8] =
    b"-LOADING this node has not loaded the cluster's users yet: shard 0 is \
    unreachable, or this node has not received its state\r\n";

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
    /// Whether `version` is at least as new as any version that this node has seen.
    is_known: bool,
    /// On a new disk: the number of the version request to shard 0, and the version in its reply.
    version_request: Option<u64>,
    reported_version: Option<u64>,
    /// The clients that wait until the users are known, and their deadline.
    early_clients: Vec<ConnId>,
    until: Option<Time>,
    /// The changes in flight, by request number.
    changes: BTreeMap<u64, PendingChange>,
}

#[derive(Debug)]
struct PendingChange {
    client: WaitingClient,
    change: UserChange,
    answer: Vec<u8>,
    /// The version at which this node completes or retries the change.
    at: Option<(u64, Outcome)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Done,
    /// A concurrent change committed first.
    Stale,
}

/// The decision on a command that arrives before the users are known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EarlyDecision {
    /// The command touches no data and may run.
    Run,
    Wait,
    Reject,
}

impl UserReplication {
    /// Whether the users are known.
    #[inline]
    pub(crate) fn is_known(&self) -> bool {
        self.is_known
    }

    /// Decides on a command that arrives before the users are known. The first command that has to
    /// wait sets `latest` as the deadline for all.
    #[cold]
    pub(crate) fn decide_early(
        &mut self,
        conn: ConnId,
        spec: &Spec,
        args: Args<'_>,
        (now, latest): (Time, Time),
    ) -> EarlyDecision {
        // An operator must be able to find out why the node does not serve.
        let may_run = matches!(spec.name, "flotilla|status" | "ping" | "quit" | "client|setinfo")
            || (spec.name == "hello" && args.len() <= 2);
        if may_run {
            return EarlyDecision::Run;
        }
        if now < *self.until.get_or_insert(latest) {
            self.early_clients.push(conn);
            return EarlyDecision::Wait;
        }
        // An operator may log in with the password that the node was started with.
        if matches!(spec.name, "auth" | "hello") {
            EarlyDecision::Run
        } else {
            EarlyDecision::Reject
        }
    }

    /// The deadline of the clients that wait until the users are known.
    pub(crate) fn deadline(&self) -> Time {
        self.until.filter(|_| !self.early_clients.is_empty()).unwrap_or(Time::NEVER)
    }
}

impl Clients {
    /// Applies the users from the replica of shard 0, and resumes the clients waiting for them.
    pub(crate) fn apply_users(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        cluster: &mut Cluster,
        now: Time,
    ) {
        let version = documents(shards).map_or(0, |documents| documents.version(KIND));
        if version != self.access.replication.version {
            let users = documents(shards).map(users_in).unwrap_or_default();
            self.access.replication.version = version;
            self.set_users(cx, shards, users);
            if version > cluster.founding.users() {
                cluster.founding.note_users(version);
            }
        }
        if !self.access.replication.is_known && cx.map.is_some() {
            self.check_users_known(cx, cluster, now);
        }
        if !self.access.replication.changes.is_empty() {
            self.complete_changes(cx, version);
        }
    }

    /// Checks whether this node has caught up with the users.
    #[cold]
    fn check_users_known(&mut self, cx: &mut Context, cluster: &Cluster, now: Time) {
        let has_required_version = !cluster.founding.has_other_disk()
            || self.access.replication.reported_version.is_some();
        if !has_required_version && self.access.replication.version_request.is_none() {
            self.last_seq += 1;
            self.access.replication.version_request = Some(self.last_seq);
            self.send_to_meta(
                cx,
                RequestKind::Read,
                self.last_seq,
                ArgsBuf::from_slices(&[b"FLOTILLA", b"VERSIONS"]),
            );
        }
        let replication = &mut self.access.replication;
        let wanted = cluster.founding.users().max(replication.reported_version.unwrap_or(0));
        replication.is_known = has_required_version && replication.version >= wanted;
        if replication.is_known {
            // An early login may have used a stale password.
            let users = Arc::clone(&self.access.users);
            let forget = |caller: &mut Caller| caller.client.revoke_login(&users);
            self.callers.visit_descending(ConnId(u64::MAX), usize::MAX, forget);
        }
        let replication = &mut self.access.replication;
        if replication.is_known || replication.until.is_some_and(|until| until <= now) {
            for conn in std::mem::take(&mut replication.early_clients) {
                self.ready.insert(conn);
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
        let Some(caller) = self.callers.get_mut(conn) else { return };
        if cx.map.is_none() {
            return caller.client.reply(NOT_FOUNDED);
        }
        if cx.level == 0 {
            let text = b"-ERR users need feature level 1: run \"flotilla upgrade --finish\"\r\n";
            return caller.client.reply(text);
        }
        let place = caller.client.defer_with_command();
        let client = waiting(caller, conn, place);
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
        self.last_seq += 1;
        let number = self.last_seq;
        let pending = PendingChange { client, change, answer, at: None };
        self.access.replication.changes.insert(number, pending);
        self.send_to_meta(cx, RequestKind::Write, number, args);
    }

    fn send_to_meta(&mut self, cx: &Context, kind: RequestKind, number: u64, args: ArgsBuf) {
        let Some(queue) = self.queues.get_mut(META) else { return };
        let reply_to = ReplyTo::Transaction { number, shard: META, part: 0 };
        let (slot, deadline) = (flotilla_kv::entry::WHOLE_SHARD, cx.request_deadline());
        let submission = Submission { slot, joined: false, args, reply_to, deadline };
        queue.submit(kind, submission, &mut OpenRequests::default(), &mut self.last_seq);
    }

    /// Handles a reply of shard 0 about users. Returns false for any other reply.
    pub(crate) fn on_users_reply(&mut self, cx: &mut Context, number: u64, reply: &[u8]) -> bool {
        let replication = &mut self.access.replication;
        if replication.version_request == Some(number) {
            replication.reported_version = versions_in(reply).map(|[.., users]| users);
            replication.version_request = None;
            return true;
        }
        let Some(pending) = replication.changes.get_mut(&number) else { return false };
        let text = str::from_utf8(reply).unwrap_or_default().trim_end();
        let version = |text: &str| text.rsplit([' ', ':']).next()?.parse().ok();
        let outcome = if text.starts_with("-STALE ") { Outcome::Stale } else { Outcome::Done };
        let has_version = text.starts_with(':') || outcome == Outcome::Stale;
        pending.at = version(text).filter(|_| has_version).map(|version| (version, outcome));
        if pending.at.is_none()
            && let Some(pending) = replication.changes.remove(&number)
        {
            self.answer_waiting(cx, &pending.client, &[], &[reply.to_vec()]);
        }
        true
    }

    /// Completes the changes that are now in force here, and retries the stale ones.
    fn complete_changes(&mut self, cx: &mut Context, version: u64) {
        let is_applied = |_: &u64, pending: &mut PendingChange| {
            pending.at.is_some_and(|(wanted, _)| version >= wanted)
        };
        let applied: Vec<_> = self.access.replication.changes.extract_if(.., is_applied).collect();
        for (_, PendingChange { client, change, answer, at }) in applied {
            if at.is_some_and(|(_, outcome)| outcome == Outcome::Stale) {
                self.write_users(cx, client, change);
            } else {
                self.answer_waiting(cx, &client, &[], &[answer]);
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
