//! An LRU cache of compiled scripts and loaded function libraries.
//!
//! A [`Program`] has an image of a Lua state's memory just after compilation, from which
//! `interpreter.rs` starts a run. The cache is local to one engine, and only saves time: a miss
//! compiles again, with the same result and the same counted work. This is not the cache of
//! `SCRIPT LOAD`.
//!
//! Invariant: a hit has exactly the run's text. Hashes only decide what is worth caching.

use std::sync::Arc;

use crate::engine::Run;
use crate::interpreter::Program;

/// The maximum number of cached programs, and their maximum total size in bytes. The newest program
/// stays even if it is larger.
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
    /// One text may be run both as a script and as a library.
    is_library: bool,
    program: Program,
}

impl Cached {
    fn len(&self) -> usize {
        self.text.len() + self.program.snapshot.len()
    }
}

impl ScriptCache {
    /// Returns the cached program for a run, if any, and makes it the most recently used.
    pub(crate) fn find(&mut self, run: &Run<'_>) -> Option<&Program> {
        let position = |is_same: fn(&[u8], &[u8]) -> bool| {
            let is_it = |it: &Cached| {
                it.is_library == run.function.is_some() && is_same(&it.text, run.script)
            };
            self.programs.iter().position(is_it)
        };
        // A text at the same address needs no comparison: the cache keeps that allocation alive.
        let at =
            position(|one, other| std::ptr::eq(one, other)).or_else(|| position(<[u8]>::eq))?;
        self.programs[..=at].rotate_right(1);
        let cached = &mut self.programs[0];
        // The cache adopts the caller's allocation, so that the next run finds it by its address.
        if let Some(owner) = run.owner.filter(|owner| std::ptr::eq(Arc::as_ptr(owner), run.script))
            && !Arc::ptr_eq(owner, &cached.text)
        {
            cached.text = Arc::clone(owner);
        }
        Some(&cached.program)
    }

    /// Whether a script ran recently and is thus worth caching. Otherwise remembers its hash.
    pub(crate) fn is_wanted(&mut self, text: &[u8]) -> bool {
        let hash = hash_of(text);
        if self.seen.contains(&hash) {
            return true;
        }
        if self.seen.len() == SEEN_MAX {
            self.seen.remove(0);
        }
        self.seen.push(hash);
        false
    }

    /// Caches a program, and evicts the least recently used programs if needed.
    pub(crate) fn add(&mut self, text: &[u8], is_library: bool, program: Program) {
        let cached = Cached { text: text.into(), is_library, program };
        let mut bytes = cached.len();
        self.programs.insert(0, cached);
        // `fits` counts the programs that stay, from the most recently used on.
        let mut fits = 1;
        while fits < PROGRAMS_MAX
            && let Some(cached) = self.programs.get(fits)
        {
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
fn hash_of(text: &[u8]) -> u64 {
    const MULTIPLIER: u64 = 0x9E37_79B9_7F4A_7C15;
    let words = text.chunks(8).map(|chunk| {
        let mut bytes = [0; 8];
        bytes[..chunk.len()].copy_from_slice(chunk);
        u64::from_le_bytes(bytes)
    });
    words.fold(text.len() as u64, |sum, word| (sum.rotate_left(23) ^ word).wrapping_mul(MULTIPLIER))
}
