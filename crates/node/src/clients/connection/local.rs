//! Node-local commands: the commands that a node answers without any shard.
//!
//! The command table says which commands these are; this module dispatches them. Replies are built
//! in RESP3 and converted to the connection's protocol like all others. Sources: the Redis 7 manual
//! and the replies of Redis 7 itself.

use flotilla_kv::command::{self, Spec, until_nul};
use flotilla_resp::encode;

use crate::ConnId;
use crate::clients::users::UserChange;

use super::config::Reconfigured;
use super::{
    Client, NodeAction, Session, View, acl, cluster, config, control, debug, info, latency, memory,
    session_commands, slow_log, tracking, wait,
};

/// The side effects of a node-local command.
#[derive(Debug, Default)]
pub struct Change {
    /// The client's new session, if changed.
    pub(super) session: Option<Session>,
    /// Whether to suppress this reply and the next one.
    pub(super) skips_reply: bool,
    /// Whether to cancel an earlier `CLIENT REPLY SKIP`.
    pub(super) ends_skipping: bool,
    /// Whether the connection closes after the reply.
    pub(super) closes: bool,
    /// Whether the command begins a transaction.
    pub(super) begins_transaction: bool,
    /// Whether to discard the queued commands.
    pub(super) ends_transaction: bool,
    /// Whether to cancel the client's watches.
    pub(crate) ends_watch: bool,
    /// The id of a client to unblock, and whether that client gets an error.
    pub(crate) unblocks: Option<(u64, bool)>,
    /// Whether an operator has requested the next feature level.
    pub(crate) requests_next_level: bool,
    /// The user name and the command of a failed authentication.
    pub(super) wrong_password: Option<(Vec<u8>, Vec<u8>)>,
    /// The node settings that `CONFIG SET` changes.
    pub(crate) reconfigured: Reconfigured,
    /// A further action for the node.
    pub(crate) action: Option<NodeAction>,
    /// A change of users. The reply comes when that change completes.
    pub(crate) users: Option<UserChange>,
}

impl Change {
    /// Discards the transaction.
    const END_OF_TRANSACTION: Self = Self {
        session: None,
        skips_reply: false,
        ends_skipping: false,
        closes: false,
        begins_transaction: false,
        ends_transaction: true,
        ends_watch: true,
        unblocks: None,
        requests_next_level: false,
        wrong_password: None,
        reconfigured: Reconfigured { max_memory: None, settings: Vec::new(), default_user: None },
        action: None,
        users: None,
    };

    /// An action for the node, with no change to the connection.
    pub(super) fn with_action(action: NodeAction) -> Self {
        Self { action: Some(action), ..Self::default() }
    }
}

impl From<Option<Session>> for Change {
    fn from(session: Option<Session>) -> Self {
        Self { session, ..Self::default() }
    }
}

const PREVIOUS_ERRORS: &[u8] = b"EXECABORT Transaction discarded because of previous errors.";

/// Answers the node-local command that [`Client::next`] just returned: appends exactly one RESP3
/// reply to `out`. Nothing changes until the reply and the returned change go to
/// [`Client::complete_local`], so the view may borrow all clients, including this one.
pub fn answer(client: &Client, spec: &'static Spec, view: &dyn View, out: &mut Vec<u8>) -> Change {
    match spec.name {
        "ping" => session_commands::ping(client, out),
        "echo" => encode::bulk(out, client.args().get(1).unwrap_or_default()),
        "asking" => ok(out),
        "readonly" => return Some(session_commands::set_read_only(client, true, out)).into(),
        "readwrite" => return Some(session_commands::set_read_only(client, false, out)).into(),
        "select" => return session_commands::select(client, view, out).into(),
        "hello" => return session_commands::hello(client, view, out),
        "reset" => {
            let session = Some(session_commands::reset(client, view, out));
            return Change { session, ends_skipping: true, ..Change::END_OF_TRANSACTION };
        }
        "auth" => return session_commands::auth(client, view, out),
        "multi" => {
            ok(out);
            return Change { begins_transaction: true, ..Change::default() };
        }
        "exec" if client.transaction.is_refused() => {
            encode::error(out, PREVIOUS_ERRORS);
            return Change::END_OF_TRANSACTION;
        }
        "discard" if client.transaction.is_open() => {
            ok(out);
            return Change::END_OF_TRANSACTION;
        }
        "exec" => encode::error(out, b"ERR EXEC without MULTI"),
        "discard" => encode::error(out, b"ERR DISCARD without MULTI"),
        // The node handles `WATCH` itself, with the keys' shards.
        "watch" => encode::error(out, b"ERR WATCH is not available on this connection"),
        "unwatch" => {
            ok(out);
            return Change { ends_watch: true, ..Change::default() };
        }
        "quit" => {
            ok(out);
            return Change { closes: true, ..Change::default() };
        }
        "time" => time(view, out),
        "wait" => wait::wait(client, view, out),
        "waitaof" => wait::wait_for_disks(client, view, out),
        "lolwut" => debug::lolwut(client, out),
        "monitor" => {
            ok(out);
            return Change::with_action(NodeAction::Monitor(ConnId(client.id())));
        }
        "info" => info::reply(client, view, out),
        "flotilla|status" => status_json(client, view, out),
        "flotilla|upgrade" => {
            encode::bulk(out, view.level_waits_for());
            return Change { requests_next_level: true, ..Change::default() };
        }
        // The node handles changes of the cluster itself, since it runs the planner.
        "flotilla|change" => encode::error(out, b"ERR this connection cannot change the cluster"),
        // The node handles pub/sub itself, since it holds all subscriptions.
        _ if spec.group == "pubsub" && !spec.name.ends_with("help") => {
            encode::error(out, b"ERR pub/sub is not available on this connection");
        }
        // The node handles scripts itself: it caches their texts and reaches all shards.
        "eval" | "eval_ro" | "evalsha" | "evalsha_ro" | "fcall" | "fcall_ro" => {
            encode::error(out, b"NOSCRIPT No matching script. Please use EVAL.");
        }
        name => match name.split_once('|') {
            Some((container, "help")) => help(container, out),
            Some(("client", "unblock")) => {
                let unblocks = session_commands::unblock(client, view, out);
                return Change { unblocks, ..Change::default() };
            }
            Some(("client", verb @ ("kill" | "pause" | "unpause"))) => {
                return control::reply(client, verb, view, out);
            }
            Some(("client", verb @ ("tracking" | "trackinginfo" | "caching" | "getredir"))) => {
                tracking::reply(client, verb, out);
            }
            Some(("client", "reply")) => return session_commands::set_replies(client, out),
            Some(("client", verb)) => {
                return session_commands::client_command(client, verb, view, out).into();
            }
            Some(("config", "resetstat")) => {
                ok(out);
                return Change::with_action(NodeAction::ResetStats);
            }
            Some(("memory", verb)) => return memory::reply(verb, view, out),
            Some(("debug", verb)) => debug::reply(client, verb, out),
            Some(("config", "get")) => config::get(client, view, out),
            Some(("config", "set")) => {
                return Change {
                    reconfigured: config::set(client, view, out),
                    ..Change::default()
                };
            }
            Some(("slowlog", verb)) => return slow_log::reply(client, verb, view, out),
            Some(("latency", verb)) => return latency::reply(client, verb, view, out),
            Some(("acl", verb)) => return acl::reply(client, verb, view, out),
            Some(("cluster", verb)) => cluster::reply(client, verb, view, out),
            Some(("script" | "function", _)) => {
                encode::error(out, b"NOTBUSY No scripts in execution right now.");
            }
            _ if name.starts_with("command") => command::command_reply(client.args(), out),
            _ => unreachable!("node-local command {name} has no handler"),
        },
    }
    Change::default()
}

fn help(container: &str, out: &mut Vec<u8>) {
    let container = command::find(container.as_bytes());
    command::help_reply(container.expect("a subcommand has its container in the table"), out);
}

/// `+OK`.
pub(super) fn ok(out: &mut Vec<u8>) {
    encode::ok(out);
}

/// Writes Redis's error for an unknown option.
pub(super) fn syntax_error(out: &mut Vec<u8>) {
    encode::error(out, b"ERR syntax error");
}

/// Parses a decimal integer as Redis does: no plus sign, leading zero or surrounding text.
pub(super) fn integer(text: &[u8]) -> Option<i64> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let canonical = match digits {
        b"0" => text == digits,
        [first, ..] => matches!(first, b'1'..=b'9'),
        [] => false,
    };
    if canonical { std::str::from_utf8(text).ok()?.parse().ok() } else { None }
}

/// Builds an error text that quotes a client's argument between `before` and `after`.
pub(super) fn error_about(before: &str, word: &[u8], after: &str) -> Vec<u8> {
    [before.as_bytes(), until_nul(word), after.as_bytes()].concat()
}

/// Writes text as RESP3's verbatim string, RESP2's bulk string.
pub(super) fn text(out: &mut Vec<u8>, text: &str) {
    encode::verbatim(out, b"txt", text.as_bytes());
}

fn time(view: &dyn View, out: &mut Vec<u8>) {
    let wall_ms = view.now().wall_ms;
    encode::array_header(out, 2);
    encode::bulk(out, (wall_ms / 1_000).to_string());
    encode::bulk(out, (wall_ms % 1_000 * 1_000).to_string());
}

fn status_json(client: &Client, view: &dyn View, out: &mut Vec<u8>) {
    let mut status = view.status();
    for node in &mut status.nodes {
        node.ip = client.reachable_ip(&node.ip).to_owned();
    }
    let json = serde_json::to_vec(&status).expect("a status always serializes to JSON");
    encode::bulk(out, &json);
}
