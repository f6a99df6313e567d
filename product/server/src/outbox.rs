//! The send queue of one connection.
//!
//! Small buffers are coalesced and large ones are queued without copying. A vectored write sends
//! them together.
//!
//! The event loop pushes the node's buffers, and writes until the socket would block
//! (`network/outputs.rs`). Emptied buffers go to a list `spent`, from which the node reuses them.
//! The queue has no limit of its own.
//!
//! # Invariants
//! - Bytes leave in the order of the queue, each once.
//! - No buffer is empty, and the first buffer has an unsent byte.
//! - `unsent` is the length of all buffers less `sent`.

use std::collections::VecDeque;
use std::io::{ErrorKind, IoSlice, Result, Write};

/// Buffers are coalesced up to this size, bytes.
const JOIN_BYTES: usize = 16 << 10;
/// An empty queue keeps capacity for at most this many buffers.
const KEPT_PIECES: usize = 16;
/// The most buffers in one vectored write.
const PIECES_PER_WRITE: usize = 64;
/// The longest rest that [`Outbox::free_sent_bytes`] copies, since the copy delays the event loop.
const COPIED_BYTES_MAX: usize = 8 << 20;

/// The queue of unsent bytes.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    /// The buffers, oldest first.
    pieces: VecDeque<Vec<u8>>,
    /// Bytes of the first buffer that are already sent.
    sent: usize,
    unsent: usize,
}

impl Outbox {
    /// The number of unsent bytes.
    pub(crate) fn len(&self) -> usize {
        self.unsent
    }

    /// Whether all bytes are sent.
    pub(crate) fn is_empty(&self) -> bool {
        self.unsent == 0
    }

    /// Appends bytes to the queue. A buffer that was coalesced goes to `spent` for reuse.
    pub(crate) fn push(&mut self, bytes: Vec<u8>, spent: &mut Vec<Vec<u8>>) {
        if bytes.is_empty() {
            return;
        }
        self.unsent += bytes.len();
        match self.pieces.back_mut() {
            Some(last) if last.len() + bytes.len() <= JOIN_BYTES => {
                last.extend_from_slice(&bytes);
                spent.push(bytes);
            }
            _ => self.pieces.push_back(bytes),
        }
    }

    /// Puts bytes in front of the queue: the earlier replies that an IO thread could not send. The
    /// first buffer must be wholly unsent.
    pub(crate) fn prepend(&mut self, bytes: &[u8]) {
        if !bytes.is_empty() {
            assert_eq!(self.sent, 0, "no later byte was sent");
            self.unsent += bytes.len();
            self.pieces.push_front(bytes.to_vec());
        }
    }

    /// Writes until the queue is empty or the socket would block; an error is fatal for the
    /// connection. Sent buffers go to `spent` for reuse.
    pub(crate) fn write_to(
        &mut self,
        socket: &mut impl Write,
        spent: &mut Vec<Vec<u8>>,
    ) -> Result<()> {
        while self.unsent > 0 {
            match self.write_once(socket) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(count) => self.advance(count, spent),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.free_sent_bytes();
                    break;
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Replaces a mostly sent buffer by its rest, since only unsent bytes count against the node's
    /// memory budget. The queue must not be empty.
    fn free_sent_bytes(&mut self) {
        let rest = &self.pieces[0][self.sent..];
        if self.sent > rest.len().max(JOIN_BYTES) && rest.len() <= COPIED_BYTES_MAX {
            self.pieces[0] = rest.to_vec();
            self.sent = 0;
        }
    }

    /// Makes one write call for a queue that is not empty, and returns the number of written bytes.
    fn write_once(&self, socket: &mut impl Write) -> Result<usize> {
        if self.pieces.len() == 1 {
            return socket.write(&self.pieces[0][self.sent..]);
        }
        let mut slices = [IoSlice::new(&[]); PIECES_PER_WRITE];
        let count = self.pieces.len().min(PIECES_PER_WRITE);
        for (slice, piece) in slices.iter_mut().zip(&self.pieces) {
            *slice = IoSlice::new(piece);
        }
        slices[0] = IoSlice::new(&self.pieces[0][self.sent..]);
        socket.write_vectored(&slices[..count])
    }

    /// Removes `count` written bytes from the front.
    fn advance(&mut self, count: usize, spent: &mut Vec<Vec<u8>>) {
        self.unsent -= count;
        self.sent += count;
        while let Some(first) = self.pieces.pop_front_if(|first| self.sent >= first.len()) {
            self.sent -= first.len();
            spent.push(first);
        }
        if self.unsent == 0 && self.pieces.capacity() > KEPT_PIECES {
            self.pieces = VecDeque::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A socket that accepts `capacity` bytes in all, at most `step` at a time.
    struct MockSocket {
        got: Vec<u8>,
        capacity: usize,
        step: usize,
    }

    impl Write for MockSocket {
        fn write(&mut self, bytes: &[u8]) -> Result<usize> {
            let count = bytes.len().min(self.step).min(self.capacity);
            if count == 0 {
                return Err(ErrorKind::WouldBlock.into());
            }
            self.capacity -= count;
            self.got.extend_from_slice(&bytes[..count]);
            Ok(count)
        }

        fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> Result<usize> {
            let mut joined = Vec::new();
            for slice in slices {
                joined.extend_from_slice(&slice[..slice.len().min(self.step - joined.len())]);
            }
            self.write(&joined)
        }

        fn flush(&mut self) -> Result<()> {
            Ok(())
        }
    }

    #[test]
    fn bytes_leave_once_and_in_order_whatever_the_socket_takes() {
        for step in [1, 7, 1_000, 40_000, 1 << 20] {
            let (mut outbox, mut spent) = (Outbox::default(), Vec::new());
            let mut expected = Vec::new();
            let mut socket = MockSocket { got: Vec::new(), capacity: 0, step };
            for (number, size) in [1, 20_000, 3, 16_384, 0, 5, 50_000].into_iter().enumerate() {
                let piece = vec![number as u8; size];
                expected.extend_from_slice(&piece);
                outbox.push(piece, &mut spent);
                socket.capacity = size / 2;
                outbox.write_to(&mut socket, &mut spent).expect("a full socket is no error");
            }
            socket.capacity = usize::MAX;
            outbox.write_to(&mut socket, &mut spent).expect("the socket has space");
            assert!(outbox.is_empty());
            assert_eq!(spent.len(), 6, "every buffer is returned for reuse");
            assert_eq!(socket.got, expected);
        }
    }

    #[test]
    fn many_pieces_need_several_writes() {
        let (mut outbox, mut spent) = (Outbox::default(), Vec::new());
        for _ in 0..200 {
            outbox.push(vec![b'x'; JOIN_BYTES], &mut spent);
        }
        let mut socket = MockSocket { got: Vec::new(), capacity: usize::MAX, step: usize::MAX };
        outbox.write_to(&mut socket, &mut spent).expect("the socket has space");
        assert_eq!(socket.got.len(), 200 * JOIN_BYTES);
    }
}
