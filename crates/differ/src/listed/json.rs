//! The listed differences of the JSON commands.

use flotilla_resp::Value;

use super::{Exchange, Rule};
use crate::reply::text;

pub(super) const RULES: &[Rule] = &[
    Rule::adjusting(
        "order of members",
        "A deletion keeps the order of an object's members. RedisJSON moves the last member into \
         the gap.",
        order_of_members,
    )
    .ending_case(),
    Rule::excusing(
        "integer overflow",
        "An integer result beyond 64 bits is an error. In RedisJSON it wraps around.",
        |exchange| {
            exchange.command.name().starts_with("JSON.NUM") && text(&exchange.ours).contains("64")
        },
    ),
];

fn order_of_members(exchange: &mut Exchange<'_>) {
    let Some(previous) = exchange.earlier.last() else { return };
    if !["JSON.DEL", "JSON.FORGET", "JSON.MERGE"].iter().any(|name| previous.is(name)) {
        return;
    }
    for reply in exchange.both() {
        if let Ok(mut json) = serde_json::from_str::<serde_json::Value>(text(reply)) {
            json.sort_all_objects();
            *reply = Value::Bulk(json.to_string().into_bytes());
        }
    }
}
