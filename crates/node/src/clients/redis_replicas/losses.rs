//! Names the keys that a Redis replica can't hold exactly, in the node's log.

use std::collections::BTreeSet;

use flotilla_lua::sha1;
use flotilla_rdb::shown;

use crate::context::Context;
use crate::event::Notice;

/// After this many different warnings, a key may be named again.
const REMEMBERED_MAX: usize = 100_000;

/// The warnings about one replica.
#[derive(Debug, Default)]
pub(super) struct Losses {
    pub(super) count: u64,
    hashes: BTreeSet<[u8; 20]>,
}

impl Losses {
    /// Warns of a loss, unless the same warning was given before.
    pub(super) fn warn(&mut self, cx: &mut Context, remote: &str, key: (u8, &[u8]), loss: &[u8]) {
        let (database, key) = key;
        if self.hashes.len() == REMEMBERED_MAX {
            self.hashes.clear();
        }
        if self.hashes.insert(sha1(&[&[database], loss, key].concat())) {
            self.count += 1;
            let (key, loss) = (shown(key), String::from_utf8_lossy(loss));
            cx.notice(Notice::Warning(format!(
                "Redis replica {remote}: key {key} in database {database}: {loss}"
            )));
        }
    }
}
