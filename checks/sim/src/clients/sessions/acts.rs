//! Finds the features that have acted in a call, by its replies.

use std::collections::BTreeMap;

use flotilla_resp::Value;

use super::{Pending, Sessions};
use crate::acts::Key;
use crate::cluster::{Cluster, actors_of_group};
use crate::features::Feature;
use crate::marks::Mark;
use crate::mixed::call::{Call, Item, Source};
use crate::mixed::composer::{Role, timeout_ms};
use crate::mixed::vocabulary::is_among;
use crate::mixed::{DATABASES, KeySet, Step, members};
use crate::pairs::Actors;

impl Sessions {
    /// Records the acts of a judged call. `ran` has the commands that ran, with their replies.
    pub(super) fn record_acts(
        &self,
        cluster: &mut Cluster,
        at: usize,
        pending: &Pending,
        ran: &[(Step, Option<Value>)],
        marks: &[Mark],
    ) {
        let session = &self.all[at];
        let machine = session.connection.machine;
        let is_login = matches!(&pending.call, Call::Greeting(step, None) if step.has_word("AUTH"));
        if marks.contains(&Mark::StrangerRefused) || (is_login && self.needs_password(cluster)) {
            cluster.record_now_on_machine(Feature::Password, machine);
        }
        let Some(generation) = self.generations.get(pending.generation) else { return };
        let key = |database, position: usize| {
            Key::new(database, generation.theme.keys.names[position].as_slice())
        };
        for ((database, position), actors) in actors_by_key(&pending.call, session.role, ran) {
            cluster.record_on_keys(actors, vec![key(database, position)], machine, pending.sent);
        }
        let has_ended = |mark: &Mark| matches!(mark, Mark::ScriptStopped | Mark::ScriptKilled);
        let had_trial = cluster.config.features.has(Feature::Kills)
            && (!ran.is_empty() || marks.iter().any(has_ended));
        for item in pending.call.items().iter().filter(|item| had_trial && item.is_long()) {
            let used: KeySet = item.steps().iter().fold(0, |all, step| all | step.keys);
            let keys: Vec<Key> = members(used).map(|position| key(0, position)).collect();
            cluster.record_in_shards(Feature::Kills, &keys, pending.sent);
        }
    }
}

/// The features that a call has applied to each key, by its database and its position.
fn actors_by_key(
    call: &Call,
    role: Role,
    ran: &[(Step, Option<Value>)],
) -> BTreeMap<(u8, usize), Actors> {
    let of_call = Actors::among(&[
        (Feature::Commands, true),
        (Feature::Transactions, matches!(call, Call::Transaction(..) | Call::Watch(_))),
        (Feature::Users, role == Role::Restricted),
    ]);
    let mut by_key = BTreeMap::new();
    for (step, _) in ran.iter().filter(|(_, reply)| !matches!(reply, Some(Value::Error(_)))) {
        let own = step.args.as_args().database();
        let crosses = is_among(step.spec, "move swapdb flushall") || step.has_word("DB");
        let may_block = matches!(call, Call::Single(Item::Command(_)));
        let of_step = Actors::among(&[
            (Feature::Expiry, step.lives_ms.is_some()),
            (Feature::Blocking, may_block && timeout_ms(step).is_some()),
            (Feature::Databases, own > 0 || (crosses && step.spec.name != "flushall")),
            (Feature::Flushes, step.is_flush()),
            (Feature::Search, step.is_search()),
        ]);
        let of_type = actors_of_group(step.spec.family.name());
        let actors = of_call.and(of_step).and(of_type).and(script_of(call, step));
        for database in (0..DATABASES as u8).filter(|it| crosses || *it == own) {
            for position in members(step.keys) {
                let all = by_key.entry((database, position)).or_insert(Actors::NONE);
                *all = all.and(actors);
            }
        }
    }
    by_key
}

/// The feature of the call's script that has this command, if there is one.
fn script_of(call: &Call, step: &Step) -> Actors {
    let is_same = |other: &Step| other.args.as_args().iter().eq(step.args.as_args().iter());
    let Some(Item::Script(script)) = call.items().iter().find(|it| it.steps().iter().any(is_same))
    else {
        return Actors::NONE;
    };
    match script.source {
        Source::Text { .. } | Source::Batched => Actors::of(Feature::Scripts),
        Source::Loaded | Source::Function => Actors::of(Feature::Functions),
    }
}
