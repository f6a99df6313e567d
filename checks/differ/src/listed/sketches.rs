//! The listed differences of t-digests and of suggestions.

use flotilla_resp::Value;

use super::{Exchange, Rule};
use crate::Command;
use crate::reply::{number, text};

const ESTIMATES: [&str; 7] =
    ["BYRANK", "BYREVRANK", "CDF", "QUANTILE", "RANK", "REVRANK", "TRIMMED_MEAN"];

pub(super) const DIGEST_RULES: &[Rule] = &[
    Rule::adjusting(
        "compression by a read",
        "Redis compresses a t-digest for a read, and Flotilla only a copy. So `TDIGEST.INFO` \
         divides the observations differently between merged and unmerged ones, and estimates \
         after further additions may differ within their error bounds. The same holds after a \
         `TDIGEST.MERGE` over several shards.",
        compression_by_read,
    ),
    Rule::excusing(
        "one observation",
        "The estimates of a t-digest with one observation follow from that observation. Redis \
         answers as if the digest were empty.",
        has_one_observation,
    ),
    Rule::excusing(
        "digits of an observation",
        "`TDIGEST.MIN` and `MAX` print the fewest digits. Redis sometimes prints more for the same \
         number.",
        is_same_observation,
    ),
];

pub(super) const SUGGESTION_RULES: &[Rule] = &[Rule::adjusting(
    "missed and promoted suggestions",
    "`FT.SUGGET` finds all completions, and gives the top score only to the text that equals the \
     prefix in lower case. Redis misses some fuzzy completions, and the equal text if `MAX` others \
     have higher scores. It also gives the top score to a text that is equal in its first half.",
    missed_and_promoted,
)];

fn is_estimate(command: &Command) -> bool {
    ESTIMATES.iter().any(|verb| command.is(&format!("TDIGEST.{verb}")))
}

fn compression_by_read(exchange: &mut Exchange<'_>) {
    let key = exchange.command.text(1);
    let may_compress = |it: &Command| is_estimate(it) || it.is("TDIGEST.MERGE");
    let was_compressed = exchange.earlier.iter().any(|it| may_compress(it) && it.text(1) == key);
    if !was_compressed || !exchange.command.is("TDIGEST.INFO") {
        return;
    }
    let is_kept =
        |name: &Value| !text(name).contains("erged ") && text(name) != "Total compressions";
    for reply in exchange.both() {
        match reply {
            Value::Map(fields) => fields.retain(|(name, _)| is_kept(name)),
            Value::Array(words) => {
                *words = words.chunks(2).filter(|it| is_kept(&it[0])).flatten().cloned().collect();
            }
            _ => {}
        }
    }
}

fn has_one_observation(exchange: &Exchange<'_>) -> bool {
    let key = exchange.command.text(1);
    let additions = exchange.earlier.iter().filter(|it| it.is("TDIGEST.ADD") && it.text(1) == key);
    is_estimate(exchange.command) && additions.map(|it| it.args.len() - 2).sum::<usize>() == 1
}

fn is_same_observation(exchange: &Exchange<'_>) -> bool {
    let [ours, theirs] = [&exchange.ours, &exchange.theirs].map(|it| number(it).map(f64::to_bits));
    let is_extreme = exchange.command.is("TDIGEST.MIN") || exchange.command.is("TDIGEST.MAX");
    is_extreme && ours.is_some() && ours == theirs
}

fn missed_and_promoted(exchange: &mut Exchange<'_>) {
    let command = exchange.command;
    let (Value::Array(ours), Value::Array(theirs)) = (&mut exchange.ours, &mut exchange.theirs)
    else {
        return;
    };
    let width =
        1 + usize::from(command.has("WITHSCORES")) + usize::from(command.has("WITHPAYLOADS"));
    let count_max = command.option("MAX").and_then(|max| number(&Value::Bulk(max.into())));
    let is_full = ours.len().max(theirs.len()) / width == count_max.unwrap_or(5.0) as usize;
    let prefix = folded(command.text(2));

    let is_promoted = |row: &[Value]| is_half_equal(text(&row[0]), &prefix);
    let is_missed = |row: &[Value]| {
        let is_edited = command.has("FUZZY") && !folded(text(&row[0])).starts_with(&prefix);
        let is_pruned = is_full && text(&row[0]) == prefix;
        (is_edited || is_pruned) && !theirs.chunks(width).any(|other| other[0] == row[0])
    };
    let our_rows = ours.chunks(width).filter(|row| !is_promoted(row) && !is_missed(row));
    let mut our_rest: Vec<_> = our_rows.flatten().cloned().collect();
    let their_rows = theirs.chunks(width).filter(|row| !is_promoted(row));
    let mut their_rest: Vec<_> = their_rows.flatten().cloned().collect();
    // In a full reply, a disputed row takes the place of the last one.
    if is_full {
        let common_len = our_rest.len().min(their_rest.len());
        let dropped = ours.len() - our_rest.len() + theirs.len() - their_rest.len();
        if our_rest.len().abs_diff(their_rest.len()) <= dropped {
            our_rest.truncate(common_len);
            their_rest.truncate(common_len);
        }
    }
    *ours = our_rest;
    *theirs = their_rest;
}

/// Whether two texts of equal length differ only in the second half of their UTF-16.
fn is_half_equal(text: &str, prefix: &str) -> bool {
    let [one, other] =
        [text, prefix].map(|it| it.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>());
    let half = one.len() / 2;
    one != other && one.len() == other.len() && one[..half] == other[..half]
}

fn folded(text: &str) -> String {
    text.to_lowercase().replace('ß', "s").replace('ς', "σ")
}
