//! The contents of an archive by the names of its files, and the spans that can be restored.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::ops::ControlFlow;

use anyhow::{Context as _, bail, ensure};
use flotilla_cli::progress::Progress;
use flotilla_server::utc;
use serde::{Deserialize, Serialize};

use super::segment::Segment;
use super::store::Store;
use super::tick::Tick;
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

/// A base with a readable manifest.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Base {
    pub(super) chain: u64,
    /// The tick behind which a replay begins.
    pub(super) after: u64,
    /// Nothing in the base is later than this time, by the shards' clocks or the archiver's.
    pub(super) time_ms: u64,
    pub(super) bytes: u64,
}

/// A time in which each moment can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) first_ms: u64,
    pub(super) last_ms: u64,
}

/// The intact files of an archive, as far as they were looked at.
#[derive(Debug, Default)]
pub(super) struct Catalog {
    pub(super) bases: Vec<Base>,
    /// The segments with their sizes.
    pub(super) segments: BTreeMap<Segment, u64>,
    /// The files that are damaged, with the causes.
    pub(super) damage: Vec<String>,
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

/// The newest segment, found without listing all files.
pub(super) fn last_segment(store: &Store) -> anyhow::Result<Option<Segment>> {
    for chain in store.folders("")?.iter().rev() {
        for hour in store.folders(&format!("{chain}/log"))?.iter().rev() {
            let last = store.files(hour)?.iter().filter_map(|(it, _)| Segment::of_name(it)).max();
            if last.is_some() {
                return Ok(last);
            }
        }
    }
    Ok(None)
}

pub(super) fn base_folder(chain: u64, after: u64) -> String {
    format!("{chain:013}/base/{after:013}")
}

/// The chain, the tick and the file's own name, if a file belongs to a base.
pub(super) fn base_file(name: &str) -> Option<(u64, u64, &str)> {
    let [chain, "base", after, file] = name.split('/').collect::<Vec<_>>()[..] else { return None };
    Some((chain.parse().ok()?, after.parse().ok()?, file))
}

impl Base {
    pub(super) fn of(chain: u64, after: u64, manifest: &Manifest) -> Self {
        let least_ms = super::time(&manifest.ended).unwrap_or(0).max(after);
        let time_ms = manifest.shards.iter().map(|it| it.clock_ms).fold(least_ms, u64::max);
        Self { chain, after, time_ms, bytes: manifest.copies().map(|it| it.file_bytes).sum() }
    }

    pub(super) fn folder(&self) -> String {
        base_folder(self.chain, self.after)
    }
}

impl Catalog {
    /// Lists an archive, and reads the manifests.
    pub(super) fn read(store: &Store) -> anyhow::Result<Self> {
        let missing = || format!("{} holds no archive: it has no {IDENTITY}", store.shown);
        let cluster = cluster_of(store)?.with_context(missing)?;
        let mut catalog = Self::default();
        for (name, bytes) in store.files("")? {
            if let Some(segment) = Segment::of_name(&name) {
                catalog.segments.insert(segment, bytes);
            } else if let Some((chain, after, MANIFEST)) = base_file(&name) {
                match store.manifest(&base_folder(chain, after)) {
                    Ok(manifest) if manifest.cluster != cluster => {
                        catalog
                            .damage
                            .push(format!("{} is of another cluster", store.place_of(&name)));
                    }
                    Ok(manifest) => catalog.bases.push(Base::of(chain, after, &manifest)),
                    Err(error) => catalog.damage.push(format!("{error:#}")),
                }
            }
        }
        Ok(catalog)
    }

    /// The segments that follow a tick without a gap.
    pub(super) fn segments_after(&self, chain: u64, tick: u64) -> impl Iterator<Item = Segment> {
        let next = move |after| {
            let all = Segment { chain, after, end: 0 }..=Segment { chain, after, end: u64::MAX };
            self.segments.range(all).next().map(|(segment, _)| *segment)
        };
        std::iter::successors(next(tick), move |segment| next(segment.end))
    }

    /// The moments that a base and its segments give.
    pub(super) fn span_of(&self, base: &Base) -> Span {
        let last = self.segments_after(base.chain, base.after).last();
        Span { first_ms: base.time_ms, last_ms: last.map_or(0, |it| it.end).max(base.time_ms) }
    }

    pub(super) fn spans(&self) -> Vec<Span> {
        let mut all: Vec<Span> = self.bases.iter().map(|base| self.span_of(base)).collect();
        all.sort_by_key(|span| span.first_ms);
        all.dedup_by(|next, span| {
            let overlaps = next.first_ms <= span.last_ms;
            span.last_ms = span.last_ms.max(next.last_ms * u64::from(overlaps));
            overlaps
        });
        all
    }

    /// The damaged files, and the gaps between segments.
    pub(super) fn faults(&self, store: &Store) -> Vec<String> {
        let pairs = self.segments.keys().zip(self.segments.keys().skip(1));
        let gaps = pairs.filter(|(one, next)| one.chain == next.chain && one.end < next.after);
        let gaps = gaps.map(|(one, next)| Segment { after: one.end, end: next.after, ..*one });
        let names = gaps.map(|gap| (gap, store.place_of(&gap.name())));
        let missing = names.filter(|(_, name)| !self.damage.iter().any(|it| it.starts_with(name)));
        let missing = missing.map(|(Segment { after, end, .. }, name)| {
            format!("{name} is missing, or the files of its time: {} to {}", utc(after), utc(end))
        });
        self.damage.iter().cloned().chain(missing).collect()
    }

    /// The spans and the faults, a line each.
    pub(super) fn describe(&self, store: &Store) -> String {
        let spans = self.spans();
        let mut text = if spans.is_empty() {
            "the archive has no complete base, so nothing can be restored".to_owned()
        } else {
            "these times can be restored:".to_owned()
        };
        for Span { first_ms, last_ms } in spans {
            _ = write!(text, "\n  {} to {}", utc(first_ms), utc(last_ms));
        }
        self.faults(store).iter().for_each(|fault| _ = write!(text, "\n{fault}"));
        text
    }

    /// Reads segments in this order, and passes on their ticks. A damaged segment leaves the
    /// catalog, and is a [`Damaged`] error.
    pub(super) fn visit(
        &mut self,
        (store, progress): (&Store, &mut Progress),
        mut segments: &[Segment],
        visit: &mut dyn FnMut(&Tick<'_>) -> anyhow::Result<ControlFlow<()>>,
    ) -> anyhow::Result<()> {
        while let Some(first) = segments.first() {
            progress.show(|| format!("reading the changes of {}", utc(first.after)));
            let mut bytes = 0;
            let fit = segments.iter().take(FETCHED_MAX).take_while(|segment| {
                bytes += self.segments.get(segment).unwrap_or(&0);
                bytes <= FETCHED_BYTES_MAX
            });
            let batch = segments.split_off(..fit.count().max(1)).unwrap_or_default();
            let names: Vec<String> = batch.iter().map(|segment| segment.name()).collect();
            for (segment, file) in batch.iter().zip(store.get_all(&names)) {
                let ticks =
                    match file?.context("it has vanished").and_then(|it| segment.decode(&it)) {
                        Ok(ticks) => ticks,
                        Err(error) => {
                            self.segments.remove(segment);
                            let text =
                                format!("{} is damaged: {error}", store.place_of(&segment.name()));
                            self.damage.push(text.clone());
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
    fn a_span_ends_at_a_gap_and_the_next_one_begins_at_a_base() {
        let segments =
            [(1, 1, 10), (1, 10, 20), (1, 30, 40), (1, 40, 50), (1, 50, 60), (70, 70, 80)];
        let base = |(chain, after, time_ms)| Base { chain, after, time_ms, bytes: 0 };
        let catalog = Catalog {
            bases: [(1, 1, 5), (1, 10, 12), (1, 40, 45)].map(base).into(),
            segments: segments.map(|(chain, after, end)| (Segment { chain, after, end }, 0)).into(),
            damage: Vec::new(),
        };
        let spans: Vec<_> = catalog.spans().iter().map(|it| (it.first_ms, it.last_ms)).collect();
        assert_eq!(spans, [(5, 20), (45, 60)]);
    }
}
