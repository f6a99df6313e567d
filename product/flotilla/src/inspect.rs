//! `flotilla inspect`: shows the contents of a node's files without changing them.
//!
//! The subcommand reads one of three things, with the code of the crate `storage`:
//!
//! - a *segment*, one file of the log that a node's shards share. A *frame* is one write to that
//!   log.
//! - a snapshot file. An incremental snapshot keeps some chunks in its base snapshots.
//! - a data directory, with the result that the node's next recovery would have.
//!
//! Each reader returns a [`Report`], and whether the data is whole. In the text, `!` marks damage.
//! The fields of the JSON are a released interface. All reads go through [`ReadOnly`].
//!
//! The storage calls one node's log a lane. A *lost* shard is one whose replica may have forgotten
//! a term, a vote or an acknowledged entry.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use flotilla_kv::Audit;
use flotilla_storage::{
    HeaderView, RecoveredLane, SegmentView, SnapshotReader, examine, inspect_segment,
};
use flotilla_tools::read_only::{ReadOnly, lock_out_nodes};
use flotilla_tools::status::table;
use serde_json::{Value, json};

use crate::arguments::{Inspect, InspectedKind};
use crate::cluster_file::{CLUSTER_FILE, ClusterFile};

/// Runs the subcommand. Exits with 1 if data is damaged or lost, or if there is no data.
pub(crate) fn run(asked: &Inspect) -> anyhow::Result<ExitCode> {
    let path = asked.path.as_path();
    let (report, is_whole) = match asked.what {
        InspectedKind::Log => log(path)?,
        InspectedKind::Snapshot => snapshot(path)?,
        InspectedKind::Dir => directory(path)?,
    };
    let mut out = std::io::stdout().lock();
    if asked.json {
        writeln!(out, "{}", serde_json::to_string_pretty(&report.json)?)?;
    } else {
        write!(out, "{}", report.text)?;
    }
    Ok(if is_whole { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// A report as JSON and as text.
struct Report {
    json: Value,
    text: String,
}

/// Splits a path into a read-only directory and a file name.
fn split(path: &Path) -> anyhow::Result<(ReadOnly, String)> {
    let name = path.file_name().and_then(|name| name.to_str());
    let name = name.with_context(|| format!("{} is not a file", path.display()))?.to_owned();
    std::fs::metadata(path).with_context(|| format!("can't access {}", path.display()))?;
    let directory = path.parent().map_or_else(PathBuf::new, Path::to_owned);
    Ok((ReadOnly::new(&directory), name))
}

/// Inspects a segment. Also returns whether its header and all its frames are intact.
fn log(path: &Path) -> anyhow::Result<(Report, bool)> {
    let (mut disk, name) = split(path)?;
    let view = inspect_segment(&mut disk, &name).map_err(|error| anyhow::anyhow!("{error}"))?;
    let is_whole = view.frames.iter().all(|frame| frame.flaw.is_none())
        && view.unreadable_blocks == 0
        && !matches!(view.header, HeaderView::Unreadable);
    Ok((Report { json: segment_json(&name, &view), text: segment_text(&name, &view) }, is_whole))
}

fn header_text(header: &HeaderView) -> String {
    match header {
        HeaderView::Blank => "blank, never used".to_owned(),
        HeaderView::Unreadable => "no readable header".to_owned(),
        HeaderView::Version(version) => format!("unknown format version {version}"),
        HeaderView::Segment { number, first_sequence, previous, continues, .. } => format!(
            "segment {number}, first frame {first_sequence}, behind frame {continues} of segment \
             {previous}"
        ),
    }
}

fn segment_json(name: &str, view: &SegmentView) -> Value {
    let header = match view.header {
        HeaderView::Blank => json!("blank"),
        HeaderView::Unreadable => json!("unreadable"),
        HeaderView::Version(version) => json!({ "version": version }),
        HeaderView::Segment { number, bytes, first_sequence, previous, continues } => json!({
            "number": number,
            "bytes": bytes,
            "first_sequence": first_sequence,
            "previous": previous,
            "continues": continues,
        }),
    };
    let mut frames = Vec::new();
    for frame in &view.frames {
        let mut records = Vec::new();
        for (shard, what) in &frame.records {
            records.push(json!({ "shard": shard.map(|shard| shard.0), "what": what }));
        }
        frames.push(json!({
            "offset": frame.offset,
            "sequence": frame.sequence,
            "last_sequence": frame.last_sequence,
            "flaw": frame.flaw,
            "records": records,
        }));
    }
    json!({
        "file": name,
        "bytes": view.bytes,
        "header": header,
        "end_offset": view.end_offset,
        "unreadable_blocks": view.unreadable_blocks,
        "frames": frames,
    })
}

fn segment_text(name: &str, view: &SegmentView) -> String {
    let mut frames = table(["offset", "frame", "holds"]);
    for frame in &view.frames {
        let sequence = if frame.last_sequence == frame.sequence {
            frame.sequence.to_string()
        } else {
            format!("{} to {}", frame.sequence, frame.last_sequence)
        };
        let mut holds: Vec<String> = frame.flaw.iter().map(|flaw| format!("! {flaw}")).collect();
        holds.extend(frame.records.iter().map(|(shard, what)| match shard {
            Some(shard) => format!("shard {shard}: {what}"),
            None => what.clone(),
        }));
        if holds.is_empty() {
            holds.push("no data: marks the earlier frames as durable".to_owned());
        }
        frames.add_row([frame.offset.to_string(), sequence, holds.join("\n")]);
    }
    format!(
        "{name}: {} bytes, {}, ends at {}\n{frames}\n",
        view.bytes,
        header_text(&view.header),
        view.end_offset
    )
}

/// Inspects a snapshot file. Also returns whether the snapshot has passed its verification.
fn snapshot(path: &Path) -> anyhow::Result<(Report, bool)> {
    let (mut disk, name) = split(path)?;
    let opened = SnapshotReader::open(&mut disk, &name);
    let (meta, reader) = opened.map_err(|error| anyhow::anyhow!("{error}"))?;
    let verified = reader.verify(&mut disk).map_err(|error| error.to_string());
    // A damaged snapshot gets no counts; the verification names the damage.
    let kinds = kinds_of_keys(&reader, &mut disk).unwrap_or_default();
    let file = reader.file();
    let voters: Vec<u64> = meta.configuration.voters.iter().map(|replica| replica.0).collect();
    let flaw = verified.as_ref().err();
    // The first name is the file's own.
    let bases: Vec<String> = file.names().skip(1).collect();
    let json = json!({
        "file": name,
        "bytes": file.bytes,
        "shard": file.shard.0,
        "index": meta.index.0,
        "term": meta.term.0,
        "voters": voters,
        "chunks": reader.chunks(),
        "keys": kinds
            .iter()
            .map(|(kind, (keys, bytes))| {
                ((*kind).to_owned(), json!({ "keys": keys, "bytes": bytes }))
            })
            .collect::<serde_json::Map<_, _>>(),
        "bases": bases,
        "digest": format!("{:016x}", file.digest),
        "flaw": flaw,
    });
    let state = flaw.map_or_else(|| "whole".to_owned(), |flaw| format!("! {flaw}"));
    let lines = bases.iter().flat_map(|base| ["some chunks lie in ", base.as_str(), "\n"]);
    let in_bases: String = lines.collect();
    let mut keys = String::new();
    for (kind, (count, bytes)) in &kinds {
        writeln!(keys, "{kind}: {count} keys, {bytes} bytes")?;
    }
    let text = format!(
        "{name}: {} bytes, shard {}, index {} of term {}, voters {voters:?}, {} chunks, digest \
         {:016x}\n{keys}{in_bases}{state}\n",
        file.bytes,
        file.shard,
        meta.index,
        meta.term,
        reader.chunks(),
        file.digest
    );
    Ok((Report { json, text }, flaw.is_none()))
}

/// Counts a snapshot's keys and bytes per value type, named as by `TYPE`. Skips expired keys.
fn kinds_of_keys(
    reader: &SnapshotReader,
    disk: &mut ReadOnly,
) -> anyhow::Result<BTreeMap<&'static str, (u64, u64)>> {
    let mut kinds: BTreeMap<&'static str, (u64, u64)> = BTreeMap::new();
    let mut audit = Audit::new();
    for number in 0..reader.chunks() {
        let Some(chunk) = reader.read(disk, number)? else { break };
        audit.read(&chunk, &mut |item| {
            let (keys, bytes) = kinds.entry(item.kind()).or_default();
            *keys += 1;
            *bytes += item.bytes();
        })?;
    }
    Ok(kinds)
}

/// Inspects a node's data directory, or the data directory of `up`, which has one per node.
fn directory(path: &Path) -> anyhow::Result<(Report, bool)> {
    let Some(cluster) = ClusterFile::read(&path.join(CLUSTER_FILE))? else {
        return node_directory(path);
    };
    let mut text = String::new();
    let mut nodes = Vec::new();
    let mut all_whole = true;
    for node in 1..=cluster.numbers.nodes {
        let (report, is_whole) = node_directory(&path.join(format!("node-{node}")))?;
        text.extend([report.text.as_str(), "\n"]);
        nodes.push(report.json);
        all_whole &= is_whole;
    }
    let json = json!({ "directory": path.display().to_string(), "nodes": nodes });
    Ok((Report { json, text }, all_whole))
}

/// Inspects one node's data directory. A directory without a log does not count as whole, since its
/// path is probably wrong.
fn node_directory(path: &Path) -> anyhow::Result<(Report, bool)> {
    // The lock is only a test, and is released at once.
    if lock_out_nodes(path)?.is_none() {
        eprintln!(
            "a node is using this data directory, so its latest writes may appear lost; stop the \
             node for a reliable result"
        );
    }
    let mut disk = ReadOnly::new(path);
    let lane = examine(&mut disk).map_err(|error| anyhow::anyhow!("{error}"))?;
    let whole = lane.check_whole();
    let report = Report { json: lane_json(path, &lane), text: lane_text(path, &lane) };
    Ok((report, whole.is_ok() && !lane.fresh))
}

/// Describes a recovered log.
fn lane_json(path: &Path, lane: &RecoveredLane) -> Value {
    let kept = lane.shards.iter().map(|shard| (shard, false));
    let shards: Vec<Value> = kept
        .chain(lane.lost.iter().map(|shard| (shard, true)))
        .map(|((shard, found), lost)| {
            let damaged: Vec<u64> = found.damaged.iter().map(|index| index.0).collect();
            json!({
                "shard": shard.0,
                "lost": lost,
                "term": found.hard_state.term.0,
                "vote": found.hard_state.voted_for.map(|replica| replica.0),
                "snapshot_index": found.snapshot.index.0,
                "snapshot": lane.snapshots.get(shard).map(|file| &file.name),
                "snapshot_flaw": lane.lost_snapshots.get(shard).map(ToString::to_string),
                "last_index": found.snapshot.index.0 + found.entries.len() as u64,
                "damaged": damaged,
            })
        })
        .collect();
    let damage: Vec<Value> = lane
        .report
        .damage
        .iter()
        .map(|frame| {
            json!({
                "file": frame.file,
                "offset": frame.offset,
                "sequence": frame.sequence,
                "detail": frame.detail,
            })
        })
        .collect();
    json!({
        "directory": path.display().to_string(),
        "fresh": lane.fresh,
        "incomplete": lane.incomplete,
        "segments": lane.report.segments,
        "frames": lane.report.frames,
        "durable_through": lane.durable_through,
        "node_state_bytes": lane.node_state.as_ref().map(Vec::len),
        "cut": lane.report.cut.as_ref().map(|cut| json!({
            "file": cut.file,
            "offset": cut.offset,
            "sequence": cut.sequence,
            "reason": cut.reason,
        })),
        "damage": damage,
        "shards": shards,
    })
}

fn lane_text(path: &Path, lane: &RecoveredLane) -> String {
    if lane.fresh {
        let path = path.display();
        return format!("! {path}: no log found: no node has used this directory\n");
    }
    let mut shards = table(["shard", "term", "vote", "snapshot", "last entry", "damaged", "state"]);
    let kept = lane.shards.iter().map(|shard| (shard, "kept"));
    for ((shard, found), state) in kept.chain(lane.lost.iter().map(|shard| (shard, "LOST"))) {
        let flaw = lane.lost_snapshots.get(shard);
        shards.add_row([
            shard.to_string(),
            found.hard_state.term.to_string(),
            found.hard_state.voted_for.map_or_else(|| "-".to_owned(), |vote| vote.to_string()),
            format!("{}{}", found.snapshot.index, if flaw.is_some() { " LOST" } else { "" }),
            (found.snapshot.index.0 + found.entries.len() as u64).to_string(),
            found.damaged.len().to_string(),
            state.to_owned(),
        ]);
    }
    let mut text = format!(
        "{}: {} segments, {} frames, durable through {}\n{shards}\n",
        path.display(),
        lane.report.segments,
        lane.report.frames,
        lane.durable_through
    );
    if lane.incomplete {
        text.push_str("! shards and a newer state of the node may have been lost\n");
    }
    for frame in &lane.report.damage {
        text.extend(["! ", &frame.to_string(), "\n"]);
    }
    for error in lane.lost_snapshots.values() {
        text.extend(["! ", &error.to_string(), "\n"]);
    }
    if let Some(cut) = &lane.report.cut {
        let torn = format!("{} at offset {} ({})", cut.file, cut.offset, cut.reason);
        text.extend(["an incomplete tail, never acknowledged: ", &torn, "\n"]);
    }
    text
}
