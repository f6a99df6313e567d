//! A function that can wait in the middle, as a script must when it needs a value of another node.
//!
//! Lua can't yield through `pcall`, so the function has a thread for its stack. That thread runs
//! only while its caller waits for it, so a simulation stays deterministic.

use std::sync::mpsc::{Receiver, Sender, channel};

/// Lua's own limit is 1 MiB.
const STACK_BYTES: usize = 4 << 20;

/// A function that asks questions `Q`, gets answers `A`, and returns `R`.
#[derive(Debug)]
pub(crate) struct Coroutine<Q, A, R> {
    answers: Sender<A>,
    steps: Receiver<Yielded<Q, R>>,
}

#[derive(Debug)]
pub(crate) enum Yielded<Q, R> {
    Asks(Q),
    Returns(R),
}

impl<Q: Send + 'static, A: Send + 'static, R: Send + 'static> Coroutine<Q, A, R> {
    /// The function begins with the first [`Self::resume`]. Once the coroutine is dropped, its
    /// questions get `None`.
    pub(crate) fn new(
        function: impl FnOnce(&mut dyn FnMut(Q) -> Option<A>) -> R + Send + 'static,
    ) -> std::io::Result<Self> {
        let ((answers, answered), (yielded, steps)) = (channel(), channel());
        let shrink_alike = flotilla_kv::rare::inherit_limits();
        let thread = std::thread::Builder::new().name("coroutine".into()).stack_size(STACK_BYTES);
        thread.spawn(move || {
            answered.recv().ok()?;
            shrink_alike();
            let result = function(&mut |question| {
                yielded.send(Yielded::Asks(question)).ok()?;
                answered.recv().ok()
            });
            yielded.send(Yielded::Returns(result)).ok()
        })?;
        Ok(Self { answers, steps })
    }

    /// Runs the function up to its next question; `None` if it has panicked.
    pub(crate) fn resume(&self, answer: A) -> Option<Yielded<Q, R>> {
        self.answers.send(answer).ok()?;
        self.steps.recv().ok()
    }
}
