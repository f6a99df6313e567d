//! Tests of `clients::redis_replicas::copy_filter` in a whole node.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_kv::feed::{Cursor, FeedRequests, Page, take_item};
use flotilla_kv::{Machine, Server, SlotSet, WHOLE_SHARD};
use flotilla_node_clients::redis_replicas::copy_filter::CopyFilter;
use flotilla_node_clients::redis_replicas::slots::ReplicaSlots;
use flotilla_node_requests::shard_reply::bulk_in;
use flotilla_rdb::{Reader, Record, Writer};
use flotilla_shard::{ShardId, Slot, slot_of};

use crate::testing::Host;

/// The keys in the filtered copy of a shard.
fn copied(table: &Machine, slots: SlotSet, page_bytes: u64) -> Vec<Vec<u8>> {
    let feed =
        FeedRequests { id: "id".to_owned(), bytes_max: 0, page_bytes, server: Server::Redis8 };
    let mut cursor = Cursor::default().next_in(&slots);
    let mut filter = CopyFilter::new(ReplicaSlots(Arc::new(slots)), &feed);
    let mut items = Vec::new();
    while cursor != Cursor::END {
        let mut reply = Vec::new();
        table.read(feed.copy(cursor).as_args(), WHOLE_SHARD, 0, 0, &mut reply);
        let page = bulk_in(&reply).and_then(Page::parse).expect("a page");
        cursor = filter.pass(page, &mut items).expect("the shard writes valid keys");
    }
    let mut file = Writer::new(Vec::new(), feed.server.version());
    let mut rest = &items[..];
    while let Some((_, words)) = take_item(&mut rest) {
        file.encoded(words.name().expect("a word")).expect("there is memory");
    }
    let file = file.finish().expect("there is memory");
    let mut reader = Reader::open(Box::new(&file[..])).expect("the file has a header");
    let mut keys = Vec::new();
    while let Some(Record::Key(key)) = reader.next_record().expect("the file is valid") {
        keys.push(key.name);
    }
    keys
}

#[test]
fn a_filtered_copy_has_each_key_of_its_slots_once_at_any_size_of_pages() {
    let mut host = Host::with_shards(1, None, BTreeMap::new());
    host.may_warn = true;
    let mut keys = Vec::new();
    for number in 0..200 {
        // A long name or value spans items and pages.
        let length = |kind| if number % 40 == kind { 150_000 } else { number };
        let key = format!("{number}{}", "k".repeat(length(0)));
        host.ask_args(&["SET", &key, &"v".repeat(length(1))]);
        keys.push(key.into_bytes());
    }
    keys.sort();
    host.coordinate("FLOTILLA feed_open id 999");
    let table = host.node.table(ShardId(1)).expect("the node has the shard");

    let stripes: Vec<_> = (0..8).map(|at| (Slot(at * 2_000), Slot(at * 2_000 + 999))).collect();
    let stripes = SlotSet::from_ranges(&stripes);
    for slots in [stripes.complement(), stripes, SlotSet::new()] {
        let own = || keys.iter().filter(|key| slots.contains(slot_of(key)));
        for page_bytes in [1 << 10, 70_000, 1 << 20] {
            let mut copied = copied(table, slots.clone(), page_bytes);
            copied.sort();
            assert!(copied.iter().eq(own()), "{} keys at {page_bytes}", copied.len());
        }
    }
}
