//! Mutants of the specification. Each essential line is changed in one way, and TLC must report a
//! violated property. A property that no mutant violates proves nothing.

use std::fs;
use std::time::Instant;

use anyhow::bail;

use super::tlc::{Report, Tlc, Verdict};
use super::{
    EARLY_COMMITS, NARROW_MODELS, STATES, check_models, check_reachable_states, directory, read,
    scratch,
};

/// A text that occurs once in `checks/spec/Raft.tla`, its replacement, and the model that exposes
/// it.
struct Mutant {
    name: &'static str,
    model: &'static str,
    anchor: &'static str,
    replacement: &'static str,
}

const fn mutant(
    name: &'static str,
    model: &'static str,
    anchor: &'static str,
    replacement: &'static str,
) -> Mutant {
    Mutant { name, model, anchor, replacement }
}

/// A mutant survives if this many distinct states do not refute it.
const STATES_MAX: u64 = 1_500_000;

const MUTANTS: [Mutant; 24] = [
    mutant(
        "a vote counts before it is on disk",
        "votes",
        "Holds(n) == disk'[n].term = term'[n] /\\ disk'[n].vote = vote'[n]",
        "Holds(n) == TRUE",
    ),
    mutant(
        "a disk forgets the vote",
        "votes",
        "vote' = [vote EXCEPT ![n] = image.vote]",
        "vote' = [vote EXCEPT ![n] = Nil]",
    ),
    mutant(
        "two votes in a term",
        "votes",
        "(a.t = term[m] /\\ vote[m] = Nil /\\ leaderOf[m] = Nil)",
        "a.t = term[m]",
    ),
    mutant(
        "votes of an earlier term count",
        "votes",
        "{m \\in Server : <<m, term[n], n>> \\in granted}",
        "{m \\in Server : \\E t \\in Terms : <<m, t, n>> \\in granted}",
    ),
    mutant(
        "a campaign nobody was asked about",
        "elections",
        "PreVotes => role[n] = \"P\" /\\ PreQuorum(n, term[n] + 1)",
        "TRUE",
    ),
    mutant(
        "the longer log wins, whatever its terms",
        "terms",
        "lt > LastTerm(l) \\/ (lt = LastTerm(l) /\\ li >= Len(l))",
        "li >= Len(l)",
    ),
    mutant(
        "an entry is acknowledged before it is on disk",
        "durability",
        "Min(Max(agreed'[n], commit'[n]), Common(log'[n], disk'[n].log))",
        "Max(agreed'[n], commit'[n])",
    ),
    mutant(
        "a leader's own disk need not have an entry",
        "durability",
        "IF m = n THEN Common(log[n], disk[n].log) >= i",
        "IF m = n THEN TRUE",
    ),
    mutant(
        "entries of earlier terms are committed by counting",
        "rivals",
        "/\\ llog[t][i].t = t",
        "/\\ TRUE",
    ),
    mutant(
        "entries are taken wherever they come",
        "conflicts",
        "IF p <= commit[m] THEN TRUE ELSE log[m][p].t = llog[t][p].t",
        "TRUE",
    ),
    mutant(
        "a late append cuts off what came after it",
        "durability",
        "IF differs \\/ j > Len(log[m])",
        "IF TRUE",
    ),
    mutant(
        "all of a log counts as agreed, its old tail too",
        "conflicts",
        "Max(IF t = term[m] /\\ leaderOf[m] # Nil THEN @ ELSE 0, j)",
        "Len(log'[m])",
    ),
    mutant(
        "the commit index outlives a crash",
        "durability",
        "commit' = [commit EXCEPT ![n] = image.base]",
        "commit' = commit",
    ),
    mutant(
        "an older snapshot replaces what is newer",
        "compaction",
        "/\\ i <= lcommit[t] /\\ commit[m] < i",
        "/\\ i <= lcommit[t]",
    ),
    mutant(
        "a snapshot drops the log that contains it",
        "compaction",
        "log' = [log EXCEPT ![m] = IF has THEN @ ELSE SubSeq(llog[t], 1, i)]",
        "log' = [log EXCEPT ![m] = SubSeq(llog[t], 1, i)]",
    ),
    mutant(
        "a snapshot of what is not committed",
        "compaction",
        "/\\ Snapshot(n, commit[n])",
        "/\\ base' = [base EXCEPT ![n] = Len(log[n])]
             /\\ UNCHANGED <<term, vote, log, commit, role, leaderOf, loyal, agreed, disk, dead,
                            top, pre, xfer, leaders, committed, read>>",
    ),
    mutant(
        "the new half of a joint configuration decides alone",
        "succession",
        "Majority(s, c.v) /\\ (c.o = {} \\/ Majority(s, c.o))",
        "Majority(s, c.v)",
    ),
    mutant("voters change in one step", "succession", "Outgoing(c) == c.v", "Outgoing(c) == {}"),
    mutant(
        "a change before the one before is committed",
        "handover",
        "/\\ ConfIndex(log[n]) <= commit[n]",
        "/\\ TRUE",
    ),
    mutant(
        "a wiped replica goes on under its old id",
        "dead",
        "/\\ dead' = dead \\cup {n}",
        "/\\ dead' = dead",
    ),
    mutant(
        "a read before an entry of the term is committed",
        "stale",
        "/\\ TermAt(log[read.n], commit[read.n]) = read.t",
        "/\\ TRUE",
    ),
    mutant(
        "a read without a round",
        "stale",
        "/\\ Quorum(Conf(log[read.n]), read.acks)",
        "/\\ TRUE",
    ),
    mutant(
        "early commits count by the new half of a joint configuration alone",
        "early",
        "Quorum(Conf(log'[n]), {n, m})",
        "Majority({n, m}, Conf(log'[n]).v)",
    ),
    mutant(
        "early commits count a learner's disk",
        "early",
        "Quorum(Conf(log'[n]), {n, m})",
        "m \\in Members(Conf(log'[n]))",
    ),
];

/// The rules that `Transactions.tla` omits if its constant `Mut` names them, each with the model
/// that exposes the omission.
const TRANSACTION_RULES: [Rule; 16] = [
    ("any_home", "watches"),
    ("wait_all", "contention"),
    ("early_run", "transactions"),
    ("early_close", "transactions"),
    ("no_tombstone", "transactions"),
    ("timeout", "transactions"),
    ("same_id", "retries"),
    ("no_dedup", "transactions"),
    ("read_locked", "peeks"),
    ("no_check", "peeks"),
    ("check_locked", "peeks"),
    ("no_touch", "watches"),
    ("no_values", "calls"),
    ("low_home_waits", "calls"),
    ("home_unlocked", "calls"),
    ("more_waits", "further_keys"),
];

/// The same for `Elastic.tla`.
const ELASTIC_RULES: [Rule; 23] = [
    ("uncommitted", "moves"),
    ("any_map", "resizes"),
    ("not_loaded", "moves"),
    ("one_by_one", "resizes"),
    ("any_surplus", "resizes"),
    ("unasked_voters", "resizes"),
    ("drop_dead", "moves"),
    ("any_message", "moves"),
    ("by_shard", "resizes"),
    ("by_map", "moves"),
    ("early_gone", "moves"),
    ("same_id", "resizes"),
    ("leaving_target", "leaves"),
    ("early_left", "moves"),
    ("map_only_leave", "left_target"),
    ("dead_target", "leaves"),
    ("fence_forgets", "moves"),
    ("no_order", "stops"),
    ("no_answers", "stops"),
    ("same_ticket", "stops"),
    ("map_only_stop", "stopped_target"),
    ("stopping_ready", "stopped_target"),
    ("old_ticket", "stopped_target"),
];

/// The same for `Levels.tla`.
const LEVEL_RULES: [Rule; 4] = [
    ("skip_down", "levels"),
    ("one_phase", "levels"),
    ("early_promise", "levels"),
    ("any_program", "levels"),
];

/// The same for `Leases.tla`.
const LEASE_RULES: [Rule; 18] = [
    ("commit_index", "leases"),
    ("commit_uncovered", "leases"),
    ("announce_unsynced", "leases"),
    ("announce_uncovered", "leases"),
    ("early_unsynced", "leases"),
    ("unconfirmed", "leases"),
    ("returned_grant", "leases"),
    ("no_index", "leases"),
    ("from_arrival", "leases"),
    ("outlives_term", "leases"),
    ("no_wait", "leases"),
    ("leader_exempt", "leases"),
    ("clock_stands", "leases"),
    ("any_start", "lease_restarts"),
    ("old_grant", "lease_restarts"),
    ("same_id", "lease_wipes"),
    ("replaced_holder", "lease_wipes"),
    ("replaced_exempt", "lease_wipes"),
];

/// The same for `Moves.tla`.
const MOVE_RULES: [Rule; 29] = [
    ("no_check", "keys_pipeline"),
    ("by_key", "keys_pipeline"),
    ("check_before_session", "keys_pipeline"),
    ("reroute_open", "keys_pipeline"),
    ("no_drain", "keys_pipeline"),
    ("drain_moved_only", "keys_pipeline"),
    ("write_in_hold", "keys_pipeline"),
    ("no_effects", "keys_pipeline"),
    ("early_commit", "keys_pipeline"),
    ("no_hint", "keys_locks"),
    ("read_in_hold", "keys_locks"),
    ("read_checked_early", "keys_locks"),
    ("hold_jumps_queue", "keys_locks"),
    ("lock_by_key", "keys_locks"),
    ("receiver_first", "keys_locks"),
    ("keep_old_copy", "keys_leaders"),
    ("older_attempt", "keys_leaders"),
    ("any_attempt", "keys_leaders"),
    ("no_digest", "keys_leaders"),
    ("forget_abort", "keys_leaders"),
    ("forget_commit", "keys_leaders"),
    ("release_alone", "keys_leaders"),
    ("abort_in_doubt", "keys_leaders"),
    ("any_verdict", "keys_leaders"),
    ("no_recovery", "keys_leaders"),
    ("end_in_switch", "keys_leaders"),
    ("no_fence", "keys_leaders"),
    ("no_end", "keys_leaders"),
    ("blind_store", "keys_leaders"),
];

/// A rule, and a model.
type Rule = (&'static str, &'static str);

/// The words that select these mutants, their module, and its rules.
const LEFT_OUT: [(&str, &str, &[Rule]); 5] = [
    ("transactions", "Transactions", &TRANSACTION_RULES),
    ("elastic", "Elastic", &ELASTIC_RULES),
    ("elastic levels", "Levels", &LEVEL_RULES),
    ("moves", "Moves", &MOVE_RULES),
    ("leases", "Leases", &LEASE_RULES),
];

/// Runs TLC on every mutant whose name has these words. Fails if one survives.
pub(super) fn refute(tlc: &Tlc, words: &str) -> anyhow::Result<()> {
    let specification = read(&directory().join("Raft.tla"))?;
    if words.is_empty() {
        // A model that fails without a mutant proves nothing about the mutant.
        check_reachable_states(tlc)?;
        check_models(tlc, "Raft", &NARROW_MODELS, Some(STATES))?;
        check_models(tlc, "Raft", &EARLY_COMMITS, None)?;
    }
    println!("| what is broken | model | what TLC says | states | seconds |");
    println!("|---|---|---|--:|--:|");
    let mut survivors = Vec::new();
    let mut judge = |name: String, model: &str, run: &dyn Fn() -> anyhow::Result<Report>| {
        if !name.contains(words) {
            return Ok(());
        }
        let began = Instant::now();
        let report = run()?;
        let says = match &report.verdict {
            Verdict::Broken(invariant) => format!("{invariant} is broken"),
            Verdict::Holds => "nothing".to_owned(),
            Verdict::Failed => bail!("{name}: TLC has failed\n{}", report.text),
        };
        let (states, seconds) = (report.states, began.elapsed().as_secs());
        println!("| {name} | {model} | {says} | {states} | {seconds} |");
        if report.verdict == Verdict::Holds {
            survivors.push(name);
        }
        Ok(())
    };
    for mutant in &MUTANTS {
        judge(mutant.name.to_owned(), mutant.model, &|| run(tlc, &specification, mutant))?;
    }
    for (topic, module, rules) in LEFT_OUT {
        for &(rule, model) in rules {
            judge(format!("{topic}: {rule}"), model, &|| run_without(tlc, module, rule, model))?;
        }
    }
    if !survivors.is_empty() {
        bail!("not refuted:\n  {}", survivors.join("\n  "));
    }
    Ok(())
}

fn run(tlc: &Tlc, specification: &str, mutant: &Mutant) -> anyhow::Result<Report> {
    let Mutant { name, model, anchor, replacement } = mutant;
    if specification.matches(anchor).count() != 1 {
        bail!("{name}: '{anchor}' does not occur exactly once in Raft.tla");
    }
    let changed = specification.replace(anchor, replacement);
    run_copy(tlc, ("Raft", &changed), (model, &configuration(model)?), Some(STATES_MAX))
}

fn run_without(tlc: &Tlc, module: &str, rule: &str, model: &str) -> anyhow::Result<Report> {
    let specification = read(&directory().join(format!("{module}.tla")))?;
    let changed = configuration(model)?.replace("Mut = {}", &format!("Mut = {{\"{rule}\"}}"));
    run_copy(tlc, (module, &specification), (model, &changed), None)
}

/// Runs TLC in a scratch folder on a module and a model, each given by its name and its text.
fn run_copy(
    tlc: &Tlc,
    (module, specification): (&str, &str),
    (model, configuration): (&str, &str),
    states_max: Option<u64>,
) -> anyhow::Result<Report> {
    let place = scratch(&format!("mutant-{module}-{model}"))?;
    fs::write(place.join(format!("{module}.tla")), specification)?;
    fs::create_dir(place.join("models"))?;
    fs::write(place.join(format!("models/{model}.cfg")), configuration)?;
    let report = tlc.run(&place, module, model, states_max)?;
    fs::remove_dir_all(&place)?;
    Ok(report)
}

fn configuration(model: &str) -> anyhow::Result<String> {
    read(&directory().join(format!("models/{model}.cfg")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_replaced_stands_once() {
        let specification = read(&directory().join("Raft.tla")).expect("it is there");
        for Mutant { name, model, anchor, .. } in &MUTANTS {
            assert_eq!(specification.matches(anchor).count(), 1, "{name}");
            assert!(directory().join(format!("models/{model}.cfg")).exists(), "{name}");
        }
    }

    #[test]
    fn every_rule_that_is_left_out_stands_in_its_module() {
        for (_, module, rules) in LEFT_OUT {
            let text = read(&directory().join(format!("{module}.tla"))).expect("it is there");
            for (rule, model) in rules {
                assert!(text.contains(&format!("\"{rule}\"")), "{rule}");
                assert!(configuration(model).expect("it is there").contains("Mut = {}"), "{rule}");
            }
        }
    }
}
