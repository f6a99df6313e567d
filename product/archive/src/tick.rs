//! A tick with its changes, as a node sends it and as segments store it.
//!
//! A tick is an entry of the meta shard that puts the latest writes of all shards into one order
//! (P38). Every node computes the same bytes for a tick, so a change has the same [`ChangeId`] for
//! every reader.
//!
//! The bytes are [items](flotilla_kv::feed), grouped into units:
//!
//! | unit | meaning |
//! |---|---|
//! | an `Entry` | the index and the shard of the changes that follow, up to the next `Entry` |
//! | effects, and an item that ends the unit | one change |
//! | a `Tick`, last of all | the tick's record and `passed`, both as JSON |

use std::fmt;
use std::str::FromStr;

use flotilla_kv::Args;
use flotilla_kv::changes::{self, Indexes, numbers_in};
use flotilla_kv::feed::{Tag, first_unit, take_item};
use flotilla_shard::sharding::from_json;

/// The id of a change: its tick, and its number in that tick.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChangeId {
    /// The tick's id, which is above 0.
    pub tick: u64,
    /// The number, from 0.
    pub number: u64,
}

impl ChangeId {
    /// The lowest id after all changes of a tick.
    pub fn after(tick: u64) -> Self {
        Self { tick: tick + 1, number: 0 }
    }

    /// The highest tick that can have a change before this id.
    pub fn last_tick(self) -> u64 {
        if self.number == 0 { self.tick - 1 } else { self.tick }
    }
}

impl fmt::Display for ChangeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.tick, self.number)
    }
}

impl FromStr for ChangeId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parsed = text.split_once('-').and_then(|(tick, number)| {
            Some(Self {
                // No tick has the id 0, and `last_tick` subtracts 1.
                tick: tick.parse().ok().filter(|tick| *tick > 0)?,
                number: number.parse().ok()?,
            })
        });
        parsed.ok_or("give an id that `flotilla changes` has printed, such as 1772373900123-0")
    }
}

/// A tick with its changes.
#[derive(Debug)]
pub struct TickChanges<'a> {
    /// The tick as the meta shard has logged it.
    pub head: changes::Tick,
    /// The first entry of each shard that is not wholly in the stream after this tick.
    pub passed: Indexes,
    /// All items.
    pub bytes: &'a [u8],
}

/// The effects of one command, script or transaction.
#[derive(Clone, Copy, Debug)]
pub struct Change<'a> {
    /// The position in the stream.
    pub id: ChangeId,
    /// The shard that has committed the change.
    pub shard: u32,
    /// The entry that has committed it.
    pub index: u64,
    /// The change's unit, with its final item.
    items: &'a [u8],
}

impl<'a> TickChanges<'a> {
    /// Takes the first tick off `bytes`. Returns `None`, and takes nothing, if that tick is
    /// incomplete or malformed.
    pub fn take(bytes: &mut &'a [u8]) -> Option<Self> {
        let mut end = 0;
        loop {
            let (len, tag, words) = first_unit(&bytes[end..])?;
            end += len;
            if tag == Tag::Tick {
                let head = from_json(words.get(0)?)?;
                let passed = from_json(words.get(1)?)?;
                return Some(Self { head, passed, bytes: bytes.split_off(..end)? });
            }
        }
    }

    /// The changes, in their order.
    pub fn changes(&self) -> impl Iterator<Item = Change<'a>> + use<'a> {
        let mut rest = self.bytes;
        // The index and the shard of the last `Entry`.
        let mut origin = [0; 2];
        let mut next = ChangeId { tick: self.head.id, number: 0 };
        std::iter::from_fn(move || {
            loop {
                let (len, tag, words) = first_unit(rest)?;
                let items = rest.split_off(..len)?;
                if tag == Tag::Entry {
                    origin = numbers_in(words)?;
                } else if items[0] != tag as u8 {
                    // `tag` is that of the unit's last item, and `items[0]` that of its first. If
                    // they are equal, the unit has no effects, and gets no id.
                    let id = next;
                    let [index, shard] = origin;
                    next.number += 1;
                    return Some(Change { id, shard: shard as u32, index, items });
                }
            }
        })
    }
}

impl<'a> Change<'a> {
    /// The change's items: commands and notes on what a key loses in a replay, or else users and
    /// settings.
    pub fn items(self) -> impl Iterator<Item = (Tag, Args<'a>)> {
        let mut rest = self.items;
        std::iter::from_fn(move || take_item(&mut rest)).filter(|(tag, _)| !tag.ends_unit())
    }

    /// The commands alone.
    pub fn commands(self) -> impl Iterator<Item = Args<'a>> {
        let is_note = |tag| matches!(tag, Tag::Loss | Tag::Settings | Tag::ShardFlush);
        self.items().filter(move |(tag, _)| !is_note(*tag)).map(|(_, command)| command)
    }

    /// The change's `FLUSHALL`, or its `FLUSHDB` of `database`. With `None`, any database counts.
    /// The flush may cover only some shards.
    pub fn flush(self, database: Option<u8>) -> Option<Args<'a>> {
        let of_shards = self.items().filter(|(tag, _)| *tag == Tag::ShardFlush);
        self.commands().chain(of_shards.map(|(_, flush)| flush)).find(|command| {
            let is_meant = database.is_none_or(|wanted| wanted == command.database());
            let is_named =
                |name| command.name().is_some_and(|word| word.eq_ignore_ascii_case(name));
            is_named(b"flushall") || (is_meant && is_named(b"flushdb"))
        })
    }
}
