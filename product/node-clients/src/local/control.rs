//! The *control commands*, which concern other clients: `CLIENT KILL`, `PAUSE`, `UNPAUSE`,
//! `UNBLOCK` and `LIST`, and `MONITOR`; and the reports of load: `FLOTILLA TOP`, `HOTKEYS` and
//! `INFO keysizes`.
//!
//! Each has two steps: its effect on the other clients of a node, and the reply. For a command of
//! the plain port, all nodes have taken the first step beforehand (`client_control.rs`). Otherwise
//! this node takes it here, as in Redis Cluster. The options and the errors are those of Redis.

use flotilla_access::Users;
use flotilla_kv::Args;
use flotilla_kv::command::{ClientVerb, FlotillaVerb, HotKeysVerb, Local, Route, Spec};
use flotilla_node_base::event::ConnId;
use flotilla_node_io::transport::codec::FoundClients;
use flotilla_node_requests::errors::NOT_FOUNDED;
use flotilla_resp::encode;

use super::hot_keys::{HotKeysCommand, IN_PROGRESS, OwnSlots, own_slots, up_to};
use super::listing::{self, Kind, Selection, kind_named};
use super::{Change, NodeAction, View, error_about, info, integer, key_sizes, ok};
use crate::connection::{Client, ClientChange, Paused};
use crate::stats::tally::ROWS_MAX;
use crate::status::top::{Top, Viewer};

const SYNTAX: &[u8] = b"ERR syntax error";
/// The rows of each list in `FLOTILLA TOP` without `COUNT`.
const TOP_COUNT_DEFAULT: usize = 10;

/// A control command with its options.
#[derive(Debug)]
pub(crate) enum ControlCommand<'a> {
    Kill(KillFilter<'a>),
    List(Selection),
    Unblock { id: i64, is_error: bool },
    Pause { micros: u64, paused: Paused },
    Unpause,
    Monitor,
    Top { count: usize },
    HotKeys(HotKeysCommand),
    KeySizes,
}

/// Whether a command is a control command, or may be one by its arguments.
pub(crate) fn is_control(spec: &Spec) -> bool {
    use ClientVerb::{Kill, List, Pause, Unblock, Unpause};
    matches!(
        spec.route,
        Route::Local(
            Local::Monitor
                | Local::Client(Kill | List | Pause | Unblock | Unpause)
                | Local::Flotilla(FlotillaVerb::Top)
                | Local::HotKeys(_)
                | Local::Info
        )
    )
}

/// Answers a client's current command, which is a control command.
pub(super) fn reply(client: &Client, spec: &Spec, view: &dyn View, out: &mut Vec<u8>) -> Change {
    let outcome = client.control_outcome(client.args());
    // The user of a finished `CLIENT KILL` may have been deleted since.
    let users = outcome.is_none().then(|| view.users());
    let has_slots = matches!(spec.route, Route::Local(Local::HotKeys(_)));
    let slots = has_slots.then(|| own_slots(client, view)).flatten();
    let command = match ControlCommand::parse_with(spec, client.args(), users, slots.as_deref()) {
        Ok(command) => command,
        Err(error) => {
            // Redis reports a running tracking before any faulty option.
            let is_second_start = spec.route == Route::Local(Local::HotKeys(HotKeysVerb::Start))
                && view.stats().profile.hot_keys.as_ref().is_some_and(|it| it.is_active());
            encode::error(out, if is_second_start { IN_PROGRESS.into() } else { error });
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
        Self::parse_with(spec, args, users, None)
    }

    fn parse_with(
        spec: &Spec,
        args: Args<'a>,
        users: Option<&Users>,
        own_slots: OwnSlots<'_>,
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
            Route::Local(Local::Flotilla(FlotillaVerb::Top)) => Ok(parse_top(&words)?),
            Route::Local(Local::HotKeys(verb)) => {
                Ok(Self::HotKeys(HotKeysCommand::parse(verb, &words, own_slots)?))
            }
            Route::Local(Local::Info) if key_sizes::is_named(args) => Ok(Self::KeySizes),
            _ => Err(SYNTAX.to_vec()),
        }
    }

    /// Whether the command changes what clients may do, so that the meta shard must store it.
    pub(crate) fn is_stored(&self) -> bool {
        !matches!(self, Self::List(_) | Self::Top { .. } | Self::HotKeys(_) | Self::KeySizes)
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
            Self::HotKeys(ref command) => return command.effect(view),
            // `client_control.rs` makes these reports.
            Self::Monitor | Self::Top { .. } | Self::KeySizes => None,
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
            // A node collects reports, its own included, only once it has joined a cluster.
            Self::Top { .. } if others.reports.is_empty() => out.extend_from_slice(NOT_FOUNDED),
            &Self::Top { count } => {
                let viewer = Viewer { users: view.users(), user: client.user(), count };
                let top = Top::of(&others.reports, &view.status(), viewer);
                encode::bulk(out, serde_json::to_vec(&top).unwrap_or_default());
            }
            Self::HotKeys(command) => command.write_reply(client, others, view, out),
            Self::KeySizes => match key_sizes::fields(client, &others.reports, view) {
                Ok(key_sizes) => info::reply(client, &key_sizes, view, out),
                Err(error) => encode::error(out, error),
            },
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

/// Parses the arguments of `FLOTILLA TOP [COUNT rows]`.
fn parse_top(words: &[&[u8]]) -> Result<ControlCommand<'static>, &'static str> {
    let count = match words {
        [] => TOP_COUNT_DEFAULT,
        [name, count] if name.eq_ignore_ascii_case(b"count") => {
            up_to(ROWS_MAX as u64, count).ok_or("ERR COUNT must be between 1 and 100")? as usize
        }
        _ => return Err("ERR syntax error"),
    };
    Ok(ControlCommand::Top { count })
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
