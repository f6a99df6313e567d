//! Copies a running server, or each master of a Redis Cluster, into a temporary RDB file.
//!
//! The copy is the snapshot that a server sends to a new replica:
//!
//! | step | messages |
//! |---|---|
//! | greeting | `REPLCONF` with the replica's abilities; a server ignores those that it lacks |
//! | request | `PSYNC ? -1`, answered by `+FULLRESYNC id offset` |
//! | snapshot | `$length` and the file; or `$EOF:` and a marker of 40 bytes, the file, and the marker |
//!
//! Empty lines may precede each reply. If the server rejects `PSYNC`, `SCAN` and `DUMP` copy the
//! keys.
//!
//! Any node of a Flotilla cluster can send all slots, of one point in time and with whole
//! transactions. So a cluster port of Flotilla counts as one master, which is asked with
//! `REPLCONF capa all-slots`.
//!
//! A plain import calls [`Live::fetch`]. `import --follow` keeps the connections for the writes
//! that follow ([`Live::replicate`]), and measures its lag with [`Offsets`]. The masters of a Redis
//! Cluster are copied one after the other, so a copy counts only if no slot has moved meanwhile.
//!
//! On its cluster port, a Flotilla node poses as a master of a Redis Cluster.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use flotilla_cli::client::{Client, Stream};
use flotilla_cli::login::{Login, first_answer};
use flotilla_cli::progress::{Progress, mib};
use flotilla_kv::command::by_full_name;
use flotilla_resp::Value;
use flotilla_server::{TlsClient, Trust};
use flotilla_shard::{SLOTS, partitions};

use super::modules::unlisted_indexes;
use super::ownership::{Slots, check_snapshot};
use super::source::SourceFile;
use super::{scan, temporary_file, temporary_trouble};
use crate::address::{Url, host_and_port};
use crate::indexes::source::Found;
use crate::indexes::{self, Names};
use crate::patience::{Attempts, PATIENCE};
use crate::print::for_people;

/// The time limit for a question that another node or a later attempt can answer too.
const QUICK_ANSWER: Duration = Duration::from_secs(5);
/// The time limit for a former replica. The source's writes wait meanwhile.
const ROLE_ANSWER: Duration = Duration::from_secs(1);
/// The longest line of a server before its snapshot.
const LINE_BYTES_MAX: u64 = 4 << 10;
/// The places of the system's CA certificates on Debian and on Red Hat.
const SYSTEM_AUTHORITIES: [&str; 2] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt"];

/// Options of `REPLCONF`. Without this one, a server buffers the writes after its snapshot.
const ONLY_FILE: [&str; 2] = ["rdb-only", "1"];
/// With this one, a server names its new replication id after a failover.
const NEW_IDS: [&str; 2] = ["capa", "psync2"];
const ALL_SLOTS: [&str; 2] = ["capa", "all-slots"];
/// Valkey 9 sends its own types only to its own version, and Flotilla needs the last option.
const FORMATS: [[&str; 2]; 3] =
    [["capa", "eof"], ["version", "9.2.0"], ["capa", "any-rdb-version"]];

/// The login and TLS flags for a source
#[derive(Debug, Args)]
pub(crate) struct SourceLogin {
    /// File whose first line is the source's password [default: the password in the URL, or the
    /// environment variable REDISCLI_AUTH]
    #[arg(long = "source-password-file", id = "source_password_file", value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// PEM file with the CA certificates of a rediss:// source [default: those of the system]
    #[arg(long = "source-tls-ca", value_name = "FILE")]
    authorities: Option<PathBuf>,
    /// Host name that the source's certificates may have instead of their addresses [default: the
    /// host of the URL]
    #[arg(long = "source-tls-name", id = "source_tls_name", value_name = "HOST")]
    name: Option<String>,
    /// PEM file with the client certificate, for a source that requires one
    #[arg(long = "source-tls-cert", value_name = "FILE", requires = "private_key")]
    certificate: Option<PathBuf>,
    /// PEM file with the private key of --source-tls-cert
    #[arg(long = "source-tls-key", value_name = "FILE", requires = "certificate")]
    private_key: Option<PathBuf>,
}

impl SourceLogin {
    /// Combines the URL and the flags into a login.
    fn read(&self, url: &Url) -> anyhow::Result<Login> {
        let mut login = Login::of_server(&url.user, &url.password, self.password_file.as_deref())?;
        if !url.has_tls {
            let has_flags =
                self.authorities.is_some() || self.certificate.is_some() || self.name.is_some();
            ensure!(!has_flags, "the source's TLS flags need a URL that begins with rediss://");
            return Ok(login);
        }
        let of_system = || SYSTEM_AUTHORITIES.into_iter().map(Path::new).find(|it| it.exists());
        let authorities = self.authorities.as_deref().or_else(of_system);
        let authorities = authorities.context("rediss:// needs --source-tls-ca FILE")?;
        let own = self.certificate.as_ref().zip(self.private_key.as_ref());
        // The masters of a cluster announce addresses, which their host's certificate may lack.
        let name = Some(self.name.as_deref().unwrap_or(host_and_port(&url.address).0));
        let trust = Trust { name, is_private: self.authorities.is_some() };
        login.tls = Some(TlsClient::read_with(authorities, own, trust)?);
        Ok(login)
    }
}

/// A server to copy.
struct Server<'a> {
    address: &'a str,
    login: &'a Login,
}

/// A running server, or any node of a Redis Cluster.
pub(super) struct Live {
    address: String,
    login: Login,
    /// The masters that were last seen, in case the named node fails.
    known: RefCell<Vec<String>>,
}

/// The addresses of a cluster's masters with their ranges of slots. A server that is no cluster has
/// one entry, without slots.
pub(super) type Masters = BTreeMap<String, Slots>;
/// A connection after `PSYNC`.
pub(super) type Connection = BufReader<Stream>;

/// The masters that a source announces.
struct Topology {
    masters: Masters,
    /// The master that sends all slots, if the source is a cluster port of Flotilla.
    sender_of_all: Option<String>,
}

/// A server's reply to `PSYNC`.
pub(super) enum PsyncReply {
    /// A snapshot follows, and then the stream from this offset on.
    Snapshot { id: String, offset: u64, link: Connection },
    /// The stream follows, perhaps under a new replication id.
    Continue { id: Option<String>, link: Connection },
    /// The server's error, or a note that it has closed the connection.
    Rejected(String),
}

/// The state of a server that was a replica.
pub(super) enum Role {
    Master,
    Replica,
    /// The server's machine refuses the connection.
    Down,
}

/// A connection that asks a server for the offset of its stream.
pub(super) struct Offsets {
    client: Client,
    /// Whether the user may run `INFO`. Otherwise only the server's role is known.
    pub(super) has_info: bool,
    /// The server's offset at the last [`Offsets::ask`]; 0 without `INFO`.
    pub(super) last: u64,
    /// The last reply to `INFO replication`, or a line with only the role.
    info: String,
    /// The server's last count of changes.
    changes: String,
    /// The server's last count of evicted keys.
    evictions: String,
}

impl Live {
    pub(super) fn new(url: &Url, flags: &SourceLogin) -> anyhow::Result<Self> {
        if !url.database.is_empty() {
            let notice = "ignoring the URL's database number: only --db selects a database";
            Progress::new().say(notice);
        }
        Ok(Self::with_login(url.address.clone(), flags.read(url)?))
    }

    pub(super) fn with_login(address: String, login: Login) -> Self {
        Self { address, login, known: RefCell::default() }
    }

    /// The snapshot of one master. That of a Flotilla node has all slots.
    pub(super) fn snapshot(&self, progress: &mut Progress) -> anyhow::Result<SourceFile> {
        let address = self.any_master();
        let snapshot = self.at(&address).snapshot(&[ONLY_FILE, ALL_SLOTS], progress)?;
        snapshot.map_err(|error| anyhow::anyhow!("{address} rejects PSYNC ({error})"))
    }

    /// Copies the server, or all masters of its cluster.
    pub(super) fn fetch(&self, progress: &mut Progress) -> anyhow::Result<Vec<SourceFile>> {
        let of_source = |address: &str| format!("can't copy the source {address}");
        let ask = || self.topology().with_context(|| of_source(&self.address));
        let Topology { masters, sender_of_all } = ask()?;
        if let Some(address) = &sender_of_all {
            let snapshot = self.at(address).snapshot(&[ONLY_FILE, ALL_SLOTS], progress);
            // Without `PSYNC`, each master is scanned for its own slots.
            if let Ok(file) = snapshot.context(of_source(address))? {
                return Ok(vec![file]);
            }
        }
        let mut files = Vec::new();
        for (address, slots) in &masters {
            let file = self.at(address).copy(progress).context(of_source(address))?;
            if masters.len() > 1 {
                check_snapshot(&file, slots)?;
            }
            files.push(file);
        }
        // A slot that moves to a master which has been copied is in no file.
        ensure!(
            masters.len() == 1 || ask()?.masters == masters,
            "slots of the source have moved during the copy, so keys may be missing: try again \
             when the source's resharding or failover has ended"
        );
        Ok(files)
    }

    /// The masters whose streams together have each write once.
    pub(super) fn masters(&self) -> anyhow::Result<Masters> {
        let Topology { masters, sender_of_all } = self.topology()?;
        let all_slots = vec![(0, i64::from(SLOTS) - 1)];
        Ok(sender_of_all.map_or(masters, |address| [(address, all_slots)].into()))
    }

    /// The present masters, by the first node that answers.
    fn topology(&self) -> anyhow::Result<Topology> {
        let mut known = self.known.borrow_mut();
        let asked = known.iter().chain([&self.address]).map(|address| self.at(address).topology());
        let topology = first_answer(asked)?;
        *known = topology.masters.keys().cloned().collect();
        Ok(topology)
    }

    /// Asks a master for its stream behind a replication id and offset, or else for a snapshot too.
    /// A master without siblings must send all slots.
    pub(super) fn replicate(
        &self,
        address: &str,
        has_siblings: bool,
        from: Option<(&str, u64)>,
    ) -> anyhow::Result<PsyncReply> {
        let options: &[_] = if has_siblings { &[NEW_IDS] } else { &[NEW_IDS, ALL_SLOTS] };
        self.at(address).psync(options, from).context(address.to_owned())
    }

    /// The search indexes. All masters of a cluster have the same.
    pub(super) fn indexes(&self, candidates: &Names) -> anyhow::Result<Found> {
        let address = self.any_master();
        let read = || {
            let mut client = self.at(&address).connect(PATIENCE)?;
            let mut found = indexes::source::read(&mut client, candidates)?;
            // The snapshot of a Flotilla cluster need not show its indexes, but its `INFO` does.
            if let Some(error) = found.refusal.take_if(|_| has_had_indexes(&mut client)) {
                found.unsupported.push(unlisted_indexes(&error));
                found.is_incomplete = true;
            }
            anyhow::Ok(found)
        };
        read().with_context(|| format!("can't read the search indexes of {address}"))
    }

    /// Opens a connection to a master.
    pub(super) fn client(&self, address: &str) -> anyhow::Result<Client> {
        self.at(address).connect(PATIENCE)
    }

    /// The reply to `ACL LIST`.
    pub(super) fn users(&self) -> anyhow::Result<Value> {
        self.client(&self.any_master())?.command(&[b"ACL", b"LIST"])
    }

    /// Adds the calls of each command in the masters' statistics that a cluster lacks.
    pub(super) fn count_missing_commands(
        &self,
        calls: &mut BTreeMap<String, u64>,
    ) -> anyhow::Result<()> {
        for address in self.masters()?.keys() {
            for line in info(&mut self.client(address)?, b"commandstats")?.lines() {
                let Some((name, count)) = calls_in(line) else { continue };
                if count > 0 && by_full_name(name.as_bytes()).is_none() {
                    *calls
                        .entry(name.to_uppercase().replace('|', " ").escape_debug().to_string())
                        .or_default() += count;
                }
            }
        }
        Ok(())
    }

    /// Opens a connection for a master's offsets, and asks once.
    pub(super) fn offsets(&self, address: &str) -> anyhow::Result<Offsets> {
        Offsets::over(self.at(address).connect(QUICK_ANSWER)?)
    }

    /// Asks a former replica of the source, which has the source's login, for its role.
    pub(super) fn role_of(&self, address: &str) -> anyhow::Result<Role> {
        let is_refused = |error: &anyhow::Error| {
            error.downcast_ref::<io::Error>().map(io::Error::kind)
                == Some(io::ErrorKind::ConnectionRefused)
        };
        match self.at(address).connect(ROLE_ANSWER).and_then(Offsets::over) {
            Ok(server) if server.is_master() => Ok(Role::Master),
            Ok(_) => Ok(Role::Replica),
            Err(error) if is_refused(&error) => Ok(Role::Down),
            Err(error) => Err(error),
        }
    }

    fn any_master(&self) -> String {
        self.known.borrow().first().unwrap_or(&self.address).clone()
    }

    fn at<'a>(&'a self, address: &'a str) -> Server<'a> {
        Server { address, login: &self.login }
    }
}

impl Offsets {
    fn over(mut client: Client) -> anyhow::Result<Self> {
        let mut offsets = Self {
            has_info: may_run_info(&mut client)?,
            client,
            last: 0,
            info: String::new(),
            changes: String::new(),
            evictions: String::new(),
        };
        offsets.ask().map(|_| offsets)
    }

    /// Renews the server's state, and returns the present offset.
    pub(super) fn ask(&mut self) -> anyhow::Result<u64> {
        if !self.has_info {
            self.info = format!("role:{}", hello(&mut self.client, "role")?);
            return Ok(self.last);
        }
        self.info = info(&mut self.client, b"replication")?;
        self.last = self.field("master_repl_offset").parse().context("INFO has no offset")?;
        Ok(self.last)
    }

    /// Whether a client has written since the last call. The stream does not tell a client's
    /// deletion from an expiry, but the server counts only the former as a change.
    pub(super) fn has_new_changes(&mut self) -> anyhow::Result<bool> {
        let info = info(&mut self.client, b"persistence")?;
        let changes = field(&info, "rdb_changes_since_last_save");
        Ok(std::mem::replace(&mut self.changes, changes.to_owned()) != changes)
    }

    /// Whether the server has evicted keys since the last call.
    pub(super) fn has_new_evictions(&mut self) -> anyhow::Result<bool> {
        let info = info(&mut self.client, b"stats")?;
        let evictions = field(&info, "evicted_keys");
        let before = std::mem::replace(&mut self.evictions, evictions.to_owned());
        Ok(!before.is_empty() && before != evictions)
    }

    /// The version of a Flotilla cluster's search indexes, whose changes are not in its stream.
    pub(super) fn indexes_version(&self) -> Option<u64> {
        self.field("indexes_version").parse().ok()
    }

    /// Whether the source is a cluster of Flotilla 0.4.0, which tells of no change of its indexes.
    pub(super) fn hides_index_changes(&self) -> bool {
        // Only Flotilla has the field `importing`.
        !self.field("importing").is_empty() && self.indexes_version().is_none()
    }

    pub(super) fn is_master(&self) -> bool {
        self.field("role") == "master"
    }

    /// The addresses of the server's replicas, each with the seconds since its last
    /// acknowledgement. A reader without a port, such as an importer, is left out.
    pub(super) fn replicas(&self) -> BTreeMap<String, u64> {
        let replica = |line: &str| {
            let (_, pairs) = line.strip_prefix("slave")?.split_once(':')?;
            let value = |name: &str| pairs.split(',').find_map(|pair| pair.strip_prefix(name));
            let port = value("port=")?.parse().ok().filter(|port| *port > 0)?;
            Some((partitions::join(value("ip=")?, port).ok()?, value("lag=")?.parse().ok()?))
        };
        self.info.lines().filter_map(replica).collect()
    }

    /// Whether the server has had all writes up to this replication id and offset.
    pub(super) fn continues(&self, id: &str, offset: u64) -> bool {
        self.field("master_replid") == id || self.promoted_at(id).is_some_and(|end| offset <= end)
    }

    /// The last offset that the server has got from the master with this replication id, if the
    /// server has succeeded that master.
    pub(super) fn promoted_at(&self, id: &str) -> Option<u64> {
        if self.field("master_replid2") != id {
            return None;
        }
        self.field("second_repl_offset").parse::<u64>().ok()?.checked_sub(1)
    }

    fn field(&self, name: &str) -> &str {
        field(&self.info, name)
    }
}

impl Server<'_> {
    fn connect(&self, timeout: Duration) -> anyhow::Result<Client> {
        // The advice of a failed connection is about a cluster's flags.
        let stream = self.login.reach(self.address, timeout).map_err(|error| {
            let cause = error.root_cause();
            let kind = cause.downcast_ref().map_or(io::ErrorKind::Other, io::Error::kind);
            io::Error::new(kind, cause.to_string())
        });
        let mut client = Client::over(stream?);
        self.login.log_in_to_any_server(&mut client)?;
        Ok(client)
    }

    /// Asks this server whether it is a part of a cluster, and for that cluster's masters.
    fn topology(&self) -> anyhow::Result<Topology> {
        let mut client = self.connect(QUICK_ANSWER)?;
        let has_info = may_run_info(&mut client)?;
        let is_cluster = if has_info {
            info(&mut client, b"cluster")?.contains("cluster_enabled:1")
        } else {
            hello(&mut client, "mode")? == "cluster"
        };
        if !is_cluster {
            let masters = [(self.address.to_owned(), Vec::new())].into();
            return Ok(Topology { masters, sender_of_all: None });
        }
        let is_flotilla = has_info && info(&mut client, b"server")?.contains("flotilla_version:");
        let masters = self.cluster_masters(&mut client)?;
        let sender_of_all = if is_flotilla { masters.keys().next().cloned() } else { None };
        Ok(Topology { masters, sender_of_all })
    }

    /// The masters by `CLUSTER SLOTS`. Fails unless all slots have one.
    fn cluster_masters(&self, client: &mut Client) -> anyhow::Result<Masters> {
        let own_host = self.address.rsplit_once(':').map_or("", |(host, _)| host);
        let mut masters = BTreeMap::<_, Vec<_>>::new();
        let mut slots = 0;
        for range in array(client.command(&[b"CLUSTER", b"SLOTS"])?)? {
            let range = array(range)?;
            let [Value::Integer(first), Value::Integer(last), Value::Array(master), ..] =
                &range[..]
            else {
                bail!("CLUSTER SLOTS has an invalid range");
            };
            let [host, Value::Integer(port), ..] = &master[..] else {
                bail!("a master has no port")
            };
            let address = match String::from_utf8_lossy(host.as_bytes().unwrap_or_default()) {
                // A node that does not know its own address leaves the host empty.
                host if host.is_empty() => format!("{own_host}:{port}"),
                host => partitions::join(&host, u16::try_from(*port)?)?,
            };
            masters.entry(address).or_default().push((*first, *last));
            slots += i128::from(*last) - i128::from(*first) + 1;
        }
        ensure!(slots == SLOTS.into(), "only {slots} of the cluster's {SLOTS} slots have a master");
        for ranges in masters.values_mut() {
            ranges.sort_unstable();
        }
        Ok(masters)
    }

    /// Copies this server by its snapshot, or else by `SCAN`.
    fn copy(&self, progress: &mut Progress) -> anyhow::Result<SourceFile> {
        match self.snapshot(&[ONLY_FILE], progress)? {
            Ok(file) => Ok(file),
            Err(error) => {
                progress.say(&format!(
                    "warning: {} rejects PSYNC ({error}). SCAN and DUMP copy the keys one by one, \
                     so the copy is not a point-in-time snapshot if clients write meanwhile",
                    self.address
                ));
                scan::copy(self.address, self.connect(PATIENCE)?, progress)
            }
        }
    }

    /// Receives a snapshot. The inner error is the server's rejection of `PSYNC`.
    fn snapshot(
        &self,
        options: &[[&str; 2]],
        progress: &mut Progress,
    ) -> anyhow::Result<Result<SourceFile, String>> {
        progress.begin(&format!("{} makes a snapshot", self.address));
        match self.psync(options, None)? {
            PsyncReply::Snapshot { mut link, .. } => {
                receive_file(self.address, &mut link, progress).map(Ok)
            }
            PsyncReply::Continue { .. } => bail!("the server has sent no snapshot"),
            PsyncReply::Rejected(error) => Ok(Err(error)),
        }
    }

    /// Greets the server with more options, and sends `PSYNC` until the server is ready. `from` is
    /// the replication id and the offset that the replica has.
    fn psync(
        &self,
        options: &[[&str; 2]],
        from: Option<(&str, u64)>,
    ) -> anyhow::Result<PsyncReply> {
        // `PSYNC` names the first byte that the replica lacks.
        let (id, next) = from.map_or(("?", -1), |(id, offset)| (id, i128::from(offset) + 1));
        let attempts = Attempts::within(PATIENCE);
        loop {
            let mut client = self.connect(PATIENCE)?;
            for [name, value] in FORMATS.iter().chain(options) {
                client.command(&[b"REPLCONF", name.as_bytes(), value.as_bytes()])?;
            }
            client.send(&[b"PSYNC", id.as_bytes(), next.to_string().as_bytes()])?;
            let mut link = BufReader::with_capacity(64 << 10, client.into_stream());
            let answer =
                line(&mut link)?.unwrap_or_else(|| "-the connection was closed".to_owned());
            match answer.split(' ').collect::<Vec<_>>()[..] {
                ["+FULLRESYNC", id, offset] => {
                    return Ok(PsyncReply::Snapshot {
                        id: id.to_owned(),
                        offset: offset.parse()?,
                        link,
                    });
                }
                ["+CONTINUE", ref id @ ..] => {
                    return Ok(PsyncReply::Continue {
                        id: id.first().map(|&id| id.to_owned()),
                        link,
                    });
                }
                ["-LOADING" | "-NOMASTERLINK" | "-BUSY" | "-CLUSTERDOWN", ..] => {
                    ensure!(attempts.await_next(), "{}", &answer[1..]);
                }
                _ if answer.starts_with('-') => {
                    return Ok(PsyncReply::Rejected(answer[1..].to_owned()));
                }
                _ => bail!("PSYNC was answered with {answer}"),
            }
        }
    }
}

/// Reads the next line that is not empty; `None` if the server has closed the connection.
fn line(link: &mut impl BufRead) -> anyhow::Result<Option<String>> {
    loop {
        let mut line = Vec::new();
        let read = link.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line);
        if read.context("the connection broke")? == 0 {
            return Ok(None);
        }
        if !line.trim_ascii().is_empty() {
            return Ok(Some(String::from_utf8_lossy(line.trim_ascii()).into_owned()));
        }
    }
}

/// Copies the snapshot that follows `+FULLRESYNC` into a temporary file.
pub(super) fn receive_file(
    address: &str,
    link: &mut Connection,
    progress: &mut Progress,
) -> anyhow::Result<SourceFile> {
    let mut file = temporary_file()?;
    receive(link, &mut file, &mut |bytes| {
        progress.show(|| format!("receiving the snapshot of {address}: {}", mib(bytes)));
    })?;
    Ok(SourceFile::of_server(address, file))
}

/// Copies a snapshot into a file, and reports the bytes so far to `show`.
fn receive(
    link: &mut impl BufRead,
    file: &mut File,
    show: &mut dyn FnMut(u64),
) -> anyhow::Result<()> {
    const CLOSED: &str = "the server closed the connection before the snapshot's end; see its log";
    let header = line(link)?.context(CLOSED)?;
    // A server that streams its snapshot without a file does not know the length. The snapshot then
    // ends with a marker, and the server sends no more until it gets an acknowledgement.
    let (marker, len) = match header.strip_prefix("$EOF:") {
        Some(marker) => (marker.as_bytes(), Some(u64::MAX)),
        None => (&[][..], header.strip_prefix('$').and_then(|len| len.parse().ok())),
    };
    let len = len.with_context(|| format!("the server sent {header} in place of a snapshot"))?;
    let mut received = 0;
    // The last bytes so far, as many as the marker has.
    let mut tail = Vec::new();
    while received < len && (marker.is_empty() || tail != marker) {
        let bytes = link.fill_buf().context("the connection broke")?;
        ensure!(!bytes.is_empty(), CLOSED);
        let count = (len - received).min(bytes.len() as u64) as usize;
        file.write_all(&bytes[..count]).with_context(temporary_trouble)?;
        tail.extend_from_slice(&bytes[count.saturating_sub(marker.len())..count]);
        tail.drain(..tail.len().saturating_sub(marker.len()));
        link.consume(count);
        received += count as u64;
        show(received);
    }
    // The marker is no part of the file.
    Ok(file.set_len(received - marker.len() as u64)?)
}

/// One section of `INFO`.
pub(super) fn info(client: &mut Client, section: &[u8]) -> anyhow::Result<String> {
    match client.command(&[b"INFO", section])? {
        Value::Bulk(text) => Ok(String::from_utf8_lossy(&text).into_owned()),
        Value::Error(text) if text.starts_with("NOAUTH") => {
            bail!("the server requires a password: use --source-password-file or set REDISCLI_AUTH")
        }
        other => bail!("INFO failed: {}", for_people(&other)),
    }
}

/// The command and its calls in a line of `INFO commandstats`.
fn calls_in(line: &str) -> Option<(&str, u64)> {
    let (name, counts) = line.strip_prefix("cmdstat_")?.split_once(":calls=")?;
    Some((name, counts.split(',').next()?.parse().ok()?))
}

/// Whether a server is a Flotilla cluster in which a search index was ever created.
fn has_had_indexes(client: &mut Client) -> bool {
    info(client, b"replication").is_ok_and(|it| !matches!(field(&it, "indexes_version"), "" | "0"))
}

/// Whether the ACL allows `INFO`; the user of a Redis replica needs no such rule.
fn may_run_info(client: &mut Client) -> anyhow::Result<bool> {
    let reply = client.command(&[b"INFO", b"cluster"])?;
    Ok(!reply.as_error().is_some_and(|error| error.starts_with("NOPERM")))
}

/// A field of the reply to `HELLO`, which every user may send.
fn hello(client: &mut Client, name: &str) -> anyhow::Result<String> {
    let fields = array(client.command(&[b"HELLO", b"2"])?)?;
    let pair =
        fields.as_chunks::<2>().0.iter().find(|pair| pair[0].as_bytes() == Some(name.as_bytes()));
    let value = pair.and_then(|pair| pair[1].as_bytes());
    Ok(String::from_utf8_lossy(value.with_context(|| format!("HELLO has no {name}"))?).into_owned())
}

/// A field of `INFO`; empty if it is missing.
pub(super) fn field<'a>(info: &'a str, name: &str) -> &'a str {
    info.lines().find_map(|it| it.strip_prefix(name)?.strip_prefix(':')).unwrap_or("")
}

/// The elements of a reply that must be an array.
pub(super) fn array(reply: Value) -> anyhow::Result<Vec<Value>> {
    match reply {
        Value::Array(elements) => Ok(elements),
        other => bail!("the server answered {}", for_people(&other)),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Seek as _;

    use super::*;

    #[test]
    fn a_snapshot_ends_at_its_length_or_its_marker() {
        let received = |sent: &str| {
            let mut file = tempfile::tempfile().expect("a file for the test");
            receive(&mut BufReader::with_capacity(3, sent.as_bytes()), &mut file, &mut |_| ())
                .ok()?;
            file.rewind().and_then(|()| std::io::read_to_string(file)).ok()
        };
        for sent in ["\n\n$5\r\nhello*1\r\n", "$EOF:marker\r\nhellomarker"] {
            assert_eq!(received(sent).as_deref(), Some("hello"));
        }
        for cut in ["", "$9\r\nhello", "$EOF:marker\r\nhellomark", "-ERR no\r\n", "$EOF:\r\n"] {
            assert_eq!(received(cut), None, "{cut}");
        }
    }
}
