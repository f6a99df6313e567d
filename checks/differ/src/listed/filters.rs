//! The listed differences of Bloom filters.

use super::Rule;

pub(super) const RULES: &[Rule] = &[Rule::excusing(
    "no expansion",
    "`EXPANSION 0` means `NONSCALING`, as in Redis 8. Redis Stack 7.4 refuses it.",
    |exchange| exchange.command.option("EXPANSION") == Some("0"),
)];
