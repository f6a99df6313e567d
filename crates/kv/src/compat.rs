//! The parts of the released API that Flotilla itself does not use.

pub(crate) mod commands;
pub(crate) mod scripts;

use crate::command::{Combine, Flag, Merge, Route, Spec};

/// The routing of a command: the node or the shards that execute the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// On the node alone, without a shard's log or read index.
    Node,
    /// A read of keys, or of shard 0 ([`Spec::is_of_meta`]).
    Read,
    /// A write of keys, or of shard 0.
    Write,
    /// A read of every shard as a whole. [`Spec::merge_of_shards`] may override the rule.
    EveryShardRead(Combine),
    /// A write of every shard as a whole.
    EveryShardWrite(Combine),
    /// A read of the one shard that owns the cursor's slot.
    Scan,
}

impl Spec {
    /// Whether Redis's flag of this name is set, e.g. `denyoom`.
    pub fn has_flag(&self, flag: &str) -> bool {
        self.flags.contains(&flag)
    }
}

/// The names of a command's flags, padded with empty names.
pub(crate) type FlagNames = [&'static str; 6];

/// Returns the storage behind the field `flags` of a row.
pub(crate) const fn flag_names(flags: &[Flag]) -> FlagNames {
    let (mut names, mut at) = ([""; _], 0);
    while at < flags.len() {
        names[at] = flags[at].name();
        at += 1;
    }
    names
}

/// Derives the fields `reach`, `flags` and `group` of a row from its typed columns.
pub(crate) const fn with_released_fields(row: &Spec, names: &'static [&'static str]) -> Spec {
    let flags = names.split_at(row.flag_list.len()).0;
    Spec { reach: reach_of(row), flags, group: row.family.name(), ..*row }
}

const fn reach_of(row: &Spec) -> Reach {
    match row.route {
        Route::Keyed | Route::Meta if row.is_write() => Reach::Write,
        Route::Keyed | Route::Meta => Reach::Read,
        Route::EveryShard(merge) => {
            // `Reach` can name only the general rules.
            let combine = if let Merge::Combine(it) = merge { it } else { Combine::Concat };
            if row.is_write() {
                Reach::EveryShardWrite(combine)
            } else {
                Reach::EveryShardRead(combine)
            }
        }
        Route::Scan => Reach::Scan,
        _ => Reach::Node,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::by_full_name;

    #[test]
    fn released_fields_keep_their_values() {
        let cases: [(&str, Reach, &[&str], &str); 6] = [
            ("zadd", Reach::Write, &["write", "denyoom", "fast"], "sorted-set"),
            ("randomkey", Reach::EveryShardRead(Combine::Concat), &["readonly"], "generic"),
            ("flushall", Reach::EveryShardWrite(Combine::AllOk), &["write"], "server"),
            ("scan", Reach::Scan, &["readonly"], "generic"),
            ("function|list", Reach::Read, &["noscript"], "scripting"),
            ("publish", Reach::Node, &["pubsub", "loading", "stale", "fast"], "pubsub"),
        ];
        for (name, reach, flags, group) in cases {
            let spec = by_full_name(name.as_bytes()).expect("the command is in the table");
            assert_eq!((spec.reach, spec.flags, spec.group), (reach, flags, group), "{name}");
        }
    }
}
