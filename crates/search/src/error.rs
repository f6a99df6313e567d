//! The errors of definitions and searches.

/// A refusal. `Display` gives the whole text of the error reply, with its code.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("ERR {0}")]
pub struct Error(pub(crate) String);

pub(crate) type Result<T> = std::result::Result<T, Error>;

impl Error {
    pub(crate) fn new(message: &str) -> Self {
        Self(message.to_owned())
    }

    /// Refuses a feature of Redis by its name.
    pub(crate) fn unsupported(feature: &str) -> Self {
        Self(format!("{feature} is not supported; docs/COMPAT.md lists what search lacks"))
    }

    pub(crate) fn too_many(things: &str, max: usize) -> Self {
        Self(format!("too many {things}: the limit is {max}"))
    }
}

/// Shows the start of a client's bytes in a message.
pub(crate) fn shown(bytes: &[u8]) -> String {
    const BYTES_MAX: usize = 64;
    String::from_utf8_lossy(&bytes[..bytes.len().min(BYTES_MAX)]).replace(char::is_control, " ")
}
