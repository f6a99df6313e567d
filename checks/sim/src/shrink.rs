//! Shrinks a failure: fewer faults and features, a shorter time, fewer clients and a smaller
//! cluster, as long as the run fails in the same way [Zeller and Hildebrandt, 2002].

use crate::config::Ending;
use crate::run::{Failure, run};
use crate::script::Script;

/// Runs a script, and returns its failure if that is of the given kind.
fn fails_alike(script: &Script, kind: &str) -> Option<Failure> {
    let failure = run(script.seed, script.config(), None).err()?;
    (kind_of(&failure.reason) == kind).then_some(failure)
}

/// The kind of a failure: its reason without the nodes, keys and numbers of one run.
fn kind_of(reason: &str) -> String {
    let line = reason.lines().next().unwrap_or_default();
    let letters = line.chars().filter(|letter| letter.is_alphabetic() || *letter == ' ');
    let words: String = letters.take(400).collect();
    // The text before the first of these phrases only names the place.
    for mark in ["is not linearizable", "panic", "has no answer yet", "is not ready again"] {
        if words.contains(mark) {
            return mark.to_string();
        }
    }
    let words: Vec<&str> = words.split_whitespace().filter(|word| word.len() > 3).collect();
    words.into_iter().take(6).collect::<Vec<_>>().join(" ")
}

/// Shrinks a failing script in at most `runs` runs. Returns the smallest script that fails alike,
/// with its failure; `None` if the script does not fail.
pub fn shrink(script: Script, runs: usize) -> Option<(Script, Failure)> {
    let mut best = script.explicit();
    let mut failure = run(best.seed, best.config(), None).err()?;
    let kind = kind_of(&failure.reason);
    let mut left = runs;
    let mut attempt = |candidate: Script, best: &mut Script, failure: &mut Failure| {
        if left == 0 || candidate == *best {
            return false;
        }
        left -= 1;
        let Some(found) = fails_alike(&candidate, &kind) else { return false };
        *best = candidate;
        *failure = found;
        true
    };
    // With fewer clients, a bug that needs no fault may come to depend on one by chance.
    attempt(Script { plan: Some(Vec::new()), ..best.clone() }, &mut best, &mut failure);
    loop {
        let before = best.clone();
        for candidate in simpler(&best) {
            attempt(candidate, &mut best, &mut failure);
        }
        let mut piece = best.plan.as_ref().map_or(0, Vec::len).div_ceil(2);
        while piece > 0 {
            let mut at = 0;
            while at < best.plan.as_ref().map_or(0, Vec::len) {
                let mut candidate = best.clone();
                if let Some(plan) = &mut candidate.plan {
                    plan.drain(at..(at + piece).min(plan.len()));
                }
                if !attempt(candidate, &mut best, &mut failure) {
                    at += piece;
                }
            }
            piece /= 2;
        }
        if best == before {
            return Some((best, failure));
        }
    }
}

/// Simpler variants of a script with the same faults.
fn simpler(script: &Script) -> Vec<Script> {
    let mut candidates = Vec::new();
    let mut with = |change: &dyn Fn(&mut Script)| {
        let mut candidate = script.clone();
        change(&mut candidate);
        candidates.push(candidate);
    };
    let config = script.config();
    let nodes = config.layout.nodes.len();
    with(&|script| script.ending = Some(Ending::Whole));
    for feature in config.features.iter() {
        with(&|script| script.features = Some(config.features.without(feature)));
    }
    for (smaller, shards) in [(1, 1), (3, 1), (5, 1), (nodes, 1)] {
        if smaller <= nodes {
            with(&|script| script.layout = Some([smaller, shards, smaller.min(3)]));
            with(&|script| script.layout = Some([smaller, shards, smaller]));
        }
    }
    let last = config.plan.last().map_or(0, |planned| planned.at);
    with(&|script| script.until = Some((last + 200_000).min(config.faults_until)));
    with(&|script| script.until = Some(config.faults_until / 2));
    with(&|script| script.until = Some(config.faults_until * 4 / 5));
    with(&|script| script.pipeline = Some(1));
    let [plain, cluster] = [config.workload.plain_clients, config.workload.cluster_clients];
    with(&|script| script.clients = Some([plain.max(1), 0]));
    with(&|script| script.clients = Some([1, cluster]));
    with(&|script| script.clients = Some([plain.div_ceil(2), cluster / 2]));
    candidates
}
