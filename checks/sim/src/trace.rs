//! The digest of a run, and its trace for a listener.

use std::fmt;

/// Receives the lines of a trace as they are written.
pub type Listener = Box<dyn FnMut(&str) + Send>;

/// Hashes a run's events into a digest, and passes trace lines to a listener.
#[derive(Default)]
pub(crate) struct Trace {
    digest: u64,
    listener: Option<Listener>,
}

impl Trace {
    /// Creates an empty trace.
    pub(crate) fn new(listener: Option<Listener>) -> Self {
        Self { digest: 0, listener }
    }

    /// Adds a number to the digest.
    pub(crate) fn mix(&mut self, word: u64) {
        self.digest = mixed(self.digest ^ word);
    }

    /// Adds bytes to the digest.
    pub(crate) fn mix_bytes(&mut self, bytes: &[u8]) {
        self.mix(digest_of(bytes));
    }

    /// Writes a trace line. `line` is called only if there is a listener.
    pub(crate) fn trace_line(&mut self, line: impl FnOnce() -> String) {
        if let Some(listener) = &mut self.listener {
            listener(&line());
        }
    }

    /// Whether there is a listener.
    pub(crate) fn is_recording(&self) -> bool {
        self.listener.is_some()
    }

    /// The digest of everything so far.
    pub(crate) fn digest(&self) -> u64 {
        self.digest
    }
}

impl fmt::Debug for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Trace({:016x})", self.digest)
    }
}

/// Hashes bytes.
pub(crate) fn digest_of(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks();
    let mix = |digest, word: &[u8; 8]| mixed(digest ^ u64::from_le_bytes(*word));
    let digest = words.iter().fold(bytes.len() as u64, mix);
    if rest.is_empty() {
        return digest;
    }
    let mut last = [0; 8];
    last[..rest.len()].copy_from_slice(rest);
    mix(digest, &last)
}

/// Spreads every bit of a number over all 64 bits [Steele et al., 2014].
pub(crate) fn mixed(word: u64) -> u64 {
    let mut z = word.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
