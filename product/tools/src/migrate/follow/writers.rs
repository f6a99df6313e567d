//! Tells the writes of the source's clients, which delay a cut-over, from its expiries.
//!
//! The stream has the same `DEL` for both. With all keys, the source's count of changes tells them
//! apart (`stream.rs`). With a selection, the source's other workloads keep raising that count. So
//! the cluster is asked instead: a removal is a client's if its key or field had time left.

use std::time::{Duration, Instant};

use flotilla_kv::{Args, ArgsBuf};
use flotilla_rdb::shown;
use flotilla_resp::Value;

use super::Importer;
use super::stream::Unit;
use crate::migrate::replay::is_among;

/// Redis sends these commands when keys or fields expire, or when it evicts.
const REMOVALS: [&[u8]; 3] = [b"del", b"unlink", b"hdel"];
/// A key with less time left may have expired by the source's clock.
const CLOCK_ERROR_MS: i64 = 1_000;
/// For this long, a client's write is a better example than a removal of unknown cause.
const EXAMPLE_LIFETIME: Duration = Duration::from_secs(2);

/// The writes of one batch, as a cut-over sees them.
pub(super) struct Writes {
    /// Whether a client has certainly written.
    pub(super) are_of_client: bool,
    /// A write that may delay a cut-over, in words.
    pub(super) example: Option<String>,
}

impl Importer<'_> {
    /// Judges units before the cluster gets them. A source that `is_evicting` removes keys that
    /// have time left.
    pub(super) fn judge(&mut self, units: &[Unit], is_evicting: bool) -> anyhow::Result<Writes> {
        let commands: Vec<_> = units.iter().flat_map(|unit| &unit.commands).collect();
        let refused = units.iter().flat_map(|unit| &unit.refused).map(|(command, ..)| command);
        let mut all = commands.iter().copied().chain(refused);
        let mut of_client = all.rfind(|command| !is_among(command.as_args(), &REMOVALS));
        if of_client.is_none() && !self.selection.is_all() && !is_evicting {
            of_client = self.early_removal(&commands)?;
        }
        if of_client.is_some() {
            self.client_wrote_at = Some(Instant::now());
        }
        let is_example_old = self.client_wrote_at.is_none_or(|at| at.elapsed() > EXAMPLE_LIFETIME);
        let example = of_client.or(commands.last().copied().filter(|_| is_example_old));
        Ok(Writes {
            are_of_client: of_client.is_some(),
            example: example.map(|it| describe(it.as_args())),
        })
    }

    /// One of these removals whose first key or field is not about to expire.
    fn early_removal<'a>(
        &mut self,
        removals: &[&'a ArgsBuf],
    ) -> anyhow::Result<Option<&'a ArgsBuf>> {
        if removals.is_empty() {
            return Ok(None);
        }
        let replies = self.cluster.pipe.ask_all(&mut |requests| {
            for args in removals.iter().map(|removal| removal.as_args()) {
                let [key, field] = [1, 2].map(|at| args.get(at).unwrap_or_default());
                requests.select(args.database());
                if is_among(args, &[b"hdel"]) {
                    requests.push(&[b"HPTTL", key, b"FIELDS", b"1", field]);
                } else {
                    requests.push(&[b"PTTL", key]);
                }
            }
            requests.select(0);
        })?;
        let times = replies.iter().skip(1).step_by(2);
        let early = removals.iter().zip(times).find(|(_, time)| has_time_left(time));
        Ok(early.map(|(removal, _)| *removal))
    }
}

/// Reads a reply to `PTTL` or `HPTTL`, in which -1 means no expiry.
fn has_time_left(reply: &Value) -> bool {
    match reply {
        Value::Integer(left_ms) => *left_ms == -1 || *left_ms > CLOCK_ERROR_MS,
        Value::Array(fields) => fields.iter().any(has_time_left),
        _ => false,
    }
}

/// A command's name, first argument and database. Values may be secret, and are left out.
fn describe(args: Args<'_>) -> String {
    let name = args.get(0).unwrap_or_default().to_ascii_uppercase();
    let key = args.get(1).map_or_default(|key| format!(" {}", shown(key)));
    format!("{}{key} in database {}", name.escape_ascii(), args.database())
}
