//! The table of a hunt.

use super::entry::Mutant;
use super::hunt::Outcome;

/// The length of the prefix of a failure that identifies the checker.
const WORDS_MAX: usize = 72;
/// The table's cell for a mutant that no checker caught.
const SURVIVES: &str = "**survives**";

/// The table's head.
pub(super) const HEAD: &str = "\
| mutant | what it is | breaks | caught by | runs | virtual s | CPU s |
|---|---|---|---|--:|--:|--:|";

/// A mutant's row.
pub(super) fn row(mutant: &Mutant, outcome: &Outcome) -> String {
    let Mutant { id, is, breaks, .. } = mutant;
    let caught = outcome.caught.as_ref();
    let caught = caught.map_or(SURVIVES.to_owned(), |caught| checker(&caught.reason));
    let seconds = |micros: u64| micros as f64 / 1e6;
    let (virtual_s, cpu_s) = (seconds(outcome.micros), seconds(outcome.cpu));
    let is = escaped(is);
    format!(
        "| {id} | {is} | {breaks} | {caught} | {} | {virtual_s:.0} | {cpu_s:.1} |",
        outcome.runs
    )
}

/// Identifies the checker by the first words of its message.
pub(super) fn checker(reason: &str) -> String {
    let reason = reason.strip_prefix("panic: ").map_or(reason.to_owned(), |words| {
        let claim = words.strip_prefix("assertion `left == right` failed: ").unwrap_or(words);
        // Cut off the compared values and the replay hint, which follow the claim.
        let ends = ["  left: ", " (RAFT_SEED="].iter().filter_map(|end| claim.find(end));
        format!("assert: {}", &claim[..ends.min().unwrap_or(claim.len())])
    });
    let mut words = String::new();
    for word in reason.split_whitespace() {
        if words.len() + word.len() >= WORDS_MAX {
            words.push_str(" …");
            break;
        }
        if !words.is_empty() {
            words.push(' ');
        }
        words.push_str(word);
    }
    escaped(&words)
}

fn escaped(text: &str) -> String {
    text.replace('|', "\\|")
}

/// Summarizes how many mutants in `text` were caught, and how quickly.
pub(super) fn summary(text: &str) -> String {
    let rows = text.lines().filter(|line| line.starts_with("| ")).skip(1);
    let (mut all, mut times) = (0, Vec::new());
    for row in rows {
        all += 1;
        let seconds = row.trim_end_matches(" |").rsplit(' ').next().unwrap_or_default();
        if !row.contains(SURVIVES)
            && let Ok(seconds) = seconds.parse::<f64>()
        {
            times.push(seconds);
        }
    }
    times.sort_by(f64::total_cmp);
    let median = times.get(times.len() / 2).copied().unwrap_or_default();
    let slowest = times.last().copied().unwrap_or_default();
    let killed = times.len();
    format!(
        "{killed} of {all} killed; CPU time to the kill: median {median:.1} s, most {slowest:.1} s"
    )
}

#[cfg(test)]
mod tests {
    use super::super::hunt::Catch;
    use super::*;

    fn mutant(id: &str) -> Mutant {
        let (is, breaks) = ("a | b".to_owned(), "ES".to_owned());
        Mutant { id: id.to_owned(), is, breaks, ..Mutant::default() }
    }

    fn outcome(reason: Option<&str>) -> Outcome {
        let catch = |reason: &str| Catch { reason: reason.to_owned(), ..Catch::default() };
        let caught = reason.map(catch);
        Outcome { runs: 3, micros: 61_000_000, cpu: 4_240_000, caught, ..Outcome::default() }
    }

    #[test]
    fn a_row_says_who_caught_it() {
        let caught = row(&mutant("A"), &outcome(Some("panic: it   holds  left: 5")));
        assert_eq!(caught, "| A | a \\| b | ES | assert: it holds | 3 | 61 | 4.2 |");
        let compared = "panic: assertion `left == right` failed: it is so   left: 5  right: 6";
        assert_eq!(checker(compared), "assert: it is so");
        assert!(row(&mutant("A"), &outcome(None)).contains(SURVIVES));
        assert!(checker(&"word ".repeat(40)).ends_with("word …"));
    }

    #[test]
    fn the_summary_counts_what_was_caught() {
        let rows = [Some("x"), None].map(|reason| row(&mutant("A"), &outcome(reason)));
        let told = summary(&format!("{HEAD}\n{}\n", rows.join("\n")));
        assert_eq!(told, "1 of 2 killed; CPU time to the kill: median 4.2 s, most 4.2 s");
    }
}
