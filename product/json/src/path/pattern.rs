//! The regular expressions of the operator `=~` in JSON paths, with counted work and bounded
//! memory.
//!
//! A pattern has the syntax of the `regex` crate, as in RedisJSON, and may match anywhere in a
//! string. A pattern with a syntax error matches nothing.
//!
//! A client chooses the pattern, and a short one can be very slow to compile or to run. So each
//! stage is counted or bounded before it runs. The path's [`Budget`] counts in bytes of text that
//! take as long to match. A lazy DFA reads each byte once, and this module counts each transition
//! that the DFA has to compute.
//!
//! Every replica evaluates the path of a write, and all must count alike. So no cache outlives a
//! *selection*, one evaluation of one path: each begins without any compiled pattern.
//!
//! The counts also depend on the sizes of the automata that `regex-automata` builds. Another
//! version of that library could make replicas disagree on whether a path fails, so `Cargo.toml`
//! pins its version.

use std::collections::BTreeMap;
use std::convert::Infallible;

use regex_automata::hybrid::LazyStateID;
use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::nfa::thompson::pikevm::PikeVM;
use regex_automata::nfa::thompson::{self, NFA, WhichCaptures};
use regex_automata::{Input, hybrid};
use regex_syntax::ast::{self, Ast, ClassSetBinaryOp, ClassSetItem, Flag, Flags};
use regex_syntax::hir::Hir;
use regex_syntax::hir::translate::Translator;

use super::Budget;
use crate::Error;
use crate::limits::{AUTOMATON_BYTES_MAX, PATTERN_BYTES_MAX};

/// The memory of the transitions that a DFA remembers, unless the automaton needs more. A full
/// cache is cleared, and its transitions count again when they are computed again.
const TRANSITIONS_BYTES: usize = 128 << 10;
/// A selection forgets its compiled patterns when they have more memory.
const COMPILED_BYTES_MAX: usize = 16 << 20;

/// The work of compiling even the shortest pattern.
const COMPILING_WORK: usize = 30_000;
/// The work of parsing a byte of a pattern.
const PARSING_WORK: usize = 200;
/// The work of looking up a class such as `\w` or `\pL`.
const NAMED_CLASS_WORK: usize = 20_000;
/// The work of finding the other cases of one character.
const FOLDING_WORK: usize = 3;
/// The work of building a byte of an automaton.
const AUTOMATON_BYTE_WORK: usize = 5;
/// The work of a new transition, beyond that of the NFA's states.
const TRANSITION_WORK: usize = 200;
/// The work of visiting a state of the NFA.
const STATE_WORK: usize = 3;

/// The number of code points.
const ALL_CHARACTERS: usize = char::MAX as usize + 1;

/// The patterns that one selection has compiled.
#[derive(Default)]
pub(super) struct Patterns {
    /// `None` for a pattern with a syntax error.
    compiled: BTreeMap<String, Option<Matcher>>,
    /// An upper bound on the memory of `compiled`.
    bytes: usize,
}

impl Patterns {
    /// Whether the pattern matches a part of the text.
    pub(super) fn is_match(
        &mut self,
        pattern: &str,
        text: &str,
        budget: &mut Budget,
    ) -> Result<bool, Error> {
        if !self.compiled.contains_key(pattern) {
            // Patterns may come from the document, so there may be any number of them.
            if self.bytes > COMPILED_BYTES_MAX {
                *self = Self::default();
            }
            let matcher = Matcher::compile(pattern, budget)?;
            self.bytes += matcher.as_ref().map_or(PATTERN_BYTES_MAX, Matcher::bytes);
            self.compiled.insert(pattern.to_owned(), matcher);
        }
        match self.compiled.get_mut(pattern) {
            Some(Some(matcher)) => matcher.is_match(text, budget),
            _ => Ok(false),
        }
    }
}

/// A compiled pattern.
struct Matcher {
    dfa: DFA,
    transitions: Cache,
}

impl Matcher {
    /// Returns `None` for a pattern with a syntax error.
    fn compile(pattern: &str, budget: &mut Budget) -> Result<Option<Self>, Error> {
        let Some(hir) = parse(pattern, budget)? else { return Ok(None) };
        let nfa = build_nfa(&hir, budget)?;
        // An automaton that needs a larger cache gets the least that works. With a Unicode `\b`,
        // the DFA gives up at the first byte beyond ASCII.
        let config = hybrid::dfa::Config::new()
            .cache_capacity(TRANSITIONS_BYTES)
            .skip_cache_capacity_check(true)
            .unicode_word_boundary(true);
        let dfa = DFA::builder().configure(config).build_from_nfa(nfa);
        let dfa = dfa.map_err(|_| Error::PatternTooLarge)?;
        Ok(Some(Self { transitions: dfa.create_cache(), dfa }))
    }

    /// Whether the pattern matches a part of the text.
    fn is_match(&mut self, text: &str, budget: &mut Budget) -> Result<bool, Error> {
        budget.spend_on_patterns(text.len())?;
        if let Some(is_match) = self.run_dfa(text, budget)? {
            return Ok(is_match);
        }
        // A DFA can't find the boundaries of words beyond ASCII. The NFA may visit each state at
        // each byte.
        let nfa = self.dfa.get_nfa();
        budget.spend_on_patterns((text.len() + 1) * nfa.states().len() * STATE_WORK)?;
        let machine = PikeVM::new_from_nfa(nfa.clone()).map_err(|_| Error::PatternTooLarge)?;
        Ok(machine.is_match(&mut machine.create_cache(), text))
    }

    /// Returns whether the text matches, or `None` if the DFA gives up. The loop is that of the
    /// library's own search, but counts each new transition.
    fn run_dfa(&mut self, text: &str, budget: &mut Budget) -> Result<Option<bool>, Error> {
        let Self { dfa, transitions } = self;
        let transition_work = TRANSITION_WORK + dfa.get_nfa().states().len() * STATE_WORK;
        let Ok(mut state) = dfa.start_state_forward(transitions, &Input::new(text)) else {
            return Ok(None);
        };
        for byte in text.bytes() {
            // A tagged state ends the search: a match, a dead state, or the DFA has given up.
            if state.is_tagged() {
                break;
            }
            let known = dfa.next_state_untagged(transitions, state, byte);
            if !known.is_unknown() {
                state = known;
                continue;
            }
            budget.spend_on_patterns(transition_work)?;
            let Ok(computed) = dfa.next_state(transitions, state, byte) else { return Ok(None) };
            state = computed;
        }
        if state.is_tagged() {
            return Ok(verdict(state));
        }
        // The transition at the end of a text is paid for by the one that has created its state.
        Ok(dfa.next_eoi_state(transitions, state).ok().and_then(verdict))
    }

    /// An upper bound on the memory. The DFA's scratch space is about twice the NFA.
    fn bytes(&self) -> usize {
        3 * self.dfa.get_nfa().memory_usage() + TRANSITIONS_BYTES
    }
}

/// Whether a search that ends in this state has found a match; `None` if the DFA has given up.
fn verdict(state: LazyStateID) -> Option<bool> {
    if state.is_quit() { None } else { Some(state.is_match()) }
}

/// Parses a pattern, and counts the work of its classes before those are expanded. Returns `None`
/// for a pattern with a syntax error.
fn parse(pattern: &str, budget: &mut Budget) -> Result<Option<Hir>, Error> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(Error::PatternTooLarge);
    }
    budget.spend_on_patterns(COMPILING_WORK + pattern.len() * PARSING_WORK)?;
    let Ok(tree) = ast::parse::Parser::new().parse(pattern) else { return Ok(None) };
    let Ok(work) = ast::visit(&tree, Classes::default());
    budget.spend_on_patterns(work)?;
    Ok(Translator::new().translate(pattern, &tree).ok())
}

/// Compiles a pattern. Stops at the limit on automata, or just beyond the size that the budget can
/// pay for.
fn build_nfa(hir: &Hir, budget: &mut Budget) -> Result<NFA, Error> {
    let bytes_max = AUTOMATON_BYTES_MAX.min(budget.left_for_patterns() / AUTOMATON_BYTE_WORK + 1);
    let config = thompson::Config::new()
        .which_captures(WhichCaptures::Implicit)
        .nfa_size_limit(Some(bytes_max));
    let nfa = thompson::Compiler::new().configure(config).build_from_hir(hir);
    let bytes = nfa.as_ref().map_or(bytes_max, NFA::memory_usage);
    // A failed build is paid for too. So if the budget has set the size, the error is that of the
    // budget.
    budget.spend_on_patterns(bytes * AUTOMATON_BYTE_WORK)?;
    nfa.map_err(|_| Error::PatternTooLarge)
}

/// Bounds the work of a pattern's character classes before they are expanded. To ignore case, the
/// library visits each character of each class: a million for the four bytes `[\S]`.
#[derive(Default)]
struct Classes {
    may_ignore_case: bool,
    /// The classes such as `\w` and `\pL`.
    named: usize,
    /// The classes in which the library may have to fold the case.
    folded: usize,
    /// An upper bound of the characters in all classes.
    characters: usize,
}

impl Classes {
    fn note_flags(&mut self, flags: &Flags) {
        self.may_ignore_case |= flags.flag_state(Flag::CaseInsensitive) == Some(true);
    }

    fn note_named(&mut self) {
        self.named += 1;
        self.characters += ALL_CHARACTERS;
    }
}

impl ast::Visitor for Classes {
    type Output = usize;
    type Err = Infallible;

    fn finish(self) -> Result<usize, Infallible> {
        let folded = if self.may_ignore_case { self.folded } else { 0 };
        let folding_work = folded * self.characters.min(ALL_CHARACTERS) * FOLDING_WORK;
        Ok(self.named * NAMED_CLASS_WORK + folding_work)
    }

    fn visit_pre(&mut self, node: &Ast) -> Result<(), Infallible> {
        match node {
            Ast::Flags(set) => self.note_flags(&set.flags),
            Ast::Group(group) => group.flags().into_iter().for_each(|it| self.note_flags(it)),
            Ast::ClassPerl(_) => self.named += 1,
            Ast::ClassUnicode(_) => {
                self.note_named();
                self.folded += 1;
            }
            Ast::ClassBracketed(_) => self.folded += 1,
            _ => {}
        }
        Ok(())
    }

    fn visit_class_set_item_pre(&mut self, item: &ClassSetItem) -> Result<(), Infallible> {
        match item {
            ClassSetItem::Empty(_) | ClassSetItem::Union(_) => {}
            ClassSetItem::Literal(_) => self.characters += 1,
            ClassSetItem::Range(range) => self.characters += (range.start.c..=range.end.c).count(),
            ClassSetItem::Perl(_) => self.note_named(),
            // Each of these may be negated, and is folded by itself.
            ClassSetItem::Ascii(_) | ClassSetItem::Unicode(_) | ClassSetItem::Bracketed(_) => {
                self.note_named();
                self.folded += 1;
            }
        }
        Ok(())
    }

    fn visit_class_set_binary_op_pre(&mut self, _: &ClassSetBinaryOp) -> Result<(), Infallible> {
        // Both operands of an operation such as `&&` are folded.
        self.folded += 2;
        Ok(())
    }
}
