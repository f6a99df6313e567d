//! Strict serializability of transactions that append to lists and read them.
//!
//! Each appended element is unique, so the longest read of a list shows the order of its appends,
//! and every read shows its place in that order. A transaction must then precede another if
//!
//! - the other appends right behind its element, or reads up to its element;
//! - the other appends the first element that it has not read;
//! - it was answered before the other was sent.
//!
//! The history is strictly serializable if these dependencies have no cycle. Each list by itself is
//! checked by [`super::linearizability`].
//!
//! Sources: [Adya, 1999], [Kingsbury and Alvaro, 2020].

use std::collections::BTreeMap;

use super::linearizability::described;
use crate::clock::Micros;
use crate::history::{Call, KeyReply, Operation, Outcome};

/// A transaction: its operations, each with its list. They share their times and their outcome.
pub(crate) type Steps<'a> = Vec<(&'a str, &'a Operation)>;

/// The elements of each list, in order.
type Orders<'a> = BTreeMap<&'a str, Vec<&'a [u8]>>;

/// Checks a history in which every list was read once more at the end. Returns the number of
/// transactions over several lists that took effect.
pub(crate) fn check(transactions: &[Steps<'_>]) -> Result<u64, String> {
    let mut orders = Orders::new();
    for (list, read) in transactions.iter().flatten().filter_map(|(l, it)| Some((l, read(it)?))) {
        let order = orders.entry(list).or_default();
        if read.len() > order.len() {
            *order = read;
        }
    }
    let mut done = Vec::new();
    for steps in transactions {
        if took_effect(steps, &orders)? {
            done.push(steps);
        }
    }
    let mut graph = Graph { before: vec![Vec::new(); done.len()] };
    graph.add_conflicts(&done, &orders);
    graph.add_real_time(&done);
    let Some(cycle) = graph.cycle() else {
        return Ok(done.iter().filter(|steps| steps.len() > 1).count() as u64);
    };
    let members: Vec<String> = cycle.iter().filter_map(|at| Some(text(done.get(*at)?))).collect();
    Err(format!("transactions form a cycle, each before the next:\n{}", members.join("\n\n")))
}

/// The elements that an operation has read, if it is an answered read.
fn read(operation: &Operation) -> Option<Vec<&[u8]>> {
    let Outcome::Known(KeyReply::Value(value)) = &operation.outcome else { return None };
    Some(value.as_deref().unwrap_or_default().split_inclusive(|byte| *byte == b';').collect())
}

/// The element that an operation appends.
fn appended(operation: &Operation) -> Option<&[u8]> {
    if let Call::Append(element) = &operation.call { Some(element) } else { None }
}

/// Whether a transaction took effect; an error if only a part of it did.
fn took_effect(steps: &Steps<'_>, orders: &Orders<'_>) -> Result<bool, String> {
    let is_there = |(list, operation): &(&str, &Operation)| {
        let element = appended(operation)?;
        Some(orders.get(list).is_some_and(|order| order.contains(&element)))
    };
    let appends: Vec<bool> = steps.iter().filter_map(is_there).collect();
    let is_done = matches!(steps[0].1.outcome, Outcome::Known(_)) || appends.contains(&true);
    if is_done && appends.contains(&false) {
        return Err(format!("an append of this transaction is lost:\n{}", text(steps)));
    }
    Ok(is_done)
}

fn text(steps: &Steps<'_>) -> String {
    let lines = steps.iter().map(|(list, operation)| format!("  {list} {}", described(operation)));
    lines.collect::<Vec<_>>().join("\n")
}

/// Dependencies. The first nodes are the transactions; the others are moments.
struct Graph {
    /// For each node, the nodes that must precede it.
    before: Vec<Vec<usize>>,
}

impl Graph {
    fn add(&mut self, first: Option<usize>, second: Option<usize>) {
        if let Some((first, second)) = first.zip(second).filter(|(first, second)| first != second) {
            self.before[second].push(first);
        }
    }

    fn add_conflicts(&mut self, done: &[&Steps<'_>], orders: &Orders<'_>) {
        let steps = done.iter().enumerate().flat_map(|(at, it)| it.iter().map(move |it| (at, it)));
        let writers: BTreeMap<&[u8], usize> =
            steps.clone().filter_map(|(at, (_, it))| Some((appended(it)?, at))).collect();
        let writer = |element: Option<&&[u8]>| writers.get(element?).copied();
        for pair in orders.values().flat_map(|order| order.windows(2)) {
            self.add(writer(pair.first()), writer(pair.last()));
        }
        for (at, (list, operation)) in steps {
            if let Some(seen) = read(operation) {
                self.add(writer(seen.last()), Some(at));
                self.add(Some(at), writer(orders[list].get(seen.len())));
            }
        }
    }

    /// Links the transactions through a chain of the moments at which they were answered.
    fn add_real_time(&mut self, done: &[&Steps<'_>]) {
        let mut answers: Vec<(Micros, usize)> =
            done.iter().enumerate().map(|(at, steps)| (steps[0].1.returned, at)).collect();
        answers.sort_unstable();
        let moment = |earlier: usize| Some(done.len() + earlier.checked_sub(1)?);
        for (earlier, (_, at)) in answers.iter().enumerate() {
            self.before.push(moment(earlier).into_iter().chain([*at]).collect());
        }
        for (at, steps) in done.iter().enumerate() {
            let earlier = answers.partition_point(|(returned, _)| *returned < steps[0].1.invoked);
            self.add(moment(earlier), Some(at));
        }
    }

    /// A cycle, if there is one: a depth-first search that meets its own path.
    fn cycle(&self) -> Option<Vec<usize>> {
        let count = self.before.len();
        let (mut is_seen, mut is_on_path) = (vec![false; count], vec![false; count]);
        for start in 0..count {
            let mut path = vec![(start, self.before[start].iter())];
            while let Some((node, rest)) = path.last_mut() {
                let (node, next) = (*node, rest.next().copied());
                (is_seen[node], is_on_path[node]) = (true, next.is_some());
                match next {
                    None => _ = path.pop(),
                    Some(next) if is_on_path[next] => {
                        let from = path.iter().position(|(node, _)| *node == next)?;
                        return Some(path[from..].iter().rev().map(|(node, _)| *node).collect());
                    }
                    Some(next) if is_seen[next] => {}
                    Some(next) => path.push((next, self.before[next].iter())),
                }
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks transactions such as `x+a; y=b;c;`, which appends to `x` and reads `y`, with their
    /// times. A transaction that ends at 0 has no answer.
    fn judged(history: &[(&str, Micros, Micros)]) -> Result<u64, String> {
        let step = |word: &str, invoked, returned| {
            let value = word.as_bytes()[2..].to_vec();
            let (call, answer) = match &word[1..2] {
                "+" => (Call::Append(value), KeyReply::Done),
                _ => (Call::Get, KeyReply::Value(Some(value))),
            };
            let (outcome, returned) = match returned {
                0 => (Outcome::Unknown, Micros::MAX),
                _ => (Outcome::Known(answer), returned),
            };
            (word[..1].to_owned(), Operation { call, invoked, returned, outcome, connection: 0 })
        };
        let owned: Vec<Vec<(String, Operation)>> = history
            .iter()
            .map(|(words, from, to)| words.split(' ').map(|it| step(it, *from, *to)).collect())
            .collect();
        let steps = owned.iter().map(|steps| steps.iter().map(|(l, it)| (&l[..], it)).collect());
        check(&steps.collect::<Vec<_>>())
    }

    #[test]
    fn a_serial_history_passes() {
        let history = [
            ("x+a; y+b;", 1, 9),
            ("x=a; y+c;", 2, 8),
            ("x+lost; y+gone;", 3, 0),
            ("x+d; y+e;", 3, 0),
            ("x=a;d; y=b;c;e;", 10, 11),
        ];
        assert_eq!(judged(&history), Ok(4));
    }

    #[test]
    fn anomalies_that_no_single_list_shows_are_cycles() {
        let anomalies: [(&str, &[_]); 4] = [
            (
                "crossed writes",
                &[("x+a; y+c;", 1, 9), ("x+b; y+d;", 1, 9), ("x=a;b; y=d;c;", 10, 11)],
            ),
            ("fractured read", &[("x+a; y+b;", 1, 9), ("x=a; y=", 1, 9), ("y=b;", 10, 11)]),
            ("write skew", &[("x= y+a;", 1, 9), ("y= x+b;", 1, 9), ("x=b; y=a;", 10, 11)]),
            ("real time", &[("x+a;", 2, 3), ("y+b;", 4, 5), ("x= y=b;", 1, 9), ("x=a;", 10, 11)]),
        ];
        for (name, history) in anomalies {
            assert!(judged(history).is_err_and(|why| why.contains("cycle")), "{name}");
        }
    }

    #[test]
    fn half_of_an_unanswered_transaction_is_noticed() {
        let history = [("x+a; y+b;", 1, 0), ("x=a;", 10, 11), ("y=", 10, 11)];
        assert!(judged(&history).is_err_and(|why| why.contains("lost")));
    }
}
