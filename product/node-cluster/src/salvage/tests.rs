//! Logs that are written by hand, for three nodes with three data shards.

use flotilla_kv::execute::home_call::HomeCall;
use flotilla_kv::execute::lending::{self, Loan};
use flotilla_kv::{
    Answers, ArgsBuf, ChunkHead, ChunkWriter, EntryWriter, Origin, TABLE_VERSION, TransactionId,
    WHOLE_SHARD, WatchCheck,
};
use flotilla_node_requests::commands::{self, Finish, Hold, Locking, Run};
use flotilla_node_shards::replica::payload_of;
use flotilla_raft::{Entry, EntryKind, Payload, Term};
use flotilla_shard::{Layout, NodeId, StorageId, slot_of};

use super::*;

/// One key for each data shard.
const KEYS: [&str; 3] = ["a", "b", "c"];

/// The logs of all data shards, as their leaders wrote them.
struct Logs {
    record: FoundingRecord,
    entries: BTreeMap<ShardId, Vec<Entry>>,
    tables: BTreeMap<ShardId, Machine>,
    /// The chunks of each shard's snapshot, and its index.
    snapshots: BTreeMap<ShardId, (u64, Vec<Vec<u8>>)>,
    /// The directories whose snapshots can't be read.
    unreadable: Vec<usize>,
    position: u64,
    /// The transaction that the origin has not completed.
    open: Option<u64>,
    clock_ms: u64,
    term: u64,
}

/// The values of [`KEYS`] after a salvage, and its account of itself.
struct Outcome {
    values: [i64; 3],
    salvage: Salvage,
}

impl Logs {
    /// Logs whose first entries set each key to 100.
    fn new() -> Self {
        let addresses = [1, 2, 3].map(|node| format!("127.0.0.1:500{node}"));
        let layout = Layout::local(&addresses, 3, 3).expect("the layout is valid");
        let ids = [1, 2, 3].map(|node| StorageId([node; 16])).to_vec();
        let mut logs = Self {
            record: FoundingRecord::build(layout, ids).at_level(FEATURE_LEVEL),
            entries: BTreeMap::new(),
            tables: BTreeMap::new(),
            snapshots: BTreeMap::new(),
            unreadable: Vec::new(),
            position: 0,
            open: None,
            clock_ms: 1_000,
            term: 1,
        };
        (1..=3).for_each(|shard| logs.write(shard, "SET 100"));
        logs
    }

    fn key(&self, shard: u32) -> String {
        let mut keys = (0..).map(|tag| format!("{}{{{tag}}}", KEYS[shard as usize - 1]));
        let ranges = self.record.map.ranges_of(ShardId(shard));
        let is_owned = |slot| ranges.iter().any(|(first, last)| (*first..=*last).contains(&slot));
        keys.find(|key| is_owned(slot_of(key.as_bytes()))).expect("the shard has slots")
    }

    /// Builds a command such as `INCRBY 5` for the shard's key.
    fn command(&self, shard: u32, line: &str) -> ArgsBuf {
        let key = self.key(shard);
        let mut words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        words.insert(1, key.as_bytes());
        ArgsBuf::from_slices(&words)
    }

    /// Appends an entry with joined commands, and returns the last reply.
    fn append(&mut self, shard: u32, group: &[ArgsBuf]) -> Vec<u8> {
        let origin = Origin { node: 1, incarnation: 1, nonce: 1, lane: 0 };
        let (acked, floor) = (self.position, self.open.unwrap_or(self.position + 1));
        let is_first = !self.entries.contains_key(&ShardId(shard));
        let head = ChunkHead { origin, epoch: 1, acked, floor, unsettled: is_first.then(Vec::new) };
        let mut batch = ChunkWriter::begin(&head);
        for (number, args) in (1..).zip(group) {
            self.position += 1;
            let has_key = args.as_args().iter().any(|word| word == self.key(shard).as_bytes());
            let slot = if has_key { slot_of(self.key(shard).as_bytes()).0 } else { WHOLE_SHARD };
            batch.push(self.position, slot, 0, number < group.len(), args.as_args());
        }
        let mut payload = EntryWriter::new(TABLE_VERSION, self.clock_ms, None);
        payload.push_chunk(&batch.finish());
        let (shard, payload) = (ShardId(shard), payload.finish());
        let empty = || Machine::new(self.record.hash_seed, &self.record.map.ranges_of(shard));
        let table = self.tables.entry(shard).or_insert_with(empty);
        let (index, mut answers) = (Index(table.applied_index() + 1), Answers::default());
        table.apply(index.0, &payload, &mut answers).expect("no checkpoint is named");
        let (term, kind, payload) = (Term(self.term), EntryKind::Normal, Payload::new(payload));
        self.entries.entry(shard).or_default().push(Entry { index, term, kind, payload });
        answers.iter().last().map_or_default(|answer| answers.reply(answer).to_vec())
    }

    fn write(&mut self, shard: u32, line: &str) {
        self.append(shard, &[self.command(shard, line)]);
    }

    fn begin(&mut self) -> TransactionId {
        self.position += 1;
        self.open = Some(self.position);
        TransactionId { node: 1, incarnation: 1, number: self.position }
    }

    fn prepare(&mut self, id: TransactionId, shard: u32, primary: u32, args: ArgsBuf) -> Vec<u8> {
        self.append(
            shard,
            &[
                Hold {
                    id,
                    primary: ShardId(primary),
                    locking: Locking::Wait,
                    watch: WatchCheck::default(),
                }
                .encode(),
                args,
            ],
        )
    }

    /// Moves 10 from each secondary to the primary: two entries in each shard.
    fn transfer(&mut self, secondaries: &[u32], primary: u32) {
        let id = self.begin();
        for shard in secondaries {
            self.prepare(id, *shard, primary, self.command(*shard, "DECRBY 10"));
        }
        let gain = self.command(primary, &format!("INCRBY {}", 10 * secondaries.len()));
        self.commit(id, secondaries, primary, gain);
    }

    fn commit(&mut self, id: TransactionId, secondaries: &[u32], primary: u32, args: ArgsBuf) {
        let shards: Vec<_> = secondaries.iter().copied().map(ShardId).collect();
        self.append(
            primary,
            &[Run { id, watch: WatchCheck::default(), secondaries: &shards }.encode(), args],
        );
        for shard in secondaries {
            self.append(*shard, &[Finish { id, is_committed: true, results: None }.encode()]);
        }
        self.append(primary, &[commands::close(id)]);
        self.open = None;
    }

    fn snapshot(&mut self, shard: u32) {
        let table = self.tables.get_mut(&ShardId(shard)).expect("the shard has entries");
        self.snapshots.insert(ShardId(shard), snapshot_of(table));
    }

    /// Takes the snapshot that the shard would have had after this entry.
    fn snapshot_at(&mut self, shard: u32, index: u64) {
        let shard = ShardId(shard);
        let mut table = Machine::new(self.record.hash_seed, &self.record.map.ranges_of(shard));
        for entry in &self.entries[&shard][..index as usize] {
            table
                .apply(entry.index.0, payload_of(entry), &mut Answers::default())
                .expect("no checkpoint is named");
        }
        self.snapshots.insert(shard, snapshot_of(&mut table));
    }

    /// The directory of a node whose logs end at these indexes. A log begins at its snapshot.
    fn directory(&self, node: u8, ends: [u64; 3]) -> DataDirectory {
        let address = format!("127.0.0.1:500{node}");
        let mut state = NodeState::new(StorageId([node; 16]), NodeId(node.into()), address);
        state.agree_to(self.record.clone());
        state.founded = true;
        let log = |((shard, entries), end): ((&ShardId, &Vec<Entry>), u64)| {
            let start = self.snapshots.get(shard).map(|it| it.0).filter(|it| *it <= end);
            let (before, entries) = entries[..end as usize].split_at(start.unwrap_or(0) as usize);
            let configuration = Route::default().configuration(&founders(&self.record, *shard));
            let of =
                |last: &Entry| SnapshotMeta { index: last.index, term: last.term, configuration };
            let snapshot = before.last().map_or_default(of);
            (*shard, Recovered { snapshot, entries: entries.to_vec(), ..Recovered::default() })
        };
        DataDirectory {
            name: format!("n{node}"),
            node_state: Some(state.encode()),
            shards: self.entries.iter().zip(ends).map(log).collect(),
            lost: BTreeMap::new(),
        }
    }

    fn salvage_with(&mut self, directories: &[DataDirectory], may_cut_back: bool) -> Outcome {
        let mut salvage = Salvage::new(directories, self, may_cut_back, &[], Arc::default())
            .expect("one cluster");
        let mut values = [3, 2, 1].map(|shard| {
            let (_, table) = salvage.table(ShardId(shard), self).expect("it was replayed before");
            assert!(!table.has_open_transactions());
            let (get, mut reply) = (self.command(shard, "GET"), Vec::new());
            table.read(get.as_args(), slot_of(self.key(shard).as_bytes()).0, 0, 0, &mut reply);
            let reply = String::from_utf8(reply).expect("a number or null");
            reply.lines().nth(1).map_or(0, |number| number.parse().expect("a number"))
        });
        values.reverse();
        Outcome { values, salvage }
    }

    /// Salvages one node's logs, which end at these indexes.
    fn salvage(&mut self, ends: [u64; 3]) -> Outcome {
        self.salvage_with(&[self.directory(1, ends)], true)
    }
}

impl SnapshotFiles for Logs {
    fn chunk(&mut self, of: usize, shard: ShardId, number: u32) -> Result<Option<Vec<u8>>, String> {
        if self.unreadable.contains(&of) {
            return Err("a bad sector".to_owned());
        }
        Ok(self.snapshots[&shard].1.get(number as usize).cloned())
    }
}

impl Outcome {
    fn shard(&self, shard: u32) -> &SalvagedShard {
        &self.salvage.shards()[&ShardId(shard)]
    }

    /// The values, if no transaction is reported.
    #[track_caller]
    fn whole(&self) -> [i64; 3] {
        assert_eq!(self.salvage.partial_transactions(), []);
        self.values
    }

    /// The first letters of the reported keys.
    fn named(&self) -> String {
        let keys = self.salvage.partial_transactions().iter().flat_map(|it| &it.keys);
        keys.map(|(_, key)| char::from(key[0])).collect()
    }
}

/// The index and the chunks of a table's snapshot.
fn snapshot_of(table: &mut Machine) -> (u64, Vec<Vec<u8>>) {
    let index = table.start_snapshot();
    let mut chunks = Vec::new();
    while table.is_writing_snapshot() {
        let mut chunk = Vec::new();
        table.walk_snapshot(4_096, &mut chunk);
        chunks.push(chunk);
    }
    (index, chunks)
}

fn log_of(directory: &mut DataDirectory) -> &mut Recovered {
    directory.shards.get_mut(&ShardId(1)).expect("the node has the shard")
}

fn damage(directory: &mut DataDirectory, index: u64) {
    let log = log_of(directory);
    log.damaged.push(Index(index));
    let entry = log.entries.iter_mut().find(|entry| entry.index.0 == index);
    entry.expect("the log has the entry").payload = Payload::new(Vec::new());
}

fn counting_to(last: u64) -> Logs {
    let mut logs = Logs::new();
    (1..last).for_each(|_| logs.write(1, "INCR"));
    logs
}

/// Logs with a transfer from shard 1 to shard 2. Shard 1 prepares in entry 2 and executes in entry
/// 3. Shard 2 commits in entry 2 and forgets the commit in entry 3.
fn one_transfer() -> Logs {
    let mut logs = Logs::new();
    logs.clock_ms += 1;
    logs.transfer(&[1], 2);
    logs
}

#[test]
fn each_shard_comes_from_its_longest_log() {
    let mut logs = counting_to(3);
    logs.write(2, "INCR");
    let both = [logs.directory(1, [3, 1, 0]), logs.directory(2, [2, 2, 0])];
    let outcome = logs.salvage_with(&both, true);
    assert_eq!(outcome.whole(), [102, 101, 0]);
    assert_eq!([1, 2, 3].map(|it| outcome.shard(it).directory), [Some(0), Some(1), None]);
    assert_eq!((outcome.shard(1).voters, outcome.shard(1).is_complete), ((2, 3), true));
    assert_eq!(outcome.shard(1).unconfirmed_entries, 1, "each batch acks the one before");
}

#[test]
fn a_higher_term_beats_a_longer_log() {
    let stale = counting_to(5).directory(1, [5, 1, 1]);
    let mut logs = counting_to(2);
    logs.term = 2;
    logs.write(1, "SET 7");
    assert_eq!(logs.salvage_with(&[stale, logs.directory(2, [3, 1, 1])], true).values[0], 7);
}

#[test]
fn only_distinct_intact_voters_make_a_majority() {
    let mut logs = counting_to(2);
    let (first, mut second) = (logs.directory(1, [1; 3]), logs.directory(2, [2, 1, 1]));
    assert!(!logs.salvage_with(&[first.clone(), first.clone()], true).shard(1).is_complete);
    second.lost = std::mem::take(&mut second.shards);
    let outcome = logs.salvage_with(&[first, second], true);
    assert_eq!((outcome.values[0], outcome.shard(1).is_complete), (101, false));
}

#[test]
fn a_damaged_entry_comes_from_a_matching_log_or_ends_the_replay() {
    let mut logs = counting_to(5);
    let mut damaged = logs.directory(1, [5, 1, 1]);
    damage(&mut damaged, 3);
    let outcome = logs.salvage_with(&[damaged.clone(), logs.directory(2, [3, 1, 1])], true);
    assert_eq!((outcome.values[0], outcome.shard(1).damage.len()), (104, 0));

    let outcome = logs.salvage_with(&[damaged.clone(), logs.directory(2, [2, 1, 1])], true);
    assert_eq!((outcome.values[0], outcome.shard(1).is_complete), (101, false));
    assert!(outcome.shard(1).damage[0].contains("entry 5, but damage makes the entries after 2"));

    log_of(&mut damaged).entries[2..].iter_mut().for_each(|entry| entry.term = Term(2));
    let outcome = logs.salvage_with(&[damaged, logs.directory(2, [3, 1, 1])], true);
    assert_eq!(outcome.values[0], 102, "an entry of another term fills no hole");
}

#[test]
fn a_damaged_snapshot_is_replaced_by_an_older_log() {
    let mut logs = counting_to(3);
    let without_snapshot = logs.directory(2, [3, 1, 1]);
    logs.snapshot(1);
    logs.write(1, "INCR");
    logs.unreadable.push(0);
    let outcome = logs.salvage([4, 1, 1]);
    assert!(outcome.shard(1).directory.is_none() && outcome.shard(1).damage[0].contains("sector"));
    let outcome = logs.salvage_with(&[logs.directory(1, [4, 1, 1]), without_snapshot], true);
    assert_eq!(outcome.values[0], 103);
}

#[test]
fn an_entry_that_can_not_be_applied_ends_the_replay() {
    let mut logs = counting_to(4);
    let mut directory = logs.directory(1, [4, 1, 1]);
    log_of(&mut directory).entries[2].payload = Payload::new(b"no entry".to_vec());
    let outcome = logs.salvage_with(&[directory], true);
    assert_eq!(outcome.values[0], 101);
    assert!(outcome.shard(1).damage[0].starts_with("entry 3 can't be applied"));
}

#[test]
fn an_older_log_replaces_a_damaged_snapshot_only_if_it_reaches_the_snapshot() {
    for (older_end, value) in [(2, 101), (3, 104), (4, 104)] {
        let mut logs = counting_to(5);
        let older = logs.directory(2, [older_end, 1, 1]);
        logs.snapshot_at(1, 3);
        logs.unreadable.push(0);
        let outcome = logs.salvage_with(&[logs.directory(1, [5, 1, 1]), older], true);
        assert_eq!(outcome.values[0], value, "the older log ends at {older_end}");
    }
}

#[test]
fn a_snapshot_replaces_a_damaged_entry_only_if_it_includes_the_entry() {
    for (snapshot_index, value) in [(2, 101), (3, 104), (4, 104)] {
        let mut logs = counting_to(5);
        let mut damaged = logs.directory(1, [5, 1, 1]);
        damage(&mut damaged, 3);
        logs.snapshot_at(1, snapshot_index);
        let only_snapshot = logs.directory(2, [snapshot_index, 1, 1]);
        let outcome = logs.salvage_with(&[damaged, only_snapshot], true);
        assert_eq!(outcome.values[0], value, "snapshot at {snapshot_index}");
    }
}

#[test]
fn a_bad_entry_after_a_snapshot_keeps_all_before_it() {
    for (position, value) in [(0, 101), (1, 102)] {
        let mut logs = counting_to(4);
        logs.snapshot_at(1, 2);
        let mut directory = logs.directory(1, [4, 1, 1]);
        log_of(&mut directory).entries[position].payload = Payload::new(b"no entry".to_vec());
        assert_eq!(logs.salvage_with(&[directory], true).values[0], value);
    }
}

#[test]
fn the_voters_of_the_earliest_snapshot_replace_the_founders() {
    let mut logs = Logs::new();
    logs.snapshot(1);
    let mut directory = logs.directory(1, [1; 3]);
    log_of(&mut directory).snapshot.configuration.voters.truncate(1);
    let outcome = logs.salvage_with(&[directory], true);
    assert_eq!([1, 2].map(|it| outcome.shard(it).voters.1), [1, 3]);
}

#[test]
fn directories_of_two_clusters_are_refused() {
    let (mut logs, mut other) = (Logs::new(), Logs::new());
    other.record.hash_seed += 1;
    let both = [logs.directory(1, [1; 3]), other.directory(2, [1; 3])];
    let error = Salvage::new(&both, &mut logs, true, &[], Arc::default())
        .expect_err("they differ")
        .to_string();
    assert!(
        error.starts_with("n1 belongs to cluster ") && error.contains(", but n2 to"),
        "{error}"
    );
}

#[test]
fn a_prepared_part_follows_the_decision_of_any_log() {
    let mut logs = Logs::new();
    logs.transfer(&[1, 2], 3);
    assert_eq!(logs.salvage([2, 2, 1]).whole(), [100; 3], "no decision");
    assert_eq!(logs.salvage([2, 2, 2]).whole(), [90, 90, 120]);
    assert_eq!(logs.salvage([2, 3, 3]).whole(), [90, 90, 120], "the primary has forgotten");
    let kept = logs.salvage_with(&[logs.directory(1, [2, 3, 1])], false);
    assert_eq!((kept.values, kept.named().as_str()), ([90, 90, 100], "ab"));
}

#[test]
fn logs_that_end_anywhere_are_cut_back_to_whole_transactions() {
    let mut logs = Logs::new();
    logs.transfer(&[1], 2);
    logs.transfer(&[2], 3);
    logs.transfer(&[1, 2], 3);
    for ends in (0..5 * 7 * 5).map(|it| [1 + it % 5, 1 + it / 5 % 7, 1 + it / 35]) {
        assert_eq!(logs.salvage(ends).whole().iter().sum::<i64>(), 300, "{ends:?}");
        let kept = logs.salvage_with(&[logs.directory(1, ends)], false);
        assert!(kept.values.iter().sum::<i64>() == 300 || !kept.named().is_empty(), "{ends:?}");
    }
    let outcome = logs.salvage([1, 7, 5]);
    assert_eq!(outcome.values, [100; 3], "each transaction depends on the one before");
    assert_eq!([1, 2, 3].map(|it| outcome.shard(it).cut_entries), [0, 6, 4]);
    assert_eq!(logs.salvage([3, 7, 5]).values, [90, 100, 110]);
}

#[test]
fn keys_are_named_if_a_log_is_too_far_behind() {
    let mut logs = Logs::new();
    logs.transfer(&[1], 2);
    logs.clock_ms += CUT_BACK_MS_MAX + 1;
    logs.write(2, "INCR");
    let outcome = logs.salvage([1, 4, 1]);
    assert_eq!((outcome.values, outcome.named().as_str()), ([100, 111, 100], "b"));
    assert_eq!(outcome.salvage.partial_transactions()[0].lacking, [ShardId(1)]);
}

#[test]
fn a_commit_exactly_at_the_time_limit_is_cut_off() {
    let mut logs = one_transfer();
    logs.clock_ms += CUT_BACK_MS_MAX;
    logs.write(2, "INCR");
    let outcome = logs.salvage([1, 4, 1]);
    assert_eq!(outcome.whole(), [100; 3]);
    assert_eq!(outcome.shard(2).cut_entries, 3);
}

#[test]
fn a_cut_keeps_the_entry_just_before_the_commit() {
    let mut logs = Logs::new();
    logs.transfer(&[2], 3);
    // Shard 2 has executed the first transfer in entry 3, and commits the second in entry 4.
    logs.transfer(&[1], 2);
    for (end, cut_entries) in [(3, 0), (4, 1), (5, 2)] {
        let outcome = logs.salvage([1, end, 3]);
        assert_eq!(outcome.whole(), [100, 90, 110], "the log ends at {end}");
        assert_eq!([1, 2, 3].map(|it| outcome.shard(it).cut_entries), [0, cut_entries, 0]);
    }
}

#[test]
fn a_commit_just_after_a_snapshot_is_cut_off() {
    let mut logs = one_transfer();
    logs.snapshot_at(2, 1);
    let outcome = logs.salvage([1, 3, 1]);
    assert_eq!(outcome.whole(), [100; 3]);
    assert_eq!(outcome.shard(2).cut_entries, 2);
}

#[test]
fn a_commit_at_a_snapshot_stays_and_is_reported_as_partial() {
    let mut logs = one_transfer();
    logs.snapshot_at(2, 2);
    let outcome = logs.salvage([1, 3, 1]);
    assert_eq!(outcome.values, [100, 110, 100]);
    assert_eq!(outcome.shard(2).cut_entries, 0, "no cut can undo the commit");
    let partial = outcome.salvage.partial_transactions();
    assert_eq!(partial.len(), 1);
    assert_eq!(partial[0].lacking, [ShardId(1)]);
}

#[test]
fn a_commit_that_is_forgotten_before_a_snapshot_stays_unchecked() {
    let mut logs = one_transfer();
    logs.snapshot_at(2, 3);
    logs.write(2, "INCR");
    let outcome = logs.salvage([1, 4, 1]);
    assert_eq!(outcome.values, [100, 111, 100]);
    assert_eq!(outcome.shard(2).cut_entries, 0);
    assert_eq!(outcome.shard(1).unchecked_with, [ShardId(2)]);
}

#[test]
fn a_prepare_before_or_after_a_snapshot_follows_the_primary() {
    for snapshot_index in [1, 2] {
        let mut logs = one_transfer();
        logs.snapshot_at(1, snapshot_index);
        assert_eq!(logs.salvage([2, 2, 1]).whole(), [90, 110, 100], "at {snapshot_index}");
        // The primary's log lacks the commit, so shard 1 goes back to its prepare.
        let outcome = logs.salvage([3, 1, 1]);
        assert_eq!(outcome.whole(), [100; 3], "at {snapshot_index}");
        assert_eq!(outcome.shard(1).cut_entries, 1);
    }
}

#[test]
fn a_part_in_a_snapshot_counts_as_executed() {
    for compacted in [1, 2] {
        let mut logs = Logs::new();
        logs.transfer(&[1], 2);
        logs.write(2, "INCRBY 0");
        logs.snapshot(compacted);
        assert_eq!(logs.salvage([3, 4, 1]).whole(), [90, 110, 100]);
    }
}

#[test]
fn a_snapshot_of_the_primary_may_hide_a_commit() {
    let mut logs = Logs::new();
    logs.clock_ms += 1;
    logs.transfer(&[1], 2);
    logs.snapshot(2);
    assert_eq!(logs.salvage([2, 3, 1]).named(), "a");
    assert_eq!(logs.salvage([1, 3, 1]).shard(1).unchecked_with, [ShardId(2)]);
}

#[test]
fn a_commit_that_a_later_leader_has_replaced_is_cut_off() {
    let mut logs = Logs::new();
    let id = logs.begin();
    logs.prepare(id, 1, 2, logs.command(1, "DECRBY 10"));
    logs.append(
        2,
        &[
            Run { id, watch: WatchCheck::default(), secondaries: &[ShardId(1)] }.encode(),
            logs.command(2, "INCRBY 10"),
        ],
    );
    logs.append(1, &[Finish { id, is_committed: false, results: None }.encode()]);
    assert_eq!(logs.salvage([3, 2, 1]).whole(), [100; 3]);
}

#[test]
fn a_lock_on_borrowed_values_is_no_prepared_write() {
    let mut logs = Logs::new();
    let id = logs.begin();
    logs.prepare(id, 1, 2, logs.command(1, "GET"));
    logs.prepare(id, 2, 2, logs.command(2, "GET"));
    logs.prepare(id, 1, 2, logs.command(1, "SET 90"));
    logs.commit(id, &[1], 2, logs.command(2, "SET 110"));
    assert_eq!(logs.salvage([2, 4, 1]).whole(), [100; 3]);
    assert_eq!(logs.salvage([3, 4, 1]).whole(), [90, 110, 100]);
}

#[test]
fn a_lender_gets_the_values_that_its_home_has_kept() {
    for has_snapshot in [false, true] {
        let mut logs = Logs::new();
        let id = logs.begin();
        let lend = lending::request(0, u64::MAX, [logs.key(1).as_bytes()].into_iter());
        let Some(Loan::Dump(dump)) = Loan::read(&logs.prepare(id, 1, 2, lend)) else {
            panic!("the shard lends its value");
        };
        let transfer = [logs.command(1, "DECRBY 10"), logs.command(2, "INCRBY 10")];
        let call = HomeCall {
            id,
            home: 2,
            waits: true,
            watch: WatchCheck::default(),
            is_watched: false,
            is_long: false,
            dumps: vec![(1, &dump)],
            commands: transfer.iter().map(ArgsBuf::as_args).collect(),
        };
        logs.append(2, &[call.to_args()]);
        if has_snapshot {
            logs.snapshot(2);
        } else {
            logs.append(2, &[commands::close(id)]);
            assert_eq!(logs.salvage([1, 3, 1]).whole(), [100; 3]);
        }
        assert_eq!(logs.salvage([2, 3 - u64::from(has_snapshot), 1]).whole(), [90, 110, 100]);
    }
}
