//! The reasons for which a request is denied, in Redis's words.
//!
//! `permissions.rs` finds the reason, and the caller chooses the text for its context: a client's
//! command, `EXEC`, a script or `ACL DRYRUN`. Clients compare these texts, and a script's error is
//! a replicated reply, so the texts must not change.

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
    /// The error that the client gets.
    pub fn error(self, spec: &Spec) -> String {
        let denied = "NOPERM this user has no permissions to";
        match self {
            Self::Command => format!("{denied} run the '{}' command", spec.name),
            Self::Key(_) => format!("{denied} access one of the keys used as arguments"),
            Self::Channel(_) => format!("{denied} access one of the channels used as arguments"),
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

    /// The error of a command that a script calls.
    pub fn error_of_script(self) -> String {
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
    pub fn dry_run(self, spec: &Spec, args: Args<'_>) -> Vec<u8> {
        let denied = b"This user has no permissions to ";
        let (verb, kind): (&[u8], &[u8]) = match self {
            Self::Command => (b"run the '", b"' command"),
            Self::Key(_) => (b"access the '", b"' key"),
            Self::Channel(_) => (b"access the '", b"' channel"),
        };
        [denied, verb, until_nul(self.object(spec, args)), kind].concat()
    }

    /// The object that `ACL LOG` names: the command, the key or the channel.
    pub fn object<'a>(self, spec: &'a Spec, args: Args<'a>) -> &'a [u8] {
        match self {
            Self::Command => spec.name.as_bytes(),
            Self::Key(at) | Self::Channel(at) => args.get(at).unwrap_or_default(),
        }
    }
}
