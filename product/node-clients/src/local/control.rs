//! The *control commands*, which concern other clients: `CLIENT KILL`, `PAUSE`, `UNPAUSE`,
//! `UNBLOCK` and `LIST`, and `MONITOR`.
//!
//! Each has two steps: its effect on the other clients of a node, and the reply. For a command of
//! the plain port, all nodes have taken the first step beforehand (`client_control.rs`). Otherwise
//! this node takes it here, as in Redis Cluster. The options and the errors are those of Redis 7.

use flotilla_access::Users;
use flotilla_kv::Args;
use flotilla_kv::command::{ClientVerb, Local, Route, Spec};
use flotilla_node_base::event::ConnId;
use flotilla_node_io::transport::codec::FoundClients;
use flotilla_resp::encode;

use super::listing::{self, Kind, Selection, kind_named};
use super::{Change, NodeAction, View, error_about, integer, ok};
use crate::connection::{Client, ClientChange, Paused};

const SYNTAX: &[u8] = b"ERR syntax error";

/// A control command with its options.
#[derive(Debug)]
pub(crate) enum ControlCommand<'a> {
    Kill(KillFilter<'a>),
    List(Selection),
    Unblock { id: i64, is_error: bool },
    Pause { micros: u64, paused: Paused },
    Unpause,
    Monitor,
}

/// Whether a command is a control command.
pub(crate) fn is_control(spec: &Spec) -> bool {
    use ClientVerb::{Kill, List, Pause, Unblock, Unpause};
    matches!(
        spec.route,
        Route::Local(Local::Monitor | Local::Client(Kill | List | Pause | Unblock | Unpause))
    )
}

/// Answers a client's current command, which is a control command.
pub(super) fn reply(client: &Client, spec: &Spec, view: &dyn View, out: &mut Vec<u8>) -> Change {
    let outcome = client.control_outcome(client.args());
    // The user of a finished `CLIENT KILL` may have been deleted since.
    let users = outcome.is_none().then(|| view.users());
    let command = match ControlCommand::parse(spec, client.args(), users) {
        Ok(command) => command,
        Err(error) => {
            encode::error(out, error);
            return Change::default();
        }
    };
    let (closes, action) = match outcome {
        Some(Ok(found)) => (command.write_reply(client, found, view, out), None),
        Some(Err(error)) => {
            out.extend_from_slice(error);
            return Change::default();
        }
        None => {
            let (found, action) = command.effect_on_others(client.public_id(), view);
            (command.write_reply(client, &found, view, out), action)
        }
    };
    let is_monitor = matches!(command, ControlCommand::Monitor);
    let action = if is_monitor { Some(NodeAction::Monitor) } else { action };
    Change { action, ..ClientChange { closes, ..ClientChange::default() }.into() }
}

impl<'a> ControlCommand<'a> {
    /// Parses a command. A filter must name one of the `users`, if these are given. An `Err` is the
    /// text of the client's error.
    pub(crate) fn parse(
        spec: &Spec,
        args: Args<'a>,
        users: Option<&Users>,
    ) -> Result<Self, Vec<u8>> {
        let words: Vec<&[u8]> = args.iter().skip(2).collect();
        match spec.route {
            Route::Local(Local::Client(ClientVerb::Kill)) => {
                KillFilter::of(&words, users).map(Self::Kill)
            }
            Route::Local(Local::Client(ClientVerb::List)) => {
                listing::selection(&words).map(Self::List)
            }
            Route::Local(Local::Client(ClientVerb::Unblock)) => Ok(parse_unblock(&words)?),
            Route::Local(Local::Client(ClientVerb::Pause)) => Ok(parse_pause(&words)?),
            Route::Local(Local::Client(ClientVerb::Unpause)) => Ok(Self::Unpause),
            Route::Local(Local::Monitor) => Ok(Self::Monitor),
            _ => Err(SYNTAX.to_vec()),
        }
    }

    /// The clients of this node that the command finds, and the action on them. Leaves out the
    /// client with the public id `caller`.
    pub(crate) fn effect_on_others(
        &self,
        caller: u64,
        view: &dyn View,
    ) -> (FoundClients, Option<NodeAction>) {
        let mut found = FoundClients::default();
        let action = match *self {
            Self::Kill(ref filter) => {
                let conns = others_where(caller, view, |other| filter.includes(other, view));
                found.count = conns.len() as u64;
                Some(NodeAction::Close(conns))
            }
            Self::List(ref selection) => {
                found.lines = listing::lines_of_others(selection, caller, view);
                None
            }
            // The client still gets an element that is on its way already.
            Self::Unblock { id, is_error } => {
                let named = others_where(caller, view, |other| other.public_id() as i64 == id);
                let blocked = named.first().filter(|it| view.blocked_clients().contains(&it.0));
                found.count = u64::from(blocked.is_some());
                blocked.map(|conn| NodeAction::Unblock { id: conn.0, is_error })
            }
            Self::Pause { micros, paused } => {
                Some(NodeAction::Pause { until: view.now().time + micros, paused })
            }
            Self::Unpause => Some(NodeAction::EndPause),
            Self::Monitor => None,
        };
        (found, action)
    }

    /// Writes the reply. Returns whether the calling client closes after that reply.
    fn write_reply(
        &self,
        client: &Client,
        others: &FoundClients,
        view: &dyn View,
        out: &mut Vec<u8>,
    ) -> bool {
        match self {
            Self::Kill(filter) => {
                let closes = filter.includes_me && filter.includes(client, view);
                match (filter.is_older_form, others.count + u64::from(closes)) {
                    (true, 0) => encode::error(out, b"ERR No such client"),
                    (true, _) => ok(out),
                    (false, count) => encode::integer(out, count as i64),
                }
                return closes;
            }
            Self::List(selection) => listing::list(client, selection, &others.lines, view, out),
            Self::Unblock { .. } => encode::integer(out, others.count as i64),
            Self::Pause { .. } | Self::Unpause | Self::Monitor => ok(out),
        }
        false
    }
}

fn others_where(caller: u64, view: &dyn View, is_wanted: impl Fn(&Client) -> bool) -> Vec<ConnId> {
    let mut conns = Vec::new();
    view.each_client(&mut |other| {
        if other.public_id() != caller && is_wanted(other) {
            conns.push(ConnId(other.id()));
        }
    });
    conns
}

/// Parses the arguments of `CLIENT PAUSE timeout [WRITE | ALL]`.
fn parse_pause(words: &[&[u8]]) -> Result<ControlCommand<'static>, &'static str> {
    let paused = match words.get(1).map(|word| word.to_ascii_lowercase()).as_deref() {
        None | Some(b"all") => Paused::All,
        Some(b"write") => Paused::Writes,
        Some(_) => return Err("ERR CLIENT PAUSE mode must be WRITE or ALL"),
    };
    if words.len() > 2 {
        return Err("ERR syntax error");
    }
    let millis = words.first().and_then(|word| integer(word));
    let millis = millis.ok_or("ERR timeout is not an integer or out of range")?;
    let millis = u64::try_from(millis).map_err(|_| "ERR timeout is negative")?;
    Ok(ControlCommand::Pause { micros: millis.saturating_mul(1_000), paused })
}

/// Parses the arguments of `CLIENT UNBLOCK id [TIMEOUT | ERROR]`.
fn parse_unblock(words: &[&[u8]]) -> Result<ControlCommand<'static>, &'static str> {
    let is_error = match words {
        [_] => false,
        [_, reason] if reason.eq_ignore_ascii_case(b"timeout") => false,
        [_, reason] if reason.eq_ignore_ascii_case(b"error") => true,
        _ => return Err("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"),
    };
    let id = words.first().and_then(|word| integer(word));
    let id = id.ok_or("ERR value is not an integer or out of range")?;
    Ok(ControlCommand::Unblock { id, is_error })
}

/// The filter of `CLIENT KILL`. A client must match every field.
#[derive(Debug, Default)]
pub(crate) struct KillFilter<'a> {
    id: Option<u64>,
    /// The client's address, `ADDR`.
    remote: Option<&'a [u8]>,
    /// The address that the client has connected to, `LADDR`.
    local: Option<&'a [u8]>,
    kind: Option<Kind>,
    user: Option<&'a [u8]>,
    /// The minimum age of the connection, seconds.
    age: Option<u64>,
    /// Whether the filter may match the calling client.
    includes_me: bool,
    /// Whether the command has only an address, and so replies `OK` in place of a count.
    is_older_form: bool,
}

impl<'a> KillFilter<'a> {
    /// `CLIENT KILL address | option value [option value …]`
    fn of(words: &[&'a [u8]], users: Option<&Users>) -> Result<Self, Vec<u8>> {
        if let [address] = words {
            let remote = Some(*address);
            return Ok(Self { remote, includes_me: true, is_older_form: true, ..Self::default() });
        }
        let (pairs, rest) = words.as_chunks::<2>();
        if !rest.is_empty() {
            return Err(SYNTAX.to_vec());
        }
        let mut wanted = Self::default();
        for [option, value] in pairs {
            match option.to_ascii_lowercase().as_slice() {
                b"id" => {
                    let id = integer(value).and_then(|id| u64::try_from(id).ok());
                    let id = id.filter(|id| *id > 0);
                    wanted.id = Some(id.ok_or(b"ERR client-id should be greater than 0")?);
                }
                b"addr" => wanted.remote = Some(value),
                b"laddr" => wanted.local = Some(value),
                b"type" => wanted.kind = Some(kind_named(value)?),
                b"maxage" => {
                    let age =
                        integer(value).ok_or(b"ERR maxage is not an integer or out of range")?;
                    let age = u64::try_from(age).ok().filter(|age| *age > 0);
                    wanted.age = Some(age.ok_or(b"ERR maxage should be greater than 0")?);
                }
                b"user" if users.is_none_or(|it| it.find(value).is_some()) => {
                    wanted.user = Some(value);
                }
                b"user" => return Err(error_about("ERR No such user '", value, "'")),
                b"skipme" if value.eq_ignore_ascii_case(b"yes") => wanted.includes_me = false,
                b"skipme" if value.eq_ignore_ascii_case(b"no") => wanted.includes_me = true,
                _ => return Err(SYNTAX.to_vec()),
            }
        }
        Ok(wanted)
    }

    /// Whether a client matches all fields. The caller checks `includes_me`.
    fn includes(&self, client: &Client, view: &dyn View) -> bool {
        let is = |wanted: Option<&[u8]>, address: &str| {
            wanted.is_none_or(|wanted| wanted == address.as_bytes())
        };
        let age = view.now().time.since(client.connected_at()) / 1_000_000;
        self.id.is_none_or(|id| id == client.public_id())
            && is(self.remote, client.remote())
            && is(self.local, client.local())
            && self.kind.is_none_or(|kind| kind == Kind::of(client))
            && self.user.is_none_or(|name| name == client.user().name())
            && self.age.is_none_or(|least| age >= least)
    }
}
