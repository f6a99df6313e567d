//! The items of `linux.rs` for other Unix systems, which lack those calls.
//!
//! Each caller has a plain way without its call, since Linux may refuse the call too:
//!
//! | without | the crate |
//! |---|---|
//! | direct IO | writes, and then syncs; on macOS, Rust's sync is `F_FULLFSYNC` |
//! | preallocation | fills each new segment with zeros |
//! | a way to drop cached pages | trusts the cache, so a failed sync calls for a reboot |
//! | a way to refresh a listing | trusts the listing, so the directory must not be on NFS |
//! | overwrites in place | may fail a write on a full disk that copies on write, as on ZFS |
//! | a name for the machine | challenges a crashed owner's claim, which takes a second |

use std::fs::File;
use std::io;
use std::os::fd::BorrowedFd;

use rustix::time::ClockId;

pub(crate) const LEASE_CLOCK: ClockId = ClockId::Monotonic;
pub(crate) const DIRECT_FLAG: Option<i32> = None;

pub(crate) fn supports_block_alignment(_: &File) -> bool {
    false
}

pub(crate) fn preallocate(_: &File, _: u64) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(crate) fn drop_cached_pages(_: &File) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(crate) fn refresh_listing(_: BorrowedFd<'_>) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

#[expect(clippy::unnecessary_wraps, reason = "the call can fail on Linux")]
pub(crate) fn disable_copy_on_write(_: &File) -> io::Result<()> {
    Ok(())
}

pub(crate) fn machine() -> Option<String> {
    None
}
