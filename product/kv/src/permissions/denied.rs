//! The reasons for which a request is denied, in Redis's words.
//!
//! `permissions.rs` finds the reason, and the caller chooses the text for its context: a client's
//! command, `EXEC`, a script or `ACL DRYRUN`. The texts are those of Redis 8.8. A script's error
//! is a replicated reply, so its text must not change.

use crate::args::Args;
use crate::command::Spec;
use crate::parse::until_nul;

/// The reason why a request may not run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The rules forbid the command, a key or a channel.
    Denied(Denied),
    /// `SORT` would read keys by a pattern, and not all keys may be read; this is the error.
    Sort(String),
}

/// The part of a request that is not allowed. The variants are ordered: if each of a user's
/// selectors denies a request, the greatest reason is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Denied {
    /// The command itself.
    Command,
    /// The key that is the argument of this number.
    Key(usize),
    /// The channel or pattern that is the argument of this number.
    Channel(usize),
}

impl Denied {
    /// The error that a client of this user gets.
    pub fn error(self, spec: &Spec, user: &[u8]) -> String {
        format!("NOPERM {}", self.reason(spec, user))
    }

    /// The reason, which names no key and no channel.
    fn reason(self, spec: &Spec, user: &[u8]) -> String {
        match self {
            Self::Command => {
                let user = String::from_utf8_lossy(user);
                format!("User {user} has no permissions to run the '{}' command", spec.name)
            }
            Self::Key(_) => "No permissions to access a key".to_owned(),
            Self::Channel(_) => "No permissions to access a channel".to_owned(),
        }
    }

    /// The error of a queued command at `EXEC`, when the rules have changed since `MULTI`.
    pub fn error_of_exec(self) -> String {
        let reason = match self {
            Self::Command => "no permission to execute the command or subcommand",
            Self::Key(_) => "no permission to touch the specified keys",
            Self::Channel(_) => "no permission to access one of the channels used as arguments",
        };
        format!(
            "NOPERM ACLs rules changed between the moment the transaction was accumulated and the \
             EXEC call. This command is no longer allowed for the following reason: {reason}"
        )
    }

    /// The error of a command that a script calls. A call below feature level 6 names no user, and
    /// gets the text of Redis 7.0.
    pub(crate) fn error_of_script(self, spec: &Spec, user: Option<&[u8]>) -> String {
        if let Some(user) = user {
            return format!("ACL failure in script: {}", self.reason(spec, user));
        }
        let reason = match self {
            Self::Command => "can't run this command or subcommand",
            Self::Key(_) => {
                "can't access at least one of the keys mentioned in the command arguments"
            }
            Self::Channel(_) => "can't publish to the channel mentioned in the command",
        };
        format!("The user executing the script {reason}")
    }

    /// The reply of `ACL DRYRUN`.
    pub fn dry_run(self, spec: &Spec, args: Args<'_>, user: &[u8]) -> Vec<u8> {
        let (verb, kind): (&[u8], &[u8]) = match self {
            Self::Command => (b"run the '", b"' command"),
            Self::Key(_) => (b"access the '", b"' key"),
            Self::Channel(_) => (b"access the '", b"' channel"),
        };
        let object = until_nul(self.object(spec, args));
        [b"User ", user, b" has no permissions to ", verb, object, kind].concat()
    }

    /// The object that `ACL LOG` names: the command, the key or the channel.
    pub fn object<'a>(self, spec: &'a Spec, args: Args<'a>) -> &'a [u8] {
        match self {
            Self::Command => spec.name.as_bytes(),
            Self::Key(at) | Self::Channel(at) => args.get(at).unwrap_or_default(),
        }
    }
}
