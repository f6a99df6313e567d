//! Indexes and their documents.

use super::words::{self, ENGLISH, Language, OTHER_LANGUAGES};
use super::{Random, search};
use crate::Command;

/// The dimensions of all vectors.
const DIMENSIONS: u32 = 3;

/// Values that are empty, malformed or of another type: in a JSON document, and in a hash.
pub(crate) const ODD_JSON: [&str; 9] =
    ["null", "true", "\"\"", "5", "\"5\"", "[]", "{}", "[null]", "[1,\"a\"]"];
pub(crate) const ODD_BYTES: [&str; 11] =
    ["", " ", "x", " 5", "5 ", "inf", "nan", "0x10", "1,2", "200,100", ",a,,"];

/// The type of a field.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Text,
    Tag,
    Numeric,
    Geo,
    Shape,
    Vector,
}

/// The names that fields may have. A name always has the same type.
const FIELDS: [(&str, Kind); 9] = [
    ("t", Kind::Text),
    ("g", Kind::Tag),
    ("n", Kind::Numeric),
    ("u", Kind::Text),
    ("h", Kind::Tag),
    ("m", Kind::Numeric),
    ("p", Kind::Geo),
    ("s", Kind::Shape),
    ("v", Kind::Vector),
];

/// The first entries of [`FIELDS`] are in every index.
const CONSTANT_FIELDS: usize = 3;

/// A field of an index.
pub(super) struct Field {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    /// Whether JSON documents have an array of values.
    pub(super) is_array: bool,
    /// The field's part of `FT.CREATE`.
    pub(super) definition: Command,
}

/// The index `i`, over the keys `d:*`. Each document also has a unique number `id`.
pub(super) struct Index {
    pub(super) is_json: bool,
    pub(super) language: &'static Language,
    pub(super) fields: Vec<Field>,
    /// The share of values, in percent, that are empty, malformed or of another type.
    pub(super) odd_percent: u32,
    /// The share of fields, in percent, that a document has.
    pub(super) present_percent: u32,
}

/// An index with odd documents. Documents and definition change between simple searches.
pub(super) fn commands(random: &mut Random) -> Vec<Command> {
    let mut index = Index::new(random);
    index.odd_percent = 8;
    let mut added = if random.chance(30) { index.fields.pop() } else { None };
    let create = index.create(random);
    let mut commands = index.documents(random, 8);
    let position = if random.chance(70) { 0 } else { commands.len() };
    commands.insert(position, random.sometimes_spoil(create));
    for _ in 0..6 {
        if let Some(field) = added.take_if(|_| random.chance(40)) {
            let mut alter = Command::new("FT.ALTER i SCHEMA ADD");
            alter.args.extend(field.definition.args.clone());
            commands.push(random.sometimes_spoil(alter));
            index.fields.push(field);
        }
        commands.push(index.change(random));
        commands.push(Command::new("FT.SEARCH i * SORTBY id LIMIT 0 20"));
        commands.extend(random.several(3, 3, |random| search::simple(random, &index)));
        if random.chance(30) {
            commands.push(Command::new(&format!("FT.TAGVALS i {}", random.word("g g h t"))));
        }
    }
    commands.push(Command::new(random.phrase(&["FT.DROPINDEX i", "FT.DROPINDEX i DD"])));
    commands.push(Command::new("DBSIZE"));
    commands
}

impl Index {
    pub(super) fn new(random: &mut Random) -> Self {
        let is_json = random.chance(45);
        let language = if random.chance(65) { &ENGLISH } else { random.pick(&OTHER_LANGUAGES) };
        let mut fields = Vec::new();
        for (position, (name, kind)) in FIELDS.into_iter().enumerate() {
            let percent = if matches!(kind, Kind::Shape | Kind::Vector) { 25 } else { 50 };
            if position < CONSTANT_FIELDS || random.chance(percent) {
                fields.push(Field::new(random, name, kind, is_json));
            }
        }
        Self { is_json, language, fields, odd_percent: 0, present_percent: 88 }
    }

    /// The index's `FT.CREATE`.
    pub(super) fn create(&self, random: &mut Random) -> Command {
        let mut create = Command::new("FT.CREATE i");
        if self.is_json {
            create.words("ON JSON");
        } else {
            random.maybe(50, &mut create, &["ON HASH"]);
        }
        random.maybe(80, &mut create, &["PREFIX 1 d:", "PREFIX 1 d:", "PREFIX 2 d:0 e:"]);
        if self.language.name != ENGLISH.name || random.chance(10) {
            create.arg("LANGUAGE").arg(self.language.name);
        }
        random.maybe(10, &mut create, &["SCORE 0.5", "SCORE 1"]);
        let score_field = if self.is_json { "SCORE_FIELD $.rank" } else { "SCORE_FIELD rank" };
        random.maybe(8, &mut create, &[score_field]);
        random.maybe(4, &mut create, &["MAXTEXTFIELDS", "NOHL"]);
        random.maybe(15, &mut create, &["STOPWORDS 0", "STOPWORDS 2 red Warm", "STOPWORDS 1 und"]);
        create.arg("SCHEMA");
        create.words(if self.is_json { "$.id AS id" } else { "id" }).words("NUMERIC SORTABLE");
        for field in &self.fields {
            create.args.extend(field.definition.args.clone());
        }
        create
    }

    /// Writes `count` documents, in the order of their keys.
    pub(super) fn documents(&self, random: &mut Random, count: u32) -> Vec<Command> {
        (0..count).map(|id| self.document(random, id)).collect()
    }

    /// Picks a field of a type, if the index has one.
    pub(super) fn field(&self, random: &mut Random, kind: Kind) -> Option<&Field> {
        let fields: Vec<&Field> = self.fields.iter().filter(|field| field.kind == kind).collect();
        if fields.is_empty() { None } else { Some(*random.pick(&fields)) }
    }

    fn document(&self, random: &mut Random, id: u32) -> Command {
        let mut members = vec![("id", id.to_string().into_bytes())];
        for field in &self.fields {
            if random.chance(self.present_percent) {
                members.push((field.name, self.value(random, field)));
            }
        }
        if random.chance(30) {
            members.push(("rank", random.word("0.25 0.5 1").into()));
        }
        if self.is_json {
            let member = |(name, json): &(&str, Vec<u8>)| {
                format!("\"{name}\":{}", String::from_utf8_lossy(json))
            };
            let members: Vec<String> = members.iter().map(member).collect();
            let mut set = Command::new(&format!("JSON.SET {} $", key(id)));
            set.arg(format!("{{{}}}", members.join(",")));
            return set;
        }
        let mut set = Command::new(&format!("HSET {}", key(id)));
        for (name, value) in members {
            set.arg(name).arg(value);
        }
        set
    }

    /// A write that adds, changes, renames or deletes a document.
    pub(super) fn change(&self, random: &mut Random) -> Command {
        let id = random.between(0, 11);
        let key = key(id);
        let field = random.pick(&self.fields);
        let name = field.name;
        match (random.between(0, 5), self.is_json) {
            (0, _) => Command::new(&format!("DEL {key}")),
            (1, _) => Command::new(&format!("RENAME {key} {}{id}", random.word("d:9 x:"))),
            (2, true) => Command::new(&format!("JSON.SET {key} $.{name} null")),
            (2, false) => Command::new(&format!("HDEL {key} {name}")),
            _ => self.document(random, id),
        }
    }

    /// The value of a hash's field, or the text of a JSON value.
    fn value(&self, random: &mut Random, field: &Field) -> Vec<u8> {
        if random.chance(self.odd_percent) {
            return random.phrase(if self.is_json { &ODD_JSON } else { &ODD_BYTES }).into();
        }
        if field.kind == Kind::Vector && !self.is_json {
            return field.vector(random);
        }
        if !self.is_json {
            return self.scalar(random, field).into_bytes();
        }
        let json = |random: &mut Random| match field.kind {
            Kind::Numeric | Kind::Vector => self.scalar(random, field),
            _ => serde_json::Value::from(self.scalar(random, field)).to_string(),
        };
        if field.is_array {
            return format!("[{}]", random.several(1, 3, json).join(",")).into_bytes();
        }
        json(random).into_bytes()
    }

    fn scalar(&self, random: &mut Random, field: &Field) -> String {
        match field.kind {
            Kind::Text | Kind::Tag if random.chance(4) => String::new(),
            Kind::Text => self.language.text(random),
            Kind::Tag if random.chance(70) => words::tag(random).to_owned(),
            Kind::Tag => random.several(2, 3, words::tag).join(random.phrase(&[",", ", ", ";"])),
            Kind::Numeric => words::number(random),
            Kind::Geo => place(random).join(","),
            Kind::Shape => shape(random),
            Kind::Vector => format!("{:?}", coordinates(random)),
        }
    }
}

impl Field {
    pub(super) fn new(random: &mut Random, name: &'static str, kind: Kind, is_json: bool) -> Self {
        let is_array = is_json && !matches!(kind, Kind::Shape | Kind::Vector) && random.chance(25);
        let mut definition = if is_array && random.chance(70) {
            Command::new(&format!("$.{name}[*] AS {name}"))
        } else if is_json {
            Command::new(&format!("$.{name} AS {name}"))
        } else {
            Command::new(name)
        };
        match kind {
            Kind::Text => {
                definition.arg("TEXT");
                random.maybe(15, &mut definition, &["NOSTEM"]);
                random.maybe(20, &mut definition, &["WEIGHT 2", "WEIGHT 0.5"]);
                random.maybe(8, &mut definition, &["PHONETIC dm:en"]);
            }
            Kind::Tag => {
                definition.arg("TAG");
                random.maybe(25, &mut definition, &["SEPARATOR ;", "SEPARATOR ,"]);
                random.maybe(20, &mut definition, &["CASESENSITIVE"]);
            }
            Kind::Numeric => _ = definition.arg("NUMERIC"),
            Kind::Geo => _ = definition.arg("GEO"),
            Kind::Shape => {
                definition.arg("GEOSHAPE");
                random.maybe(80, &mut definition, &["FLAT", "FLAT", "SPHERICAL"]);
            }
            Kind::Vector => {
                definition.arg("VECTOR").words(random.phrase(&["FLAT 6", "HNSW 8 M 32"]));
                definition.arg("TYPE").arg(random.word("FLOAT32 FLOAT32 FLOAT64"));
                definition.arg("DIM").arg(DIMENSIONS.to_string());
                definition.arg("DISTANCE_METRIC").arg(random.word("L2 IP COSINE"));
            }
        }
        if matches!(kind, Kind::Text | Kind::Tag) {
            random.maybe(10, &mut definition, &["WITHSUFFIXTRIE"]);
            random.maybe(20, &mut definition, &["INDEXEMPTY"]);
        }
        random.maybe(25, &mut definition, &["INDEXMISSING"]);
        if !matches!(kind, Kind::Shape | Kind::Vector) {
            random.maybe(40, &mut definition, &["SORTABLE", "SORTABLE", "SORTABLE UNF"]);
            if !definition.has("INDEXMISSING") {
                random.maybe(3, &mut definition, &["NOINDEX"]);
            }
        }
        Self { name, kind, is_array, definition }
    }

    /// A binary vector of this field's type.
    pub(super) fn vector(&self, random: &mut Random) -> Vec<u8> {
        let coordinates = coordinates(random).into_iter();
        if self.definition.has("FLOAT64") {
            coordinates.flat_map(|it| f64::from(it).to_le_bytes()).collect()
        } else {
            coordinates.flat_map(f32::to_le_bytes).collect()
        }
    }
}

/// The key of a document. Keys sort as their ids do.
pub(super) fn key(id: u32) -> String {
    format!("d:{id:02}")
}

/// Coordinates that all types hold exactly, from so many that distances are rarely tied.
fn coordinates(random: &mut Random) -> Vec<f32> {
    random.several(DIMENSIONS, DIMENSIONS, |it| (it.between(0, 512) as f32 - 256.0) / 64.0)
}

/// The longitude and latitude of a place within about 100 km of Berlin.
pub(super) fn place(random: &mut Random) -> [String; 2] {
    [format!("13.{}", random.between(0, 999)), format!("52.{}", random.between(0, 999))]
}

/// A point, a rectangle or a triangle on a small grid, so that shapes often touch.
pub(super) fn shape(random: &mut Random) -> String {
    let left = random.between(1, 8);
    let low = random.between(1, 8);
    let right = left + random.between(1, 9);
    let high = low + random.between(1, 9);
    let corner = format!("{left} {low}");
    match random.between(0, 2) {
        0 => format!("POINT({corner})"),
        1 => format!("POLYGON(({corner}, {left} {high}, {right} {high}, {right} {low}, {corner}))"),
        _ => format!("POLYGON (({corner}, {right} {low}, {left} {high}, {corner}))"),
    }
}
