//! Files that real servers have written: whole, cut and damaged. `fuzz` has the same laws.

mod laws;

use flotilla_rdb::aof::manifest;
use flotilla_rdb::write::{self, Type};
use flotilla_rdb::{Omission, Piece, Problem, Reader, TEXT_BYTES_MAX, Writer};
use laws::lines;

const REDIS_5: &[u8] = include_bytes!("../../../checks/fuzz/seeds/rdb_files/redis-5.0");
const REDIS_6: &[u8] = include_bytes!("../../../checks/fuzz/seeds/rdb_files/redis-6.2");
const REDIS_7: &[u8] = include_bytes!("../../../checks/fuzz/seeds/rdb_files/redis-7.0");
const REDIS_8: &[u8] = include_bytes!("../../../checks/fuzz/seeds/rdb_files/redis-8.8");
const VALKEY_9: &[u8] = include_bytes!("../../../checks/fuzz/seeds/rdb_files/valkey-9.1");
const COMMANDS: &[u8] = include_bytes!("../../../checks/fuzz/seeds/aof_files/commands");

/// An unchecked file of Redis 5 with these records.
fn file(records: &[u8]) -> Vec<u8> {
    [b"REDIS0009", records, &[255], &[0; 8]].concat()
}

fn assert_has(bytes: &[u8], pieces: &[Piece<'_>]) {
    let lines = lines(bytes).expect("the file is whole");
    for piece in pieces {
        assert!(lines.contains(&format!("{piece:?}")), "{piece:?} is not in {lines:#?}");
    }
}

#[test]
fn files_of_five_servers_have_the_same_pieces() {
    for bytes in [REDIS_5, REDIS_6, REDIS_7, REDIS_8, VALKEY_9] {
        let texts = [&b"-300"[..], b"300", b"70000", &b"ab".repeat(20)].map(<[u8]>::to_vec);
        assert_has(bytes, &texts.each_ref().map(|text| Piece::Text(text)));
        assert_has(bytes, &[Piece::Scored(b"a", 1.5), Piece::Scored(b"c", f64::INFINITY)]);
        let at_ms = [REDIS_8, VALKEY_9].contains(&bytes).then_some(4_102_444_800_000);
        assert_has(bytes, &[Piece::Field([b"a", b"1"], at_ms), Piece::Field([b"b", b"2"], at_ms)]);
        laws::snapshots(bytes);
    }
    assert_has(REDIS_8, &[Piece::Window { seconds: 100, records: 100 }]);
    let lines = lines(REDIS_8).expect("the file is whole");
    for piece in ["Released", "Record"] {
        assert!(lines.iter().any(|line| line.starts_with(piece)), "{piece}");
    }
    for omission in [Omission::Array, Omission::Module("vectorset".into())] {
        assert!(lines.contains(&format!("{omission:?}")), "{omission:?}");
    }
}

#[test]
fn types_of_newer_servers_are_read_or_skipped() {
    let time = &[0; 8][..];
    let template = b"\xf2\x07\x02\x01a\x01b";
    let packed_hash = b"\x1e\x01h\x0e\x0e\0\0\0\x03\0\x07\x01\x01\x01\x81x\x02\xff";
    let listed_hash = b"\x20\x01i\x07\x01y\x01z";
    let dumped_hash = b"\x1f\x01j\x01\x01\x01c\x01w";
    let of_redis = [
        &b"REDIS0017"[..],
        template,
        packed_hash,
        listed_hash,
        dumped_hash,
        b"\x21\x01b\x09\x03...\x24\x01g\x05\x22\x01s",
        time,
        b"\x03...\x23\x01t",
        time,
        b"\x01\x00\x01m\xf1\x00\x01k\x04last\xff",
        time,
    ];
    let of_redis = of_redis.concat();
    let fields = [[b"a", b"1"], [b"b", b"x"], [b"b", b"z"], [b"c", b"w"]];
    assert_has(&of_redis, &fields.map(|[name, value]| Piece::Field([name, value], None)));
    let path_hash = b"VALKEY081\x17\x01p\x01\x02/a\x01\x01f\x01v\x18\x01s\x01\x01m";
    let of_valkey = [path_hash, time, b"\x00\x01k\x04last\xff", time].concat();
    for (bytes, omission) in
        [(of_redis, Omission::Blessing), (of_valkey, Omission::Type("path hash"))]
    {
        assert_has(&bytes, &[Piece::Text(b"last")]);
        assert!(lines(&bytes).expect("the file is whole").contains(&format!("{omission:?}")));
        laws::snapshots(&bytes);
    }
}

#[test]
fn old_encodings_and_rare_records_are_read() {
    let zipmap = b"\x09\x01h\x09\x01\x01f\x02\x01ab?\xff";
    let quicklist = b"\x0e\x01l\x01\x10\x10\0\0\0\x0d\0\0\0\x02\0\0\x01x\x03\xf6\xff";
    let text_scores = b"\xfd\0\0\0\x70\xf8\x05\xf9\x05\x03\x01z\x02\x01a\x031.5\x01b\xff";
    let skipped =
        b"\xf4\x01\x02\x03\xf7\x01\x02\x02\x03....\x00\xf3\x01....\x05\x01m\x00\x00\x01k\x01v";
    let bytes = file(&[&zipmap[..], quicklist, text_scores, skipped].concat());
    assert_has(&bytes, &[Piece::Field([b"f", b"ab"], None), Piece::Text(b"5"), Piece::Text(b"v")]);
    assert_has(&bytes, &[Piece::Scored(b"a", 1.5), Piece::Scored(b"b", f64::NEG_INFINITY)]);
    laws::snapshots(&bytes);
}

#[test]
fn a_cut_or_flipped_file_is_rejected() {
    for bytes in [REDIS_8, VALKEY_9] {
        for at in 0..bytes.len() {
            let cut = lines(&bytes[..at]).expect_err("the end is missing");
            assert!(matches!(cut.problem, Problem::Cut), "{cut}");
            let mut damaged = bytes.to_vec();
            damaged[at] ^= 1 << (at % 8);
            assert!(lines(&damaged).is_err(), "a flip at {at}");
            // Without a checksum, the damage reaches the laws.
            let end = damaged.len() - 8;
            damaged[end..].fill(0);
            laws::snapshots(&damaged);
        }
    }
}

#[test]
fn an_error_names_offset_and_key_and_trusts_no_length() {
    let huge = b"\x81\x7f\xff\xff\xff\xff\xff\xff\xff";
    for start in [&b"\x00\x01k"[..], b"\x00\x01k\xc3\x01", b"\x02\x01k", b"\x0f\x01k"] {
        let error = lines(&[b"REDIS0009", start, huge].concat()).expect_err("the data is missing");
        let offset = 9 + start.len() + huge.len();
        let expected = format!("at offset {offset}, in the key 'k': the file ends too early");
        assert!(error.to_string().starts_with(&expected), "{error}");
    }
    let error = lines(&file(b"\x16\x01k")).expect_err("only Valkey has type 22").to_string();
    assert!(error.contains("key 'k': the file is damaged (type 22 is unknown)"), "{error}");
}

#[test]
fn a_long_string_is_skipped_and_the_next_key_is_read() {
    let mut writer = Writer::new(Vec::new(), 9);
    for len in [TEXT_BYTES_MAX + 1, 100_000] {
        let mut body = vec![Type::String as u8];
        write::text(&vec![0; len], &mut body);
        writer.key(0, b"k", None, &body).expect("memory");
    }
    let bytes = writer.finish().expect("memory");
    let mut reader = Reader::open(Box::new(&bytes[..])).expect("the file is whole");
    for expected in [(Some(Omission::LongText), 0), (None, 100_000)] {
        let mut len = 0;
        reader.next_record().expect("the file is whole");
        let omission = reader.value(&mut |piece| len += piece.text_bytes()).expect("it is whole");
        assert_eq!((omission, len), expected);
    }
    assert_eq!(reader.next_record().expect("the checksum is right"), None);
}

#[test]
fn commands_may_end_anywhere() {
    let mut before = 0;
    for at in (0..COMMANDS.len()).step_by(3) {
        let count = laws::append_only_files(&COMMANDS[..at]).expect("a torn end is normal");
        assert!(count >= std::mem::replace(&mut before, count));
        let mut damaged = COMMANDS.to_vec();
        damaged[at] ^= 1 << (at % 8);
        laws::append_only_files(&damaged);
    }
    assert!(before > 20);
    assert_eq!(laws::append_only_files(b"SET k v\r\n"), None);
}

#[test]
fn a_manifest_lists_the_base_first() {
    let text = b"# a\nfile i1 seq 1 type i startoffset 0\nfile old seq 1 type h\n\
                 file \"a b\" seq 2 type b\nfile i2 seq 2 type i";
    assert_eq!(manifest(text).expect("it is valid"), ["a b", "i1", "i2"]);
    for wrong in ["file ../x seq 1 type b", "file x", "file x type b\nfile y type b"] {
        assert!(manifest(wrong.as_bytes()).is_err(), "{wrong}");
    }
}
