//! The command with which nodes change the cluster-wide [documents](crate::documents).

use flotilla_resp::encode;

use crate::args::Args;
use crate::documents::{DocumentChange, DocumentKind};
use crate::execute::{Failure, WriteCall};

/// `FLOTILLA DOCUMENTS kind version|* [SET name value | DELETE name | CLEAR ...]`
pub(crate) fn change(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    const WRONG: Failure = Failure::Text(b"ERR these are no changes of documents");
    let args = call.args();
    let kind = args.get(2).and_then(DocumentKind::of_word).ok_or(WRONG)?;
    let base = args.get(3).unwrap_or_default();
    let changes = changes_in(args, 4).ok_or(WRONG)?;
    let documents = call.state.documents.get_or_insert_default();
    let version = documents.version(kind);
    if base != b"*" && base != version.to_string().as_bytes() {
        encode::error(out, format!("STALE the documents have version {version}"));
    } else if let Err(text) = documents.change(kind, &changes) {
        encode::error(out, text);
    } else {
        encode::integer(out, documents.version(kind) as i64);
    }
    Ok(())
}

/// Parses the changes, from the argument `at` on.
fn changes_in(args: Args<'_>, at: usize) -> Option<Vec<DocumentChange<'_>>> {
    let mut words = args.iter().skip(at);
    let mut changes = Vec::new();
    while let Some(word) = words.next() {
        changes.push(match word {
            b"SET" => DocumentChange::Set(words.next()?, words.next()?),
            b"DELETE" => DocumentChange::Delete(words.next()?),
            b"CLEAR" => DocumentChange::Clear,
            _ => return None,
        });
    }
    Some(changes)
}
