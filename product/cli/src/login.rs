//! Passwords, and the credentials that subcommands use to log in to nodes.
//!
//! A password belongs in a file or in the environment, because every user of a machine can read the
//! command lines of all processes. Only clients accept a password as a flag, as `redis-cli` does,
//! and they print a warning.
//!
//! A [`Login`] opens each connection of a tool in three steps: a socket, which another node may
//! relay (`routes.rs`), the TLS handshake with the target node itself, and `AUTH`. A denial is a
//! [`Refused`], which no retry mends. If a node rejects a password from a file, the login reads the
//! file again, so a long-running tool outlasts a change of the password.

use std::fmt;
use std::io::Write as _;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use clap::Args;
use flotilla_resp::Value;
use flotilla_server::{PasswordHash, TlsClient, Trust};

use crate::client::{Client, Stream, connect};
use crate::routes::{Route, Routes};

/// The environment variable that holds the password if no file is given.
const VARIABLE: &str = "FLOTILLA_PASSWORD";

/// The password variable of `redis-cli`.
const VARIABLE_OF_REDIS: &str = "REDISCLI_AUTH";

/// The user to log in as if none is given.
const DEFAULT_USER: &str = "default";

/// A password. Debug output redacts it, and no message includes it.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(String);

impl Password {
    /// Describes invisible characters at the start or end of the password, if there are any.
    fn invisible_part(&self) -> Option<&'static str> {
        match &self.0 {
            text if text.starts_with('\u{feff}') => Some("begins with a byte order mark"),
            text if text.starts_with(char::is_whitespace) => Some("begins with white space"),
            text if text.ends_with(char::is_whitespace) => Some("ends with white space"),
            _ => None,
        }
    }
}

impl From<&str> for Password {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(redacted)")
    }
}

/// The initial password of a cluster
#[derive(Clone, Debug, Default, Args)]
pub struct FirstPassword {
    /// File whose first line is the password of the user 'default', valid until that user is
    /// changed. Use the same password on all nodes [default: the environment variable
    /// FLOTILLA_PASSWORD]
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
}

impl FirstPassword {
    /// The password hash that nodes store; `None` if the cluster has no password.
    pub fn hash(&self) -> anyhow::Result<Option<PasswordHash>> {
        let password = read(self.password_file.as_deref())?;
        if let Some(part) = password.as_ref().and_then(Password::invisible_part) {
            let file = self.password_file.as_ref().map(|file| file.display().to_string());
            flotilla_server::warn(format_args!(
                "the password in {} {part}, which clients must send too: remove it unless it is \
                 intended",
                file.as_deref().unwrap_or(VARIABLE)
            ));
        }
        Ok(password.map(|Password(text)| PasswordHash::of(text.as_bytes())))
    }

    /// The flag that passes this password to other subcommands; empty if the password comes from
    /// the environment.
    pub fn flag(&self) -> String {
        let file = self.password_file.as_ref();
        file.map_or_else(String::new, |file| format!(" --password-file {}", file.display()))
    }

    /// The credentials for logging in to the nodes.
    pub fn login(&self) -> anyhow::Result<Login> {
        Ok(Login { password: read(self.password_file.as_deref())?, ..Login::default() })
    }
}

/// The user name and password of a client
#[derive(Clone, Debug, Default, Args)]
pub struct LoginFlags {
    /// User to log in as [default: default]
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// File whose first line is the user's password [default: the environment variable
    /// FLOTILLA_PASSWORD]
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// The user's password. Other users of this machine can see it in the process list
    #[arg(short = 'a', long, value_name = "PASSWORD", allow_hyphen_values = true)]
    #[arg(conflicts_with = "password_file")]
    pass: Option<Password>,
    /// Don't warn about a password on the command line
    #[arg(long, hide = true)]
    no_auth_warning: bool,
}

impl LoginFlags {
    /// Reads the password from the flag, the file or the environment.
    pub fn read(&self) -> anyhow::Result<Login> {
        if self.pass.is_some() && !self.no_auth_warning {
            let _ = writeln!(
                std::io::stderr(),
                "warning: other users of this machine can see a password in a command line; \
                 --password-file and {VARIABLE} hide it"
            );
        }
        let password = match &self.pass {
            Some(password) => Some(password.clone()),
            None => read(self.password_file.as_deref())?,
        };
        let password_file = self.password_file.clone();
        Ok(Login { user: self.user.clone(), password, password_file, ..Login::default() })
    }
}

/// The login and TLS flags of a client
#[derive(Clone, Debug, Default, Args)]
pub struct NodeLogin {
    #[command(flatten)]
    login: LoginFlags,
    /// Connect with TLS, and verify the nodes with the CA certificates in this PEM file
    #[arg(long, alias = "cacert", value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    /// PEM file with the client certificate, for nodes that require one
    #[arg(long, alias = "cert", value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// PEM file with the private key of --tls-cert
    #[arg(long, alias = "key", value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Host name that a node's certificate may have instead of the one in --at, as behind a
    /// forwarded port
    #[arg(long, value_name = "HOST")]
    tls_name: Option<String>,
    /// Require TLS, as in `redis-cli`; --tls-ca alone has the same effect
    #[arg(long, hide = true)]
    tls: bool,
}

impl NodeLogin {
    /// Reads the password and the TLS files.
    pub fn read(&self) -> anyhow::Result<Login> {
        ensure!(
            self.tls_ca.is_some()
                || !(self.tls || self.tls_cert.is_some() || self.tls_name.is_some()),
            "TLS needs --tls-ca FILE, the CA certificate that signed the nodes' certificates"
        );
        let own = self.tls_cert.as_ref().zip(self.tls_key.as_ref());
        let trust = Trust { name: self.tls_name.as_deref(), is_private: false };
        let tls =
            self.tls_ca.as_ref().map(|file| TlsClient::read_with(file, own, trust)).transpose()?;
        let mut login = self.login.read()?;
        login.tls = tls;
        Ok(login)
    }
}

/// A node denied access, with a message that names the remedy. Retrying will not help.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Refused(pub String);

impl Refused {
    /// Converts an error reply that demands TLS or a login into a refusal that names the remedy.
    pub fn in_reply(address: &str, error: &str) -> Option<Self> {
        Some(Self(match error {
            "ERR this port takes TLS connections only" => format!(
                "{address} accepts TLS connections only: pass its CA certificate with --tls-ca \
                 FILE"
            ),
            _ if error.starts_with("NOAUTH") => {
                format!("{address} requires a password: use --password-file or set {VARIABLE}")
            }
            _ => return None,
        }))
    }
}

/// Returns the first answer of several nodes, without asking further ones. If all attempts fail, a
/// [`Refused`] login is the error, since only that one needs the operator; otherwise the first is.
pub fn first_answer<T>(attempts: impl Iterator<Item = anyhow::Result<T>>) -> anyhow::Result<T> {
    let mut errors = Vec::new();
    for attempt in attempts {
        match attempt {
            Ok(answer) => return Ok(answer),
            Err(error) => errors.push(error),
        }
    }
    let cause = errors.iter().position(anyhow::Error::is::<Refused>).unwrap_or(0);
    Err(errors.into_iter().nth(cause).context("no address was given")?)
}

/// Fails with advice if an error reply says that a node takes no more clients. Unlike a [`Refused`]
/// login, a later attempt may succeed.
pub fn check_client_limit(address: &str, error: &str) -> anyhow::Result<()> {
    ensure!(
        error != "ERR max number of clients reached",
        "{address} has reached its limit of clients: ask another node, close idle clients, or \
         raise the node's `ulimit -n` and any `maxclients` ({error})"
    );
    Ok(())
}

/// This user may not ask for a relay.
#[derive(Debug, thiserror::Error)]
#[error("to reach the other nodes through this one, the user '{0}' needs +flotilla|relay")]
pub struct NoRelay(String);

/// A client's credentials and TLS settings, all optional.
#[derive(Clone, Debug, Default)]
pub struct Login {
    user: Option<String>,
    password: Option<Password>,
    /// The file of the password, which is read again when a node rejects the password.
    password_file: Option<PathBuf>,
    /// The password from that file that a node has accepted instead. Clones share it.
    new_password: Arc<Mutex<Option<Password>>>,
    /// If set, connections use TLS.
    pub tls: Option<TlsClient>,
    /// The addresses that may be reached through another node.
    pub routes: Routes,
}

impl Login {
    /// The credentials for another server than the cluster's nodes. An empty text means none; the
    /// password may also come from a file, or else from the variable of `redis-cli`.
    pub fn of_server(user: &str, password: &str, file: Option<&Path>) -> anyhow::Result<Self> {
        let password = match file {
            Some(_) => read(file)?,
            None => (!password.is_empty()).then(|| password.into()),
        };
        let user = (!user.is_empty()).then(|| user.to_owned());
        Ok(Self { user, password, ..Self::default() }.or_of_redis())
    }

    /// Falls back to the password variable of `redis-cli`, for use with any Redis server.
    pub fn or_of_redis(self) -> Self {
        let password = self.password.or_else(|| of_environment(VARIABLE_OF_REDIS));
        Self { password, ..self }
    }

    /// Connects and logs in to the first reachable node of `host:port,host:port,…`. Connecting and
    /// each reply may take `timeout`.
    pub fn connect(&self, addresses: &str, timeout: Duration) -> anyhow::Result<Client> {
        let connect = |address: &str| {
            let mut client = Client::over(self.reach(address, timeout)?);
            self.log_in(&mut client, address)?;
            Ok(client)
        };
        first_answer(addresses.split(',').map(str::trim).map(connect))
    }

    /// Connects to any port of a node, without logging in.
    pub fn reach(&self, address: &str, timeout: Duration) -> anyhow::Result<Stream> {
        let direct = || connect(address, timeout);
        // If both ways fail, the error is that of the first.
        let socket = match self.routes.to(address) {
            None => direct(),
            Some((route, entries)) => {
                let relayed = || self.relay(&entries, address, timeout);
                match route {
                    Route::Direct => direct().or_else(|error| relayed().or(Err(error))),
                    Route::Relayed => relayed().or_else(|error| direct().or(Err(error))),
                }
            }
        };
        self.start_tls(socket?, address)
    }

    /// Returns a socket that the first reachable node of `entries` has connected to `address`.
    fn relay(&self, entries: &str, address: &str, timeout: Duration) -> anyhow::Result<TcpStream> {
        let through = |entry: &str| {
            let mut client = Client::over(self.start_tls(connect(entry, timeout)?, entry)?);
            self.log_in(&mut client, entry)?;
            match client.command(&[b"FLOTILLA", b"RELAY", address.as_bytes()])?.as_error() {
                Some(text) if text.starts_with("NOPERM") => bail!(NoRelay(self.user().to_owned())),
                Some(text) => bail!("{entry} does not relay to {address}: {text}"),
                // From here on, the node only passes bytes, and the TLS session with it is over.
                None => Ok(client.into_stream().into_socket()),
            }
        };
        first_answer(entries.split(',').map(str::trim).map(through))
    }

    /// Runs the TLS handshake with the node at `address`, if connections use TLS.
    fn start_tls(&self, socket: TcpStream, address: &str) -> anyhow::Result<Stream> {
        let Some(tls) = &self.tls else { return Ok(Stream::Plain(socket)) };
        let stream = tls.handshake(socket, address);
        let stream = stream.with_context(|| format!("TLS handshake with {address} failed"))?;
        Ok(Stream::Tls(Box::new(stream)))
    }

    /// The name of the user.
    pub fn user(&self) -> &str {
        self.user.as_deref().unwrap_or(DEFAULT_USER)
    }

    /// Whether there is a password.
    pub fn has_password(&self) -> bool {
        self.password.is_some()
    }

    /// The user name and password, if either is set.
    fn credentials(&self) -> Option<(&str, String)> {
        if self.user.is_none() && self.password.is_none() {
            return None;
        }
        let password = self.new_password().clone().or_else(|| self.password.clone());
        Some((self.user(), password.map_or_default(|Password(text)| text)))
    }

    fn new_password(&self) -> MutexGuard<'_, Option<Password>> {
        self.new_password.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The present password of the file; `None` if that is the `rejected` one, or can't be read.
    fn changed_password(&self, rejected: &str) -> Option<Password> {
        // A pipe can be read only once.
        let file = self.password_file.as_deref().filter(|file| file.is_file())?;
        read(Some(file)).ok()?.filter(|Password(text)| text != rejected)
    }

    /// Logs in on a new connection, if there are credentials.
    fn log_in(&self, client: &mut Client, node: &str) -> anyhow::Result<()> {
        let Some((user, password)) = self.credentials() else { return Ok(()) };
        let mut reply = client.command(&[b"AUTH", user.as_bytes(), password.as_bytes()])?;
        // The known password comes first, since the file may change before the cluster does.
        if reply.as_error().is_some_and(|error| error.starts_with("WRONGPASS"))
            && let Some(changed) = self.changed_password(&password)
        {
            reply = client.command(&[b"AUTH", user.as_bytes(), changed.0.as_bytes()])?;
            if reply.as_error().is_none() {
                *self.new_password() = Some(changed);
            }
        }
        let Some(error) = reply.as_error() else { return Ok(()) };
        if let Some(refused) = Refused::in_reply(node, error) {
            return Err(refused.into());
        }
        check_client_limit(node, error)?;
        ensure!(error.starts_with("WRONGPASS"), "cannot log in to {node}: {error}");
        // The cases: no password, one with invisible characters at an end, and any other.
        let cause = match self.password.as_ref().map(Password::invisible_part) {
            None => format!("no password was given; use --password-file or {VARIABLE}"),
            Some(Some(part)) => format!("the password {part}, which counts as part of it"),
            Some(None) => {
                "check the user name and password; white space in a node's password file counts as \
                 part of the password. If the password is lost, restart one node with \
                 --reset-default-user"
                    .to_owned()
            }
        };
        Err(Refused(format!("{node} rejected the password of user '{user}': {cause} ({error})"))
            .into())
    }

    /// Logs in to any Redis server. Older servers have no user names, and some have no password.
    pub fn log_in_to_any_server(&self, client: &mut Client) -> anyhow::Result<()> {
        let needs_none = |text: &str| {
            text.contains("without any password configured") || text.contains("no password is set")
        };
        match (&self.user, &self.password) {
            // The form with one argument works at every version. A server without a password may be
            // used all the same.
            (None, Some(Password(text))) => match client.command(&[b"AUTH", text.as_bytes()])? {
                Value::Error(text) if !needs_none(&text) => {
                    bail!("the server rejected the password: {text}")
                }
                _ => Ok(()),
            },
            _ => self.log_in(client, "the server"),
        }
    }

    /// The HTTP `Authorization` header line; empty if there are no credentials.
    pub fn header(&self) -> String {
        self.credentials().map_or_else(String::new, |(user, password)| {
            let both = BASE64_STANDARD.encode(format!("{user}:{password}"));
            format!("Authorization: Basic {both}\r\n")
        })
    }
}

/// Reads the password from `file`, or from the environment if no file is given.
fn read(file: Option<&Path>) -> anyhow::Result<Option<Password>> {
    let Some(file) = file else {
        let is_text = std::env::var_os(VARIABLE).is_none_or(|value| value.to_str().is_some());
        ensure!(is_text, "{VARIABLE} is not valid UTF-8: choose a password that is");
        return Ok(of_environment(VARIABLE));
    };
    let bytes = std::fs::read(file)
        .with_context(|| format!("can't read the password file {}", file.display()))?;
    let Ok(text) = String::from_utf8(bytes) else {
        bail!("{} is not valid UTF-8 (it may be UTF-16): save it as UTF-8", file.display());
    };
    let line = text.lines().next().unwrap_or_default();
    ensure!(
        !line.is_empty(),
        "the first line of {} is empty: put the password there",
        file.display()
    );
    Ok(Some(Password(line.to_owned())))
}

fn of_environment(variable: &str) -> Option<Password> {
    std::env::var(variable).ok().filter(|text| !text.is_empty()).map(Password)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_login_is_reported_before_other_failures() {
        let loading = || Err(anyhow::anyhow!("loading"));
        let refused = || Err(Refused("wrong password".to_owned()).into());
        let outcome = |attempts: [anyhow::Result<u8>; 3]| {
            first_answer(attempts.into_iter()).map_err(|error| error.to_string())
        };
        assert_eq!(outcome([loading(), refused(), loading()]), Err("wrong password".to_owned()));
        assert_eq!(outcome([loading(), refused(), Ok(1)]), Ok(1));
    }

    #[test]
    fn the_first_line_of_a_file_is_the_password() {
        let file = tempfile::NamedTempFile::new().expect("a file for the test");
        let password = |text: &str| {
            std::fs::write(file.path(), text).expect("it can be written");
            read(Some(file.path())).map_err(|error| error.to_string())
        };
        let secret = Some(Password("my secret ".to_owned()));
        assert_eq!(password("my secret "), Ok(secret.clone()));
        assert_eq!(password("my secret \r\nmore\n"), Ok(secret.clone()));
        assert!(password("\nmore").is_err_and(|text| text.contains("is empty")));
        let invisible = |text| Password::from(text).invisible_part().is_some();
        assert!(
            invisible("pw ") && invisible("\tpw") && invisible("\u{feff}pw") && !invisible("p w")
        );
        assert!(!format!("{secret:?}").contains("secret"));
    }

    #[test]
    fn http_gets_name_and_password() {
        let password = Some(Password("pw".to_owned()));
        let login = Login { password, ..Login::default() };
        assert_eq!(login.header(), "Authorization: Basic ZGVmYXVsdDpwdw==\r\n");
        assert_eq!(Login::default().header(), "");
    }
}
