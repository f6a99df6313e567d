//! `HOTKEYS` and its subcommands, except `HELP`, with the options, errors and replies of Redis 8.8.
//!
//! These are control commands (`control.rs`): on the plain port, each node tracks its own clients,
//! and `GET` sums the nodes' reports. `stats/hot_keys.rs` has the tracking.

use std::ops::RangeInclusive;

use flotilla_kv::command::HotKeysVerb;
use flotilla_node_base::event::PortKind;
use flotilla_node_io::transport::codec::{
    Amount, FoundClients, HotKeysOptions, HotKeysReport, NodeReport, Row,
};
use flotilla_resp::encode;
use flotilla_shard::SLOTS;

use super::{NodeAction, View, integer, ok};
use crate::connection::Client;
use crate::stats::hot_keys::HotKeys;
use crate::stats::profile::WEIGHT_PER_MICRO;
use crate::stats::tally::heaviest;
use crate::status::top::sees_key;

const COUNT_DEFAULT: usize = 10;
pub(super) const IN_PROGRESS: &str = "ERR hotkey tracking session already in progress";

/// A subcommand with its options.
#[derive(Clone, Debug)]
pub(crate) enum HotKeysCommand {
    Start(HotKeysOptions),
    Stop,
    Reset,
    Get,
}

/// The slots that a client of the cluster port may select; `None` on the plain port.
pub(super) type OwnSlots<'a> = Option<&'a [RangeInclusive<u16>]>;

impl HotKeysCommand {
    /// Parses the words behind the subcommand. An `Err` is the text of the client's error.
    pub(super) fn parse(
        verb: HotKeysVerb,
        words: &[&[u8]],
        own_slots: OwnSlots<'_>,
    ) -> Result<Self, String> {
        Ok(match verb {
            HotKeysVerb::Start => Self::Start(options(words, own_slots)?),
            HotKeysVerb::Stop => Self::Stop,
            HotKeysVerb::Reset => Self::Reset,
            HotKeysVerb::Get => Self::Get,
        })
    }

    /// This node's answer, which counts a tracking that goes on, and the action on this node.
    pub(super) fn effect(&self, view: &dyn View) -> (FoundClients, Option<NodeAction>) {
        let tracking = view.stats().profile.hot_keys.as_deref();
        let is_active = tracking.is_some_and(HotKeys::is_active);
        let mut found = FoundClients { count: is_active.into(), ..FoundClients::default() };
        let acts = match self {
            Self::Start(_) | Self::Reset => !is_active,
            Self::Stop => is_active,
            Self::Get => {
                let report = tracking.map(|it| it.report(view.now().time, view.process()));
                found.reports.extend(report.map(|it| NodeReport::HotKeys(Box::new(it))));
                false
            }
        };
        (found, acts.then(|| NodeAction::HotKeys(self.clone())))
    }

    /// Writes the reply for the answers of all nodes.
    pub(super) fn write_reply(
        &self,
        client: &Client,
        found: &FoundClients,
        view: &dyn View,
        out: &mut Vec<u8>,
    ) {
        let was_active = found.count > 0;
        match self {
            Self::Start(_) if was_active => encode::error(out, IN_PROGRESS),
            Self::Reset if was_active => {
                encode::error(out, "ERR hotkey tracking session in progress, stop tracking first");
            }
            Self::Stop if !was_active => encode::null(out),
            Self::Start(_) | Self::Reset | Self::Stop => ok(out),
            Self::Get => match sum(&found.reports) {
                Some(report) => write_report(client, &report, view, out),
                None => encode::null(out),
            },
        }
    }
}

/// The slots of this node, for a client of the cluster port.
pub(super) fn own_slots(client: &Client, view: &dyn View) -> Option<Vec<RangeInclusive<u16>>> {
    (client.port_kind() == PortKind::Cluster).then(|| {
        let me = view.status().me;
        let ranges = view.roles().ranges.into_iter().filter(|range| range.node.0 == me);
        ranges.map(|range| range.first.0..=range.last.0).collect()
    })
}

/// `METRICS count [CPU] [NET] [COUNT k] [DURATION seconds] [SAMPLE ratio] [SLOTS count slot …]`
fn options(words: &[&[u8]], own_slots: OwnSlots<'_>) -> Result<HotKeysOptions, String> {
    let mut options =
        HotKeysOptions { count: COUNT_DEFAULT, sample_ratio: 1, ..HotKeysOptions::default() };
    let mut rest = read_metrics(words, &mut options)?;
    while let Some((name, after_name)) = rest.split_first() {
        let (value, after_value) = after_name.split_first().ok_or("ERR syntax error")?;
        rest = after_value;
        match name.to_ascii_lowercase().as_slice() {
            b"count" => {
                let count = up_to(64, value).ok_or("ERR COUNT must be between 1 and 64")?;
                options.count = count as usize;
            }
            b"duration" => {
                let seconds = up_to(1_000_000, value);
                let seconds = seconds.ok_or("ERR DURATION must be between 1 and 1000000")?;
                options.duration_ms = Some(seconds * 1_000);
            }
            b"sample" => {
                let ratio = up_to(i32::MAX as u64, value);
                options.sample_ratio = ratio.ok_or("ERR SAMPLE ratio must be positive")?;
            }
            b"slots" => {
                let own =
                    own_slots.ok_or("ERR SLOTS parameter cannot be used in non-cluster mode")?;
                if !options.slots.is_empty() {
                    return Err("ERR SLOTS parameter already specified".to_owned());
                }
                let count = up_to(SLOTS.into(), value);
                let count = count.ok_or("ERR SLOTS count must be between 1 and 16384")?;
                let slots = rest.split_off(..count as usize);
                options.slots =
                    slots_of(slots.ok_or("ERR not enough slot numbers provided")?, own)?;
            }
            _ => return Err("ERR syntax error".to_owned()),
        }
    }
    Ok(options)
}

/// Reads `METRICS` with its operands, and returns the words behind them.
fn read_metrics<'a>(
    words: &'a [&'a [u8]],
    options: &mut HotKeysOptions,
) -> Result<&'a [&'a [u8]], String> {
    let (count, rest) = match words {
        [name, count, rest @ ..] if name.eq_ignore_ascii_case(b"metrics") => (count, rest),
        _ => return Err("ERR METRICS parameter is required".to_owned()),
    };
    let count = up_to(2, count).ok_or("ERR METRICS count must be > 0 and <= 2")? as usize;
    for metric in rest.iter().take(count) {
        let (name, is_tracked) = match metric.to_ascii_uppercase().as_slice() {
            b"CPU" => ("CPU", &mut options.tracks_cpu),
            b"NET" => ("NET", &mut options.tracks_net),
            _ => continue,
        };
        if std::mem::replace(is_tracked, true) {
            return Err(format!("ERR METRICS {name} defined more than once!"));
        }
    }
    let rest = rest.get(count..);
    let rest = rest.ok_or("ERR METRICS count does not match number of metric types provided")?;
    if !options.tracks_cpu && !options.tracks_net {
        return Err("ERR METRICS no valid metrics passed. Supported: CPU|NET".to_owned());
    }
    Ok(rest)
}

/// Parses distinct slots of this node, and sorts them.
fn slots_of(words: &[&[u8]], own: &[RangeInclusive<u16>]) -> Result<Vec<u16>, String> {
    let mut slots = std::collections::BTreeSet::new();
    for word in words {
        let slot = integer(word).and_then(|slot| u16::try_from(slot).ok());
        let slot = slot.filter(|slot| *slot < SLOTS).ok_or("ERR Invalid or out of range slot")?;
        if !own.iter().any(|range| range.contains(&slot)) {
            return Err(format!("ERR slot {slot} not handled by this node"));
        }
        if !slots.insert(slot) {
            return Err("ERR duplicate slot number".to_owned());
        }
    }
    Ok(slots.into_iter().collect())
}

/// Parses a number from 1 to `max`.
pub(super) fn up_to(max: u64, word: &[u8]) -> Option<u64> {
    integer(word).and_then(|it| u64::try_from(it).ok()).filter(|it| (1..=max).contains(it))
}

/// The sum of the nodes' reports, with the options of the one that has started first.
fn sum(reports: &[NodeReport]) -> Option<HotKeysReport> {
    let mut reports: Vec<&HotKeysReport> = reports
        .iter()
        .filter_map(|it| if let NodeReport::HotKeys(it) = it { Some(&**it) } else { None })
        .collect();
    reports.sort_by_key(|report| report.started_ms);
    let (first, others) = reports.split_first()?;
    let mut sum = (*first).clone();
    for report in others {
        sum.is_active |= report.is_active;
        sum.user_micros = sum.user_micros.saturating_add(report.user_micros);
        sum.system_micros = sum.system_micros.saturating_add(report.system_micros);
        sum.all.add(report.all);
        sum.selected.add(report.selected);
        sum.sampled.add(report.sampled);
        sum.by_cpu.extend_from_slice(&report.by_cpu);
        sum.by_net.extend_from_slice(&report.by_net);
    }
    Some(sum)
}

/// The reply of `HOTKEYS GET`: one map in an array.
fn write_report(client: &Client, report: &HotKeysReport, view: &dyn View, out: &mut Vec<u8>) {
    let HotKeysOptions { tracks_cpu, tracks_net, count, sample_ratio, ref slots, .. } =
        report.options;
    let has_slots = !slots.is_empty();
    let has_samples = has_slots && sample_ratio > 1;
    let micros = |amount: Amount| amount.weight / WEIGHT_PER_MICRO;
    let numbers = [
        (has_samples, "sampled-commands-selected-slots-us", micros(report.sampled)),
        (has_slots, "all-commands-selected-slots-us", micros(report.selected)),
        (true, "all-commands-all-slots-us", micros(report.all)),
        (has_samples, "net-bytes-sampled-commands-selected-slots", report.sampled.bytes),
        (has_slots, "net-bytes-all-commands-selected-slots", report.selected.bytes),
        (true, "net-bytes-all-commands-all-slots", report.all.bytes),
        (true, "collection-start-time-unix-ms", report.started_ms),
        (true, "collection-duration-ms", report.duration_ms),
        (tracks_cpu, "total-cpu-time-user-ms", report.user_micros / 1_000),
        (tracks_cpu, "total-cpu-time-sys-ms", report.system_micros / 1_000),
        (tracks_net, "total-net-bytes", report.sampled.bytes),
    ];
    let numbers: Vec<_> = numbers.into_iter().filter(|(is_shown, ..)| *is_shown).collect();
    encode::array_header(out, 1);
    encode::map_header(out, 3 + numbers.len() + usize::from(tracks_cpu) + usize::from(tracks_net));
    write_number("tracking-active", report.is_active.into(), out);
    write_number("sample-ratio", sample_ratio, out);
    encode::bulk(out, "selected-slots");
    if has_slots {
        write_slots(slots.iter().copied(), out);
    } else {
        match own_slots(client, view) {
            Some(own) => write_slots(own.into_iter().flatten(), out),
            None => write_slots(0..SLOTS, out),
        }
    }
    for (_, name, number) in numbers {
        write_number(name, number, out);
    }
    let mut write_keys = |name: &str, rows: &[Row], unit: u64| {
        let rows = heaviest(rows.iter().filter(|row| sees_key(client.user(), &row.name)), count);
        encode::bulk(out, name);
        encode::array_header(out, 2 * rows.len());
        for row in rows {
            write_number(&row.name, (row.amount.weight / unit).max(1), out);
        }
    };
    if tracks_cpu {
        write_keys("by-cpu-time-us", &report.by_cpu, WEIGHT_PER_MICRO);
    }
    if tracks_net {
        write_keys("by-net-bytes", &report.by_net, 1);
    }
}

fn write_number(name: impl AsRef<[u8]>, number: u64, out: &mut Vec<u8>) {
    encode::bulk(out, name);
    encode::integer(out, number.try_into().unwrap_or(i64::MAX));
}

/// Writes ascending slots as ranges. A range of one slot has one number.
fn write_slots(slots: impl Iterator<Item = u16>, out: &mut Vec<u8>) {
    let slots: Vec<i64> = slots.map(i64::from).collect();
    let runs: Vec<&[i64]> = slots.chunk_by(|slot, next| slot + 1 == *next).collect();
    encode::array_header(out, runs.len());
    for run in runs {
        let ends = match run {
            [first, .., last] => &[*first, *last][..],
            one => one,
        };
        encode::array_header(out, ends.len());
        for slot in ends {
            encode::integer(out, *slot);
        }
    }
}
