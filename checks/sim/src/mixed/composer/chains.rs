//! Chains: scripts and transactions whose commands all depend on one key.
//!
//! A call holds its own writes in an undo log, a loan or a write-back cache. Commands that are
//! drawn one by one seldom read such a write, and hardly ever after a flush or a change of the
//! database. A chain begins with a write, ends with a read, and has such *interludes* in between.

use flotilla_kv::command::{Flag, Spec};

use super::{Caller, Composer, Role, Theme, step_of};
use crate::features::Feature;
use crate::mixed::focus::Focus;
use crate::mixed::vocabulary::TYPES;
use crate::mixed::{ALL_KEYS, KEYS, Step};
use crate::random::Random;

/// The usual share of chains among scripts and transactions, percent.
const CHAIN_PERCENT: u64 = 10;
/// The most interludes of a chain.
const INTERLUDES_MAX: u64 = 3;
/// The chance that a write of a chain has a large value, percent.
const LARGE_PERCENT: u64 = 30;

/// The kind of one command in a chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Link {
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

impl Composer {
    /// Now and then, the commands of a chain for a script or a transaction.
    pub(super) fn chain(
        &mut self,
        caller: Caller,
        theme: &Theme,
        is_script: bool,
    ) -> Option<Vec<Step>> {
        let focus = if theme.foci.has(Focus::Flushes) { Focus::Flushes } else { Focus::Chains };
        let percent = theme.foci.percent(focus, CHAIN_PERCENT);
        if !self.random().chance(percent) {
            return None;
        }
        let is_plain = caller.cluster_client.is_none();
        let mut interludes = vec![Link::Read, Link::OfNode];
        if is_plain || is_script {
            interludes.extend([Link::SeveralKeys; 2]);
        }
        if (is_plain || is_script) && caller.role == Role::Default {
            interludes.push(Link::Listing);
            if self.features.has(Feature::Flushes) {
                interludes.extend([Link::Flush; 5]);
            }
        }
        if is_plain && self.features.has(Feature::Databases) {
            interludes.extend([Link::Select; 2]);
        }
        // With low limits, a node refuses large values.
        let may_be_large = !self.features.has(Feature::Limits);
        let key = theme.own_key(caller).unwrap_or_else(|| self.random().position(theme.used_keys));
        let mut selected = None;
        let mut steps = Vec::new();
        for link in draw_links(&interludes, may_be_large, self.random()) {
            if link == Link::Select {
                selected = selected.is_none().then_some(1 - caller.database);
            }
            let database = selected.unwrap_or(caller.database);
            steps.push(Step { selected, ..self.link(theme, link, key, database) });
        }
        Some(steps)
    }

    /// Draws one command of a chain on this key. The command runs in, or selects, `database`.
    fn link(&mut self, theme: &Theme, link: Link, key: usize, database: u8) -> Step {
        let is_callable = |spec: &Spec| {
            spec.has_one_key() && !spec.has(Flag::NoScript) && !spec.has(Flag::Blocking)
        };
        let (.., creators) =
            TYPES.iter().find(|it| it.0 == theme.types[key]).expect("a known type");
        let creator = creators.split(' ').next().expect("a type has a command that creates it");
        let is_drawn = self.random().chance(50);
        let name = match link {
            Link::Write if is_drawn => {
                return self.step_on(theme, Some(key), |spec| is_callable(spec) && spec.is_write());
            }
            Link::Read if is_drawn => {
                return self
                    .step_on(theme, Some(key), |spec| is_callable(spec) && !spec.is_write());
            }
            Link::Read => return theme.read("DUMP", key),
            Link::SeveralKeys => return self.beside_other_key(theme, key),
            Link::OfNode => {
                return step_of(self.random().pick::<&str>(&["TIME", "ECHO x", "INFO server"]));
            }
            Link::Select => return step_of(&format!("SELECT {database}")),
            // After a swap, the earlier writes must still be there.
            Link::Flush if is_drawn => return Step { keys: ALL_KEYS, ..step_of("SWAPDB 0 1") },
            Link::Write | Link::LargeWrite => creator,
            Link::Listing => self.random().pick::<&str>(&["dbsize", "keys", "randomkey"]),
            Link::Flush => self.random().pick::<&str>(&["flushdb", "flushall"]),
        };
        self.named_step(theme, name, key, link == Link::LargeWrite)
    }

    /// Draws a command on this key and another one, which fits values of any type.
    fn beside_other_key(&mut self, theme: &Theme, key: usize) -> Step {
        let other = (key + 1 + self.random().position(KEYS - 1)) % KEYS;
        let (verb, option) = *self.random().pick(&[
            ("COPY", Some("REPLACE")),
            ("COPY", Some("REPLACE")),
            ("RENAME", None),
            ("EXISTS", None),
        ]);
        let (from, to) = if self.random().chance(60) { (key, other) } else { (other, key) };
        let mut words = vec![verb.as_bytes(), &theme.keys.names[from], &theme.keys.names[to]];
        words.extend(option.map(str::as_bytes));
        Step { keys: 1 << key | 1 << other, ..Step::new(&words) }
    }
}

/// Draws the links of a chain. `interludes` has each possible one as often as it should be drawn.
fn draw_links(interludes: &[Link], may_be_large: bool, random: &mut Random) -> Vec<Link> {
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
