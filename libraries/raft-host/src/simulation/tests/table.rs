//! The simulated state machine: keys with the operations that the checker knows.

use std::collections::BTreeMap;
use std::io::{self, Read};

use flotilla_linearizability::{Call, KeyReply, KeyState};
use flotilla_raft::SplitMix64;
use flotilla_raft::codec::{Reader, put_bytes};

use super::World;
use super::files::Files;
use super::world::{NODES, Program};
use crate::host::AnyMachine;
use crate::{Command, Position, Snapshot, StateMachine};

/// Counters and lists of unique tokens, so that a lost or repeated command shows in later replies.
#[derive(Clone)]
pub(super) struct Table {
    pub(super) values: BTreeMap<u8, Vec<u8>>,
    /// A hash of all commands with their positions and versions, which serves as the digest.
    pub(super) history: u64,
    /// The position and the version of the last command that this machine has run.
    pub(super) last: (Position, u32),
    /// The files of a machine on disk.
    pub(super) files: Option<Files>,
    /// Snapshots begin with this many random words, so that some have several chunks.
    pub(super) ballast_words: usize,
    /// A bug: a command for this key has another effect than at other replicas, or fails.
    pub(super) flaw: Option<(u8, Flaw)>,
}

#[derive(Clone, Copy)]
pub(super) enum Flaw {
    Diverges,
    Fails,
}

impl Table {
    pub(super) fn new(ballast_words: usize) -> Self {
        let values = BTreeMap::new();
        Self {
            values,
            history: 0,
            last: Default::default(),
            files: None,
            ballast_words,
            flaw: None,
        }
    }

    pub(super) fn value(&self, key: u8) -> KeyState {
        self.values.get(&key).cloned()
    }

    /// Encodes an increment or an append. The padding only fills the log.
    pub(super) fn command(key: u8, call: &Call, padding: usize) -> Vec<u8> {
        let mut command = vec![key];
        put_bytes(&mut command, if let Call::Append(token) = call { token } else { &[] });
        command.extend(vec![0; padding]);
        command
    }

    pub(super) fn answer(reply: &[u8]) -> KeyReply {
        KeyReply::Number(i64::from_le_bytes(reply.try_into().expect("a reply is a number")))
    }
}

impl StateMachine for Table {
    fn apply(&mut self, command: &[u8]) -> Vec<u8> {
        let key = command[0];
        let token = <Reader<'_>>::new(&command[1..]).bytes("token").expect("a whole command");
        let call = if token.is_empty() { Call::Incr } else { Call::Append(token.to_vec()) };
        let (Some(value), KeyReply::Number(number)) = call.apply(&self.value(key)) else {
            unreachable!("both calls leave a value, and answer with a number")
        };
        self.values.insert(key, value);
        number.to_le_bytes().to_vec()
    }

    fn try_apply(&mut self, command: Command<'_>) -> io::Result<Vec<u8>> {
        let Command { bytes, position, version } = command;
        assert!(position > self.last.0 && version >= self.last.1, "both only rise");
        self.last = (position, version);
        match self.flaw.filter(|(key, _)| *key == bytes[0]) {
            Some((_, Flaw::Fails)) => return Err(io::Error::other("unknown command")),
            Some((_, Flaw::Diverges)) => self.history += 1,
            None => {}
        }
        let reply = self.apply(bytes);
        for word in [position.index, position.offset.into(), version.into(), reply[0].into()] {
            self.history = SplitMix64::new(self.history ^ word).draw();
        }
        Ok(reply)
    }

    fn digest(&self) -> Option<u64> {
        Some(self.history)
    }

    fn snapshot(&self) -> Snapshot {
        let mut random = SplitMix64::new(1);
        let mut bytes = Vec::new();
        for _ in 0..self.ballast_words {
            bytes.extend_from_slice(&random.draw().to_le_bytes());
        }
        bytes.extend(self.history.to_le_bytes());
        for (&key, value) in &self.values {
            bytes.push(key);
            put_bytes(&mut bytes, value);
        }
        bytes.into()
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> io::Result<()> {
        self.values.clear();
        let mut bytes = Vec::new();
        snapshot.read_to_end(&mut bytes)?;
        let mut reader: Reader<'_> = Reader::new(&bytes[8 * self.ballast_words..]);
        self.history = reader.fixed_u64("history").map_err(io::Error::other)?;
        while let Ok(key) = reader.byte("key") {
            self.values.insert(key, reader.bytes("value").map_err(io::Error::other)?.to_vec());
        }
        Ok(())
    }
}

/// The table of one node.
pub(super) struct TableProgram {
    /// The files of a machine on disk; `None` for a machine in memory.
    pub(super) files: Option<Files>,
    /// The bug of the machine, from its next start on.
    pub(super) flaw: Option<(u8, Flaw)>,
    ballast_words: usize,
}

impl Program for TableProgram {
    type Machine = Table;

    fn start(&mut self) -> AnyMachine<Table> {
        let mut table = Table::new(self.ballast_words);
        table.files.clone_from(&self.files);
        table.flaw = self.flaw;
        if self.files.is_some() { AnyMachine::on_disk(table) } else { AnyMachine::in_memory(table) }
    }

    fn crash(&mut self, is_power_failure: bool) {
        if is_power_failure && let Some(files) = &self.files {
            files.lock().lose_unsynced();
        }
    }

    fn wipe(&mut self) {
        self.files.iter_mut().for_each(|files| *files = Files::default());
    }

    fn set_disk_full(&mut self, is_full: bool) {
        self.files.iter().for_each(|files| files.lock().is_full = is_full);
    }

    fn fail_next_change(&mut self) {
        self.files.iter().for_each(|files| files.lock().fails_late = true);
    }
}

impl World {
    /// Starts all nodes, with tables in memory. The founders' group is still to be founded.
    pub(super) fn new(seed: u64) -> Self {
        Self::with_disk_machines(seed, |_| false)
    }

    /// Like [`World::new`], with a machine on disk at the chosen nodes.
    pub(super) fn with_disk_machines(seed: u64, is_on_disk: impl Fn(usize) -> bool) -> Self {
        Self::start_all(seed, 0, |random| {
            let ballast_words = if random.below(4) == 0 { 40_000 } else { 0 };
            let program = |node| {
                let files = is_on_disk(node).then(Files::default);
                TableProgram { files, flaw: None, ballast_words }
            };
            (0..NODES).map(program).collect()
        })
    }
}
