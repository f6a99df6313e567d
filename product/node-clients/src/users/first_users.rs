//! The users of a node's start, from `redis.conf` or an ACL file, which replace the stored ones.
//!
//! Until the meta shard has them, the node puts them in force over the stored users. So no client
//! can use a password or a permission that the operator has just removed from the file.
//!
//! `permissions.rs` calls this file at each renewal of the metadata. The node writes the difference
//! to the meta shard as a compare-and-set on the users' version, and computes it again after any
//! failure. The precedence ends once the local replica has that write. Later changes by clients
//! then count as usual, until the next start.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_access::{DEFAULT, PasswordHash, User};
use flotilla_kv::{Metadata, MetadataChange, MetadataKind, change_metadata};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::options::FirstUsers;
use flotilla_node_requests::{ReplyKind, ReplyTo, RequestKind, Requests, ShardReply};
use flotilla_raft::Time;

use super::Acl;
use super::reset::RETRY_MICROS;
use super::revocations::users_in;

/// The users of the start, while the meta shard may still have others.
#[derive(Debug)]
pub(super) struct Unstored {
    users: FirstUsers,
    /// For a changed password: the user `default` at the time of the decision.
    replaced: Option<Arc<User>>,
    progress: Progress,
}

#[derive(Clone, Copy, Debug)]
enum Progress {
    /// The node compares and writes the users at this time.
    DueAt(Time),
    /// The request with this number changes the version `base`.
    Storing { number: u64, base: u64 },
    /// Every version after `base` includes the change.
    Stored { base: u64 },
}

impl Unstored {
    pub(super) fn new(users: FirstUsers) -> Self {
        Self { users, replaced: None, progress: Progress::DueAt(Time(0)) }
    }

    /// Replaces a password of this user `default`, unless its passwords change before that.
    pub(super) fn of_change(former: PasswordHash, new: PasswordHash, user: Arc<User>) -> Self {
        Self { replaced: Some(user), ..Self::new(FirstUsers::ChangedPassword { former, new }) }
    }

    /// Changes stored users into those that the start asks for.
    pub(super) fn impose(&self, stored: &mut BTreeMap<Vec<u8>, User>) {
        match &self.users {
            FirstUsers::All(users) => {
                *stored = users.iter().map(|it| (it.name().to_vec(), User::clone(it))).collect();
            }
            FirstUsers::Password(password) => {
                let Some(user) = stored.get_mut(DEFAULT) else { return };
                // A stored user that accepts the password keeps its other passwords.
                if user.needs_no_password() || !user.accepts(password) {
                    let rule = format!("#{}", password.hex());
                    // Only a user whose rules have the maximum size has no room for a password.
                    // The node then revokes all permissions, so the former password opens nothing.
                    let changed = user.with_rules([b"resetpass", rule.as_bytes()]);
                    *user = changed.unwrap_or_else(|_| User::new(DEFAULT));
                }
            }
            FirstUsers::ChangedPassword { former, new } => {
                // Another node has made the change first, and a client may have revoked it since.
                if let Some((user, replaced)) = stored.get(DEFAULT).zip(self.replaced.as_ref())
                    && !user.has_passwords_of(replaced)
                {
                    return;
                }
                let built_in = || User::unlimited(DEFAULT, Some(*former));
                let user = stored.entry(DEFAULT.to_vec()).or_insert_with(built_in);
                // Only a password that the user has can be removed.
                let rules = [("#", former), ("!", former), ("#", new)];
                let rules = rules.map(|(sign, password)| format!("{sign}{}", password.hex()));
                // A user without room for one more password stays as it is.
                if let Ok(changed) = user.with_rules(rules.iter().map(String::as_bytes)) {
                    *user = changed;
                }
            }
        }
    }
}

impl Acl {
    /// Writes the users of the start to the meta shard, unless it has them. The metadata must be
    /// current.
    pub(crate) fn store_first_users(
        &mut self,
        facts: &Facts,
        requests: &mut Requests,
        metadata: &Metadata,
    ) {
        let Some(first) = self.unstored.as_mut() else { return };
        if !matches!(first.progress, Progress::DueAt(at) if at <= facts.last_now.time) {
            return;
        }
        let stored = users_in(metadata);
        let mut wanted = stored.clone();
        first.impose(&mut wanted);
        wanted.retain(|name, user| stored.get(name).is_none_or(|it| it.rules() != user.rules()));
        let rules: Vec<_> = wanted.iter().map(|(name, user)| (name, user.rules())).collect();
        let is_gone = |name: &&Vec<u8>| match &first.users {
            FirstUsers::All(users) => users.find(name).is_none(),
            FirstUsers::Password(_) | FirstUsers::ChangedPassword { .. } => false,
        };
        let deleted = stored.keys().filter(is_gone).map(|name| MetadataChange::Delete(name));
        let set = rules.iter().map(|(name, rules)| MetadataChange::Set(name, rules));
        let changes: Vec<_> = set.chain(deleted).collect();
        if changes.is_empty() {
            self.unstored = None;
            return;
        }
        let number = requests.next_number();
        let base = metadata.version(MetadataKind::Users);
        let args = change_metadata(MetadataKind::Users, Some(base), &changes);
        requests.submit_to_meta(facts, RequestKind::Write, args, ReplyTo::Users { number });
        first.progress = Progress::Storing { number, base };
    }

    /// Handles the meta shard's reply to the request with the number `to`, if that is this write.
    /// An integer is the reply of a commit.
    pub(crate) fn on_first_users_reply(&mut self, facts: &Facts, to: u64, reply: ShardReply<'_>) {
        if let Some(first) = &mut self.unstored
            && let Progress::Storing { number, base } = first.progress
            && number == to
        {
            first.progress = match reply.kind {
                ReplyKind::Integer(_) => Progress::Stored { base },
                _ => Progress::DueAt(facts.last_now.time + RETRY_MICROS),
            };
        }
    }

    /// Ends the precedence of the start's users once the local replica has them. Returns whether
    /// the stored users must be applied again: they may include later changes.
    pub(crate) fn confirm_first_users(&mut self) -> bool {
        match self.unstored.as_ref().map(|first| first.progress) {
            Some(Progress::Stored { base }) if self.version > base => {
                self.unstored = None;
                self.is_outdated = true;
                true
            }
            _ => false,
        }
    }

    /// Whether the meta shard has the users of the start, if there are any.
    pub(crate) fn has_stored_first_users(&self) -> bool {
        self.unstored.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_change_of_password_brings_no_revoked_one_back() {
        let [old, new, later] = [b"old", b"new", b"lat"].map(|it| PasswordHash::of(it));
        let user = |password| User::unlimited(DEFAULT, Some(password));
        let change = Unstored::of_change(old, new, Arc::new(user(old)));
        let passwords_after = |stored| {
            let mut users = BTreeMap::from([(DEFAULT.to_vec(), user(stored))]);
            change.impose(&mut users);
            [old, new, later].map(|password| users[DEFAULT].has_password(&password))
        };
        assert_eq!(passwords_after(old), [false, true, false]);
        assert_eq!(passwords_after(later), [false, false, true]);
    }
}
