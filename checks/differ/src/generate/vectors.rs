//! Vector fields of all types and metrics, and their queries with all attributes.

use half::{bf16, f16};

use super::Random;
use super::schema::key;
use crate::Command;

/// So few documents leave Redis's `HNSW` exact.
const DOCUMENTS: u32 = 14;
const ROUNDS: u32 = 4;
const QUERIES_PER_ROUND: u32 = 12;

/// A vector field.
struct Field {
    name: &'static str,
    element: &'static str,
    dimensions: u32,
    metric: &'static str,
    is_graph: bool,
    /// Whether a JSON document has an array of vectors.
    is_array: bool,
}

/// The index `i`, with a unique number `id`, a tag `g`, a text `t` and two vector fields.
struct Index {
    is_json: bool,
    fields: [Field; 2],
}

/// Writes one query, and collects its parameters.
struct Query<'a> {
    random: &'a mut Random,
    /// Names and values in turn.
    parameters: Vec<Vec<u8>>,
    /// The names of the distances that each row has.
    distances: Vec<String>,
    /// Whether the digits of the distances may change their order. See [`Field::is_coarse`].
    is_coarse: bool,
}

/// An index, and rounds of writes and queries.
pub(super) fn commands(random: &mut Random) -> Vec<Command> {
    let is_json = random.chance(50);
    let index = Index { is_json, fields: ["v", "w"].map(|name| Field::new(random, name, is_json)) };
    let mut commands = vec![index.create(random)];
    commands.extend((0..DOCUMENTS).map(|id| index.document(random, id)));
    for _ in 0..ROUNDS {
        for _ in 0..QUERIES_PER_ROUND {
            commands.push(Query::new(random).command(&index));
        }
        commands.push(Command::new(&format!("DEL {}", key(random.between(0, DOCUMENTS)))));
        let id = random.between(0, DOCUMENTS);
        commands.push(index.document(random, id));
    }
    commands
}

impl Index {
    fn create(&self, random: &mut Random) -> Command {
        let mut create = Command::new(if self.is_json {
            "FT.CREATE i ON JSON SCHEMA $.id AS id NUMERIC SORTABLE $.g AS g TAG $.t AS t TEXT"
        } else {
            "FT.CREATE i SCHEMA id NUMERIC SORTABLE g TAG t TEXT"
        });
        for field in &self.fields {
            if self.is_json {
                let elements = if field.is_array { "[*]" } else { "" };
                create.arg(format!("$.{}{elements}", field.name)).arg("AS");
            }
            create.arg(field.name).arg("VECTOR");
            create.list(if field.is_graph { "HNSW" } else { "FLAT" }, &field.options(random));
        }
        create
    }

    fn document(&self, random: &mut Random, id: u32) -> Command {
        let tag = random.word("x y z");
        let text = random.word("red blue");
        let fields: Vec<&Field> = self.fields.iter().filter(|_| random.chance(90)).collect();
        if !self.is_json {
            let mut set = Command::new(&format!("HSET {} id {id} g {tag} t {text}", key(id)));
            for field in fields {
                let coordinates = field.stored_coordinates(random);
                set.arg(field.name).arg(field.blob(&coordinates));
            }
            return set;
        }
        let mut members = vec![format!(r#""id":{id},"g":"{tag}","t":"{text}""#)];
        members.extend(fields.iter().map(|it| format!(r#""{}":{}"#, it.name, it.json(random))));
        let mut set = Command::new(&format!("JSON.SET {} $", key(id)));
        set.arg(format!("{{{}}}", members.join(",")));
        set
    }
}

impl Field {
    fn new(random: &mut Random, name: &'static str, is_json: bool) -> Self {
        Self {
            name,
            element: random.word("FLOAT32 FLOAT64 FLOAT16 BFLOAT16"),
            dimensions: *random.pick(&[3, 4, 17, 70]),
            metric: random.word("L2 IP COSINE"),
            is_graph: random.chance(50),
            is_array: is_json && random.chance(40),
        }
    }

    /// The words after `FLAT` or `HNSW`.
    fn options(&self, random: &mut Random) -> Vec<String> {
        let mut options = vec![
            format!("TYPE {}", self.element),
            format!("DIM {}", self.dimensions),
            format!("DISTANCE_METRIC {}", self.metric),
        ];
        let optional: &[&str] = if self.is_graph {
            &["INITIAL_CAP 20", "M 32", "EF_CONSTRUCTION 300", "EF_RUNTIME 50", "EPSILON 0.5"]
        } else {
            &["INITIAL_CAP 20", "BLOCK_SIZE 4"]
        };
        options.extend(optional.iter().filter(|_| random.chance(30)).map(|&it| it.to_owned()));
        random.shuffle(&mut options);
        options.iter().flat_map(|it| it.split(' ')).map(str::to_owned).collect()
    }

    /// Whether Redis's distances have so few digits that no query may depend on their order.
    fn is_coarse(&self) -> bool {
        self.metric == "COSINE" && self.element.ends_with("16")
    }

    /// Numbers between -1 and 1, from so many that distances are rarely tied.
    fn coordinates(&self, random: &mut Random) -> Vec<f64> {
        let coordinate = |random: &mut Random| (f64::from(random.between(0, 20_000)) - 1e4) / 1e4;
        random.several(self.dimensions, self.dimensions, coordinate)
    }

    /// Now and then a document's vector is too short.
    fn stored_coordinates(&self, random: &mut Random) -> Vec<f64> {
        let mut coordinates = self.coordinates(random);
        if random.chance(2) {
            coordinates.pop();
        }
        coordinates
    }

    fn blob(&self, coordinates: &[f64]) -> Vec<u8> {
        let bytes = |&number: &f64| match self.element {
            "FLOAT64" => number.to_le_bytes().to_vec(),
            "FLOAT32" => (number as f32).to_le_bytes().to_vec(),
            "FLOAT16" => f16::from_f64(number).to_le_bytes().to_vec(),
            _ => bf16::from_f64(number).to_le_bytes().to_vec(),
        };
        coordinates.iter().flat_map(bytes).collect()
    }

    fn json(&self, random: &mut Random) -> String {
        let vector = |random: &mut Random| {
            if random.chance(3) {
                return random.word(r#"null null [] 5 "a" [1,null,2] [[1,2,3]]"#).to_owned();
            }
            format!("{:?}", self.stored_coordinates(random))
        };
        if self.is_array {
            return format!("[{}]", random.several(0, 3, vector).join(","));
        }
        vector(random)
    }

    /// A radius around the mean distance.
    fn radius(&self, random: &mut Random) -> f64 {
        if self.is_coarse() {
            return 3.0;
        }
        let mean = if self.metric == "L2" { f64::from(2 * self.dimensions / 3) } else { 1.0 };
        mean * random.pick(&[0.0, 0.5, 0.875, 1.0, 1.125, 2.0, f64::INFINITY])
    }

    /// The options of `KNN` that trade accuracy for time. A few are not meant for this query.
    fn hints(&self, random: &mut Random, filter: &str) -> Vec<(&'static str, &'static str)> {
        // Only this policy lets Redis find all matches of a range.
        if filter.contains("VECTOR_RANGE") && random.chance(80) {
            return vec![("HYBRID_POLICY", "ADHOC_BF")];
        }
        let has_filter = filter != "*";
        let mut hints = Vec::new();
        if random.chance(if self.is_graph { 30 } else { 1 }) {
            hints.push(("EF_RUNTIME", "40"));
        }
        if random.chance(if has_filter { 15 } else { 1 }) {
            hints.push(("HYBRID_POLICY", random.word("BATCHES BATCHES batches ADHOC_BF")));
        }
        if random.chance(if has_filter { 15 } else { 1 }) {
            hints.push(("BATCH_SIZE", "50"));
        }
        hints
    }
}

impl<'a> Query<'a> {
    fn new(random: &'a mut Random) -> Self {
        Self { random, parameters: Vec::new(), distances: Vec::new(), is_coarse: false }
    }

    /// A search or an aggregation.
    fn command(mut self, index: &Index) -> Command {
        let mut fields: Vec<&Field> = index.fields.iter().collect();
        self.random.shuffle(&mut fields);
        let text = match self.random.between(0, 9) {
            0..=2 => self.filtered_range(fields[0]),
            3 => {
                let range = self.range(fields[1]);
                self.nearest(&format!("({range})"), fields[0])
            }
            4..=6 => self.nearest("*", fields[0]),
            _ => {
                let filter = self.filter();
                let filter =
                    if self.random.chance(5) { filter.to_owned() } else { format!("({filter})") };
                self.nearest(&filter, fields[0])
            }
        };
        let mut command =
            if self.random.chance(80) { self.search(&text) } else { self.aggregation(&text) };
        command.list("PARAMS", &self.parameters).arg("DIALECT").arg(self.random.word("2 2 3"));
        command
    }

    fn search(&mut self, text: &str) -> Command {
        let mut search = Command::new("FT.SEARCH i");
        search.arg(text);
        if self.random.chance(85) {
            let mut keys = vec!["id".to_owned()];
            if !self.is_coarse {
                keys.extend(self.distances.clone());
            }
            search.arg("SORTBY").arg(self.random.pick(&keys));
            self.random.maybe(50, &mut search, &["ASC", "DESC"]);
        }
        self.random.maybe(15, &mut search, &["WITHSORTKEYS"]);
        self.random.maybe(60, &mut search, &["LIMIT 0 20", "LIMIT 0 20", "LIMIT 1 2", "LIMIT 0 0"]);
        if self.random.chance(70) {
            let mut names = self.distances.clone();
            names.push(self.random.word("id g v w").to_owned());
            search.list("RETURN", &names);
        } else {
            self.random.maybe(40, &mut search, &["NOCONTENT"]);
        }
        search
    }

    fn aggregation(&mut self, text: &str) -> Command {
        let mut aggregation = Command::new("FT.AGGREGATE i");
        aggregation.arg(text);
        let Some(distance) = self.distances.first() else {
            aggregation.words("LOAD 1 @id SORTBY 2 @id ASC");
            return aggregation;
        };
        let sort_key = if self.is_coarse { "id" } else { distance };
        aggregation.words(&match self.random.between(0, 2) {
            0 => format!("LOAD 1 @g SORTBY 4 @{sort_key} DESC @id ASC"),
            1 => format!("LOAD 1 @id APPLY 1-@{distance} AS dist_left SORTBY 2 @id ASC"),
            _ => format!("GROUPBY 1 @g REDUCE MIN 1 @{distance} AS dist_min REDUCE COUNT 0 AS n"),
        });
        aggregation
    }

    fn filter(&mut self) -> &'static str {
        self.random.phrase(&[
            "@g:{x}",
            "@g:{x|y}",
            "@g:{none}",
            "-@g:{x}",
            "red",
            "the",
            "red @g:{y|z}",
            "@id:[3 9]",
            "blue | @id:[0 2]",
        ])
    }

    fn nearest(&mut self, filter: &str, field: &Field) -> String {
        let count = if field.is_coarse() { "50" } else { self.random.word("0 1 2 3 5 12 50") };
        let count = self.literal_or_parameter(count);
        let mut clause = vec![format!("KNN {count} @{} {}", field.name, self.vector(field))];
        let mut attributes = Vec::new();
        for (name, value) in field.hints(self.random, filter) {
            let value = self.literal_or_parameter(value);
            if self.random.chance(50) {
                clause.push(format!("{name} {value}"));
            } else {
                attributes.push(format!("${name}: {value}"));
            }
        }
        let mut distance = "dist".to_owned();
        match self.random.between(0, 3) {
            0 => distance = format!("__{}_score", field.name),
            1 => attributes.push(format!("$YIELD_DISTANCE_AS: {distance}")),
            _ => clause.push(format!("AS {}", self.literal_or_parameter(&distance))),
        }
        self.distances.push(distance);
        if self.random.chance(3) {
            attributes.push(self.random.phrase(&["$weight: 2", "$slop: 1"]).to_owned());
        }
        with_attributes(format!("{filter}=>[{}]", clause.join(" ")), &attributes)
    }

    fn filtered_range(&mut self, field: &Field) -> String {
        let range = self.range(field);
        let filter = self.filter();
        match self.random.between(0, 9) {
            0..=4 => range,
            5 | 6 => format!("({filter}) {range}"),
            7 => format!("({range}) ({filter})"),
            choice => {
                // Some rows of these queries have no distance.
                self.distances.clear();
                let operator = if choice == 8 { "| " } else { "-" };
                format!("({filter}) {operator}({range})")
            }
        }
    }

    fn range(&mut self, field: &Field) -> String {
        let radius = field.radius(self.random).to_string();
        let radius = self.literal_or_parameter(&radius);
        let clause = format!("@{}:[VECTOR_RANGE {radius} {}]", field.name, self.vector(field));
        let mut attributes = Vec::new();
        if self.random.chance(70) {
            attributes.push("$yield_distance_as: dist_range".to_owned());
            self.distances.push("dist_range".to_owned());
        }
        if self.random.chance(if field.is_graph { 30 } else { 1 }) {
            attributes.push("$epsilon: 2.5".to_owned());
        }
        with_attributes(clause, &attributes)
    }

    /// Adds a vector as a parameter. Now and then the vector is too short, or not finite.
    fn vector(&mut self, field: &Field) -> String {
        self.is_coarse |= field.is_coarse();
        let mut coordinates = field.coordinates(self.random);
        match self.random.between(0, 199) {
            0 => coordinates.truncate(2),
            1 => coordinates[0] = f64::INFINITY,
            _ => {}
        }
        self.parameter(field.blob(&coordinates))
    }

    fn literal_or_parameter(&mut self, value: &str) -> String {
        if self.random.chance(20) { self.parameter(value.into()) } else { value.to_owned() }
    }

    /// Adds a parameter, and returns the reference to it.
    fn parameter(&mut self, value: Vec<u8>) -> String {
        let name = format!("p{}", self.parameters.len() / 2);
        self.parameters.extend([name.clone().into_bytes(), value]);
        format!("${name}")
    }
}

fn with_attributes(clause: String, attributes: &[String]) -> String {
    if attributes.is_empty() { clause } else { format!("{clause}=>{{{}}}", attributes.join("; ")) }
}
