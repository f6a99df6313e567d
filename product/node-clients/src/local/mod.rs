//! Node-local commands: the commands that a node answers without any shard.
//!
//! [`answer`] is their only dispatcher. A command reads the node through a [`View`], writes its
//! reply, and returns its side effects as a [`Change`]. Replies are built in RESP3 and converted to
//! the connection's protocol like all others. Sources: the manual and the replies of Redis 7.
//!
//! `local_commands.rs` calls [`answer`] on the event loop, for a command that stands alone, is
//! queued in `MULTI`, or is called by a script. Admission has checked the permissions and the arity
//! before. The replies describe this node as it is now, and wait for no quorum.
//!
//! Invariant: [`answer`] changes nothing. So the node may discard a result and run the command
//! later, as it does when a transaction's command turns out to have a side effect.

mod acl;
mod change;
mod cluster;
mod config;
mod control;
mod debug;
mod hot_keys;
mod info;
mod key_sizes;
mod latency;
mod listing;
mod memory;
mod modules;
mod saving;
mod sentinel;
mod session;
mod shutdown;
mod slow_log;
#[cfg(test)]
mod tests;
mod tracking;
mod view;
mod wait;

use flotilla_kv::command::{
    self, ClientVerb, ConfigVerb, FlotillaVerb, Local, Route, Spec, until_nul,
};
use flotilla_node_base::event::PortKind;
use flotilla_resp::{encode, parse_i64 as integer};
use flotilla_shard::partitions::join;

use crate::connection::{Client, ClientChange};
pub(crate) use change::{Change, NodeAction};
pub use config::Reconfigured;
pub(crate) use control::{ControlCommand, is_control};
pub(crate) use hot_keys::HotKeysCommand;
pub(crate) use saving::{SaveReply, SaveStatus};
pub(crate) use shutdown::Shutdown;
pub(crate) use view::View;

const PREVIOUS_ERRORS: &[u8] = b"EXECABORT Transaction discarded because of previous errors.";

/// Answers a client's current command, which is node-local or an `EXEC` that cannot run. Appends
/// one RESP3 reply to `out`, unless the returned change produces the reply. Nothing changes before
/// the node applies that change, so the view may borrow all clients, including this one.
#[expect(clippy::unreachable, reason = "callers have chosen this function by the route")]
pub(crate) fn answer(client: &Client, spec: &Spec, view: &dyn View, out: &mut Vec<u8>) -> Change {
    let command = match spec.route {
        Route::Local(command) => command,
        Route::Exec => return refuse_exec(client, out),
        _ => unreachable!("{} is not a node-local command", spec.name),
    };
    match command {
        Local::Ping => session::ping(client, out),
        Local::Echo => encode::bulk(out, client.args().get(1).unwrap_or_default()),
        // No node sends `ASK`, so there is no state to set.
        Local::Asking => ok(out),
        Local::ReadOnly => return session::set_read_only(client, true, out),
        Local::ReadWrite => return session::set_read_only(client, false, out),
        Local::Select => return session::select(client, out).into(),
        Local::Hello => return session::hello(client, view, out),
        Local::Auth => return session::auth(client, view, out),
        Local::Reset => return session::reset(client, view, out),
        Local::Quit => return done(ClientChange { closes: true, ..ClientChange::default() }, out),
        Local::Multi => {
            return done(ClientChange { begins_transaction: true, ..ClientChange::default() }, out);
        }
        Local::Discard if client.queued().is_some() => {
            return done(Change::end_of_transaction(), out);
        }
        Local::Discard => encode::error(out, b"ERR DISCARD without MULTI"),
        Local::Unwatch => return done(Change { ends_watch: true, ..Change::default() }, out),
        Local::Time => time(view, out),
        Local::Wait => wait::wait(client, view, out),
        Local::WaitAof => wait::wait_for_disks(client, view, out),
        Local::Lolwut => debug::lolwut(client, out),
        Local::Monitor | Local::HotKeys(_) | Local::Flotilla(FlotillaVerb::Top) => {
            return control::reply(client, spec, view, out);
        }
        Local::Info if key_sizes::is_wanted(client) => {
            return control::reply(client, spec, view, out);
        }
        Local::Info => info::reply(client, &[], view, out),
        Local::Sentinel => sentinel::reply(client, view, out),
        Local::Role if client.port_kind() == PortKind::Sentinel => sentinel::role(view, out),
        Local::Role => info::role(client, view, out),
        Local::ReplicaOf => replica_of(client, view, out),
        Local::Save => return saving::start(client, SaveReply::AtEnd, view, out),
        Local::BgSave => return saving::start(client, SaveReply::AtStart, view, out),
        Local::Shutdown => return shutdown::reply(client, out),
        Local::LastSave => encode::integer(out, view.save_status().last_success_seconds as i64),
        Local::ModuleList => modules::list(out),
        Local::SearchConfig if client.args().get(2).is_some() => {
            modules::search_config(client, out);
        }
        Local::Acl(verb) => return acl::reply(client, verb, view, out),
        Local::Client(verb) => return client_command(client, spec, verb, view, out),
        Local::Cluster(verb) => cluster::reply(client, verb, view, out),
        Local::Command(_) => command::command_reply(client.args(), out),
        Local::Config(ConfigVerb::Get) => config::get(client, view, out),
        Local::Config(ConfigVerb::Set) => return config::set(client, view, out),
        Local::Config(ConfigVerb::Rewrite) => return config::rewrite(view, out),
        Local::Config(ConfigVerb::ResetStat) => return done(NodeAction::ResetStats, out),
        Local::Debug(verb) => debug::reply(client, verb, out),
        Local::Flotilla(FlotillaVerb::Status) => status_json(client, view, out),
        Local::Flotilla(FlotillaVerb::Sharding) => return NodeAction::DescribeSharding.into(),
        Local::Flotilla(FlotillaVerb::Change) => return NodeAction::ChangeCluster.into(),
        Local::Flotilla(FlotillaVerb::Importer) => return session::set_importer(client, out),
        Local::Flotilla(FlotillaVerb::Relay) => return relay(client, view, out),
        Local::Flotilla(FlotillaVerb::Upgrade) => {
            encode::bulk(out, view.level_waits_for());
            return NodeAction::RequestNextLevel.into();
        }
        Local::Latency(verb) => return latency::reply(client, verb, view, out),
        Local::Memory(verb) => return memory::reply(verb, view, out),
        Local::PubSub(verb) => view.describe_channels(client, verb, out),
        Local::Script(verb) => return NodeAction::DescribeScripts(verb).into(),
        Local::SlowLog(verb) => return slow_log::reply(client, verb, view, out),
        // `FT.CONFIG HELP` without an option lists the subcommands.
        Local::Help | Local::Container | Local::SearchConfig => {
            command::help_reply(spec.container().unwrap_or(spec), out);
        }
    }
    Change::default()
}

/// `CLIENT` and its subcommands, except `HELP`.
fn client_command(
    client: &Client,
    spec: &Spec,
    verb: ClientVerb,
    view: &dyn View,
    out: &mut Vec<u8>,
) -> Change {
    match verb {
        ClientVerb::Id => encode::integer(out, client.public_id() as i64),
        ClientVerb::Info => listing::info(client, view, out),
        ClientVerb::GetName if client.name().is_empty() => encode::null(out),
        ClientVerb::GetName => encode::bulk(out, client.name()),
        ClientVerb::SetName => return session::set_name(client, out).into(),
        ClientVerb::SetInfo => return session::set_info(client, out).into(),
        ClientVerb::NoEvict => return session::switch(client, |it| &mut it.no_evict, out).into(),
        ClientVerb::NoTouch => return session::switch(client, |it| &mut it.no_touch, out).into(),
        ClientVerb::Reply => return session::set_replies(client, out),
        ClientVerb::Kill
        | ClientVerb::List
        | ClientVerb::Pause
        | ClientVerb::Unpause
        | ClientVerb::Unblock => return control::reply(client, spec, view, out),
        ClientVerb::Tracking => return tracking::switch(client, view, out),
        ClientVerb::Caching => return tracking::choose(client, out),
        ClientVerb::GetRedir => encode::integer(out, client.redirect_id()),
        ClientVerb::TrackingInfo => tracking::info(client, out),
    }
    Change::default()
}

/// `REPLICAOF`. The `OK` to `NO ONE` promises that the node accepts writes.
fn replica_of(client: &Client, view: &dyn View, out: &mut Vec<u8>) {
    let words: Vec<&[u8]> = client.args().iter().skip(1).collect();
    if !words.join(&b' ').eq_ignore_ascii_case(b"no one") {
        encode::error(out, "ERR a node is never a replica: run `flotilla import --follow`");
    } else if view.is_importing() {
        encode::error(out, "ERR the cluster follows a server: cut `flotilla import` over");
    } else {
        ok(out);
    }
}

/// Answers an `EXEC` without a transaction, or after a rejected command.
fn refuse_exec(client: &Client, out: &mut Vec<u8>) -> Change {
    if client.queued().is_none() {
        encode::error(out, b"ERR EXEC without MULTI");
        return Change::default();
    }
    encode::error(out, PREVIOUS_ERRORS);
    Change::end_of_transaction()
}

/// Replies `OK` to a command with this side effect.
fn done(change: impl Into<Change>, out: &mut Vec<u8>) -> Change {
    ok(out);
    change.into()
}

/// `+OK`.
fn ok(out: &mut Vec<u8>) {
    encode::ok(out);
}

/// Writes Redis's error for an unknown option.
fn syntax_error(out: &mut Vec<u8>) {
    encode::error(out, b"ERR syntax error");
}

/// Builds an error text that quotes a client's argument between `before` and `after`. As in Redis,
/// the quotation ends at a NUL byte.
fn error_about(before: &str, word: &[u8], after: &str) -> Vec<u8> {
    [before.as_bytes(), until_nul(word), after.as_bytes()].concat()
}

/// Writes text as RESP3's verbatim string, RESP2's bulk string.
fn text(out: &mut Vec<u8>, text: &str) {
    encode::verbatim(out, b"txt", text.as_bytes());
}

/// `TIME`: seconds and microseconds by this node's clock, which has only milliseconds.
fn time(view: &dyn View, out: &mut Vec<u8>) {
    let wall_ms = view.now().wall_ms;
    encode::array_header(out, 2);
    encode::bulk(out, (wall_ms / 1_000).to_string());
    encode::bulk(out, (wall_ms % 1_000 * 1_000).to_string());
}

/// `FLOTILLA RELAY host:port`: the driver joins the client's socket to another node, for a tool
/// that reaches only this one. The address is one that `FLOTILLA STATUS` gives. Only the cluster's
/// own ports can be reached, and they ask for the client's login again.
fn relay(client: &Client, view: &dyn View, out: &mut Vec<u8>) -> Change {
    let wanted = client.args().get(2).unwrap_or_default();
    let status = view.status();
    let ports = status.nodes.iter().flat_map(|it| [it.port, it.http_port].map(|port| (it, port)));
    let addresses = ports.filter(|(_, port)| *port != 0);
    let mut addresses = addresses.flat_map(|(it, port)| join(client.reachable_ip(&it.ip), port));
    let Some(address) = addresses.find(|address| address.as_bytes() == wanted) else {
        encode::error(out, "ERR no node has its plain port or its HTTP port at this address");
        return Change::default();
    };
    let client = ClientChange { closes: true, ..ClientChange::default() };
    done(Change { client, ..NodeAction::Relay(address).into() }, out)
}

/// `FLOTILLA STATUS`, with the addresses at which this client can reach the nodes.
#[expect(clippy::expect_used, reason = "all keys of a status are strings or numbers")]
fn status_json(client: &Client, view: &dyn View, out: &mut Vec<u8>) {
    let mut status = view.status();
    for node in &mut status.nodes {
        node.ip = client.reachable_ip(&node.ip).to_owned();
    }
    let json = serde_json::to_vec(&status).expect("a status always serializes to JSON");
    encode::bulk(out, &json);
}
