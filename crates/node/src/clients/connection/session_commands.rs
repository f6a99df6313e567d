//! The commands about the connection itself: `PING`, `HELLO`, `SELECT`, `RESET`, `CLIENT …`.

use std::collections::BTreeSet;
use std::fmt::Write;

use flotilla_access::DEFAULT;
use flotilla_kv::keyspace::DATABASES;
use flotilla_resp::{encode, encode_command};

use super::identity::Identity;
use super::local::{Change, error_about, integer, ok, syntax_error, text};
use super::{Client, Protocol, Session, View, needs_level};
use crate::limits::CLIENT_NAME_BYTES_MAX;
use crate::{Now, PortKind};

/// The version of Redis whose replies the node imitates.
pub(super) const REDIS_VERSION: &str = flotilla_lua::REDIS_VERSION;

const NO_PASSWORD: &[u8] = b"ERR AUTH <password> called without any password configured for \
    the default user. Are you sure your configuration is correct?";
const WRONG_PASSWORD: &[u8] = b"WRONGPASS invalid username-password pair or user is disabled.";
const UNKNOWN_PASSWORD: &[u8] = b"LOADING this node can't check the password now: it has not \
    received the cluster's newest users; try again, or use another node";
const HELLO_NEEDS_PASSWORD: &[u8] = b"NOAUTH HELLO must be called with the client already \
    authenticated, otherwise the HELLO AUTH <user> <pass> option can be used to authenticate the \
    client and select the RESP protocol version at the same time";
const BAD_NAME: &[u8] = b"ERR Client names cannot contain spaces, newlines or special characters.";

const INDEX_OUT_OF_RANGE: &[u8] =
    b"ERR value is out of range, value must between -2147483648 and 2147483647";

const LONG_NAME: &[u8] = b"ERR Client names have at most 256 bytes";

/// `PING [message]`.
pub(super) fn ping(client: &Client, out: &mut Vec<u8>) {
    match (client.args().get(1), client.args().len()) {
        (message, 1 | 2) if client.is_resp2_subscriber() => {
            encode::array_header(out, 2);
            encode::bulk(out, b"pong");
            encode::bulk(out, message.unwrap_or_default());
        }
        (None, _) => encode::simple(out, b"PONG"),
        (Some(message), 2) => encode::bulk(out, message),
        _ => encode::error(out, b"ERR wrong number of arguments for 'ping' command"),
    }
}

/// `AUTH [username] password`.
pub(super) fn auth(client: &Client, view: &dyn View, out: &mut Vec<u8>) -> Change {
    let args: Vec<&[u8]> = client.args().iter().skip(1).collect();
    let (name, password) = match args[..] {
        [_] if view.users().default_user().needs_no_password() => {
            encode::error(
                out,
                if view.are_users_current() { NO_PASSWORD } else { UNKNOWN_PASSWORD },
            );
            return Change::default();
        }
        [password] => (DEFAULT, password),
        [name, password] => (name, password),
        _ => {
            syntax_error(out);
            return Change::default();
        }
    };
    let Some(user) = view.users().authenticate(name, password) else {
        return wrong_password(client, name, view, out);
    };
    ok(out);
    let identity = Identity::logged_in(user, password, view.are_users_current());
    Some(Session { identity, ..client.session.clone() }).into()
}

/// Rejects a failed authentication, and reports it to the ACL log.
fn wrong_password(client: &Client, name: &[u8], view: &dyn View, out: &mut Vec<u8>) -> Change {
    encode::error(out, if view.are_users_current() { WRONG_PASSWORD } else { UNKNOWN_PASSWORD });
    let command = client.args().name().unwrap_or_default().to_vec();
    Change { wrong_password: Some((name.to_vec(), command)), ..Change::default() }
}

/// `READONLY` and `READWRITE`: whether a replica accepts reads, which it forwards to the leader.
pub(super) fn set_read_only(client: &Client, read_only: bool, out: &mut Vec<u8>) -> Session {
    ok(out);
    Session { read_only, ..client.session.clone() }
}

/// `SELECT index`
pub(super) fn select(client: &Client, view: &dyn View, out: &mut Vec<u8>) -> Option<Session> {
    let database = match (client.args().get(1).and_then(integer), client.port_kind()) {
        (None, _) => {
            encode::error(out, b"ERR value is not an integer or out of range");
            return None;
        }
        (Some(index), _) if i32::try_from(index).is_err() => {
            encode::error(out, INDEX_OUT_OF_RANGE);
            return None;
        }
        (Some(0), _) => 0,
        (_, PortKind::Cluster) => {
            encode::error(out, b"ERR SELECT is not allowed in cluster mode");
            return None;
        }
        (Some(index), PortKind::Plain) => match u8::try_from(index) {
            Ok(index) if index < DATABASES && view.level() > 0 => index,
            Ok(index) if index < DATABASES && view.status().cluster.is_empty() => {
                encode::error(out, b"LOADING the cluster is not founded yet");
                return None;
            }
            Ok(index) if index < DATABASES => {
                encode::error(out, needs_level("SELECT of another database", 1, view.level()));
                return None;
            }
            _ => {
                encode::error(out, b"ERR DB index is out of range");
                return None;
            }
        },
    };
    ok(out);
    Some(Session { database, ..client.session.clone() })
}

/// `RESET`: restores a new connection's session, but keeps the library name and version.
pub(super) fn reset(client: &Client, view: &dyn View, out: &mut Vec<u8>) -> Session {
    encode::simple(out, b"RESET");
    let mut session = Session {
        library_name: client.session.library_name.clone(),
        library_version: client.session.library_version.clone(),
        ..Session::new(view.users())
    };
    if !view.are_users_current() {
        session.identity.distrust_default_login();
    }
    session
}

/// `HELLO [version [AUTH user password] [SETNAME name]]`: applies all options or, on error, none.
pub(super) fn hello(client: &Client, view: &dyn View, out: &mut Vec<u8>) -> Change {
    match hello_options(client, view) {
        Ok(session) => {
            hello_map(client, session.protocol, out);
            Some(session).into()
        }
        Err(HelloError::WrongPassword(name)) => wrong_password(client, &name, view, out),
        Err(HelloError::Error(error)) => {
            encode::error(out, &error);
            Change::default()
        }
    }
}

/// The reason why a `HELLO` fails.
enum HelloError {
    /// The password for this user is wrong.
    WrongPassword(Vec<u8>),
    /// Any other error.
    Error(Vec<u8>),
}

impl From<Vec<u8>> for HelloError {
    fn from(text: Vec<u8>) -> Self {
        Self::Error(text)
    }
}

fn hello_options(client: &Client, view: &dyn View) -> Result<Session, HelloError> {
    let mut session = client.session.clone();
    let mut args = client.args().iter().skip(1);
    session.protocol = match args.next().map(integer) {
        None => session.protocol,
        Some(Some(2)) => Protocol::Resp2,
        Some(Some(3)) => Protocol::Resp3,
        Some(Some(_)) => return Err(b"NOPROTO unsupported protocol version".to_vec().into()),
        Some(None) => {
            let text = b"ERR Protocol version is not an integer or out of range";
            return Err(text.to_vec().into());
        }
    };
    while let Some(option) = args.next() {
        if option.eq_ignore_ascii_case(b"auth") && args.len() >= 2 {
            let name = args.next().expect("the argument count was checked");
            let password = args.next().expect("the argument count was checked");
            let user = view.users().authenticate(name, password);
            let user = user.ok_or_else(|| HelloError::WrongPassword(name.to_vec()))?;
            session.identity = Identity::logged_in(user, password, view.are_users_current());
        } else if option.eq_ignore_ascii_case(b"setname") && args.len() >= 1 {
            let value = args.next().expect("the argument count was checked");
            check_name(value)?;
            session.name = value.to_vec();
        } else {
            return Err(error_about("ERR Syntax error in HELLO option '", option, "'").into());
        }
    }
    if !session.identity.is_authenticated() {
        return Err(HELLO_NEEDS_PASSWORD.to_vec().into());
    }
    Ok(session)
}

fn hello_map(client: &Client, protocol: Protocol, out: &mut Vec<u8>) {
    encode::map_header(out, 7);
    let mode = if client.port_kind() == PortKind::Cluster { "cluster" } else { "standalone" };
    for (name, value) in [("server", "redis"), ("version", REDIS_VERSION)] {
        encode::bulk(out, name);
        encode::bulk(out, value);
    }
    encode::bulk(out, b"proto");
    encode::integer(out, protocol.number());
    encode::bulk(out, b"id");
    encode::integer(out, client.id() as i64);
    for (name, value) in [("mode", mode), ("role", "master")] {
        encode::bulk(out, name);
        encode::bulk(out, value);
    }
    encode::bulk(out, b"modules");
    encode::array_header(out, 0);
}

/// `CLIENT` and its subcommands, except `HELP`.
pub(super) fn client_command(
    client: &Client,
    verb: &str,
    view: &dyn View,
    out: &mut Vec<u8>,
) -> Option<Session> {
    match verb {
        "id" => encode::integer(out, client.id() as i64),
        "info" => text(out, &(line(client, Activity::Asking, view.now()) + "\n")),
        "list" => list(client, view, out),
        "getname" if client.session.name.is_empty() => encode::null(out),
        "getname" => encode::bulk(out, &client.session.name),
        "setname" => return set_name(client, out),
        "setinfo" => return set_info(client, out),
        "no-evict" => {
            let no_evict = switch(client, out)?;
            return Some(Session { no_evict, ..client.session.clone() });
        }
        "no-touch" => {
            let no_touch = switch(client, out)?;
            return Some(Session { no_touch, ..client.session.clone() });
        }
        _ => unreachable!("CLIENT {verb} has no handler"),
    }
    None
}

/// `CLIENT UNBLOCK`: returns the id of the client to unblock, and whether that client gets an
/// error.
pub(super) fn unblock(client: &Client, view: &dyn View, out: &mut Vec<u8>) -> Option<(u64, bool)> {
    let args = client.args();
    let is = |word: &[u8]| args.get(3).is_some_and(|it| it.eq_ignore_ascii_case(word));
    if args.len() > 4 || (args.len() == 4 && !is(b"timeout") && !is(b"error")) {
        encode::error(out, b"ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR");
        return None;
    }
    let Some(id) = args.get(2).and_then(integer) else {
        encode::error(out, b"ERR value is not an integer or out of range");
        return None;
    };
    let id = u64::try_from(id).ok().filter(|id| view.blocked_clients().contains(id));
    encode::integer(out, i64::from(id.is_some()));
    Some((id?, is(b"error")))
}

/// `CLIENT REPLY ON | OFF | SKIP`
pub(super) fn set_replies(client: &Client, out: &mut Vec<u8>) -> Change {
    let is_silent = match client.args().get(2).unwrap_or_default().to_ascii_lowercase().as_slice() {
        b"on" => false,
        b"off" => true,
        b"skip" => {
            ok(out);
            return Change { skips_reply: true, ..Change::default() };
        }
        _ => {
            syntax_error(out);
            return Change::default();
        }
    };
    ok(out);
    let session = Some(Session { is_silent, ..client.session.clone() });
    Change { session, ends_skipping: true, ..Change::default() }
}

/// Reads `ON` or `OFF` and answers; `None` after an error.
fn switch(client: &Client, out: &mut Vec<u8>) -> Option<bool> {
    let value = client.args().get(2).unwrap_or_default();
    let on = value.eq_ignore_ascii_case(b"on");
    if on || value.eq_ignore_ascii_case(b"off") {
        ok(out);
        return Some(on);
    }
    syntax_error(out);
    None
}

fn set_name(client: &Client, out: &mut Vec<u8>) -> Option<Session> {
    let name = client.args().get(2).unwrap_or_default();
    if let Err(error) = check_name(name) {
        encode::error(out, error);
        return None;
    }
    ok(out);
    Some(Session { name: name.to_vec(), ..client.session.clone() })
}

/// `CLIENT SETINFO LIB-NAME name | LIB-VER version`.
fn set_info(client: &Client, out: &mut Vec<u8>) -> Option<Session> {
    let mut session = client.session.clone();
    let option = client.args().get(2).unwrap_or_default().to_ascii_lowercase();
    let value = client.args().get(3).unwrap_or_default();
    let field = match option.as_slice() {
        b"lib-name" => &mut session.library_name,
        b"lib-ver" => &mut session.library_version,
        _ => {
            let option = client.args().get(2).unwrap_or_default();
            encode::error(out, error_about("ERR Unrecognized option '", option, "'"));
            return None;
        }
    };
    if !is_printable(value) {
        let flaw = " cannot contain spaces, newlines or special characters.";
        encode::error(out, error_about("ERR ", &option, flaw));
        return None;
    }
    if value.len() > CLIENT_NAME_BYTES_MAX {
        encode::error(out, LONG_NAME);
        return None;
    }
    *field = value.to_vec();
    ok(out);
    Some(session)
}

/// `CLIENT LIST [TYPE type | ID id [id …]]`: one line per client, by id.
fn list(client: &Client, view: &dyn View, out: &mut Vec<u8>) {
    let mut lines = Vec::new();
    match selection(client) {
        Err(error) => return encode::error(out, error),
        Ok(selection) => {
            let (now, mut blocked) = (view.now(), view.blocked_clients());
            blocked.sort_unstable();
            let mut visit = |other: &Client| {
                if selection.includes(other) {
                    let activity = match other.id() {
                        id if id == client.id() => Activity::Asking,
                        id if blocked.binary_search(&id).is_ok() => Activity::Blocked,
                        _ => Activity::Other,
                    };
                    lines.push((other.id(), line(other, activity, now)));
                }
            };
            visit(client);
            view.each_client(&mut |other| {
                if other.id() != client.id() {
                    visit(other);
                }
            });
        }
    }
    lines.sort_unstable();
    let mut all = String::new();
    for (_, line) in lines {
        all.push_str(&line);
        all.push('\n');
    }
    text(out, &all);
}

/// A client's type, in Redis's terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Normal,
    /// A pub/sub subscriber.
    Subscriber,
    /// A master or replica. No client of Flotilla has this type.
    Server,
}

/// Parses the name of a client type.
pub(super) fn kind_named(name: &[u8]) -> Result<Kind, Vec<u8>> {
    match name.to_ascii_lowercase().as_slice() {
        b"normal" => Ok(Kind::Normal),
        b"pubsub" => Ok(Kind::Subscriber),
        b"master" | b"replica" | b"slave" => Ok(Kind::Server),
        _ => Err(error_about("ERR Unknown client type '", name, "'")),
    }
}

/// The filter of `CLIENT LIST`.
enum Selection {
    All,
    Kind(Kind),
    Ids(BTreeSet<i64>),
}

impl Selection {
    fn includes(&self, client: &Client) -> bool {
        match self {
            Self::All => true,
            Self::Kind(kind) => client.kind() == *kind,
            Self::Ids(ids) => ids.contains(&(client.id() as i64)),
        }
    }
}

fn selection(client: &Client) -> Result<Selection, Vec<u8>> {
    let args: Vec<&[u8]> = client.args().iter().skip(2).collect();
    match args.as_slice() {
        [] => Ok(Selection::All),
        [option, kind] if option.eq_ignore_ascii_case(b"type") => {
            kind_named(kind).map(Selection::Kind)
        }
        [option, ids @ ..] if option.eq_ignore_ascii_case(b"id") && !ids.is_empty() => {
            let ids: Option<BTreeSet<i64>> = ids.iter().map(|id| integer(id)).collect();
            ids.map(Selection::Ids).ok_or_else(|| b"ERR Invalid client ID".to_vec())
        }
        _ => Err(b"ERR syntax error".to_vec()),
    }
}

/// A client's part in a listing of clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Activity {
    /// The client has asked for the listing.
    Asking,
    Blocked,
    Other,
}

/// A client's line, without the newline. The fields of Redis 7.0 come first, in their order. The
/// node knows no file descriptors.
pub(super) fn line(client: &Client, activity: Activity, now: Now) -> String {
    let session = &client.session;
    let shown = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let seconds = |micros: u64| micros / 1_000_000;
    let mut flags = String::new();
    for (flag, set) in [
        ('O', client.is_monitor),
        ('P', client.is_subscribed),
        ('x', client.transaction.is_open()),
        ('b', activity == Activity::Blocked),
        ('r', session.read_only),
        ('e', session.no_evict),
        ('T', session.no_touch),
    ] {
        if set {
            flags.push(flag);
        }
    }
    if flags.is_empty() {
        flags.push('N');
    }
    let [channels, patterns, shard_channels] = client.subscription_counts;
    // As in Redis, the request that is being answered still counts as buffered.
    let mut request = Vec::new();
    if activity == Activity::Asking {
        encode_command(&client.args().iter().collect::<Vec<_>>(), &mut request);
    }
    let (running_bytes, reply_room) = (request.len(), client.replies.capacity());
    let mut line = String::new();
    write!(
        line,
        "id={} addr={} laddr={} fd=-1 name={} age={} idle={} flags={flags} db={} sub={} psub={} \
         ssub={} multi={} qbuf={} qbuf-free={} argv-mem={} multi-mem={} rbs={reply_room} \
         rbp={reply_room} obl={} oll={} omem={} tot-mem={} events=r cmd={} user={} redir=-1 \
         resp={} lib-name={} lib-ver={} watch={}",
        client.id(),
        client.connected.remote,
        client.connected.local,
        shown(&session.name),
        seconds(now.time.since(client.since)),
        seconds(now.time.since(client.last_input_at)),
        session.database,
        channels,
        patterns,
        shard_channels,
        client.queued().map_or(-1, |queued| queued.len() as i64),
        client.unread() + running_bytes,
        client.buffer.capacity() - client.buffer.len(),
        client.args().bytes().len(),
        client.transaction.bytes(),
        client.reply_bytes(),
        client.pending(),
        client.reply_bytes() + client.unsent,
        client.memory(),
        client.last.map_or("NULL", |spec| spec.name),
        shown(session.identity.user().name()),
        session.protocol.number(),
        shown(&session.library_name),
        shown(&session.library_version),
        client.watch.keys(),
    )
    .expect("writing to a String cannot fail");
    line
}

fn check_name(name: &[u8]) -> Result<(), Vec<u8>> {
    if !is_printable(name) {
        return Err(BAD_NAME.to_vec());
    }
    if name.len() > CLIENT_NAME_BYTES_MAX {
        return Err(LONG_NAME.to_vec());
    }
    Ok(())
}

/// Whether a name fits into the fields of `CLIENT LIST`: printable ASCII without spaces.
fn is_printable(name: &[u8]) -> bool {
    name.iter().all(|byte| (b'!'..=b'~').contains(byte))
}
