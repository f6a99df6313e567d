//! Writes the changes of `ACL SETUSER`, `DELUSER`, `LOAD` and `CONFIG SET requirepass` to the meta
//! shard, which stores the users of the whole cluster.
//!
//! A change is a compare-and-set: it names the version of the users on which it is based. After a
//! conflict the node waits for the newer version, and computes the change again.
//!
//! The client's node computes a user's complete rules, so the meta shard only stores them. This
//! file never changes the users in force: they change when the node receives the committed version.
//! A method returns a [`FinishedChange`] once the outcome is known, and its caller must deliver the
//! reply and the log line.

use std::fmt;

use flotilla_access::Users;
use flotilla_kv::{MetadataChange, MetadataKind, change_metadata};
use flotilla_node_base::event::{ConnId, PortKind};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::log_line::LogLine;
use flotilla_node_coordinator::WaitingClient;
use flotilla_node_requests::errors::NOT_FOUNDED;
use flotilla_node_requests::{ReplyKind, ReplyTo, RequestKind, Requests, ShardReply};
use flotilla_resp::encode;

use super::{Acl, audit};
use crate::connection::{Caller, Connections};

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
    /// Leaves exactly these users.
    Replace(Users),
}

/// A change in flight.
#[derive(Debug)]
pub(super) struct PendingChange {
    client: WaitingClient,
    change: UserChange,
    /// Whether the client may send the same change to every node.
    is_of_cluster_client: bool,
    /// Names the client in the log, also if the client has gone by then.
    author: LogLine,
    /// The client's reply if the change commits.
    reply: Vec<u8>,
    /// If a concurrent change committed first: the version at which this node tries again.
    retry_at: Option<u64>,
}

/// A change that has committed or failed, with the reply for its client.
#[derive(Debug)]
#[must_use]
pub(crate) struct FinishedChange {
    pub(crate) client: WaitingClient,
    pub(crate) reply: Vec<u8>,
    pub(crate) line: LogLine,
}

impl PendingChange {
    fn finish(self, reply: Vec<u8>) -> FinishedChange {
        let line = audit::user_change(self.author, &self.change, &reply);
        FinishedChange { client: self.client, reply, line }
    }
}

/// A user's name and the rules to write; `None` deletes the user.
type StoredUser = (Vec<u8>, Option<Vec<u8>>);

impl Acl {
    /// Starts a client's change of users. The client has no other commands in flight. Returns
    /// `None` if the change is in flight, or if the client has its refusal already.
    pub(crate) fn start_change(
        &mut self,
        facts: &Facts,
        requests: &mut Requests,
        caller: &mut Caller,
        change: UserChange,
    ) -> Option<FinishedChange> {
        if let Some(refusal) = refusal(facts) {
            caller.client.reply(refusal);
            return None;
        }
        let conn = ConnId(caller.client.id());
        let place = caller.client.defer_with_command();
        let is_write = true;
        let client = caller.client.wait_for(conn, vec![place], is_write);
        self.change_for_waiting(facts, requests, caller, client, change)
    }

    /// Starts the change of a client that already waits for its reply. Returns `None` if the change
    /// is in flight.
    pub(crate) fn change_for_waiting(
        &mut self,
        facts: &Facts,
        requests: &mut Requests,
        caller: &mut Caller,
        client: WaitingClient,
        change: UserChange,
    ) -> Option<FinishedChange> {
        caller.begin_metadata_change();
        let author = audit::from_client(&caller.client, "");
        let is_of_cluster_client = caller.client.port_kind() == PortKind::Cluster;
        let pending = PendingChange {
            client,
            change,
            is_of_cluster_client,
            author,
            reply: Vec::new(),
            retry_at: None,
        };
        match refusal(facts) {
            Some(refusal) => Some(pending.finish(refusal.to_vec())),
            None => self.write(facts, requests, pending),
        }
    }

    /// Handles the meta shard's reply to a change. Returns `None` for an unknown change, and after
    /// a conflict, which leaves the change to [`Self::retry_changes`].
    pub(crate) fn on_reply(
        &mut self,
        number: u64,
        reply: ShardReply<'_>,
    ) -> Option<FinishedChange> {
        if let ReplyKind::Stale(version) = reply.kind {
            self.changes.get_mut(&number)?.retry_at = Some(version);
            return None;
        }
        let pending = self.changes.remove(&number)?;
        let is_committed = matches!(reply.kind, ReplyKind::Integer(_));
        let reply = if is_committed { pending.reply.clone() } else { reply.bytes.to_vec() };
        Some(pending.finish(reply))
    }

    /// Recomputes the changes that a concurrent change has overtaken, once that one is applied.
    pub(crate) fn retry_changes(
        &mut self,
        facts: &Facts,
        requests: &mut Requests,
        connections: &mut Connections,
    ) -> Vec<FinishedChange> {
        let is_due =
            |_: &u64, it: &mut PendingChange| it.retry_at.is_some_and(|at| at <= self.version);
        let due: Vec<_> = self.changes.extract_if(.., is_due).collect();
        let retry = |(_, pending): (u64, PendingChange)| {
            // The overtaking change may have revoked the right to this one. The change of a client
            // that has gone can't be checked, and is dropped.
            match connections.get_mut(pending.client.conn)?.client.recheck() {
                Ok(()) => self.write(facts, requests, pending),
                Err(reply) => Some(pending.finish(reply)),
            }
        };
        due.into_iter().filter_map(retry).collect()
    }

    /// Sends a change to the meta shard and returns `None`. A change that is invalid or has no
    /// effect finishes at once.
    fn write(
        &mut self,
        facts: &Facts,
        requests: &mut Requests,
        pending: PendingChange,
    ) -> Option<FinishedChange> {
        // A cluster client sends its change to every node, and another node may have written it
        // already (`claims.rs`).
        if pending.is_of_cluster_client && self.is_unclaimed(&pending.change) {
            return Some(pending.finish(encode::OK.to_vec()));
        }
        let (writes, reply) = pending.change.plan(&self.users);
        if writes.is_empty() {
            return Some(pending.finish(reply));
        }
        let changes = writes.iter().map(|(name, rules)| match rules {
            Some(rules) => MetadataChange::Set(name, rules),
            None => MetadataChange::Delete(name),
        });
        let changes: Vec<MetadataChange<'_>> = changes.collect();
        let args = change_metadata(MetadataKind::Users, Some(self.version), &changes);
        let number = requests.next_number();
        requests.submit_to_meta(facts, RequestKind::Write, args, ReplyTo::Users { number });
        self.changes.insert(number, PendingChange { reply, retry_at: None, ..pending });
        None
    }
}

/// The error for a change that this node can't make now.
fn refusal(facts: &Facts) -> Option<&'static [u8]> {
    facts.map.is_none().then_some(NOT_FOUNDED)
}

impl UserChange {
    /// Returns the users to write, and the reply to send once they are applied.
    fn plan(&self, users: &Users) -> (Vec<StoredUser>, Vec<u8>) {
        let mut reply = Vec::new();
        let writes = match self {
            Self::Set { name, rules } => match users.changed(name, rules.iter().map(Vec::as_slice))
            {
                Ok(user) => {
                    encode::ok(&mut reply);
                    vec![(name.clone(), Some(user.rules()))]
                }
                Err(error) => {
                    encode::error(&mut reply, format!("ERR {error}"));
                    Vec::new()
                }
            },
            Self::Replace(wanted) => {
                encode::ok(&mut reply);
                let gone = users.iter().filter(|user| wanted.find(user.name()).is_none());
                let deleted = gone.map(|user| (user.name().to_vec(), None));
                let set = wanted.iter().map(|user| (user.name().to_vec(), Some(user.rules())));
                set.chain(deleted).collect()
            }
            Self::Delete(names) => {
                let mut names = names.clone();
                names.sort_unstable();
                names.dedup();
                names.retain(|name| users.find(name).is_some());
                encode::integer(&mut reply, names.len() as i64);
                names.into_iter().map(|name| (name, None)).collect()
            }
        };
        (writes, reply)
    }
}

/// Shows no fields, since the rules may contain passwords.
impl fmt::Debug for UserChange {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("UserChange")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<Vec<u8>> {
        line.split(' ').map(Vec::from).collect()
    }

    #[test]
    fn a_change_builds_on_the_users_in_force() {
        let set = |rules| UserChange::Set { name: b"ann".to_vec(), rules: words(rules) };
        let mut users = Users::new(None);
        users.set(users.changed(b"ann", [&b"+get"[..]]).expect("a valid rule"));
        let (writes, reply) = set("+set").plan(&users);
        let rules = String::from_utf8_lossy(writes[0].1.as_ref().expect("ann stays"));
        assert!(rules.contains("+get") && rules.contains("+set") && reply == encode::OK, "{rules}");
        assert_eq!(set("nonsense").plan(&users).0, []);
        let deletion = UserChange::Delete(words("ann nobody ann")).plan(&users);
        assert_eq!(deletion, (vec![(b"ann".to_vec(), None)], b":1\r\n".to_vec()));
    }
}
