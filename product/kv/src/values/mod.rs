//! The values of keys: [strings](string), hashes, lists, sets, sorted sets, streams,
//! [JSON](json), and the types of Redis's [modules](module).
//!
//! A collection has two forms. A small collection is a [packed string](packed), which the tables
//! store, digest, snapshot and free like any string. A collection that outgrows that form becomes a
//! [tree](tree), and stays a tree until its key is removed or replaced. The form is replicated
//! state, since it decides the order in which clients see fields and members. So all replicas must
//! use the same limits for it.
//!
//! A collection consists of *entries*, and an entry of one or two [`Element`]s, such as a field and
//! its value.
//!
//! This file has the types that stand for any value, and passes each operation on to the value's
//! own module. `Keyspace::edit` is the only way to change a collection; it opens the value as a
//! [`Collection`].
//!
//! # Invariants
//! - The [`Sums`] of a tree follow from its content, and not from the shape of its nodes. Their
//!   digest is part of the state hash, which replicas compare.
//! - [`Large::push_loaded`] rebuilds an equal value from the entries that [`Large::visit`] gives to
//!   a snapshot.
//! - No stored collection is empty, except a stream.

pub(crate) mod element;
pub(crate) mod encode;
pub(crate) mod hash;
pub(crate) mod json;
pub(crate) mod keyed;
pub(crate) mod list;
pub(crate) mod module;
pub(crate) mod packed;
pub(crate) mod prefetch;
mod relocation;
pub(crate) mod rows;
pub(crate) mod serialize;
pub(crate) mod set_algebra;
pub(crate) mod slice_writer;
pub(crate) mod sorted_set;
pub(crate) mod stream;
pub(crate) mod string;
mod texts;
pub(crate) mod tree;

pub(crate) use element::Element;
pub(crate) use hash::{Hash, HashEdit};
pub(crate) use keyed::{Set, SetEdit};
pub(crate) use list::ListEdit;
pub(crate) use module::{Module, module_of};
pub(crate) use rows::Rows;
pub(crate) use sorted_set::{ScoredMember, SortedSet, SortedSetEdit, sort_by_score};
pub(crate) use stream::{StreamEdit, StreamTree};
pub(crate) use string::{StringTree, StringView};

use flotilla_json::Pieces;

use crate::hashing::{KeyHasher, hash_words};

use hash::HashTree;
use keyed::KeyedTree;
use list::ListTree;
use sorted_set::ScoredTree;
use tree::Tree;

/// Declares [`Kind`] together with the list of its variants.
macro_rules! kinds {
    ($($(#[$doc:meta])* $name:ident = $number:literal,)*) => {
        /// The type of a collection. The numbers are part of the stored format.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u8)]
        pub(crate) enum Kind { $($(#[$doc])* $name = $number),* }

        impl Kind {
            /// The kind that has this number.
            pub(crate) fn from_byte(byte: u8) -> Option<Self> {
                [$(Self::$name),*].into_iter().find(|&kind| kind as u8 == byte)
            }
        }

        /// The names of all kinds of values, for the test that needs a sample of each.
        pub const VALUE_KINDS: &[&str] = &["String", $(stringify!($name)),*];
    };
}

kinds! {
    /// Fields with values.
    Hash = 1,
    /// Elements by position.
    List = 2,
    /// Members.
    Set = 3,
    /// Members with scores.
    SortedSet = 4,
    /// A hash with expiring fields.
    ExpiringHash = 5,
    /// Entries with ids, and consumer groups. A stream has no packed form.
    Stream = 6,
    /// A JSON document, from feature level 4 on. Its tree form is its pieces, from level 5 on.
    Json = 7,
    /// A string in pieces, from feature level 6 on. A flat string has no kind.
    LongString = 8,
    /// A value of a module's type, from feature level 6 on. It has no packed form.
    Module = 9,
}

impl Kind {
    /// Number of elements per entry in a packed string. A member of a sorted set has its score.
    pub(crate) fn width(self) -> usize {
        match self {
            Self::Hash | Self::SortedSet | Self::ExpiringHash | Self::Stream => 2,
            Self::List | Self::Set | Self::Json | Self::LongString | Self::Module => 1,
        }
    }
}

/// The value of a key.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Value<'a> {
    /// A flat string.
    String(&'a [u8]),
    /// A collection as a packed string, which begins with the kind.
    Packed(Kind, &'a [u8]),
    /// A collection as a tree.
    Large(&'a Large),
}

impl Value<'_> {
    /// The kind, unless the value is a flat string.
    pub(crate) fn kind(&self) -> Option<Kind> {
        match self {
            Self::String(_) => None,
            Self::Packed(kind, _) => Some(*kind),
            Self::Large(large) => Some(large.kind()),
        }
    }

    /// Bytes that the value takes in a table.
    pub(crate) fn bytes(&self) -> u64 {
        match self {
            Self::String(value) | Self::Packed(_, value) => value.len() as u64,
            Self::Large(large) => large.sums().bytes,
        }
    }

    /// Bytes of a flat string or a packed document, which can be long, and which no copy shares.
    pub(crate) fn text_bytes(&self) -> usize {
        match self {
            Self::String(text) | Self::Packed(Kind::Json, text) => text.len(),
            Self::Packed(..) | Self::Large(_) => 0,
        }
    }

    /// The type's name, as `TYPE` returns it.
    pub(crate) fn type_name(&self) -> &'static str {
        match self.kind() {
            Some(Kind::Json) => flotilla_rdb::JSON_TYPE,
            _ => self.redis_kind().name(),
        }
    }

    /// The value's type in Redis's formats.
    pub(crate) fn redis_kind(&self) -> flotilla_rdb::Kind {
        match self.kind() {
            None | Some(Kind::LongString) => flotilla_rdb::Kind::String,
            Some(Kind::Hash | Kind::ExpiringHash) => flotilla_rdb::Kind::Hash,
            Some(Kind::List) => flotilla_rdb::Kind::List,
            Some(Kind::Set) => flotilla_rdb::Kind::Set,
            Some(Kind::SortedSet) => flotilla_rdb::Kind::SortedSet,
            Some(Kind::Stream) => flotilla_rdb::Kind::Stream,
            Some(Kind::Json) => flotilla_rdb::Kind::Other,
            Some(Kind::Module) => {
                let value = module_of(*self).expect("a value opens as its own kind");
                flotilla_rdb::Kind::Module(value.module_type().name)
            }
        }
    }
}

/// An owned value outside the tables. A large collection shares its tree, copy on write.
#[derive(Clone, Debug)]
pub(crate) enum Owned {
    /// A flat string.
    String(Vec<u8>),
    /// A collection as a packed string.
    Packed(Kind, Vec<u8>),
    /// A collection as a tree.
    Large(Large),
}

impl Owned {
    /// Copies a value.
    pub(crate) fn of(value: Value<'_>) -> Self {
        match value {
            Value::String(value) => Self::String(value.to_vec()),
            Value::Packed(kind, packed) => Self::Packed(kind, packed.to_vec()),
            Value::Large(large) => Self::Large(large.clone()),
        }
    }

    /// Borrows the value.
    pub(crate) fn as_value(&self) -> Value<'_> {
        match self {
            Self::String(value) => Value::String(value),
            Self::Packed(kind, packed) => Value::Packed(*kind, packed),
            Self::Large(large) => Value::Large(large),
        }
    }
}

pub(crate) use relocation::Relocate;

/// A value that has outgrown one run of bytes.
#[derive(Clone, Debug)]
pub(crate) enum Large {
    /// A hash.
    Hash(HashTree),
    /// A list.
    List(ListTree),
    /// A set.
    Set(KeyedTree<1>),
    /// A sorted set.
    SortedSet(ScoredTree),
    /// A stream.
    Stream(Box<StreamTree>),
    /// A JSON document.
    Json(Box<Pieces>),
    /// A string.
    String(Box<StringTree>),
    /// A value of a module's type.
    Module(Module),
}

/// Changing one entry of a tree costs as much as adding this many entries to a new tree.
pub(crate) const BUILT_PER_CHANGE: usize = 16;

/// A removal builds a new tree beside the old one only up to this size. A removal must also work in
/// a full node, and so can reserve no memory.
const REBUILT_BYTES_MAX: u64 = 4 << 20;

/// The cost of removing `count` of `len` entries, in entries visited: the cheaper of removing them
/// one by one and building a new tree from the rest.
pub(crate) fn removal_work(len: usize, count: usize) -> usize {
    count.saturating_mul(BUILT_PER_CHANGE).min(len)
}

/// The totals over a collection's entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sums {
    /// Approximate bytes of memory.
    pub(crate) bytes: u64,
    /// A hash of all entries.
    pub(crate) digest: u64,
}

impl Sums {
    /// The contribution of one entry with its sort word.
    fn of(word: u64, entry: &[Element<'_>]) -> Self {
        let bytes = entry.iter().map(|element| element_bytes(*element)).sum::<u64>();
        let digest = entry.iter().fold(word, |word, element| element.chain(word));
        Self { bytes: bytes + size_of::<u64>() as u64, digest }
    }

    /// The sum of both totals.
    fn with(self, other: Self) -> Self {
        self.changed(Self::default(), other)
    }

    /// These totals after a part has changed from `old` to `new`. The digest is a wrapping sum, so
    /// the order of changes does not matter.
    fn changed(self, old: Self, new: Self) -> Self {
        Self {
            bytes: self.bytes + new.bytes - old.bytes,
            digest: self.digest.wrapping_add(new.digest).wrapping_sub(old.digest),
        }
    }
}

/// Bytes that an element takes in a tree: its payload, its code, and overhead. The count follows
/// from the element alone, so all replicas get the same.
fn element_bytes(element: Element<'_>) -> u64 {
    const ALLOCATION: u64 = 32;
    match element {
        Element::Text(text) if element.is_long() => text.len() as u64 + ALLOCATION,
        _ => element.inline_len() as u64 + 2,
    }
}

impl Large {
    /// An empty collection of this kind, for loading a snapshot.
    pub(crate) fn new(kind: Kind) -> Self {
        match kind {
            Kind::Hash => Self::Hash(HashTree::default()),
            Kind::ExpiringHash => {
                Self::Hash(HashTree { expiries: Some(Box::default()), ..HashTree::default() })
            }
            Kind::List => Self::List(ListTree::default()),
            Kind::Set => Self::Set(KeyedTree::default()),
            Kind::SortedSet => Self::SortedSet(ScoredTree::default()),
            Kind::Stream => Self::Stream(Box::default()),
            Kind::Json => Self::Json(Box::new(Pieces::empty(json::piece_bytes()))),
            Kind::LongString => Self::String(Box::default()),
            Kind::Module => Self::Module(Module::default()),
        }
    }

    /// Returns the collection's kind.
    pub(crate) fn kind(&self) -> Kind {
        match self {
            Self::Hash(HashTree { expiries: None, .. }) => Kind::Hash,
            Self::Hash(_) => Kind::ExpiringHash,
            Self::List(_) => Kind::List,
            Self::Set(_) => Kind::Set,
            Self::SortedSet(_) => Kind::SortedSet,
            Self::Stream(_) => Kind::Stream,
            Self::Json(_) => Kind::Json,
            Self::String(_) => Kind::LongString,
            Self::Module(_) => Kind::Module,
        }
    }

    /// Number of entries, counting each field expiry and each snapshot row of a stream as one.
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Hash(hash) => hash.lens().0 + hash.lens().1,
            Self::List(list) => list.entries_tree().len(),
            Self::Set(set) => set.entries_tree().len(),
            Self::SortedSet(set) => set.entries_tree().len(),
            Self::Stream(stream) => stream.rows_len(),
            Self::Json(pieces) => pieces.count(),
            Self::String(string) => string.count(),
            Self::Module(module) => module.len(),
        }
    }

    /// The work of going through the whole value, in elements.
    pub(crate) fn elements(&self) -> usize {
        match self {
            Self::Json(pieces) => pieces.text_len() / json::ELEMENT_BYTES,
            Self::String(string) => string.len() / string::BYTES_PER_ELEMENT,
            Self::Module(module) => module.sums().bytes as usize / module::BYTES_PER_ELEMENT,
            _ => self.len(),
        }
    }

    /// The totals over the entries.
    pub(crate) fn sums(&self) -> Sums {
        match self {
            Self::Hash(hash) => hash.sums(),
            Self::List(list) => list.sums(),
            Self::Set(set) => set.sums(),
            Self::SortedSet(set) => set.sums(),
            Self::Stream(stream) => stream.sums(),
            Self::Json(pieces) => {
                Sums { bytes: pieces.memory_bytes() as u64, digest: pieces.digest() }
            }
            Self::String(string) => string.sums(),
            Self::Module(module) => module.sums(),
        }
    }

    /// The collection's contribution to the digest of its key, which has this hash.
    pub(crate) fn digest(&self, key_hash: u64) -> u64 {
        self.bytes_and_digest(key_hash).1
    }

    /// The collection's bytes and its [digest](Self::digest). A stream computes its sums anew for
    /// each call, so one call yields both. The digest also covers the length and the kind.
    pub(crate) fn bytes_and_digest(&self, key_hash: u64) -> (u64, u64) {
        let Sums { bytes, digest } = self.sums();
        (bytes, hash_words(key_hash, digest, (self.len() as u64) << 8 | self.kind() as u64))
    }

    /// Passes the entries from a position on to `visitor`, until `visitor` returns `false`. Each
    /// call gets the encoded score (0 if there is none) and the elements that a snapshot stores.
    pub(crate) fn visit(
        &self,
        position: usize,
        mut visitor: impl FnMut(u64, &[Element<'_>]) -> bool,
    ) {
        match self {
            // The expiries follow the fields, each as its field alone with the time as its score.
            Self::Hash(hash) => {
                let fields = Rows::Tree(hash.fields.entries_tree());
                let after = position.saturating_sub(fields.len());
                fields.entries(position).all(|(_, entry)| visitor(0, &entry))
                    && hash.expiries.as_ref().is_none_or(|expiries| {
                        let expiries = Rows::Tree(expiries.entries_tree()).entries(after);
                        expiries.into_iter().all(|(word, entry)| visitor(word, &entry))
                    })
            }
            Self::Set(set) => Rows::Tree(set.entries_tree())
                .entries(position)
                .all(|(_, entry)| visitor(0, &entry)),
            Self::List(list) => Rows::Tree(list.entries_tree())
                .entries(position)
                .all(|(_, entry)| visitor(0, &entry)),
            Self::SortedSet(set) => Rows::Tree(set.entries_tree())
                .entries(position)
                .all(|(word, entry)| visitor(word, &entry)),
            Self::Stream(stream) => stream.visit(position, &mut visitor),
            Self::Json(pieces) => {
                pieces.texts_from(position).all(|text| visitor(0, &[Element::Text(text)]))
            }
            Self::String(string) => {
                string.pieces_from(position).all(|text| visitor(0, &[Element::Text(text)]))
            }
            Self::Module(module) => module.visit(position, &mut visitor),
        };
    }

    /// Appends an entry in the form that [`Large::visit`] produces; `None` if the entry is invalid
    /// or out of order.
    pub(crate) fn push_loaded(
        &mut self,
        hasher: &KeyHasher,
        word: u64,
        entry: &[Element<'_>],
    ) -> Option<()> {
        match (self, entry) {
            (Self::Hash(HashTree { fields, expiries: None | Some(_) }), &[field, value]) => {
                fields.push_loaded(hasher, [field, value])
            }
            (Self::Hash(HashTree { expiries: Some(expiries), .. }), &[field]) => {
                expiries.push_loaded(hasher, word, field)
            }
            (Self::Set(set), &[member]) => set.push_loaded(hasher, [member]),
            (Self::List(list), &[element]) => {
                list.push_loaded(element);
                Some(())
            }
            (Self::SortedSet(set), &[member]) => set.push_loaded(hasher, word, member),
            (Self::Stream(stream), row) => stream.push_loaded(word, row),
            (Self::Json(pieces), &[Element::Text(text)]) => pieces.push(text).ok(),
            (Self::String(string), &[Element::Text(text)]) => string.push_loaded(text),
            (Self::Module(module), &[Element::Text(text)]) => module.push_loaded(word, text),
            (
                Self::Hash(_)
                | Self::Set(_)
                | Self::List(_)
                | Self::SortedSet(_)
                | Self::Json(_)
                | Self::String(_)
                | Self::Module(_),
                _,
            ) => None,
        }
    }

    /// Returns a placeholder for the present state, and begins to record the edits that follow. The
    /// undo log keeps a placeholder, since a clone would make each edit copy nodes
    /// (`tree/journal.rs`). The placeholder is of no use before [`Large::rewind`].
    pub(crate) fn placeholder(&mut self) -> Self {
        // The clone keeps the sums, and the parts without a journal. Each of its trees with a
        // journal drops its nodes.
        let mut placeholder = self.clone();
        // A *narrow* tree has one element in each entry, and a *wide* one has two.
        let (narrow, wide) = placeholder.trees();
        let (live_narrow, live_wide) = self.trees();
        narrow.zip(live_narrow).for_each(|(tree, live)| tree.become_placeholder(live));
        wide.zip(live_wide).for_each(|(tree, live)| tree.become_placeholder(live));
        placeholder
    }

    /// Ends the recording of edits for a placeholder, if there is one.
    pub(crate) fn seal(&mut self) {
        let (narrow, wide) = self.trees();
        narrow.for_each(Tree::seal);
        wide.for_each(Tree::seal);
    }

    /// Turns a placeholder into its state. The live collection must be sealed or dropped.
    pub(crate) fn rewind(&mut self) {
        let (narrow, wide) = self.trees();
        narrow.for_each(Tree::rewind);
        wide.for_each(Tree::rewind);
    }

    /// The trees with one and with two elements per entry, in a fixed order. A stream's consumer
    /// groups and producers, and the values in pieces, have no journals.
    fn trees(
        &mut self,
    ) -> (impl Iterator<Item = &mut Tree<1>>, impl Iterator<Item = &mut Tree<2>>) {
        let (narrow, wide) = match self {
            Self::Hash(HashTree { fields, expiries }) => {
                let (by_time, by_field) = expiries.as_mut().map(|it| it.trees_mut()).unzip();
                (by_time, [Some(fields.entries_tree_mut()), by_field])
            }
            Self::List(list) => (Some(list.entries_tree_mut()), [None, None]),
            Self::Set(set) => (Some(set.entries_tree_mut()), [None, None]),
            Self::SortedSet(set) => {
                let (by_score, by_member) = set.trees_mut();
                (Some(by_score), [Some(by_member), None])
            }
            Self::Stream(stream) => (None, [Some(stream.entries_tree_mut()), None]),
            Self::Json(_) | Self::String(_) | Self::Module(_) => (None, [None, None]),
        };
        (narrow.into_iter(), wide.into_iter().flatten())
    }

    /// Frees one leaf; returns whether the rest may be dropped at once.
    pub(crate) fn free_step(&mut self) -> bool {
        match self {
            Self::Hash(hash) => hash.free_step(),
            Self::Set(set) => set.entries_tree_mut().free_step(),
            Self::List(list) => list.entries_tree_mut().free_step(),
            Self::SortedSet(set) => set.free_step(),
            Self::Stream(stream) => stream.free_step(),
            Self::Json(pieces) => pieces.free_step(),
            Self::String(string) => string.free_step(),
            Self::Module(module) => module.free_step(),
        }
    }
}

/// Implements the conversions between [`Large`] and the tree of each collection.
macro_rules! large {
    ($($tree:ty => $kind:ident),*) => {$(
        impl From<$tree> for Large {
            fn from(tree: $tree) -> Self {
                Self::$kind(tree)
            }
        }

        impl TryFrom<Large> for $tree {
            type Error = Large;

            fn try_from(large: Large) -> Result<Self, Large> {
                if let Large::$kind(tree) = large { Ok(tree) } else { Err(large) }
            }
        }
    )*};
}

large!(HashTree => Hash, KeyedTree<1> => Set, ListTree => List, ScoredTree => SortedSet,
       Box<StreamTree> => Stream);

/// The two forms of a collection that is being changed.
#[derive(Debug)]
pub(crate) enum Form<T> {
    /// A packed string.
    Packed(Vec<u8>),
    /// A tree.
    Tree(T),
}

/// A collection that is being changed.
pub(crate) trait Collection: Sized {
    /// The collection's kind.
    const KIND: Kind;
    /// The collection's tree form.
    type Tree: Into<Large> + TryFrom<Large>;

    /// Whether this type can open a value of this kind.
    fn takes(kind: Kind) -> bool {
        kind == Self::KIND
    }

    /// Begins an edit.
    fn open(hasher: &KeyHasher, form: Form<Self::Tree>) -> Self;

    /// Ends the edit; returns the new state, and whether anything changed. A collection that was
    /// opened as a tree must end as a tree. Without a change, the keyspace stores no packed string,
    /// and notifies no observer.
    fn close(self) -> (Form<Self::Tree>, bool);

    /// Whether the collection is empty, so that its key must be removed.
    fn is_empty(&self) -> bool;

    /// Takes the trees that the edit has removed, to be freed incrementally.
    fn take_garbage(&mut self) -> Vec<Large> {
        Vec::new()
    }
}
