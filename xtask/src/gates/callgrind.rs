//! A parser of uncompressed callgrind profiles.
//!
//! ```text
//! events: Ir I1mr ...           the names of the costs of a line; the first is instructions
//! summary: 512 7 ...            these costs for the whole run
//! fn=NAME                       the function that the next costs belong to
//! 0 12                          its exclusive cost, by line
//! cfn=NAME                      a callee
//! calls=3 0
//! 0 400                         the inclusive cost of these calls
//! ```

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};

/// The costs of functions, in instructions.
#[derive(Debug, Default)]
pub(super) struct Profile {
    /// The exclusive costs.
    own: BTreeMap<String, u64>,
    /// The inclusive costs, with all callees.
    whole: BTreeMap<String, u64>,
    /// The count of each event in the whole run.
    totals: BTreeMap<String, u64>,
}

impl Profile {
    /// Reads a profile.
    pub(super) fn parse(text: &str) -> anyhow::Result<Self> {
        let mut profile = Self::default();
        let (mut function, mut of_calls) = (String::new(), false);
        let mut events = "";
        for line in text.lines() {
            if let Some(names) = line.strip_prefix("events:") {
                events = names;
            } else if let Some(counts) = line.strip_prefix("summary:") {
                for (event, count) in events.split_whitespace().zip(counts.split_whitespace()) {
                    let count = count.parse().with_context(|| format!("in '{line}'"))?;
                    profile.totals.insert(event.to_owned(), count);
                }
            } else if let Some(name) = line.strip_prefix("fn=") {
                plain(name).clone_into(&mut function);
            } else if line.starts_with("calls=") {
                of_calls = true;
            } else if line.starts_with(|first: char| first.is_ascii_digit()) {
                let cost = line.split_whitespace().nth(1).unwrap_or("0");
                let cost: u64 = cost.parse().with_context(|| format!("in '{line}'"))?;
                *profile.whole.entry(function.clone()).or_default() += cost;
                if !std::mem::take(&mut of_calls) {
                    *profile.own.entry(function.clone()).or_default() += cost;
                }
            }
        }
        ensure!(!profile.own.is_empty(), "the profile is empty");
        Ok(profile)
    }

    /// The inclusive cost of the function whose name ends with `name`, or 0 if there is none.
    pub(super) fn whole(&self, name: &str) -> u64 {
        let named = self.whole.iter().filter(|(function, _)| function.ends_with(name));
        named.map(|(_, cost)| cost).sum()
    }

    /// The sum of these events in the whole run.
    pub(super) fn total(&self, events: &[&str]) -> u64 {
        events.iter().filter_map(|event| self.totals.get(*event)).sum()
    }

    /// The functions with the highest exclusive costs, in descending order.
    pub(super) fn first(&self, count: usize) -> Vec<(&str, u64)> {
        let mut all: Vec<(&str, u64)> =
            self.own.iter().map(|(name, cost)| (name.as_str(), *cost)).collect();
        all.sort_by_key(|(_, cost)| std::cmp::Reverse(*cost));
        all.truncate(count);
        all
    }
}

/// A name without the hash that the compiler adds.
fn plain(name: &str) -> &str {
    match name.rsplit_once("::h") {
        Some((path, hash)) if is_hash(hash) => path,
        _ => name,
    }
}

fn is_hash(word: &str) -> bool {
    word.len() == 16 && word.bytes().all(|byte| byte.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "version: 1\nevents: Ir DLmr DLmw\nsummary: 512 7 2\n\n\
        fl=a.rs\nfn=it::leader::h0123456789abcdef\n0 10\nfi=b.rs\n0 2\n\
        cfi=c.rs\ncfn=it::work\ncalls=3 0\n0 400\n0 0\n\n\
        fn=it::work\n0 300\ncfn=memcpy\ncalls=9 0\n0 200\n\nfn=memcpy\n0 200\n\ntotals: 512\n";

    #[test]
    fn what_is_called_counts_for_the_whole_and_not_for_itself() {
        let profile = Profile::parse(TEXT).expect("it is well formed");
        assert_eq!(profile.whole("::leader"), 412);
        assert_eq!(profile.whole("::work"), 500);
        assert_eq!(profile.whole("::follower"), 0);
        assert_eq!(profile.first(2), [("it::work", 300), ("memcpy", 200)]);
        assert_eq!(profile.own["it::leader"], 12);
        assert_eq!(profile.total(&["DLmr", "DLmw"]), 9);
    }

    #[test]
    fn a_profile_of_nothing_is_an_error() {
        Profile::parse("version: 1\nsummary: 0\n").expect_err("nothing was counted");
    }
}
