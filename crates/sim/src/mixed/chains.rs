//! Chains: scripts and transactions whose commands all depend on one key.
//!
//! A call holds its own writes in an undo log, a loan or a write-back cache. Commands that are
//! drawn one by one seldom read such a write, and hardly ever after a flush or a change of the
//! database. A chain begins with a write, ends with a read, and has such *interludes* in between.

use crate::random::Random;

/// The most interludes of a chain.
const INTERLUDES_MAX: u64 = 3;
/// The chance that a write of a chain has a large value, percent.
const LARGE_PERCENT: u64 = 30;

/// The kind of one command in a chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Link {
    /// Changes the key.
    Write,
    /// Stores a value that is too large to be lent.
    LargeWrite,
    /// Reads the key.
    Read,
    /// Uses the key together with others.
    SeveralKeys,
    /// Lists or counts all keys, which makes a call over several shards exclusive.
    Listing,
    /// Removes or swaps all keys.
    Flush,
    /// Needs the reply of the client's node.
    OfNode,
    /// Changes to the other database.
    Select,
}

/// Draws the links of a chain. `interludes` has each possible one as often as it should be drawn.
pub(super) fn draw(interludes: &[Link], may_be_large: bool, random: &mut Random) -> Vec<Link> {
    let write = |random: &mut Random| {
        if may_be_large && random.chance(LARGE_PERCENT) { Link::LargeWrite } else { Link::Write }
    };
    let mut links = vec![write(random)];
    for _ in 0..random.between(1, INTERLUDES_MAX) {
        links.push(*random.pick(interludes));
        if random.chance(70) {
            links.push(write(random));
        }
    }
    links.push(Link::Read);
    // A transaction must leave its connection in the session's database.
    if links.iter().filter(|link| **link == Link::Select).count() % 2 == 1 {
        links.extend([Link::Select, Link::Read]);
    }
    links
}
