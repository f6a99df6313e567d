//! Lists the files of an archive, reads its segments, and names its faults.

use std::fmt::Write as _;
use std::ops::ControlFlow;

use anyhow::{Context as _, bail, ensure};
use flotilla_archive::{Base, Catalog, Segment, Span, Tick};
use flotilla_cli::progress::Progress;
use flotilla_server::utc;
use serde::{Deserialize, Serialize};

use super::store::Store;
use crate::backup::{MANIFEST, Manifest};

const IDENTITY: &str = "archive.json";
const FORMAT: u64 = 1;
/// The most segments that are fetched at once, and their size unless one is larger.
const FETCHED_MAX: usize = 32;
const FETCHED_BYTES_MAX: u64 = 32 << 20;

#[derive(Serialize, Deserialize)]
struct Identity {
    format: u64,
    cluster: String,
}

/// Whether a store holds an archive.
pub(crate) fn is_archive(store: &Store) -> anyhow::Result<bool> {
    Ok(cluster_of(store)?.is_some())
}

/// Makes an empty store the archive of a cluster, or checks that it is that. The inner error is
/// final.
pub(super) fn claim(store: &Store, cluster: &str) -> anyhow::Result<anyhow::Result<()>> {
    let refusal = match cluster_of(store)? {
        Some(owner) if owner == cluster => return Ok(Ok(())),
        Some(owner) => format!("is the archive of another cluster, {owner}"),
        None if store.get(MANIFEST)?.is_some() => "holds a single backup".to_owned(),
        None => {
            let identity = Identity { format: FORMAT, cluster: cluster.to_owned() };
            return store.put(IDENTITY, serde_json::to_vec(&identity)?).map(Ok);
        }
    };
    Ok(Err(anyhow::anyhow!("{} {refusal}: choose another path", store.shown)))
}

fn cluster_of(store: &Store) -> anyhow::Result<Option<String>> {
    let Some(text) = store.get(IDENTITY)? else { return Ok(None) };
    let damaged = || format!("{} is damaged", store.place_of(IDENTITY));
    let Identity { format, cluster } = serde_json::from_slice(&text).with_context(damaged)?;
    ensure!(format == FORMAT, "{} has format {format}; this version knows {FORMAT}", store.shown);
    Ok(Some(cluster))
}

/// The last segment of the newest chain, found without listing all files. A base may be stored
/// before the first segment; the chain then ends at its start.
pub(super) fn last_segment(store: &Store) -> anyhow::Result<Option<Segment>> {
    let chains = store.folders("")?.into_iter();
    let newest = chains.filter_map(|folder| Some((folder.parse().ok()?, folder))).max();
    let Some((chain, folder)) = newest else { return Ok(None) };
    for hour in store.folders(&format!("{folder}/log"))?.iter().rev() {
        let last = store.files(hour)?.iter().filter_map(|(it, _)| Segment::of_name(it)).max();
        if last.is_some() {
            return Ok(last);
        }
    }
    Ok(Some(Segment::start_of(chain)))
}

/// The chain, the tick and the file's own name, if a file belongs to a base.
pub(super) fn base_file(name: &str) -> Option<(u64, u64, &str)> {
    let [chain, "base", after, file] = name.split('/').collect::<Vec<_>>()[..] else { return None };
    Some((chain.parse().ok()?, after.parse().ok()?, file))
}

/// The base with this manifest.
pub(super) fn base_of(chain: u64, after: u64, manifest: &Manifest) -> Base {
    let least_ms = super::time(&manifest.ended).unwrap_or(0).max(after);
    let time_ms = manifest.shards.iter().map(|it| it.clock_ms).fold(least_ms, u64::max);
    Base { chain, after, time_ms, bytes: manifest.copies().map(|it| it.file_bytes).sum() }
}

impl Store {
    /// Lists an archive, and reads the manifests.
    pub(super) fn catalog(&self) -> anyhow::Result<Catalog> {
        let missing = || format!("{} holds no archive: it has no {IDENTITY}", self.shown);
        let cluster = cluster_of(self)?.with_context(missing)?;
        let mut catalog = Catalog::default();
        for (name, bytes) in self.files("")? {
            if let Some(segment) = Segment::of_name(&name) {
                catalog.segments.insert(segment, bytes);
            } else if let Some((chain, after, MANIFEST)) = base_file(&name) {
                match self.manifest(&Base::folder_of(chain, after)) {
                    Ok(manifest) if manifest.cluster != cluster => {
                        catalog
                            .damage
                            .push(format!("{} is of another cluster", self.place_of(&name)));
                    }
                    Ok(manifest) => catalog.bases.push(base_of(chain, after, &manifest)),
                    Err(error) => catalog.damage.push(format!("{error:#}")),
                }
            }
        }
        Ok(catalog)
    }

    /// The damaged files, and the gaps between segments.
    pub(super) fn faults(&self, catalog: &Catalog) -> Vec<String> {
        let pairs = catalog.segments.keys().zip(catalog.segments.keys().skip(1));
        let gaps = pairs.filter(|(one, next)| one.chain == next.chain && one.end < next.after);
        let gaps = gaps.map(|(one, next)| Segment { after: one.end, end: next.after, ..*one });
        let names = gaps.map(|gap| (gap, self.place_of(&gap.name())));
        let missing =
            names.filter(|(_, name)| !catalog.damage.iter().any(|it| it.starts_with(name)));
        let missing = missing.map(|(Segment { after, end, .. }, name)| {
            format!("{name} is missing, or the files of its time: {} to {}", utc(after), utc(end))
        });
        catalog.damage.iter().cloned().chain(missing).collect()
    }

    /// The spans and the faults, a line each.
    pub(super) fn describe(&self, catalog: &Catalog) -> String {
        let spans = catalog.spans();
        let mut text = if spans.is_empty() {
            "the archive has no complete base, so nothing can be restored".to_owned()
        } else {
            "these times can be restored:".to_owned()
        };
        for Span { first_ms, last_ms } in spans {
            _ = write!(text, "\n  {} to {}", utc(first_ms), utc(last_ms));
        }
        self.faults(catalog).iter().for_each(|fault| _ = write!(text, "\n{fault}"));
        text
    }

    /// Reads segments in this order, and passes on their ticks. A damaged segment leaves the
    /// catalog, and is a [`Damaged`] error.
    pub(super) fn visit(
        &self,
        (catalog, progress): (&mut Catalog, &mut Progress),
        mut segments: &[Segment],
        visit: &mut dyn FnMut(&Tick<'_>) -> anyhow::Result<ControlFlow<()>>,
    ) -> anyhow::Result<()> {
        while let Some(first) = segments.first() {
            progress.show(|| format!("reading the changes of {}", utc(first.after)));
            let mut bytes = 0;
            let fit = segments.iter().take(FETCHED_MAX).take_while(|segment| {
                bytes += catalog.segments.get(segment).unwrap_or(&0);
                bytes <= FETCHED_BYTES_MAX
            });
            let batch = segments.split_off(..fit.count().max(1)).unwrap_or_default();
            let names: Vec<String> = batch.iter().map(|segment| segment.name()).collect();
            for (segment, file) in batch.iter().zip(self.get_all(&names)) {
                let ticks = match file?.ok_or("it has vanished").and_then(|it| segment.decode(&it))
                {
                    Ok(ticks) => ticks,
                    Err(error) => {
                        catalog.segments.remove(segment);
                        let text =
                            format!("{} is damaged: {error}", self.place_of(&segment.name()));
                        catalog.damage.push(text.clone());
                        bail!(Damaged(text));
                    }
                };
                let mut rest = &ticks[..];
                while let Some(tick) = Tick::take(&mut rest) {
                    if visit(&tick)?.is_break() {
                        return Ok(());
                    }
                }
            }
        }
        Ok(())
    }
}

/// A file has proved damaged, and the catalog has changed.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Damaged(pub(super) String);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chain_with_only_a_base_is_continued_at_its_start() {
        let root = tempfile::tempdir().expect("a directory for the test");
        let store = Store::open(root.path()).expect("it exists");
        let last_with = |name: &str| {
            store.put(name, Vec::new()).expect("there is room");
            last_segment(&store).expect("it can be listed")
        };
        let [old, new] = [1, 7].map(|chain| Segment { chain, after: chain, end: chain + 1 });
        assert_eq!(last_with("lost+found/file"), None);
        assert_eq!(last_with(&old.name()), Some(old));
        let base = format!("{}/{MANIFEST}", Base::folder_of(7, 7));
        assert_eq!(last_with(&base), Some(Segment::start_of(7)));
        assert_eq!(last_with(&new.name()), Some(new));
    }
}
