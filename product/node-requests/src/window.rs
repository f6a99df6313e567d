//! Flow control for long commands: limits their bytes in flight so that none times out.
//!
//! A request times out a few seconds after it enters its queue. The shards' throughput depends on
//! disks, network and other load, so the window adapts: it halves when replies to long commands are
//! slow, and grows with each quick reply. Short commands bypass the window; the queues limit their
//! number.
//!
//! One window serves all of a node's queues. A command that the window does not admit stays with
//! its client, outside the queue, where its timeout has not begun.

use flotilla_raft::Time;

use crate::queue::RequestQueue;
use crate::queues::RequestQueues;

/// A command of at least this many bytes is long.
pub(crate) const LONG_BYTES: usize = 64 << 10;
/// The initial window, bytes.
const INITIAL_BYTES: usize = 8 << 20;
/// The smallest and the largest window, bytes. A single command is always admitted.
const MIN_BYTES: usize = 1 << 20;
const MAX_BYTES: usize = 64 << 20;
/// Slower replies shrink the window, microseconds.
const SLOW_MICROS: u64 = 500_000;
/// Faster replies grow the window, microseconds. Between the two times the window stays as it is.
const QUICK_MICROS: u64 = 200_000;

/// The window of a node.
#[derive(Debug)]
pub(crate) struct Window {
    /// The most bytes of long writes that may be pending.
    bytes: usize,
    /// When the window last shrank. Requests from before then cannot shrink it again.
    shrunk_at: Time,
}

impl Default for Window {
    fn default() -> Self {
        Self { bytes: INITIAL_BYTES, shrunk_at: Time(0) }
    }
}

impl Window {
    /// Whether a long command of `bytes` may enter a request queue.
    pub(crate) fn admits(&self, bytes: usize, queues: &RequestQueues) -> bool {
        self.fits(bytes, queues.active().map(RequestQueue::long_bytes).sum())
    }

    fn fits(&self, bytes: usize, pending_bytes: usize) -> bool {
        // A command above the whole window must not wait for ever.
        pending_bytes == 0 || pending_bytes + bytes <= self.bytes
    }

    /// Adjusts the window after the reply to a long command submitted at `submitted_at`.
    pub(crate) fn on_answer(&mut self, bytes: usize, submitted_at: Time, now: Time) {
        let took = now.since(submitted_at);
        // All requests of one congestion are slow, and must halve the window only once.
        if took > SLOW_MICROS && submitted_at >= self.shrunk_at {
            self.bytes = (self.bytes / 2).max(MIN_BYTES);
            self.shrunk_at = now;
        } else if took < QUICK_MICROS {
            // A whole window of quick replies grows the window by half.
            self.bytes = (self.bytes + bytes / 2).min(MAX_BYTES);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const VALUE: usize = 8 << 20;

    /// Simulates shards with the given throughput under saturating load. Returns the longest
    /// latency once the window is stable.
    fn longest(bytes_per_second: u64) -> u64 {
        let mut window = Window::default();
        let (mut now, mut open, mut longest) = (0, VecDeque::new(), 0);
        let each = VALUE as u64 * 1_000_000 / bytes_per_second;
        let count = 60_000_000 / each;
        for number in 0..count {
            while window.fits(VALUE, open.len() * VALUE) {
                open.push_back(now);
            }
            now += each;
            let submitted_at = open.pop_front().expect("one command is always admitted");
            window.on_answer(VALUE, Time(submitted_at), Time(now));
            if number > count / 2 {
                longest = longest.max(now - submitted_at);
            }
        }
        longest
    }

    #[test]
    fn values_are_done_in_time_however_slow_the_shards_are() {
        for bytes_per_second in [4 << 20, 20 << 20, 100 << 20, 1 << 30] {
            let longest = longest(bytes_per_second);
            assert!(longest <= 2_000_000, "{bytes_per_second}: {longest}");
        }
    }

    #[test]
    fn quick_replies_grow_the_window() {
        let mut window = Window::default();
        assert!(!window.fits(VALUE, VALUE) && window.fits(2 * INITIAL_BYTES, 0));
        (0..2).for_each(|_| window.on_answer(VALUE, Time(0), Time(1_000)));
        assert!(window.fits(VALUE, VALUE));
    }
}
