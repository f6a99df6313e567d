//! The grammar of paths, regular expressions, and what feature level 4 does instead.

use flotilla_json::{Budget, Document, Error, Path, write_array};

const PEOPLE: &str = r#"[{"n":"Ann","p":"^A"},{"n":"José 7","p":"("},{"n":1,"p":"1"},"ann"]"#;

/// The matches as an array, and the counted work.
fn select_within(path: &Path, text: &str, work_max: usize) -> (Result<String, Error>, usize) {
    let document = Document::parse(text.as_bytes()).expect("the text is JSON");
    let mut budget = Budget::for_bytes(text.len()).at_most(work_max);
    let array = path.select_within(document.root(), &mut budget).map(|matches| {
        let mut array = Vec::new();
        write_array(matches.iter().map(|it| it.text()), &mut array);
        String::from_utf8(array).expect("JSON is UTF-8")
    });
    (array, budget.spent())
}

fn select(path: &str, text: &str) -> Result<String, Error> {
    select_within(&Path::parse(path.as_bytes())?, text, usize::MAX).0
}

fn select_at_level_4(path: &str, text: &str) -> Result<String, Error> {
    select_within(&Path::parse_at_level_4(path.as_bytes())?, text, usize::MAX).0
}

fn filter_by(pattern: &str) -> Path {
    let path = format!("$[?(@=~'{}')]", pattern.replace('\\', r"\\"));
    Path::parse(path.as_bytes()).expect("a pattern is checked when it is used")
}

#[test]
fn regular_expressions_match_parts_of_strings() {
    for (path, expected) in [
        (r#"$[?(@.n=~"n")].n"#, r#"["Ann"]"#),
        (r#"$[?(@ =~ "^a.n$")]"#, r#"["ann"]"#),
        (r#"$[?(@.n=~"(?i)É")].n"#, r#"["José 7"]"#),
        (r#"$[?(@.n=~"^\\w+ \\d$")].n"#, r#"["José 7"]"#),
        (r#"$[?(@.n=~"é\\b")].n"#, r#"["José 7"]"#),
        (r#"$[?(@.n=~"s\\b")].n"#, "[]"),
        (r#"$[?(@.n=~"")].n"#, r#"["Ann","José 7"]"#),
        (r#"$[?(@.n=~"n" && @.p=~"A")].n"#, r#"["Ann"]"#),
        ("$[?(@.n=~@.p)].n", r#"["Ann"]"#),
        ("$[?(@.n=~$[0].p)].n", r#"["Ann"]"#),
        (r#"$[?(@.n=~"(")]"#, "[]"),
        (r#"$[?("a"=~"a")]"#, "[]"),
    ] {
        assert_eq!(select(path, PEOPLE).as_deref(), Ok(expected), "{path}");
        assert_eq!(select_at_level_4(path, PEOPLE), Err(Error::RegularExpression), "{path}");
    }
}

#[test]
fn costly_regular_expressions_are_errors() {
    let text = format!(r#"["é{}"]"#, "ab".repeat(50_000));
    for (pattern, error) in [
        ("a".repeat(5_000), Error::PatternTooLarge),
        ("(a{999}){999}".to_owned(), Error::PatternTooLarge),
        (format!("(?i){}", r"[\S]".repeat(500)), Error::PatternTooSlow),
        (r"\b[ab]{9999}c".to_owned(), Error::PatternTooSlow),
    ] {
        assert_eq!(select_within(&filter_by(&pattern), &text, usize::MAX).0, Err(error));
    }
}

#[test]
fn lowered_limit_stops_compiling_and_matching() {
    const WORK_MAX: usize = 500_000;
    let text = format!(r#"["{}"]"#, "a".repeat(1_000));
    for pattern in ["(a{999}){999}", "a{999}b"] {
        let (result, work) = select_within(&filter_by(pattern), &text, WORK_MAX);
        assert_eq!((result, work), (Err(Error::TooMuchWork), WORK_MAX + 1), "{pattern}");
    }
}

/// Scripts' budgets see this count, so all replicas must agree on it (P12). If another version of
/// the library or of the compiler fails this test, the old count must stay for the old levels.
#[test]
fn regular_expressions_keep_their_counted_work() {
    let work_of = |pattern| select_within(&filter_by(pattern), r#"["é 1","Ab"]"#, usize::MAX).1;
    assert_eq!(["(?i)^[a-c]b", r"\w+\b \d"].map(work_of), [36_738, 177_284]);
}

#[test]
fn backslash_escapes_only_the_quote_and_itself() {
    let text = r#"{"a\"'\\":1,"Jos\\u00e9":2,"a\\n":3,"\"":4,"a\t":5}"#;
    for path in [r#"$["a\"'\\"]"#, r#"$['a"\'\\']"#] {
        assert_eq!(select(path, text).as_deref(), Ok("[1]"), "{path}");
    }
    for (path, at_level_4) in [
        (r#"$["Jos\u00e9"]"#, "[2]"),
        (r"$.Jos\u00e9", "[2]"),
        (r"Jos\u00e9", "[2]"),
        (r"$['a\n']", "[3]"),
        (r#"$['\"']"#, "[4]"),
        ("$.a\t", "[5]"),
        (r#"$[?(@=="\/")]"#, "[]"),
    ] {
        assert!(matches!(select(path, text), Err(Error::PathSyntax { .. })), "{path}");
        assert_eq!(select_at_level_4(path, text).as_deref(), Ok(at_level_4), "{path}");
    }
}

#[test]
fn first_step_of_an_operand_may_lack_its_dot() {
    for path in ["$[?(@n==1)].p", "$[?(@ n==1 && $*!=0)].p"] {
        assert_eq!(select(path, PEOPLE).as_deref(), Ok(r#"["1"]"#), "{path}");
        assert!(select_at_level_4(path, PEOPLE).is_err(), "{path}");
    }
}

#[test]
fn filters_compare_nested_numbers_by_value() {
    let text = r#"[[1,{"a":0,"b":2}],[1.0,{"b":2,"a":-0.0}],[1],[1,{"a":0,"b":2},3]]"#;
    assert_eq!(select("$[?(@==$[0])][0]", text).as_deref(), Ok("[1,1.0]"));
    assert_eq!(select_at_level_4("$[?(@==$[0])][0]", text).as_deref(), Ok("[1]"));
}
