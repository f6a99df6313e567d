//! The listed differences of Bloom filters.

use flotilla_resp::Value;

use super::{Exchange, Rule};

/// In the first chunk of `BF.SCANDUMP`: the offset of the first stage's bits per item, and the
/// length of a stage.
const BITS_PER_ITEM_AT: usize = 52;
const STAGE_BYTES: usize = 53;

/// A logarithm that is off by one unit in its last place moves a quotient by at most two.
const LAST_PLACES_MAX: u64 = 2;

pub(super) const RULES: &[Rule] = &[
    Rule::excusing(
        "no expansion",
        "`EXPANSION 0` means `NONSCALING`, as in Redis 8. Redis Stack 7.4 refuses it.",
        |exchange| exchange.command.option("EXPANSION") == Some("0"),
    ),
    Rule::adjusting(
        "bits per item",
        "The header of a dump has a logarithm of the error rate, which may differ in its last \
         digit. Redis takes that logarithm from its system's library.",
        bits_per_item,
    ),
];

fn bits_per_item(exchange: &mut Exchange<'_>) {
    if !exchange.command.is("BF.SCANDUMP") || exchange.command.text(2) != "0" {
        return;
    }
    let [Value::Array(ours), Value::Array(theirs)] = exchange.both() else { return };
    let ([_, Value::Bulk(ours)], [_, Value::Bulk(theirs)]) = (&mut ours[..], &theirs[..]) else {
        return;
    };
    for at in (BITS_PER_ITEM_AT..ours.len().min(theirs.len())).step_by(STAGE_BYTES) {
        if let (Some(our), Some(their)) = (ours[at..].first_chunk_mut(), theirs[at..].first_chunk())
            && u64::from_le_bytes(*our).abs_diff(u64::from_le_bytes(*their)) <= LAST_PLACES_MAX
        {
            *our = *their;
        }
    }
}
