//! Gives search indexes and their aliases to a cluster, and waits until the indexes are built.
//!
//! Restores and imports call this after the keys, and `import --follow` after each change in its
//! source. The [`Pipe`] may send a command twice, and a whole copy may be repeated, so each step
//! first looks at what the cluster has. An equal index stays, and is not built again. One failure
//! does not stop the other indexes: the [`Outcome`] collects all. No key is ever deleted.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use flotilla_cli::progress::Progress;
use flotilla_kv::index_catalog::{UNKNOWN_ALIAS, UNKNOWN_DROPPED_INDEX, UNKNOWN_INDEX};
use flotilla_resp::Value;
use flotilla_search::{Definition, Synonyms};
use serde::Serialize;

use super::{Indexes, Names, creation, entry, index_name_in, is_within, names_in, synonym_updates};
use crate::restore::{Pipe, key_count};
use crate::selection::Selection;

/// The time between two looks at a build.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// A build that has not advanced for this long may lack memory.
const STALL_MAX: Duration = Duration::from_secs(5);

/// The way in which indexes are copied.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Copier {
    /// Whether a different index or alias of the same name gives way.
    pub(crate) replaces: bool,
    /// Whether the cluster stays as it is.
    pub(crate) is_dry_run: bool,
}

/// The indexes and aliases that a cluster did not have already.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Outcome {
    pub(crate) created: Vec<Item>,
    /// The cluster has different ones of these names.
    pub(crate) kept: Vec<Item>,
    /// A sentence on each one that the cluster has refused.
    pub(crate) failed: Vec<String>,
}

/// An index or an alias.
#[derive(Debug, Serialize)]
pub(crate) struct Item {
    /// `index` or `alias`.
    kind: &'static str,
    /// The name, with escapes for the bytes that are not printable ASCII.
    name: String,
}

/// The result for one index or alias.
enum Verdict {
    /// The cluster has the same already.
    Equal,
    /// The cluster has got it, or would in a dry run.
    Created,
    /// The cluster has a different one, which stays.
    Kept,
}

impl Copier {
    /// Gives a cluster the source's indexes and aliases in place of its own of those names.
    pub(crate) const REPLACING: Self = Self { replaces: true, is_dry_run: false };

    /// Copies as much as the cluster takes.
    pub(crate) fn copy(self, indexes: &Indexes, pipe: &mut Pipe) -> Outcome {
        let mut outcome = Outcome::default();
        for (name, definition) in &indexes.definitions {
            outcome.add(Item::new("index", name), self.copy_index(name, definition, pipe));
        }
        // An alias needs its index, so the aliases come last.
        for (alias, name) in &indexes.aliases {
            outcome.add(Item::new("alias", alias), self.copy_alias(alias, name, pipe));
        }
        outcome
    }

    /// Copies, and waits for the builds: until then, `FT.INFO` counts too few documents.
    pub(crate) fn copy_and_build(
        self,
        indexes: &Indexes,
        pipe: &mut Pipe,
        progress: &mut Progress,
    ) -> Outcome {
        let mut outcome = self.copy(indexes, pipe);
        if self.is_dry_run {
            return outcome;
        }
        for name in indexes.definitions.keys() {
            if let Err(error) = await_build(name, pipe, progress) {
                outcome.failed.push(format!("{error:#}"));
            }
        }
        outcome
    }

    /// Creates one index with its synonyms. A different one of that name is dropped first, if this
    /// copier replaces.
    fn copy_index(
        self,
        name: &[u8],
        definition: &Definition,
        pipe: &mut Pipe,
    ) -> anyhow::Result<Verdict> {
        let present = info_of(name, pipe)?;
        if present.as_ref().is_some_and(|info| index_name_in(info) != Some(name)) {
            bail!("an alias has this name");
        }
        let own = match present.as_ref().map(Definition::from_info) {
            Some(Ok(own)) => Some(own.with_synonyms(synonyms_of(name, pipe)?)),
            _ => None,
        };
        if own.as_ref() == Some(definition) {
            return Ok(Verdict::Equal);
        }
        if present.is_some() && !self.replaces {
            return Ok(Verdict::Kept);
        }
        if self.is_dry_run {
            return Ok(Verdict::Created);
        }
        // Synonyms can be added without a new build, but not removed.
        if own.is_some_and(|own| lacks_only_synonyms(own, definition)) {
            add_synonyms(name, definition, pipe)?;
            return Ok(Verdict::Created);
        }
        // A drop removes the index's aliases too, so they are noted and set again.
        let mut aliases = Names::new();
        if present.is_some() {
            aliases = aliases_of(name, pipe)?;
            drop_index(name, pipe)?;
        }
        let words = creation(name, definition);
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        order(&words, Some("Index already exists"), pipe)?;
        for alias in &aliases {
            order(&[b"FT.ALIASUPDATE", alias, name], None, pipe)?;
        }
        add_synonyms(name, definition, pipe)?;
        Ok(Verdict::Created)
    }

    /// Lets `alias` name the index `name`.
    fn copy_alias(self, alias: &[u8], name: &[u8], pipe: &mut Pipe) -> anyhow::Result<Verdict> {
        match info_of(alias, pipe)?.as_ref().and_then(index_name_in) {
            Some(present) if present == alias => bail!("an index has this name"),
            Some(present) if present == name => return Ok(Verdict::Equal),
            Some(_) if !self.replaces => return Ok(Verdict::Kept),
            _ if self.is_dry_run => {}
            _ => order(&[b"FT.ALIASUPDATE", alias, name], None, pipe)?,
        }
        Ok(Verdict::Created)
    }
}

impl Outcome {
    fn add(&mut self, item: Item, verdict: anyhow::Result<Verdict>) {
        match verdict {
            Ok(Verdict::Equal) => {}
            Ok(Verdict::Created) => self.created.push(item),
            Ok(Verdict::Kept) => self.kept.push(item),
            Err(error) => self.failed.push(format!("{item} can't be created: {error:#}")),
        }
    }

    /// Prints the indexes and aliases that were created.
    pub(crate) fn say_created(&self, progress: &mut Progress) {
        for item in &self.created {
            progress.say(&format!("created {item}"));
        }
    }

    /// Fails unless the cluster has taken all.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        if self.failed.is_empty() { Ok(()) } else { bail!("{}", self.failed.join("; ")) }
    }
}

impl Item {
    fn new(kind: &'static str, name: &[u8]) -> Self {
        Self { kind, name: name.escape_ascii().to_string() }
    }
}

impl fmt::Display for Item {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the {} '{}'", self.kind, self.name)
    }
}

/// The aliases of all indexes of a cluster.
pub(crate) fn aliases(pipe: &mut Pipe) -> anyhow::Result<Names> {
    let mut aliases = Names::new();
    for name in index_names(pipe)? {
        aliases.extend(aliases_of(&name, pipe)?);
    }
    Ok(aliases)
}

/// The cluster's indexes that may cover other than the selected keys, and their aliases.
pub(crate) fn names_outside(selection: &Selection, pipe: &mut Pipe) -> anyhow::Result<Names> {
    let mut outside = Names::new();
    if selection.has_all_of(0) {
        return Ok(outside);
    }
    for name in index_names(pipe)? {
        let Some(info) = info_of(&name, pipe)? else { continue };
        if !Definition::from_info(&info).is_ok_and(|it| is_within(&it, selection)) {
            outside.extend(aliases_of(&name, pipe)?);
            outside.insert(name);
        }
    }
    Ok(outside)
}

/// Drops the cluster's indexes that a source lacks, and deletes those of `aliases` that the source
/// lacks. The `spared` ones stay.
pub(crate) fn drop_others(
    source: &Indexes,
    aliases: &Names,
    spared: &Names,
    pipe: &mut Pipe,
) -> anyhow::Result<()> {
    let names = &index_names(pipe)? - spared;
    // A cluster without search has no command for aliases.
    if names.is_empty() {
        return Ok(());
    }
    for alias in aliases.difference(spared).filter(|alias| !source.aliases.contains_key(*alias)) {
        order(&[b"FT.ALIASDEL", alias], Some(UNKNOWN_ALIAS), pipe)
            .with_context(|| format!("{} can't be deleted", Item::new("alias", alias)))?;
    }
    for name in names.iter().filter(|name| !source.definitions.contains_key(*name)) {
        drop_index(name, pipe)?;
    }
    Ok(())
}

/// Waits until all indexes of a cluster are built.
pub(crate) fn await_builds(pipe: &mut Pipe, progress: &mut Progress) -> anyhow::Result<()> {
    index_names(pipe)?.iter().try_for_each(|name| await_build(name, pipe, progress))
}

/// Waits until an index is built, if the cluster has that index. Fails if the build has paused, as
/// for want of memory.
fn await_build(name: &[u8], pipe: &mut Pipe, progress: &mut Progress) -> anyhow::Result<()> {
    let index = Item::new("index", name);
    let not_built = || format!("{index} is not built");
    let mut last_percent = None;
    let mut advanced_at = Instant::now();
    while let Some(info) = info_of(name, pipe).with_context(not_built)?
        && entry(&info, "indexing") != Some(&Value::Integer(0))
    {
        progress.show(|| format!("building {index}"));
        let percent = entry(&info, "percent_indexed").cloned();
        if percent != last_percent {
            last_percent = percent;
            advanced_at = Instant::now();
        } else if advanced_at.elapsed() > STALL_MAX {
            // Only a search tells why a build has paused.
            let search = [b"FT.SEARCH", name, b"*", b"LIMIT", b"0", b"0"];
            let reply = ask_during_build(&search, pipe).with_context(not_built)?;
            if let Some(error) = reply.as_error() {
                bail!("{}: {error}", not_built());
            }
        }
        std::thread::sleep(LOOK_EVERY);
    }
    Ok(())
}

/// The reply to `FT.INFO`, if an index or an alias has this name.
fn info_of(name: &[u8], pipe: &mut Pipe) -> anyhow::Result<Option<Value>> {
    match ask_during_build(&[b"FT.INFO", name], pipe)? {
        Value::Error(error) if error == UNKNOWN_INDEX => Ok(None),
        Value::Error(error) => bail!("{error}"),
        info => Ok(Some(info)),
    }
}

/// Sends a read that may wait for a build. A timeout is retried for as long as all shards answer
/// other reads, since a build may take any time.
fn ask_during_build(words: &[&[u8]], pipe: &mut Pipe) -> anyhow::Result<Value> {
    loop {
        let reply = pipe.ask(words);
        if reply.is_ok() || key_count(pipe).is_err() {
            return reply;
        }
    }
}

/// The names of a cluster's indexes.
pub(crate) fn index_names(pipe: &mut Pipe) -> anyhow::Result<Names> {
    Ok(names_in(&pipe.ask(&[b"FT._LIST"])?))
}

fn aliases_of(name: &[u8], pipe: &mut Pipe) -> anyhow::Result<Names> {
    Ok(names_in(&pipe.ask(&[b"FT.ALIASLIST", name])?))
}

/// The synonyms of an index.
fn synonyms_of(name: &[u8], pipe: &mut Pipe) -> anyhow::Result<Synonyms> {
    Ok(Synonyms::from_dump(&pipe.ask(&[b"FT.SYNDUMP", name])?).unwrap_or_default())
}

/// Whether [`add_synonyms`] would turn the definition `own` into `wanted`.
fn lacks_only_synonyms(own: Definition, wanted: &Definition) -> bool {
    let mut synonyms = own.synonyms().clone();
    wanted.synonyms().memberships().all(|(word, group)| synonyms.add(word, group).is_ok())
        && own.with_synonyms(synonyms) == *wanted
}

fn add_synonyms(name: &[u8], definition: &Definition, pipe: &mut Pipe) -> anyhow::Result<()> {
    for words in synonym_updates(name, definition) {
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        order(&words, None, pipe).context("its synonyms are refused")?;
    }
    Ok(())
}

fn drop_index(name: &[u8], pipe: &mut Pipe) -> anyhow::Result<()> {
    order(&[b"FT.DROPINDEX", name], Some(UNKNOWN_DROPPED_INDEX), pipe)
        .with_context(|| format!("{} can't be dropped", Item::new("index", name)))
}

/// Sends a command that must not fail. The pipe repeats a command whose reply is lost, so the error
/// `if_repeated` counts as a success.
fn order(words: &[&[u8]], if_repeated: Option<&str>, pipe: &mut Pipe) -> anyhow::Result<()> {
    match pipe.ask(words)?.as_error() {
        Some(error) if Some(error) != if_repeated => bail!("{error}"),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use flotilla_cli::login::Login;

    use super::*;
    use crate::mock;

    /// A pipe to a server whose first three `FT.INFO` time out, and which answers `DBSIZE` so.
    fn pipe_to_a_slow_build(size: &'static str) -> Pipe {
        let mut timeouts = 0..3;
        let address = mock::start(move |name| match name {
            b"FT.INFO" if timeouts.next().is_some() => "-CLUSTERDOWN",
            b"FT.INFO" => "*2\r\n+indexing\r\n:0",
            b"DBSIZE" => size,
            _ => "+OK",
        });
        Pipe::new(vec![address], Login::default(), 0).without_patience()
    }

    #[test]
    fn build_may_outlast_all_timeouts_while_the_cluster_serves() {
        let ends_well = |size| {
            await_build(b"boats", &mut pipe_to_a_slow_build(size), &mut Progress::new()).is_ok()
        };
        assert_eq!([":0", "-CLUSTERDOWN"].map(ends_well), [true, false]);
    }
}
