//! Users, functions and loaded scripts: an acknowledged change counts on every node (P16, P19).
//!
//! Each record of metadata is a regular register [Lamport, 1986]. A call may see any version that
//! was sent before the call's reply, unless a later change was acknowledged before the call was
//! sent.

use flotilla_kv::command::Flag;
use std::collections::BTreeMap;

use crate::clock::Micros;
use crate::mixed::composer::is_publish;
use crate::mixed::{KEYS, Step};

/// A record that sessions change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MetadataRecord {
    /// The library of functions.
    Library,
    /// The loaded script.
    Script,
    /// The restricted user, with a password and [`Permissions`] that follow from the version.
    User,
    /// Another user's permission for the channel with this number.
    Grant(u64),
    /// The password of the user `default`.
    Password,
}

impl MetadataRecord {
    /// Whether only one call writes this version of the record, and so certainly changes it.
    pub(crate) fn is_new_in(self, version: u64) -> bool {
        version > 0 && matches!(self, Self::Library | Self::User | Self::Grant(_))
    }
}

/// The permissions of the restricted user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Permissions {
    All,
    NoWrites,
    /// All keys of a generation but the last.
    SomeKeys,
    NoChannels,
}

impl Permissions {
    pub(crate) fn of(version: u64) -> Self {
        [Self::All, Self::NoWrites, Self::SomeKeys, Self::NoChannels][version as usize % 4]
    }

    /// The rules for `ACL SETUSER`.
    pub(crate) fn rules(self) -> &'static str {
        match self {
            Self::All => "~* &* +@all",
            Self::NoWrites => "~* &* +@all -@write",
            Self::SomeKeys => "~*:[abc] &* +@all",
            Self::NoChannels => "~* +@all",
        }
    }

    pub(crate) fn allows(self, step: &Step) -> bool {
        let args = step.args.as_args();
        match self {
            Self::All => true,
            Self::NoWrites => !step.spec.has(Flag::Write),
            // As in Redis, only the named keys count, and not those that their rules reach.
            Self::SomeKeys if step.spec.has_keys() && step.spec.may_use_partners(args) => {
                let mut keys = step.spec.keys(args).into_iter().flatten();
                keys.all(|(_, key)| matches!(key, [.., b':', b'a'..=b'c']))
            }
            Self::SomeKeys => self.allows_declaring(step),
            Self::NoChannels => !is_publish(step.spec),
        }
    }

    /// Whether a script may declare all keys that a step can reach.
    pub(crate) fn allows_declaring(self, step: &Step) -> bool {
        self != Self::SomeKeys || step.keys >> (KEYS - 1) == 0
    }
}

#[derive(Clone, Copy, Debug)]
struct Change {
    /// 0 if the change removes the record.
    version: u64,
    sent: Micros,
    /// The end of time while the outcome is unknown.
    acknowledged: Micros,
}

/// The state before all changes: no record exists.
const INITIAL: Change = Change { version: 0, sent: 0, acknowledged: 0 };

/// The changes of all records that may have been applied, by their calls' numbers.
#[derive(Debug, Default)]
pub(crate) struct MetadataChanges(BTreeMap<MetadataRecord, BTreeMap<u64, Change>>);

impl MetadataChanges {
    /// Records that a call with a change was sent.
    pub(crate) fn send(&mut self, record: MetadataRecord, call: u64, version: u64, now: Micros) {
        let change = Change { version, sent: now, acknowledged: Micros::MAX };
        self.0.entry(record).or_default().insert(call, change);
    }

    /// Records that the change was acknowledged.
    pub(crate) fn acknowledge(&mut self, record: MetadataRecord, call: u64, now: Micros) {
        self.0.entry(record).or_default().entry(call).and_modify(|it| it.acknowledged = now);
    }

    /// Records that the change was not applied.
    pub(crate) fn refuse(&mut self, record: MetadataRecord, call: u64) {
        self.0.entry(record).or_default().remove(&call);
    }

    /// The last moment at which a call can be sent and still see a version that `is_wanted`
    /// accepts; `None` if there has never been such a version.
    pub(crate) fn visible_until(
        &self,
        record: MetadataRecord,
        is_wanted: impl Fn(u64) -> bool,
    ) -> Option<Micros> {
        self.visible_without(record, None, is_wanted)
    }

    /// The last moment at which a call that removes the record can be sent and find none.
    pub(crate) fn absent_until(&self, record: MetadataRecord, call: u64) -> Option<Micros> {
        self.visible_without(record, Some(call), |version| version == 0)
    }

    fn visible_without(
        &self,
        record: MetadataRecord,
        call: Option<u64>,
        is_wanted: impl Fn(u64) -> bool,
    ) -> Option<Micros> {
        let all = || self.0.get(&record).into_iter().flatten();
        let changes = || all().filter(|(it, _)| Some(**it) != call).map(|(_, change)| change);
        let wanted = [&INITIAL].into_iter().chain(changes()).filter(|it| is_wanted(it.version));
        let latest = wanted.map(|it| it.acknowledged).max()?;
        let later = changes().filter(|it| it.sent > latest);
        Some(later.map(|it| it.acknowledged).min().unwrap_or(Micros::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_is_visible_until_a_later_change_is_acknowledged() {
        let (mut metadata, user) = (MetadataChanges::default(), MetadataRecord::User);
        // Change 3 overlaps change 2, change 4 has no reply, and change 5 is refused.
        for (version, sent) in [(1, 10), (2, 30), (3, 35), (4, 36), (5, 60)] {
            metadata.send(user, version, version, sent);
        }
        for (call, now) in [(1, 20), (2, 40), (3, 50)] {
            metadata.acknowledge(user, call, now);
        }
        metadata.refuse(user, 5);
        let until = [0, 1, 2, 3, 4, 5].map(|it| metadata.visible_until(user, |other| other == it));
        let never = Some(Micros::MAX);
        assert_eq!(until, [Some(20), Some(40), never, never, never, None]);
    }
}
