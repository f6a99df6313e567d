//! `FT.HYBRID`. Redis has that command from 8.4 on.

use super::Random;
use super::query::Query;
use super::schema::{Field, Index, Kind};
use crate::Command;

const DOCUMENTS: u32 = 30;
const SEARCHES: u32 = 60;

/// An index with vectors, its documents, and many hybrid searches.
pub(super) fn commands(random: &mut Random) -> Vec<Command> {
    let mut index = Index::new(random);
    index.fields.retain(|field| field.kind != Kind::Vector);
    index.fields.push(Field::new(random, "v", Kind::Vector, index.is_json));
    let mut commands = vec![index.create(random)];
    commands.extend(index.documents(random, DOCUMENTS));
    for _ in 0..SEARCHES {
        let search = search(random, &index);
        commands.push(random.sometimes_spoil(search));
    }
    commands
}

fn search(random: &mut Random, index: &Index) -> Command {
    let mut search = Command::new("FT.HYBRID i SEARCH");
    search.arg(Query::without_parameters(random, index, 1));
    random.maybe(30, &mut search, &["SCORER BM25STD", "SCORER TFIDF", "SCORER DISMAX"]);
    random.maybe(30, &mut search, &["YIELD_SCORE_AS text_score"]);
    search.words("VSIM @v $vector");
    random.maybe(80, &mut search, &["KNN 2 K 1", "KNN 2 K 5", "KNN 2 K 50", "RANGE 2 RADIUS 1.1"]);
    if random.chance(30) {
        search.arg("FILTER").arg(Query::without_parameters(random, index, 0));
    }
    random.maybe(30, &mut search, &["YIELD_SCORE_AS vector_score"]);
    let fusions = [
        "COMBINE RRF 2 WINDOW 3",
        "COMBINE RRF 4 CONSTANT 1 WINDOW 50",
        "COMBINE LINEAR 4 ALPHA 0.5 BETA 0.5",
        "COMBINE LINEAR 6 ALPHA 0.9 BETA 0.1 WINDOW 4",
    ];
    random.maybe(60, &mut search, &fusions);
    let stages = [
        "LOAD *",
        "LOAD 3 @__key @t @n LIMIT 2 5",
        "LOAD 2 @id @n SORTBY 4 @n DESC @id ASC",
        "LOAD 2 @__key @n FILTER @n>3 APPLY @n*2 AS twice",
        "LOAD 2 @g @n GROUPBY 1 @g REDUCE SUM 1 @n AS sum",
        "LIMIT 0 50",
    ];
    random.maybe(70, &mut search, &stages);
    let field = index.field(random, Kind::Vector).expect("the index has vectors");
    search.words("PARAMS 2 vector").arg(field.vector(random));
    search
}
