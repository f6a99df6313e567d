//! The log of recent denials, for `ACL LOG`.
//!
//! Each node has its own log, in memory only, and adds the denials of its clients. As in Redis, a
//! denial that equals a recent one is counted in that entry, which moves to the front. So a client
//! that repeats a command does not displace the other entries.
//!
//! Clients cause the entries, so their number and the length of their names are limited.

use std::collections::VecDeque;

use crate::limits::{ENTRIES_MAX, OBJECT_BYTES_MAX};

/// The log has at most this many entries, whatever `acllog-max-len` allows.
const LEN_MAX: usize = 10_000;

/// An identical denial within this many milliseconds is merged into the existing entry.
const SAME_WITHIN_MS: u64 = 60_000;

/// The number of newest entries that are searched for an identical denial.
const LOOKED_AT: usize = 10;

/// The entries of `ACL LOG`, newest first.
#[derive(Clone, Debug)]
pub struct AccessLog {
    entries: VecDeque<Entry>,
    /// The number of entries created since the node started, which is also the next entry's id.
    count: u64,
    /// The setting `acllog-max-len`.
    pub max_len: usize,
    /// The number of denials for each [`Reason`], also of those whose entries are gone.
    totals: [u64; 4],
}

impl Default for AccessLog {
    fn default() -> Self {
        Self { entries: VecDeque::new(), count: 0, max_len: ENTRIES_MAX, totals: [0; _] }
    }
}

/// The kind of object that was denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// A command.
    Command,
    /// A key of a command.
    Key,
    /// A channel of a command.
    Channel,
    /// An authentication attempt.
    Auth,
}

/// The context of the denied request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DenialContext {
    /// A client's own command, outside transactions and scripts.
    TopLevel,
    /// In a transaction.
    Multi,
    /// In a script.
    Lua,
}

/// A denied request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denial {
    /// The kind of object that was denied.
    pub reason: Reason,
    /// The context of the request.
    pub place: DenialContext,
    /// The name of the command, key or channel; `AUTH` for an authentication attempt.
    pub object: Vec<u8>,
    /// The user name.
    pub user: Vec<u8>,
    /// The number of consecutive identical denials.
    pub count: u64,
}

/// A log entry for one denial, or for several identical ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The entry's id on this node, from 0.
    pub id: u64,
    /// The number of denials.
    pub count: u64,
    /// The kind of object that was denied.
    pub reason: Reason,
    /// The context of the request.
    pub place: DenialContext,
    /// The name of the command, key or channel; `AUTH` for an authentication attempt.
    pub object: Vec<u8>,
    /// The user name.
    pub user: Vec<u8>,
    /// The `CLIENT LIST` line of the most recently denied client.
    pub client: String,
    /// The time of the first denial, in Unix milliseconds.
    pub first_ms: u64,
    /// The time of the last denial, in Unix milliseconds.
    pub last_ms: u64,
}

impl AccessLog {
    /// Records a denial for `client`. `now_ms` is the time of the last occurrence, in Unix
    /// milliseconds.
    pub fn add(&mut self, denial: Denial, client: String, now_ms: u64) {
        let Denial { reason, place, mut object, mut user, count } = denial;
        self.totals[reason as usize] += count;
        for name in [&mut object, &mut user] {
            name.truncate(OBJECT_BYTES_MAX);
            name.shrink_to_fit();
        }
        let is_same = |entry: &Entry| {
            (entry.reason, entry.place) == (reason, place)
                && entry.last_ms.abs_diff(now_ms) <= SAME_WITHIN_MS
                && (&entry.object, &entry.user) == (&object, &user)
        };
        let known = self.entries.iter().take(LOOKED_AT).position(is_same);
        let known = known.and_then(|at| self.entries.remove(at));
        let entry = known.unwrap_or_else(|| {
            self.count += 1;
            Entry {
                id: self.count - 1,
                count: 0,
                reason,
                place,
                object,
                user,
                client: String::new(),
                first_ms: now_ms,
                last_ms: now_ms,
            }
        });
        let entry = Entry { count: entry.count + count, client, last_ms: now_ms, ..entry };
        self.entries.push_front(entry);
        self.entries.truncate(self.max_len.min(LEN_MAX));
    }

    /// The number of denials for a reason since the start. As in Redis, nothing resets it.
    pub fn total(&self, reason: Reason) -> u64 {
        self.totals[reason as usize]
    }

    /// The entries, newest first.
    pub fn entries(&self) -> impl ExactSizeIterator<Item = &Entry> {
        self.entries.iter()
    }

    /// Removes all entries.
    pub fn clear(&mut self) {
        self.entries = VecDeque::new();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn denial(reason: Reason, object: &str) -> Denial {
        let (place, user) = (DenialContext::TopLevel, b"ann".to_vec());
        Denial { reason, place, object: object.into(), user, count: 1 }
    }

    #[test]
    fn the_same_again_counts_in_one_entry() {
        let mut log = AccessLog::default();
        let mut deny = |reason, object: &str, now_ms| {
            log.add(denial(reason, object), format!("id={now_ms}"), now_ms);
        };
        deny(Reason::Command, "get", 0);
        deny(Reason::Key, "get", 1);
        deny(Reason::Command, "get", 60_000);
        deny(Reason::Key, "get", 60_002);
        let seen: Vec<_> = log.entries().map(|it| (it.id, it.count, it.client.as_str())).collect();
        assert_eq!(seen, [(2, 1, "id=60002"), (0, 2, "id=60000"), (1, 1, "id=1")]);
    }

    #[test]
    fn it_keeps_the_newest_entries() {
        let mut log = AccessLog::default();
        for number in 0..1_000_u64 {
            let key = number.to_string().repeat(1_000);
            log.add(denial(Reason::Key, &key), String::new(), number);
        }
        assert_eq!((log.entries().len(), log.total(Reason::Key)), (ENTRIES_MAX, 1_000));
        assert!(log.entries().all(|it| it.object.len() <= OBJECT_BYTES_MAX));
        assert_eq!(log.entries().next().map(|it| it.id), Some(999));
        log.clear();
        assert_eq!(log.entries().len(), 0);
    }

    #[test]
    fn long_names_keep_no_memory() {
        let mut log = AccessLog::default();
        let name = "x".repeat(100 * OBJECT_BYTES_MAX);
        let denied = Denial { user: name.as_bytes().to_vec(), ..denial(Reason::Auth, &name) };
        log.add(denied, String::new(), 0);
        let entry = log.entries().next().expect("the denial is logged");
        assert!(entry.object.capacity() + entry.user.capacity() < 4 * OBJECT_BYTES_MAX);
    }
}
