//! Strings in pieces: the same replies as flat ones, their feature level, and their costs.

use flotilla_shard::{SLOTS, Slot, slot_of};

use crate::execute::random::Random;
use crate::execute::take_work;
use crate::feed::{Cursor, Page, take_item};
use crate::keyspace::FeedTerms;
use crate::level::Gate;
use crate::limits::{LARGE_VALUE_BYTES_MAX, STRING_BYTES_MAX};
use crate::rare::{Limit, simulate};
use crate::values::encode::STRING_BYTES_PER_COMMAND;
use crate::values::string::{FLAT_BYTES_MAX, piece_bytes};
use crate::values::{StringTree, StringView};
use crate::{ArgsBuf, ItemDigest, Machine, Restorer, Scope, SlotSet};

const LEVEL: u8 = Gate::StringPieces.level();
const MIB: usize = 1 << 20;

/// `@` stands for a key, `%` for a text, `#` for an offset, `~` for an index that may be negative,
/// and `?` for a bit.
const COMMANDS: &str = "SET @ %;SET @ % GET;SET @ % KEEPTTL IFNE %;SET @ 123456789012345678;\
    SET @ % IFDNE 0123456789abcdef;MSET @ % @ %;GETSET @ %;GETDEL @;GETEX @ PX 9#;PERSIST @;DEL @;\
    APPEND @ %;APPEND @ %;APPEND @ ;SETRANGE @ # %;SETRANGE @ # %;SETBIT @ #7 ?;SETBIT @ # ?;\
    BITFIELD @ INCRBY i37 #3 99 SET u9 #1 # GET i64 #5;BITFIELD_RO @ GET u63 #1;GETBIT @ #1;\
    BITCOUNT @;BITCOUNT @ ~ ~;BITCOUNT @ ~1 ~3 BIT;BITPOS @ ?;BITPOS @ ? ~;BITPOS @ ? ~2 ~5 BIT;\
    BITOP NOT @ @;BITOP AND @ @ @ @;BITOP OR @ @ @ {k}none;BITOP XOR @ @ @;BITOP ONE @ @ @ @;\
    BITOP DIFF @ @ @ @;BITOP DIFF1 @ @ @ @;BITOP ANDOR @ @ @ @;BITOP AND @ @ {k}none {k}none @;\
    GETRANGE @ ~ ~;STRLEN @;MGET @ @;LCS @ @;DIGEST @;DELIFEQ @ %;DELEX @ IFEQ %;INCR @;\
    INCRBYFLOAT @ 0.123456789012;INCREX @;PFADD @ % %;PFCOUNT @ @;PFMERGE @ @;RENAME @ @;\
    COPY @ @ REPLACE;TYPE @;OBJECT ENCODING @;FLOTILLA DIGEST @;LPUSH @ x;SORT {k}list GET {k}*";
const KEYS: [&str; 3] = ["{k}0", "{k}1", "{k}2"];

pub(crate) fn machine_at(level: u8) -> Machine {
    let mut machine = Machine::new(1, &[(Slot(0), Slot(SLOTS - 1))]);
    machine.state.set_level(level);
    machine
}

/// The reply to a command on the slot of `k`; `None` at the limit of so many elements.
pub(crate) fn run_within(
    machine: &mut Machine,
    words: &[&[u8]],
    elements: usize,
) -> Option<Vec<u8>> {
    let slot = Some(slot_of(b"k"));
    let scope = Scope { slot, now_ms: 1, ttl_clock_ms: 1, owned: SlotSet::all() };
    let args = ArgsBuf::from_slices(words);
    let mut out = Vec::new();
    machine.state.write_within(&scope, args.as_args(), elements, &mut out).then_some(out)
}

pub(crate) fn words_of(line: &str) -> Vec<&[u8]> {
    line.split(' ').map(str::as_bytes).collect()
}

pub(crate) fn run(machine: &mut Machine, line: &str) -> String {
    let reply = run_within(machine, &words_of(line), usize::MAX).expect("there is no limit");
    reply.trim_ascii_end().escape_ascii().to_string()
}

fn string<'a>(machine: &'a Machine, key: &str) -> Option<StringView<'a>> {
    Some(machine.state.keyspace.get(slot_of(b"k"), key.as_bytes(), 1)?.value)
}

fn is_in_pieces(machine: &Machine, key: &str) -> bool {
    matches!(string(machine, key), Some(StringView::Pieces(_)))
}

/// The values and expiries of [`KEYS`].
fn contents(machine: &mut Machine) -> Vec<String> {
    let lines = KEYS.iter().flat_map(|key| [format!("DUMP {key}"), format!("PEXPIRETIME {key}")]);
    lines.map(|line| run(machine, &line)).collect()
}

pub(crate) fn restored(snapshot: &[u8]) -> Machine {
    let mut restorer = Restorer::new(1);
    restorer.chunk(snapshot).expect("a machine wrote the snapshot");
    let mut restored = restorer.finish().expect("the snapshot has its hash");
    restored.state.set_level(LEVEL);
    restored
}

fn generated_command(random: &mut Random) -> String {
    let templates: Vec<_> = COMMANDS.split(';').collect();
    let template = templates[random.below(templates.len())];
    let fill = |symbol| match symbol {
        '@' => KEYS[random.below(KEYS.len())].to_owned(),
        '%' => (0..random.below(70)).map(|_| ['a', 'b', '\0'][random.below(3)]).collect(),
        '#' => (1 + random.below(150)).to_string(),
        '~' => (random.below(200) as i64 - 100).to_string(),
        '?' => random.below(2).to_string(),
        other => other.to_string(),
    };
    template.chars().map(fill).collect()
}

#[test]
fn writes_equal_those_to_a_vector() {
    let random = &mut Random::new(7);
    let mut string = StringTree::default();
    let mut twin = Vec::new();
    for round in 0..200 {
        // Most writes begin or end near the border of two pieces.
        let mut near_border =
            |pieces| (random.below(pieces) * piece_bytes() + random.below(5)).max(2) - 2;
        let offset = near_border(twin.len() / piece_bytes() + 3);
        let patch = vec![round; near_border(3)];
        let (old, old_twin) = (string.clone(), twin.clone());
        string.write(offset, &patch);
        twin.resize(twin.len().max(offset + patch.len()), 0);
        twin[offset..offset + patch.len()].copy_from_slice(&patch);

        assert!(StringView::Pieces(&string).equals(&twin), "round {round}");
        assert!(StringView::Pieces(&old).equals(&old_twin), "round {round}");
    }
}

#[test]
fn generated_commands_answer_as_on_flat_strings_beside_snapshots_and_rollbacks() {
    let random = &mut Random::new(3);
    let flat = &mut machine_at(LEVEL);
    let pieces = &mut machine_at(LEVEL);
    let mut snapshot = Vec::new();
    let mut at_snapshot = Vec::new();
    let mut rounds_in_pieces = 0;
    for machine in [&mut *flat, &mut *pieces] {
        run(machine, "RPUSH {k}list 0 1 2");
    }
    for round in 0..4_000 {
        let lines = [generated_command(random), generated_command(random)];
        let is_undone = random.below(4) == 0;
        let twins = [(&mut *flat, &[][..]), (&mut *pieces, &[Limit::PieceBytes][..])];
        let [expected, found] = twins.map(|(machine, shrunk)| {
            simulate(None, shrunk);
            let before = machine.state_hash();
            if is_undone {
                machine.state.keyspace.begin_attempt(true);
            }
            let replies = lines.each_ref().map(|line| run(machine, line));
            if is_undone {
                machine.state.keyspace.undo_attempt();
                assert_eq!(machine.state_hash(), before, "{lines:?}");
            }
            (replies, contents(machine))
        });
        assert_eq!(found, expected, "round {round}: {lines:?}");
        rounds_in_pieces += usize::from(is_in_pieces(pieces, KEYS[0]));

        if !pieces.is_writing_snapshot() {
            pieces.start_snapshot();
            at_snapshot = found.1;
        } else if pieces.walk_snapshot(256, &mut snapshot).complete {
            assert_eq!(contents(&mut restored(&snapshot)), at_snapshot, "round {round}");
            snapshot.clear();
        }
    }
    assert!(rounds_in_pieces > 2_000, "{rounds_in_pieces}");
}

#[test]
fn long_string_is_flat_with_its_old_digest_below_level_6_and_until_its_next_write() {
    let machine = &mut machine_at(LEVEL - 1);
    let mut text = vec![b'x'; 2 * FLAT_BYTES_MAX];
    run_within(machine, &[b"SET", b"k", &text], usize::MAX);
    run(machine, "APPEND k y");
    run(machine, "SETRANGE k 0 z");
    run(machine, "PEXPIREAT k 9");
    text.push(b'y');
    text[0] = b'z';
    assert_eq!(machine.state.keyspace.digest(), ItemDigest::new(1).of(b"k", &text, Some(9)));
    let too_long = format!("SETRANGE k {LARGE_VALUE_BYTES_MAX} x");
    assert!(run(machine, &too_long).starts_with("-ERR string exceeds"));

    machine.state.set_level(LEVEL);
    assert!(!is_in_pieces(machine, "k"));
    run(machine, "SETRANGE k 0 z");
    assert!(is_in_pieces(machine, "k") && string(machine, "k").is_some_and(|it| it.equals(&text)));
    assert_eq!(run(machine, "PEXPIRETIME k"), ":9");

    // A prepared transaction may still commit at the earlier level.
    machine.state.set_level(LEVEL - 1);
    assert_eq!(run(machine, "APPEND k y"), format!(":{}", text.len() + 1));
    assert!(is_in_pieces(machine, "k"));
}

#[test]
fn plain_set_stores_pieces_whether_or_not_the_replica_records_it() {
    let set = format!("SET k {}", "x".repeat(FLAT_BYTES_MAX + 1));
    for has_backlog in [false, true] {
        let machine = &mut machine_at(LEVEL);
        if has_backlog {
            machine.state.keyspace.open_backlog(SlotSet::all(), b"mark", 0);
        }
        run(machine, &set);
        assert!(is_in_pieces(machine, "k"), "{has_backlog}");
    }
}

#[test]
#[ignore = "slow"]
fn string_may_have_512_mib() {
    let machine = &mut machine_at(LEVEL);
    let last_bit = STRING_BYTES_MAX * 8 - 1;
    assert_eq!(run(machine, &format!("SETBIT k {last_bit} 1")), ":0");
    assert_eq!(run(machine, "BITPOS k 1 -9"), format!(":{last_bit}"));
    assert!(run(machine, "APPEND k x").starts_with("-ERR string exceeds"));
    assert_eq!(run(machine, "STRLEN k"), format!(":{STRING_BYTES_MAX}"));
    let reply = run_within(machine, &words_of("GETDEL k"), usize::MAX);
    assert!(reply.is_some_and(|reply| reply.len() > STRING_BYTES_MAX));
}

#[test]
fn snapshot_counts_the_replaced_pieces_and_frees_them_as_it_writes() {
    let machine = &mut machine_at(LEVEL);
    let replace_each_piece = |machine: &mut Machine, byte: char| {
        for offset in (0..MIB).step_by(piece_bytes()) {
            run(machine, &format!("SETRANGE k {offset} {byte}"));
        }
    };
    run(machine, &format!("SETRANGE k {} x", MIB - 1));
    let digest = machine.state.keyspace.digest();
    machine.start_snapshot();
    run(machine, "SETBIT k 9 1");
    run(machine, "SETBIT k 10 1");
    assert_eq!(machine.copied_bytes() as usize / piece_bytes(), 1);
    replace_each_piece(machine, 'a');
    assert!(machine.copied_bytes() as usize > MIB);

    let mut snapshot = Vec::new();
    while snapshot.len() < MIB * 3 / 4 {
        machine.walk_snapshot(4_096, &mut snapshot);
    }
    replace_each_piece(machine, 'b');
    assert_eq!(machine.copied_bytes() as usize / (MIB / 4), 1);
    run(machine, "DEL k");
    assert_eq!(machine.copied_bytes() as usize / (MIB / 4), 1);
    while !machine.walk_snapshot(4_096, &mut snapshot).complete {}
    assert_eq!(restored(&snapshot).state.keyspace.digest(), digest);
}

#[test]
fn snapshot_and_copy_count_the_replaced_parts_of_a_collection() {
    const ELEMENTS: usize = 1_200;
    let text = "x".repeat(1_000);
    let cases = [
        ("HSET k # a$", "HSET k # b$", "DEL k"),
        ("RPUSH k $", "LPOP k", "LTRIM k 0 0"),
        ("SADD k #$", "SREM k #$", "SET k short"),
    ];
    for (fill, change, clear) in cases {
        let machine = &mut machine_at(LEVEL);
        let repeat = |machine: &mut Machine, line: &str, count: usize| {
            for number in 0..count {
                run(machine, &line.replace('#', &number.to_string()).replace('$', &text));
            }
            // In thirds of the collection.
            [machine.copied_bytes(), machine.state.keyspace.feed_bytes()]
                .map(|bytes| bytes as usize / (ELEMENTS * text.len() / 3 - text.len()))
        };
        repeat(machine, fill, ELEMENTS);
        machine.start_snapshot();
        let terms = FeedTerms { id: b"a", bytes_max: 1 << 30, now_ms: 1, owned: SlotSet::all() };
        machine.state.keyspace.open_copy(terms, 1);
        machine.state.keyspace.begin_attempt(true);
        repeat(machine, change, 1);
        machine.state.keyspace.undo_attempt();
        assert_eq!(repeat(machine, change, 1), [0, 0], "{change}");
        assert_eq!(repeat(machine, change, ELEMENTS / 3)[0], 1, "{change}");
        let [of_snapshot, of_copy] = repeat(machine, clear, 1);
        assert!(of_snapshot >= 2 && of_copy >= 2, "{clear}: {of_snapshot}, {of_copy}");
    }
}

#[test]
fn snapshot_counts_the_replaced_pieces_of_a_document() {
    let set_all = format!("JSON.SET k $ [{}0]", "1234567,".repeat(MIB / 8));
    for line in [&set_all, "JSON.SET k $ 1", "DEL k"] {
        let machine = &mut machine_at(LEVEL);
        run(machine, &set_all);
        machine.start_snapshot();
        assert_eq!(run(machine, "JSON.SET k $[5] 1"), "+OK");
        assert!((1_000..MIB / 16).contains(&(machine.copied_bytes() as usize)));
        run(machine, line);
        assert_eq!(machine.copied_bytes() as usize / MIB, 1);
    }
}

#[test]
fn snapshot_and_copy_count_a_whole_string_that_is_replaced() {
    for line in ["SET k short", "DEL k", "RENAME k {k}2"] {
        let machine = &mut machine_at(LEVEL);
        run(machine, &format!("SETRANGE k {} x", MIB - 1));
        machine.start_snapshot();
        let terms = FeedTerms { id: b"a", bytes_max: 1 << 30, now_ms: 1, owned: SlotSet::all() };
        machine.state.keyspace.open_copy(terms, 1);
        let counted = |machine: &Machine| {
            [machine.copied_bytes(), machine.state.keyspace.feed_bytes()].map(|it| it as usize)
        };
        run(machine, "SETBIT k 9 1");
        assert_eq!(counted(machine).map(|bytes| bytes / piece_bytes()), [1, 1], "{line}");
        run(machine, line);
        assert_eq!(counted(machine).map(|bytes| bytes / MIB), [1, 1], "{line}");
    }
}

#[test]
fn only_scans_and_long_replies_count_as_work_and_leave_the_event_loop() {
    let machine = &mut machine_at(LEVEL);
    run(machine, &format!("SETRANGE k {} x", MIB - 1));
    let scans = "GET k;GETDEL k;GETRANGE k 9 -9;BITCOUNT k;BITPOS k 1;DIGEST k;FLOTILLA DIGEST k;\
        BITOP NOT k k;DELEX k IFDEQ 0123456789abcdef;DUMP k";
    for line in scans.split(';') {
        assert_eq!(run_within(machine, &words_of(line), 1_000), None, "{line}");
    }
    // A copy reserves the memory of the whole string, which counts against a lowered limit.
    run(machine, "COPY k {k}2");
    let others = "SETBIT k 9 1;APPEND k x;GETRANGE k 9 99;BITCOUNT k 9 99;INCR k;\
        RENAME k {k}3;SET {k}2 x;DEL {k}3";
    for line in others.split(';') {
        take_work();
        assert!(run_within(machine, &words_of(line), 1).is_some(), "{line}");
        assert_eq!(take_work(), 0, "{line}");
    }
}

#[test]
fn removed_string_is_freed_in_steps_and_as_fast_as_others_are_padded() {
    let machine = &mut machine_at(LEVEL);
    let pad = format!("SETRANGE k {MIB} x");
    run(machine, &pad);
    run(machine, "DEL k");
    assert!(!machine.free(MIB / piece_bytes() / 2));
    run(machine, &pad);
    assert!(!machine.has_garbage());
}

#[test]
fn effects_of_a_new_long_string_are_commands_of_bounded_size() {
    let machine = &mut machine_at(LEVEL);
    run(machine, &format!("SETRANGE k {STRING_BYTES_PER_COMMAND} end"));
    let terms = FeedTerms { id: b"a", bytes_max: 1 << 30, now_ms: 1, owned: SlotSet::all() };
    machine.state.keyspace.open_feed(terms, 1);
    run(machine, "BITOP OR {k}2 k");
    machine.state.keyspace.end_entry(1);

    let page = machine.state.keyspace.effects_page(b"a", Cursor::default(), 1 << 30);
    let page = page.expect("the feed is open");
    let mut items = Page::parse(&page).expect("a page has a cursor").bytes;
    let replica = &mut machine_at(LEVEL);
    while let Some((_, args)) = take_item(&mut items).filter(|(tag, _)| !tag.ends_unit()) {
        assert!(args.iter().all(|word| word.len() <= STRING_BYTES_PER_COMMAND));
        run_within(replica, &args.iter().collect::<Vec<_>>(), usize::MAX);
    }
    assert_eq!(run(replica, "DIGEST {k}2"), run(machine, "DIGEST k"));
}
