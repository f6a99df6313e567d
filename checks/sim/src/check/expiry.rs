//! Expiry: a key expires only by its shard's replicated clock (P9). Clients see the value before
//! its time, and not after it, within the error of the clocks.
//!
//! This file checks that a value does not outlive its time. Linearizability checks that it does not
//! go early: its expiry is an operation that may happen once the shard's clock allows
//! (`shard_clock.rs`). The state hash checks that replicas agree. `phases/audits.rs` checks that
//! expiry is accurate again after the clocks are corrected.

use crate::clock::Micros;
use crate::history::{Call, KeyReply, Operation, Outcome};

/// Checks one key: a read that was sent more than `slack` after an acknowledged value's expiry must
/// not see the value. `life_of` returns a value's time to live. Returns the number of values that
/// had one.
pub fn check(
    operations: &[Operation],
    life_of: impl Fn(&[u8]) -> Option<Micros>,
    slack: Micros,
) -> Result<u64, String> {
    let mut judged = 0;
    for set in operations {
        let Call::Set(value) = &set.call else { continue };
        let Some(life) = life_of(value) else { continue };
        judged += 1;
        // An unanswered write takes effect at an unknown time, so its expiry is unknown.
        if !matches!(set.outcome, Outcome::Known(_)) {
            continue;
        }
        let until = set.returned + life + slack;
        let undead = operations.iter().find(|read| {
            let seen = match &read.outcome {
                Outcome::Known(KeyReply::Value(Some(seen))) => seen == value,
                _ => false,
            };
            seen && read.invoked > until
        });
        if let Some(read) = undead {
            return Err(format!(
                "{} was read {} ms after its time was up",
                value.escape_ascii(),
                (read.invoked - until + slack) / 1_000
            ));
        }
    }
    Ok(judged)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_not_read_long_after_its_time() {
        let operation = |call, invoked, outcome| Operation {
            call,
            invoked,
            returned: invoked + 10,
            outcome,
            connection: 0,
        };
        let value = b"v".to_vec();
        let set = operation(Call::Set(value.clone()), 0, Outcome::Known(KeyReply::Done));
        let read =
            |at| operation(Call::Get, at, Outcome::Known(KeyReply::Value(Some(value.clone()))));
        let life_of = |seen: &[u8]| (seen == b"v").then_some(100);
        assert_eq!(check(&[set.clone(), read(140)], life_of, 30), Ok(1));
        assert!(check(&[set.clone(), read(141)], life_of, 30).is_err());
        assert_eq!(check(&[set, read(999)], |_| None, 30), Ok(0));
    }
}
