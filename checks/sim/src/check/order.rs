//! Order per connection: the commands of one connection take effect in the order sent, per shard,
//! through forwarding and retries (P8).
//!
//! Linearizability covers only writes with known outcomes. This check needs no search and covers
//! all writes: the tokens that one connection has appended to a key are in the final value in the
//! order sent, and the returned lengths grow.

use std::collections::BTreeMap;

use crate::history::{Call, KeyReply, KeyState, Operation, Outcome};

/// Checks one key by its final value. Returns the number of pairs of writes compared.
pub fn check(operations: &[Operation], last: &KeyState) -> Result<u64, String> {
    let value = last.as_deref().unwrap_or_default();
    let mut compared = 0;
    let mut latest: BTreeMap<u64, (usize, i64)> = BTreeMap::new();
    let told = |outcome: &Outcome| match outcome {
        Outcome::Known(KeyReply::Number(length)) => Some(Some(*length)),
        Outcome::Unknown => Some(None),
        Outcome::Known(_) | Outcome::Refused => None,
    };
    for operation in operations {
        let (Call::Append(token), Some(length)) = (&operation.call, told(&operation.outcome))
        else {
            continue;
        };
        let Some(place) = find(value, token) else { continue };
        let (before, shorter) = latest.get(&operation.connection).copied().unwrap_or((0, 0));
        let length = length.unwrap_or(shorter + 1);
        if latest.insert(operation.connection, (place, length)).is_some() {
            compared += 1;
            if place < before || length <= shorter {
                return Err(format!(
                    "token {} is out of its connection's order",
                    token.escape_ascii()
                ));
            }
        }
    }
    Ok(compared)
}

fn find(value: &[u8], token: &[u8]) -> Option<usize> {
    let mut at = 0;
    for piece in value.split_inclusive(|&byte| byte == b';') {
        if piece == token {
            return Some(at);
        }
        at += piece.len();
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_one_connection_appends_stays_in_order() {
        let append = |number: i64, connection, length| Operation {
            call: Call::Append(format!("t{number};").into_bytes()),
            invoked: number as u64,
            returned: number as u64 + 9,
            outcome: Outcome::Known(KeyReply::Number(length)),
            connection,
        };
        let last = Some(b"t2;t1;t3;".to_vec());
        let apart = [append(1, 1, 6), append(2, 2, 3), append(3, 1, 9)];
        assert_eq!(check(&apart, &last), Ok(1));
        let together = [append(1, 1, 6), append(2, 1, 3), append(3, 1, 9)];
        assert!(check(&together, &last).is_err());
        let unknown = Operation { outcome: Outcome::Unknown, ..append(1, 1, 0) };
        assert!(check(&[unknown, append(2, 1, 3)], &last).is_err(), "given up, and done later");
    }
}
