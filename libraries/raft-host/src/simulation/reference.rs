//! The reference machine of a run, and the comparison of the replicas' machines with it.
//!
//! A machine's *count* is the number of commands in its state. The first replica to reach a count
//! passes its command to the reference machine, which thus gets each committed command once, in
//! order. The reference machine never restarts, and never takes or restores a snapshot.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::View;
use super::observed::Kind;
use crate::{Command, Position};

/// A finding shows this much of a command, a reply or a view.
const SHOWN_CHARACTERS_MAX: usize = 300;

/// The reference of one run. Clones refer to the same machine.
pub(super) struct SharedReference<M>(Arc<Mutex<Reference<M>>>);

impl<M> SharedReference<M> {
    pub(super) fn lock(&self) -> MutexGuard<'_, Reference<M>> {
        // A machine's panic is a finding of its own.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<M> Clone for SharedReference<M> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

pub(super) struct Reference<M> {
    machine: M,
    kind: Kind<M>,
    view: Option<View<M>>,
    /// All commands so far.
    steps: Vec<Step>,
    /// The state at each count, from 0.
    states: Vec<Fingerprint>,
    /// The first difference.
    finding: Option<String>,
}

struct Step {
    position: Position,
    command: Vec<u8>,
    reply: Vec<u8>,
}

#[derive(PartialEq, Eq)]
struct Fingerprint {
    digest: Option<u64>,
    view: Option<String>,
}

/// A replica's machine, as a finding describes it.
#[derive(Clone, Copy)]
pub(super) struct Subject {
    pub(super) node: usize,
    pub(super) count: usize,
    pub(super) past: Past,
}

/// The last event that has set a machine's state, other than a command.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Past {
    Created,
    Restored,
    Reopened,
    Failed,
}

impl<M> Reference<M> {
    /// Takes a machine in the initial state.
    pub(super) fn start(
        mut machine: M,
        kind: Kind<M>,
        view: Option<View<M>>,
    ) -> Result<SharedReference<M>, String> {
        let failed = |error| format!("a new machine has failed: {error}");
        (kind.open)(&mut machine).map_err(failed)?;
        let mut reference =
            Self { machine, kind, view, steps: Vec::new(), states: Vec::new(), finding: None };
        reference.states.push(reference.fingerprint(&reference.machine).map_err(failed)?);
        Ok(SharedReference(Arc::new(Mutex::new(reference))))
    }

    /// Compares the reply of a machine to its next command.
    pub(super) fn check_reply(
        &mut self,
        subject: Subject,
        command: Command<'_>,
        reply: &[u8],
    ) -> io::Result<()> {
        if subject.count == self.steps.len() {
            let reply = (self.kind.apply)(&mut self.machine, command)?;
            self.states.push(self.fingerprint(&self.machine)?);
            let Command { position, bytes, .. } = command;
            self.steps.push(Step { position, command: bytes.to_vec(), reply });
        }
        let step = &self.steps[subject.count];
        assert_eq!(step.position, command.position, "all replicas apply the same commands");
        if step.reply != reply {
            let [command, reply, expected] = [&step.command, reply, &step.reply].map(show);
            self.find(subject, &format!("answers '{command}' with '{reply}'"), &expected);
        }
        Ok(())
    }

    /// Compares the digest and the view of a machine.
    pub(super) fn check_state(&mut self, subject: Subject, machine: &M) -> io::Result<()> {
        let found = self.fingerprint(machine)?;
        let expected = &self.states[subject.count];
        let (part, found, expected) = if found.view != expected.view {
            let [found, expected] =
                [&found, expected].map(|it| it.view.clone().unwrap_or_default());
            ("view", found, expected)
        } else if found.digest != expected.digest {
            ("digest", format!("{:x?}", found.digest), format!("{:x?}", expected.digest))
        } else {
            return Ok(());
        };
        let [found, expected] = [found.as_bytes(), expected.as_bytes()].map(show);
        self.find(subject, &format!("has the {part} '{found}'"), &expected);
        Ok(())
    }

    fn find(&mut self, subject: Subject, difference: &str, expected: &str) {
        let Subject { node, count, past } = subject;
        let cause = match past {
            Past::Created => {
                "The replica's machine has only applied commands, so look first for a clock, a \
                 random number or the order of a HashMap"
            }
            Past::Restored => {
                "That replica has restored a snapshot, so look first for state that `snapshot` \
                 leaves out, or that `restore` does not replace"
            }
            Past::Reopened => {
                "That replica has restarted, so look first for state that is not stored together \
                 with the record"
            }
            Past::Failed => {
                "That replica has met a full disk, so look first for changes that `apply` does \
                 not undo after an error"
            }
        };
        self.finding.get_or_insert(format!(
            "after {count} commands, replica {node} {difference}, but the reference machine has \
             '{expected}'. {cause}"
        ));
    }

    /// Fails if any machine has differed.
    pub(super) fn verdict(&self) -> Result<(), String> {
        self.finding.clone().map_or(Ok(()), Err)
    }

    pub(super) fn commands(&self) -> usize {
        self.steps.len()
    }

    fn fingerprint(&self, machine: &M) -> io::Result<Fingerprint> {
        let view = self.view.as_ref().map(|view| view(machine));
        Ok(Fingerprint { digest: (self.kind.digest)(machine)?, view })
    }
}

fn show(bytes: &[u8]) -> String {
    let text =
        str::from_utf8(bytes).map_or_else(|_| bytes.escape_ascii().to_string(), str::to_owned);
    match text.char_indices().nth(SHOWN_CHARACTERS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}
