//! A script's commands, as `INFO commandstats`, `INFO errorstats` and `MONITOR` show them.
//!
//! A script runs in a shard, but the client's node keeps the statistics. So the shard collects the
//! commands if the call asks for that, and they travel among the script's [notes](super::notes).
//! The session keeps that answer, so every list here is bounded. Counts are 4 bytes, little-endian.
//!
//! | tag | text |
//! |---|---|
//! | `N` | the calls, rejections and failures of a command, then its name |
//! | `E` | the errors with a code, then the code |
//! | `M` | a command for monitors |

use flotilla_resp::Value;
use smallvec::SmallVec;

use crate::args::{Args, ArgsBuf};
use crate::command::{Spec, by_full_name};

/// Monitors see this many bytes of one script's commands.
const SHOWN_BYTES_MAX: usize = 64 << 10;
/// The most error codes of one script, and the longest code in bytes.
const CODES_MAX: usize = 16;
const CODE_BYTES_MAX: usize = 32;

/// The notes that a node wants about a script's commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CallReport {
    /// No notes.
    #[default]
    Nothing,
    /// The counts of commands and errors.
    Counts,
    /// The counts, and the commands themselves.
    Commands,
}

/// The commands that scripts have called.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScriptCalls {
    /// The counts of each command.
    pub counts: SmallVec<CallCount, 2>,
    /// The number of errors by code, without an error that became the script's reply.
    pub errors: Vec<(Vec<u8>, u32)>,
    /// The first commands, for [`CallReport::Commands`].
    pub shown: Vec<ArgsBuf>,
    /// The bytes of all commands so far, also of those that were left out.
    shown_bytes: usize,
}

/// The counts of one command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CallCount {
    /// The command's full name.
    pub name: &'static str,
    /// The calls that were executed.
    pub calls: u32,
    /// The calls that were rejected before their execution.
    pub rejected: u32,
    /// The executed calls whose reply was an error.
    pub failed: u32,
}

impl ScriptCalls {
    /// Adds the commands of another script.
    pub fn extend(&mut self, other: Self) {
        self.counts.extend(other.counts);
        self.errors.extend(other.errors);
        self.shown.extend(other.shown);
    }

    /// Counts a command with its reply.
    pub(super) fn count(&mut self, spec: &Spec, is_executed: bool, reply: &Value) {
        let name = spec.name;
        let at = self.counts.iter().position(|count| count.name == name).unwrap_or_else(|| {
            self.counts.push(CallCount { name, calls: 0, rejected: 0, failed: 0 });
            self.counts.len() - 1
        });
        let count = &mut self.counts[at];
        let code = code_of(reply);
        let counter = if is_executed { &mut count.calls } else { &mut count.rejected };
        *counter = counter.saturating_add(1);
        count.failed = count.failed.saturating_add(u32::from(is_executed && code.is_some()));
        let Some(code) = code else { return };
        if let Some((_, errors)) = self.errors.iter_mut().find(|(known, _)| known == code) {
            *errors = errors.saturating_add(1);
        } else if self.errors.len() < CODES_MAX {
            self.errors.push((code.to_vec(), 1));
        }
    }

    /// Keeps a command for monitors.
    pub(super) fn show(&mut self, args: Args<'_>) {
        self.shown_bytes = self.shown_bytes.saturating_add(args.bytes().len());
        if self.shown_bytes <= SHOWN_BYTES_MAX {
            self.shown.push(args.into());
        }
    }

    /// Takes back the count of an error that the script returns as its own `reply`, since the
    /// client's node counts that reply.
    pub(super) fn end(&mut self, reply: &Value) {
        let code = code_of(reply);
        if let Some((_, errors)) = self.errors.iter_mut().find(|(it, _)| Some(&it[..]) == code) {
            *errors -= 1;
        }
        self.errors.retain(|(_, errors)| *errors > 0);
    }

    /// The number of notes.
    pub(super) fn note_count(&self) -> usize {
        self.counts.len() + self.errors.len() + self.shown.len()
    }

    /// Passes the tag and the text of each note to `put`.
    pub(super) fn write(&self, put: &mut impl FnMut([&[u8]; 2])) {
        let mut text = SmallVec::<u8, 64>::new();
        for CallCount { name, calls, rejected, failed } in &self.counts {
            text.clear();
            text.extend_from_slice_copy(
                [calls, rejected, failed].map(|count| count.to_le_bytes()).as_flattened(),
            );
            text.extend_from_slice_copy(name.as_bytes());
            put([b"N", &text]);
        }
        for (code, errors) in &self.errors {
            put([b"E", &[&errors.to_le_bytes(), &code[..]].concat()]);
        }
        for args in &self.shown {
            put([b"M", args.as_args().bytes()]);
        }
    }

    /// Reads a note. Returns `None` if the note is malformed.
    pub(super) fn read(&mut self, tag: &[u8], mut text: &[u8]) -> Option<()> {
        let mut number = || Some(u32::from_le_bytes(text.split_off(..4)?.try_into().ok()?));
        match tag {
            b"N" => {
                let calls = number()?;
                let rejected = number()?;
                let failed = number()?;
                let name = by_full_name(text)?.name;
                self.counts.push(CallCount { name, calls, rejected, failed });
            }
            b"E" => {
                let errors = number()?;
                self.errors.push((text.to_vec(), errors));
            }
            b"M" => self.shown.push(Args::parse(text).ok()?.into()),
            _ => return None,
        }
        Some(())
    }
}

/// The code of an error reply, such as `ERR`.
fn code_of(reply: &Value) -> Option<&[u8]> {
    let Value::Error(text) = reply else { return None };
    let code = text.split(' ').next().filter(|code| code.len() <= CODE_BYTES_MAX);
    Some(code.unwrap_or("ERR").as_bytes())
}
