//! Generates cases from the grammar of the commands. Most commands are valid, and a few are spoilt.

mod aggregate;
mod avoided;
mod filters;
mod hybrid;
mod info;
mod json;
mod query;
mod schema;
mod search;
mod series;
mod sketches;
mod suggestions;
mod vectors;
mod words;

use std::fmt;

pub(crate) use self::json::FILTERED_ARRAY;
pub(crate) use schema::{ODD_BYTES, ODD_JSON};

use crate::{Case, Command, Protocol};

/// The share of commands, in percent, that [`Random::sometimes_spoil`] changes.
const SPOILT_PERCENT: u32 = 4;

/// A group of commands with its own generator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Area {
    /// The JSON commands and their paths.
    Json,
    /// Definitions with all options, odd documents, and changes of both.
    Schema,
    /// Queries and the options of `FT.SEARCH`.
    Search,
    /// The stages and expressions of `FT.AGGREGATE`.
    Aggregate,
    /// `FT.INFO`, `FT.CONFIG`, aliases and lists.
    Info,
    /// The JSON commands on documents that are long enough to be in pieces.
    Pieces,
    /// Vectors of all types and metrics, `KNN` and `VECTOR_RANGE`.
    Vector,
    /// `FT.HYBRID`, which needs Redis 8.4 or another Flotilla as the reference.
    Hybrid,
    /// Bloom and cuckoo filters.
    Filters,
    /// Count-min sketches.
    Cms,
    /// Top-k lists.
    Topk,
    /// T-digests.
    Tdigest,
    /// Dictionaries of suggestions.
    Suggestions,
    /// Time series, their rules and their labels.
    Series,
}

impl Area {
    /// The areas that Redis 7.4 has with its modules.
    pub fn of_redis_7() -> Vec<Self> {
        let all = <Self as clap::ValueEnum>::value_variants().iter().copied();
        all.filter(|area| *area != Self::Hybrid).collect()
    }

    /// Generates the case of a seed.
    pub fn case(self, seed: u64) -> Case {
        let random = &mut Random(fastrand::Rng::with_seed(seed ^ ((self as u64) << 56)));
        let protocol = if random.chance(50) { Protocol::Resp2 } else { Protocol::Resp3 };
        let mut commands = match self {
            Self::Json => json::commands(random, json::short_document),
            Self::Pieces => json::commands(random, json::long_document),
            Self::Schema => schema::commands(random),
            Self::Search => search::commands(random),
            Self::Aggregate => aggregate::commands(random),
            Self::Info => info::commands(random),
            Self::Vector => vectors::commands(random),
            Self::Hybrid => hybrid::commands(random),
            Self::Filters => filters::commands(random),
            Self::Cms => sketches::count_min(random),
            Self::Topk => sketches::top_k(random),
            Self::Tdigest => sketches::t_digest(random),
            Self::Suggestions => suggestions::commands(random),
            Self::Series => series::commands(random),
        };
        let first = commands[0].clone();
        commands.retain(|command| !avoided::is_avoided(command, &first));
        Case { protocol, uses_transactions: random.chance(10), commands }
    }
}

impl fmt::Display for Area {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// The source of a case's choices.
struct Random(fastrand::Rng);

impl Random {
    fn chance(&mut self, percent: u32) -> bool {
        self.0.u32(..100) < percent
    }

    /// A number from `least` to `most`, both included.
    fn between(&mut self, least: u32, most: u32) -> u32 {
        self.0.u32(least..=most)
    }

    fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.0.u32(..items.len() as u32) as usize]
    }

    /// One of the words of `choices`, which spaces separate.
    fn word<'a>(&mut self, choices: &'a str) -> &'a str {
        let words: Vec<&str> = choices.split_ascii_whitespace().collect();
        self.pick::<&str>(&words)
    }

    /// One of `choices`, which may contain spaces.
    fn phrase<'a>(&mut self, choices: &[&'a str]) -> &'a str {
        self.pick::<&str>(choices)
    }

    /// From `least` to `most` results of `make`.
    fn several<T>(
        &mut self,
        least: u32,
        most: u32,
        mut make: impl FnMut(&mut Self) -> T,
    ) -> Vec<T> {
        (0..self.between(least, most)).map(|_| make(self)).collect()
    }

    /// Appends the words of one of `choices` to a command, with a chance in percent.
    fn maybe(&mut self, percent: u32, command: &mut Command, choices: &[&str]) {
        if self.chance(percent) {
            command.words(self.phrase(choices));
        }
    }

    fn shuffle<T>(&mut self, items: &mut [T]) {
        self.0.shuffle(items);
    }

    /// Now and then makes a slip in a command, after its name and its first argument.
    fn sometimes_spoil(&mut self, mut command: Command) -> Command {
        if command.args.len() < 3 || !self.chance(SPOILT_PERCENT) {
            return command;
        }
        let position = self.between(2, command.args.len() as u32 - 1) as usize;
        match self.between(0, 4) {
            0 => drop(command.args.remove(position)),
            1 => command.args.truncate(position),
            2 => command.args[position] = self.phrase(&["", "x", "-1", "1.5", "0"]).into(),
            3 => command.args[position].make_ascii_lowercase(),
            _ => {
                let mut text = command.text(position).to_owned();
                text.pop();
                command.args[position] = text.into_bytes();
            }
        }
        command
    }
}
