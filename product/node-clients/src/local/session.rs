//! The commands about the connection itself: `PING`, `AUTH`, `HELLO`, `SELECT`, `RESET`,
//! `CLIENT …`. The replies and errors are those of Redis 7.
//!
//! A command does not change its client. The command returns a changed copy of the client's
//! [`Session`], or `None` after an error, and `connection/session.rs` applies that copy.
//!
//! A login is checked against this node's copy of the users. That copy may be stale while the node
//! lacks its metadata lease. A password that fits is then accepted, and checked again later
//! (`connection/identity.rs`). A password that does not fit gets `LOADING`, since it may have
//! become right.

use flotilla_access::DEFAULT;
use flotilla_kv::keyspace::DATABASES;
use flotilla_node_base::event::PortKind;
use flotilla_node_base::limits::CLIENT_NAME_BYTES_MAX;
use flotilla_resp::encode;

use super::{Change, NodeAction, View, done, error_about, integer, ok, syntax_error};
use crate::connection::{Client, ClientChange, Identity, Protocol, Session};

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
        // A RESP2 subscriber expects every reply in the form of a message.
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
    Some(Session { identity, ..client.session().clone() }).into()
}

/// Rejects a failed authentication, and reports it to the ACL log.
fn wrong_password(client: &Client, name: &[u8], view: &dyn View, out: &mut Vec<u8>) -> Change {
    encode::error(out, if view.are_users_current() { WRONG_PASSWORD } else { UNKNOWN_PASSWORD });
    let command = client.args().name().unwrap_or_default().to_vec();
    let wrong_password = Some((name.to_vec(), command));
    ClientChange { wrong_password, ..ClientChange::default() }.into()
}

/// `READONLY` and `READWRITE`: whether the cluster port serves the client's reads at any node with
/// a replica, in place of a redirection. Such reads are no less consistent.
pub(super) fn set_read_only(client: &Client, read_only: bool, out: &mut Vec<u8>) -> Change {
    done(Some(Session { read_only, ..client.session().clone() }), out)
}

/// `FLOTILLA IMPORTER token`: names the import that this connection belongs to. While the cluster
/// has reserved its writes for a token, only such a connection may write.
pub(super) fn set_importer(client: &Client, out: &mut Vec<u8>) -> Change {
    let token = client.args().get(2).and_then(|it| str::from_utf8(it).ok()?.parse().ok());
    let Some(importer) = token else {
        super::syntax_error(out);
        return Change::default();
    };
    done(Some(Session { importer, ..client.session().clone() }), out)
}

/// `SELECT index`. The cluster port has only database 0, as Redis Cluster does.
pub(super) fn select(client: &Client, out: &mut Vec<u8>) -> Option<Session> {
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
        (Some(index), _) => match u8::try_from(index) {
            Ok(index) if index < DATABASES => index,
            _ => {
                encode::error(out, b"ERR DB index is out of range");
                return None;
            }
        },
    };
    ok(out);
    Some(Session { database, ..client.session().clone() })
}

/// `RESET`: restores a new connection's session, but keeps the library name and version.
pub(super) fn reset(client: &Client, view: &dyn View, out: &mut Vec<u8>) -> Change {
    encode::simple(out, b"RESET");
    let mut session = Session {
        library_name: client.session().library_name.clone(),
        library_version: client.session().library_version.clone(),
        ..Session::new(view.users())
    };
    if !view.are_users_current() {
        session.identity.distrust_default_login();
    }
    let mut change = Change::end_of_transaction();
    change.client.session = Some(session);
    change.client.ends_skipping = true;
    Change { action: Some(NodeAction::StopListening), ..change }
}

/// `HELLO [version [AUTH user password] [SETNAME name]]`: applies all options or, on error, none.
pub(super) fn hello(client: &Client, view: &dyn View, out: &mut Vec<u8>) -> Change {
    match hello_options(client, view) {
        Ok(session) => {
            hello_map(client, session.protocol, view, out);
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

/// The session that a `HELLO` asks for. The password is checked last, after all options are known
/// to be valid.
fn hello_options(client: &Client, view: &dyn View) -> Result<Session, HelloError> {
    let mut session = client.session().clone();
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
    let mut login = None;
    while let Some(option) = args.next() {
        if option.eq_ignore_ascii_case(b"auth") && args.len() >= 2 {
            login = args.next().zip(args.next());
        } else if option.eq_ignore_ascii_case(b"setname")
            && let Some(value) = args.next()
        {
            check_name(value)?;
            session.name = value.to_vec();
        } else {
            return Err(error_about("ERR Syntax error in HELLO option '", option, "'").into());
        }
    }
    if let Some((name, password)) = login {
        let user = view.users().authenticate(name, password);
        let user = user.ok_or_else(|| HelloError::WrongPassword(name.to_vec()))?;
        session.identity = Identity::logged_in(user, password, view.are_users_current());
    }
    if !session.identity.is_authenticated() {
        return Err(HELLO_NEEDS_PASSWORD.to_vec().into());
    }
    Ok(session)
}

/// Writes the reply to `HELLO`. `protocol` is the new one.
fn hello_map(client: &Client, protocol: Protocol, view: &dyn View, out: &mut Vec<u8>) {
    let zone = &view.options().site.zone;
    encode::map_header(out, 7 + usize::from(!zone.is_empty()));
    let mode = client.port_kind().redis_mode();
    for (name, value) in [("server", "redis"), ("version", REDIS_VERSION)] {
        encode::bulk(out, name);
        encode::bulk(out, value);
    }
    encode::bulk(out, b"proto");
    encode::integer(out, protocol.number());
    encode::bulk(out, b"id");
    encode::integer(out, client.public_id() as i64);
    for (name, value) in [("mode", mode), ("role", "master")] {
        encode::bulk(out, name);
        encode::bulk(out, value);
    }
    encode::bulk(out, b"modules");
    super::modules::list(out);
    if !zone.is_empty() {
        encode::bulk(out, b"availability_zone");
        encode::bulk(out, zone);
    }
}

/// `CLIENT REPLY ON | OFF | SKIP`
pub(super) fn set_replies(client: &Client, out: &mut Vec<u8>) -> Change {
    let is_silent = match client.args().get(2).unwrap_or_default().to_ascii_lowercase().as_slice() {
        b"on" => false,
        b"off" => true,
        b"skip" => {
            return done(ClientChange { skips_reply: true, ..ClientChange::default() }, out);
        }
        _ => {
            syntax_error(out);
            return Change::default();
        }
    };
    ok(out);
    let session = Some(Session { is_silent, ..client.session().clone() });
    ClientChange { session, ends_skipping: true, ..ClientChange::default() }.into()
}

/// Sets a flag of the session to the argument, `ON` or `OFF`.
pub(super) fn switch(
    client: &Client,
    flag: fn(&mut Session) -> &mut bool,
    out: &mut Vec<u8>,
) -> Option<Session> {
    let value = client.args().get(2).unwrap_or_default();
    let is_on = value.eq_ignore_ascii_case(b"on");
    if !is_on && !value.eq_ignore_ascii_case(b"off") {
        syntax_error(out);
        return None;
    }
    ok(out);
    let mut session = client.session().clone();
    *flag(&mut session) = is_on;
    Some(session)
}

/// `CLIENT SETNAME name`.
pub(super) fn set_name(client: &Client, out: &mut Vec<u8>) -> Option<Session> {
    let name = client.args().get(2).unwrap_or_default();
    if let Err(error) = check_name(name) {
        encode::error(out, error);
        return None;
    }
    ok(out);
    Some(Session { name: name.to_vec(), ..client.session().clone() })
}

/// `CLIENT SETINFO LIB-NAME name | LIB-VER version`.
pub(super) fn set_info(client: &Client, out: &mut Vec<u8>) -> Option<Session> {
    let mut session = client.session().clone();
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

/// Checks a client's name. An `Err` is the text of the client's error.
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
