//! Holds the table of listed differences and `docs/COMPAT.md` together.

use std::path::Path;

use flotilla_differ::Area;

#[test]
fn generators_send_each_command_of_the_modules_that_the_page_calls_the_same() {
    let page = include_str!("../../../docs/COMPAT.md");
    let lists = page.lines().filter(|line| line.starts_with("Same as in Redis"));
    let names = lists.flat_map(|line| line.split('`'));
    let names: Vec<_> = names
        .filter(|it| it.starts_with(char::is_uppercase) && it.contains('.') && !it.contains(':'))
        .collect();
    let areas = Area::of_redis_7().into_iter().filter(|area| *area != Area::Pieces);
    let cases = areas.flat_map(|area| (0..20).map(move |seed| area.case(seed)));
    let sent: String = cases.map(|case| case.to_string()).collect();
    assert!(!names.is_empty());
    for name in names {
        assert!(sent.contains(&format!("\n{name} ")), "nothing compares {name}");
    }
}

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
