//! Compiled scripts that are likely to be run again.

use std::sync::Arc;

use crate::engine::Run;
use crate::interpreter::Program;

/// Scripts that are kept, at most, and the memory that they take together, bytes.
const PROGRAMS_MAX: usize = 64;
const BYTES_MAX: usize = 16 << 20;

/// So many scripts that ran last are remembered by their lengths and beginnings: whoever comes a
/// second time is kept.
const SEEN_MAX: usize = 64;

/// Compiled scripts, those that were used last in front.
#[derive(Default)]
pub(crate) struct Kept {
    programs: Vec<Known>,
    /// Words that stand for scripts which ran once, the latest at the end.
    seen: Vec<u64>,
}

struct Known {
    text: Arc<[u8]>,
    is_library: bool,
    program: Program,
}

impl Known {
    fn len(&self) -> usize {
        self.text.len() + self.program.moment.len()
    }
}

impl Kept {
    /// The program of a run, if it is kept.
    pub(crate) fn find(&mut self, run: &Run<'_>) -> Option<&Program> {
        let is_text = |text: &[u8]| std::ptr::eq(text, run.script) || text == run.script;
        let is_it = |it: &Known| it.is_library == run.function.is_some() && is_text(&it.text);
        let at = self.programs.iter().position(is_it)?;
        self.programs[..=at].rotate_right(1);
        let known = &mut self.programs[0];
        if let Some(owner) = run.owner.filter(|owner| std::ptr::eq(Arc::as_ptr(owner), run.script))
        {
            known.text = Arc::clone(owner);
        }
        Some(&known.program)
    }

    /// Whether a script is worth being kept: it ran a short while ago.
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

    /// Keeps a program, in the place of those that were not used for the longest time.
    pub(crate) fn add(&mut self, text: &[u8], is_library: bool, program: Program) {
        let known = Known { text: text.into(), is_library, program };
        let mut bytes = known.len();
        self.programs.insert(0, known);
        let mut fits = 1;
        while let Some(known) = self.programs.get(fits).filter(|_| fits < PROGRAMS_MAX) {
            bytes += known.len();
            if bytes > BYTES_MAX {
                break;
            }
            fits += 1;
        }
        self.programs.truncate(fits);
    }
}

/// A word that other texts seldom have.
fn word_of(text: &[u8]) -> u64 {
    const ROOT: u64 = 0x9E37_79B9_7F4A_7C15;
    let words = text.chunks(8).map(|chunk| {
        let mut bytes = [0; 8];
        bytes[..chunk.len()].copy_from_slice(chunk);
        u64::from_le_bytes(bytes)
    });
    words.fold(text.len() as u64, |sum, word| (sum.rotate_left(23) ^ word).wrapping_mul(ROOT))
}
