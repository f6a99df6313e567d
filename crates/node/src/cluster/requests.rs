//! Reads an operator's request from the arguments of `FLOTILLA CHANGE`.

use flotilla_kv::Args;
use flotilla_shard::{NodeId, Request, Setting};

use crate::shards::max_memory::size_bytes;

pub(crate) const NOT_META_LEADER: &str =
    "TRYAGAIN this node does not lead shard 0: ask the node that does";
const USAGE: &str = "ERR usage: FLOTILLA CHANGE [DRYRUN] LEAVE node… | STAY node… | SET name value";

/// Returns the request and whether it is a dry run, or the text of an error reply.
pub(crate) fn change_request(args: Args<'_>) -> Result<(Request, bool), String> {
    let words = args.iter().skip(2).map(|word| String::from_utf8_lossy(word).to_lowercase());
    let words: Vec<String> = words.collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let rest = words.strip_prefix(&["dryrun"]);
    let request = match rest.unwrap_or(&words) {
        ["leave", nodes @ ..] if !nodes.is_empty() => Request::Leave(numbers(nodes)?),
        ["stay", nodes @ ..] if !nodes.is_empty() => Request::Stay(numbers(nodes)?),
        ["set", name, value] => Request::Set(setting(name, value)?),
        _ => return Err(USAGE.to_owned()),
    };
    Ok((request, rest.is_some()))
}

fn numbers(nodes: &[&str]) -> Result<Vec<NodeId>, String> {
    nodes.iter().map(|node| node.parse().map(NodeId).map_err(|_| USAGE.to_owned())).collect()
}

/// Parses a setting from its name and value, or returns the text of an error reply.
pub fn setting(name: &str, value: &str) -> Result<Setting, String> {
    let either = |yes: &str, no: &str| (value == yes || value == no).then_some(value == yes);
    let (setting, expected) = match name {
        "replicas" => (value.parse().ok().map(Setting::Replicas), "1, 3 or 5"),
        "replace-after" => {
            (millis(value).map(Setting::ReplaceAfter), "a time such as 30s, 5m or 1h")
        }
        "copy-rate" => {
            let rate = size_bytes(value).ok().filter(|rate| *rate >= 1 << 20);
            (rate.map(Setting::CopyRate), "bytes per second, at least 1mb")
        }
        "moves" => (either("on", "off").map(Setting::Moves), "on or off"),
        "leaders" => {
            (either("spread", "as-founded").map(Setting::SpreadLeaders), "spread or as-founded")
        }
        _ => {
            return Err(
                "ERR unknown setting: use one of replicas, replace-after, copy-rate, moves, \
                 leaders, leader-zone, reads, sentinel-name, shards, split-after and cache"
                    .to_owned(),
            );
        }
    };
    setting.ok_or_else(|| format!("ERR {name} is {expected}"))
}

/// Parses a duration into milliseconds; a number without a unit means seconds.
pub(crate) fn millis(text: &str) -> Option<u64> {
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let unit = match unit {
        "" | "s" => 1_000,
        "m" | "min" => 60_000,
        "h" => 3_600_000,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(unit)
}

#[cfg(test)]
mod tests {
    use flotilla_kv::ArgsBuf;

    use super::*;

    fn read(line: &str) -> Result<(Request, bool), String> {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        change_request(ArgsBuf::from_slices(&words).as_args())
    }

    #[test]
    fn requests_are_read_and_wrong_ones_explained() {
        let leave = Request::Leave(vec![NodeId(4), NodeId(5)]);
        assert_eq!(read("FLOTILLA CHANGE DryRun LEAVE 4 5"), Ok((leave, true)));
        let wait = Request::Set(Setting::ReplaceAfter(120_000));
        assert_eq!(read("FLOTILLA CHANGE SET replace-after 2m"), Ok((wait, false)));
        assert_eq!(read("FLOTILLA CHANGE SET moves maybe"), Err("ERR moves is on or off".into()));
        assert_eq!(read("FLOTILLA CHANGE LEAVE"), Err(USAGE.to_owned()));
    }
}
