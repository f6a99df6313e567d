//! The slow path of admission: rejects requests, or queues them until `EXEC`.

use flotilla_kv::Args;
use flotilla_kv::command::{Rejected, Spec, resolve};
use flotilla_kv::keyspace::DATABASES;
use flotilla_resp::encode;

use super::identity::Refusal;
use super::{Client, Options, needs_level};
use crate::PortKind;

/// The prefix of the error for a rejected `EXEC`.
const EXEC_ABORTED: &str = "EXECABORT Transaction discarded because of: ";

/// Replaces `NOPERM` on a node that is cut off: the user may have been granted the right since.
const UNKNOWN_RIGHTS: &str = "UNAVAILABLE this node can't confirm the user's rights: shard 0 has \
    no majority within reach; the command was not applied";

/// A subscription has several replies, but a transaction allows only one per command.
const SUBSCRIBE_IN_TRANSACTION: &[u8] =
    b"ERR a transaction can't change subscriptions: send this command outside MULTI and EXEC";

impl Client {
    /// Answers a request that is unknown, malformed, too long, not permitted or above the feature
    /// level, or queues it until `EXEC`. Returns a command that must still be executed, such as
    /// `EXEC` itself.
    #[cold]
    pub(super) fn refuse(&mut self, options: &Options, level: u8) -> Option<&'static Spec> {
        let args = self.args.as_args();
        if is_http(args) {
            // Cross-protocol attack: a browser was lured into sending a request to this port. The
            // request's body must not be executed as commands.
            self.close();
            return None;
        }
        let mut executed = None;
        let mut out = std::mem::take(&mut self.scratch);
        out.clear();
        let longest = args.iter().map(<[u8]>::len).max().unwrap_or_default();
        if longest > options.max_value_bytes {
            let text = format!(
                "ERR string exceeds maximum allowed size (proto-max-bulk-len): {longest} of {} \
                 bytes",
                options.max_value_bytes
            );
            encode::error(&mut out, text);
            self.transaction.on_refused(None);
        } else {
            match resolve(args) {
                Err(rejected) => {
                    let known = match rejected {
                        Rejected::WrongArity(spec) => Some(spec),
                        _ => None,
                    };
                    if let Some(spec) = known {
                        self.errors.add_rejected(spec);
                    }
                    rejected.write_to(&mut out);
                    self.transaction.on_refused(known);
                }
                Ok(spec) if !self.session.identity.may(spec, args) => {
                    if let Some(mut refusal) = self.session.identity.refusal(spec, args) {
                        if self.has_stale_rights && refusal.text.starts_with("NOPERM") {
                            refusal = Refusal { text: UNKNOWN_RIGHTS.to_owned(), denied: None };
                        }
                        self.deny(spec, refusal, &mut out);
                    }
                }
                Ok(spec) if spec.level_of(args) > level => {
                    self.errors.add_rejected(spec);
                    let with = if spec.level > level { "" } else { " with this option" };
                    let what = spec.name.replace('|', " ").to_ascii_uppercase() + with;
                    encode::error(&mut out, needs_level(&what, spec.level_of(args), level));
                    self.transaction.on_refused(None);
                }
                Ok(spec) if self.is_resp2_subscriber() && !is_allowed_for_subscribers(spec) => {
                    encode::error(&mut out, subscriber_error(spec));
                }
                Ok(spec) if spec.group == "pubsub" && self.transaction.rejects_subscribe(spec) => {
                    encode::error(&mut out, SUBSCRIBE_IN_TRANSACTION);
                }
                Ok(spec) if self.transaction.rejects_in_multi(spec, &mut out) => {}
                Ok(spec) if self.transaction.should_queue(spec) => {
                    self.add_context(spec, options, level);
                    if let Some(database) = self.transaction.database() {
                        self.args.set_database(database);
                    }
                    let databases = match self.connected.port_kind {
                        PortKind::Plain if level > 0 => DATABASES,
                        _ => 1,
                    };
                    let limits = (options.max_request_bytes, databases);
                    self.transaction.queue(spec, self.args.as_args(), limits, &mut out);
                }
                Ok(spec) => match spec.argument_error(args) {
                    Some(error) => encode::error(&mut out, error),
                    None => executed = Some(spec),
                },
            }
        }
        if executed.is_none() {
            self.reply(&out);
        }
        self.scratch = out;
        executed
    }

    /// Checks the rights to a decoded command again, which has waited to start. Returns false after
    /// rejecting the command.
    pub(crate) fn readmit(&mut self, spec: &'static Spec) -> bool {
        let refusal = self.session.identity.refusal(spec, self.args());
        let Some(refusal) = refusal.filter(|_| !self.has_started(spec)) else { return true };
        let mut out = Vec::new();
        self.deny(spec, refusal, &mut out);
        self.reply(&out);
        false
    }

    /// Rejects a decoded command with this reply. A rejected `EXEC` ends its transaction.
    pub(crate) fn reject(&mut self, spec: &'static Spec, error: &[u8]) {
        self.errors.add_rejected(spec);
        self.transaction.on_refused(Some(spec));
        self.reply(error);
    }

    /// Whether the command is an `EXEC` that has started, and only holds back the next command.
    pub(crate) fn has_started(&self, spec: &Spec) -> bool {
        spec.name == "exec" && self.pending_session.is_some()
    }

    /// Rejects a command that the client's user may not execute.
    fn deny(&mut self, spec: &'static Spec, refusal: Refusal, out: &mut Vec<u8>) {
        let Refusal { text, denied } = refusal;
        self.last = Some(spec);
        self.errors.add_rejected(spec);
        self.note_denials(self.place(), denied.into_iter().collect());
        let aborted = if spec.name == "exec" { EXEC_ABORTED } else { "" };
        encode::error(out, aborted.to_owned() + &text);
        self.transaction.on_refused(Some(spec));
    }
}

/// Whether a RESP2 subscriber may send this command.
fn is_allowed_for_subscribers(spec: &Spec) -> bool {
    spec.name.ends_with("subscribe") || matches!(spec.name, "ping" | "quit" | "reset")
}

fn subscriber_error(spec: &Spec) -> String {
    let name = spec.name;
    format!(
        "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET \
         are allowed in this context"
    )
}

fn is_named(args: Args<'_>, name: &[u8]) -> bool {
    args.get(0).is_some_and(|word| word.eq_ignore_ascii_case(name))
}

/// Whether the arguments begin an HTTP request or header (`POST`, `Host:`), which no Redis
/// client sends.
fn is_http(args: Args<'_>) -> bool {
    is_named(args, b"post") || is_named(args, b"host:")
}
