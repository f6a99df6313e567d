//! Checks that a master of a Redis Cluster sends only keys of its own slots. Otherwise a stale
//! value could replace the owner's, and one write could count once for each master.
//!
//! An import checks each snapshot, and `import --follow` also each later command. Both do so only
//! if the source has several masters.

use anyhow::ensure;
use flotilla_kv::Args;
use flotilla_kv::command::resolve;
use flotilla_rdb::{Record, shown};
use flotilla_shard::slot_of;

use super::source::SourceFile;

/// A master's ranges of slots, ascending, both ends included.
pub(super) type Slots = Vec<(i64, i64)>;

/// Fails if a master's snapshot has a key outside these slots.
pub(super) fn check_snapshot(file: &SourceFile, slots: &Slots) -> anyhow::Result<()> {
    file.read(&mut |record, _| {
        let Record::Key(key) = record else { return Ok(()) };
        ensure!(
            has_key(slots, &key.name),
            "{} has sent the key {}, whose slot {} belongs to another master. If the slot is \
             migrating, try again afterwards; if the key is left over, delete it there. If the \
             source is Flotilla, name a node's plain port",
            file.name,
            shown(&key.name),
            slot_of(&key.name)
        );
        Ok(())
    })?;
    Ok(())
}

/// Whether a command names a key outside these slots. A command that Flotilla lacks names none.
pub(super) fn has_foreign_key(args: Args<'_>, slots: &Slots) -> bool {
    let keys = resolve(args).ok().and_then(|spec| spec.keys(args).ok());
    keys.into_iter().flatten().any(|(_, key)| !has_key(slots, key))
}

/// Whether a key is in these slots.
pub(super) fn has_key(slots: &Slots, key: &[u8]) -> bool {
    let slot = i64::from(slot_of(key).0);
    let at = slots.partition_point(|(_, last)| *last < slot);
    slots.get(at).is_some_and(|(first, _)| *first <= slot)
}
