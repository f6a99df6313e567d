use std::collections::BTreeMap;

use super::*;
use crate::hashing::hash_words;

struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 += 1;
        hash_words(self.0, 0, 0) % end
    }

    fn pick<T: Copy>(&mut self, items: &[T]) -> Option<T> {
        let at = self.below(items.len().max(1) as u64) as usize;
        items.get(at).copied()
    }
}

type Field = (Vec<u8>, Vec<u8>);

/// A reference model of a stream.
#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    entries: BTreeMap<StreamId, Vec<Field>>,
    groups: BTreeMap<Vec<u8>, GroupModel>,
    /// The entry ids by producer and idempotent id.
    records: BTreeMap<(Vec<u8>, Vec<u8>), StreamId>,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct GroupModel {
    /// When each consumer was seen, and active.
    consumers: BTreeMap<Vec<u8>, (u64, Option<u64>)>,
    /// Consumer, time and count of each pending entry.
    pending: BTreeMap<StreamId, (Vec<u8>, u64, u64)>,
    /// The pending entries without a consumer, in the order of their release.
    released: Vec<StreamId>,
}

fn model_of(stream: &StreamTree) -> Model {
    let groups = || stream.groups().map(|(_, group)| group);
    assert_eq!(stream.progress().pending(), groups().map(Group::pending_len).sum::<usize>());
    assert_eq!(stream.progress().read_by_all(), groups().map(|group| group.last_id).min());
    let entries = stream.entries().from(0).map(|(id, fields)| {
        (id, fields.map(|(name, value)| (name.to_vec(), value.to_vec())).collect())
    });
    let groups = stream.groups().map(|(name, group)| {
        let name_of = |number| group.consumer_at(number).map_or(Vec::new(), |it| it.name.to_vec());
        let consumers = group.consumers().map(|it| {
            let owned: Vec<_> = group.owned(it.number, StreamId::ZERO).collect();
            assert_eq!(owned.len(), group.owned_len(it.number));
            assert!(owned.iter().all(|(_, delivery)| delivery.consumer == it.number));
            (it.name.to_vec(), (it.seen_ms, it.active_ms))
        });
        let pending = group.pending(StreamId::ZERO);
        let at_ms = |it: Delivery| it.delivered_ms().unwrap_or(0);
        let pending = pending.map(|(id, it)| (id, (name_of(it.consumer), at_ms(it), it.count)));
        if let Some(all) = group.by_idleness() {
            let times: Vec<_> = all.map(|(_, it)| at_ms(it)).collect();
            assert!(times.is_sorted() && times.len() == group.pending_len());
        }
        let released = group.released().map(|(id, _)| id).collect();
        let group =
            GroupModel { consumers: consumers.collect(), pending: pending.collect(), released };
        (name.to_vec(), group)
    });
    let records = stream.idempotence().into_iter().flat_map(|it| it.records_from(0));
    let records = records.map(|(it, id)| ((it.producer.to_vec(), it.name.to_vec()), id));
    Model { entries: entries.collect(), groups: groups.collect(), records: records.collect() }
}

/// The stream after a round trip through snapshot rows.
fn loaded(stream: &StreamTree) -> StreamTree {
    let (mut again, len) = (StreamTree::default(), stream.rows_len());
    assert_eq!(again.rows_len(), 0);
    // In parts that begin anywhere.
    while again.rows_len() < len {
        let mut left = 7;
        stream.visit(again.rows_len(), &mut |word, row| {
            let mut first = row.iter().copied();
            assert_eq!(row_width(first.next().expect("a row has elements")), row.len());
            again.push_loaded(word, row).expect("the rows are in order");
            left -= 1;
            left > 0
        });
    }
    again
}

fn change(stream: &mut StreamEdit, model: &mut Model, random: &mut Random, step: u64) {
    let ids: Vec<StreamId> = model.entries.keys().copied().collect();
    let group = random.pick(&[&b"g"[..], b"group of a long name", b"h"]).expect("there are some");
    let consumer = format!("consumer {}", random.below(12)).into_bytes();
    match random.below(14) {
        0..=4 => {
            let id = StreamId { ms: step / 3, seq: step };
            let names = [["a", "b"], ["7", "text"], ["x", "x"]][random.below(3) as usize];
            let len = if random.below(20) == 0 { 500 } else { random.below(9) as usize };
            let odd = format!("{}", random.below(100)).into_bytes();
            let mut fields = names.map(|name| (name.as_bytes().to_vec(), vec![b'v'; len])).to_vec();
            fields.push((if random.below(9) == 0 { odd.clone() } else { b"c".to_vec() }, odd));
            stream.append(id, fields.iter().map(|(name, value)| (&name[..], &value[..])));
            model.entries.insert(id, fields);
        }
        5 => {
            let id = random.pick(&ids).unwrap_or(StreamId::MAX);
            assert_eq!(stream.remove(id), model.entries.remove(&id).is_some());
        }
        6 if step.is_multiple_of(10) => {
            let count = random.below(ids.len() as u64 + 1) as usize;
            stream.remove_front(count);
            ids[..count].iter().for_each(|id| _ = model.entries.remove(id));
        }
        7 => {
            if model.groups.contains_key(group) && step.is_multiple_of(40) {
                assert!(stream.remove_group(group));
                model.groups.remove(group);
            } else if !model.groups.contains_key(group) {
                stream.put_group(group, Group::new(StreamId::ZERO, None));
                model.groups.insert(group.to_vec(), GroupModel::default());
            }
        }
        8 if step.is_multiple_of(10) => {
            stream.remove_consumer(group, &consumer);
            if let Some(group) = model.groups.get_mut(group) {
                group.consumers.remove(&consumer);
                group.pending.retain(|_, (owner, ..)| *owner != consumer);
            }
        }
        9 => {
            let id = random.pick(&ids).unwrap_or(StreamId::MAX);
            let acked = stream.change_group(group, |_, group| group.acknowledge(id));
            let pending = model.groups.get_mut(group).map(|group| group.pending.remove(&id));
            assert_eq!(acked, pending.map(|removed| removed.is_some()));
        }
        12 => {
            let Some(id) = random.pick(&ids) else { return };
            stream.change_group(group, |_, group| {
                group.release(id, step);
                if step.is_multiple_of(5) {
                    group.index_by_time();
                }
            });
            if let Some(group) = model.groups.get_mut(group) {
                group.pending.insert(id, (Vec::new(), 0, step));
                group.released.retain(|it| *it != id);
                group.released.push(id);
            }
        }
        13 => {
            let (name, id) = ([random.below(9) as u8], StreamId { ms: step, seq: 0 });
            let message = Message { producer: &consumer, name: &name };
            stream.change_idempotence(|it| it.record(message, id));
            model.records.insert((consumer, name.to_vec()), id);
        }
        _ => {
            let Some(id) = random.pick(&ids) else { return };
            stream.change_group(group, |_, group| {
                let number =
                    group.note_consumer(&consumer, step, Some(step).filter(|at| at % 2 == 0));
                group.deliver(id, Delivery { consumer: number, at_ms: step, count: step % 5 });
            });
            if let Some(group) = model.groups.get_mut(group) {
                let times = (step, Some(step).filter(|at| at % 2 == 0));
                group.consumers.insert(consumer.clone(), times);
                group.pending.insert(id, (consumer, step, step % 5));
            }
        }
    }
    for GroupModel { pending, released, .. } in model.groups.values_mut() {
        released.retain(|id| pending.get(id).is_some_and(|(owner, ..)| owner.is_empty()));
    }
}

#[test]
fn a_stream_is_as_its_model() {
    let hasher = KeyHasher::new(7);
    for seed in 0..3 {
        let mut random = Random(seed << 32);
        let (mut tree, mut model) = (None, Model::default());
        let (mut kept, mut most) = (Vec::new(), 0);
        for step in 1..6_000 {
            let form = tree.take().map_or(Form::Packed(Vec::new()), Form::Tree);
            let mut stream = StreamEdit::open(&hasher, form);
            change(&mut stream, &mut model, &mut random, step);
            let mut garbage = stream.take_garbage();
            for large in &mut garbage {
                while !large.free_step() {}
            }
            let (Form::Tree(changed), _) = stream.close() else { unreachable!("always a tree") };
            if step % 500 == 0 {
                assert_eq!(model_of(&changed), model);
                let again = loaded(&changed);
                assert_eq!(model_of(&again), model);
                assert_eq!((again.sums(), again.rows_len()), (changed.sums(), changed.rows_len()));
                assert_eq!(again.contents_digest(), changed.contents_digest());
                most = most.max(model.groups.values().map(|group| group.pending.len()).sum());
                kept.push((changed.clone(), model.clone()));
            }
            tree = Some(changed);
        }
        assert!(most > 30, "at most {most} entries were pending");
        for (mut tree, model) in kept {
            assert_eq!(model_of(&tree), model);
            while !tree.free_step() {}
        }
    }
}

/// The totals don't include removed entries, however these were removed.
#[test]
fn sums_are_those_of_what_is_there() {
    let field = [(&b"name"[..], &b"value"[..])];
    let made = |ids: std::ops::Range<u64>| {
        let mut stream = StreamEdit::open(&KeyHasher::new(7), Form::Packed(Vec::new()));
        ids.for_each(|ms| stream.append(StreamId { ms, seq: 0 }, field.into_iter()));
        stream.set_head(Head::default());
        stream
    };
    let few = made(90..100).view().sums();
    for cuts in [vec![90], vec![1; 90], vec![20, 70], vec![2; 45]] {
        let mut stream = made(0..100);
        for count in cuts {
            stream.remove_front(count);
        }
        assert_eq!(stream.view().sums(), few);
    }
    let mut stream = made(0..100);
    (0..90).for_each(|ms| assert!(stream.remove(StreamId { ms, seq: 0 })));
    assert_eq!(stream.view().sums(), few);
}
