//! An LRU cache of compiled scripts.

use std::sync::Arc;

use crate::engine::Run;
use crate::interpreter::Program;

/// The maximum number of cached scripts, and their maximum total size in bytes.
const PROGRAMS_MAX: usize = 64;
const BYTES_MAX: usize = 16 << 20;

/// The number of recent scripts whose hashes are remembered. A script is cached on its second run.
const SEEN_MAX: usize = 64;

/// Compiled scripts, most recently used first.
#[derive(Default)]
pub(crate) struct ScriptCache {
    programs: Vec<Cached>,
    /// The hashes of scripts that ran once, newest last.
    seen: Vec<u64>,
}

struct Cached {
    text: Arc<[u8]>,
    is_library: bool,
    program: Program,
}

impl Cached {
    fn len(&self) -> usize {
        self.text.len() + self.program.moment.len()
    }
}

impl ScriptCache {
    /// Returns the cached program for a run, if any.
    pub(crate) fn find(&mut self, run: &Run<'_>) -> Option<&Program> {
        let position = |is_same: fn(&[u8], &[u8]) -> bool| {
            let is_it = |it: &Cached| {
                it.is_library == run.function.is_some() && is_same(&it.text, run.script)
            };
            self.programs.iter().position(is_it)
        };
        let at =
            position(|one, other| std::ptr::eq(one, other)).or_else(|| position(<[u8]>::eq))?;
        self.programs[..=at].rotate_right(1);
        let cached = &mut self.programs[0];
        if let Some(owner) = run.owner.filter(|owner| std::ptr::eq(Arc::as_ptr(owner), run.script))
            && !Arc::ptr_eq(owner, &cached.text)
        {
            cached.text = Arc::clone(owner);
        }
        Some(&cached.program)
    }

    /// Whether a script ran recently and is thus worth caching. Otherwise remembers its hash.
    pub(crate) fn is_wanted(&mut self, text: &[u8]) -> bool {
        let word = word_of(text);
        if self.seen.contains(&word) {
            return true;
        }
        if self.seen.len() == SEEN_MAX {
            self.seen.remove(0);
        }
        self.seen.push(word);
        false
    }

    /// Caches a program, and evicts the least recently used programs if needed.
    pub(crate) fn add(&mut self, text: &[u8], is_library: bool, program: Program) {
        let cached = Cached { text: text.into(), is_library, program };
        let mut bytes = cached.len();
        self.programs.insert(0, cached);
        let mut fits = 1;
        while let Some(cached) = self.programs.get(fits).filter(|_| fits < PROGRAMS_MAX) {
            bytes += cached.len();
            if bytes > BYTES_MAX {
                break;
            }
            fits += 1;
        }
        self.programs.truncate(fits);
    }
}

/// A 64-bit non-cryptographic hash of a script.
fn word_of(text: &[u8]) -> u64 {
    const ROOT: u64 = 0x9E37_79B9_7F4A_7C15;
    let words = text.chunks(8).map(|chunk| {
        let mut bytes = [0; 8];
        bytes[..chunk.len()].copy_from_slice(chunk);
        u64::from_le_bytes(bytes)
    });
    words.fold(text.len() as u64, |sum, word| (sum.rotate_left(23) ^ word).wrapping_mul(ROOT))
}
