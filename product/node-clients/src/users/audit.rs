//! The log lines that say who did what from where.
//!
//! A line shows only arguments that can't be secret. A refused command shows none, since a typing
//! error may have put a password anywhere.
//!
//! These functions only build the lines; the caller logs them. `shortened` redacts the passwords
//! that the command table knows of, and truncates long arguments.

use flotilla_access::{Denial, Reason, Users};
use flotilla_kv::Args;
use flotilla_kv::command::{Role, Route, Spec};
use flotilla_node_base::log_line::{LogLine, LogTopic};
use flotilla_node_requests::shard_reply::{error_text, is_error, split_code};

use super::UserChange;
use crate::connection::Client;
use crate::stats::timing::shortened;

/// Longer arguments of a command for shards may be code, data or hashes.
const WORD_BYTES_MAX: usize = 16;

/// Whether a command that shards execute changes more than single keys.
#[inline]
pub(crate) fn is_administrative(spec: &Spec) -> bool {
    matches!(spec.route, Route::Meta | Route::EveryShard(_))
        && spec.is_write()
        && spec.role != Role::LoadScript
}

/// The line for a command that the node passes to shards. The node logs before the outcome is
/// known, so that neither a timeout nor a closed connection loses the line.
#[cold]
pub(crate) fn requested(client: &Client, spec: &Spec, args: Args<'_>) -> LogLine {
    let shown = shortened(args);
    let words =
        shown.as_args().iter().map(|it| if it.len() > WORD_BYTES_MAX { b"..." } else { it });
    action(client, spec, "requested").with("db", args.database()).with("command", joined(words))
}

/// The line for the client's current command, which the node executes itself. Without a `reply`,
/// the outcome is not known yet.
pub(crate) fn local(client: &Client, spec: &Spec, reply: Option<&[u8]>) -> LogLine {
    let command = joined(shortened(client.args()).as_args().iter());
    match reply {
        Some(reply) => with_outcome(action(client, spec, "answered"), ("command", command), reply),
        None => action(client, spec, "requested").with("command", command),
    }
}

/// The line for a change of users. `client` has the fields of [`from_client`].
pub(super) fn user_change(client: LogLine, change: &UserChange, reply: &[u8]) -> LogLine {
    match change {
        UserChange::Set { name, rules } => {
            // `>` and `#` add a password or its hash, and `<` and `!` remove one.
            let rules = rules.iter().map(|rule| match rule.first() {
                Some(b'>' | b'#') => &b">(redacted)"[..],
                Some(b'<' | b'!') => b"<(redacted)",
                _ => rule,
            });
            // If the client has left out the name, the first rule stands in its position.
            let is_rule = name.first().is_some_and(|first| b"><#!".contains(first));
            let name = if is_rule { &b"(redacted)"[..] } else { name };
            let line = LogLine { message: "ACL SETUSER answered".to_owned(), ..client };
            with_outcome(line.with("target", joined([name])), ("rules", joined(rules)), reply)
        }
        UserChange::Replace(users) => {
            let line = LogLine { message: "ACL LOAD answered".to_owned(), ..client };
            with_outcome(line, ("target", joined(users.iter().map(|user| user.name()))), reply)
        }
        UserChange::Delete(names) => {
            let line = LogLine { message: "ACL DELUSER answered".to_owned(), ..client };
            with_outcome(line, ("target", joined(names.iter().map(Vec::as_slice))), reply)
        }
    }
}

/// The line for a failed login or a denied command. Only `ACL LOG` names keys and channels, since
/// such names may be session tokens.
pub(super) fn denial(client: &Client, denial: &Denial, users: &Users) -> LogLine {
    let denied =
        |object| LogLine::warning(LogTopic::Access, "permission denied").with("to", object);
    let line = match denial.reason {
        Reason::Auth => LogLine::warning(LogTopic::Access, "login failed"),
        Reason::Command => denied(joined([&denial.object[..]])),
        Reason::Key => denied("a key".to_owned()),
        Reason::Channel => denied("a channel".to_owned()),
    };
    // The name of an unknown user may be a password that was sent in the wrong position.
    let line = line.with("user", users.loggable_name(&denial.user)).with("client", client.remote());
    if denial.count > 1 { line.with("times", denial.count) } else { line }
}

/// A line that names a client's user and address.
pub(crate) fn from_client(client: &Client, message: impl Into<String>) -> LogLine {
    LogLine::info(LogTopic::Audit, message)
        .with("user", joined([client.user().name()]))
        .with("client", client.remote())
}

/// A line that names a client and its command.
pub(crate) fn action(client: &Client, spec: &Spec, state: &str) -> LogLine {
    from_client(client, format!("{} {state}", spec.name.replace('|', " ").to_ascii_uppercase()))
}

/// Adds the result to a line: `OK` with a field of details, or else only the error's code. An
/// error's text may quote an argument.
fn with_outcome(line: LogLine, (name, details): (&'static str, String), reply: &[u8]) -> LogLine {
    if is_error(reply) {
        line.with("result", joined([error_text(split_code(reply).0)]))
    } else {
        line.with("result", "OK").with(name, details)
    }
}

fn joined<'a>(words: impl IntoIterator<Item = &'a [u8]>) -> String {
    words.into_iter().map(String::from_utf8_lossy).collect::<Vec<_>>().join(" ")
}
