//! One order for all commands and transactions on append-only keys, over all shards.
//!
//! Each appended element is unique, so the longest read of a key shows the order of its appends,
//! and every read shows its place in that order. A transaction must then precede another if
//!
//! - the other appends right behind its element, or reads up to its element;
//! - the other appends the first element that it has not read;
//! - it was answered, or had passed its [deadline](super::deadlines), before the other was sent;
//! - its connection has sent the other later.
//!
//! The history has one order if these dependencies have no cycle. No search is needed, so the
//! history may be long. `sequential.rs` judges short histories of any commands by the same rules.
//!
//! Sources: [Adya, 1999], [Kingsbury and Alvaro, 2020].

mod graph;

use std::collections::BTreeMap;
use std::fmt;

use crate::clock::Micros;
use graph::Graph;

/// A command or a transaction that was not refused.
#[derive(Debug)]
pub(crate) struct Transaction<'a> {
    /// The keys, each with its access. A read without a reply is left out.
    pub(crate) accesses: Vec<(&'a str, Access<'a>)>,
    pub(crate) sent: Micros,
    /// The transaction takes effect by this time, or never.
    pub(crate) ended: Micros,
    /// Whether the transaction is known to have taken effect.
    pub(crate) is_answered: bool,
    pub(crate) sender: Sender<'a>,
}

/// The origin of a transaction.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Sender<'a> {
    /// A client, on the connection with this id.
    Connection(u64),
    /// The copy of all keys with this name, which counts as one read.
    Copy(&'a str),
}

/// A transaction's access to one key. Each element of the key's value ends with `;`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Access<'a> {
    /// Appends this element.
    Append(&'a [u8]),
    /// Reads these elements.
    Read(&'a [u8]),
}

/// The work of a check.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Checked {
    /// The transactions over several keys that took effect.
    pub(crate) transactions: u64,
    /// The dependencies that the order of a connection has added.
    pub(crate) orders: u64,
}

/// The elements of each key, in order.
type Orders<'a> = BTreeMap<&'a str, Vec<&'a [u8]>>;

/// Checks a history in which every key was read once more at the end. The transactions of each
/// connection stand in the order sent.
pub(crate) fn check(transactions: &[Transaction<'_>]) -> Result<Checked, String> {
    let orders = orders_of(transactions)?;
    let mut done = Vec::new();
    for transaction in transactions {
        if took_effect(transaction, &orders)? {
            done.push(transaction);
        }
    }
    let mut graph = Graph::new(done.len());
    add_conflicts(&mut graph, &done, &orders);
    let orders = add_connections(&mut graph, &done);
    graph.add_real_time(&done.iter().map(|it| (it.sent, it.ended)).collect::<Vec<_>>());
    if let Some(cycle) = graph.shortest_cycle() {
        let members: Vec<String> = cycle.iter().map(|at| done[*at].to_string()).collect();
        return Err(format!("calls form a cycle, each before the next:\n{}", members.join("\n")));
    }
    let transactions = done.iter().filter(|it| it.accesses.len() > 1).count() as u64;
    Ok(Checked { transactions, orders })
}

/// The longest read of each key; an error if another read is no prefix of it.
fn orders_of<'a>(transactions: &[Transaction<'a>]) -> Result<Orders<'a>, String> {
    let mut values: BTreeMap<&str, &[u8]> = BTreeMap::new();
    for transaction in transactions {
        for (key, access) in &transaction.accesses {
            let longest = values.entry(key).or_default();
            let Access::Read(value) = access else { continue };
            if value.starts_with(longest) {
                *longest = value;
            } else if !longest.starts_with(value) {
                let longest = longest.escape_ascii();
                return Err(format!("{key} was {longest}, which contradicts\n{transaction}"));
            }
        }
    }
    Ok(values.into_iter().map(|(key, value)| (key, elements_of(value).collect())).collect())
}

/// Whether a transaction took effect; an error if only a part of it did.
fn took_effect(transaction: &Transaction<'_>, orders: &Orders<'_>) -> Result<bool, String> {
    let mut is_done = transaction.is_answered;
    let mut has_lost_append = false;
    for (key, access) in &transaction.accesses {
        if let Access::Append(element) = access {
            let is_there = orders[key].contains(element);
            is_done |= is_there;
            has_lost_append |= !is_there;
        }
    }
    if is_done && has_lost_append {
        return Err(format!("an append of this call is lost:\n{transaction}"));
    }
    Ok(is_done)
}

fn add_conflicts(graph: &mut Graph, done: &[&Transaction<'_>], orders: &Orders<'_>) {
    let mut writers: BTreeMap<&[u8], usize> = BTreeMap::new();
    let mut reads = Vec::new();
    for (at, transaction) in done.iter().enumerate() {
        for (key, access) in &transaction.accesses {
            match access {
                Access::Append(element) => _ = writers.insert(element, at),
                Access::Read(value) => reads.push((at, key, elements_of(value).count())),
            }
        }
    }
    let writer = |element: Option<&&[u8]>| writers.get(element?).copied();
    for pair in orders.values().flat_map(|order| order.windows(2)) {
        graph.add(writer(pair.first()), writer(pair.last()));
    }
    for (reader, key, count) in reads {
        let (seen, unseen) = orders[key].split_at(count);
        graph.add(writer(seen.last()), Some(reader));
        graph.add(Some(reader), writer(unseen.first()));
    }
}

/// Returns the number of added dependencies.
fn add_connections(graph: &mut Graph, done: &[&Transaction<'_>]) -> u64 {
    let mut latest = BTreeMap::new();
    let mut count = 0;
    for (at, transaction) in done.iter().enumerate() {
        let Sender::Connection(connection) = transaction.sender else { continue };
        let earlier = latest.insert(connection, at);
        count += u64::from(earlier.is_some());
        graph.add(earlier, Some(at));
    }
    count
}

fn elements_of(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    value.split_inclusive(|byte| *byte == b';')
}

impl fmt::Display for Transaction<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { sent, ended, .. } = self;
        let outcome = if self.is_answered { "answered" } else { "given up" };
        match self.sender {
            Sender::Connection(id) => write!(f, "  connection {id}, {sent}..{ended}, {outcome}:")?,
            Sender::Copy(name) => write!(f, "  {name}:")?,
        }
        for (key, access) in &self.accesses {
            let (verb, element) = match access {
                Access::Append(element) => ("gets", *element),
                Access::Read(value) => ("ends with", elements_of(value).last().unwrap_or(b"none;")),
            };
            write!(f, " {key} {verb} {}", element.escape_ascii())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
