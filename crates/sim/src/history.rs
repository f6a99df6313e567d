//! The history of the basic clients' operations, and the model of one Redis key.

use std::collections::BTreeMap;

use crate::clock::Micros;

/// The value of a key; `None` if it does not exist.
pub type KeyState = Option<Vec<u8>>;

/// An operation on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    /// `GET`
    Get,
    /// `SET key value`
    Set(Vec<u8>),
    /// `SET key value NX`
    SetIfAbsent(Vec<u8>),
    /// `GETSET key value`
    GetSet(Vec<u8>),
    /// `GETDEL key`
    GetDel,
    /// `DEL key`
    Del,
    /// `INCR key`
    Incr,
    /// `APPEND key token`
    Append(Vec<u8>),
    /// The key may expire, if it still has this value. No client sends this operation.
    Expire(Vec<u8>),
}

/// The part of a reply that concerns one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The reply says nothing about this key.
    Done,
    /// The value.
    Value(KeyState),
    /// A number.
    Number(i64),
}

/// The outcome of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The operation took effect, with this reply.
    Known(Answer),
    /// The operation takes effect at most once, at any time after its request.
    Unknown,
    /// The operation had no effect.
    Refused,
}

/// One operation on one key.
#[derive(Clone, Debug)]
pub struct Operation {
    /// The request.
    pub call: Call,
    /// The time of the request.
    pub invoked: Micros,
    /// The time of the reply; `Micros::MAX` if there is none.
    pub returned: Micros,
    /// The outcome.
    pub outcome: Outcome,
    /// The connection of the request.
    pub connection: u64,
}

impl Call {
    /// Applies the call to a state. Returns the reply and the next state.
    pub fn apply(&self, state: &KeyState) -> (KeyState, Answer) {
        match self {
            Self::Get => (state.clone(), Answer::Value(state.clone())),
            Self::Set(value) => (Some(value.clone()), Answer::Done),
            Self::SetIfAbsent(value) => match state {
                Some(_) => (state.clone(), Answer::Number(0)),
                None => (Some(value.clone()), Answer::Number(1)),
            },
            Self::GetSet(value) => (Some(value.clone()), Answer::Value(state.clone())),
            Self::GetDel => (None, Answer::Value(state.clone())),
            Self::Del => (None, Answer::Number(state.is_some().into())),
            Self::Incr => {
                let number = number_of(state) + 1;
                (Some(number.to_string().into_bytes()), Answer::Number(number))
            }
            Self::Append(token) => {
                let mut value = state.clone().unwrap_or_default();
                value.extend_from_slice(token);
                let length = value.len() as i64;
                (Some(value), Answer::Number(length))
            }
            Self::Expire(value) => {
                let next = state.clone().filter(|present| present != value);
                (next, Answer::Done)
            }
        }
    }

    /// Whether the call never changes the key.
    pub fn is_read(&self) -> bool {
        matches!(self, Self::Get)
    }
}

/// A counter's value; any other state counts as 0.
pub(crate) fn number_of(state: &KeyState) -> i64 {
    let digits = state.as_deref().and_then(|value| std::str::from_utf8(value).ok());
    digits.and_then(|digits| digits.parse().ok()).unwrap_or(0)
}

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
    /// The operations of each command or transaction on lists.
    on_lists: Vec<Vec<OperationId>>,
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

    /// Records that these operations on lists are one command or transaction.
    pub(crate) fn join(&mut self, ids: &[OperationId]) {
        self.on_lists.push(ids.to_vec());
    }

    /// The operations of each command or transaction on lists, with the names of their lists.
    pub(crate) fn on_lists(&self) -> Vec<Vec<(&str, &Operation)>> {
        let step = |id: &OperationId| (self.key(*id), self.operation(*id));
        self.on_lists.iter().map(|ids| ids.iter().map(step).collect()).collect()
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
