//! Counts the work of a JSON command, and stops the command at its limit.
//!
//! Work is counted in elements (`execute/work.rs`); [`ELEMENT_BYTES`] bytes that a command reads
//! make one. A command that exceeds the lowered limit of the event loop is repeated as a job, and
//! the work of a script's commands counts against the script's budget.
//!
//! Each command has one [`Work`], and parses, selects and edits only through it. The counts decide
//! whether a logged command fails, so they must not change within a feature level.
//!
//! A short document is one text. A long one is stored in pieces, and an array or object over
//! several pieces is *spread*. A path reads only some of the pieces.

use std::borrow::Cow;

use flotilla_json::{BYTES_MAX, Budget, Document, Edit, Edited, Error, Node, Stored};

use super::{PathArgument, may_match_many};
use crate::args::Args;
use crate::commands::string::range::copy_padding;
use crate::execute::{
    Failure, event_loop, json_bytes_max, memory, record_work, require_job, reserve, work_max,
};
use crate::values::json::ELEMENT_BYTES;

/// New text exists in the edit, in the copied parts of the document, and in their pieces.
const TEXT_COPIES: usize = 3;

/// The work of one command so far, over all its keys and paths.
#[derive(Default)]
pub(super) struct Work {
    elements: usize,
}

impl Work {
    /// Counts bytes that the command reads. Fails once the command's total exceeds its limit.
    pub(super) fn add(&mut self, bytes: usize) -> Result<(), Failure> {
        let elements = bytes.div_ceil(ELEMENT_BYTES);
        record_work(elements);
        self.elements += elements;
        if self.elements > work_max() { Err(Failure::TooMuchWork) } else { Ok(()) }
    }

    /// Parses a JSON text among the arguments.
    pub(super) fn parse(&mut self, text: &[u8]) -> Result<Document, Failure> {
        self.add(text.len())?;
        Ok(Document::parse_within(text, json_bytes_max())?)
    }

    /// The whole text of a match, which is a copy if the match is spread.
    pub(super) fn text<'a>(&mut self, value: Node<'a>) -> Result<Cow<'a, [u8]>, Failure> {
        // The selection has counted all of a flat value.
        if let Node::Spread(_) = value {
            self.add(value.text_len())?;
        }
        Ok(value.text())
    }

    /// The matches of a path. The work includes one walk through each.
    pub(super) fn select<'a>(
        &mut self,
        argument: &PathArgument<'_>,
        document: Stored<'a>,
    ) -> Result<Vec<Node<'a>>, Failure> {
        self.add(argument.text.len())?;
        let path = argument.checked()?;
        self.within(document.text_len(), |budget| {
            let matches = path.nodes_within(document.root(), budget)?;
            matches.iter().try_for_each(|value| budget.spend(value.walk_bytes()))?;
            Ok(matches)
        })
    }

    /// Lets `change` edit a document. Returns its result, and the new document if there is one.
    pub(super) fn edit<'a, T>(
        &mut self,
        document: Stored<'a>,
        change: impl FnOnce(&mut Edit<'a>, &mut Self) -> Result<T, Failure>,
    ) -> Result<(T, Option<Edited>), Failure> {
        let bytes_max = match document {
            Stored::Flat(_) => json_bytes_max(),
            // Only feature level 5 makes pieces. A move of keys may bring them before this shard's
            // leader has learned of that level, and the document must stay editable.
            Stored::Pieces(_) => BYTES_MAX,
        };
        let inline_bytes = event_loop::limit().saturating_mul(ELEMENT_BYTES);
        let growth_bytes = inline_bytes.min(memory::bytes_left() / TEXT_COPIES);
        let affordable_bytes = document.text_len() + growth_bytes;
        let mut edit = Edit::new(document, bytes_max.min(affordable_bytes));
        let result = change(&mut edit, self);
        // A failed edit counts too, or a script could repeat the edit for hours.
        self.add(edit.copied_bytes())?;
        let edited = result.and_then(|result| {
            reserve((TEXT_COPIES - 1) * edit.copied_bytes())?;
            Ok((result, edit.finish()?))
        });
        // The limit of the event loop may be the cause. Only a job can tell.
        if matches!(edited, Err(Failure::NeedsMemory)) {
            require_job()?;
        }
        edited
    }

    /// Runs a step on texts of `len` bytes, and stops the step at the command's limit.
    pub(super) fn within<T>(
        &mut self,
        len: usize,
        step: impl FnOnce(&mut Budget) -> Result<T, Error>,
    ) -> Result<T, Failure> {
        let bytes_left = work_max().saturating_sub(self.elements).saturating_mul(ELEMENT_BYTES);
        let mut budget = Budget::for_bytes(len).at_most(bytes_left);
        let result = step(&mut budget);
        // This error comes first: at a lowered limit, the host must repeat the command as a job.
        self.add(budget.spent())?;
        Ok(result?)
    }
}

/// The padding (`string/range.rs`) of a write with one path. A short value for many matches can
/// make a long document.
pub(super) fn padding(args: Args<'_>) -> usize {
    if args.get(2).is_some_and(may_match_many) { copy_padding(args) } else { 0 }
}

/// The same for `JSON.MSET`, which has a path in each triple.
pub(super) fn padding_of_triples(args: Args<'_>) -> usize {
    if args.iter().skip(2).step_by(3).any(may_match_many) { copy_padding(args) } else { 0 }
}
