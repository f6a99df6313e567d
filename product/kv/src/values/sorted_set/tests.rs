//! Sorted sets against simple models.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::hashing::hash_words;

#[test]
fn words_have_the_order_of_scores() {
    let scores = [f64::NEG_INFINITY, -1e300, -1.5, -1.0, -1e-300, 0.0, 1e-300, 1.0, 1e300];
    let words = scores.map(word_of_score);
    assert!(words.is_sorted_by(|a, b| a < b));
    assert!(words.map(score_of_word).iter().zip(scores).all(|(a, b)| a.to_bits() == b.to_bits()));
    assert_eq!(word_of_score(-0.0), word_of_score(0.0));
}

#[test]
#[ignore = "slow"]
fn a_sorted_set_is_as_its_model() {
    let hasher = KeyHasher::new(1);
    let mut set = SortedSetEdit::open(&hasher, Form::Packed(packed::empty(Kind::SortedSet)));
    let (mut model, mut word) = (BTreeMap::<Vec<u8>, i64>::new(), 1);
    for step in 0..20_000 {
        word = hash_words(word, 0, 0);
        let kinds = if step < 3_000 { 50 } else { 3_000 };
        let member = (word >> 8) % kinds;
        let member = member.to_string().repeat(1 + member as usize % 3).into_bytes();
        let halves = (word >> 32) as i64 % 40 - 20;
        let old = if (word >> 50) % 4 == 0 {
            assert_eq!(model.get(&member).map(|&it| it as f64 / 2.0), set.remove(&member));
            model.remove(&member)
        } else {
            let old = set.put(halves as f64 / 2.0, &member);
            assert_eq!(model.get(&member).map(|&it| it as f64 / 2.0), old);
            model.insert(member.clone(), halves)
        };
        let _ = old;
        if step % 499 == 0 {
            let sorted: BTreeSet<_> = model.iter().map(|(it, &halves)| (halves, it)).collect();
            let view = set.view();
            let listed = view.entries(0).map(|(score, it)| ((score * 2.0) as i64, it.to_vec()));
            assert!(listed.eq(sorted.iter().map(|&(halves, it)| (halves, it.clone()))));
            for (position, (halves, member)) in sorted.iter().enumerate() {
                let score = *halves as f64 / 2.0;
                assert_eq!(view.position(score, member), position);
                assert_eq!(view.score(member), Some(score));
                let after = sorted.iter().filter(|it| it.0 <= *halves).count();
                assert_eq!(view.position_after(score), after);
            }
        }
    }
    assert!(matches!(set.form, Form::Tree(_)));
}

/// Ranges at both ends and in the middle, small and large ones.
#[test]
#[ignore = "slow"]
fn what_is_cut_off_is_as_if_removed_one_by_one() {
    let hasher = KeyHasher::new(1);
    let name = |number: u64| format!("{number:0>width$}", width = number as usize % 60);
    for seed in 0..60 {
        let random = |number, end: usize| hash_words(seed, number, 0) as usize % end;
        let len = 1 + random(1, if seed % 2 == 0 { 3_000 } else { 200 });
        let mut all: Vec<_> = (0..len as u64)
            .map(|number| (hash_words(seed, number, 1) as i64 % 50, name(number)))
            .collect();
        all.sort_unstable();
        let entries = |all: &[(i64, String)]| {
            all.iter().map(|(halves, it)| (*halves as f64 / 2.0, it.clone())).collect::<Vec<_>>()
        };
        let made = entries(&all);
        let made = made.iter().map(|(score, it)| (*score, it.as_bytes()));
        let mut made: Vec<_> = made.map(|(score, it)| (hasher.hash(it), score, it)).collect();
        let mut set = SortedSetEdit::from_members(&hasher, &mut made);
        while !all.is_empty() {
            let first = [0, random(all.len() as u64, all.len())][random(2, 2)];
            let most = [all.len() - first, 5][random(all.len() as u64 + 1, 2)];
            let end = all.len().min(first + 1 + random(all.len() as u64 + 2, most.max(1)));
            all.drain(first..end);
            set.remove_range(first..end);
            let mut other = SortedSetEdit::empty(&hasher);
            if matches!(set.form, Form::Tree(_)) {
                other.grow();
            }
            let expected = entries(&all);
            for (score, member) in &expected {
                assert_eq!(other.put(*score, member.as_bytes()), None);
                assert_eq!(set.view().score(member.as_bytes()), Some(*score));
            }
            let listed = set.view().entries(0).map(|(score, it)| (score, it.to_vec()));
            assert!(listed.eq(expected.into_iter().map(|(score, it)| (score, it.into_bytes()))));
            match (&set.form, &other.form) {
                (Form::Tree(cut), Form::Tree(other)) => {
                    assert_eq!(cut.sums(), other.sums());
                    assert_eq!(cut.by_member.len(), all.len());
                }
                (Form::Packed(cut), Form::Packed(other)) => assert_eq!(cut, other),
                _ => panic!("both have the same form"),
            }
        }
    }
}
