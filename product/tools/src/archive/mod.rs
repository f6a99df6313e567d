//! Continuous backup (P38): the files, sockets and threads around [`flotilla_archive`], which has
//! the formats and the decisions.
//!
//! An archive's bases and segments lie in a store (`store/mod.rs`).
//!
//! | step | module |
//! |---|---|
//! | the cluster sends its changes | `link` |
//! | the archiver stores them, takes bases, and deletes old files | `archiver`, `store`, `record` |
//! | a reader lists and fetches the files | `catalog`, `report`, `changes` |
//! | a restore finds the point in time that was asked for | `choice`, `flushes`, `times` |
//! | the restore replays the changes up to there on a base | `moment` |
//! | `status` shows what the archiver has reported | `health` |

pub mod changes;
pub(crate) mod choice;
pub(crate) mod health;
pub(crate) mod moment;
pub(crate) mod store;

mod archiver;
mod catalog;
mod flushes;
mod host;
mod keep;
mod link;
mod record;
mod report;
#[cfg(test)]
mod tests;
mod times;

pub(crate) use self::archiver::follow;
pub(crate) use self::catalog::is_archive;
pub(crate) use self::keep::Keep;
pub(crate) use self::report::report;
pub(crate) use self::times::{Time, time};

/// Checks the name of a reader of changes.
pub(crate) fn name(text: &str) -> Result<String, &'static str> {
    let is_plain = |it: u8| it.is_ascii_lowercase() || it.is_ascii_digit() || b"._-".contains(&it);
    let is_name = (1..=32).contains(&text.len()) && text.bytes().all(is_plain);
    is_name
        .then(|| text.to_owned())
        .ok_or("give 1 to 32 lower-case letters, digits, '.', '_' or '-'")
}
