//! Compares single keys of a running source and a cluster, by `DUMP`.
//!
//! The payloads of each side become a small snapshot. So the same parser and the same fingerprints
//! serve as for whole snapshots (`compare.rs`).

use std::collections::BTreeMap;

use anyhow::{Context as _, bail};
use flotilla_cli::client::Client;
use flotilla_rdb::{Payload, Reader, Record, Writer};
use flotilla_resp::Value;
use flotilla_server::wall_ms;

use super::compare::{Fingerprint, Place, difference};
use super::scan::{TTL_ERROR_MS, has_expiry_times};
use crate::print::for_people;
use crate::restore::{Pipe, Requests};

/// The keys that are asked for together.
const PAGE_KEYS: usize = 256;
/// A `DUMP` above this size holds a server up for milliseconds.
const LARGE_BYTES: usize = 256 << 10;
/// The commands for one key: `SELECT`, `DUMP`, and one for the expiry.
const COMMANDS_PER_KEY: usize = 3;

/// The result for one key.
pub(super) struct Verdict {
    /// `None` if both sides are equal.
    pub(super) difference: Option<&'static str>,
    pub(super) is_large: bool,
}

/// One side's replies for a page of keys.
struct Page {
    replies: Vec<Value>,
    /// The time from which the expiries count: 0 for those of `PEXPIRETIME`.
    base_ms: u64,
}

/// Compares keys as they are now.
pub(super) fn compare(
    places: &[Place],
    source: &mut Client,
    cluster: &mut Pipe,
) -> anyhow::Result<Vec<Verdict>> {
    let is_exact = has_expiry_times(source)?;
    let base_ms = || if is_exact { 0 } else { wall_ms() };
    let error_ms = if is_exact { 0 } else { TTL_ERROR_MS };
    let mut verdicts = Vec::with_capacity(places.len());
    for places in places.chunks(PAGE_KEYS) {
        let ask = |requests: &mut Requests| {
            for Place { database, key } in places {
                requests.push(&[b"SELECT", database.to_string().as_bytes()]);
                requests.push(&[b"DUMP", key]);
                requests.push(&[if is_exact { b"PEXPIRETIME" } else { b"PTTL" }, key]);
            }
            requests.select(0);
        };
        let mut requests = Requests::default();
        ask(&mut requests);
        // The source works on its replies while the cluster does.
        let sent_ms = base_ms();
        source.send_encoded(requests.bytes())?;
        let of_cluster = Page { base_ms: sent_ms, replies: cluster.ask_all(&mut |it| ask(it))? };
        let replies = (0..requests.count()).map(|_| source.reply()).collect::<Result<_, _>>()?;
        let of_source = Page { base_ms: sent_ms, replies };
        // A key that has expired on one side between the two reads counts as absent on both.
        let now_ms = wall_ms();
        let mut sides = [
            of_source.fingerprints(places, now_ms).context("can't read a key of the source")?,
            of_cluster.fingerprints(places, now_ms).context("can't read a key of the cluster")?,
        ];
        for (place, [_, dump, _]) in places.iter().zip(of_source.of_keys()) {
            verdicts.push(Verdict {
                difference: difference(sides.each_mut().map(|it| it.remove(place)), error_ms),
                is_large: dump.as_bytes().is_some_and(|bytes| bytes.len() > LARGE_BYTES),
            });
        }
    }
    Ok(verdicts)
}

impl Page {
    fn of_keys(&self) -> &[[Value; COMMANDS_PER_KEY]] {
        self.replies.as_chunks().0
    }

    /// The fingerprints of the keys that exist at `now_ms`.
    fn fingerprints(
        &self,
        places: &[Place],
        now_ms: u64,
    ) -> anyhow::Result<BTreeMap<Place, Fingerprint>> {
        let mut writer = None;
        for (place, replies) in places.iter().zip(self.of_keys()) {
            if let Some(error) = replies.iter().find(|reply| reply.as_error().is_some()) {
                bail!("{}{}", place.label(), for_people(error));
            }
            // The time is -2 for a key that has just gone, and -1 for one without expiry.
            let [_, Value::Bulk(dump), Value::Integer(time @ -1..)] = replies else { continue };
            let payload = Payload::open(dump).with_context(|| place.label() + "a damaged dump")?;
            let expires_at_ms = u64::try_from(*time).ok().map(|time| self.base_ms + time);
            let writer = writer.get_or_insert_with(|| Writer::new(Vec::new(), payload.version));
            writer.key(place.database, &place.key, expires_at_ms, payload.body)?;
        }
        let mut fingerprints = BTreeMap::new();
        let Some(writer) = writer else { return Ok(fingerprints) };
        let file = writer.finish()?;
        let mut reader = Reader::open(Box::new(file.as_slice()))?
            .with_json()
            .with_modules(flotilla_kv::MODULE_TYPES);
        while let Some(Record::Key(key)) = reader.next_record()? {
            if let Some(fingerprint) = Fingerprint::of(&key, &mut reader, now_ms)? {
                fingerprints.insert(Place { database: key.database, key: key.name }, fingerprint);
            }
        }
        Ok(fingerprints)
    }
}
