//! Seeded documents and requests, from so few values that matches and ties are common.

use flotilla_search::Verb;

use crate::laws::{Cluster, HASHES, Stored, definition, word, words};

const DOCUMENTS: &str = "ON JSON PREFIX 2 a: b: SCHEMA $.t AS t TEXT INDEXEMPTY \
    $.u[*] AS u TEXT NOSTEM PHONETIC dm:en SORTABLE $.g AS g TAG INDEXMISSING INDEXEMPTY \
    $.s[0] AS s GEOSHAPE FLAT \
    $.c AS c TAG SEPARATOR , CASESENSITIVE $..n AS n NUMERIC $.m AS m NUMERIC SORTABLE NOINDEX \
    $.p AS p GEO $.v[*] AS v VECTOR HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC COSINE";
const WORDS: &str = "run;runs;Running;cat;cats;cut;the;Über;agreed;agre;cat’s";
const TAGS: &str = "x;X;xy;y z";
const NUMBERS: &str = "-2;-0.0;0;1;1.5;3";
const PLACES: &str = "1,1;1.1,1;1,1.5;-179.9,0;179.9,0";
const SHAPES: &str = "POINT(1,1);POINT(2,2);POINT(-179.5,1);POLYGON((0,0,0,2,2,2,2,0));\
    POLYGON((1,1,1,3,3,3));POLYGON((179,0,179,2,-179,2,-179,0));\
    POLYGON((-1,-1,-1,4,4,4,4,-1),(0.5,0.5,0.5,1.5,1.5,1.5,1.5,0.5))";

pub(crate) struct Generator {
    pub(crate) random: fastrand::Rng,
    is_json: bool,
}

impl Generator {
    pub(crate) fn new(seed: u64) -> Self {
        Self { random: fastrand::Rng::with_seed(seed), is_json: seed % 2 == 1 }
    }

    pub(crate) fn schema(&self) -> &'static str {
        if self.is_json { DOCUMENTS } else { HASHES }
    }

    /// A cluster in which keys were written, overwritten and removed.
    pub(crate) fn cluster(&mut self, shards: u64) -> Cluster {
        let definition = definition(self.schema()).update_synonyms(&[b"pets", b"cats", b"agre"]);
        let mut cluster = Cluster::new(&definition.expect("valid"), shards);
        self.write(&mut cluster, 60);
        cluster
    }

    pub(crate) fn write(&mut self, cluster: &mut Cluster, writes: usize) {
        for _ in 0..writes {
            let key = format!("{}:{}", self.pick("a;a;a;b;b;b;c"), self.random.u8(..13));
            match self.random.u8(..20) {
                0..3 => cluster.remove(key.as_bytes()),
                3 => cluster.put(key.as_bytes(), self.document(!self.is_json)),
                _ => cluster.put(key.as_bytes(), self.document(self.is_json)),
            }
        }
    }

    pub(crate) fn document(&mut self, is_json: bool) -> Stored {
        let mut hash = Vec::new();
        let mut members = Vec::new();
        for name in ["t", "u", "g", "c", "n", "m", "p", "s", "v"] {
            let values: Vec<_> = (0..self.random.u8(..4)).map(|_| self.value(name)).collect();
            let Some(first) = values.first() else { continue };
            hash.extend([word(name), word(first)]);
            let elements = values.iter().map(|value| match value.strip_prefix("V:") {
                Some(numbers) => format!("[{numbers}]"),
                None if value.parse::<f64>().is_ok() => value.clone(),
                None => format!("{value:?}"),
            });
            members.push(format!("{name:?}:[{}]", elements.collect::<Vec<_>>().join(",")));
        }
        if is_json {
            Stored::Json(format!("{{{}}}", members.join(",")).into())
        } else {
            Stored::Hash(hash)
        }
    }

    fn value(&mut self, field: &str) -> String {
        match field {
            _ if self.random.u8(..80) == 0 => "wrong".into(),
            "t" | "u" => self.several(WORDS, 5).join(" "),
            "g" | "c" => self.several(TAGS, 2).join(","),
            "p" => self.pick(PLACES).into(),
            "s" => self.pick(SHAPES).into(),
            "v" => self.vector(),
            _ => self.pick(NUMBERS).into(),
        }
    }

    pub(crate) fn request(&mut self) -> (Verb, Vec<Vec<u8>>) {
        let mut query = self.filter(2);
        if self.random.u8(..3) == 0 {
            query = format!("({query})=>[KNN {} @v $v AS d]", self.random.u8(..7));
        }
        let (verb, options) = match self.random.u8(..20) {
            0 => return (Verb::Info, words("i")),
            1 => return (Verb::TagValues, words("i g")),
            19 => return (Verb::Hybrid, self.hybrid()),
            2..6 => (Verb::Aggregate, self.stages()),
            _ => (Verb::Search, self.search_options()),
        };
        let shared = self.pick(";;;;;VERBATIM;SLOP 1;INORDER;INFIELDS 1 u;INKEYS 3 a:1 b:2 a:3");
        let rest = format!(
            "{options} {shared} PARAMS 4 v {} s {} DIALECT {}",
            self.vector(),
            self.pick(SHAPES),
            self.pick("2;3")
        );
        (verb, [vec![word("i"), query.into()], words(&rest)].concat())
    }

    /// The arguments of `FT.HYBRID`.
    pub(crate) fn hybrid(&mut self) -> Vec<Vec<u8>> {
        let [text, filter] = [2, 1].map(|depth| self.filter_without_vectors(depth));
        let scorer = self.pick(";SCORER TFIDF;SCORER DISMAX");
        let method = self.pick(";KNN 2 K 3;KNN 4 K 30 EF_RUNTIME 5;RANGE 2 RADIUS 1.5");
        let fusion =
            self.pick("RRF 0;RRF 4 WINDOW 3 CONSTANT 1;LINEAR 2 WINDOW 5;LINEAR 4 ALPHA 2 BETA 0");
        let stages = self.pick(
            ";LOAD * LIMIT 1 4;LOAD 3 @__key @__score @g SORTBY 2 @n DESC;FILTER exists(@x);\
             GROUPBY 1 @g REDUCE SUM 1 @__score REDUCE FIRST_VALUE 1 @__key",
        );
        let parameters = format!("PARAMS 4 v {} s {}", self.vector(), self.pick(SHAPES));
        let rest = format!("YIELD_SCORE_AS y COMBINE {fusion} {stages} {parameters}");
        let clauses = words(&format!("{scorer} YIELD_SCORE_AS x VSIM @v $v {method} FILTER"));
        [words("i SEARCH"), vec![text], clauses, vec![filter], words(&rest)].concat()
    }

    fn filter_without_vectors(&mut self, depth: u8) -> Vec<u8> {
        loop {
            let filter = self.filter(depth);
            if !filter.contains("VECTOR_RANGE") {
                return filter.into();
            }
        }
    }

    fn vector(&mut self) -> String {
        format!("V:{},{}", self.pick(NUMBERS), self.pick(NUMBERS))
    }

    fn search_options(&mut self) -> String {
        let shape = self.pick(
            ";NOCONTENT;SCORER TFIDF;WITHSCORES RETURN 3 d r n;WITHSORTKEYS RETURN 3 g AS x;\
             SCORER DISMAX WITHSCORES;HIGHLIGHT RETURN 2 t u;SUMMARIZE FIELDS 1 t LEN 2",
        );
        let order = format!("SORTBY {} {}", self.pick("t;u;g;c;n;m"), self.pick("ASC;DESC"));
        let order = if self.random.bool() { &order } else { "" };
        format!("{shape} {order} LIMIT {} {}", self.pick("0;0;1;3"), self.pick("0;1;2;3;30"))
    }

    fn stages(&mut self) -> String {
        let first = self.pick(";ADDSCORES;LOAD 1 @__key;FILTER @n>0||!exists(@g);APPLY -@n/7 AS n");
        let second = self.pick(
            "LOAD * LIMIT 1 3;SORTBY 3 @c DESC @n MAX 4;GROUPBY 0 REDUCE TOLIST 1 c;\
             GROUPBY 1 @g REDUCE SUM 1 n REDUCE COUNT 0 REDUCE FIRST_VALUE 1 t",
        );
        format!("{first} {second}")
    }

    fn filter(&mut self, depth: u8) -> String {
        match self.random.u8(..8) {
            _ if depth == 0 => self.leaf(),
            0 | 1 => format!("({} {})", self.filter(depth - 1), self.filter(depth - 1)),
            2 | 3 => format!("({} | {})", self.filter(depth - 1), self.filter(depth - 1)),
            4 => format!("{}({})", self.pick("-;-;~"), self.filter(depth - 1)),
            5 => format!("({})=>{{{}}}", self.filter(depth - 1), self.pick("$weight:3;$slop:0")),
            _ => self.leaf(),
        }
    }

    fn leaf(&mut self) -> String {
        match self.random.u8(..12) {
            0..3 => format!("{}{}", self.pick(";@t:;@u:;@t|u:"), self.pick(WORDS)),
            3 => format!("\"{} {}\"", self.pick(WORDS), self.pick(WORDS)),
            4 => self.pick("ru*;*ts;*un*;%cat%;w'?ber';@t:''").into(),
            5 => {
                format!("@{}:{{{} | {}}}", self.pick("g;c"), self.pick(TAGS), self.pick("q;x*;*z"))
            }
            6 => {
                format!("@n:[{}{} {}]", self.pick(";("), self.pick(NUMBERS), self.pick("0;(3;inf"))
            }
            7 => format!("@p:[{} {} km]", self.pick(PLACES), self.pick("0.001;30;60")),
            8 => format!("@v:[VECTOR_RANGE {} $v]=>{{$yield_distance_as:r}}", self.pick("0.5;1;5")),
            9 => format!("@s:[{} $s]", self.pick("WITHIN;CONTAINS;INTERSECTS;DISJOINT")),
            _ => self.pick("*;*;ismissing(@g);@g:{''};@n!=1;@m>0").into(),
        }
    }

    /// One of the choices between semicolons.
    fn pick(&mut self, choices: &'static str) -> &'static str {
        self.random.choice(choices.split(';').collect::<Vec<_>>()).expect("a choice exists")
    }

    fn several(&mut self, choices: &'static str, max: u8) -> Vec<&'static str> {
        (0..self.random.u8(..=max)).map(|_| self.pick(choices)).collect()
    }
}
