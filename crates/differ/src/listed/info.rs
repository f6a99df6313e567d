//! The listed differences of the commands that describe indexes and settings.

use flotilla_resp::Value;

use super::{Exchange, Rule};

pub(super) const RULES: &[Rule] = &[Rule::adjusting(
    "order of names",
    "`FT._LIST` and `FT.TAGVALS` sort their replies. Redis has the order of its own structures.",
    order_of_names,
)];

fn order_of_names(exchange: &mut Exchange<'_>) {
    if !exchange.command.is("FT._LIST") && !exchange.command.is("FT.TAGVALS") {
        return;
    }
    if let Value::Array(names) | Value::Set(names) = &mut exchange.theirs {
        names.sort_by(|left, right| left.as_bytes().cmp(&right.as_bytes()));
    }
}
