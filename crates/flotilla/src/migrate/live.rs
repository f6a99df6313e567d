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
//! Empty lines may precede each answer. If the server rejects `PSYNC`, `SCAN` and `DUMP` copy the
//! keys.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use flotilla_cli::client::Client;
use flotilla_cli::login::Login;
use flotilla_cli::progress::{Progress, mib};
use flotilla_rdb::{Payload, Writer, shown};
use flotilla_resp::{Value, encode_command};
use flotilla_server::{TlsClient, wall_ms};
use flotilla_shard::{SLOTS, partitions};

use super::source::SourceFile;
use super::{temporary_file, temporary_trouble};
use crate::command_line::Url;
use crate::print::for_people;

/// The time limit for each answer, and for a server that is still loading.
const PATIENCE: Duration = Duration::from_mins(1);
const ATTEMPT_EVERY: Duration = Duration::from_millis(500);
/// The longest line of a server before its snapshot.
const LINE_BYTES_MAX: u64 = 4 << 10;
/// The number of keys per `SCAN`.
const PAGE_KEYS: &[u8] = b"500";
/// The error of an expiry time that comes from `PTTL`, in milliseconds.
const TTL_ERROR_MS: u64 = 2_000;
/// The places of the system's CA certificates on Debian and on Red Hat.
const SYSTEM_AUTHORITIES: [&str; 2] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt"];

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
    /// PEM file with the client certificate, for a source that requires one
    #[arg(long = "source-tls-cert", value_name = "FILE", requires = "private_key")]
    certificate: Option<PathBuf>,
    /// PEM file with the private key of --source-tls-cert
    #[arg(long = "source-tls-key", value_name = "FILE", requires = "certificate")]
    private_key: Option<PathBuf>,
}

impl SourceLogin {
    fn read(&self, url: &Url) -> anyhow::Result<Login> {
        let mut login = Login::of_server(&url.user, &url.password, self.password_file.as_deref())?;
        if !url.has_tls {
            let has_files = self.authorities.is_some() || self.certificate.is_some();
            ensure!(!has_files, "the source's TLS flags need a URL that begins with rediss://");
            return Ok(login);
        }
        let of_system = || SYSTEM_AUTHORITIES.into_iter().map(Path::new).find(|it| it.exists());
        let authorities = self.authorities.as_deref().or_else(of_system);
        let authorities = authorities.context("rediss:// needs --source-tls-ca FILE")?;
        let own = self.certificate.as_ref().zip(self.private_key.as_ref());
        login.tls = Some(TlsClient::read(authorities, own)?);
        Ok(login)
    }
}

/// A server to copy.
struct Server<'a> {
    address: &'a str,
    login: &'a Login,
}

/// Copies the server of a URL, or all masters of its cluster.
pub(super) fn fetch(
    url: &Url,
    flags: &SourceLogin,
    progress: &mut Progress,
) -> anyhow::Result<Vec<SourceFile>> {
    let login = &flags.read(url)?;
    if !url.database.is_empty() {
        progress.say("ignoring the URL's database number: all databases of the source are read");
    }
    let of_source = |address: &str| format!("can't copy the source {address}");
    let named = Server { address: &url.address, login };
    let ask_masters = || named.masters().with_context(|| of_source(&url.address));
    let masters = ask_masters()?;
    let copy = |address: &String| {
        Server { address, login }.copy(progress).with_context(|| of_source(address))
    };
    let files = masters.keys().map(copy).collect::<anyhow::Result<_>>()?;
    // A slot that moves to a master which has been copied is in no file.
    ensure!(
        masters.len() == 1 || ask_masters()? == masters,
        "slots of the source have moved during the copy, so keys may be missing: try again when \
         the source's resharding or failover has ended"
    );
    Ok(files)
}

impl Server<'_> {
    fn connect(&self) -> anyhow::Result<Client> {
        // The advice of a failed connection is about a cluster's flags.
        let stream = self.login.reach(self.address, PATIENCE);
        let mut client = Client::over(stream.map_err(|it| anyhow::anyhow!("{}", it.root_cause()))?);
        self.login.tell_any_server(&mut client)?;
        Ok(client)
    }

    /// The addresses of the cluster's masters with their ranges of slots, or else this server's.
    fn masters(&self) -> anyhow::Result<BTreeMap<String, Vec<(i64, i64)>>> {
        let mut client = self.connect()?;
        if !info(&mut client, b"cluster")?.contains("cluster_enabled:1") {
            return Ok([(self.address.to_owned(), Vec::new())].into());
        }
        let own_host = self.address.rsplit_once(':').map_or("", |(host, _)| host);
        let (mut masters, mut slots) = (BTreeMap::<_, Vec<_>>::new(), 0);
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
                host if host.is_empty() => format!("{own_host}:{port}"),
                host => partitions::join(&host, u16::try_from(*port)?)?,
            };
            masters.entry(address).or_default().push((*first, *last));
            slots += i128::from(*last) - i128::from(*first) + 1;
        }
        ensure!(slots == SLOTS.into(), "only {slots} of the cluster's {SLOTS} slots have a master");
        Ok(masters)
    }

    fn copy(&self, progress: &mut Progress) -> anyhow::Result<SourceFile> {
        let (mut file, until) = (temporary_file()?, Instant::now() + PATIENCE);
        progress.begin(&format!("{} makes a snapshot", self.address));
        while let Some(error) = self.snapshot(&mut file, progress)? {
            if !error.starts_with("LOADING") && !error.starts_with("NOMASTERLINK") {
                progress.say(&format!(
                    "warning: {} rejects PSYNC ({error}). SCAN and DUMP copy the keys one by one, \
                     so the copy is not a point-in-time snapshot if clients write meanwhile",
                    self.address
                ));
                return self.scan(file, progress);
            }
            ensure!(Instant::now() < until, "{error}");
            std::thread::sleep(ATTEMPT_EVERY);
        }
        Ok(SourceFile::new(self.address, file))
    }

    /// Receives a snapshot, or returns the error with which the server rejects the request.
    fn snapshot(&self, file: &mut File, progress: &mut Progress) -> anyhow::Result<Option<String>> {
        let mut client = self.connect()?;
        // Valkey 9 sends its own types only to its own version. `rdb-only` spares the server from
        // buffering the writes that follow the snapshot.
        for [name, value] in [["capa", "eof"], ["version", "9.0.0"], ["rdb-only", "1"]] {
            client.command(&[b"REPLCONF", name.as_bytes(), value.as_bytes()])?;
        }
        client.send(&[b"PSYNC", b"?", b"-1"])?;
        let mut link = BufReader::with_capacity(64 << 10, client.into_stream());
        let answer = line(&mut link)?.unwrap_or_else(|| "-the connection was closed".to_owned());
        if let Some(error) = answer.strip_prefix('-') {
            return Ok(Some(error.trim_end().to_owned()));
        }
        ensure!(answer.starts_with("+FULLRESYNC"), "PSYNC was answered with {answer}");
        receive(&mut link, file, &mut |bytes| {
            progress.show(|| format!("receiving the snapshot of {}: {}", self.address, mib(bytes)));
        })?;
        Ok(None)
    }

    fn scan(&self, file: File, progress: &mut Progress) -> anyhow::Result<SourceFile> {
        let mut client = self.connect()?;
        let is_valkey = info(&mut client, b"server")?.contains("valkey_version:");
        // Readers of the file need only the dialect of this version.
        let version = if is_valkey { flotilla_rdb::VALKEY_VERSION } else { 12 };
        let probe = client.command(&[b"PEXPIRETIME", b"k"])?;
        let is_exact = !probe.as_error().is_some_and(|error| error.starts_with("ERR"));
        let mut scan = Scan { writer: Writer::new(file, version), client, is_exact, keys: 0 };
        scan.functions()?;
        for line in info(&mut scan.client, b"keyspace")?.lines() {
            let number = line.strip_prefix("db").and_then(|rest| rest.split(':').next());
            if let Some(database) = number.and_then(|number| number.parse().ok()) {
                scan.database(database, &mut |keys| {
                    progress.show(|| format!("scanning {}: {keys} keys", self.address));
                })?;
            }
        }
        let file = scan.writer.finish().with_context(temporary_trouble)?;
        let mut file = SourceFile::new(self.address, file);
        file.expiry_error_ms = if is_exact { 0 } else { TTL_ERROR_MS };
        Ok(file)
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

/// Copies a snapshot into a file, and reports the bytes so far to `show`.
fn receive(
    link: &mut impl BufRead,
    file: &mut File,
    show: &mut dyn FnMut(u64),
) -> anyhow::Result<()> {
    const CLOSED: &str = "the server closed the connection before the snapshot's end; see its log";
    let header = line(link)?.context(CLOSED)?;
    let (marker, len) = match header.strip_prefix("$EOF:") {
        Some(marker) => (marker.as_bytes(), Some(u64::MAX)),
        None => (&[][..], header.strip_prefix('$').and_then(|len| len.parse().ok())),
    };
    let len = len.with_context(|| format!("the server sent {header} in place of a snapshot"))?;
    let (mut received, mut tail) = (0, Vec::new());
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
    Ok(file.set_len(received - marker.len() as u64)?)
}

/// A copy by `SCAN` and `DUMP`. A key may be found twice.
struct Scan {
    client: Client,
    writer: Writer<File>,
    /// Whether the server has `PEXPIRETIME`, as from Redis 7.0 on.
    is_exact: bool,
    keys: u64,
}

impl Scan {
    fn functions(&mut self) -> anyhow::Result<()> {
        match self.client.command(&[b"FUNCTION", b"DUMP"])? {
            Value::Bulk(dump) => {
                let payload =
                    Payload::open(&dump).context("the dump of the functions is damaged")?;
                payload.functions(dump.len() << 8)?.iter().for_each(|it| self.writer.functions(it));
            }
            reply if self.is_exact => {
                let reply = for_people(&reply);
                Progress::new().say(&format!("warning: no functions are copied: {reply}"));
            }
            _ => {}
        }
        Ok(())
    }

    fn database(&mut self, database: u64, show: &mut dyn FnMut(u64)) -> anyhow::Result<()> {
        // A cluster has no `SELECT`, and lists database 0 first.
        if database > 0 {
            let reply = self.client.command(&[b"SELECT", database.to_string().as_bytes()])?;
            ensure!(reply.as_error().is_none(), "SELECT failed: {}", for_people(&reply));
        }
        let mut cursor = b"0".to_vec();
        loop {
            let page = array(self.client.command(&[b"SCAN", &cursor, b"COUNT", PAGE_KEYS])?)?;
            let [Value::Bulk(next), Value::Array(keys)] = &page[..] else {
                bail!("invalid reply to SCAN")
            };
            self.page(database, &keys.iter().filter_map(Value::as_bytes).collect::<Vec<_>>())?;
            show(self.keys);
            if next == b"0" {
                return Ok(());
            }
            cursor.clone_from(next);
        }
    }

    fn page(&mut self, database: u64, keys: &[&[u8]]) -> anyhow::Result<()> {
        let (mut requests, began_ms) = (Vec::new(), wall_ms());
        let expiry: &[u8] = if self.is_exact { b"PEXPIRETIME" } else { b"PTTL" };
        for &key in keys {
            encode_command(&[b"DUMP", key], &mut requests);
            encode_command(&[expiry, key], &mut requests);
        }
        self.client.send_encoded(&requests)?;
        for &key in keys {
            let failed = || format!("the key {} can't be read", shown(key));
            let (dump, time) = match (self.client.reply()?, self.client.reply()?) {
                // The key has gone since the scan.
                (Value::Null, _) | (_, Value::Integer(-2)) => continue,
                (Value::Bulk(dump), Value::Integer(time)) => (dump, u64::try_from(time).ok()),
                (Value::Bulk(_), other) | (other, _) => {
                    bail!("{}: {}", failed(), for_people(&other))
                }
            };
            let expires_at_ms = time.map(|time| if self.is_exact { time } else { began_ms + time });
            let payload = Payload::open(&dump).with_context(failed)?;
            self.writer.key(database, key, expires_at_ms, payload.body).with_context(failed)?;
            self.keys += 1;
        }
        Ok(())
    }
}

fn info(client: &mut Client, section: &[u8]) -> anyhow::Result<String> {
    match client.command(&[b"INFO", section])? {
        Value::Bulk(text) => Ok(String::from_utf8_lossy(&text).into_owned()),
        Value::Error(text) if text.starts_with("NOAUTH") => {
            bail!("the server requires a password: use --source-password-file or set REDISCLI_AUTH")
        }
        other => bail!("INFO failed: {}", for_people(&other)),
    }
}

fn array(reply: Value) -> anyhow::Result<Vec<Value>> {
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
