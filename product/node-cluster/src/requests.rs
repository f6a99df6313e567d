//! Reads an operator's request from the arguments of `FLOTILLA CHANGE`: that nodes leave or stay,
//! or that a setting of the cluster map changes.
//!
//! This module only parses. The meta shard's leader checks the request and commits it with the next
//! map (`planning.rs`). Tools read the error texts, and repeat a request after `TRYAGAIN`.

use flotilla_kv::Args;
use flotilla_shard::{NodeId, Request, Setting};

use super::settings::{ClusterSetting, SettingStore};

/// The refusal of a request that only the meta shard's leader can carry out.
pub const NOT_META_LEADER: &str =
    "TRYAGAIN this node does not lead shard 0: ask the node that does";
const USAGE: &str = "ERR usage: FLOTILLA CHANGE [DRYRUN] LEAVE node… | STAY node… | SET name value";

/// Returns the request and whether it is a dry run, or the text of an error reply.
pub fn change_request(args: Args<'_>) -> Result<(Request, bool), String> {
    let words = lowercase_words(args);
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

/// The words after `FLOTILLA CHANGE`.
pub(crate) fn lowercase_words(args: Args<'_>) -> Vec<String> {
    args.iter().skip(2).map(|word| String::from_utf8_lossy(word).to_lowercase()).collect()
}

fn numbers(nodes: &[&str]) -> Result<Vec<NodeId>, String> {
    nodes.iter().map(|node| node.parse().map(NodeId).map_err(|_| USAGE.to_owned())).collect()
}

/// Parses a setting of the cluster map, or returns the text of an error reply.
fn setting(name: &str, value: &str) -> Result<Setting, String> {
    let row = ClusterSetting::find(name)?;
    match row.store {
        SettingStore::Map { parse, .. } => parse(value).ok_or_else(|| row.wrong_value()),
        // `node-sharding` answers these requests before they get here.
        SettingStore::Sharding { .. } => Err(USAGE.to_owned()),
    }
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
