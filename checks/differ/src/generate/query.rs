//! Queries, in all dialects.

use super::schema::{self, Index, Kind};
use super::{Random, words};
use crate::Command;

/// Writes one query, and collects its parameters.
pub(super) struct Query<'a> {
    random: &'a mut Random,
    index: &'a Index,
    dialect: u32,
    /// Names and values in turn.
    parameters: Vec<Vec<u8>>,
    /// Whether the query yields a vector distance named `dist`.
    pub(super) has_distance: bool,
}

impl<'a> Query<'a> {
    pub(super) fn new(random: &'a mut Random, index: &'a Index) -> Self {
        let dialect = *random.pick(&[1, 1, 2, 2, 2, 2, 3, 4]);
        Self { random, index, dialect, parameters: Vec::new(), has_distance: false }
    }

    /// A query of dialect 1 or 2, with operators nested up to `depth`.
    pub(super) fn without_parameters(
        random: &'a mut Random,
        index: &'a Index,
        depth: u32,
    ) -> String {
        Self { dialect: 1, ..Self::new(random, index) }.expression(depth)
    }

    /// A whole query, with operators nested up to `depth`.
    pub(super) fn text(&mut self, depth: u32) -> String {
        let filter = if self.random.chance(12) { "*".to_owned() } else { self.expression(depth) };
        let Some(field) = self.index.field(self.random, Kind::Vector) else { return filter };
        if self.dialect == 1 || self.random.chance(60) {
            return filter;
        }
        let filter = if filter == "*" { filter } else { format!("({filter})") };
        let vector = field.vector(self.random);
        let vector = self.parameter(vector);
        let count = self.random.word("0 1 2 3 5 50");
        let count = self.literal_or_parameter(count);
        let (inside, after) = *self.random.pick(&[
            ("", ""),
            (" AS dist", ""),
            (" AS dist", ""),
            ("", "=>{$yield_distance_as: dist}"),
        ]);
        self.has_distance = inside != after;
        format!("{filter}=>[KNN {count} @v {vector}{inside}]{after}")
    }

    /// The options that the query needs: its parameters and its dialect.
    pub(super) fn options(self) -> Vec<Vec<u8>> {
        let mut command = Command::new("FT.SEARCH");
        if !self.parameters.is_empty() {
            command.list("PARAMS", &self.parameters);
        }
        if self.dialect > 1 || self.random.chance(20) {
            command.arg("DIALECT").arg(self.dialect.to_string());
        }
        command.args.split_off(1)
    }

    fn expression(&mut self, depth: u32) -> String {
        if depth == 0 {
            return self.clause();
        }
        match self.random.between(0, 11) {
            0..=2 => self.clause(),
            3..=5 => format!("{} {}", self.expression(depth - 1), self.expression(depth - 1)),
            6 | 7 => {
                let bar = self.random.phrase(&["|", " | "]);
                format!("{}{bar}{}", self.expression(depth - 1), self.expression(depth - 1))
            }
            8 => format!("-{}", self.operand(depth - 1)),
            9 => format!("{} ~{}", self.clause(), self.operand(depth - 1)),
            10 => format!("({})", self.expression(depth - 1)),
            _ => {
                let attributes = self.random.phrase(&[
                    "$weight: 2",
                    "$weight:0.5;",
                    "$slop: 1",
                    "$slop:0; $inorder:true",
                    "$slop: 2; $inorder: false",
                ]);
                format!("({} {})=>{{{attributes}}}", self.term(), self.term())
            }
        }
    }

    fn operand(&mut self, depth: u32) -> String {
        if self.random.chance(60) { self.clause() } else { format!("({})", self.expression(depth)) }
    }

    fn clause(&mut self) -> String {
        if self.random.chance(30) {
            return self.term();
        }
        let field = self.random.pick(&self.index.fields);
        let name = if self.random.chance(1) { "unknown" } else { field.name };
        let is_modern = self.dialect > 1;
        let missing_percent = if field.definition.has("INDEXMISSING") { 15 } else { 1 };
        if is_modern && self.random.chance(missing_percent) {
            return format!("ismissing(@{name})");
        }
        if is_modern && field.definition.has("INDEXEMPTY") && self.random.chance(15) {
            let empty = if field.kind == Kind::Tag { "{\"\"}" } else { "\"\"" };
            return format!("@{name}:{empty}");
        }
        match field.kind {
            Kind::Text => self.text_clause(name, field.definition.has("PHONETIC")),
            Kind::Tag => {
                let tags: Vec<String> =
                    (0..self.random.between(1, 2)).map(|_| self.tag()).collect();
                format!("@{name}:{{{}}}", tags.join(self.random.phrase(&["|", " | "])))
            }
            Kind::Numeric => self.numeric_clause(name),
            Kind::Geo => {
                let [longitude, latitude] = schema::place(self.random);
                let radius = self.random.phrase(&["30 km", "20 mi", "45000 m", "90000 ft", "1 KM"]);
                format!("@{name}:[{} {latitude} {radius}]", self.literal_or_parameter(&longitude))
            }
            Kind::Shape if is_modern => {
                let relation = self.random.word("WITHIN CONTAINS INTERSECTS DISJOINT within");
                let shape = schema::shape(self.random);
                format!("@{name}:[{relation} {}]", self.parameter(shape))
            }
            Kind::Vector if is_modern => {
                let radius = self.random.word("0.3 1.1 9.7 30.1");
                let vector = field.vector(self.random);
                format!("@{name}:[VECTOR_RANGE {radius} {}]", self.parameter(vector))
            }
            Kind::Shape | Kind::Vector => self.term(),
        }
    }

    fn text_clause(&mut self, name: &str, is_phonetic: bool) -> String {
        if is_phonetic && self.random.chance(30) {
            let word = self.index.language.word(self.random);
            return format!("(@{name}:{word})=>{{$phonetic: {}}}", self.random.word("true false"));
        }
        match self.random.between(0, 7) {
            0 => format!("@{name}:({} {})", self.term(), self.term()),
            1 => format!("@{name}:({}|{})", self.term(), self.term()),
            2 if self.index.fields.iter().any(|it| it.name == "u") => {
                format!("@t|u:{}", self.term())
            }
            3 => format!("@{name}:(-{})", self.term()),
            _ => format!("@{name}:{}", self.term()),
        }
    }

    fn term(&mut self) -> String {
        let word = self.index.language.word(self.random);
        let letters: Vec<char> = word.chars().collect();
        let length = (self.random.between(2, 4) as usize).min(letters.len());
        let start: String = letters[..length].iter().collect();
        let end: String = letters[letters.len() - length..].iter().collect();
        match self.random.between(0, 23) {
            0..=2 => format!("{start}*"),
            3 => format!("*{end}"),
            4 => format!("*{end}*"),
            5 => format!("%{word}%"),
            6 => format!("%%{word}%%"),
            7 if self.dialect > 1 => format!("w'{start}{}'", self.random.word("* ? ?* *s ??")),
            8..=10 => format!("\"{word} {}\"", self.index.language.word(self.random)),
            11 => format!("\"{word}\""),
            12 => word.to_ascii_uppercase(),
            13 if self.random.chance(30) => {
                format!("{word}\\-{}", self.index.language.word(self.random))
            }
            13 => format!("{word}{}{}", self.random.word(", ."), self.term()),
            _ => self.literal_or_parameter(word),
        }
    }

    fn tag(&mut self) -> String {
        let tag = words::tag(self.random);
        let escape = |text: &str| -> String {
            let needs_escape = |c: char| c.is_ascii_punctuation() || c == ' ';
            let escaped = |c: char| needs_escape(c).then_some('\\').into_iter().chain([c]);
            text.chars().flat_map(escaped).collect()
        };
        let start: String = tag.chars().take(2).collect();
        match (self.random.between(0, 13), self.dialect > 1) {
            (0, _) => format!("{}*", escape(&start)),
            (1, _) => self.random.word("*lin *ee* *ed").to_owned(),
            (2, true) => format!("w'{start}*'"),
            (3, true) => format!("\"{tag}\""),
            (4, true) => self.parameter(tag),
            (5, true) => self.parameter(escape(tag)),
            (6, _) if tag.contains([' ', '.']) => tag.to_owned(),
            _ => escape(tag),
        }
    }

    fn numeric_clause(&mut self, name: &str) -> String {
        let number = words::number(self.random);
        let number = self.literal_or_parameter(&number);
        match (self.random.between(0, 7), self.dialect > 1) {
            (0, true) => format!("@{name}:[{number}]"),
            (1 | 2, true) => format!("@{name}{}{number}", self.random.word("== != < <= > >=")),
            (3, _) => format!("@{name}:[-inf {}{number}]", self.random.phrase(&["", "("])),
            _ => {
                let open = self.random.phrase(&["", "", "("]);
                format!("@{name}:[{open}{number} {}]", self.random.word("5 (5 9 (9 100 inf +inf"))
            }
        }
    }

    fn literal_or_parameter(&mut self, value: &str) -> String {
        if self.dialect > 1 && self.random.chance(12) {
            self.parameter(value)
        } else {
            value.into()
        }
    }

    /// Adds a parameter, and returns the reference to it.
    fn parameter(&mut self, value: impl Into<Vec<u8>>) -> String {
        let name = format!("p{}", self.parameters.len() / 2);
        self.parameters.extend([name.clone().into_bytes(), value.into()]);
        format!("${name}")
    }
}
