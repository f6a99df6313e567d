//! Converts the bytes that a command reads in documents into work (P15). So a command on a long
//! document leaves the event loop, and counts against a script's budget.

use flotilla_json::{Budget, Document, Edit, Error, Json};

use super::{PathArgument, may_match_many};
use crate::args::Args;
use crate::command::Spec;
use crate::commands::string::range::copy_padding;
use crate::execute::{Failure, record_work, work_max};
use crate::limits::WORK_MAX;
use crate::values::json::ELEMENT_BYTES;

/// The shortest value of a document with its comma.
const VALUE_BYTES_MIN: usize = 2;

/// The work of one command so far, over all its keys and paths.
#[derive(Default)]
pub(super) struct Work {
    elements: usize,
}

impl Work {
    /// Counts bytes that the command is about to read.
    pub(super) fn add(&mut self, bytes: usize) -> Result<(), Failure> {
        let elements = bytes.div_ceil(ELEMENT_BYTES);
        record_work(elements);
        self.elements += elements;
        if self.elements > work_max() { Err(Failure::TooMuchWork) } else { Ok(()) }
    }

    pub(super) fn parse(&mut self, text: &[u8]) -> Result<Document, Failure> {
        self.add(text.len())?;
        Ok(Document::parse(text)?)
    }

    /// The matches of a path. The work includes one reading of each.
    pub(super) fn select<'a>(
        &mut self,
        argument: &PathArgument<'_>,
        root: Json<'a>,
    ) -> Result<Vec<Json<'a>>, Failure> {
        self.add(argument.text.len())?;
        let path = argument.checked()?;
        self.within(root.text().len(), |budget| {
            let matches = path.select_within(root, budget)?;
            matches.iter().try_for_each(|value| budget.spend(value.text().len()))?;
            Ok(matches)
        })
    }

    /// Lets `change` edit a document. Returns its result, and the new document if there is one.
    pub(super) fn edit<'a, T>(
        &mut self,
        root: Json<'a>,
        change: impl FnOnce(&mut Edit<'a>, &mut Self) -> Result<T, Failure>,
    ) -> Result<(T, Option<Document>), Failure> {
        let mut edit = Edit::new(root);
        let result = change(&mut edit, self);
        // A failed edit counts too, or a script could repeat the edit for hours.
        self.add(edit.copied_bytes())?;
        Ok((result?, edit.finish()?))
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

/// Estimates the elements that a command processes, if its documents count as so many `elements`.
pub(crate) fn estimate(spec: &Spec, args: Args<'_>, elements: usize) -> usize {
    // Any argument of a read may be a path. In a write, one path follows each key.
    let count = if spec.is_write() && spec.has_one_key() { 1 } else { usize::MAX };
    let paths = args.iter().skip(2).step_by(spec.key_step as usize).take(count);
    let len = elements * ELEMENT_BYTES;
    let mut read = 0;
    let mut copies = 1;
    for path in paths {
        read += Budget::estimate(path, len);
        // A write copies or merges its values once for each match.
        if spec.is_write() && may_match_many(path) {
            copies = (len + ELEMENT_BYTES) / VALUE_BYTES_MIN;
        }
    }
    let bytes = args.bytes().len().saturating_mul(copies).saturating_add(read);
    elements + (bytes / ELEMENT_BYTES).min(WORK_MAX)
}

/// The padding of a write with one path. A short value for many matches can make a long document.
pub(super) fn padding(args: Args<'_>) -> usize {
    if args.get(2).is_some_and(may_match_many) { copy_padding(args) } else { 0 }
}

/// The same for `JSON.MSET`, which has a path in each triple.
pub(super) fn padding_of_triples(args: Args<'_>) -> usize {
    if args.iter().skip(2).step_by(3).any(may_match_many) { copy_padding(args) } else { 0 }
}
