//! Writes a large collection in parts, so that a transient error repeats only one part.
//!
//! A failed attempt may have applied any of a part's commands. The commands for hashes, sets and
//! sorted sets are idempotent. A list is first trimmed to the earlier parts. A stream rejects an id
//! below its last one, so its parts are transactions, which leave no gaps.

use flotilla_resp::{Value, encode_command};

use super::batch::Item;
use super::pipe::{Pipe, Requests};
use super::write::{check_replies, in_database};

/// A part is full at this size in bytes, which a node applies well within its time limit.
const PART_BYTES: usize = 256 << 10;

/// The commands that build a collection.
#[derive(Clone, Debug, Default)]
pub(crate) struct Parts {
    all: Vec<Part>,
    /// The number of list elements in all parts.
    list_length: usize,
    is_stream: bool,
}

#[derive(Clone, Debug, Default)]
struct Part {
    /// The encoded commands, and their number.
    commands: (Vec<u8>, usize),
    /// The number of list elements in the earlier parts.
    list_length_before: usize,
}

impl Parts {
    /// Adds the next command.
    pub(super) fn push(&mut self, words: &[&[u8]]) {
        if self.all.last().is_none_or(|part| part.commands.0.len() >= PART_BYTES) {
            self.all.push(Part { list_length_before: self.list_length, ..Part::default() });
        }
        let (bytes, count) = &mut self.all.last_mut().expect("there is a part").commands;
        encode_command(words, bytes);
        *count += 1;
        match words {
            [b"RPUSH", _key, elements @ ..] => self.list_length += elements.len(),
            [b"XADD", ..] => self.is_stream = true,
            _ => {}
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.all.iter().map(|part| part.commands.0.len()).sum()
    }

    /// Adds the commands of the first part.
    pub(super) fn first(&self, requests: &mut Requests) {
        self.all.iter().take(1).for_each(|part| requests.extend(&part.commands));
    }

    /// Writes the parts after the first, one after the other.
    pub(super) fn write_rest(&self, pipe: &mut Pipe, item: &Item) -> anyhow::Result<()> {
        for part in self.all.iter().skip(1) {
            let mut attempts = 0;
            let replies = pipe.ask_all(&mut |requests| {
                attempts += 1;
                in_database(item, requests, |requests| self.attempt(part, item, requests));
            })?;
            check_replies(item, &replies)?;
            // A transaction that is repeated may find its entries and groups there. The comparison
            // at the end of the restore finds every other error.
            for reply in replies.iter().filter(|_| attempts == 1) {
                if let Value::Array(replies) = reply {
                    check_replies(item, replies)?;
                }
            }
        }
        Ok(())
    }

    fn attempt(&self, part: &Part, item: &Item, requests: &mut Requests) {
        if let Some(last) = part.list_length_before.checked_sub(1) {
            requests.push(&[b"LTRIM", &item.key, b"0", last.to_string().as_bytes()]);
        }
        if self.is_stream {
            requests.push(&[b"MULTI"]);
        }
        requests.extend(&part.commands);
        if self.is_stream {
            requests.push(&[b"EXEC"]);
        }
    }
}
