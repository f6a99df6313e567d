//! The model of one Redis key, and the operations on it.

/// A time in microseconds.
pub type Micros = u64;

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
pub enum KeyReply {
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
    Known(KeyReply),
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
    pub fn apply(&self, state: &KeyState) -> (KeyState, KeyReply) {
        match self {
            Self::Get => (state.clone(), KeyReply::Value(state.clone())),
            Self::Set(value) => (Some(value.clone()), KeyReply::Done),
            Self::SetIfAbsent(value) => match state {
                Some(_) => (state.clone(), KeyReply::Number(0)),
                None => (Some(value.clone()), KeyReply::Number(1)),
            },
            Self::GetSet(value) => (Some(value.clone()), KeyReply::Value(state.clone())),
            Self::GetDel => (None, KeyReply::Value(state.clone())),
            Self::Del => (None, KeyReply::Number(state.is_some().into())),
            Self::Incr => {
                let number = number_of(state) + 1;
                (Some(number.to_string().into_bytes()), KeyReply::Number(number))
            }
            Self::Append(token) => {
                let mut value = state.clone().unwrap_or_default();
                value.extend_from_slice(token);
                let length = value.len() as i64;
                (Some(value), KeyReply::Number(length))
            }
            Self::Expire(value) => {
                let next = state.clone().filter(|present| present != value);
                (next, KeyReply::Done)
            }
        }
    }

    /// Whether the call never changes the key.
    pub fn is_read(&self) -> bool {
        matches!(self, Self::Get)
    }
}

/// A counter's value; any other state counts as 0.
pub fn number_of(state: &KeyState) -> i64 {
    let digits = state.as_deref().and_then(|value| std::str::from_utf8(value).ok());
    digits.and_then(|digits| digits.parse().ok()).unwrap_or(0)
}
