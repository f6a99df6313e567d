//! Invariants for any bytes given as a document or a path, shared by tests and fuzzing.

use flotilla_json::{BYTES_MAX, Budget, Document, Edit, Layout, Node, Path, Pieces, Stored};

/// The first line is a path, and the rest is a document. Nothing panics, and every text that comes
/// out is compact, from both forms of the document.
pub(crate) fn path_and_document(bytes: &[u8]) {
    let mut parts = bytes.splitn(2, |&byte| byte == b'\n');
    let path = Path::parse(parts.next().unwrap_or_default());
    let text = parts.next().unwrap_or_default();
    let Ok(document) = Document::parse(text).or_else(|_| Document::from_cbor(text, BYTES_MAX))
    else {
        return;
    };
    let root = document.root();
    let layout = Layout { indent: b"\t", newline: b"\n", space: b" " };
    let spaced = layout.apply(root.text(), usize::MAX).expect("there is no limit");
    assert_eq!(spaced.capacity(), spaced.len(), "the text is measured before it is built");
    assert_eq!(layout.apply(root.text(), spaced.len() - 1), None);
    assert_eq!(Document::parse(&spaced).as_ref(), Ok(&document));

    let Ok(path) = path else { return };
    let pieces = Pieces::cut(document.root(), 8);
    for stored in [Stored::Flat(root.text()), Stored::Pieces(&pieces)] {
        let mut removal = Edit::new(stored, BYTES_MAX);
        let budget = &mut Budget::for_bytes(0);
        for value in path.nodes_within(stored.root(), budget).unwrap_or_default() {
            assert_eq!(value.text(), &root.text()[value.range()]);
            assert_compact(value);
            let mut merge = Edit::new(stored, BYTES_MAX);
            if merge.merge(value, root, budget).is_ok()
                && let Ok(Some(merged)) = merge.finish()
            {
                assert_compact(merged.as_stored().root());
            }
            if value.range() != root.range() {
                removal.remove(value);
            }
        }
        if let Some(rest) = removal.finish().expect("a removal exceeds no limit") {
            assert_compact(rest.as_stored().root());
        }
    }
}

fn assert_compact(value: Node<'_>) {
    let text = value.text();
    assert_eq!(Document::parse(&text).as_ref().map(Document::text), Ok(&*text));
}
