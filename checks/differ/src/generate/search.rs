//! `FT.SEARCH` with all its options.

use super::Random;
use super::query::Query;
use super::schema::{self, Index, Kind};
use crate::Command;

const DOCUMENTS: u32 = 14;
const SEARCHES: u32 = 60;

/// An index, perhaps with synonyms, its documents, and many searches.
pub(super) fn commands(random: &mut Random) -> Vec<Command> {
    let index = Index::new(random);
    let mut commands = vec![index.create(random)];
    if random.chance(12) {
        for group in ["g1", "g2"] {
            let words = random.several(2, 3, |random| index.language.word(random));
            commands.push(Command::new(&format!("FT.SYNUPDATE i {group} {}", words.join(" "))));
        }
        commands.push(Command::new("FT.SYNDUMP i"));
    }
    commands.extend(index.documents(random, DOCUMENTS));
    for _ in 0..SEARCHES {
        let search = search(random, &index);
        commands.push(random.sometimes_spoil(search));
    }
    commands
}

/// A search for one clause, which shows only the keys.
pub(super) fn simple(random: &mut Random, index: &Index) -> Command {
    let mut query = Query::new(random, index);
    let mut search = Command::new("FT.SEARCH i");
    search.arg(query.text(0)).words("NOCONTENT SORTBY id WITHCOUNT LIMIT 0 20");
    search.args.extend(query.options());
    search
}

fn search(random: &mut Random, index: &Index) -> Command {
    let depth = random.between(0, 2);
    let mut query = Query::new(random, index);
    let mut search = Command::new("FT.SEARCH i");
    search.arg(query.text(depth));
    let has_distance = query.has_distance;
    let mut options = vec![query.options()];
    // Without stems, fewer listed differences can excuse a search.
    let loses_stems = search.text(2).contains('-') || search.text(2).contains("KNN");
    if random.chance(if loses_stems { 70 } else { 15 }) {
        options.push(Command::new("VERBATIM").args);
    }
    for _ in 0..random.between(0, 5) {
        let option = option(random, index, has_distance);
        if options.iter().all(|other| other.first() != option.args.first()) {
            options.push(option.args);
        }
    }
    random.shuffle(&mut options);
    search.args.extend(options.concat());
    search
}

fn option(random: &mut Random, index: &Index, has_distance: bool) -> Command {
    let field = random.pick(&index.fields);
    let name = if has_distance && random.chance(60) { "dist" } else { field.name };
    let text = match random.between(0, 27) {
        0..=4 => {
            let is_ordered = matches!(field.kind, Kind::Text | Kind::Tag | Kind::Numeric);
            let name = if is_ordered || name == "dist" { name } else { "id" };
            format!("SORTBY {name} {}", random.phrase(&["", "ASC", "DESC", "DESC WITHCOUNT"]))
        }
        5..=8 => format!("LIMIT {}", random.phrase(&["0 0", "0 1", "0 3", "2 3", "0 50", "30 5"])),
        9..=12 => {
            let returned = random.several(0, 3, |random| returned(random, index, name)).join(" ");
            format!("RETURN {} {returned}", returned.split_ascii_whitespace().count())
        }
        13 | 14 => "NOCONTENT".to_owned(),
        15 => random.word("VERBATIM VERBATIM NOSTOPWORDS").to_owned(),
        16 => "WITHSCORES".to_owned(),
        17 => "WITHSORTKEYS".to_owned(),
        18 => format!("SLOP {} {}", random.between(0, 3), random.phrase(&["", "INORDER"])),
        19 => {
            let mut keys = random.several(1, 5, |it| schema::key(it.between(0, DOCUMENTS)));
            // With `KNN`, Redis returns a document as often as the list names it.
            keys.sort();
            keys.dedup();
            format!("INKEYS {} {}", keys.len(), keys.join(" "))
        }
        20 if field.name == "u" => "INFIELDS 2 t u".to_owned(),
        20 => random.phrase(&["INFIELDS 1 t", "INORDER"]).to_owned(),
        21 => format!("FILTER n {} {}", random.word("-inf 0 (2 3"), random.word("5 (7 +inf")),
        22 if index.field(random, Kind::Geo).is_some() => {
            format!("GEOFILTER p {} 40 km", schema::place(random).join(" "))
        }
        23 => format!("LANGUAGE {}", random.phrase(&["english", "german", index.language.name])),
        24 => {
            let scorer = random.word("DISMAX DISMAX BM25 TFIDF TFIDF.DOCNORM");
            format!("SCORER {scorer} {}", random.phrase(&["", "WITHSCORES"]))
        }
        25 => {
            let fields = random.phrase(&["", "FIELDS 1 t"]);
            format!("HIGHLIGHT {fields} {}", random.phrase(&["", "TAGS [ ]"]))
        }
        26 => {
            let parts = ["FIELDS 1 t", "FRAGS 2", "LEN 4", "SEPARATOR |"];
            let parts: Vec<&str> = parts.into_iter().filter(|_| random.chance(50)).collect();
            format!("SUMMARIZE {}", parts.join(" "))
        }
        _ => format!("TIMEOUT {}", random.word("0 10000")),
    };
    Command::new(&text)
}

/// An item of `RETURN`.
fn returned(random: &mut Random, index: &Index, name: &str) -> String {
    let other = random.pick(&index.fields).name;
    match random.between(0, 9) {
        0 => format!("{other} AS x{other}"),
        1 => random.word("id rank unknown").to_owned(),
        2 if index.is_json => random.word("$ $.t $.g[0] $..n $.unknown").to_owned(),
        3..=5 => name.to_owned(),
        _ => other.to_owned(),
    }
}
