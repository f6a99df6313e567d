//! Reads replies. The rows of a search or an aggregation get RESP3's names in both protocols, so
//! that one rule serves both. No value is lost on the way, and a malformed reply stays as it is.

use flotilla_resp::Value;

use crate::command::quoted;
use crate::server::opens_cursor;
use crate::{CaseReply, Command, Protocol};

/// Gives names to the parts of an answer, and drops the time that a hybrid search took.
pub(crate) fn with_names(answer: &CaseReply, command: &Command, protocol: Protocol) -> CaseReply {
    let mut answer = answer.clone();
    if protocol == Protocol::Resp2 && command.is("FT.SEARCH") {
        let mut columns = vec!["id"];
        if command.has("WITHSCORES") {
            columns.push("score");
        }
        if command.has("WITHSORTKEYS") {
            columns.push("sortkey");
        }
        name_rows(&mut answer.reply, &columns);
    }
    if protocol == Protocol::Resp2 {
        for ranking in [&mut answer.ranking, &mut answer.verbatim_ranking] {
            name_rows(ranking, &["id", "score", "sortkey"]);
        }
    }
    if protocol == Protocol::Resp2 && command.is("FT.AGGREGATE") {
        for page in pages_mut(&mut answer.reply, command) {
            name_rows(page, &[]);
        }
    }
    if let Some(time) = entry_mut(&mut answer.reply, "execution_time") {
        *time = Value::Null;
    }
    // NaN would differ from itself.
    visit(&mut answer.reply, &mut |value| {
        if matches!(value, Value::Double(number) if number.is_nan()) {
            *value = Value::BigNumber("nan".to_owned());
        }
    });
    answer
}

/// Turns a page of RESP2 into a map. Each row has `columns`, and then perhaps an array of fields.
fn name_rows(page: &mut Value, columns: &[&str]) {
    let Value::Array(items) = page else { return };
    let Some((total, mut rest)) = items.split_first() else { return };
    let mut rows = Vec::new();
    while !rest.is_empty() {
        let Some((cells, after)) = rest.split_at_checked(columns.len()) else { return };
        let mut row: Vec<_> = columns.iter().map(|name| simple(name)).zip(cells.to_vec()).collect();
        rest = after;
        if let Some((Value::Array(fields), after)) = rest.split_first() {
            let (pairs, []) = fields.as_chunks::<2>() else { return };
            let fields = pairs.iter().cloned().map(|[name, value]| (name, value)).collect();
            row.push((simple("extra_attributes"), Value::Map(fields)));
            rest = after;
        }
        if row.is_empty() {
            return;
        }
        rows.push(Value::Map(row));
    }
    let total = (simple("total_results"), total.clone());
    *page = Value::Map(vec![total, (simple("results"), Value::Array(rows))]);
}

fn simple(text: &str) -> Value {
    Value::Simple(text.to_owned())
}

/// The pages of an aggregation: those of its cursor, or else the reply itself.
pub(crate) fn pages_mut<'a>(reply: &'a mut Value, command: &Command) -> &'a mut [Value] {
    match (opens_cursor(command), reply) {
        (true, Value::Array(pages)) => pages,
        (_, reply) => std::slice::from_mut(reply),
    }
}

/// The value of `name` in a map, or in an array of names and values.
pub(crate) fn entry<'a>(map: &'a Value, name: &str) -> Option<&'a Value> {
    match map {
        Value::Map(pairs) => pairs.iter().find(|pair| text(&pair.0) == name).map(|pair| &pair.1),
        Value::Array(items) => items.chunks(2).find(|pair| text(&pair[0]) == name)?.get(1),
        _ => None,
    }
}

/// Like [`entry`], for a change.
pub(crate) fn entry_mut<'a>(map: &'a mut Value, name: &str) -> Option<&'a mut Value> {
    match map {
        Value::Map(pairs) => Some(&mut pairs.iter_mut().find(|pair| text(&pair.0) == name)?.1),
        Value::Array(items) => items.chunks_mut(2).find(|pair| text(&pair[0]) == name)?.get_mut(1),
        _ => None,
    }
}

/// The rows of a page. Any other reply has none.
pub(crate) fn rows(page: &Value) -> &[Value] {
    match entry(page, "results") {
        Some(Value::Array(rows)) => rows,
        _ => &[],
    }
}

/// The rows of a page, for a change.
pub(crate) fn rows_mut(page: &mut Value) -> Option<&mut Vec<Value>> {
    match entry_mut(page, "results") {
        Some(Value::Array(rows)) => Some(rows),
        _ => None,
    }
}

/// The text of a string or an error. Any other value gives an empty text.
pub(crate) fn text(value: &Value) -> &str {
    let string = || str::from_utf8(value.as_bytes()?).ok();
    value.as_error().or_else(string).unwrap_or_default()
}

/// The number in an integer, a double or a string.
pub(crate) fn number(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(integer) => Some(*integer as f64),
        Value::Double(double) => Some(*double),
        _ => text(value).parse().ok(),
    }
}

/// Calls `change` for each value inside `value`, and then for `value` itself.
pub(crate) fn visit(value: &mut Value, change: &mut impl FnMut(&mut Value)) {
    match value {
        Value::Array(items) | Value::Set(items) => {
            for item in items {
                visit(item, change);
            }
        }
        Value::Map(pairs) => {
            for (name, item) in pairs {
                visit(name, change);
                visit(item, change);
            }
        }
        _ => {}
    }
    change(value);
}

/// Calls `change` for the values at equal positions of two replies, with the name of the closest
/// entry of a map around them. Aggregates of different shapes count as single values.
pub(crate) fn visit_both(
    name: &str,
    ours: &mut Value,
    theirs: &mut Value,
    change: &mut impl FnMut(&str, &mut Value, &mut Value),
) {
    match (ours, theirs) {
        (Value::Array(ours), Value::Array(theirs)) | (Value::Set(ours), Value::Set(theirs))
            if ours.len() == theirs.len() =>
        {
            for (ours, theirs) in ours.iter_mut().zip(theirs) {
                visit_both(name, ours, theirs, change);
            }
        }
        (Value::Map(ours), Value::Map(theirs)) if ours.len() == theirs.len() => {
            for (ours, theirs) in ours.iter_mut().zip(theirs) {
                visit_both(text(&ours.0), &mut ours.1, &mut theirs.1, change);
            }
        }
        (ours, theirs) => change(name, ours, theirs),
    }
}

/// Shows a value on one line.
pub(crate) fn show(value: &Value) -> String {
    let list = |items: &[Value]| items.iter().map(show).collect::<Vec<_>>().join(", ");
    match value {
        Value::Simple(text) => format!("+{text}"),
        Value::Error(text) => format!("(error) {text}"),
        Value::Integer(integer) => format!(":{integer}"),
        Value::Bulk(bytes) | Value::Verbatim { text: bytes, .. } => quoted(bytes),
        Value::Null => "(nil)".to_owned(),
        Value::Array(items) | Value::Push(items) => format!("[{}]", list(items)),
        Value::Set(items) => format!("~[{}]", list(items)),
        Value::Map(pairs) => {
            let show_pair = |(name, item): &_| format!("{}: {}", show(name), show(item));
            format!("{{{}}}", pairs.iter().map(show_pair).collect::<Vec<_>>().join(", "))
        }
        Value::Boolean(boolean) => format!("({boolean})"),
        Value::Double(double) => format!("(double) {double}"),
        Value::BigNumber(digits) => format!("({digits})"),
    }
}
