//! The listed differences: the only ways in which our replies may differ from Redis's.
//!
//! A difference belongs here only if Redis's answer is a plain bug, if that answer depends on
//! history or on shards, or if the manual promises a more complete or exact answer. A rule should
//! remove just that difference, so that the rest of the replies is still compared.

mod aggregate;
mod expressions;
mod filters;
mod general;
mod highlights;
mod info;
mod json;
mod matches;
mod query;
mod search;
mod series;
mod sketches;
mod stages;
mod vectors;

use std::fmt::Write as _;

use flotilla_resp::Value;

use crate::Command;

/// A listed difference.
#[derive(Debug)]
pub struct Rule {
    /// The name in reports and in `docs/COMPAT.md`.
    pub name: &'static str,
    /// The difference, as `docs/COMPAT.md` tells it to users.
    pub(crate) text: &'static str,
    /// Removes the listed difference from the replies. The rules of a table apply in order.
    pub(crate) adjusts: Option<fn(&mut Exchange<'_>)>,
    /// Returns whether the replies may differ in any way. Applies only if all adjustments fail.
    pub(crate) excuses: Option<fn(&Exchange<'_>) -> bool>,
    /// Whether the servers' data differs afterwards, so that later replies can't be compared.
    pub(crate) ends_case: bool,
}

/// A command and its two replies, whose rows have RESP3's names in both protocols.
#[derive(Clone, Debug)]
pub(crate) struct Exchange<'a> {
    pub(crate) command: &'a Command,
    /// The case's commands before this one.
    pub(crate) earlier: &'a [Command],
    pub(crate) ours: Value,
    pub(crate) theirs: Value,
    /// See [`crate::CaseReply::ranking`].
    pub(crate) our_ranking: &'a Value,
    pub(crate) their_ranking: &'a Value,
    /// Ours and theirs. See [`crate::CaseReply::verbatim_ranking`].
    pub(crate) verbatim_rankings: [&'a Value; 2],
}

impl Rule {
    const fn adjusting(
        name: &'static str,
        text: &'static str,
        change: fn(&mut Exchange<'_>),
    ) -> Self {
        Self { name, text, adjusts: Some(change), excuses: None, ends_case: false }
    }

    const fn excusing(
        name: &'static str,
        text: &'static str,
        applies: fn(&Exchange<'_>) -> bool,
    ) -> Self {
        Self { name, text, adjusts: None, excuses: Some(applies), ends_case: false }
    }

    const fn or_excusing(self, applies: fn(&Exchange<'_>) -> bool) -> Self {
        Self { excuses: Some(applies), ..self }
    }

    const fn ending_case(self) -> Self {
        Self { ends_case: true, ..self }
    }
}

impl Exchange<'_> {
    /// Our reply and theirs.
    fn both(&mut self) -> [&mut Value; 2] {
        [&mut self.ours, &mut self.theirs]
    }
}

/// The rules for the commands of one kind.
struct Table {
    title: &'static str,
    covers: fn(&Command) -> bool,
    rules: &'static [Rule],
}

static TABLES: &[Table] = &[
    Table { title: "All replies", covers: |_| true, rules: general::RULES },
    Table {
        title: "JSON replies",
        covers: |command| command.name().starts_with("JSON."),
        rules: json::RULES,
    },
    Table {
        title: "Replies of Bloom filters",
        covers: |command| command.name().starts_with("BF."),
        rules: filters::RULES,
    },
    Table {
        title: "Replies of t-digests",
        covers: |command| command.name().starts_with("TDIGEST."),
        rules: sketches::DIGEST_RULES,
    },
    Table {
        title: "Replies of suggestions",
        covers: |command| command.is("FT.SUGGET"),
        rules: sketches::SUGGESTION_RULES,
    },
    // Disputed rows leave before the other rows are compared.
    Table { title: "Matches of queries", covers: Command::is_of_indexes, rules: matches::RULES },
    Table {
        title: "Replies of indexes and searches",
        covers: |command| command.is_of_indexes() || command.is("DBSIZE"),
        rules: search::RULES,
    },
    Table {
        title: "Highlights and summaries",
        covers: |command| command.has("HIGHLIGHT") || command.has("SUMMARIZE"),
        rules: highlights::RULES,
    },
    Table {
        title: "Values of expressions and reducers",
        covers: |command| command.is("FT.AGGREGATE"),
        rules: expressions::RULES,
    },
    Table {
        title: "Replies of aggregations",
        covers: |command| command.is("FT.AGGREGATE"),
        rules: aggregate::RULES,
    },
    // Distances are compared row by row, so the rules for the order of rows come first.
    Table {
        title: "Replies of vector queries",
        covers: Command::is_of_indexes,
        rules: vectors::RULES,
    },
    Table {
        title: "Replies about indexes and settings",
        covers: Command::is_of_indexes,
        rules: info::RULES,
    },
    Table {
        title: "Replies of time series",
        covers: |command| command.name().starts_with("TS."),
        rules: series::RULES,
    },
];

/// The rules that may apply to a command, in order.
pub(crate) fn rules(command: &Command) -> impl Iterator<Item = &'static Rule> {
    TABLES.iter().filter(|table| (table.covers)(command)).flat_map(|table| table.rules)
}

/// The last section of `docs/COMPAT.md`, which lists all rules.
pub fn compat_section() -> String {
    let mut section = String::from(
        "## Listed differences of modules\n\n\
         [The differ](internals/checkers.md#the-differ) compares generated commands with the \
         modules of Redis Stack 7.4,\nand allows only these differences. \
         `UPDATE_COMPAT=1 cargo test -p flotilla-differ` generates this section.\n",
    );
    for Table { title, rules, .. } in TABLES {
        let mut write = |line: &str| writeln!(section, "{line}").expect("a string takes any text");
        write(&format!("\n### {title}\n\n| subject | difference |\n|---|---|"));
        for Rule { name, text, .. } in *rules {
            write(&format!("| {name} | {} |", text.replace('|', "\\|")));
        }
    }
    section
}
