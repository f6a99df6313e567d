//! The listed differences of the values that expressions and reducers compute.
//!
//! Each rule names the stages whose results may differ. The properties that depend on those stages
//! are blanked, and all others are still compared. Only if such a property chooses, groups or
//! orders the rows, the reply is excused.

use flotilla_resp::Value;

use super::query::Query;
use super::stages::{Reach, Stage, reach, stages};
use super::{Exchange, Rule};
use crate::Command;
use crate::reply::{entry_mut, pages_mut, rows, rows_mut, show, text, visit};
use crate::server::opens_cursor;

/// The generator's fields. `LOAD` may give each an alias that begins with `x`.
const FIELDS: [&str; 8] = ["t", "g", "n", "u", "h", "m", "p", "s"];

/// The stages that compare the values of one property with each other.
const COMPARING: [&str; 3] = ["SORTBY", "FIRST_VALUE", "TOLIST"];

/// The reducers whose result is a list.
const LISTING: [&str; 2] = ["TOLIST", "RANDOM_SAMPLE"];

/// The starts of Redis's errors for a number or a null where a function needs a text.
const TYPE_ERRORS: [&str; 3] = ["Invalid type (1)", "Invalid type (4)", "Invalid type for substr"];

/// Declares a rule by a function that gives the reach of its difference.
macro_rules! rule {
    ($name:literal, $text:literal, $reach:expr) => {
        Rule::adjusting($name, $text, |exchange| {
            let reach = $reach(&*exchange);
            blank(exchange, &reach);
        })
        .or_excusing(|exchange| may_have_other_rows(exchange, &$reach(exchange)))
    };
}

pub(super) const RULES: &[Rule] = &[
    Rule::excusing(
        "missing properties",
        "An expression with a missing property gives null. Redis fails, or ends its rows there.",
        |exchange| gives_up_at(exchange, &[lacking(exchange), unknown(exchange)].concat()),
    ),
    Rule::excusing(
        "text functions of other values",
        "A number counts as its digits, and null gives null. Redis refuses both.",
        |exchange| {
            let error = text(&exchange.theirs);
            exchange.ours.as_error().is_none() && TYPE_ERRORS.iter().any(|it| error.starts_with(it))
        },
    ),
    Rule::excusing(
        "functions of lists",
        "A list where a function needs a text or a number is an error. Redis ends its rows there.",
        computes_with_list,
    ),
    Rule::excusing(
        "arrays in expressions",
        "A field with several JSON values counts as its first value, also from dialect 3 on. \
         Redis fails, or ends its rows there.",
        |exchange| gives_up_at(exchange, &arrays(exchange)),
    ),
    rule!(
        "arrays in stages",
        "An array counts as its first value in groups, reducers and sorts. Redis may take its JSON \
         text. From dialect 3 on, RediSearch 2.10 also compares any JSON value with a text as if \
         it were empty, and gives NaN for its `geodistance`.",
        arrays_in_stages
    ),
    rule!(
        "empty texts",
        "An empty text is no number, and differs from a missing value. Redis reads it as 0, and \
         may group it with missing values.",
        empty_texts
    ),
    Rule::excusing(
        "arithmetic on empty texts",
        "An empty operand fails the command. Redis goes on until a row has another text.",
        |exchange| {
            let empty = empties(exchange);
            text(&exchange.ours).contains("Could not convert")
                && stages(exchange.command).iter().any(|it| it.is_expression() && it.reads(&empty))
        },
    ),
    rule!("infinite extremes", "`MIN` and `MAX` may be infinite. Redis then gives 0.", infinities),
    rule!(
        "`AVG`",
        "The mean is that of the numbers. Redis also counts the rows without a number.",
        averages
    ),
    rule!("`COUNT_DISTINCTISH`", "The count is exact. Redis estimates.", estimates),
    rule!(
        "`lower` and `upper`",
        "Letters beyond ASCII change too. Redis changes only ASCII.",
        letters_beyond_ascii
    ),
    rule!(
        "division by zero and NaN",
        "A quotient by zero is infinite, and NaN equals no number. RediSearch 2.10 gives NaN, \
         which there equals every number.",
        undefined_numbers
    ),
    rule!(
        "remainders",
        "`%` keeps fractions. RediSearch 2.10 cuts both operands to integers, and crashes at 0.",
        remainders
    ),
    rule!(
        "precedence",
        "`&&` binds more tightly than `||`, and `^` than `*` and the `^` before. RediSearch 2.10 \
         goes from left to right there.",
        precedence
    ),
    rule!(
        "`FIRST_VALUE`",
        "With `BY`, rows without that property come last. In Redis, the order of the rows decides.",
        first_values
    ),
    rule!(
        "dates after 2100",
        "`hour`, `day` and `month` know that 2100 has no leap day. Redis is off by days.",
        late_dates
    ),
    rule!(
        "copied properties",
        "After `APPLY @a AS b`, `b` compares as `a` does. In Redis, all its values are then equal.",
        copies
    ),
    rule!(
        "numbers after `LOAD *`",
        "A numeric field of a hash compares and prints as a number. Redis then takes its text.",
        digits_as_text
    ),
    rule!(
        "emoji in `SORTABLE` texts",
        "They stay. RediSearch 2.10 keeps only 16 bits of each character.",
        wide_characters
    ),
    rule!(
        "`parsetime` without a date",
        "A format without a whole date may give another day than Redis's C library does.",
        partial_dates
    ),
    Rule::adjusting(
        "sign of NaN",
        "NaN has no sign. In Redis, the processor decides.",
        sign_of_nan,
    ),
    rule!(
        "order of `split`'s lists",
        "Lists compare by all their elements. Redis compares only the first ones, or nothing.",
        lists
    ),
];

/// Whether the rows may differ, and each server has either answered with its rows, or failed in an
/// expression at a row that the other one may lack.
fn may_have_other_rows(exchange: &Exchange<'_>, reach: &Reach) -> bool {
    let is_at_row =
        |error: &str| reach.computes_changed_rows && error.contains("Could not convert");
    let replies = [&exchange.ours, &exchange.theirs];
    reach.changes_rows && replies.iter().all(|it| it.as_error().is_none_or(is_at_row))
}

/// Whether only Flotilla has failed, at a list that an earlier stage has made.
fn computes_with_list(exchange: &Exchange<'_>) -> bool {
    let makes_list = |stage: &Stage<'_>| stage.has("split(") || LISTING.contains(&&*stage.kind);
    text(&exchange.ours).contains("a list is neither")
        && exchange.theirs.as_error().is_none()
        && stages(exchange.command).iter().any(makes_list)
}

/// Removes the properties that may differ from all rows.
fn blank(exchange: &mut Exchange<'_>, reach: &Reach) {
    let command = exchange.command;
    let pages = exchange.both().into_iter().flat_map(|reply| pages_mut(reply, command));
    for row in pages.filter_map(rows_mut).flatten() {
        if let Some(Value::Map(properties)) = entry_mut(row, "extra_attributes") {
            properties.retain(|(name, _)| reach.properties.iter().all(|it| it != text(name)));
        }
    }
}

fn reach_of(exchange: &Exchange<'_>, differs: impl Fn(&Stage<'_>) -> bool) -> Reach {
    reach(&stages(exchange.command), Vec::new(), differs)
}

/// Whether an expression reads one of these properties, and only Redis may have given up.
fn gives_up_at(exchange: &Exchange<'_>, names: &[String]) -> bool {
    let stages = stages(exchange.command);
    let reads = |stage: &Stage<'_>| stage.is_expression() && stage.reads(names);
    // Without these stages, rows that end early are fewer rows.
    let may_hide_end =
        stages.iter().any(|stage| !stage.is_expression()) || opens_cursor(exchange.command);
    let has_fewer_rows = rows(&exchange.theirs).len() < rows(&exchange.ours).len();
    let complains =
        exchange.theirs.as_error().is_some() || show(&exchange.theirs).contains("has no value");
    exchange.ours.as_error().is_none()
        && stages.iter().any(reads)
        && (complains || has_fewer_rows || may_hide_end)
}

fn arrays_in_stages(exchange: &Exchange<'_>) -> Reach {
    let written = fields_where(exchange, has_array);
    let listed = arrays(exchange);
    reach_of(exchange, |stage| {
        let has_text = stage.has("'") || stage.has("\"");
        let compares_text = has_text && ["<", ">", "!="].iter().any(|it| stage.has(it));
        let takes_text = compares_text || stage.has("geodistance(");
        stage.reads(&written) || (takes_text && stage.reads(&listed))
    })
}

fn empty_texts(exchange: &Exchange<'_>) -> Reach {
    let empty = empties(exchange);
    let mut also_lacking = lacking(exchange);
    also_lacking.retain(|name| empty.contains(name));
    reach_of(exchange, |stage| match stage.kind.as_str() {
        "MIN" | "MAX" | "STDDEV" | "QUANTILE" => stage.reads(&empty),
        "GROUPBY" | "COUNT_DISTINCT" => stage.reads(&also_lacking),
        _ => false,
    })
}

fn averages(exchange: &Exchange<'_>) -> Reach {
    let mut no_numbers = lacking(exchange);
    let texts = ["t", "g", "u", "h", "p", "s"];
    no_numbers.extend(texts.into_iter().flat_map(with_alias).chain(["__key".to_owned()]));
    let no_numbers = derived(exchange, no_numbers);
    reach_of(exchange, |stage| stage.kind == "AVG" && stage.reads(&no_numbers))
}

fn letters_beyond_ascii(exchange: &Exchange<'_>) -> Reach {
    let has_letters = |write: &Command, name: &str| !value(write, name).unwrap_or("").is_ascii();
    let is_literal = |stage: &Stage<'_>| stage.is_expression() && !stage.arguments[0].is_ascii();
    let fields = fields_where(exchange, has_letters);
    let names = reach(&stages(exchange.command), fields, is_literal).properties;
    reach_of(exchange, |stage| {
        (stage.has("lower(") || stage.has("upper(")) && (stage.reads(&names) || is_literal(stage))
    })
}

/// The stages that may divide by zero, or compare the NaN of a function.
fn undefined_numbers(exchange: &Exchange<'_>) -> Reach {
    let may_be_zero = |rest: &str| !rest.starts_with(|first: char| ('1'..='9').contains(&first));
    let may_give_nan =
        |stage: &Stage<'_>| ["sqrt(", "log(", "log2(", " ^ "].iter().any(|text| stage.has(text));
    let undefined = reach_of(exchange, may_give_nan).properties;
    reach_of(exchange, |stage| {
        let orders = ["SORTBY", "MIN", "MAX", "QUANTILE", "FIRST_VALUE"];
        let compares = ["==", "!=", "<", ">"].iter().any(|text| stage.has(text))
            || orders.contains(&stage.kind.as_str());
        (stage.has(" / ") && stage.arguments[0].split(" / ").skip(1).any(may_be_zero))
            || (compares && (may_give_nan(stage) || stage.reads(&undefined)))
    })
}

/// The generator puts each remainder in parentheses.
fn remainders(exchange: &Exchange<'_>) -> Reach {
    let ends_with_integer = |left: &str| {
        left.rsplit_once('(').is_some_and(|(_, last)| last == "@id" || last.parse::<i64>().is_ok())
    };
    reach_of(exchange, |stage| {
        stage.has(" % ") && !stage.arguments[0].rsplit(" % ").skip(1).all(ends_with_integer)
    })
}

fn estimates(exchange: &Exchange<'_>) -> Reach {
    reach_of(exchange, |stage| stage.kind == "COUNT_DISTINCTISH")
}

/// The generator's only time after 2100 is this one.
fn late_dates(exchange: &Exchange<'_>) -> Reach {
    reach_of(exchange, |stage| stage.has("4200000000"))
}

fn precedence(exchange: &Exchange<'_>) -> Reach {
    reach_of(exchange, depends_on_precedence)
}

fn depends_on_precedence(stage: &Stage<'_>) -> bool {
    const OPERATORS: &str = "|| && == != < <= > >= + - * / % ^";
    if !stage.is_expression() {
        return false;
    }
    // The operators so far within each open parenthesis.
    let mut levels = vec![Vec::new()];
    for word in stage.arguments[0].split(' ') {
        levels.extend(word.matches('(').map(|_| Vec::new()));
        levels.truncate(levels.len().saturating_sub(word.matches(')').count()).max(1));
        let earlier = levels.last_mut().expect("the outermost level stays");
        match word {
            "&&" if earlier.contains(&"||") => return true,
            "^" if matches!(earlier.last(), Some(&("*" | "/" | "%" | "^"))) => return true,
            _ if OPERATORS.split(' ').any(|operator| operator == word) => earlier.push(word),
            _ => {}
        }
    }
    false
}

fn first_values(exchange: &Exchange<'_>) -> Reach {
    let lacking = lacking(exchange);
    reach_of(exchange, |stage| stage.kind == "FIRST_VALUE" && stage.reads(&lacking))
}

fn lists(exchange: &Exchange<'_>) -> Reach {
    let lists = reach_of(exchange, |stage| stage.has("split(")).properties;
    reach_of(exchange, |stage| {
        let compares = COMPARING.contains(&stage.kind.as_str()) || stage.has("<") || stage.has(">");
        compares && stage.reads(&lists)
    })
}

fn infinities(exchange: &Exchange<'_>) -> Reach {
    let large = reach_of(exchange, |stage| stage.has("exp(") || stage.has(" ^ ")).properties;
    reach_of(exchange, |stage| ["MIN", "MAX"].contains(&stage.kind.as_str()) && stage.reads(&large))
}

fn copies(exchange: &Exchange<'_>) -> Reach {
    let is_copy = |stage: &Stage<'_>| {
        let inner = stage.arguments.first().map_or("", |text| text.trim_matches(['(', ')']));
        stage.kind == "APPLY" && inner.starts_with('@') && !inner.contains(' ')
    };
    comparisons_of(exchange, &reach_of(exchange, is_copy).properties)
}

fn digits_as_text(exchange: &Exchange<'_>) -> Reach {
    let is_hash = exchange.earlier.iter().any(|write| write.is("HSET"));
    let loads_all = is_hash && exchange.command.option("LOAD") == Some("*");
    let numbers = if loads_all { ["id", "n", "m"].map(String::from).to_vec() } else { Vec::new() };
    let numbers = derived(exchange, numbers);
    reach_of(exchange, |stage| {
        let has_two_properties =
            stage.is_expression() && stage.arguments[0].matches('@').count() > 1;
        let compares = has_two_properties && ["<", ">", "="].iter().any(|text| stage.has(text));
        let prints = stage.has("format(") || stage.has("to_str(");
        (compares || prints || COMPARING.contains(&stage.kind.as_str())) && stage.reads(&numbers)
    })
}

fn wide_characters(exchange: &Exchange<'_>) -> Reach {
    let query = Query::of(exchange);
    let fields = fields_where(exchange, |write, name| {
        let is_wide = |letter: char| letter.len_utf16() > 1;
        value(write, name).is_some_and(|it| it.contains(is_wide))
            && query.field_has(name, "SORTABLE")
    });
    reach(&stages(exchange.command), fields, |_| false)
}

fn comparisons_of(exchange: &Exchange<'_>, names: &[String]) -> Reach {
    reach_of(exchange, |stage| COMPARING.contains(&stage.kind.as_str()) && stage.reads(names))
}

fn partial_dates(exchange: &Exchange<'_>) -> Reach {
    reach_of(exchange, |stage| {
        stage.has("parsetime(") && stage.arguments[0].split(", '").skip(1).any(lacks_date)
    })
}

/// Whether a text begins with a format that has no whole date.
fn lacks_date(rest: &str) -> bool {
    let format = rest.split('\'').next().unwrap_or_default();
    format.starts_with('%') && !["%F", "%Y-%m-%d", "%D", "%c"].iter().any(|it| format.contains(it))
}

fn sign_of_nan(exchange: &mut Exchange<'_>) {
    visit(&mut exchange.theirs, &mut |value| {
        for signed in ["-nan", "-NAN"] {
            if text(value).contains(signed) {
                *value = Value::Bulk(text(value).replace(signed, &signed[1..]).into_bytes());
            }
        }
    });
}

/// The properties that a row may lack.
fn lacking(exchange: &Exchange<'_>) -> Vec<String> {
    derived(exchange, fields_where(exchange, |write, name| value(write, name).is_none()))
}

/// The aliases that `LOAD` takes for fields, since their path and `AS` are gone.
fn unknown(exchange: &Exchange<'_>) -> Vec<String> {
    let command = exchange.command;
    let is_bare =
        |alias: &String| command.position(alias).is_some_and(|at| command.text(at - 1) != "AS");
    derived(exchange, FIELDS.iter().map(|name| format!("x{name}")).filter(is_bare).collect())
}

/// The properties that may hold an empty text.
fn empties(exchange: &Exchange<'_>) -> Vec<String> {
    let is_empty = |text: &str| text.is_empty() || text.starts_with("\"\"");
    let empty = fields_where(exchange, |write, name| value(write, name).is_some_and(is_empty));
    derived(exchange, empty)
}

/// The properties that may hold a JSON array.
fn arrays(exchange: &Exchange<'_>) -> Vec<String> {
    let lists_matches = matches!(exchange.command.option("DIALECT"), Some("3" | "4"));
    let is_array = |write: &Command, name: &str| {
        has_array(write, name) || (lists_matches && write.is("JSON.SET"))
    };
    derived(exchange, fields_where(exchange, is_array))
}

/// These properties, and those that stages compute from them.
fn derived(exchange: &Exchange<'_>, properties: Vec<String>) -> Vec<String> {
    reach(&stages(exchange.command), properties, |_| false).properties
}

/// The names and aliases of the fields for which a document's write passes a test.
fn fields_where(exchange: &Exchange<'_>, test: impl Fn(&Command, &str) -> bool) -> Vec<String> {
    let writes = || exchange.earlier.iter().filter(|it| it.is("HSET") || it.is("JSON.SET"));
    let fields = FIELDS.into_iter().filter(|name| writes().any(|write| test(write, name)));
    fields.flat_map(with_alias).collect()
}

fn with_alias(name: &str) -> [String; 2] {
    [name.to_owned(), format!("x{name}")]
}

fn has_array(write: &Command, name: &str) -> bool {
    write.is("JSON.SET") && value(write, name).is_some_and(|json| json.starts_with('['))
}

/// The value of a hash's field, or the JSON text from a member's value on.
fn value<'a>(write: &'a Command, name: &str) -> Option<&'a str> {
    if write.is("JSON.SET") {
        return write.text(3).split_once(&format!("\"{name}\":")).map(|(_, rest)| rest);
    }
    let position = (2..write.args.len()).step_by(2).find(|at| write.text(*at) == name)?;
    Some(write.text(position + 1))
}
