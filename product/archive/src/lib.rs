//! Continuous backup (P38): an archive is backups plus the stream of changes, in files.
//!
//! | file | contents |
//! |---|---|
//! | `archive.json` | the format, the cluster's id, the writer's lease, and the end that was stored |
//! | `CHAIN/base/AFTER/…` | a base backup, with all changes up to the tick `AFTER` |
//! | `CHAIN/log/HOUR/AFTER-END` | a segment: the changes after the tick `AFTER`, up to `END` |
//!
//! A tick's id is its time of day in milliseconds, unless that would not exceed the previous id.
//!
//! A chain is named by the id at which it began. Only ids give the order, since clocks can be set
//! back: a segment's name ends with `-at-TIME` if its last id is not its time. A segment's name
//! always means the same changes, so a repeated write does no harm.
//!
//! This crate does no IO and reads no clock, so that the simulator can run it. The files, sockets
//! and threads are in `product/tools/src/archive`.
//!
//! | step | type |
//! |---|---|
//! | the cluster sends ticks with their changes | [`Start`], [`Incoming`], [`TickChanges`] |
//! | the archiver cuts them into segments, spools and uploads these | [`Cutter`], [`Archiver`] |
//! | the names say which times can be restored | [`Catalog`], [`Restorable`] |
//! | a time of day becomes the id of a change | [`TimeSearch`] |
//! | that id goes back to a state of the single order | [`MomentSearch`] |
//! | a restore replays the changes up to that id on a base | [`ChangeFilter`] |

mod archiver;
mod catalog;
mod clock;
mod filter;
mod moments;
mod segment;
mod stream;
mod tick;

pub use self::archiver::Archiver;
pub use self::catalog::{BaseBackup, Catalog, Restorable, Span};
pub use self::clock::{TICK_PAUSE_MS_MAX, TimeSearch};
pub use self::filter::ChangeFilter;
pub use self::moments::MomentSearch;
pub use self::segment::{Block, Cutter, Point, Segment};
pub use self::stream::{Ack, Gone, Incoming, MalformedTick, Start, continuation};
pub use self::tick::{Change, ChangeId, TickChanges};
