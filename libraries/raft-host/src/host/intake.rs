//! Lets the short proposals that arrive between two turns share one request.
//!
//! A message and a reply channel for each command would cost a busy leader more than replicating
//! that command. So the first caller opens a *bundle* and queues it for the host, and later callers
//! add their commands to it until the host takes them. `proposals.rs` keeps a bundle's commands in
//! one batch.
//!
//! Invariant: every caller of a bundle gets a result, also if the host drops the bundle.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use super::batch::put_item;
use crate::{Cause, Error};

/// A bundle takes commands up to this size in all. A longer command travels alone.
pub(crate) const BUNDLE_BYTES_MAX: usize = 32 << 10;

/// The callers' side: the bundle that was opened last.
#[derive(Default)]
pub(crate) struct Intake(Mutex<Option<Arc<Mutex<Shared>>>>);

/// The host's side of a bundle.
pub(crate) struct Bundle {
    shared: Arc<Mutex<Shared>>,
    /// The number of commands, once the bundle is closed.
    count: usize,
}

/// One caller's place in a bundle.
#[must_use]
pub(crate) struct Place {
    shared: Arc<Mutex<Shared>>,
    number: usize,
}

#[derive(Default)]
struct Shared {
    /// The commands, each a length and that many bytes; `None` once the bundle is closed.
    commands: Option<Vec<u8>>,
    /// One for each command, until there is a result.
    wakers: Vec<Waker>,
    /// One reply for each command. Each caller takes its own.
    result: Option<Result<Vec<Vec<u8>>, Error>>,
}

impl Intake {
    /// Adds a command to the open bundle, if there is one with room.
    pub(crate) fn join(&self, command: &[u8]) -> Option<Place> {
        Place::add(lock(&self.0).as_ref()?, command)
    }

    /// Opens a bundle with a command that fits. The caller must pass the bundle to the host.
    pub(crate) fn open(&self, command: &[u8]) -> (Bundle, Place) {
        let shared =
            Arc::new(Mutex::new(Shared { commands: Some(Vec::new()), ..Shared::default() }));
        let place = Place::add(&shared, command).expect("the command fits an empty bundle");
        *lock(&self.0) = Some(Arc::clone(&shared));
        (Bundle { shared, count: 0 }, place)
    }
}

impl Place {
    fn add(bundle: &Arc<Mutex<Shared>>, command: &[u8]) -> Option<Self> {
        let mut shared = lock(bundle);
        let commands = shared.commands.as_mut()?;
        if commands.len() + command.len() > BUNDLE_BYTES_MAX {
            return None;
        }
        put_item(commands, command);
        // The caller polls next, and so leaves its own waker.
        shared.wakers.push(Waker::noop().clone());
        Some(Self { shared: Arc::clone(bundle), number: shared.wakers.len() - 1 })
    }

    /// Takes this caller's result, once there is one.
    pub(crate) fn poll(&self, context: &Context<'_>) -> Poll<Result<Vec<u8>, Error>> {
        let mut shared = lock(&self.shared);
        match &mut shared.result {
            Some(Ok(replies)) => Poll::Ready(Ok(std::mem::take(&mut replies[self.number]))),
            Some(Err(error)) => Poll::Ready(Err(error.clone())),
            None => {
                shared.wakers[self.number].clone_from(context.waker());
                Poll::Pending
            }
        }
    }
}

impl Bundle {
    /// Takes the commands, each a length and that many bytes. Later callers open another bundle.
    pub(super) fn close(&mut self) -> Vec<u8> {
        let mut shared = lock(&self.shared);
        self.count = shared.wakers.len();
        shared.commands.take().expect("a bundle is closed once")
    }

    /// The number of commands in a closed bundle.
    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// Wakes all callers with a reply for each, or with an error. Only the first call counts.
    pub(super) fn answer(&self, result: Result<Vec<Vec<u8>>, Error>) {
        let mut shared = lock(&self.shared);
        shared.commands = None;
        shared.result.get_or_insert(result);
        let wakers = std::mem::take(&mut shared.wakers);
        drop(shared);
        wakers.into_iter().for_each(Waker::wake);
    }
}

impl Drop for Bundle {
    fn drop(&mut self) {
        self.answer(Err(Error::Unknown(Cause::Stopped)));
    }
}

/// No holder of these locks leaves a half-made change behind.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn callers_share_a_bundle_until_it_is_full_or_closed_and_get_their_own_replies() {
        let context = Context::from_waker(Waker::noop());
        let intake = Intake::default();
        let (mut bundle, first) = intake.open(b"a");
        let second = intake.join(b"b").expect("the bundle is open");
        assert!(intake.join(&vec![0; BUNDLE_BYTES_MAX]).is_none());
        assert_eq!(bundle.close(), b"\x01a\x01b");
        assert!(intake.join(b"c").is_none());
        assert_eq!(first.poll(&context), Poll::Pending);
        bundle.answer(Ok(vec![vec![1], vec![2]]));
        drop(bundle);
        assert_eq!(second.poll(&context), Poll::Ready(Ok(vec![2])));
        assert_eq!(first.poll(&context), Poll::Ready(Ok(vec![1])));
    }

    #[test]
    fn dropped_bundle_takes_no_command_and_leaves_the_outcome_unknown() {
        let intake = Intake::default();
        let (_, place) = intake.open(b"a");
        assert!(intake.join(b"b").is_none());
        let result = place.poll(&Context::from_waker(Waker::noop()));
        assert_eq!(result, Poll::Ready(Err(Error::Unknown(Cause::Stopped))));
    }
}
