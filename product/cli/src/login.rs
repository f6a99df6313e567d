//! Passwords, and the credentials that subcommands use to log in to nodes.
//!
//! A password belongs in a file or in the environment, because every user of a machine can read the
//! command lines of all processes. Only clients accept a password as a flag, as `redis-cli` does,
//! and they print a warning.
//!
//! A [`Login`] opens each connection of a tool in three steps: a socket, which another node may
//! relay (`routes.rs`), the TLS handshake with the target node itself, and `AUTH`. A denial is a
//! [`Refused`], which no retry mends. Each connection tries the password file and the TLS files if
//! they have changed ([`Reloading`]), so a long-running tool outlasts their rotation.

use std::fmt;
use std::io::Write as _;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use clap::Args;
use flotilla_resp::Value;
use flotilla_server::{PasswordHash, Reloading, TlsClient, Trust, read_small_file};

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
    fn hash(&self) -> PasswordHash {
        PasswordHash::of(self.0.as_bytes())
    }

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

type SharedPassword = Arc<Reloading<Password>>;

/// The password of a cluster
#[derive(Clone, Debug, Default, Args)]
pub struct FirstPassword {
    /// File whose first line is the password of the user 'default'; the same on all nodes. A new
    /// password counts once all nodes have it [default: the environment variable FLOTILLA_PASSWORD]
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
}

impl FirstPassword {
    /// The password hash that nodes store; `None` if the cluster has no password.
    pub fn read(&self) -> anyhow::Result<Option<Arc<Reloading<PasswordHash>>>> {
        let Some(file) = self.password_file.clone() else {
            let hash = of_own_variable()?.map(|it| hash_for_node(&it, VARIABLE, None));
            let hash = hash.transpose().map_err(anyhow::Error::msg)?;
            return Ok(hash.map(|hash| Arc::new(Reloading::fixed(hash))));
        };
        let hash = Reloading::read("password", vec![file.clone()], move |in_force| {
            hash_for_node(&read_file(&file)?, &file.display().to_string(), in_force)
        });
        Ok(Some(Arc::new(hash.map_err(anyhow::Error::msg)?)))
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

/// Hashes a node's password from the file or variable `source`. Invisible characters are most
/// likely a slip, which must not replace a password that works.
fn hash_for_node(
    password: &Password,
    source: &str,
    in_force: Option<&PasswordHash>,
) -> Result<PasswordHash, String> {
    let hash = password.hash();
    let Some(part) = password.invisible_part() else { return Ok(hash) };
    let fault = format!("the password in {source} {part}, which clients must send too: remove it");
    match in_force {
        None => flotilla_server::warn(format_args!("{fault} unless it is intended")),
        Some(in_force) if *in_force == hash => {}
        Some(_) => return Err(format!("{fault}, or restart the node if it is intended")),
    }
    Ok(hash)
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
            Some(password) => Some(fixed(password.clone())),
            None => read(self.password_file.as_deref())?,
        };
        Ok(Login { user: self.user.clone(), password, ..Login::default() })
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
    /// Clones share the password.
    password: Option<SharedPassword>,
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
            None => (!password.is_empty()).then(|| fixed(password.into())),
        };
        let user = (!user.is_empty()).then(|| user.to_owned());
        Ok(Self { user, password, ..Self::default() }.or_of_redis())
    }

    /// Falls back to the password variable of `redis-cli`, for use with any Redis server.
    pub fn or_of_redis(self) -> Self {
        let password = self.password.or_else(|| of_environment(VARIABLE_OF_REDIS).map(fixed));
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
        self.open(address, || self.socket_to(address, timeout))
    }

    /// Returns a socket to a node, directly or through another node.
    fn socket_to(&self, address: &str, timeout: Duration) -> anyhow::Result<TcpStream> {
        let direct = || connect(address, timeout);
        let Some((route, entries)) = self.routes.to(address) else { return direct() };
        let relayed = || self.relay(&entries, address, timeout);
        // If both ways fail, the error is that of the first.
        match route {
            Route::Direct => direct().or_else(|error| relayed().or(Err(error))),
            Route::Relayed => relayed().or_else(|error| direct().or(Err(error))),
        }
    }

    /// Returns a socket that the first reachable node of `entries` has connected to `address`.
    fn relay(&self, entries: &str, address: &str, timeout: Duration) -> anyhow::Result<TcpStream> {
        let through = |entry: &str| {
            let mut client = Client::over(self.open(entry, || connect(entry, timeout))?);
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

    /// Opens a socket to the node at `address`, and runs the handshake if connections use TLS.
    fn open(
        &self,
        address: &str,
        socket: impl Fn() -> anyhow::Result<TcpStream>,
    ) -> anyhow::Result<Stream> {
        let Some(tls) = &self.tls else { return Ok(Stream::Plain(socket()?)) };
        tls.try_changed_files(address, || socket().ok());
        let stream = tls.handshake(socket()?, address);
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

    fn has_credentials(&self) -> bool {
        self.user.is_some() || self.password.is_some()
    }

    /// The password in force; empty if there is none.
    fn password(&self) -> Password {
        self.password.as_ref().map_or_else(|| "".into(), |it| Password::clone(&it.in_force()))
    }

    /// Sends the words of `command` and then the password, and returns the reply. The password of a
    /// changed file comes first, and the former one follows if the server rejects it.
    fn authenticate(&self, client: &mut Client, command: &[&[u8]]) -> anyhow::Result<Value> {
        let mut send =
            |Password(text): &Password| client.command(&[command, &[text.as_bytes()]].concat());
        let Some(password) = &self.password else { return send(&self.password()) };
        password.check(Duration::ZERO);
        let Some(changed) = password.candidate() else { return send(&password.in_force()) };
        let reply = send(&changed)?;
        match reply.as_error() {
            None => password.adopt(&changed),
            // The second text is that of Redis 5.
            Some(error) if error.starts_with("WRONGPASS") || error == "ERR invalid password" => {
                password.refuse("the server rejects the password of the changed file".to_owned());
                return send(&password.in_force());
            }
            Some(_) => {}
        }
        Ok(reply)
    }

    /// Logs in on a new connection, if there are credentials.
    fn log_in(&self, client: &mut Client, node: &str) -> anyhow::Result<()> {
        if !self.has_credentials() {
            return Ok(());
        }
        let user = self.user();
        let reply = self.authenticate(client, &[b"AUTH", user.as_bytes()])?;
        let Some(error) = reply.as_error() else { return Ok(()) };
        if let Some(refused) = Refused::in_reply(node, error) {
            return Err(refused.into());
        }
        check_client_limit(node, error)?;
        ensure!(error.starts_with("WRONGPASS"), "cannot log in to {node}: {error}");
        // The cases: no password, one with invisible characters at an end, and any other.
        let cause = match self.password.as_ref().map(|it| it.in_force().invisible_part()) {
            None => format!("no password was given; use --password-file or {VARIABLE}"),
            Some(Some(part)) => format!("the password {part}, which counts as part of it"),
            Some(None) => {
                "check the user name and password. A new password in the nodes' files counts only \
                 once all nodes have it, and white space there is part of it. For a lost password, \
                 see \"If you are locked out\" in the manual"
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
            (None, Some(_)) => match self.authenticate(client, &[b"AUTH"])? {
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
        if !self.has_credentials() {
            return String::new();
        }
        let both = BASE64_STANDARD.encode(format!("{}:{}", self.user(), self.password().0));
        format!("Authorization: Basic {both}\r\n")
    }
}

/// Reads the password from `file`, or from the environment if no file is given.
fn read(file: Option<&Path>) -> anyhow::Result<Option<SharedPassword>> {
    let Some(file) = file.map(Path::to_owned) else { return Ok(of_own_variable()?.map(fixed)) };
    let password = Reloading::read("password", vec![file.clone()], move |_| read_file(&file));
    Ok(Some(Arc::new(password.map_err(anyhow::Error::msg)?)))
}

fn fixed(password: Password) -> SharedPassword {
    Arc::new(Reloading::fixed(password))
}

/// Reads the first line of a file.
fn read_file(file: &Path) -> Result<Password, String> {
    let name = file.display();
    let bytes = read_small_file(file)
        .map_err(|error| format!("can't read the password file {name}: {error}"))?;
    let text = String::from_utf8(bytes)
        .map_err(|_| format!("{name} is not valid UTF-8 (it may be UTF-16): save it as UTF-8"))?;
    match text.lines().next().unwrap_or_default() {
        "" => Err(format!("the first line of {name} is empty: put the password there")),
        line => Ok(line.into()),
    }
}

fn of_own_variable() -> anyhow::Result<Option<Password>> {
    let is_text = std::env::var_os(VARIABLE).is_none_or(|value| value.to_str().is_some());
    ensure!(is_text, "{VARIABLE} is not valid UTF-8: choose a password that is");
    Ok(of_environment(VARIABLE))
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
            read_file(file.path())
        };
        let secret = Password("my secret ".to_owned());
        assert_eq!(password("my secret "), Ok(secret.clone()));
        assert_eq!(password("\u{feff}my secret \r\nmore\n"), Ok(secret.clone()));
        assert!(password("\nmore").is_err_and(|text| text.contains("is empty")));
        let invisible = |text| Password::from(text).invisible_part().is_some();
        assert!(
            invisible("pw ") && invisible("\tpw") && invisible("\u{feff}pw") && !invisible("p w")
        );
        assert!(!format!("{secret:?}").contains("secret"));
    }

    #[test]
    fn http_gets_name_and_password() {
        let password = Some(fixed("pw".into()));
        let login = Login { password, ..Login::default() };
        assert_eq!(login.header(), "Authorization: Basic ZGVmYXVsdDpwdw==\r\n");
        assert_eq!(Login::default().header(), "");
    }
}
