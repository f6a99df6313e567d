//! Checks on one table that a command touches only the keys that its row declares.
//!
//! Each request runs twice: with only its declared keys, and with a *bystander* under every other
//! argument that the syntax calls a key. The replies must be equal, the bystanders unchanged, and
//! no further key may appear. Rows name the exceptions: a route to whole shards, and the patterns
//! of `SORT`.

use std::collections::BTreeSet;

use flotilla_kv::command::{Route, Spec, resolve, split};
use flotilla_kv::{Args, Scope, ShardState, SlotSet};
use flotilla_shard::{FEATURE_LEVEL, SLOTS, Slot, slot_of};

use super::forms::{Form, Key, Words, encoded, keywords, rows};
use super::{Depth, Sweep, without_panic};
use crate::clock::right_ms;

/// So many requests of a command have nearly every pair of its options.
const DRAWN: usize = 300;
/// A shard's own check of ownership answers this to a write that the row has not declared.
pub(super) const REFUSED_WRITE: &str = "the write was refused";

/// A sweep for each command that a shard runs on keys.
pub(super) fn sweeps(depth: Depth) -> Vec<Sweep> {
    let sweep = |spec: &'static Spec| {
        Sweep::new(format!("keys/{}", spec.name), move || {
            sweep_row(spec, depth, Form::declared_keys)
        })
    };
    rows().filter(|spec| spec.route == Route::Keyed).map(sweep).collect()
}

fn sweep_row(
    spec: &'static Spec,
    depth: Depth,
    declared: fn(&Form) -> Vec<Key>,
) -> Result<usize, String> {
    let keywords = keywords(spec);
    let (tried, distorted) = if depth == Depth::Full { (DRAWN, 10) } else { (3, 1) };
    // Options can hide a key only in a command with several keys.
    let may_hide_key = !spec.has_one_key() && !keywords.is_empty();
    let forms = Form::draw(spec, if may_hide_key { DRAWN } else { tried });
    let mut cases = forms.clone();
    for (number, form) in forms.iter().enumerate() {
        let renamed = keywords.iter().map(|keyword| form.named_like(keyword, 1));
        cases.extend(
            renamed.filter(|it| number < tried || !bystanders(it, &declared(it)).is_empty()),
        );
        if may_hide_key && number < tried {
            cases.extend(keywords.iter().map(|keyword| form.named_like(keyword, usize::MAX)));
        }
    }
    cases.extend(forms.iter().take(distorted).flat_map(Form::distortions));
    let mut table = Table::new();
    for form in &cases {
        without_panic(|| check(&mut table, form, &declared(form)))
            .map_err(|reason| format!("{}: {reason}", form.text()))?;
    }
    Ok(cases.len())
}

fn bystanders(form: &Form, declared: &[Key]) -> BTreeSet<Key> {
    let named = form.key_positions().map(|at| (0, form.words[at].clone()));
    named.filter(|key| !declared.contains(key)).collect()
}

fn check(table: &mut Table, form: &Form, declared: &[Key]) -> Result<(), String> {
    let bystanders = bystanders(form, declared);
    let reply = table.try_form(form, declared, &BTreeSet::new())?;
    if bystanders.is_empty() {
        return Ok(());
    }
    let other = table.try_form(form, declared, &bystanders)?;
    if other != reply && !form.spec.reads_unnamed_keys(encoded(&form.words).as_args()) {
        return Err(format!("an undeclared key changes the reply from {reply:?} to {other:?}"));
    }
    Ok(())
}

/// The state of a shard that owns all slots, and has no keys between two requests.
struct Table {
    state: ShardState,
    owned: SlotSet,
}

impl Table {
    fn new() -> Self {
        let mut state = ShardState::new(1);
        state.set_level(FEATURE_LEVEL);
        Self { state, owned: SlotSet::from_ranges(&[(Slot(0), Slot(SLOTS - 1))]) }
    }

    /// Runs a request among these keys, and returns its reply.
    fn try_form(
        &mut self,
        form: &Form,
        declared: &[Key],
        bystanders: &BTreeSet<Key>,
    ) -> Result<String, String> {
        let keys = || declared.iter().chain(bystanders);
        for command in keys().flat_map(|(_, key)| form.key_setup(key)) {
            self.execute(0, &command);
        }
        let before = self.on_each("DUMP", bystanders);
        let reply = self.execute(0, &form.words);
        if reply.contains(REFUSED_WRITE) || self.on_each("DUMP", bystanders) != before {
            return Err("the command changes an undeclared key".to_owned());
        }
        self.on_each("DEL", keys());
        if !self.state.keyspace.is_empty() {
            return Err("the command creates an undeclared key".to_owned());
        }
        Ok(reply)
    }

    fn on_each<'a>(&mut self, name: &str, keys: impl IntoIterator<Item = &'a Key>) -> Vec<String> {
        let run = |(database, key): &Key| self.execute(*database, &vec![name.into(), key.clone()]);
        keys.into_iter().map(run).collect()
    }

    /// Executes a command as a node would send it. The reply is empty if a node would not.
    fn execute(&mut self, database: u8, words: &Words) -> String {
        let mut args = encoded(words);
        args.set_database(database);
        let args = args.as_args();
        match resolve(args) {
            Ok(spec) if spec.argument_error(args).is_some() => String::new(),
            Ok(spec) if spec.combine.is_some() => {
                let parts = split(spec, args).unwrap_or_default();
                parts.iter().map(|part| self.execute_whole(spec, part.args.as_args())).collect()
            }
            Ok(spec) => self.execute_whole(spec, args),
            Err(_) => String::new(),
        }
    }

    fn execute_whole(&mut self, spec: &Spec, args: Args<'_>) -> String {
        let slot = spec.keys(args).into_iter().flatten().next().map(|(_, key)| slot_of(key));
        let now_ms = right_ms(0);
        let scope = Scope { slot, now_ms, ttl_clock_ms: now_ms, owned: &self.owned };
        let mut reply = Vec::new();
        self.state.set_random_seed(1);
        self.state.write(&scope, args, &mut reply);
        reply.escape_ascii().to_string()
    }
}

#[cfg(test)]
mod tests {
    use flotilla_kv::command::find;

    use super::*;

    fn assert_found(name: &str, declared: fn(&Form) -> Vec<Key>) {
        let spec = find(name.as_bytes()).expect("a known command");
        let outcome = sweep_row(spec, Depth::Quick, declared);
        assert!(outcome.is_err_and(|reason| reason.contains("undeclared key")), "{name}");
    }

    #[test]
    fn row_that_omits_a_key_is_found() {
        for name in ["sinter", "rename", "zunionstore", "xread"] {
            assert_found(name, |form| form.declared_keys().into_iter().take(1).collect());
        }
    }

    #[test]
    fn row_that_takes_a_key_for_a_keyword_is_found() {
        for name in ["sort", "georadius", "georadiusbymember"] {
            assert_found(name, |form| {
                let last = form.words.windows(2).rfind(|pair| pair[0].starts_with(b"STORE"));
                let keys = form.words.get(1).into_iter().chain(last.map(|pair| &pair[1]));
                keys.map(|key| (0, key.clone())).collect()
            });
        }
    }

    #[test]
    fn row_that_ignores_a_repeated_option_is_found() {
        assert_found("copy", |form| {
            let mut first = form.clone();
            if first.words.get(3).is_some_and(|word| word == b"DB") {
                first.words.truncate(5);
            }
            first.declared_keys()
        });
    }

    /// A request that never finds its keys would pass the sweep untested.
    #[test]
    fn syntax_of_every_row_names_the_declared_keys() {
        for form in rows().flat_map(|spec| Form::draw(spec, 4)) {
            for (_, key) in form.declared_keys() {
                assert!(form.key_positions().any(|at| form.words[at] == key), "{}", form.text());
            }
        }
    }
}
