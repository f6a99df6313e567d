//! Copies a server that rejects `PSYNC`, by `SCAN` and `DUMP`.
//!
//! Managed services often hide `PSYNC`, and `live.rs` then falls back to this. The result is an RDB
//! file like any other source. But each key is of its own time, so the copy is consistent only
//! without writers, and a key may be in the file twice.

use std::fs::File;

use anyhow::{Context as _, bail, ensure};
use flotilla_cli::client::Client;
use flotilla_cli::progress::Progress;
use flotilla_kv::keyspace::DATABASES;
use flotilla_rdb::{Payload, Writer, shown};
use flotilla_resp::{Value, encode_command};
use flotilla_server::wall_ms;

use super::live::{array, field, info};
use super::neighbours::libraries_in;
use super::source::SourceFile;
use super::{temporary_file, temporary_trouble};
use crate::print::for_people;

/// The number of keys per `SCAN`.
const PAGE_KEYS: &[u8] = b"500";
/// The error of an expiry time that comes from `PTTL`, in milliseconds.
pub(super) const TTL_ERROR_MS: u64 = 2_000;
/// The RDB version in the header of a copy from Redis.
const REDIS_VERSION: u16 = 12;

/// The ways in which a copy falls short of a snapshot.
#[derive(Clone, Debug)]
pub(super) struct Scanned {
    /// Whether the server has counted writes during the copy.
    pub(super) has_changed: bool,
    /// The error of `FUNCTION DUMP`, unless the server has no functions.
    pub(super) functions_refusal: Option<String>,
}

/// Copies a server into a temporary RDB file.
pub(super) fn copy(
    address: &str,
    mut client: Client,
    progress: &mut Progress,
) -> anyhow::Result<SourceFile> {
    let file = temporary_file()?;
    let server = info(&mut client, b"server")?;
    ensure!(!server.contains("_mode:sentinel"), "the server is a Sentinel: name its master");
    let is_valkey = server.contains("valkey_version:");
    // Readers of the file need only the dialect of this version.
    let version = if is_valkey { flotilla_rdb::VALKEY_VERSION } else { REDIS_VERSION };
    let is_exact = has_expiry_times(&mut client)?;
    let mut scan = Scan { writer: Writer::new(file, version), client, is_exact, keys: 0 };
    let changes_before = scan.changes()?;
    let functions_refusal = scan.functions()?;
    let keyspace = info(&mut scan.client, b"keyspace")?;
    let number = |line: &str| line.strip_prefix("db")?.split(':').next()?.parse().ok();
    let listed: Vec<u64> = keyspace.lines().filter_map(number).collect();
    // A proxy may list no database, although it has keys.
    let databases: Vec<u64> =
        if listed.is_empty() { (0..u64::from(DATABASES)).collect() } else { listed.clone() };
    for database in databases {
        if let Some(error) = scan.select(database)? {
            // Without a list, the first database that the server refuses is simply the end.
            ensure!(listed.is_empty(), "SELECT failed: {error}");
            break;
        }
        scan.database(database, &mut |keys| {
            progress.show(|| format!("scanning {address}: {keys} keys"));
        })?;
    }
    let has_changed = scan.changes()? != changes_before;
    let file = scan.writer.finish().with_context(temporary_trouble)?;
    let mut file = SourceFile::new(address, file);
    file.expiry_error_ms = if is_exact { 0 } else { TTL_ERROR_MS };
    file.scanned = Some(Scanned { has_changed, functions_refusal });
    Ok(file)
}

/// Whether a server has `PEXPIRETIME`.
pub(super) fn has_expiry_times(client: &mut Client) -> anyhow::Result<bool> {
    // `ERR` means that the server lacks the command. Whether the key exists does not matter.
    let probe = client.command(&[b"PEXPIRETIME", b"k"])?;
    Ok(!probe.as_error().is_some_and(|error| error.starts_with("ERR")))
}

/// A copy by `SCAN` and `DUMP`. A key may be found twice.
struct Scan {
    client: Client,
    writer: Writer<File>,
    /// Whether the server has `PEXPIRETIME`, as from Redis 7.0 on.
    is_exact: bool,
    /// The number of keys that were copied.
    keys: u64,
}

impl Scan {
    /// The server's count of writes; empty if the server tells none.
    fn changes(&mut self) -> anyhow::Result<String> {
        let persistence = info(&mut self.client, b"persistence")?;
        Ok(field(&persistence, "rdb_changes_since_last_save").to_owned())
    }

    /// Copies the function libraries. Returns the server's error if it may have some, and refuses.
    fn functions(&mut self) -> anyhow::Result<Option<String>> {
        let reply = self.client.command(&[b"FUNCTION", b"DUMP"])?;
        if let Value::Bulk(_) = reply {
            libraries_in(&reply)?.iter().for_each(|it| self.writer.functions(it));
            return Ok(None);
        }
        let error = reply.as_error().unwrap_or_default();
        let may_have_any = match field(&info(&mut self.client, b"memory")?, "number_of_libraries") {
            // Functions came with Redis 7.0, and an older server lacks the count and the command.
            "" => self.is_exact && !error.contains("unknown command"),
            count => count != "0",
        };
        Ok(may_have_any.then(|| error.to_owned()))
    }

    /// Selects a database, and returns the server's error, if any. Sends nothing for database 0,
    /// which comes first, since a Redis Cluster has no `SELECT`.
    fn select(&mut self, database: u64) -> anyhow::Result<Option<String>> {
        if database == 0 {
            return Ok(None);
        }
        let reply = self.client.command(&[b"SELECT", database.to_string().as_bytes()])?;
        Ok(reply.as_error().map(|_| for_people(&reply)))
    }

    /// Copies the selected database, and reports the number of keys to `show`.
    fn database(&mut self, database: u64, show: &mut dyn FnMut(u64)) -> anyhow::Result<()> {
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

    /// Copies some keys with their expiry, in one pipeline.
    fn page(&mut self, database: u64, keys: &[&[u8]]) -> anyhow::Result<()> {
        let mut requests = Vec::new();
        let began_ms = wall_ms();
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
                // The time is -1 for a key without expiry.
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
