//! Writes requests, and wraps them in pipelines, transactions and scripts.

use std::collections::BTreeSet;

use crate::sweeps::forms::{Words, declared_keys, words};

/// Runs the commands in `ARGV`, each after the number of its words.
const SCRIPT: &str = "local at = 1 while at <= #ARGV do local last = at + ARGV[at] \
    redis.call(unpack(ARGV, at + 1, last)) at = last + 1 end";

/// The way in which a client sends several requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Manner {
    Pipeline,
    Transaction,
    Script,
}

impl Manner {
    pub(super) const ALL: [Self; 3] = [Self::Pipeline, Self::Transaction, Self::Script];

    pub(super) fn wrap(self, requests: Vec<Words>) -> Vec<Words> {
        match self {
            Self::Pipeline => requests,
            Self::Transaction => [vec![line("MULTI")], requests, vec![line("EXEC")]].concat(),
            Self::Script => {
                let keys: BTreeSet<_> = requests.iter().flat_map(declared_keys).collect();
                let mut call = words(&["EVAL", SCRIPT, &keys.len().to_string()]);
                call.extend(keys.into_iter().map(|(_, key)| key));
                for request in requests {
                    call.push(request.len().to_string().into());
                    call.extend(request);
                }
                vec![call]
            }
        }
    }
}

/// Splits a request at its spaces. A `~` stands for a space within a word, and `≈` for `=~`.
pub(super) fn line(text: &str) -> Words {
    text.split(' ').map(|word| word.replace('~', " ").replace('≈', "=~").into()).collect()
}

/// One request for each number below `count`, which replaces each `#`.
pub(super) fn numbered(text: &str, count: usize) -> Vec<Words> {
    (0..count).map(|number| line(&text.replace('#', &number.to_string()))).collect()
}

/// Joins `count` copies of an item, in which the copy's number replaces each `#`.
pub(super) fn series(item: &str, count: usize, separator: &str) -> String {
    let items: Vec<_> = (0..count).map(|it| item.replace('#', &it.to_string())).collect();
    items.join(separator)
}

/// The start of a request, for a finding.
pub(super) fn shown(request: &Words) -> String {
    let words = request.iter().take(12).map(|it| it[..it.len().min(20)].escape_ascii().to_string());
    words.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn script_declares_each_key_once() {
        let call = Manner::Script.wrap(numbered("SET k a~#", 2)).concat();
        assert_eq!(call[2..], line("1 k 3 SET k a~0 3 SET k a~1"));
    }
}
