//! Reads the stages of an aggregation, and follows a difference from one stage through the others.

use crate::Command;

/// A stage, or one reducer of a `GROUPBY`.
pub(super) struct Stage<'a> {
    /// `APPLY`, `FILTER`, `GROUPBY`, `SORTBY`, `LIMIT`, or the name of a reducer.
    pub(super) kind: String,
    /// The expression, or the counted arguments.
    pub(super) arguments: Vec<&'a str>,
    /// The property that an `APPLY` or a reducer adds.
    result: Option<String>,
}

impl Stage<'_> {
    pub(super) fn is_expression(&self) -> bool {
        (self.kind == "APPLY" || self.kind == "FILTER") && self.arguments.len() == 1
    }

    /// Whether the stage is an expression that contains this text.
    pub(super) fn has(&self, text: &str) -> bool {
        self.is_expression() && self.arguments[0].contains(text)
    }

    /// Whether the stage reads one of these properties.
    pub(super) fn reads(&self, names: &[String]) -> bool {
        let references = self.arguments.iter().flat_map(|text| text.split('@').skip(1));
        let is_end = |letter: char| !letter.is_alphanumeric() && letter != '_';
        let mut read = references.filter_map(|rest| rest.split(is_end).next());
        read.any(|name| names.iter().any(|other| other == name))
    }
}

/// The stages of a command in their order. `MAX` counts as a `LIMIT`, unless it is 0.
pub(super) fn stages(command: &Command) -> Vec<Stage<'_>> {
    let mut stages = Vec::new();
    for position in 3..command.args.len() {
        let keyword = command.text(position).to_ascii_uppercase();
        let next = command.text(position + 1);
        let (kind, arguments, end) = match keyword.as_str() {
            "APPLY" | "FILTER" => (keyword, vec![next], position + 2),
            "GROUPBY" | "SORTBY" => (keyword, command.counted(position + 1), 0),
            "REDUCE" => {
                let arguments = command.counted(position + 2);
                let end = position + 3 + arguments.len();
                (format!("REDUCE {}", next.to_ascii_uppercase()), arguments, end)
            }
            "MAX" if next == "0" => continue,
            "LIMIT" | "MAX" if !command.text(position - 1).eq_ignore_ascii_case("REDUCE") => {
                ("LIMIT".to_owned(), Vec::new(), 0)
            }
            _ => continue,
        };
        let is_named = end > 0 && command.text(end).eq_ignore_ascii_case("AS");
        let result = match kind.strip_prefix("REDUCE ") {
            _ if is_named => Some(command.text(end + 1).to_owned()),
            Some(reducer) => Some(generated_alias(reducer, &arguments)),
            None => (kind == "APPLY").then(|| next.to_owned()),
        };
        stages.push(Stage { kind: kind.replace("REDUCE ", ""), arguments, result });
    }
    stages
}

/// The reach of a difference.
pub(super) struct Reach {
    /// The properties whose values may differ.
    pub(super) properties: Vec<String>,
    /// Whether a stage chooses, groups or orders rows by such a value.
    pub(super) changes_rows: bool,
    /// Whether an expression follows that stage.
    pub(super) computes_changed_rows: bool,
}

/// Follows the results of the stages that `differs` selects, and the values of `properties`.
pub(super) fn reach(
    stages: &[Stage<'_>],
    properties: Vec<String>,
    differs: impl Fn(&Stage<'_>) -> bool,
) -> Reach {
    let mut reach = Reach { properties, changes_rows: false, computes_changed_rows: false };
    for stage in stages {
        reach.computes_changed_rows |= reach.changes_rows && stage.is_expression();
        if differs(stage) || stage.reads(&reach.properties) {
            match &stage.result {
                Some(name) => reach.properties.push(name.clone()),
                None => reach.changes_rows = true,
            }
        }
    }
    reach
}

/// The name of a reducer without `AS`.
fn generated_alias(reducer: &str, arguments: &[&str]) -> String {
    format!("__generated_alias{reducer}{}", arguments.join(",").replace('@', "")).to_lowercase()
}
