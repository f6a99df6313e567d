//! Keyspace events (P18). A subscriber gets no more events than commands have run. A subscriber
//! that stays connected gets one for each answered command that follows its subscription (R3).
//! Below level 6, that holds only in a calm cluster, once the subscription has reached all nodes.

use std::collections::BTreeMap;

use flotilla_resp::Value;

use crate::acts::Key;
use crate::clock::Micros;
use crate::cluster::Cluster;
use crate::mixed::{PREFIX, Step};

/// Each of these commands has one event of its own name, which no other command has.
const COUNTED: [&str; 3] = ["append", "hincrby", "lset"];

/// The key of a message from a keyspace channel.
pub(super) fn key_in(message: &Value) -> Option<Key> {
    let Value::Array(parts) = message else { return None };
    let [.., channel, _event] = &parts[..] else { return None };
    let rest = str::from_utf8(channel.as_bytes()?).ok()?.strip_prefix("__keyspace@")?;
    let (database, name) = rest.split_once("__:")?;
    Some(Key::new(database.parse().ok()?, name))
}

#[derive(Debug, Default)]
pub(super) struct KeyEvents {
    /// The time from which the present subscriber is owed events.
    since: Option<Micros>,
    /// Whether that holds under faults too.
    is_ordered: bool,
    /// By channel and key.
    counts: BTreeMap<(Vec<u8>, Vec<u8>), Count>,
}

#[derive(Debug, Default)]
struct Count {
    possible: u64,
    owed: u64,
    /// By the present subscriber.
    received: u64,
}

impl KeyEvents {
    /// Records the reply to a subscription, which reaches the last node at `known_at`.
    pub(super) fn subscribe(&mut self, cluster: &Cluster, known_at: Micros) {
        self.is_ordered = cluster.promises_order();
        self.since = Some(if self.is_ordered { cluster.now } else { known_at });
    }

    pub(super) fn unsubscribe(&mut self) {
        self.since = None;
        self.counts.values_mut().for_each(|count| (count.owed, count.received) = (0, 0));
    }

    /// Records a command that has run or may have. `is_calm` says that its call has met no fault.
    pub(super) fn record(
        &mut self,
        step: &Step,
        reply: Option<&Value>,
        sent: Micros,
        is_calm: bool,
    ) {
        if COUNTED.contains(&step.spec.name) && reply.is_none_or(|it| it.as_error().is_none()) {
            let channel =
                format!("__keyevent@{}__:{}", step.args.as_args().database(), step.spec.name);
            let count = self.counts.entry((channel.into(), step.words()[1].into())).or_default();
            count.possible += 1;
            let is_owed = self.since.is_some_and(|at| at < sent) && (self.is_ordered || is_calm);
            count.owed += u64::from(reply.is_some() && is_owed);
        }
    }

    pub(super) fn receive(&mut self, channel: &[u8], key: &[u8]) {
        let event = channel.rsplit(|&byte| byte == b':').next();
        let is_counted = COUNTED.iter().any(|name| event == Some(name.as_bytes()));
        if is_counted && key.starts_with(PREFIX.as_bytes()) {
            self.counts.entry((channel.into(), key.into())).or_default().received += 1;
        }
    }

    /// Checks the counts at the end of a run. Returns the number of events.
    pub(super) fn check(&self) -> Result<u64, String> {
        let check = |((channel, key), count): (&(Vec<u8>, Vec<u8>), &Count)| {
            if (count.owed..=count.possible).contains(&count.received) {
                return Ok(count.received);
            }
            Err(format!(
                "{} of {} has a wrong {count:?}",
                channel.escape_ascii(),
                key.escape_ascii()
            ))
        };
        self.counts.iter().map(check).sum()
    }
}
