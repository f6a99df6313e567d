//! The planner of keys, and the groups that programs get.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::map::all_slots;
use crate::{SLOTS, Slot, slot_of};

fn with_shards(shards: u32) -> Sharding {
    let map = SlotMap::new(1, all_slots(ShardId(1))).expect("one range is valid");
    let mut sharding = Sharding { shards, ..Sharding::founded(map) };
    settle(&mut sharding, &Sizes::default(), SLOTS);
    sharding
}

/// Carries out all moves, in steps of about this many slots. Returns the number of moved slots.
fn settle(sharding: &mut Sharding, sizes: &Sizes, step: u16) -> usize {
    sharding.review_groups(sizes, &[], 0);
    let mut moved = 0;
    for _ in 0..1_000 {
        let Some(whole) = sharding.next_move(|_| true) else { return moved };
        let last = Slot((whole.slots[0].0.0 + step).min(SLOTS - 1));
        let Move { from, to, slots, next, .. } = sharding.shortened(&whole, last);
        for key in keys() {
            let (before, after, slot) =
                (sharding.map.owner_of(&key), next.owner_of(&key), slot_of(&key));
            let is_named = slots.iter().any(|(first, last)| (*first..=*last).contains(&slot));
            assert!(before == after || (is_named && [before, after] == [Some(from), Some(to)]));
        }
        moved += slots.iter().map(|(first, last)| usize::from(last.0 - first.0) + 1).sum::<usize>();
        sharding.map = next;
    }
    panic!("the moves do not end");
}

const PREFIXES: [&str; 4] = ["a", "a1", "b:", "c"];

fn keys() -> impl Iterator<Item = Vec<u8>> {
    PREFIXES.iter().flat_map(|prefix| (0..12).map(move |it| format!("{prefix}{it}").into_bytes()))
}

fn group(pins: &[&str], keys: &[&str], reason: GroupReason) -> Group {
    let set = |names: &[&str]| names.iter().map(|name| name.as_bytes().to_vec()).collect();
    Group::new(Members { pins: set(pins), keys: set(keys) }, reason, 0)
}

#[test]
fn a_new_shard_takes_only_its_share() {
    let mut sharding = Sharding { shards: 5, ..with_shards(4) };
    assert_eq!(settle(&mut sharding, &Sizes::default(), SLOTS), usize::from(SLOTS) / 5);
    assert!(sharding.map.slot_counts().values().all(|count| count.abs_diff(SLOTS / 5) <= 1));
}

#[test]
fn groups_go_near_their_clients_but_do_not_pile_up() {
    let mut sharding = with_shards(4);
    for (pin, shard) in [("a", 3), ("b", 1)] {
        sharding.apply(&Edit::Add(group(&[pin], &[], GroupReason::UsedTogether))).expect("allowed");
        sharding.review_groups(&Sizes::default(), &[ShardId(3)], 0);
        assert_eq!(sharding.groups.last().and_then(|it| it.shard), Some(ShardId(shard)));
    }
}

#[test]
fn a_pin_goes_by_the_hashed_part() {
    let mut sharding = with_shards(16);
    sharding.apply(&Edit::Add(group(&["lock"], &[], GroupReason::Operator))).expect("allowed");
    settle(&mut sharding, &Sizes::default(), SLOTS);
    assert_eq!(sharding.map.owner_of(b"queue:{lock7}"), sharding.groups[0].shard);
    assert_eq!(sharding.map.owner_of(b"lock_queue:{name}"), sharding.map.owner_of(b"name"));
}

#[test]
fn a_growing_pin_displaces_slots_and_is_dropped_at_last() {
    let mut sharding = with_shards(4);
    let found = Edit::Add(group(&["a"], &[], GroupReason::UsedTogether));
    sharding.apply(&found).expect("allowed");
    let mut grow_to = |gib: u64| {
        let sizes = Sizes {
            shards: [(ShardId(1), 12 << 30), (ShardId(3), gib << 30)].into(),
            members: [(b"a".to_vec(), [(ShardId(3), gib << 30)].into())].into(),
            memory_bytes: 9 << 30,
            ..Sizes::default()
        };
        settle(&mut sharding, &sizes, SLOTS);
        let slots = sharding.map.slot_counts()[&ShardId(3)];
        (sharding.map.has_pins(), slots < 2_500, sharding.clone().apply(&found).is_ok())
    };
    assert_eq!(grow_to(2), (true, true, true));
    assert_eq!(grow_to(7), (false, false, false));
    assert_eq!(grow_to(4), (false, false, false));
    assert_eq!(grow_to(2), (false, false, true));
}

/// Pins in shard 1 with their MiB and calls, beside other MiB.
fn measured(pins: &[(String, u64, u64)], others: u64) -> Sizes {
    let all = pins.iter().map(|it| it.1).sum::<u64>() + others;
    let bytes =
        |(pin, mib, _): &(String, u64, u64)| (pin.clone().into(), [(ShardId(1), mib << 20)].into());
    let calls = |(pin, _, calls): &(String, u64, u64)| {
        (pin.clone().into(), Use { calls: *calls, peak: *calls, seconds: 99, idle_seconds: 0 })
    };
    Sizes {
        shards: [(ShardId(1), all << 20)].into(),
        members: pins.iter().map(bytes).collect(),
        uses: pins.iter().map(calls).collect(),
        memory_bytes: 1 << 30,
    }
}

#[test]
fn groups_spread_by_bytes_and_calls_and_come_to_rest() {
    for (count, others) in [(10, 0), (50, 0), (50, 200), (7, 100)] {
        let pins: Vec<_> = (0..count)
            .map(|n| {
                (
                    format!("q{n}:"),
                    if count == 10 { 3 } else { 1 + id(n) % 9 },
                    if n < 5 { 5_000 } else { 1 },
                )
            })
            .collect();
        let (mut sharding, sizes) = (with_shards(1), measured(&pins, others));
        for (pin, ..) in &pins {
            sharding
                .apply(&Edit::Add(group(&[pin], &[], GroupReason::UndeclaredKeys)))
                .expect("allowed");
        }
        settle(&mut sharding, &sizes, SLOTS);
        sharding.shards = 5;
        let moved: Vec<usize> = (0..5).map(|_| settle(&mut sharding, &sizes, SLOTS)).collect();
        assert_eq!(moved[3..], [0, 0], "{count} groups");
        for (shard, slots) in sharding.map.slot_counts() {
            let here = sharding.groups.iter().filter(|it| it.shard == Some(shard));
            let bytes = here.clone().map(|it| sizes.of(it)).sum::<u64>()
                + (others << 20) * u64::from(slots) / u64::from(SLOTS);
            assert!(bytes.abs_diff(sizes.share(5)) <= sizes.share(25), "{count} groups: {bytes}");
            assert!(here.map(|it| sizes.calls_of(it)).sum::<u64>() < 11_000, "{count} groups");
        }
    }
}

#[test]
fn small_groups_beside_a_giant_rest_although_their_calls_vary() {
    let mut sharding = with_shards(2);
    for round in 0..20 {
        let pins: Vec<_> = (0..40)
            .map(|n| (format!("q{n}:"), if n == 0 { 300 } else { 2 }, 8 + id(n + 40 * round) % 5))
            .collect();
        for (pin, ..) in &pins {
            sharding
                .apply(&Edit::Add(group(&[pin], &[], GroupReason::UndeclaredKeys)))
                .expect("allowed");
        }
        assert!(settle(&mut sharding, &measured(&pins, 0), SLOTS) == 0 || round < 2, "{round}");
    }
}

#[test]
fn pin_must_pay_for_what_it_drags_along() {
    use GroupReason::{UndeclaredKeys, UsedTogether};
    for (mib, others, calls, reason, is_worth) in [
        (3, 0, 20, UsedTogether, false),
        (3, 90, 20, UsedTogether, true),
        (3, 0, 500, UsedTogether, true),
        (30, 0, 20, UndeclaredKeys, true),
        (800, 0, 9_000, UndeclaredKeys, false),
    ] {
        let sizes = measured(&[("a".into(), mib, calls)], others);
        assert_eq!(
            with_shards(3).is_worth(&group(&["a"], &[], reason), &sizes),
            is_worth,
            "{mib} {calls}"
        );
    }
}

#[test]
fn found_members_end_with_their_keys_or_by_forbid() {
    let (mut sharding, mut sizes) =
        (with_shards(3), measured(&[("a".into(), 0, 0), ("c".into(), 60, 0)], 0));
    for (pins, keys, reason) in [
        (&["a"][..], &[][..], GroupReason::UndeclaredKeys),
        (&["c"], &[], GroupReason::UndeclaredKeys),
        (&[], &["own"], GroupReason::Operator),
        (&["b:"], &["own"], GroupReason::UndeclaredKeys),
    ] {
        sharding.apply(&Edit::Add(group(pins, keys, reason))).expect("allowed");
    }
    let names = |it: &Sharding| it.measured().names().cloned().collect::<Vec<_>>().join(&b' ');
    sizes.uses.values_mut().for_each(|it| it.idle_seconds = 200);
    sharding.review_groups(&sizes, &[], 0);
    assert_eq!(names(&sharding), b"b: c own");
    assert!(sharding.heavy_shard(&sizes).is_some_and(|(_, why)| why.contains("above all 'c'")));
    sharding.apply(&Edit::Forbid(Vec::new())).expect("allowed");
    assert_eq!(names(&sharding), b"own");
}

#[test]
fn groups_of_deleted_keys_make_room_for_a_new_one() {
    let mut sharding = with_shards(1);
    let queue = |number: usize| group(&[&format!("q{number}:")], &[], GroupReason::UndeclaredKeys);
    let full =
        (0..usize::MAX).take_while(|it| sharding.apply(&Edit::Add(queue(*it))).is_ok()).count();
    // The first queue has keys, and the second one has calls.
    let pins: Vec<_> = (0..full).map(|it| (format!("q{it}:"), u64::from(it == 0), 0)).collect();
    let mut sizes = measured(&pins, 0);
    for (pin, it) in &mut sizes.uses {
        it.idle_seconds = if pin == b"q1:" { 0 } else { 6 };
    }
    sharding.review_groups(&sizes, &[], 0);
    assert_eq!(sharding.groups.len(), 2);
    sharding.apply(&Edit::Add(queue(full))).expect("there is room again");
}

#[test]
fn members_of_the_operator_outlast_a_found_pin_that_covers_them() {
    let own = group(&["c1:"], &["c2"], GroupReason::Operator);
    let oversized = Sizes { memory_bytes: 1 << 20, ..measured(&[("c".into(), 60, 0)], 0) };
    for (is_found_first, is_forbidden) in [(false, false), (false, true), (true, true)] {
        let mut sharding = with_shards(3);
        let mut groups = [own.clone(), group(&["c"], &[], GroupReason::UndeclaredKeys)];
        groups.rotate_left(is_found_first.into());
        for group in groups {
            sharding.apply(&Edit::Add(group)).expect("allowed");
        }
        assert_eq!(sharding.measured(), group(&["c"], &[], GroupReason::Operator).members);
        if is_forbidden {
            sharding.apply(&Edit::Forbid(b"c".into())).expect("allowed");
        } else {
            sharding.review_groups(&oversized, &[], 0);
        }
        let left: Vec<_> = sharding.groups.iter().map(|it| (&it.name, &it.members)).collect();
        assert_eq!(left, [(&own.name, &own.members)]);
    }
}

fn edits() -> impl Strategy<Value = Edit> {
    let prefix = || proptest::sample::select(&PREFIXES[..]);
    prop_oneof![
        (1..5_u32).prop_map(|shards| Edit::Shards(ShardCount::Fixed(shards))),
        prefix().prop_map(|it| Edit::Add(group(&[it], &[], GroupReason::Operator))),
        prefix().prop_map(|it| Edit::Add(group(&[], &[it, "c3"], GroupReason::UsedTogether))),
        (prefix(), 1..5_u32).prop_map(|(it, shard)| Edit::Move(it.into(), ShardId(shard))),
        prefix().prop_map(|it| Edit::Remove(it.into())),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 16, rng_seed: RngSeed::Fixed(1), ..Default::default()
    })]

    #[test]
    fn moves_end_with_every_key_in_its_place(edits in proptest::collection::vec(edits(), 10)) {
        let mut sharding = with_shards(3);
        for edit in edits {
            _ = sharding.apply(&edit);
            settle(&mut sharding, &Sizes::default(), 5_000);
            prop_assert!(sharding.is_settled());
            prop_assert!(sharding.map.shards().into_iter().eq(sharding.wanted_shards()));
            for key in keys() {
                let of_slot = sharding.map.owner(slot_of(&key));
                let wanted = sharding.group_of(&key).map_or(of_slot, |group| group.shard);
                prop_assert_eq!(sharding.map.owner_of(&key), wanted);
            }
        }
    }
}

/// The groups after 20 seconds of calls, each as its pins with a star, and its keys. A call is its
/// declared keys, and behind `|` its other keys.
fn found(call: impl Fn(u64) -> String) -> Vec<String> {
    let (mut finder, mut sharding) = (Finder::default(), with_shards(1));
    for number in 0..2_000 {
        let text = call(number);
        let (declared, used) = text.split_once('|').unwrap_or((&text, ""));
        let [declared, used] =
            [declared, used].map(|it| it.split(' ').map(str::as_bytes).collect());
        for group in finder.sample(&Call { declared, used }, 1 + number / 100) {
            _ = sharding.apply(&Edit::Add(group));
        }
    }
    let text = |Group { members, .. }: &Group| {
        let pins = members.pins.iter().map(|pin| format!("{}*", pin.escape_ascii()));
        pins.chain(members.keys.iter().map(|key| key.escape_ascii().to_string()))
            .collect::<Vec<_>>()
            .join(" ")
    };
    sharding.groups.iter().map(text).collect()
}

fn id(number: u64) -> u64 {
    (number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 8
}

#[test]
fn each_queue_gets_a_pin_of_its_own() {
    let groups =
        found(|n| format!("bull:q{0}:wait bull:q{0}:id|bull:q{0}:{n} bull:q{0}:{n}:lock", n % 20));
    assert_eq!(groups.len(), 20);
    assert!((0..20).all(|queue| groups.contains(&format!("bull:q{queue}:*"))), "{groups:?}");
    let flows = found(|n| format!("bull:a:wait bull:b:wait|bull:a:{n} bull:b:{n}"));
    assert_eq!(flows, ["bull:a:* bull:b:*"]);
}

#[test]
fn pins_are_narrow_and_end_with_any_separator() {
    assert_eq!(
        found(|n| format!("rq:queue:default rq:job:{:x}", id(n))),
        ["rq:job:* rq:queue:default"]
    );
    assert_eq!(found(|n| format!("mail/todo mail/task.{n}")), ["mail/task.* mail/todo"]);
    assert_eq!(found(|n| format!("todo|job{n}")), ["job* todo"]);
    assert_eq!(found(|_| "d|d:acks.0a1b2c3d-77.x d:default".into()), ["d:acks.* d d:default"]);
    assert_eq!(found(|_| "shop:stock|shop:orders".into()), ["shop:orders shop:stock"]);
}

#[test]
fn accounts_and_users_stay_spread() {
    let hot = |n| if n % 3 == 0 { 1 } else { id(n) % 1_000_000 };
    assert_eq!(found(|n| format!("bank:{} bank:{}", hot(n), id(n + 9_999) % 1_000_000)), [""; 0]);
    assert_eq!(found(|n| format!("bank:total bank:{} bank:{}", id(n), id(n + 9_999))), [""; 0]);
    assert_eq!(found(|n| format!("board user:{}", id(n))), [""; 0]);
    assert_eq!(found(|n| format!("{{q}}:wait|{{q}}:{n}")), [""; 0]);
}
