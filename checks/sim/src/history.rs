//! The history of the basic clients' operations.

use std::collections::BTreeMap;

pub(crate) use flotilla_linearizability::number_of;
pub use flotilla_linearizability::{Call, KeyReply, KeyState, Operation, Outcome};

use crate::clock::Micros;

/// Identifies an operation in a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OperationId {
    key: usize,
    number: usize,
}

/// All operations of a run, by key.
#[derive(Clone, Debug, Default)]
pub struct History {
    keys: Vec<(String, Vec<Operation>)>,
    places: BTreeMap<String, usize>,
    /// The time to live of each value that has one. No two writes share a value.
    lives: BTreeMap<Vec<u8>, Micros>,
    /// The commands and transactions on append-only keys, in the order sent.
    requests: Vec<Request>,
    /// The times of the replies `UNCERTAIN`.
    uncertain_at: BTreeMap<OperationId, Micros>,
    copies: Vec<FullCopy>,
}

/// A copy of all keys, such as a moment of an archive.
#[derive(Clone, Debug)]
pub(crate) struct FullCopy {
    pub(crate) name: String,
    /// The copy shows a moment between these times.
    pub(crate) began: Micros,
    pub(crate) ended: Micros,
    /// The append-only keys that exist in the copy.
    pub(crate) values: BTreeMap<String, Vec<u8>>,
}

/// One command or transaction on append-only keys.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) operations: Vec<OperationId>,
    /// Whether the rules of feature level 6 held when the request was sent.
    pub(crate) has_latest_rules: bool,
}

impl History {
    /// Records a request, whose outcome is unknown until it is settled.
    pub fn invoke(&mut self, key: &str, call: Call, at: Micros, connection: u64) -> OperationId {
        let known = self.places.get(key).copied();
        let place = known.unwrap_or_else(|| {
            self.places.insert(key.to_string(), self.keys.len());
            self.keys.push((key.to_string(), Vec::new()));
            self.keys.len() - 1
        });
        let operations = &mut self.keys[place].1;
        operations.push(Operation {
            call,
            invoked: at,
            returned: Micros::MAX,
            outcome: Outcome::Unknown,
            connection,
        });
        OperationId { key: place, number: operations.len() - 1 }
    }

    pub(crate) fn record_request(&mut self, request: Request) {
        self.requests.push(request);
    }

    pub(crate) fn requests(&self) -> &[Request] {
        &self.requests
    }

    pub(crate) fn record_copy(&mut self, copy: FullCopy) {
        self.copies.push(copy);
    }

    pub(crate) fn copies(&self) -> &[FullCopy] {
        &self.copies
    }

    /// Records that a node has answered `UNCERTAIN`.
    pub(crate) fn record_uncertain(&mut self, id: OperationId, at: Micros) {
        self.uncertain_at.insert(id, at);
    }

    pub(crate) fn uncertain_at(&self, id: OperationId) -> Option<Micros> {
        self.uncertain_at.get(&id).copied()
    }

    /// Records a value's time to live.
    pub(crate) fn record_ttl(&mut self, value: &[u8], lives: Micros) {
        self.lives.insert(value.to_vec(), lives);
    }

    /// A value's time to live, if it has one.
    pub fn life_of(&self, value: &[u8]) -> Option<Micros> {
        self.lives.get(value).copied()
    }

    /// Records an operation's outcome. An unknown outcome leaves the operation open.
    pub fn settle(&mut self, id: OperationId, outcome: Outcome, at: Micros) {
        let operation = &mut self.keys[id.key].1[id.number];
        if outcome != Outcome::Unknown {
            operation.returned = at;
        }
        operation.outcome = outcome;
    }

    /// One operation.
    pub fn operation(&self, id: OperationId) -> &Operation {
        &self.keys[id.key].1[id.number]
    }

    /// An operation's key.
    pub(crate) fn key(&self, id: OperationId) -> &str {
        &self.keys[id.key].0
    }

    /// All operations on the same key.
    pub(crate) fn operations(&self, id: OperationId) -> &[Operation] {
        &self.keys[id.key].1
    }

    /// Every key with its operations, in the order they were sent.
    pub fn keys(&self) -> impl Iterator<Item = (&str, &[Operation])> {
        self.keys.iter().map(|(key, operations)| (key.as_str(), operations.as_slice()))
    }
}
