//! The calls that only Linux has. `portable.rs` has the same items for other Unix systems.

use std::fs::File;
use std::io;
use std::os::fd::BorrowedFd;

use flotilla_storage::BLOCK;
use rustix::fs::{
    Advice, AtFlags, FallocateFlags, IFlags, StatxFlags, fadvise, fallocate, fstatfs,
    ioctl_getflags, ioctl_setflags, statx,
};
use rustix::time::ClockId;

/// A clock that also runs while the machine is suspended.
pub(crate) const LEASE_CLOCK: ClockId = ClockId::Boottime;
/// The flag of `open` for IO that bypasses the page cache.
pub(crate) const DIRECT_FLAG: Option<i32> = Some(libc::O_DIRECT);

/// The file system type that `statfs` reports for btrfs.
const BTRFS: u32 = 0x9123_683e;

/// Whether direct IO accepts block-aligned buffers and offsets. True if the kernel does not report
/// alignments (before 6.1); a trial write then decides.
pub(crate) fn supports_block_alignment(file: &File) -> bool {
    let asked = StatxFlags::DIOALIGN;
    let found = statx(file, "", AtFlags::EMPTY_PATH, asked).ok();
    let reported = found.filter(|found| found.stx_mask & asked.bits() != 0);
    reported.is_none_or(|found| alignment_fits(found.stx_dio_mem_align, found.stx_dio_offset_align))
}

/// An alignment of 0 means that O_DIRECT is unsupported.
fn alignment_fits(memory: u32, offset: u32) -> bool {
    let fits = |alignment: u32| alignment > 0 && (BLOCK as u32).is_multiple_of(alignment);
    fits(memory) && fits(offset)
}

/// Gives a file `bytes` of space that reads as zeros, without writing to it.
pub(crate) fn preallocate(file: &File, bytes: u64) -> io::Result<()> {
    Ok(fallocate(file, FallocateFlags::empty(), 0, bytes)?)
}

/// Drops a file's cached pages.
pub(crate) fn drop_cached_pages(file: &File) -> io::Result<()> {
    Ok(fadvise(file, 0, None, Advice::DontNeed)?)
}

/// Makes a client of NFS forget its listing of a directory, by asking for the attributes.
pub(crate) fn refresh_listing(directory: BorrowedFd<'_>) -> io::Result<()> {
    let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_FORCE_SYNC;
    statx(directory, "", flags, StatxFlags::BASIC_STATS)?;
    Ok(())
}

/// Lets a directory's future files be overwritten in place. Of the file systems that copy on write,
/// only btrfs offers that.
pub(crate) fn disable_copy_on_write(directory: &File) -> io::Result<()> {
    if fstatfs(directory)?.f_type as u32 != BTRFS {
        return Ok(());
    }
    let flags = ioctl_getflags(directory)?;
    Ok(ioctl_setflags(directory, flags | IFlags::NOCOW)?)
}

/// Names the space in which this process's id counts: the kernel's boot, and the PID namespace.
pub(crate) fn machine() -> Option<String> {
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let namespace = rustix::fs::stat("/proc/self/ns/pid").ok()?.st_ino;
    Some(format!("{}-{namespace}", boot.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_must_be_multiples_of_what_the_file_system_wants() {
        assert!(alignment_fits(512, 512) && alignment_fits(4, 4096));
        assert!(!alignment_fits(512, 8192) && !alignment_fits(512, 0));
    }
}
