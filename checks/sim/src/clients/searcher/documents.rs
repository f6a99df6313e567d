//! The documents that only the searcher writes, and the replies that they must give.

use std::collections::BTreeMap;

use flotilla_resp::{Value, parse_value};
use flotilla_search::{Definition, Document, Request, Verb, reply_without_index};

use crate::mixed::PREFIX;
use crate::mixed::searches::{slices, words_of};
use crate::random::Random;

/// The documents of a generation.
const DOCUMENTS: u64 = 8;
const WORDS: [&str; 5] = ["red", "green", "boat", "boats", "sail"];
const SCHEMA: &str =
    "SCHEMA t TAG n NUMERIC w TEXT v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2";

/// The searcher's own copy of one generation of its documents.
#[derive(Debug, Default)]
pub(super) struct Documents {
    generation: u64,
    /// The fields of each document, by key.
    pub(super) fields: BTreeMap<String, BTreeMap<&'static str, String>>,
}

impl Documents {
    /// The next generation, which has no documents yet.
    pub(super) fn successor(&self) -> Self {
        Self { generation: self.generation + 1, fields: BTreeMap::new() }
    }

    /// Draws a write, and applies the write to this copy.
    pub(super) fn write(&mut self, random: &mut Random) -> String {
        let [key, other] = [(); 2].map(|()| self.prefix() + &random.below(DOCUMENTS).to_string());
        if random.chance(10) {
            self.fields.retain(|name, _| *name != key && *name != other);
            return format!("DEL {key} {other}");
        }
        if random.chance(25)
            && let Some(fields) = self.fields.remove(&key)
        {
            self.fields.insert(other.clone(), fields);
            return format!("RENAME {key} {other}");
        }
        let fields = [
            ("t", (*random.pick(&WORDS)).to_owned()),
            ("n", random.below(5).to_string()),
            ("w", format!("{},{}", random.pick(&WORDS), random.pick(&WORDS))),
            ("v", vector(random)),
        ];
        let pairs = fields.each_ref().map(|(name, text)| format!("{name} {text}"));
        self.fields.insert(key.clone(), fields.into());
        format!("HSET {key} {}", pairs.join(" "))
    }

    /// Draws a search, and returns the command with its reply.
    pub(super) fn search(&self, random: &mut Random) -> (String, Value) {
        let word = *random.pick(&WORDS);
        let parameters = format!("PARAMS 2 v {}", vector(random));
        let (verb, options) = match random.below(9) {
            0 => (Verb::Search, "* RETURN 2 t n".to_owned()),
            1 => (Verb::Search, format!("-@t:{{{word}}} NOCONTENT SORTBY n LIMIT 1 3")),
            2 if random.chance(30) => {
                (Verb::Search, format!("{word}|sail SCORER DISMAX WITHSCORES RETURN 1 w HIGHLIGHT"))
            }
            2 => (Verb::Search, format!("{word}|sail WITHSCORES NOCONTENT")),
            3 => {
                let query = "@n:[1+4]=>[KNN+3+@v+$v+AS+far]";
                (Verb::Search, format!("{query} RETURN 1 far {parameters} DIALECT 2"))
            }
            // With a shrunk limit, shards load the rows of these two pages in a second round.
            4 => (Verb::Search, format!("{word}|sail|red RETURN 2 w n LIMIT 3 1")),
            5 => (Verb::Aggregate, "* LOAD 2 t w SORTBY 2 @n DESC LIMIT 3 1".to_owned()),
            6 => {
                let reducers = "REDUCE SUM 1 @n REDUCE COUNT 0 REDUCE TOLIST 1 @w";
                (Verb::Aggregate, format!("* LOAD 3 t n w GROUPBY 1 @t {reducers}"))
            }
            _ => {
                let vectors = random.pick(&["KNN 2 K 3", "RANGE 2 RADIUS 1 FILTER @n:[1+4]"]);
                let fusion = random.pick(&["RRF 2 WINDOW 4", "LINEAR 4 ALPHA 0.5 BETA 2"]);
                let branches = format!("SEARCH {word}|sail VSIM @v $v {vectors} COMBINE {fusion}");
                (Verb::Hybrid, format!("{branches} LOAD 3 @__key @__score @t {parameters}"))
            }
        };
        let arguments = format!("{} {options}", self.index());
        let name = format!("{verb:?}").to_ascii_uppercase();
        (format!("FT.{name} {arguments}"), self.expected(verb, &arguments))
    }

    pub(super) fn index(&self) -> String {
        format!("own{}", self.generation)
    }

    pub(super) fn definition(&self) -> String {
        format!("PREFIX 1 {} {SCHEMA}", self.prefix())
    }

    pub(super) fn prefix(&self) -> String {
        format!("{PREFIX}doc:{}:", self.generation)
    }

    /// The reply to a command with these arguments, from the matcher.
    fn expected(&self, verb: Verb, arguments: &str) -> Value {
        let definition = Definition::parse(&slices(&words_of(&self.definition())));
        let definition = definition.expect("the definition is valid");
        let request = Request::parse(verb, &definition, &slices(&words_of(arguments)));
        let request = request.expect("the query is valid");
        let mut hashes = Vec::new();
        for (key, fields) in &self.fields {
            let pairs = fields.iter().map(|(name, text)| (name.as_bytes(), text.as_bytes()));
            hashes.push((key.as_bytes(), pairs.collect::<Vec<_>>()));
        }
        let documents: Vec<_> = hashes.iter().map(|(key, it)| (*key, Document::Hash(it))).collect();
        let mut reply = Vec::new();
        reply_without_index(&request, &documents, false, &mut reply).expect("the search is small");
        without_times(parse_value(&reply).ok().flatten().expect("the reply is whole").0)
    }
}

/// A reply without the `execution_time` of `FT.HYBRID`, also inside the reply to `EXEC`.
pub(super) fn without_times(reply: Value) -> Value {
    let Value::Array(elements) = reply else { return reply };
    let is_timeless = |element: &Value| element.as_bytes() != Some(b"execution_time");
    Value::Array(elements.into_iter().take_while(is_timeless).map(without_times).collect())
}

/// Two floats near 1 and 4, whose bytes are letters and signs.
fn vector(random: &mut Random) -> String {
    let [first, second] = [(); 2].map(|()| char::from(b'a' + random.below(26) as u8));
    format!("aa{first}?aa{second}@")
}
