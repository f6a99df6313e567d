use super::*;

/// An arena with these items, and their offsets.
fn filled(items: &[(&[u8], &[u8], Option<u64>)]) -> (Arena, Vec<u32>) {
    let mut arena = Arena::default();
    let push = |&(key, value, at): &_| arena.push(key, value, at).expect("the item is small");
    let offsets = items.iter().map(push).collect();
    (arena, offsets)
}

#[test]
fn an_item_is_what_was_pushed_up_to_the_largest_that_is_small() {
    let (key, value) = ([b'k'; KEY_MAX], [b'v'; VALUE_MAX]);
    let items: [(&[u8], &[u8], Option<u64>); 5] = [
        (b"", b"", None),
        (b"a", b"1", Some(u64::MAX)),
        (&key, &value, Some(1)),
        (&key, b"", None),
        (b"", &value, None),
    ];
    let (arena, offsets) = filled(&items);
    for (&(key, value, expires_at_ms), &offset) in items.iter().zip(&offsets) {
        let view = arena.view(offset);
        assert_eq!((view.key(), view.value(), view.expires_at_ms), (key, value, expires_at_ms));
    }
    assert_eq!(arena.used(), 5 * 2 + 2 * 8 + (1 + 127 + 127) + (1 + 255 + 255));
}

#[test]
fn what_is_not_small_is_refused() {
    let mut arena = Arena::default();
    assert_eq!(arena.push(&[0; KEY_MAX + 1], b"", None), None);
    assert_eq!(arena.push(b"", &[0; VALUE_MAX + 1], None), None);
    assert_eq!((arena.used(), arena.allocated()), (0, 0));
}

#[test]
fn an_arena_has_an_end() {
    let mut arena = Arena::default();
    let mut push = |value: &[u8]| arena.push(&[0; 100], value, None);
    let pushed = (0..usize::MAX).take_while(|_| push(&[0; 154]).is_some()).count();
    assert_eq!(pushed, CHUNKS_MAX * CHUNK_BYTES / 256);
    assert!(push(b"").is_none());
}

#[test]
fn a_shorter_value_overwrites_a_longer_one_does_not() {
    let (mut arena, offsets) = filled(&[(b"a", b"12345", None), (b"b", b"67", Some(9))]);
    let mut overwrite = |at: usize, value: &[u8], expires_at_ms| {
        arena.overwrite(offsets[at], value, expires_at_ms, |old| old.value().len())
    };
    assert_eq!(overwrite(0, b"abc", None), (5, Some(2)));
    assert_eq!(overwrite(0, b"abcd", None), (3, None), "the freed bytes are a hole already");
    assert_eq!(overwrite(0, b"x", Some(5)), (3, None), "the item has no expiry field");
    assert_eq!(overwrite(1, b"de", None), (2, Some(0)));
    assert_eq!(overwrite(1, b"fg", Some(7)), (2, Some(0)), "the field stays");
    assert_eq!(
        (arena.view(offsets[0]).body, arena.view(offsets[0]).expires_at_ms),
        (&b"aabc"[..], None)
    );
    assert_eq!(
        (arena.view(offsets[1]).body, arena.view(offsets[1]).expires_at_ms),
        (&b"bfg"[..], Some(7))
    );
    assert_eq!(arena.used(), (2 + 1 + 3) + (2 + 8 + 1 + 2));
}

#[test]
fn packing_leaves_the_items_and_no_hole() {
    let keys: Vec<[u8; 8]> = (0..200_u64).map(u64::to_le_bytes).collect();
    let items: Vec<(&[u8], &[u8], Option<u64>)> =
        keys.iter().map(|key| (&key[..], &key[..3], (key[0] % 2 == 0).then_some(5))).collect();
    let (mut arena, mut offsets) = filled(&items);
    let mut left = keys.clone();
    while !arena.is_sparse() {
        // Remove from the middle: removing the last item would truncate the chunk instead.
        left.remove(left.len() / 2);
        arena.remove(offsets.remove(offsets.len() / 2));
    }
    assert!((40..80).contains(&(keys.len() - left.len())), "{} holes", keys.len() - left.len());
    offsets.reverse();
    left.reverse();
    arena.pack(offsets.iter_mut());
    assert_eq!((arena.holes, arena.length), (0, arena.used()));
    assert!(!arena.is_sparse());
    for (key, &offset) in left.iter().zip(&offsets) {
        let view = arena.view(offset);
        assert_eq!((view.key(), view.value()), (&key[..], &key[..3]));
        assert_eq!(view.expires_at_ms, (key[0] % 2 == 0).then_some(5));
    }
}

#[test]
fn what_was_allocated_for_items_that_have_left_is_given_back() {
    let (mut arena, offsets) = filled(&[(&b"k"[..], &[0; 200][..], None); 100]);
    for &offset in offsets.iter().skip(1).rev() {
        arena.remove(offset);
    }
    assert_eq!((arena.length, arena.holes), (203, 0), "the last one leaves no hole");
    assert!(arena.is_sparse());
    arena.pack([0].iter_mut());
    assert!(!arena.is_sparse() && arena.allocated() < 300);
}

#[test]
fn an_item_lies_in_one_chunk() {
    let value = [7; VALUE_MAX];
    let items = [(&b"key"[..], &value[..], None); 40];
    let (mut arena, mut offsets) = filled(&items);
    let in_chunk = CHUNK_BYTES / (2 + 3 + VALUE_MAX);
    assert_eq!(arena.chunks.len(), items.len().div_ceil(in_chunk));
    let starts = offsets.iter().filter(|&&offset| (offset as usize).is_multiple_of(CHUNK_BYTES));
    assert_eq!(starts.count(), arena.chunks.len());
    assert!(offsets.iter().all(|&offset| arena.view(offset).value() == value));
    // The first item of a chunk that is not the last one leaves a hole, the last item none.
    arena.remove(offsets.remove(0));
    let last = offsets.pop().expect("there are items");
    arena.remove(last);
    assert_eq!((arena.holes, arena.used()), (260, 38 * 260));
    arena.pack(offsets.iter_mut());
    assert_eq!((arena.holes, arena.used()), (0, 38 * 260));
    assert!(offsets.iter().all(|&offset| arena.view(offset).key() == b"key"));
}

#[test]
fn a_chunk_may_go_behind_one_that_ends_in_a_hole() {
    let value = [7; VALUE_MAX];
    let (mut arena, offsets) = filled(&[(&b"key"[..], &value[..], None); 16]);
    arena.remove(offsets[14]);
    arena.remove(offsets[15]);
    assert_eq!((arena.chunks.len(), arena.holes, arena.used()), (1, 260, 14 * 260));
    let short = arena.push(b"key", b"", None).expect("the item is small");
    assert_eq!((arena.view(short).key(), arena.used()), (&b"key"[..], 14 * 260 + 5));
    arena.remove(short);
    assert_eq!((arena.holes, arena.used()), (260, 14 * 260));
}

#[test]
fn a_packed_arena_grows_no_more_than_it_must() {
    let (mut arena, mut offsets) = filled(&vec![(&b"key"[..], &[7; 59][..], None); 600]);
    for _ in 0..200 {
        arena.remove(offsets.remove(7));
    }
    arena.pack(offsets.iter_mut());
    let capacities: Vec<usize> = arena.chunks.iter().map(Vec::capacity).collect();
    assert_eq!((arena.used(), arena.expected), (400 * 64, 0));
    assert_eq!(capacities, [&[CHUNK_BYTES; 6][..], &[1_024]].concat());
}

#[test]
fn a_chunk_that_loses_its_only_item_goes() {
    let value = [7; VALUE_MAX];
    let (mut arena, offsets) = filled(&[(&b"key"[..], &value[..], None); 16]);
    assert_eq!(arena.chunks.len(), 2);
    arena.remove(offsets[15]);
    assert_eq!((arena.chunks.len(), arena.holes), (1, 0));
    arena.remove(offsets[14]);
    assert_eq!(arena.push(b"key", &value, None), Some(offsets[14]));
}

#[test]
fn the_first_chunk_grows_in_small_steps_and_the_others_in_quarters() {
    let first = [0, 1, 64, 65, 512, 513, 3_585].map(|len| capacity_for(len, 0));
    assert_eq!(first, [0, 64, 64, 128, 512, 640, CHUNK_BYTES]);
    let others = [1, 1_024, 1_025, 4_096].map(|len| capacity_for(len, 1));
    assert_eq!(others, [1_024, 1_024, 2_048, CHUNK_BYTES]);
}
