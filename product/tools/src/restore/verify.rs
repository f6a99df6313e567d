//! Compares the cluster's data with a batch of the backup's keys.
//!
//! Both kinds of restore read each key back: a string by `GET`, any other type by `FLOTILLA
//! DIGEST`, and the expiry by `PEXPIRETIME`. A key must be equal, or be gone and due to expire;
//! anything else fails the restore. The one exception is a hash with a field that is due to expire,
//! whose content is not compared. The caller checks the [`Tally`] against the backup's totals.

use anyhow::{Context as _, bail, ensure};
use flotilla_kv::KeySums;
use flotilla_rdb::shown;
use flotilla_resp::Value;
use flotilla_server::wall_ms;

use super::batch::{Batch, Item, ItemValue};
use super::pipe::{Pipe, Requests};
use super::streams::StreamState;

/// The allowed clock skew between the cluster and this machine, in milliseconds. A key that expires
/// within this margin of now is written but may be missing: the cluster's clock decides.
pub(super) const CLOCK_SKEW_MS: u64 = 10_000;

/// The totals of the processed keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    /// Keys that match the backup.
    pub(crate) there: KeySums,
    /// The number of these keys that have an expiry time, or a hash field with one.
    pub(crate) expiring_keys: u64,
    /// Keys that were skipped or missing because they had expired.
    pub(crate) expired: KeySums,
    /// Keys that were skipped because the backup has the shard to which they have moved.
    pub(crate) superseded: KeySums,
}

impl Tally {
    /// Adds two tallies.
    pub(crate) fn with(self, other: Self) -> Self {
        Self {
            there: self.there.with(other.there),
            expiring_keys: self.expiring_keys + other.expiring_keys,
            expired: self.expired.with(other.expired),
            superseded: self.superseded.with(other.superseded),
        }
    }

    fn add(&mut self, item: &Item) {
        self.there.add_digest(item.bytes, item.key_digest);
        // A hash is gone once its last field has expired.
        let has_expiring_field =
            matches!(item.value, ItemValue::Digest { changes_at_ms: Some(_), .. });
        self.expiring_keys += u64::from(item.expires_at_ms.is_some() || has_expiring_field);
    }

    fn add_expired(&mut self, item: &Item) {
        self.expired.add_digest(item.bytes, item.key_digest);
    }
}

/// Selects the key's database for the commands of `ask`, and then database 0 again.
fn in_database(item: &Item, requests: &mut Requests, ask: impl FnOnce(&mut Requests)) {
    if item.database > 0 {
        requests.push(&[b"SELECT", item.database.to_string().as_bytes()]);
    }
    ask(requests);
    if item.database > 0 {
        requests.push(&[b"SELECT", b"0"]);
    }
}

/// Reads the keys back and compares them with the backup.
///
/// # Errors
/// A key is missing or differs from the backup.
pub(crate) fn compare(pipe: &mut Pipe, batch: &Batch) -> anyhow::Result<Tally> {
    let mut tally = Tally::default();
    pipe.settle(
        batch.items.len(),
        &mut |at, requests| {
            let item = &batch.items[at];
            in_database(item, requests, |requests| {
                match item.value {
                    ItemValue::String(_) => requests.push(&[b"GET", &item.key]),
                    ItemValue::Digest { .. } => {
                        requests.push(&[b"FLOTILLA", b"DIGEST", &item.key]);
                    }
                }
                requests.push(&[b"PEXPIRETIME", &item.key]);
                if let ItemValue::Digest { stream: Some(_), .. } = item.value {
                    requests.push(&[b"XINFO", b"STREAM", &item.key, b"FULL", b"COUNT", b"1"]);
                }
            });
        },
        &mut |at, replies| {
            let item = &batch.items[at];
            // The first reply is that of `SELECT`.
            let replies = if item.database > 0 { &replies[1..] } else { replies };
            let is_there = is_there(item, replies)
                .with_context(|| format!("the key {} was not restored", shown(&item.key)))?;
            if is_there {
                tally.add(item);
            } else {
                tally.add_expired(item);
            }
            Ok(())
        },
    )?;
    Ok(tally)
}

/// Checks a key against the replies to `GET` or `FLOTILLA DIGEST`, `PEXPIRETIME` and `XINFO`.
/// Returns false if the key has expired, and an error if it differs.
fn is_there(wanted: &Item, replies: &[Value]) -> anyhow::Result<bool> {
    let value = &replies[0];
    let expiry = &replies[1];
    if let ItemValue::Digest { changes_at_ms: Some(at), .. } = wanted.value
        && at <= wall_ms() + CLOCK_SKEW_MS
        && matches!(value, Value::Bulk(_))
    {
        // Fields may have expired since the backup, so accept whatever remains of the hash.
        return Ok(true);
    }
    let Value::Integer(expiry) = expiry else { bail!("its expiry is {}", text(expiry)) };
    let value = match value {
        Value::Bulk(value) => value,
        Value::Null if wanted.has_expired(wall_ms() + CLOCK_SKEW_MS) => return Ok(false),
        Value::Null => bail!("the key is missing"),
        other => bail!("its value is {}", text(other)),
    };
    // -1 means no expiry, and -2 no key: the key may expire between two of these commands.
    let expires_at_ms = match *expiry {
        -1 => None,
        -2 if wanted.has_expired(wall_ms() + CLOCK_SKEW_MS) => return Ok(false),
        at => Some(u64::try_from(at).context("the key vanished during verification")?),
    };
    match &wanted.value {
        ItemValue::String(wanted) if value != wanted => {
            bail!(
                "its value differs from the backup: {} bytes, expected {}",
                value.len(),
                wanted.len()
            );
        }
        ItemValue::Digest { digest, .. } if value != digest.as_bytes() => {
            bail!("its value differs from the backup");
        }
        ItemValue::Digest { stream: Some(state), .. } => match &replies[2] {
            Value::Error(_) if wanted.has_expired(wall_ms() + CLOCK_SKEW_MS) => return Ok(false),
            Value::Error(error) => bail!("XINFO fails with {error}"),
            info => ensure!(
                StreamState::of_reply(info) == *state,
                "its consumers or producers differ from the backup"
            ),
        },
        _ => {}
    }
    if expires_at_ms != wanted.expires_at_ms {
        bail!("it expires at {expires_at_ms:?} instead of {:?}", wanted.expires_at_ms);
    }
    Ok(true)
}

fn text(reply: &Value) -> String {
    crate::print::for_people(reply)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(value: &str, expires_at_ms: Option<u64>) -> Item {
        let value = ItemValue::String(value.into());
        Item { key: b"k".to_vec(), value, expires_at_ms, ..Item::default() }
    }

    #[test]
    fn only_what_the_backup_has_counts_as_restored() {
        let later = wall_ms() + 1_000_000;
        let (bulk, there) =
            (|text: &str| Value::Bulk(text.as_bytes().to_vec()), Value::Integer(-1));
        let plain = item("x", None);
        assert!(is_there(&plain, &[bulk("x"), there.clone()]).expect("it is as it should be"));
        let collection = |digest: &str| {
            let (digest, stream) = (digest.into(), None);
            let value = ItemValue::Digest { digest, changes_at_ms: None, stream };
            Item { value, ..item("", None) }
        };
        assert!(is_there(&collection("7f"), &[bulk("7f"), there.clone()]).expect("it is"));
        for (wanted, replies) in [
            (&plain, [bulk("y"), there.clone()]),
            (&collection("7f"), [bulk("8f"), there.clone()]),
            (&plain, [Value::Null, Value::Integer(-2)]),
            (&plain, [bulk("x"), Value::Integer(5)]),
            (&plain, [bulk("x"), Value::Integer(-2)]),
            (&plain, [Value::Error("ERR no".into()), there.clone()]),
            (&item("x", Some(later)), [bulk("x"), there.clone()]),
            (&item("x", Some(later)), [bulk("x"), Value::Integer(later as i64 + 1)]),
            (&item("x", Some(later)), [Value::Null, Value::Integer(-2)]),
        ] {
            assert!(is_there(wanted, &replies).is_err(), "{replies:?}");
        }
        for replies in [[Value::Null, Value::Integer(-2)], [bulk("x"), Value::Integer(-2)]] {
            assert!(!is_there(&item("x", Some(wall_ms())), &replies).expect("it has expired"));
        }
    }

    #[test]
    fn stream_with_equal_digest_and_other_counters_is_not_restored() {
        let (digest, stream) = ("7f".to_owned(), Some(StreamState::default()));
        let value = ItemValue::Digest { digest, changes_at_ms: None, stream };
        let wanted = Item { value, ..item("", None) };
        let is_restored = |duplicates| {
            let info = vec![Value::Bulk("iids-duplicates".into()), Value::Integer(duplicates)];
            let replies = [Value::Bulk("7f".into()), Value::Integer(-1), Value::Array(info)];
            is_there(&wanted, &replies).is_ok()
        };
        assert_eq!([0, 1].map(is_restored), [true, false]);
    }

    #[test]
    fn hash_may_be_missing_only_if_all_its_fields_are_due() {
        let outcome = |emptied_at_ms: Option<u64>, reply: Value| {
            let value =
                ItemValue::Digest { digest: "7f".to_owned(), changes_at_ms: Some(1), stream: None };
            let wanted = Item { emptied_at_ms, value, ..Item::default() };
            let expiry = if reply == Value::Null { -2 } else { -1 };
            is_there(&wanted, &[reply, Value::Integer(expiry)]).ok()
        };
        assert_eq!(outcome(None, Value::Bulk("8f".into())), Some(true));
        assert_eq!(outcome(None, Value::Null), None);
        assert_eq!(outcome(Some(u64::MAX), Value::Null), None);
        assert_eq!(outcome(Some(2), Value::Null), Some(false));
    }

    #[test]
    fn hash_with_an_expiring_field_counts_as_expiring() {
        let expiring_keys = |changes_at_ms| {
            let value = ItemValue::Digest { digest: String::new(), changes_at_ms, stream: None };
            let mut tally = Tally::default();
            tally.add(&Item { value, ..Item::default() });
            tally.expiring_keys
        };
        assert_eq!([None, Some(1)].map(expiring_keys), [0, 1]);
    }
}
