//! The way back for an owner who is locked out: a node that starts with `--reset-default-user`.
//!
//! No request leads here. The proof of ownership is the start of a member, which takes the
//! cluster's secret or certificates.
//!
//! Once its users are current, such a node writes the user `default` with all permissions and the
//! password of its start, and repeats that write until it commits. Without the flag, the node only
//! warns if the stored user does not accept that password. Either happens once for each start.

use flotilla_access::{DEFAULT, User};
use flotilla_kv::{MetadataChange, MetadataKind, change_metadata};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::log_line::{LogLine, LogTopic};
use flotilla_node_io::Io;
use flotilla_node_requests::{ReplyKind, ReplyTo, RequestKind, Requests, ShardReply};
use flotilla_raft::Time;

use super::Acl;

const IS_RESET: &str = "reset the user 'default' to all rights and this node's password; remove \
    --reset-default-user before the next start";
const HAS_NO_EFFECT: &str = "the password given at the start has no effect, since the user \
    'default' was changed in the cluster; --reset-default-user puts that password in force";

/// The pause after a failed attempt, microseconds.
pub(super) const RETRY_MICROS: u64 = 500_000;

/// The state of the password that the node was started with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FirstPassword {
    /// The node has not compared the password with the stored user yet.
    Unchecked,
    /// The request with this number resets the user.
    Resetting(u64),
    /// The reset has failed, and is repeated at this time.
    RetriesAt(Time),
    Done,
}

impl Acl {
    /// Resets the user `default` if the operator has asked for that, or else warns of a password
    /// without effect. The users must be current.
    pub(crate) fn apply_first_password(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        requests: &mut Requests,
        has_changed_password: bool,
    ) {
        let is_due = match self.first_password {
            FirstPassword::Unchecked => true,
            FirstPassword::RetriesAt(at) => at <= facts.last_now.time,
            FirstPassword::Resetting(_) | FirstPassword::Done => false,
        };
        if !is_due {
            return;
        }
        let Some(password) = facts.options.password else { return };
        if !facts.options.resets_default_user {
            self.first_password = FirstPassword::Done;
            let user = self.users.default_user();
            let is_replaced = user.needs_no_password() || !user.accepts(&password);
            // The users of a configuration file replace the stored ones anyway (`first_users.rs`).
            if is_replaced && facts.options.startup.users.is_none() && !has_changed_password {
                io.log(LogLine::warning(LogTopic::Access, HAS_NO_EFFECT));
            }
            return;
        }
        let rules = User::unlimited(DEFAULT, Some(password)).rules();
        // The write names no version: it replaces the whole user, whatever has changed meanwhile.
        let args =
            change_metadata(MetadataKind::Users, None, &[MetadataChange::Set(DEFAULT, &rules)]);
        let number = requests.next_number();
        requests.submit_to_meta(facts, RequestKind::Write, args, ReplyTo::Users { number });
        self.first_password = FirstPassword::Resetting(number);
    }

    /// Handles the reply of the meta shard, if it answers the reset.
    pub(crate) fn on_reset_reply(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        number: u64,
        reply: ShardReply<'_>,
    ) {
        if self.first_password != FirstPassword::Resetting(number) {
            return;
        }
        if matches!(reply.kind, ReplyKind::Integer(_)) {
            self.first_password = FirstPassword::Done;
            io.log(LogLine::warning(LogTopic::Audit, IS_RESET));
        } else {
            self.first_password = FirstPassword::RetriesAt(facts.last_now.time + RETRY_MICROS);
            let line = LogLine::warning(LogTopic::Audit, "can't reset the user 'default' yet");
            io.log(line.with("reason", String::from_utf8_lossy(reply.bytes).trim_end()));
        }
    }
}
