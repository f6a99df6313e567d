//! Expands a command's syntax, in the notation of the Redis manual, into one valid form.

use flotilla_kv::command::syntax::{Alternatives, Part, parse};

use crate::random::Random;

/// The chance of an optional part, percent.
const OPTIONAL_PERCENT: u64 = 30;
/// The most options in a row when their order is free. More would nearly always contradict.
const OPTIONS_MAX: u64 = 3;

/// A parsed syntax.
#[derive(Debug)]
pub(crate) struct Syntax(Alternatives);

impl Syntax {
    pub(crate) fn parse(text: &'static str) -> Self {
        Self(parse(text))
    }

    /// Draws keywords and placeholders. Each repeated part comes `width - 1` times, so that the
    /// lists of one command, such as keys and their weights, have equal lengths.
    pub(super) fn expand(&self, width: u64, random: &mut Random) -> Vec<&'static str> {
        let mut words = Vec::new();
        expand(&self.0, width, random, &mut words);
        words
    }

    /// Like `expand`, but neighbouring options come in any order, and may repeat.
    pub(crate) fn expand_in_any_order(&self, width: u64, random: &mut Random) -> Vec<&'static str> {
        let mut words = Vec::new();
        let is_option = |part: &Part| matches!(part, Part::Optional(_));
        for run in random.pick(&self.0).chunk_by(|one, next| is_option(one) && is_option(next)) {
            if !is_option(&run[0]) {
                expand_part(&run[0], width, random, &mut words);
                continue;
            }
            for _ in 0..random.between(0, OPTIONS_MAX.min(run.len() as u64 + 1)) {
                if let Part::Optional(inner) = random.pick(run) {
                    expand(inner, width, random, &mut words);
                }
            }
        }
        words
    }
}

fn expand(from: &Alternatives, width: u64, random: &mut Random, words: &mut Vec<&'static str>) {
    for part in random.pick(from) {
        expand_part(part, width, random, words);
    }
}

fn expand_part(part: &Part, width: u64, random: &mut Random, words: &mut Vec<&'static str>) {
    match part {
        Part::Word(word) => words.push(word),
        Part::Optional(_) if !random.chance(OPTIONAL_PERCENT) => {}
        Part::Group(inner) | Part::Optional(inner) => expand(inner, width, random, words),
        Part::Repeated(inner) => (1..width).for_each(|_| expand(inner, width, random, words)),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn forms(text: &'static str, width: u64) -> String {
        let (syntax, mut random) = (Syntax::parse(text), Random::new(1));
        let forms: BTreeSet<String> =
            (0..500).map(|_| syntax.expand(width, &mut random).join(" ")).collect();
        Vec::from_iter(forms).join(", ")
    }

    #[test]
    fn every_form_of_a_syntax_is_drawn() {
        assert_eq!(forms("key [NX | IFEQ value]", 1), "key, key IFEQ value, key NX");
        assert_eq!(forms("a <B c | D> *|id", 1), "a B c *, a B c id, a D *, a D id");
        assert_eq!(forms("f v [f v ...]", 3), "f v f v f v");
        assert_eq!(forms("AND | OR key", 1), "AND key, OR key");
        assert_eq!(forms("", 1), "");
    }
}
