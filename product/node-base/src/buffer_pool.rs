//! A pool of reusable buffers for commands and outgoing bytes. The node keeps a client's command
//! until its reply arrives, and sends each reply in a buffer of its own.
//!
//! The pool only saves allocations: any buffer may be dropped instead of returned. The limits below
//! bound the pool to 4 MiB, so one long value does not stay allocated. The node drops the whole
//! pool when its memory budget is exceeded.

use flotilla_kv::args::{Args, ArgsBuf};

/// The maximum number of pooled commands, and of pooled short buffers.
const POOLED_MAX: usize = 1_024;
/// The largest capacity of a short buffer, bytes.
const SHORT_BYTES_MAX: usize = 1 << 10;
/// The capacity of all pooled long buffers together, bytes.
const LONG_POOLED_BYTES_MAX: usize = 2 << 20;
/// The largest capacity of a pooled buffer, bytes.
const LONG_BYTES_MAX: usize = 256 << 10;

/// Free buffers for future commands and outgoing bytes.
#[derive(Debug, Default)]
pub struct BufferPool {
    commands: Vec<ArgsBuf>,
    short: Vec<Vec<u8>>,
    long: Vec<Vec<u8>>,
    long_bytes: usize,
}

impl BufferPool {
    /// The capacity of all buffers, bytes.
    pub fn capacity(&self) -> usize {
        let of_bytes = self.short.iter().chain(&self.long).map(Vec::capacity);
        self.commands.iter().map(ArgsBuf::capacity).chain(of_bytes).sum()
    }

    /// Returns a command buffer, which may still contain an earlier command.
    #[inline]
    pub fn command(&mut self) -> ArgsBuf {
        self.commands.pop().unwrap_or_default()
    }

    /// Copies a command into a pooled buffer.
    pub fn copy(&mut self, args: Args<'_>) -> ArgsBuf {
        let mut copy = self.command();
        copy.copy_from(args);
        copy
    }

    /// Returns the buffer of a completed command to the pool.
    #[inline]
    pub fn put_command(&mut self, args: ArgsBuf) {
        if self.commands.len() < POOLED_MAX && args.capacity() <= SHORT_BYTES_MAX {
            self.commands.push(args);
        }
    }

    /// Returns an empty buffer suited for about `length` bytes.
    pub fn bytes(&mut self, length: usize) -> Vec<u8> {
        // A vector grows by doubling, and should still count as short when it returns.
        if length < SHORT_BYTES_MAX / 2 { self.short() } else { self.long() }
    }

    /// Returns an empty short buffer.
    pub fn short(&mut self) -> Vec<u8> {
        self.short.pop().unwrap_or_default()
    }

    /// Returns an empty long buffer.
    fn long(&mut self) -> Vec<u8> {
        let bytes = self.long.pop().unwrap_or_default();
        self.long_bytes -= bytes.capacity();
        bytes
    }

    /// Returns a buffer to the pool after its bytes were sent.
    #[inline(always)]
    pub fn put_bytes(&mut self, mut bytes: Vec<u8>) {
        bytes.clear();
        match bytes.capacity() {
            1..=SHORT_BYTES_MAX if self.short.len() < POOLED_MAX => self.short.push(bytes),
            0..=SHORT_BYTES_MAX => {}
            long if long <= LONG_BYTES_MAX && self.long_bytes + long <= LONG_POOLED_BYTES_MAX => {
                self.long_bytes += long;
                self.long.push(bytes);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_more_commands_are_kept_than_are_worth_it() {
        let mut pool = BufferPool::default();
        let large = vec![b'x'; 2 * SHORT_BYTES_MAX];
        pool.put_command(ArgsBuf::from_slices(&[b"SET", b"k", &large]));
        assert!(pool.commands.is_empty());
        let small = ArgsBuf::from_slices(&[b"GET", b"k"]);
        (0..2 * POOLED_MAX).for_each(|_| pool.put_command(small.clone()));
        assert_eq!(pool.commands.len(), POOLED_MAX);
        let other = ArgsBuf::from_slices(&[b"SET", b"key", b"value"]);
        assert_eq!(pool.copy(other.as_args()), other, "the previous command is gone");
        assert_eq!(pool.commands.len(), POOLED_MAX - 1);
    }

    #[test]
    fn no_more_bytes_are_kept_than_are_worth_it() {
        let mut pool = BufferPool::default();
        for length in [0, 5, SHORT_BYTES_MAX + 1, LONG_BYTES_MAX + 1] {
            (0..2 * POOLED_MAX).for_each(|_| pool.put_bytes(vec![b'x'; length]));
        }
        assert_eq!(pool.short.len(), POOLED_MAX);
        assert_eq!(pool.long.len(), LONG_POOLED_BYTES_MAX / (SHORT_BYTES_MAX + 1));
        for bytes in [pool.short(), pool.long()] {
            assert!(bytes.is_empty() && bytes.capacity() > 0, "empty, but with capacity");
        }
    }
}
