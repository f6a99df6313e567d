//! Holds the table of listed differences and `docs/COMPAT.md` together.

use std::path::Path;

#[test]
fn compat_page_ends_with_the_listed_differences() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/COMPAT.md");
    let page = std::fs::read_to_string(&path).expect("the page exists");
    let section = flotilla_differ::compat_section();
    let heading = section.lines().next().expect("the section has a heading");
    let commands = page.split(heading).next().expect("a split has a first part");
    let expected = format!("{}\n\n{section}", commands.trim_end());
    if std::env::var_os("UPDATE_COMPAT").is_some() {
        std::fs::write(&path, expected).expect("the page is writable");
    } else {
        assert!(page == expected, "run `UPDATE_COMPAT=1 cargo test -p flotilla-differ`");
    }
}
