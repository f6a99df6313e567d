//! Invariants for any bytes given as a document or a path, shared by tests and fuzzing.

use flotilla_json::{Budget, Document, Edit, Json, Layout, Path};

/// The first line is a path, and the rest is a document. Nothing panics, and every text that comes
/// out is compact.
pub(crate) fn path_and_document(bytes: &[u8]) {
    let mut parts = bytes.splitn(2, |&byte| byte == b'\n');
    let path = Path::parse(parts.next().unwrap_or_default());
    let text = parts.next().unwrap_or_default();
    let Ok(document) = Document::parse(text).or_else(|_| Document::from_cbor(text)) else { return };
    let root = document.root();
    let layout = Layout { indent: b"\t", newline: b"\n", space: b" " };
    let spaced = layout.apply(root.text(), usize::MAX).expect("there is no limit");
    assert_eq!(spaced.capacity(), spaced.len(), "the text is measured before it is built");
    assert_eq!(layout.apply(root.text(), spaced.len() - 1), None);
    assert_eq!(Document::parse(&spaced).as_ref(), Ok(&document));

    let mut edit = Edit::new(root);
    let mut budget = Budget::for_bytes(0);
    for value in path.and_then(|path| path.select(root)).unwrap_or_default() {
        assert_eq!(value.text(), &root.text()[value.range()]);
        assert_compact(value);
        if let Ok(merged) = value.merged(root, &mut budget) {
            assert_compact(merged.root());
        }
        if value.range() != root.range() {
            edit.remove(value);
        }
    }
    if let Some(rest) = edit.finish().expect("a removal exceeds no limit") {
        assert_compact(rest.root());
    }
}

fn assert_compact(value: Json<'_>) {
    assert_eq!(Document::parse(value.text()).as_ref().map(Document::text), Ok(value.text()));
}
