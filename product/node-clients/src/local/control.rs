//! `CLIENT KILL`, `PAUSE` and `UNBLOCK`: commands that affect the node's other clients.
//!
//! As in Redis Cluster, each concerns only the clients of the node that gets the command. The
//! functions parse the arguments, write the reply, and return the effect as a [`Change`], which the
//! node applies right afterwards. The options and the errors are those of Redis 7.

use flotilla_access::Users;
use flotilla_node_base::event::ConnId;
use flotilla_resp::encode;

use super::listing::{Kind, kind_named};
use super::{Change, NodeAction, View, done, error_about, integer, ok};
use crate::connection::{Client, ClientChange, Paused};

/// `CLIENT PAUSE`.
pub(super) fn pause(client: &Client, view: &dyn View, out: &mut Vec<u8>) -> Change {
    match parse_pause(client) {
        Ok((millis, paused)) => {
            let until = view.now().time + millis.saturating_mul(1_000);
            done(NodeAction::Pause { until, paused }, out)
        }
        Err(error) => {
            encode::error(out, error);
            Change::default()
        }
    }
}

/// Parses `CLIENT PAUSE timeout [WRITE | ALL]` into milliseconds and the commands that wait.
fn parse_pause(client: &Client) -> Result<(u64, Paused), &'static str> {
    let args = client.args();
    let paused = match args.get(3).map(<[u8]>::to_ascii_lowercase).as_deref() {
        None | Some(b"all") => Paused::All,
        Some(b"write") => Paused::Writes,
        Some(_) => return Err("ERR CLIENT PAUSE mode must be WRITE or ALL"),
    };
    match args.get(2).and_then(integer) {
        _ if args.len() > 4 => Err("ERR syntax error"),
        None => Err("ERR timeout is not an integer or out of range"),
        Some(millis) => {
            let millis = u64::try_from(millis).map_err(|_| "ERR timeout is negative")?;
            Ok((millis, paused))
        }
    }
}

/// The filter of `CLIENT KILL`. A client must match every field.
#[derive(Debug, Default)]
struct KillFilter<'a> {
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
}

impl<'a> KillFilter<'a> {
    /// `CLIENT KILL option value [option value …]`
    fn of(words: &[&'a [u8]], users: &Users) -> Result<Self, Vec<u8>> {
        let (pairs, rest) = words.as_chunks::<2>();
        if !rest.is_empty() {
            return Err(b"ERR syntax error".to_vec());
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
                b"user" if users.find(value).is_some() => wanted.user = Some(value),
                b"user" => return Err(error_about("ERR No such user '", value, "'")),
                b"skipme" if value.eq_ignore_ascii_case(b"yes") => wanted.includes_me = false,
                b"skipme" if value.eq_ignore_ascii_case(b"no") => wanted.includes_me = true,
                _ => return Err(b"ERR syntax error".to_vec()),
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
        self.id.is_none_or(|id| id == client.id())
            && is(self.remote, client.remote())
            && is(self.local, client.local())
            && self.kind.is_none_or(|kind| kind == Kind::of(client))
            && self.user.is_none_or(|name| name == client.user().name())
            && self.age.is_none_or(|least| age >= least)
    }
}

/// `CLIENT KILL`, including the older form with only an address.
pub(super) fn kill(client: &Client, view: &dyn View, out: &mut Vec<u8>) -> Change {
    let words: Vec<&[u8]> = client.args().iter().skip(2).collect();
    let wanted = match words.as_slice() {
        [address] => {
            KillFilter { remote: Some(address), includes_me: true, ..KillFilter::default() }
        }
        options => match KillFilter::of(options, view.users()) {
            Ok(wanted) => wanted,
            Err(error) => {
                encode::error(out, error);
                return Change::default();
            }
        },
    };
    // The calling client closes by itself, after its reply.
    let closes = wanted.includes_me && wanted.includes(client, view);
    let mut others = Vec::new();
    view.each_client(&mut |other| {
        if other.id() != client.id() && wanted.includes(other, view) {
            others.push(ConnId(other.id()));
        }
    });
    let count = others.len() + usize::from(closes);
    // The older form has one argument, and replies `OK` in place of a count.
    match (words.len(), count) {
        (1, 0) => encode::error(out, b"ERR No such client"),
        (1, _) => ok(out),
        _ => encode::integer(out, count as i64),
    }
    let client = ClientChange { closes, ..ClientChange::default() };
    Change { client, ..NodeAction::Close(others).into() }
}

/// `CLIENT UNBLOCK id [TIMEOUT | ERROR]`. Replies 1 if that client is blocked on a key. The client
/// still gets an element that is on its way already.
pub(super) fn unblock(client: &Client, view: &dyn View, out: &mut Vec<u8>) -> Change {
    let args = client.args();
    let is = |word: &[u8]| args.get(3).is_some_and(|it| it.eq_ignore_ascii_case(word));
    if args.len() > 4 || (args.len() == 4 && !is(b"timeout") && !is(b"error")) {
        encode::error(out, b"ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR");
        return Change::default();
    }
    let Some(id) = args.get(2).and_then(integer) else {
        encode::error(out, b"ERR value is not an integer or out of range");
        return Change::default();
    };
    let id = u64::try_from(id).ok().filter(|id| view.blocked_clients().contains(id));
    encode::integer(out, i64::from(id.is_some()));
    id.map_or_default(|id| NodeAction::Unblock { id, is_error: is(b"error") }.into())
}
