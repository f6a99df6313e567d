//! The section `# Keysizes` of `INFO`: histograms of the lengths of values, in Redis 8.8's form.
//!
//! The leaders scan their keys for this section (`stats/key_scan.rs`). So only a client that names
//! the section gets it, and such an `INFO` is a control command (`control.rs`).

use std::collections::BTreeMap;

use flotilla_kv::Args;
use flotilla_node_base::event::PortKind;
use flotilla_node_io::transport::codec::{KeySizes, NodeReport};

use super::View;
use crate::connection::Client;
use crate::stats::key_scan::disjoint;
use crate::status::top::data_shards;

/// Each type with the name of its field, in Redis's order.
const FIELDS: [(&str, &str); 5] = [
    ("string", "distrib_strings_sizes"),
    ("list", "distrib_lists_items"),
    ("set", "distrib_sets_items"),
    ("zset", "distrib_zsets_items"),
    ("hash", "distrib_hashes_items"),
];

const NO_SCAN: &str = "ERR INFO keysizes waits for a scan of the keys, which is possible neither \
    in a script nor before all nodes are upgraded";

/// Whether the arguments of `INFO` name the section.
pub(super) fn is_named(args: Args<'_>) -> bool {
    args.iter().skip(1).any(|word| word.eq_ignore_ascii_case(b"keysizes"))
}

/// Whether a client's `INFO` gets the section.
pub(super) fn is_wanted(client: &Client) -> bool {
    client.port_kind() != PortKind::Sentinel && is_named(client.args())
}

/// The section's fields. An `Err` is the text of the client's error.
pub(super) fn fields(
    client: &Client,
    reports: &[NodeReport],
    view: &dyn View,
) -> Result<Vec<(String, String)>, String> {
    if reports.is_empty() {
        return Err(NO_SCAN.to_owned());
    }
    let reports = reports
        .iter()
        .filter_map(|it| if let NodeReport::KeySizes(it) = it { Some(it) } else { None });
    let all = data_shards(&view.status());
    let (reports, missing) = disjoint(reports, |it: &KeySizes| &it.shards, &all);
    // The cluster port counts only this node's shards.
    if let Some(shard) = missing.first().filter(|_| client.port_kind() == PortKind::Plain) {
        return Err(format!("TRYAGAIN shard {shard} has no leader within reach to count its keys"));
    }
    let mut histograms: BTreeMap<_, BTreeMap<u8, u64>> = BTreeMap::new();
    for bucket in reports.iter().flat_map(|report| &report.buckets) {
        let field = FIELDS.iter().enumerate().find(|(_, (name, _))| *name == bucket.type_name);
        let Some((order, (_, field))) = field else { continue };
        let histogram = histograms.entry((bucket.database, order, field)).or_default();
        let keys = histogram.entry(bucket.bits).or_default();
        *keys = keys.saturating_add(bucket.keys);
    }
    let lines = histograms.into_iter().map(|((database, _, field), histogram)| {
        let buckets = histogram.iter().map(|(bits, keys)| format!("{}={keys}", label(*bits)));
        (format!("db{database}_{field}"), buckets.collect::<Vec<_>>().join(","))
    });
    Ok(lines.collect())
}

/// The least length with this many bits, such as `512` or `4K`.
fn label(bits: u8) -> String {
    let Some(power) = bits.checked_sub(1) else { return "0".to_owned() };
    let unit = ["", "K", "M", "G", "T", "P"].get(usize::from(power / 10)).unwrap_or(&"E");
    format!("{}{unit}", 1 << (power % 10))
}
