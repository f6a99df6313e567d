//! Aggregations: generated pipelines against the matcher, and the memory and work of streams.

use fastrand::Rng;
use flotilla_search::{Error, Inputs, Part, Verb};

use crate::generate::Generator;
use crate::laws::{Cluster, HASHES, Stored, definition, words};
use crate::properties::seeds;
use crate::scripts::shown;

const QUERIES: &str = "*;*;*;cat|run;-@g:{x};@n:[0,inf];*=>[KNN$k@v$v]";
const FIELDS: [&str; 7] = ["t", "u", "g", "c", "n", "m", "__key"];
/// `#` stands for a property. No expression fails, whatever the values.
const EXPRESSIONS: &str = "#;sqrt(#)/7;-abs(#);lower(#);exists(#);#==#;case(#,#,0.1);\
    split(to_str(#),',u');format('%s-%s',#,#);timefmt(abs(#)*1e9);month(#);matched_terms()";
const FILTERS: &str = "#;!#;exists(#);#!=#;abs(#)>=1;to_str(#)<'r'";
const REDUCERS: &str = "COUNT 0;SUM 1 #;AVG 1 #;STDDEV 1 #;MIN 1 #;MAX 1 #;QUANTILE 2 # 0.5;\
    COUNT_DISTINCT 1 #;TOLIST 1 #;FIRST_VALUE 1 #;FIRST_VALUE 4 # BY # DESC;RANDOM_SAMPLE 2 # 2";

#[test]
fn shards_aggregate_as_the_matcher_does() {
    for seed in seeds(8) {
        let mut generator = Generator::new(seed);
        let cluster = generator.cluster(1 + seed / 2 % 4);
        let mut with_rows = 0;
        for _ in 0..100 {
            let text = Pipeline::generate(&mut generator.random);
            let request = cluster.request(Verb::Aggregate, &words(&text)).expect(&text);
            let reply = shown(&cluster.reply(&request, true).expect(&text));
            let expected = shown(&cluster.expected(&request, true).expect(&text));
            assert_eq!(reply, expected, "seed {seed}: {text}");
            with_rows += usize::from(reply.contains("values"));
        }
        assert!(with_rows >= 40, "too few aggregations have rows");
    }
}

/// The groups outnumber the cache of their codes. Some matches lack a value, or have a number that
/// only their document spells, and so join their groups as rows.
#[test]
fn groups_from_columns_are_those_of_the_matcher() {
    let mut random = Rng::with_seed(1);
    let mut cluster = Cluster::new(&definition(HASHES), 1);
    for _ in 0..1500 {
        let long = random.choice(["", "", "", ".50", ".00000000000001"]).expect("a choice");
        let fields = [
            format!("c tag{}", random.u8(..4)),
            format!("n {}{long}", random.u16(..300)),
            format!("m {}", random.i8(-5..5)),
        ];
        let fields: Vec<_> = fields.into_iter().filter(|_| random.u8(..8) > 0).collect();
        let key = format!("a:{}", random.u16(..2000));
        cluster.put(key.as_bytes(), Stored::Hash(words(&format!("t x {}", fields.join(" ")))));
    }
    for stages in [
        "* GROUPBY 0 REDUCE COUNT 0 REDUCE STDDEV 1 @n",
        "* GROUPBY 1 @c REDUCE AVG 1 @n REDUCE COUNT 0 REDUCE MIN 1 @m",
        "* GROUPBY 3 @n @c @m REDUCE QUANTILE 2 @n 0.5",
        "@n:[0,3] GROUPBY 1 @n REDUCE SUM 1 @m",
    ] {
        let arguments = words(&format!("i {stages} DIALECT 2"));
        let request = cluster.request(Verb::Aggregate, &arguments).expect("valid");
        let reply = shown(&cluster.reply(&request, false).expect("a reply"));
        assert_eq!(reply, shown(&cluster.expected(&request, false).expect("a reply")), "{stages}");
    }
}

#[test]
fn sum_is_exact_on_any_number_of_shards() {
    let mut cluster = Cluster::new(&definition(HASHES), 1);
    for (key, number) in ["1e100", "0.25", "-1e100", "1e-3", "3e40", "-3e40"].iter().enumerate() {
        cluster.put(format!("a:{key}").as_bytes(), Stored::Hash(words(&format!("n {number}"))));
    }
    for shards in 1..=5 {
        let cluster = cluster.rebuilt(&definition(HASHES), shards);
        assert_eq!(reply(&cluster, "* GROUPBY 0 REDUCE SUM 1 @n AS sum"), "[:1 [sum 0.251]]");
    }
}

#[test]
fn memory_grows_with_the_groups_and_not_with_the_matches() {
    let cluster = numbered(3000);
    let sums = "REDUCE COUNT 0 REDUCE AVG 1 @n REDUCE FIRST_VALUE 4 @n BY @n DESC";
    assert!(part(&cluster, &format!("* APPLY @n%3 AS r GROUPBY 1 @r {sums}"), 4000).is_ok());
    assert!(part(&cluster, "* FILTER @n>1 SORTBY 2 @n DESC MAX 5", 4000).is_ok());
    for growing in ["* GROUPBY 1 @n", "* GROUPBY 0 REDUCE TOLIST 1 @n", "* SORTBY 1 @n"] {
        assert_eq!(part(&cluster, growing, 4000).err(), Some(Error::ResultTooLarge(4000)));
    }
}

#[test]
fn sortable_fields_and_numbers_need_no_documents() {
    let mut cluster = numbered(10);
    cluster.keys.clear();
    let sums = reply(&cluster, "* GROUPBY 1 @c REDUCE SUM 1 @n AS sum");
    assert_eq!(sums, "[:2 [c tag0 sum 20] [c tag1 sum 25]]");
}

#[test]
fn first_rows_need_no_visit_to_the_other_matches() {
    let [small, large] = [300, 3000]
        .map(|count| part(&numbered(count), "* LOAD * LIMIT 0 5", 4000).expect("a part").work);
    // The set of the matches costs one unit for each, and a visit would cost ten or more.
    assert!(large - small < 2 * (3000 - 300), "{small} and {large}");
}

/// The walk through the keys gives up after it has found some rows of the page.
#[test]
fn page_is_complete_if_most_matches_have_the_last_keys() {
    let cluster = numbered(1000);
    let arguments = words("i @n:[0,1]|@n:[900,999] LOAD 1 @n LIMIT 0 4 DIALECT 2");
    let request = cluster.request(Verb::Aggregate, &arguments).expect("valid");
    let reply = shown(&cluster.reply(&request, false).expect("a reply"));
    assert_eq!(reply, "[:102 [n 0] [n 1] [n 900] [n 901]]");
}

#[test]
fn texts_that_double_in_each_stage_meet_a_limit() {
    let stages = "APPLY format('%s%s',@c,@c) AS c ".repeat(40);
    let error = part(&numbered(1), &format!("* {stages}"), 1 << 20).err();
    assert_eq!(error, Some(Error::ResultTooLarge(1 << 20)));
}

#[test]
fn damaged_partial_groups_never_panic() {
    for seed in seeds(4) {
        let mut generator = Generator::new(seed);
        let cluster = generator.cluster(1);
        for _ in 0..100 {
            let text = Pipeline::generate(&mut generator.random);
            let request = cluster.request(Verb::Aggregate, &words(&text)).expect(&text);
            let part = cluster.shards[0].search(&request, &cluster, Inputs::default());
            let mut part = part.expect("a part").bytes;
            let position = generator.random.usize(..part.len());
            part[position] = generator.random.u8(..);
            let mut out = Vec::new();
            assert_eq!(request.merge(&[&part, &part], false, &mut out).is_err(), out.is_empty());
        }
    }
}

/// The words of some stages, and the properties that their rows have.
struct Pipeline<'a> {
    random: &'a mut Rng,
    properties: Vec<String>,
    is_grouped: bool,
}

impl Pipeline<'_> {
    fn generate(random: &mut Rng) -> String {
        let properties = FIELDS.map(str::to_owned).to_vec();
        let mut pipeline = Pipeline { random, properties, is_grouped: false };
        let mut text = format!("i {}", pipeline.pick(QUERIES));
        if pipeline.random.u8(..5) == 0 {
            pipeline.properties.push("__score".to_owned());
            text += " ADDSCORES";
        }
        for position in 0..pipeline.random.u8(1..6) {
            text = format!("{text} {}", pipeline.stage(position));
        }
        format!("{text} PARAMS 4 k 5 v V:1,1 DIALECT {}", pipeline.pick("2;2;3"))
    }

    fn stage(&mut self, position: u8) -> String {
        match self.random.u8(..9) {
            0 | 1 if !self.is_grouped => self.pick("LOAD *;LOAD 1 #;LOAD 2 # #;LOAD 3 @n AS x"),
            0..4 => {
                let expression = self.pick(EXPRESSIONS);
                self.properties.push(format!("a{position}"));
                format!("APPLY {expression} AS a{position}")
            }
            4 => format!("FILTER {}", self.pick(FILTERS)),
            5 => self.pick("SORTBY 1 #;SORTBY 3 # DESC #;SORTBY 2 # DESC MAX 3"),
            6 => self.pick("LIMIT 0 0;LIMIT 0 2;LIMIT 1 4;LIMIT 0 30"),
            _ => self.group(position),
        }
    }

    fn group(&mut self, position: u8) -> String {
        let count = self.random.usize(..3);
        let mut kept = self.random.choose_multiple(self.properties.clone(), count);
        let mut text = format!("GROUPBY {} {}", kept.len(), kept.join(" "));
        for reducer in 0..self.random.u8(1..4) {
            kept.push(format!("r{position}{reducer}"));
            text = format!("{text} REDUCE {} AS r{position}{reducer}", self.pick(REDUCERS));
        }
        self.properties = kept;
        self.is_grouped = true;
        text
    }

    /// One of the choices between semicolons, with a property in place of each `#`.
    fn pick(&mut self, choices: &str) -> String {
        let choices: Vec<_> = choices.split(';').collect();
        let mut text = choices[self.random.usize(..choices.len())].to_owned();
        while text.contains('#') {
            let property = &self.properties[self.random.usize(..self.properties.len())];
            text = text.replacen('#', &format!("@{property}"), 1);
        }
        text
    }
}

/// One shard with documents whose keys have the order of their numbers.
fn numbered(documents: usize) -> Cluster {
    let mut cluster = Cluster::new(&definition(HASHES), 1);
    for n in 0..documents {
        let hash = Stored::Hash(words(&format!("c tag{} n {n}", n % 2)));
        cluster.put(format!("a:{n:04}").as_bytes(), hash);
    }
    cluster
}

fn part(cluster: &Cluster, arguments: &str, bytes_max: usize) -> Result<Part, Error> {
    let request = cluster.request(Verb::Aggregate, &words(&format!("i {arguments}")))?;
    let inputs = Inputs { bytes_max: Some(bytes_max), ..Inputs::default() };
    cluster.shards[0].search(&request, cluster, inputs)
}

fn reply(cluster: &Cluster, arguments: &str) -> String {
    let request = cluster.request(Verb::Aggregate, &words(&format!("i {arguments}")));
    shown(&cluster.reply(&request.expect("valid"), false).expect("a reply"))
}
