//! Estimates the work of a JSON command before it runs, so that a host can run a heavy entry or
//! read as a job, off its event loop.
//!
//! `machine/cost.rs` is the caller. No reply and no data depend on an estimate: one that is too low
//! only stalls the event loop. Work is counted in elements of [`ELEMENT_BYTES`] bytes read each.
//!
//! A short document is one text, and counts with its whole length. A path may read only a few
//! pieces of a long one, so the estimate follows the path, under a small budget of its own. If that
//! walk fails, the whole length counts.

use flotilla_json::{Budget, Node, Path, Stored};
use flotilla_shard::slot_of;

use super::{ROOT, may_match_many};
use crate::args::Args;
use crate::command::{Effect, Spec};
use crate::keyspace::Keyspace;
use crate::limits::WORK_MAX;
use crate::values::json::{ELEMENT_BYTES, json_of, piece_bytes};

/// The bytes of the shortest value with its comma, as in `0,`.
const VALUE_BYTES_MIN: usize = 2;
/// The bytes of the shortest member of an object with its comma, as in `"":0,`.
const MEMBER_BYTES_MIN: usize = 5;
/// The work that an estimate spends on the paths of one command, in bytes read.
const DRY_RUN_BYTES_MAX: usize = 256 << 10;
/// The pieces that a write copies and cuts for each match.
const PIECES_PER_MATCH: usize = 4;

/// The elements that a command processes in the documents that its keys have now.
pub(crate) fn of_command(spec: &Spec, args: Args<'_>, keyspace: &Keyspace, now_ms: u64) -> usize {
    // With `Effect::JsonSets`, Redis replicas and archivers may get the whole new document. While
    // the shard records for one of them, a write may therefore read all of it, whatever the path.
    let feeds_get_value = spec.effect == Effect::JsonSets && keyspace.feeds().is_some();
    let mut dry_run = Budget::for_bytes(DRY_RUN_BYTES_MAX).at_most(DRY_RUN_BYTES_MAX);
    let mut whole_bytes = 0;
    let mut path_bytes = 0;
    // The keys are in order, so one pass over the arguments finds all their paths.
    let mut words = args.iter().enumerate();
    for (index, key) in spec.keys(args).into_iter().flatten() {
        let entry = keyspace.find(keyspace.table(slot_of(key), args.database()), key, now_ms);
        let Some(document) = entry.and_then(|entry| json_of(entry.value)) else { continue };
        // A write has one path after each key. A read with more arguments may have several.
        let has_one_path = spec.is_write() || args.len() <= index + 2;
        let mut tried = None;
        if matches!(document, Stored::Pieces(_)) && has_one_path && !feeds_get_value {
            let path = words.find(|&(at, _)| at > index).map_or(ROOT, |(_, word)| word);
            tried = bytes_along(path, document, spec, args, &mut dry_run);
        }
        match tried {
            Some(bytes) => path_bytes += bytes,
            None => whole_bytes += document.text_len(),
        }
    }
    of_whole_documents(spec, args, whole_bytes / ELEMENT_BYTES) + path_bytes / ELEMENT_BYTES
}

/// The elements that a command processes, if it reads documents of so many `elements` whole.
pub(crate) fn of_whole_documents(spec: &Spec, args: Args<'_>, elements: usize) -> usize {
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
            // `len` was rounded down to whole elements, and each value of the document may match.
            copies = (len + ELEMENT_BYTES) / VALUE_BYTES_MIN;
        }
    }
    let bytes = args.bytes().len().saturating_mul(copies).saturating_add(read);
    elements + (bytes / ELEMENT_BYTES).min(WORK_MAX)
}

/// The bytes that `JSON.MERGE` reads in a match: a walk for each name of the patch, or one pass.
pub(super) fn bytes_of_merge(args: Args<'_>, value: Node<'_>) -> usize {
    value.text_len().min(args.bytes().len() / MEMBER_BYTES_MIN * value.walk_bytes())
}

/// The same for `JSON.ARRPOP`. Nearly the whole array may be one element, which is only copied.
pub(super) fn bytes_of_pop(_: Args<'_>, array: Node<'_>) -> usize {
    array.walk_bytes() + array.text_len() / ELEMENT_BYTES
}

/// The bytes that a command reads and copies for one path; `None` if the dry run of the path fails.
fn bytes_along(
    path: &[u8],
    document: Stored<'_>,
    spec: &Spec,
    args: Args<'_>,
    dry_run: &mut Budget,
) -> Option<usize> {
    let spent_before = dry_run.spent();
    dry_run.spend(path.len()).ok()?;
    let matches = Path::parse(path).ok()?.nodes_within(document.root(), dry_run).ok()?;
    let argument_bytes = args.bytes().len();
    let read_bytes = |&value: &Node<'_>| match spec.bytes_in_match {
        Some(bytes_in) => bytes_in(args, value),
        None if spec.is_write() => value.walk_bytes(),
        None => value.text_len(),
    };
    // Without a match, a write follows its path again, and adds a member.
    let path_bytes = 2 * (dry_run.spent() - spent_before);
    let copied = matches.len().max(1) * (argument_bytes + PIECES_PER_MATCH * piece_bytes());
    Some(path_bytes + copied + matches.iter().map(read_bytes).sum::<usize>())
}
