//! Turns the commands of an append-only file into a snapshot of the keys that they touch.
//!
//! The commands can't go to a cluster: a retry after a node's failure would apply an `INCR` twice,
//! and a key would expire before the later command that extends its life. So this process executes
//! them ([`Replay`]). To bound the memory, it partitions the touched keys and their commands into
//! buckets, and replays one bucket at a time. All keys that depend on another key, as in `RENAME`,
//! share the first bucket.
//!
//! The work takes two passes over the commands:
//!
//! 1. [`Log::survey`] notes which keys are *touched*, that is, named by a command, and which are
//!    *linked* to another key.
//! 2. [`Log::replay`] sorts the snapshot's touched keys, and then the commands, into buckets, and
//!    executes each bucket. All commands on a key reach its bucket in their order.
//!
//! A restore from an archive uses [`Log`] and [`Partition`] too, and `import --follow` uses
//! [`Step`].
//!
//! Both sets are Bloom filters. A false positive is harmless, since all answers stay the same once
//! the first pass has ended: a key and its commands still meet in one bucket. So no command may be
//! noted after a [`Partition`] is made, which its borrow of the [`Log`] ensures.

use anyhow::{Context as _, ensure};
use flotilla_cli::progress::{Progress, mib};
use flotilla_kv::command::{Route, resolve};
use flotilla_kv::keyspace::DATABASES;
use flotilla_kv::{Args, ArgsBuf, Replay};
use flotilla_rdb::aof::Commands;
use flotilla_rdb::{Key, Reader, Record, Writer, shown};
use flotilla_server::wall_ms;

use super::buckets::Buckets;
use super::filter::KeyFilter;
use super::findings::Unsupported;
use super::serialized::Serialized;
use super::skipped::{hides_its_keys, keys_of, reject, swaps_unsupported, uses_unsupported};
use super::source::{Source, SourceFile};
use super::{temporary_file, temporary_trouble};

/// The size of each filter. A false positive only sends a key through a bucket needlessly.
const FILTER_BYTES: usize = 4 << 20;
/// The way around any command that the replay can't execute.
const USE_SNAPSHOT: &str = "use an RDB file, which needs no command replay";

/// The warning for keys that Redis's `BLESS` has marked.
pub(super) const BLESSING_IS_LOST: &str = "keys lose the protection from eviction of BLESS";

/// A summary of a source's commands.
pub(crate) struct Log {
    /// The number of commands in all files. An unfinished transaction does not count.
    pub(super) commands: u64,
    /// The same number for each file.
    counts: Vec<u64>,
    /// The size of all files.
    bytes: u64,
    /// The keys that a command names, in any database. The filter may claim others too.
    pub(crate) touched: KeyFilter,
    /// The keys that depend on another key, and so belong in the first bucket.
    linked: KeyFilter,
    /// Whether a command changes a search index.
    pub(super) changes_indexes: bool,
    /// Whether a command is a `BLESS`.
    pub(super) blesses: bool,
}

/// The commands that change indexes. Redis's module logs the forms with an underscore, and
/// valkey-search in a cluster logs the first one.
const INDEX_CHANGES: [&[u8]; 15] = [
    b"ft.internal_update",
    b"ft.create",
    b"ft._createifnx",
    b"ft.alter",
    b"ft._alterifnx",
    b"ft.aliasadd",
    b"ft._aliasaddifnx",
    b"ft.aliasdel",
    b"ft._aliasdelifx",
    b"ft.aliasupdate",
    b"ft.drop",
    b"ft._dropifx",
    b"ft.dropindex",
    b"ft._dropindexifx",
    b"ft.synupdate",
];

/// The role of a command in a replay.
pub(crate) enum Step<'a> {
    /// `SELECT`; an invalid number becomes `u64::MAX`, a database that no cluster has.
    Select(u64),
    /// `MULTI`.
    Begin,
    /// `EXEC`.
    Commit,
    /// The command changes neither keys nor functions.
    Nothing,
    /// The command changes the function libraries.
    Functions,
    /// The command changes a search index or an alias, and no key.
    Indexes,
    /// The command acts on whole databases, as `FLUSHALL` and `SWAPDB` do.
    AllKeys,
    /// The command treats each key separately, and has this many arguments per key.
    EachKey(usize),
    /// The command has one key, or its keys depend on each other.
    Keys(Vec<&'a [u8]>),
    /// The command finds more keys by patterns, as `SORT … BY` does.
    Patterns,
}

impl<'a> Step<'a> {
    /// Classifies a command, mostly by its row in the command table.
    pub(super) fn of(args: Args<'a>) -> Self {
        let number = || str::from_utf8(args.get(1)?).ok()?.parse().ok();
        match &args.get(0).unwrap_or_default().to_ascii_lowercase()[..] {
            b"select" => return Self::Select(number().unwrap_or(u64::MAX)),
            b"multi" => return Self::Begin,
            b"exec" => return Self::Commit,
            // A cluster has no protection from eviction for single keys; see [`BLESSING_IS_LOST`].
            b"script" | b"ping" | b"publish" | b"spublish" | b"replconf" | b"bless" => {
                return Self::Nothing;
            }
            _ if is_among(args, &INDEX_CHANGES) && !deletes_indexed_keys(args) => {
                return Self::Indexes;
            }
            b"xadd" if is_duplicate_message(args) => return Self::Nothing,
            _ => {}
        }
        let keys = keys_of(args);
        // An unknown command fails in the replay, which then names its keys.
        let Ok(spec) = resolve(args) else { return Self::Keys(keys) };
        match spec.route {
            Route::Meta => Self::Functions,
            Route::EveryShard(_) => Self::AllKeys,
            _ if spec.reads_unnamed_keys(args) => Self::Patterns,
            // A command that a cluster can split by shard, such as `MSET` or `DEL`, links no keys.
            _ if spec.combine.is_some() && keys.len() > 1 => Self::EachKey(spec.key_step as usize),
            _ => Self::Keys(keys),
        }
    }
}

/// Whether a command drops an index with its keys. Only the source knows those keys.
pub(super) fn deletes_indexed_keys(args: Args<'_>) -> bool {
    let has = |option: &[u8]| args.iter().skip(2).any(|word| word.eq_ignore_ascii_case(option));
    if is_among(args, &[b"ft.drop", b"ft._dropifx"]) {
        return !has(b"keepdocs") && !has(b"_forcekeepdocs");
    }
    is_among(args, &[b"ft.dropindex", b"ft._dropindexifx"]) && has(b"dd")
}

/// Whether an `XADD` has added nothing: Redis logs a duplicate of `IDMP` too, but without an id.
fn is_duplicate_message(args: Args<'_>) -> bool {
    let mut words = args.iter().skip(2).peekable();
    let mut is_idempotent = false;
    while let Some(word) = words.next() {
        // The number of words that belong to this option. The first other word is the id.
        let values = match &word.to_ascii_lowercase()[..] {
            b"nomkstream" | b"keepref" | b"delref" | b"acked" => 0,
            b"maxlen" | b"minid" | b"limit" => {
                1 + usize::from(matches!(words.peek().copied(), Some(b"=" | b"~")))
            }
            option @ (b"idmp" | b"idmpauto") => {
                is_idempotent = true;
                1 + usize::from(option == b"idmp")
            }
            id => return is_idempotent && id == b"*",
        };
        words.by_ref().take(values).for_each(drop);
    }
    false
}

/// The database in which to repeat a command: 0 if the selected one does not matter.
pub(super) fn database_of(args: Args<'_>, selected: u64) -> u64 {
    if is_among(args, &[b"flushall", b"swapdb", b"function"]) { 0 } else { selected }
}

/// Whether a command has one of these names, in any case.
pub(crate) fn is_among(args: Args<'_>, names: &[&[u8]]) -> bool {
    names.iter().any(|name| args.get(0).unwrap_or_default().eq_ignore_ascii_case(name))
}

impl Log {
    pub(crate) fn new() -> Self {
        let [touched, linked] = [FILTER_BYTES; 2].map(KeyFilter::new);
        Self {
            commands: 0,
            counts: Vec::new(),
            bytes: 0,
            touched,
            linked,
            changes_indexes: false,
            blesses: false,
        }
    }

    /// Notes the keys of a command, and returns the command's role.
    pub(crate) fn note<'a>(&mut self, args: Args<'a>) -> Step<'a> {
        let step = Step::of(args);
        match &step {
            Step::Begin | Step::Commit | Step::Select(_) | Step::Nothing | Step::Functions => {}
            Step::Indexes => self.changes_indexes = true,
            Step::AllKeys => self.touched.fill(),
            // Any key may be an input, so all keys share the first bucket.
            Step::Patterns => {
                self.touched.fill();
                self.linked.fill();
            }
            Step::EachKey(width) => {
                args.iter().skip(1).step_by(*width).for_each(|key| _ = self.touched.insert(key));
            }
            Step::Keys(keys) => {
                for &key in keys {
                    self.touched.insert(key);
                    if keys.len() > 1 {
                        self.linked.insert(key);
                    }
                }
            }
        }
        step
    }

    /// Counts input, by which the number of partitions is chosen.
    pub(crate) fn add_bytes(&mut self, bytes: u64) {
        self.bytes += bytes;
    }

    /// Whether a command may have named a key.
    pub(crate) fn touches(&self, key: &[u8]) -> bool {
        self.touched.contains(key)
    }

    /// Notes the keys of the next file's commands. Returns whether the file ends within a command
    /// or a transaction; that end is not replayed.
    pub(super) fn survey(
        &mut self,
        commands: &mut Commands<'_>,
        progress: &mut Progress,
    ) -> anyhow::Result<bool> {
        let mut read = 0;
        let mut whole = 0;
        let mut is_in_transaction = false;
        while let Some(command) = commands.next_with(ArgsBuf::from_slices)? {
            progress.show(|| format!("verifying commands: {}", mib(commands.offset())));
            self.blesses |= is_among(command.as_args(), &[b"bless"]);
            match self.note(command.as_args()) {
                Step::Begin => is_in_transaction = true,
                Step::Commit => is_in_transaction = false,
                _ => {}
            }
            read += 1;
            if !is_in_transaction {
                whole = read;
            }
        }
        self.counts.push(whole);
        self.commands += whole;
        self.bytes += commands.offset();
        Ok(is_in_transaction || commands.is_torn())
    }

    /// Executes the commands that `survey` has counted. Returns the resulting snapshot, and the
    /// keys of the first file that it supersedes.
    pub(super) fn replay(
        self,
        source: &Source,
        unsupported: &mut Unsupported,
        progress: &mut Progress,
    ) -> anyhow::Result<(SourceFile, KeyFilter)> {
        let mut sorter = Sorter { partition: Partition::new(&self), unsupported };
        for (file, &count) in source.iter().zip(&self.counts) {
            sorter.add_file(file, count, progress)?;
        }
        let buckets = sorter.partition.buckets;
        let now_ms = wall_ms();
        let mut writer = Writer::new(temporary_file()?, Replay::SERVER.version());
        let count = buckets.count();
        for (number, bucket) in buckets.into_buckets().enumerate() {
            progress.show(|| format!("replaying commands: part {} of {count}", number + 1));
            let mut replay = Replay::new(now_ms);
            bucket.try_read(|args| apply(&mut replay, args, unsupported))?;
            replay.write_to(&mut writer).with_context(temporary_trouble)?;
        }
        let file = writer.finish().with_context(temporary_trouble)?;
        Ok((SourceFile::new("the result of the commands", file), self.touched))
    }
}

/// Executes a command. If the command fails or uses an unsupported key, its keys are unsupported.
fn apply(replay: &mut Replay, args: Args<'_>, unsupported: &mut Unsupported) -> anyhow::Result<()> {
    ensure!(
        !swaps_unsupported(args, unsupported),
        "SWAPDB may move unsupported keys, so they can't be left out; {USE_SNAPSHOT}"
    );
    let database = args.database().into();
    if uses_unsupported(args, unsupported) {
        let reason = "a command uses the key together with an unsupported key";
        reject(args, database, &format!("{reason}; {USE_SNAPSHOT}"), unsupported);
        return Ok(());
    }
    let error = match resolve(args) {
        Ok(spec) => replay.apply(spec, args).map(<[u8]>::to_vec),
        Err(rejected) => Some(rejected.text()),
    };
    if let Some(error) = error {
        let name = shown(args.get(0).unwrap_or_default());
        let error = shown(&error);
        let reason = format!("the command {name} fails with {error}; {USE_SNAPSHOT}");
        reject(args, database, &reason, unsupported);
    }
    Ok(())
}

/// Partitions a source into buckets.
struct Sorter<'a> {
    partition: Partition<'a>,
    unsupported: &'a mut Unsupported,
}

impl Sorter<'_> {
    /// Adds the touched keys of a file's snapshot, and its first `count` commands.
    fn add_file(
        &mut self,
        file: &SourceFile,
        count: u64,
        progress: &mut Progress,
    ) -> anyhow::Result<()> {
        let mut show = |at| progress.show(|| format!("partitioning {}: {}", file.name, mib(at)));
        let mut database = 0;
        let mut commands = file.read(&mut |record, reader| {
            show(reader.offset());
            self.add_record(record, reader)
        })?;
        for _ in 0..count {
            show(commands.offset());
            let command = commands.next_with(ArgsBuf::from_slices)?;
            let command = command.with_context(|| format!("{} has shrunk", file.name))?;
            self.add_command(command, &mut database)?;
        }
        Ok(())
    }

    fn add_record(&mut self, record: Record, reader: &mut Reader<'_>) -> anyhow::Result<()> {
        match record {
            // Commands may change the libraries, so all of them pass through the replay.
            Record::Functions(code) if !self.unsupported.has_library(&code) => {
                let load = ArgsBuf::from_slices(&[b"FUNCTION", b"LOAD", &code]);
                self.partition.add_command(load.as_args())
            }
            Record::Key(key)
                if self.partition.log.touches(&key.name)
                    && !self.unsupported.has_key((key.database, &key.name)) =>
            {
                self.partition.add_key(&key, Serialized::File(reader))
            }
            _ => Ok(()),
        }
    }

    /// Adds a command of a file. `selected` is the file's present database.
    fn add_command(&mut self, mut command: ArgsBuf, selected: &mut u64) -> anyhow::Result<()> {
        let database = database_of(command.as_args(), *selected);
        let exists = database < DATABASES.into();
        command.set_database(if exists { database as u8 } else { 0 });
        let args = command.as_args();
        ensure!(
            !hides_its_keys(args),
            "the command {} can't be replayed, and does not name the keys that it changes; \
             {USE_SNAPSHOT}",
            shown(args.get(0).unwrap_or_default())
        );
        match Step::of(args) {
            Step::Select(number) => *selected = number,
            Step::Begin | Step::Commit | Step::Nothing => {}
            _ if !exists => {
                let reason =
                    format!("a cluster has {DATABASES} databases, and a command uses more");
                reject(args, database, &reason, self.unsupported);
            }
            step => self.partition.add_step(args, step)?,
        }
        Ok(())
    }
}

/// The keys and the commands of a [`Log`], in buckets that can be replayed one by one.
pub(crate) struct Partition<'a> {
    log: &'a Log,
    pub(crate) buckets: Buckets,
}

impl<'a> Partition<'a> {
    pub(crate) fn new(log: &'a Log) -> Self {
        Self { log, buckets: Buckets::for_bytes(log.bytes) }
    }

    /// Adds a key as it is before the commands. All keys must be added before the first command.
    pub(crate) fn add_key(&mut self, key: &Key, value: Serialized<'_, '_>) -> anyhow::Result<()> {
        let bucket = self.bucket_of(&key.name);
        value.commands(key, &mut |words| {
            let mut command = ArgsBuf::from_slices(words);
            command.set_database(key.database as u8);
            self.buckets.push(bucket, command.as_args())
        })
    }

    /// Adds a command whose `Args` carry its database. The log must have noted the command, unless
    /// that is a `FUNCTION`.
    pub(crate) fn add_command(&mut self, args: Args<'_>) -> anyhow::Result<()> {
        self.add_step(args, Step::of(args))
    }

    /// Appends a command to the buckets of its keys.
    fn add_step(&mut self, args: Args<'_>, step: Step<'_>) -> anyhow::Result<()> {
        match step {
            Step::Select(_) | Step::Begin | Step::Commit | Step::Nothing | Step::Indexes => Ok(()),
            Step::Functions | Step::Patterns => self.buckets.push(0, args),
            Step::AllKeys => {
                (0..self.buckets.count()).try_for_each(|at| self.buckets.push(at, args))
            }
            Step::Keys(keys) => {
                // Several keys are linked, so the first one's bucket is that of all.
                self.buckets.push(keys.first().map_or(0, |key| self.bucket_of(key)), args)
            }
            Step::EachKey(width) => {
                let words: Vec<_> = args.iter().collect();
                words[1..].chunks(width).try_for_each(|part| {
                    let one = ArgsBuf::from_slices(&[&words[..1], part].concat());
                    self.buckets.push(self.bucket_of(part[0]), one.with_context_of(args).as_args())
                })
            }
        }
    }

    fn bucket_of(&self, key: &[u8]) -> usize {
        if self.log.linked.contains(key) { 0 } else { self.buckets.of(key) }
    }
}
