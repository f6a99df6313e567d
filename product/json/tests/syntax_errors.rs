//! A script can store an error's text, so all replicas must produce the same text (P12).
//! `serde_json` words these errors. If an update of it fails this test, keep the old texts.

use flotilla_json::Document;

#[test]
fn each_kind_of_syntax_error_keeps_its_text() {
    let cases: [(&[u8], &str, usize); 19] = [
        (b"[1", "EOF while parsing a list", 2),
        (b"{", "EOF while parsing an object", 1),
        (b"\"a", "EOF while parsing a string", 2),
        (b"", "EOF while parsing a value", 0),
        (br#"{"a"1}"#, "expected `:`", 5),
        (b"[1 2]", "expected `,` or `]`", 4),
        (br#"{"a":1 2}"#, "expected `,` or `}`", 8),
        (b"nil", "expected ident", 2),
        (b"x", "expected value", 1),
        (br#""\x""#, "invalid escape", 3),
        (b"01", "invalid number", 2),
        (b"1e999", "number out of range", 5),
        (b"\"\xff\"", "invalid unicode code point", 2),
        (b"\"\t\"", r"control character (\u0000-\u001F) found while parsing a string", 2),
        (b"{a:1}", "key must be a string", 2),
        (br#""\udc00""#, "lone leading surrogate in hex escape", 7),
        (br#""\ud800""#, "unexpected end of hex escape", 8),
        (b"[1,]", "trailing comma", 4),
        (b"1x", "trailing characters", 2),
    ];
    for (text, cause, column) in cases {
        let error = Document::parse(text).expect_err(cause);
        assert_eq!(error.to_string(), format!("{cause} at line 1 column {column}"));
    }
}
