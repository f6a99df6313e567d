//! A function that can wait in the middle, as a script must when it needs a value of another node.
//!
//! Lua can't yield through `pcall`, so the function has a thread for its stack. That thread runs
//! only while its caller waits for it, so a simulation stays deterministic.
//!
//! This has nothing to do with Lua's own coroutines. The node uses it for a call that runs while
//! all shards are locked (`node-coordinator/at_origin/exclusive.rs`).

use std::sync::mpsc::{Receiver, Sender, channel};

/// The size of the thread's stack, of which a script uses up to 1.5 MiB.
const STACK_BYTES: usize = 4 << 20;

/// A function that asks questions `Q`, gets answers `A`, and returns `R`.
#[derive(Debug)]
pub struct Coroutine<Q, A, R> {
    answers: Sender<A>,
    steps: Receiver<Yielded<Q, R>>,
}

/// The reason why a [`Coroutine`] has stopped.
#[derive(Debug)]
pub enum Yielded<Q, R> {
    /// The function waits for an answer.
    Asks(Q),
    /// The function has ended.
    Returns(R),
}

impl<Q: Send + 'static, A: Send + 'static, R: Send + 'static> Coroutine<Q, A, R> {
    /// Creates a coroutine. The function begins with the first [`Self::resume`], whose answer is
    /// ignored. Once the coroutine is dropped, the function's questions get `None`. Fails if the
    /// system refuses a thread.
    pub fn new(
        function: impl FnOnce(&mut dyn FnMut(Q) -> Option<A>) -> R + Send + 'static,
    ) -> std::io::Result<Self> {
        let (answers, answered) = channel();
        let (yielded, steps) = channel();
        let thread = std::thread::Builder::new().name("coroutine".into()).stack_size(STACK_BYTES);
        thread.spawn(move || {
            answered.recv().ok()?;
            let result = function(&mut |question| {
                yielded.send(Yielded::Asks(question)).ok()?;
                answered.recv().ok()
            });
            yielded.send(Yielded::Returns(result)).ok()
        })?;
        Ok(Self { answers, steps })
    }

    /// Answers the last question, and runs the function up to its next question or its end. Returns
    /// `None` if the function has panicked, or had already ended.
    pub fn resume(&self, answer: A) -> Option<Yielded<Q, R>> {
        self.answers.send(answer).ok()?;
        self.steps.recv().ok()
    }
}
