//! The filters set the same bytes as RedisBloom 2.8, and read its formats.
//!
//! Each constant is the reply of that module to `DUMP`, without the footer.

use flotilla_filters::{
    BLOOM_TYPE, Batch, Bloom, BloomOptions, CUCKOO_TYPE, Cost, Cuckoo, CuckooOptions, Filter,
    chunk_at, load_chunk,
};
use flotilla_module::{ModuleType, ModuleValue};
use flotilla_rdb::{Payload, Piece, append_footer, write};

static TYPES: &[&ModuleType] = &[&BLOOM_TYPE, &CUCKOO_TYPE];

/// After `BF.RESERVE key 0.3 3` and the items 0 to 11.
const BLOOM: &str = "\
    07813016e5a289bef804020c020302050202020304333333333333c33f020304f039ab1abf960f4002404002\
    00050820a02100100440020203020604333333333333b33f020404b97da066b1901540024040020005081142\
    89001da823870206020c04333333333333a33f0205047a5eeb3f03561b400240800200051001840000120000\
    4a0400408028000100020300";
/// After the items 0 to 29, for a filter with narrow hashes and 2^6 bits.
const OLD_BLOOM: &str = "\
    07813016e5a289bef804021b020202000202020d049a9999999999b93f02040488168ac58c2b134002404002\
    0605085fa8b0521f658ebd020d0228049a9999999999a93f0205044af7d49edef01840024100020805202041\
    72c008820339400000a4129842002688000065220488182c2a8a40949360020e00";
/// After `CF.RESERVE key 4 EXPANSION 2` and the items 0 to 29.
const CUCKOO: &str = "\
    07813016e5a28982140402040202021e020002020214020202020504dde41365020405080a81b2616cd4e3ad\
    02080510211481d7622271002cd66700c600aeb5021005200000000000000000000000000000000000008d00\
    00000000a30033003200040000";
/// The same after the deletion of the items 0 to 19.
const COMPACTED: &str = "\
    07813016e5a28982140402030202020a020102020214020202020504a3008d33020405082c32000062d77104\
    02080510000000000000000000000000000000b500";

fn items(count: usize) -> impl Iterator<Item = Vec<u8>> {
    (0..count).map(|number| number.to_string().into_bytes())
}

fn bytes_of(hex: &str) -> Vec<u8> {
    let hex = hex.replace(' ', "");
    let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).expect("two digits");
    (0..hex.len()).step_by(2).map(byte).collect()
}

fn saved(value: &dyn ModuleValue) -> Vec<u8> {
    let mut body = Vec::new();
    write::module(value, b"key", &mut body);
    body
}

fn loaded(mut body: Vec<u8>) -> Option<Box<dyn ModuleValue>> {
    append_footer(&mut body, 12);
    let mut loaded = None;
    let payload = Payload::open(&body).expect("the checksum is right").with_modules(TYPES);
    let read = payload.value(usize::MAX, &mut |piece| {
        if let Piece::Module(value) = piece {
            loaded = Some(value.duplicate());
        }
    });
    read.ok().and(loaded)
}

#[track_caller]
fn assert_is_stored_as(value: &dyn ModuleValue, hex: &str) {
    assert_eq!(saved(value), bytes_of(hex));
    let loaded = loaded(bytes_of(hex)).expect("the value is valid");
    assert_eq!(loaded.bytes_and_digest(), value.bytes_and_digest());
}

fn filled_bloom(mut filter: Bloom, count: usize) -> Bloom {
    for item in items(count) {
        filter.add(&item).expect("the filter grows");
    }
    filter
}

fn new_bloom(error_rate: f64, capacity: u64) -> Bloom {
    let options = BloomOptions { error_rate, capacity, ..BloomOptions::default() };
    Bloom::plan(options).expect("the filter is small").allocate()
}

fn filled_cuckoo(capacity: u64, count: usize) -> Cuckoo {
    let options = CuckooOptions { expansion: 2, ..CuckooOptions::default() };
    let mut filter = Cuckoo::plan(capacity, options).expect("the filter is small").allocate();
    for item in items(count) {
        assert_eq!(Batch::new(&mut filter).add(&item, &mut |_| Ok::<(), ()>(())), Ok(true));
    }
    filter
}

#[test]
fn grown_bloom_filter_has_the_bytes_of_redis() {
    assert_is_stored_as(&filled_bloom(new_bloom(0.3, 3), 12), BLOOM);
}

#[test]
fn old_bloom_filter_grows_as_in_redis() {
    let header = bytes_of(
        "0000000000000000 01000000 00000000 02000000 0800000000000000 4000000000000000 \
         0000000000000000 9a9999999999b93f 88168ac58c2b1340 04000000 0d00000000000000 06",
    );
    let filter = Bloom::plan_loaded(&header).expect("the header is valid").allocate();
    assert_is_stored_as(&filled_bloom(filter, 30), OLD_BLOOM);
}

#[test]
fn cuckoo_filter_grows_and_compacts_as_in_redis() {
    let mut filter = filled_cuckoo(4, 30);
    assert_is_stored_as(&filter, CUCKOO);
    assert!(items(20).all(|item| filter.delete(&item)));
    assert_is_stored_as(&filter, COMPACTED);
}

#[test]
fn chunks_and_items_copy_filters_of_several_pieces() {
    fn assert_is_copied(filter: &dyn Filter, copy: &mut dyn Filter) {
        let mut cursor = 1;
        while let Some(chunk) = chunk_at(filter, cursor, 5_000) {
            let mut bytes = Vec::new();
            chunk.write_to(&mut bytes);
            cursor = chunk.cursor;
            load_chunk(copy, cursor, &bytes).expect("the chunk fits");
        }
        assert!(filter.pieces().len() > filter.tables().len());
        assert_eq!(copy.contents_digest(), filter.contents_digest());
        let loaded = loaded(saved(filter)).expect("the value is valid");
        assert_eq!(loaded.contents_digest(), filter.contents_digest());
    }
    let bloom = filled_bloom(new_bloom(1e-30, 400), 450);
    let planned = Bloom::plan_loaded(&bloom.header_chunk()).expect("the header is valid");
    assert_is_copied(&bloom, &mut planned.allocate());

    let cuckoo = filled_cuckoo(10_000, 300);
    let header = cuckoo.header_chunk().try_into().expect("the header has its length");
    assert_is_copied(&cuckoo, &mut Cuckoo::plan_loaded(&header).expect("it is valid").allocate());
}

#[test]
fn growth_names_the_stages_that_new_items_add() {
    let filter = new_bloom(1e-9, 3);
    for count in 0..25 {
        let planned: Vec<_> = filter.growth(count as u64).iter().map(|it| it.table).collect();
        assert_eq!(planned, filled_bloom(filter.clone(), count).tables()[1..], "{count}");
    }
}

#[test]
fn batch_that_is_refused_at_any_step_is_undone() {
    let original = filled_cuckoo(8, 7);
    for granted in 0..1_000 {
        let mut filter = original.clone();
        let mut steps = 0..granted;
        let mut reserve = |_: Cost| steps.next().map(drop).ok_or(());
        let mut batch = Batch::new(&mut filter);
        if items(30).all(|item| batch.add(&item, &mut reserve).is_ok()) {
            assert!(batch.filter().table_count() > original.table_count());
            return;
        }
        batch.undo();
        assert_eq!(filter.contents_digest(), original.contents_digest(), "{granted}");
    }
    panic!("the batch never ends");
}

/// A client can send any payload with a right checksum.
#[test]
fn damaged_filter_is_refused_or_usable() {
    for body in [BLOOM, OLD_BLOOM, CUCKOO].map(bytes_of) {
        for at in 0..body.len() {
            assert!(loaded(body[..at].to_vec()).is_none(), "cut at {at}");
            for flipped in [1, 2, 0x3c, 0x80] {
                let mut damaged = body.clone();
                damaged[at] ^= flipped;
                let Some(mut value) = loaded(damaged) else { continue };
                if let Some(bloom) = value.downcast_mut::<Bloom>() {
                    assert!(bloom.add(b"new").is_err() || bloom.contains(b"new"));
                } else if let Some(cuckoo) = value.downcast_mut::<Cuckoo>() {
                    let added = Batch::new(cuckoo).add(b"new", &mut |_| Ok::<(), ()>(()));
                    assert!(added == Ok(false) || cuckoo.delete(b"new"));
                    cuckoo.compact();
                }
            }
        }
    }
}
