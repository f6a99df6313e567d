//! The [unclaimed](crate::metadata::unclaimed) changes of users.
//!
//! A cluster client sends `ACL SETUSER` or `ACL DELUSER` to every node, but here the first command
//! changes the whole cluster. So each node notes the changes that it applies, with the user's
//! former rules (`revocations.rs`). On the cluster port, a command that claims such a change
//! (`metadata/unclaimed.rs`) gets the reply of the one that has made the change.

use flotilla_access::User;
use flotilla_kv::Args;
use flotilla_kv::command::{AclVerb, Local, Route, entry_of};
use flotilla_resp::encode;

use super::{Acl, UserChange};

impl Acl {
    /// Whether this very change has made a user's present rules, and is unclaimed. The node must
    /// then not write the change again: a second application would fail to remove a password, and
    /// would add a selector again.
    pub(super) fn is_unclaimed(&self, change: &UserChange) -> bool {
        let UserChange::Set { name, rules } = change else { return false };
        let Some(before) = self.unclaimed.get(name) else { return false };
        let Some(present) = self.users.find(name) else { return false };
        let rules = rules.iter().map(Vec::as_slice);
        let changed = match before {
            Some(user) => user.with_rules(rules),
            None => User::new(name).with_rules(rules),
        };
        changed.is_ok_and(|user| user.rules() == present.rules())
    }

    /// Claims the changes that a successful command has asked for. If `ACL DELUSER` claims any,
    /// returns the reply that counts them.
    pub(crate) fn claim(&mut self, args: Args<'_>) -> Option<Vec<u8>> {
        let Route::Local(Local::Acl(verb)) = entry_of(args)?.route else { return None };
        match verb {
            AclVerb::SetUser => _ = self.unclaimed.claim(args.get(2)?),
            AclVerb::Load => self.claim_all(),
            AclVerb::DelUser => {
                let gone = args.iter().skip(2).filter(|name| self.users.find(name).is_none());
                let count = gone.filter_map(|name| self.unclaimed.claim(name)).count();
                let mut reply = Vec::new();
                encode::integer(&mut reply, count as i64);
                return (count > 0).then_some(reply);
            }
            _ => {}
        }
        None
    }

    /// Forgets all changes so far.
    pub(crate) fn claim_all(&mut self) {
        self.unclaimed.claim_all();
    }
}
