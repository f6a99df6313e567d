//! `FT.AGGREGATE`: stages in any order, reducers and expressions.

use super::query::Query;
use super::schema::{Index, Kind};
use super::{Random, words};
use crate::Command;

const DOCUMENTS: u32 = 12;
const AGGREGATIONS: u32 = 60;

/// An index, its documents, and many aggregations.
pub(super) fn commands(random: &mut Random) -> Vec<Command> {
    let mut index = Index::new(random);
    // Redis gives up at a missing property or an array, so few of its replies could be compared.
    if random.chance(80) && index.fields.iter().any(|field| !field.is_array) {
        index.present_percent = 100;
        index.fields.retain(|field| !field.is_array);
    }
    let mut commands = vec![index.create(random)];
    commands.extend(index.documents(random, DOCUMENTS));
    for _ in 0..AGGREGATIONS {
        let aggregation = aggregation(random, &index);
        commands.push(random.sometimes_spoil(aggregation));
    }
    commands
}

fn aggregation(random: &mut Random, index: &Index) -> Command {
    let mut command = Command::new("FT.AGGREGATE i");
    let mut options = Vec::new();
    if random.chance(75) {
        command.arg("*");
        random.maybe(40, &mut command, &["DIALECT 2", "DIALECT 2", "DIALECT 3", "DIALECT 4"]);
    } else {
        let mut query = Query::new(random, index);
        command.arg(query.text(0));
        options = query.options();
    }
    random.maybe(4, &mut command, &["VERBATIM", "TIMEOUT 10000"]);
    let mut pipeline = Pipeline::load(random, index, command);
    for _ in 0..pipeline.random.between(0, 4) {
        pipeline.stage();
    }
    let mut command = pipeline.command;
    random.maybe(8, &mut command, &["WITHCURSOR", "WITHCURSOR COUNT 5", "WITHCURSOR MAXIDLE 9000"]);
    command.args.extend(options);
    command
}

/// The stages so far, and the properties of their rows.
struct Pipeline<'a> {
    random: &'a mut Random,
    command: Command,
    /// Each name begins with `@`.
    properties: Vec<(String, Kind)>,
    /// Properties that together tell all rows apart.
    unique: Vec<String>,
    names_used: u32,
    is_sorted: bool,
}

impl<'a> Pipeline<'a> {
    fn load(random: &'a mut Random, index: &Index, mut command: Command) -> Self {
        let mut properties = vec![("@id".to_owned(), Kind::Numeric)];
        let mut loaded = vec!["@id".to_owned()];
        for field in index.fields.iter().filter(|it| !matches!(it.kind, Kind::Vector)) {
            let name = format!("@{}", field.name);
            if random.chance(5) {
                let path = if index.is_json { format!("$.{}", field.name) } else { name.clone() };
                loaded.extend([path, "AS".to_owned(), format!("x{}", field.name)]);
                properties.push((format!("@x{}", field.name), field.kind));
            } else if random.chance(55) {
                loaded.push(name.clone());
                properties.push((name, field.kind));
            } else if field.definition.has("SORTABLE") || random.chance(2) {
                properties.push((name, field.kind));
            }
        }
        if random.chance(10) {
            loaded.push("@__key".to_owned());
            properties.push(("@__key".to_owned(), Kind::Tag));
        }
        if random.chance(8) {
            command.words("LOAD *");
        } else if random.chance(98) {
            command.list("LOAD", &loaded);
        }
        Self {
            random,
            command,
            properties,
            unique: vec!["@id".to_owned()],
            names_used: 0,
            is_sorted: false,
        }
    }

    fn stage(&mut self) {
        match self.random.between(0, 9) {
            0..=2 => {
                let kind = *self.random.pick(&[Kind::Numeric, Kind::Numeric, Kind::Text]);
                let expression = if kind == Kind::Text { self.string(2) } else { self.number(2) };
                let name = self.new_name();
                self.command.arg("APPLY").arg(expression).arg("AS").arg(&name[1..]);
                self.properties.push((name, kind));
            }
            3 => {
                let condition = self.condition(2);
                self.command.arg("FILTER").arg(condition);
            }
            4..=6 => self.group(),
            // Redis refuses a second `SORTBY` of the same rows.
            7 | 8 if self.is_sorted && self.random.chance(90) => {}
            7 | 8 => self.sort(),
            _ => {
                let limit = self.random.phrase(&["0 2", "0 5", "2 2", "1 50", "0 0", "40 2"]);
                self.command.arg("LIMIT").words(limit);
            }
        }
    }

    fn group(&mut self) {
        let mut keys = self.random.several(0, 2, |it| it.pick(&self.properties).clone());
        keys.dedup();
        self.unique = keys.iter().map(|(name, _)| name.clone()).collect();
        self.command.list("GROUPBY", &self.unique);
        for _ in 0..self.random.between(u32::from(keys.is_empty()), 3) {
            let kind = self.reducer();
            if self.random.chance(90) || keys.is_empty() {
                let name = self.new_name();
                self.command.arg("AS").arg(&name[1..]);
                keys.extend(kind.map(|kind| (name, kind)));
            }
        }
        if keys.is_empty() {
            self.command.words("REDUCE COUNT 0 AS count");
            keys.push(("@count".to_owned(), Kind::Numeric));
        }
        self.properties = keys;
        self.is_sorted = false;
    }

    /// Appends a reducer, and returns the type of its result. A list has none.
    fn reducer(&mut self) -> Option<Kind> {
        let (any, kind) = self.random.pick(&self.properties).clone();
        let number = self.property(&[Kind::Numeric]).unwrap_or(any.clone());
        let name = self.random.word(
            "COUNT COUNT COUNT_DISTINCT COUNT_DISTINCTISH SUM MIN MAX AVG STDDEV QUANTILE TOLIST \
             FIRST_VALUE RANDOM_SAMPLE",
        );
        let mut args = Vec::new();
        match name {
            "COUNT" => {}
            "COUNT_DISTINCT" | "COUNT_DISTINCTISH" | "TOLIST" => args.push(any),
            // A sample of all values is no longer random.
            "RANDOM_SAMPLE" => args.extend([any, DOCUMENTS.to_string()]),
            "QUANTILE" => args.extend([number, self.random.word("0 0.25 0.5 0.9 1").to_owned()]),
            "FIRST_VALUE" => {
                let direction = self.random.word("ASC DESC").to_owned();
                args.extend([any.clone(), "BY".to_owned(), any, direction]);
            }
            _ => args.push(if self.random.chance(95) { number } else { any }),
        }
        self.command.list(&format!("REDUCE {name}"), &args);
        match name {
            "TOLIST" | "RANDOM_SAMPLE" => None,
            "FIRST_VALUE" => Some(kind),
            _ => Some(Kind::Numeric),
        }
    }

    fn sort(&mut self) {
        let mut names = vec![self.random.pick(&self.properties).0.clone()];
        if self.random.chance(85) {
            let rest: Vec<_> = self.unique.iter().filter(|it| **it != names[0]).cloned().collect();
            names.extend(rest);
        }
        let mut args = Vec::new();
        for name in names {
            args.push(name);
            if self.random.chance(70) {
                args.push(self.random.word("ASC DESC").to_owned());
            }
        }
        self.command.list("SORTBY", &args);
        self.random.maybe(80, &mut self.command, &["MAX 2", "MAX 5", "MAX 100", "MAX 100"]);
        self.is_sorted = true;
    }

    fn number(&mut self, depth: u32) -> String {
        match self.random.between(0, if depth == 0 { 2 } else { 11 }) {
            0 => words::number(self.random),
            1 | 2 => self.property(&[Kind::Numeric]).unwrap_or_else(|| "3".to_owned()),
            3..=5 => {
                let operator = self.random.word("+ - * / % ^");
                // A remainder of a division by zero crashes Redis.
                if operator == "%" {
                    return format!("({} % {})", self.number(0), self.random.word("2 3 7 -7"));
                }
                format!("{} {operator} {}", self.number(depth - 1), self.number(depth - 1))
            }
            6 => format!("({})", self.number(depth - 1)),
            7 => {
                let function = self.random.word("abs ceil floor sqrt exp log log2");
                format!("{function}({})", self.number(depth - 1))
            }
            8 => {
                let function = self
                    .random
                    .word("minute hour day month year dayofweek dayofmonth dayofyear monthofyear");
                format!("{function}({})", self.timestamp())
            }
            9 => self.condition(depth - 1),
            _ => match self.random.between(0, 4) {
                0 => format!("strlen({})", self.string(depth - 1)),
                1 => format!("to_number({})", self.random.word("'12' '1.5' '-3e2' @id")),
                2 => {
                    let format = self.time_format();
                    format!("parsetime(timefmt({}{format}){format})", self.timestamp())
                }
                3 => format!("contains({}, {})", self.string(depth - 1), self.literal()),
                _ => {
                    let place = self.property(&[Kind::Geo]).unwrap_or("'13.1,52.2'".to_owned());
                    let other = self.random.phrase(&["'13.4,52.5'", "13.4, 52.5"]);
                    format!("geodistance({place}, {other})")
                }
            },
        }
    }

    fn timestamp(&mut self) -> String {
        let starts = if self.random.chance(3) { "4200000000" } else { "0 951782400 1700000000" };
        let has_id = self.properties.iter().any(|(name, _)| name == "@id");
        let steps = self.random.word(if has_id { "@id @id 0.5 7" } else { "0 1 0.5 7" });
        format!("{steps} * 9876543 + {}", self.random.word(starts))
    }

    /// A comma, and a format of `strftime`.
    fn time_format(&mut self) -> String {
        const DIRECTIVES: &str = "%F %F %Y-%m-%d %T %H:%M %D %c %r %a %A %b %B %e %j %y %I%p %Z %%";
        let directives = self.random.several(1, 3, |random| random.word(DIRECTIVES));
        format!(", '{}'", directives.join(" "))
    }

    fn string(&mut self, depth: u32) -> String {
        match self.random.between(0, if depth == 0 { 2 } else { 9 }) {
            0 => self.literal(),
            1 | 2 => self.property(&[Kind::Text, Kind::Tag]).unwrap_or_else(|| self.literal()),
            3 | 4 => format!("{}({})", self.random.word("lower upper"), self.string(depth - 1)),
            5 => {
                let range = self.random.phrase(&["0, 2", "1, -1", "-2, 2", "3, 100", "50, 1"]);
                format!("substr({}, {range})", self.string(depth - 1))
            }
            6 => format!("format('%s: %s%%', {}, {})", self.string(depth - 1), self.number(0)),
            7 => {
                let format =
                    if self.random.chance(70) { self.time_format() } else { String::new() };
                format!("timefmt({}{format})", self.timestamp())
            }
            8 if depth == 2 => {
                let separators = self.random.phrase(&["", ", ' '", ", ',;', ' r'"]);
                format!("split({}{separators})", self.string(0))
            }
            _ => format!("to_str({})", self.number(depth - 1)),
        }
    }

    fn condition(&mut self, depth: u32) -> String {
        let comparison = self.random.word("== != < <= > >=");
        match self.random.between(0, if depth == 0 { 5 } else { 8 }) {
            0..=2 => format!("{} {comparison} {}", self.number(depth.min(1)), self.number(0)),
            3 => format!("{} {comparison} {}", self.string(0), self.literal()),
            4 => format!("exists({})", self.random.pick(&self.properties).0),
            5 => format!("startswith({}, {})", self.string(0), self.literal()),
            6 => format!("!({})", self.condition(depth - 1)),
            _ => {
                let operator = self.random.word("&& ||");
                format!("{} {operator} {}", self.condition(depth - 1), self.condition(depth - 1))
            }
        }
    }

    fn literal(&mut self) -> String {
        let text = if self.random.chance(60) { words::tag(self.random) } else { "r" };
        let quote = self.random.word("' \"");
        format!("{quote}{text}{quote}")
    }

    /// Picks a property of one of these types, if the rows have one.
    fn property(&mut self, kinds: &[Kind]) -> Option<String> {
        let fitting: Vec<_> = self.properties.iter().filter(|it| kinds.contains(&it.1)).collect();
        if fitting.is_empty() { None } else { Some(self.random.pick(&fitting).0.clone()) }
    }

    fn new_name(&mut self) -> String {
        self.names_used += 1;
        format!("@a{}", self.names_used)
    }
}
