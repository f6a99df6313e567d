//! Gives the user `default` the password of a changed password file.
//!
//! | the changed password | effect |
//! |---|---|
//! | is one of that user's already | none |
//! | is not in the files of all nodes | waits, so that a slip on one node locks nobody out |
//! | is new in all files | replaces the password of the former file, in the whole cluster |
//! | has been in some file all along | none: a client may have revoked that password since |
//!
//! `first_users.rs` stores the replacement. Once a password waits no longer, the driver takes it
//! for the node's own.

use std::sync::Arc;

use flotilla_access::PasswordHash;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::log_line::{LogLine, LogTopic};
use flotilla_node_cluster::Cluster;
use flotilla_node_cluster::credentials::PasswordSpread;
use flotilla_node_io::Io;

use super::Acl;
use super::first_users::Unstored;

const IS_REPLACED: &str = "all nodes have a new password, which replaces their former one for the \
    user 'default'";
const HAS_NO_EFFECT: &str = "the changed password has no effect, since another node has had it all \
    along, and the user 'default' was changed in the cluster; ACL SETUSER adds that password";

impl Acl {
    /// Acts on a changed password, if there is one. The users must be current. Returns whether the
    /// stored users must be applied again.
    pub(crate) fn follow_changed_password(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        cluster: &Cluster,
    ) -> bool {
        let Some(new) = cluster.changed_password() else { return false };
        if self.settled_password == Some(new) || self.unstored.is_some() {
            return false;
        }
        if self.users.default_user().has_password(&new) {
            self.settled_password = Some(new);
            return false;
        }
        let replaces = match cluster.spread_of(facts, io, new) {
            PasswordSpread::Lacking(_) => return false,
            PasswordSpread::NewToAll => true,
            // No client can have revoked a password of a user that the cluster does not store.
            PasswordSpread::KnownToSome => self.users.has_built_in_default(),
        };
        self.settled_password = Some(new);
        if replaces {
            let former = facts.options.password.unwrap_or(new);
            let user = Arc::clone(self.users.default_user());
            self.unstored = Some(Unstored::of_change(former, new, user));
            self.are_stored_users = false;
            self.is_outdated = true;
            io.log(LogLine::warning(LogTopic::Audit, IS_REPLACED));
        } else {
            io.log(LogLine::warning(LogTopic::Access, HAS_NO_EFFECT));
        }
        replaces
    }

    /// Returns the password that has been settled, once the meta shard has any replacement.
    pub(crate) fn take_settled_password(&mut self) -> Option<PasswordHash> {
        self.settled_password.take_if(|_| self.unstored.is_none())
    }
}
