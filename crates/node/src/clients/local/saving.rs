//! `SAVE`, `BGSAVE` and `LASTSAVE`, and their fields of `INFO`.
//!
//! A node writes no `dump.rdb`. A backup script that asks for one and waits for its completion must
//! not copy a missing or stale file. So a save fails, the time of the last save is always 0, also
//! after a restart, and `INFO` never reports a successful save.

use flotilla_resp::encode;

use super::{Change, NodeAction};

/// The Unix time of the last save: never.
pub(super) const LAST_SAVE_TIME: i64 = 0;

/// `SAVE` and `BGSAVE`.
pub(super) fn refuse(out: &mut Vec<u8>) -> Change {
    encode::error(
        out,
        "ERR Flotilla writes no dump.rdb: every acknowledged write is in the log already. Run \
         `flotilla backup` for a copy of the data",
    );
    NodeAction::NoteFailedSave.into()
}
