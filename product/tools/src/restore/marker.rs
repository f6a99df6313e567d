//! The marker key that exists in a cluster during a restore.
//!
//! The key names the backup. A restore writes the marker first, and deletes it last, only after
//! verifying every key. The marker therefore identifies an incomplete cluster and allows an
//! interrupted restore to be repeated. Without a marker, any key in the cluster prevents a restore.
//!
//! The key is `{flotilla.restore}:ID`, so all markers share one slot. The value names the process
//! and its start, by which a restore notices that another one has taken over. A backup refuses a
//! cluster with a marker.

use std::time::Duration;

use anyhow::bail;
use flotilla_cli::login::Login;
use flotilla_kv::keyspace::DATABASES;
use flotilla_resp::Value;
use flotilla_server::{utc, wall_ms};
use flotilla_shard::slot_of;

use super::pipe::Pipe;
use crate::backup::RESTORE_MARKER_PREFIX;

const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// The marker is looked for among so many keys of its slot.
const SLOT_KEYS_MAX: &[u8] = b"100000";

/// This process's marker key and value.
#[derive(Debug)]
pub(crate) struct Marker {
    key: Vec<u8>,
    value: Vec<u8>,
}

impl Marker {
    /// Claims a cluster for the backup with this id. With `again`, takes over the marker of an
    /// interrupted restore, whatever keys the cluster has.
    ///
    /// # Errors
    /// The cluster has keys, or a restore of this backup was already started and `again` is false.
    pub(crate) fn set(pipe: &mut Pipe, id: &str, again: bool) -> anyhow::Result<Self> {
        let key = [RESTORE_MARKER_PREFIX, id.as_bytes()].concat();
        let process = std::process::id();
        let value = format!("begun {} by process {process}", utc(wall_ms())).into_bytes();
        let marker = Self { key, value };
        let keys = key_count(pipe)?;
        match marker.found(pipe)? {
            Some(other) if !again => bail!(
                "a restore of this backup was {} and has not finished. If it is no longer running, \
                 restart it with --again, which rewrites every key",
                String::from_utf8_lossy(&other)
            ),
            Some(_) => {
                expect_ok(&pipe.ask(&[b"SET", &marker.key, &marker.value])?)?;
                return Ok(marker);
            }
            None if keys > 0 => {
                bail!(
                    "the cluster holds {keys} keys: restore needs a new, empty cluster. To add \
                     only the keys that it lacks, pass --match '*'"
                )
            }
            None => {}
        }
        pipe.ask(&[b"SET", &marker.key, &marker.value, b"NX"])?;
        // If the request was sent twice, the reply does not show which process set the marker.
        marker.check(pipe)?;
        // A client, or the restore of another backup, may have written since the first count.
        if key_count(pipe)? != 1 {
            marker.remove(pipe)?;
            bail!("another client is writing to the cluster: stop clients until the restore ends");
        }
        Ok(marker)
    }

    /// Fails if another process has claimed the cluster since.
    pub(crate) fn check(&self, pipe: &mut Pipe) -> anyhow::Result<()> {
        match self.found(pipe)? {
            Some(value) if value == self.value => Ok(()),
            _ => bail!("another process has started a restore into this cluster"),
        }
    }

    /// Deletes the marker, which declares the restore complete.
    pub(crate) fn remove(&self, pipe: &mut Pipe) -> anyhow::Result<()> {
        match pipe.ask(&[b"DEL", &self.key])? {
            Value::Integer(_) => Ok(()),
            other => {
                bail!("can't delete the restore marker key: {}", crate::print::for_people(&other))
            }
        }
    }

    /// The present value of the marker key, if the key exists.
    fn found(&self, pipe: &mut Pipe) -> anyhow::Result<Option<Vec<u8>>> {
        match pipe.ask(&[b"GET", &self.key])? {
            Value::Null => Ok(None),
            Value::Bulk(value) => Ok(Some(value)),
            other => bail!("unexpected reply to GET: {}", crate::print::for_people(&other)),
        }
    }
}

/// The id in the marker of an unfinished restore, if a node shows one. Only the marker's slot is
/// listed, since the cluster may be in use.
pub(super) fn unfinished(addresses: &[String], login: &Login) -> Option<String> {
    let slot = slot_of(RESTORE_MARKER_PREFIX).0.to_string();
    addresses.iter().find_map(|address| {
        let mut client = login.connect(address, ANSWER_WITHIN).ok()?;
        let listed =
            client.command(&[b"CLUSTER", b"GETKEYSINSLOT", slot.as_bytes(), SLOT_KEYS_MAX]);
        let Ok(Value::Array(keys)) = listed else { return None };
        let key = keys
            .iter()
            .filter_map(Value::as_bytes)
            .find(|it| it.starts_with(RESTORE_MARKER_PREFIX))?;
        // The list is that of the node's own replica, which may lag.
        let exists = client.command(&[b"EXISTS", key]).ok()? == Value::Integer(1);
        exists.then(|| String::from_utf8_lossy(&key[RESTORE_MARKER_PREFIX.len()..]).into_owned())
    })
}

/// Fails if the cluster has the marker of an unfinished restore with another id than `own`. That
/// restore's keys may be half written.
pub(super) fn check_no_other(
    addresses: &[String],
    login: &Login,
    own: Option<&str>,
) -> anyhow::Result<()> {
    match unfinished(addresses, login) {
        Some(id) if Some(id.as_str()) != own => bail!(
            "the cluster holds keys of a restore that has not finished. Repeat the command of that \
             restore with --again, or begin anew in an empty cluster. If the data is right as it \
             is, delete the key '{}{id}'",
            RESTORE_MARKER_PREFIX.escape_ascii()
        ),
        _ => Ok(()),
    }
}

/// Counts the keys in all databases of the cluster.
pub(crate) fn key_count(pipe: &mut Pipe) -> anyhow::Result<u64> {
    let mut sum = 0;
    pipe.settle(
        1,
        &mut |_, requests| {
            for database in 0..DATABASES {
                requests.push(&[b"SELECT", database.to_string().as_bytes()]);
                requests.push(&[b"DBSIZE"]);
            }
            // The pipe's other users expect database 0.
            requests.push(&[b"SELECT", b"0"]);
        },
        &mut |_, replies| {
            sum += sum_of_counts(replies)?;
            Ok(())
        },
    )?;
    Ok(sum)
}

/// Adds up the replies to pairs of `SELECT` and `DBSIZE`.
fn sum_of_counts(replies: &[Value]) -> anyhow::Result<u64> {
    let mut sum = 0;
    for pair in replies.as_chunks::<2>().0 {
        // A database that the user may not select must not pass for an empty one.
        if let Some(error) = pair[0].as_error().filter(|error| error.starts_with("NOPERM")) {
            bail!("can't count the cluster's keys: {error}");
        }
        match pair {
            // The cluster port has only one database.
            [Value::Error(_), _] => {}
            [_, Value::Integer(count)] => sum += u64::try_from(*count)?,
            [_, other] => {
                bail!("unexpected reply to DBSIZE: {}", crate::print::for_people(other));
            }
        }
    }
    Ok(sum)
}

fn expect_ok(reply: &Value) -> anyhow::Result<()> {
    match reply {
        Value::Simple(text) if text == "OK" => Ok(()),
        other => bail!("can't set the restore marker key: {}", crate::print::for_people(other)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forbidden_database_does_not_count_as_empty() {
        let after = |error: &str| sum_of_counts(&[Value::Error(error.into()), Value::Integer(3)]);
        assert_eq!(after("ERR DB index is out of range").ok(), Some(0));
        assert!(after("NOPERM this user has no permissions").is_err());
    }
}
