//! A two-way channel of batches between a lane and one of its IO threads. `network/io_thread.rs`
//! defines the items.
//!
//! Each end fills a batch during its turn, and then sends the batch with one wake-up. No call
//! blocks. The *window* bounds the memory of the unhandled batches in each direction, but only if
//! an end asks [`End::has_room`] before it adds bytes. The last addition may exceed the window.
//!
//! `threads.rs` tests the invariants under many interleavings.
//!
//! # Invariants
//! - A batch is in the channel before its receiver is woken.
//! - A batch counts against the window until its receiver has handled the batch.
//! - A receiver that frees a full window wakes the sender, so a sender without room may sleep.
//! - An end that is dropped, also by a panic, wakes the other end, which then gets [`Gone`].

use std::sync::Arc;

use crate::sync::atomic::{AtomicUsize, Ordering};
use crate::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use crate::worker::{Gone, Wake};

/// A new batch begins with this capacity, which holds the short messages of a few dozen clients.
const FIRST_ITEMS: usize = 32;
const FIRST_BYTES: usize = 2 << 10;

/// The end that sends items of type `S` and receives items of type `R`.
#[derive(Debug)]
pub(crate) struct End<S, R> {
    /// The batch that this end is filling.
    unsent: Batch<S>,
    sender: Sender<Batch<S>>,
    receiver: Receiver<Batch<R>>,
    /// The memory of the batches that the other end has yet to release.
    outgoing_bytes: Arc<AtomicUsize>,
    /// The memory of the batches that this end has yet to release.
    incoming_bytes: Arc<AtomicUsize>,
    window_bytes: usize,
    /// The other end's waker. Declared after `sender`, so that the channel closes before the last
    /// wake-up.
    other: WakeOnDrop,
}

/// Creates the ends for two threads, each of which sleeps on its waker.
pub(crate) fn ends<A, B>(
    first_waker: Arc<dyn Wake>,
    second_waker: Arc<dyn Wake>,
    window_bytes: usize,
) -> (End<A, B>, End<B, A>) {
    let (to_second, from_first) = channel();
    let (to_first, from_second) = channel();
    let first = End {
        unsent: Batch::new(),
        sender: to_second,
        receiver: from_second,
        outgoing_bytes: Arc::default(),
        incoming_bytes: Arc::default(),
        window_bytes,
        other: WakeOnDrop(second_waker),
    };
    let second = End {
        unsent: Batch::new(),
        sender: to_first,
        receiver: from_first,
        outgoing_bytes: Arc::clone(&first.incoming_bytes),
        incoming_bytes: Arc::clone(&first.outgoing_bytes),
        window_bytes,
        other: WakeOnDrop(first_waker),
    };
    (first, second)
}

impl<S, R> End<S, R> {
    /// Adds an item without bytes to the next batch.
    pub(crate) fn push(&mut self, item: S) {
        self.push_with(item, |_| ());
    }

    /// Adds an item to the next batch, with the bytes that `append` appends.
    pub(crate) fn push_with<T>(&mut self, item: S, append: impl FnOnce(&mut Vec<u8>) -> T) -> T {
        let result = append(&mut self.unsent.bytes);
        self.unsent.items.push((item, self.unsent.bytes.len()));
        result
    }

    /// Sends the batch unless it is empty, and wakes the other end.
    pub(crate) fn flush(&mut self) {
        if self.unsent.items.is_empty() {
            return;
        }
        let batch = std::mem::replace(&mut self.unsent, Batch::new());
        // The count rises before the send, since the receiver may release the batch at once.
        self.outgoing_bytes.fetch_add(batch.memory_bytes(), Ordering::SeqCst);
        // The next `receive` reports a closed channel.
        if self.sender.send(batch).is_ok() {
            self.other.0.wake();
        }
    }

    /// Takes the batches that have arrived, which fill at most about a window. The caller handles
    /// each batch, and then calls [`End::release`]. Fails once the other end is dropped.
    pub(crate) fn receive(&self) -> Result<Vec<Batch<R>>, Gone> {
        let mut batches = Vec::new();
        loop {
            match self.receiver.try_recv() {
                Ok(batch) => batches.push(batch),
                Err(TryRecvError::Empty) => return Ok(batches),
                Err(TryRecvError::Disconnected) => return Err(Gone),
            }
        }
    }

    /// Frees a handled batch, and its part of the sender's window.
    pub(crate) fn release(&self, batch: Batch<R>) {
        let bytes = batch.memory_bytes();
        drop(batch);
        // The window was full before this release, so the sender may be asleep.
        if self.incoming_bytes.fetch_sub(bytes, Ordering::SeqCst) >= self.window_bytes {
            self.other.0.wake();
        }
    }

    /// Whether the window has room for more bytes.
    pub(crate) fn has_room(&self) -> bool {
        self.outgoing_bytes() + self.unsent.bytes.len() < self.window_bytes
    }

    /// The memory of the batches that the other end has not handled yet.
    pub(crate) fn outgoing_bytes(&self) -> usize {
        self.outgoing_bytes.load(Ordering::SeqCst)
    }

    /// The memory of the batches that this end has not handled yet.
    pub(crate) fn incoming_bytes(&self) -> usize {
        self.incoming_bytes.load(Ordering::SeqCst)
    }
}

/// Items whose bytes share one buffer.
#[derive(Debug)]
pub(crate) struct Batch<T> {
    /// Each item with the end of its bytes.
    items: Vec<(T, usize)>,
    bytes: Vec<u8>,
}

impl<T> Batch<T> {
    fn new() -> Self {
        Self { items: Vec::with_capacity(FIRST_ITEMS), bytes: Vec::with_capacity(FIRST_BYTES) }
    }

    /// Removes the items in order, each with its bytes.
    pub(crate) fn drain(&mut self) -> impl Iterator<Item = (T, &[u8])> {
        let bytes = &self.bytes;
        let mut start = 0;
        self.items.drain(..).map(move |(item, end)| {
            let range = start..end;
            start = end;
            (item, &bytes[range])
        })
    }

    /// The batch's part of the window. Counts capacities, so draining a batch does not change it.
    fn memory_bytes(&self) -> usize {
        self.items.capacity() * size_of::<(T, usize)>() + self.bytes.capacity()
    }
}

/// A guard that wakes a thread when dropped.
#[derive(Debug)]
pub(crate) struct WakeOnDrop(pub(crate) Arc<dyn Wake>);

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        self.0.wake();
    }
}
