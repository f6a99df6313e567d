use std::collections::{BTreeMap, VecDeque};

use super::inner::CHILDREN_MAX;
use super::leaf::LEAF_BYTES;
use super::*;
use crate::hashing::hash_words;
use crate::values::rows::Rows;

struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 += 1;
        hash_words(self.0, 0, 0) % end
    }

    /// Integers, short texts, texts with an allocation of their own, and longer keys.
    fn text(&mut self, kinds: u64) -> Vec<u8> {
        let number = self.below(kinds);
        match number % 7 {
            0 => (number as i64 * 77 - 5_000).to_string().into_bytes(),
            1 => vec![b'x'; number as usize % 300],
            2 => vec![number as u8],
            _ => format!("field:{number}").into_bytes(),
        }
    }
}

/// A sort word like a score or a hash: `kinds` different values, ordered unlike the keys.
fn word(key: &[u8], kinds: u64) -> u64 {
    key.iter().fold(7, |word: u64, &byte| word.wrapping_mul(31) ^ u64::from(byte)) % kinds
}

/// Checks the invariants that a descent relies on, for every node.
fn check<const WIDTH: usize>(node: &Node<WIDTH>, is_root: bool) -> usize {
    let inner = match node {
        Node::Inner(inner) => inner,
        Node::Leaf(leaf) => {
            assert!(is_root || leaf.len() > 0);
            assert!(leaf.words().len() == leaf.len() || leaf.words().is_empty());
            return leaf.len();
        }
    };
    let counted = inner.children.iter().map(|child| check(&child.node, false));
    assert_eq!(counted.collect::<Vec<_>>(), inner.lens);
    assert!(inner.children.len() <= CHILDREN_MAX);
    assert!(inner.children[1..].is_sorted_by_key(|child| child.word));
    inner.lens.iter().sum()
}

/// With few and with many different sort words, while clones are kept.
#[test]
fn a_tree_is_as_its_model() {
    for (seed, words) in [1, 3, 200, u64::MAX].into_iter().enumerate() {
        let mut random = Random((seed as u64) << 32);
        let (mut tree, mut model) = (Tree::<2>::default(), BTreeMap::new());
        let mut kept = Vec::new();
        for step in 0..30_000 {
            let (field, value) = (random.text(10_000), random.text(10_000));
            let word = word(&field, words);
            let key = Element::new(&field);
            let is_put = random.below(10) < [8, 5, 1][step / 5_000 % 3];
            let existed = tree.edit(EntryAddress::Key(word, key), |leaf, index, exists| {
                if is_put {
                    leaf.put(index, exists, Some(word), [key, Element::new(&value)]);
                    return (isize::from(!exists), exists);
                }
                if exists {
                    leaf.remove(index);
                }
                (-isize::from(exists), exists)
            });
            let is_integer = matches!(key, Element::Integer(_));
            let number = if let Element::Integer(number) = key { number } else { 0 };
            let sorted_as = (word, is_integer, number, field.clone());
            let old = model.remove(&sorted_as);
            assert_eq!(existed, old.is_some());
            if is_put {
                model.insert(sorted_as, value);
            }
            if step % 6_007 == 0 {
                kept.push((tree.clone(), model.clone()));
            }
        }
        kept.push((tree, model));
        for (mut tree, model) in kept {
            assert_eq!((check(&tree.root, true), tree.len()), (model.len(), model.len()));
            let listed = Rows::Tree(&tree).entries(0).map(|(word, [key, value])| {
                assert_eq!(tree.get(word, key), Some([key, value]));
                (word, key.to_vec(), value.to_vec())
            });
            let listed: Vec<_> = listed.collect();
            let expected = model.into_iter().map(|((word, _, _, key), value)| (word, key, value));
            assert!(listed.iter().cloned().eq(expected));
            for (rank, (word, key, _)) in listed.iter().enumerate().step_by(97) {
                assert_eq!(tree.rank(EntryAddress::Key(*word, Element::new(key))), (rank, true));
            }
            while !tree.free_step() {}
        }
    }
}

/// Adds, replaces or removes an entry, by key or by position; seldom, cuts the tree.
fn edit_at_random(tree: &mut Tree<2>, random: &mut Random, words: Option<u64>) {
    let (key, value) = (random.text(3_000), random.text(3_000));
    let entry = [Element::new(&key), Element::new(&value)];
    let word = words.map(|kinds| word(&key, kinds));
    let position = random.below(tree.len() as u64 + 1) as usize;
    let place = word.map_or(EntryAddress::At(position), |word| EntryAddress::Key(word, entry[0]));
    match random.below(200) {
        0 => drop(tree.split_off(position)),
        1 => *tree = tree.split_off(position),
        2..80 if position < tree.len() => {
            tree.edit(EntryAddress::At(position), |leaf, at, _| (-1, leaf.remove(at)));
        }
        choice => tree.edit(place, |leaf, at, exists| {
            let replaces = exists && (word.is_some() || choice % 3 == 0);
            (isize::from(!replaces), leaf.put(at, replaces, word, entry))
        }),
    }
}

#[test]
fn a_rewound_placeholder_has_the_entries_of_its_moment() {
    for (seed, words) in [None, Some(1), Some(200), Some(u64::MAX)].into_iter().enumerate() {
        let (mut tree, mut random) = (Tree::<2>::default(), Random((seed as u64) << 32));
        for round in 0..300 {
            let (before, mut placeholder) = (tree.clone(), tree.clone());
            placeholder.become_placeholder(&mut tree);
            (0..round % 90).for_each(|_| edit_at_random(&mut tree, &mut random, words));
            if round % 2 == 0 {
                continue;
            }
            drop(tree);
            placeholder.rewind();
            tree = placeholder;
            assert_eq!(check(&tree.root, true), before.len());
            assert!(Rows::Tree(&tree).entries(0).eq(Rows::Tree(&before).entries(0)));
            for (word, entry) in Rows::Tree(&before).entries(0).filter(|_| words.is_some()) {
                assert_eq!(tree.get(word, entry[0]), Some(entry), "round {round}");
            }
        }
    }
}

#[test]
fn a_recorded_edit_copies_no_node() {
    let mut tree = Tree::<1>::default();
    tree.extend((0..5_000).map(|number| (Some(number), [Element::Integer(0)])));
    let (root, mut placeholder) = (Shared::as_ptr(&tree.root), tree.clone());
    placeholder.become_placeholder(&mut tree);
    tree.edit(EntryAddress::At(77), |leaf, at, _| (-1, leaf.remove(at)));
    assert_eq!(Shared::as_ptr(&tree.root), root);
}

#[test]
fn a_tree_without_words_is_as_its_model() {
    let mut random = Random(1);
    let (mut list, mut model) = (Tree::<1>::default(), VecDeque::new());
    for step in 0..40_000 {
        let value = random.text(20_000);
        let len = list.len();
        let at = [0, len, random.below(len as u64 + 1) as usize][random.below(3) as usize];
        if random.below(10) < [8, 1][step / 10_000 % 2] {
            let entry = [Element::new(&value)];
            list.edit(EntryAddress::At(at), |leaf, at, _| (1, leaf.put(at, false, None, entry)));
            model.insert(at, value);
        } else if let Some(value) = model.remove(at.saturating_sub(1)) {
            list.edit(EntryAddress::At(at.saturating_sub(1)), |leaf, at, _| {
                assert_eq!(leaf.row().get(at).to_vec(), value);
                (-1, leaf.remove(at))
            });
        }
        if step % 5_003 == 0 {
            check(&list.root, true);
            let rows = Rows::Tree(&list);
            let at = random.below(list.len() as u64 + 1) as usize;
            let listed = rows.entries(at).map(|(_, [element])| element.to_vec());
            assert!(listed.eq(model.iter().skip(at).cloned()));
            let back = rows.entries_back(at).map(|(_, [element])| element.to_vec());
            assert!(back.eq(model.iter().take(at).rev().cloned()));
        }
    }
}

#[test]
fn a_tree_is_cut_and_goes_on() {
    let mut random = Random(2);
    for _ in 0..300 {
        let texts: Vec<_> = (0..random.below(2_000)).map(|_| random.text(5_000)).collect();
        let mut list = Tree::<1>::default();
        list.extend(texts.iter().map(|text| (None, [Element::new(text)])));
        let kept = list.clone();
        let at = random.below(texts.len() as u64 + 2) as usize;
        let mut upper = list.split_off(at);
        for (part, texts) in [
            (&mut list, &texts[..at.min(texts.len())]),
            (&mut upper, &texts[at.min(texts.len())..]),
        ] {
            assert_eq!(check(&part.root, true), texts.len());
            let mut model = texts.to_vec();
            for _ in 0..100 {
                let at = random.below(model.len() as u64 + 1) as usize;
                if random.below(3) == 0 {
                    let text = random.text(5_000);
                    let entry = [Element::new(&text)];
                    part.edit(EntryAddress::At(at), |leaf, at, _| {
                        (1, leaf.put(at, false, None, entry))
                    });
                    model.insert(at, text);
                } else if at < model.len() {
                    part.edit(EntryAddress::At(at), |leaf, at, _| (-1, leaf.remove(at)));
                    model.remove(at);
                }
            }
            check(&part.root, true);
            assert!(listed(part).eq(model));
        }
        assert!(listed(&kept).eq(texts));
    }
}

fn listed(list: &Tree<1>) -> impl Iterator<Item = Vec<u8>> {
    Rows::Tree(list).entries(0).map(|(_, [element])| element.to_vec())
}

#[test]
fn appending_leaves_full_leaves() {
    let mut list = Tree::<1>::default();
    let entry = [Element::Text(b"twenty bytes of text")];
    for _ in 0..10_000 {
        list.edit(EntryAddress::At(list.len()), |leaf, at, _| {
            (1, leaf.put(at, false, None, entry))
        });
    }
    let mut at_once = Tree::default();
    at_once.extend(std::iter::repeat_n((None, entry), 10_000));
    for list in [list, at_once] {
        let (leaf, _) = list.leaf_at(5_000);
        assert!(leaf.len() * 20 > 2 * LEAF_BYTES - 40, "{} entries", leaf.len());
    }
}

#[test]
fn the_differences_from_a_clone_are_the_edits() {
    let (mut random, mut tree) = (Random(5), Tree::<2>::default());
    for round in 0..400 {
        let (old, mut expected) = (tree.clone(), BTreeMap::new());
        let first = random.below(3_000);
        for word in (first..).step_by(1 + round % 7).take(round % 40) {
            let (stays, key) = (random.below(9) < round as u64 % 12, Element::Integer(0));
            tree.edit(EntryAddress::Key(word, key), |leaf, at, exists| {
                if stays {
                    leaf.put(at, exists, Some(word), [key, Element::Integer(round as i64)]);
                } else if exists {
                    leaf.remove(at);
                }
                expected.extend((exists || stays).then_some((word, [exists, stays])));
                (isize::from(stays) - isize::from(exists), ())
            });
        }
        let mut found = Vec::new();
        tree.differences(&old, &mut |word, _, sides| found.push((word, sides)));
        assert_eq!(found, Vec::from_iter(expected), "round {round}");
    }
}

#[test]
fn relocation_copies_no_text_that_a_clone_has() {
    let text = [b'x'; 1_000];
    let put = |tree: &mut Tree<1>, word| {
        let key = Element::new(&text);
        tree.edit(EntryAddress::Key(word, key), |leaf, index, exists| {
            leaf.put(index, exists, Some(word), [key]);
            (1, ())
        });
    };
    let address = |tree: &Tree<1>| match tree.get(1, Element::new(&text)) {
        Some([Element::Text(text)]) => text.as_ptr(),
        _ => panic!("the tree has the text"),
    };
    let mut tree = Tree::default();
    put(&mut tree, 1);
    let clone = tree.clone();
    // The tree now has a leaf of its own, with the clone's text.
    put(&mut tree, 2);
    tree.relocate(0, &mut |_| true);
    assert_eq!(address(&tree), address(&clone));

    let before = address(&clone);
    drop(clone);
    tree.relocate(0, &mut |_| true);
    assert_ne!(address(&tree), before);
}
