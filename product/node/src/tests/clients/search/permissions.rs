//! A change acts on the index whose rights were checked, whatever its name means by then.

use flotilla_node_base::event::ConnId;
use flotilla_shard::{FEATURE_LEVEL, META, ShardId};

use super::{CREATE, OTHER, ask};
use crate::testing::Host;

const STALL_MICROS: u64 = 30_000;
const REPLACE: &str = "FT.CREATE i PREFIX 1 e SCHEMA t TAG";

/// A node with the indexes `i` and `secret`, and the alias `a` of `i`. The client [`OTHER`] has
/// only the keys of `i`.
fn host() -> Host {
    let mut host = Host::knowing(FEATURE_LEVEL);
    ask(&mut host, &format!("{CREATE};FT.CREATE secret PREFIX 1 e SCHEMA t TAG;FT.ALIASADD a i"));
    ask(&mut host, "HSET d0 t x;HSET d1 t x;HSET d2 t x;HSET e0 t x");
    assert_eq!(ask(&mut host, "ACL SETUSER u on nopass +@search ~d*"), "+OK");
    host.ask_as(OTHER, "AUTH u any");
    host
}

pub(super) fn stall(host: &mut Host, shard: ShardId) {
    let replica = host.node.shards.replicas.get_mut(shard).expect("the shard exists");
    replica.deferred_until = Some(host.now.time + STALL_MICROS);
}

/// Lets the node admit the user's command before shard 0 applies the earlier changes, each of
/// which has its own client. Returns the user's reply.
fn race(host: &mut Host, earlier: &[&str], command: &str) -> String {
    stall(host, META);
    for (number, change) in (100..).zip(earlier) {
        host.ask_as(ConnId(number), change);
    }
    host.ask_as(OTHER, command);
    host.wait(4 * STALL_MICROS);
    host.take_answer_of(OTHER)
}

/// The indexes, their fields, and the index of each alias.
fn catalog(host: &Host) -> String {
    let catalog = host.node.shards.indexing.catalog();
    let indexes = catalog.indexes().map(|index| index.definition.words().join(&b' '));
    let aliases = catalog.aliases().map(|(alias, name)| [alias, name].join(&b'='));
    String::from_utf8(indexes.chain(aliases).collect::<Vec<_>>().join(&b';')).expect("it is text")
}

/// The catalog after these changes alone.
fn catalog_after(changes: &[&str]) -> String {
    let host = &mut host();
    ask(host, &changes.join(";"));
    catalog(host)
}

#[test]
fn change_is_refused_if_its_name_has_come_to_mean_a_forbidden_index() {
    let moved_alias = &["FT.ALIASUPDATE a secret"][..];
    let new_alias = &["FT.ALIASADD b secret"][..];
    let namesake = &["FT.DROPINDEX i", REPLACE][..];
    let alias_for_index = &["FT.DROPINDEX i", "FT.ALIASADD i secret"][..];
    let mut wrong = Vec::new();
    for (earlier, command) in [
        (moved_alias, "FT.DROPINDEX a"),
        (moved_alias, "FT.DROP a KEEPDOCS"),
        (moved_alias, "FT.ALTER a SCHEMA ADD n NUMERIC"),
        (moved_alias, "FT.ALIASDEL a"),
        (moved_alias, "FT.ALIASUPDATE a i"),
        (new_alias, "FT.ALIASDEL b"),
        (new_alias, "FT.ALIASUPDATE b i"),
        (namesake, "FT.DROPINDEX i"),
        (namesake, "FT.DROPINDEX i DD"),
        (namesake, "FT.ALTER i SCHEMA ADD n NUMERIC"),
        (namesake, "FT.ALIASADD b i"),
        (alias_for_index, "FT.DROPINDEX i"),
        (alias_for_index, "FT.DROPINDEX i DD"),
    ] {
        let host = &mut host();
        let reply = race(host, earlier, command);
        if !reply.starts_with('-') || catalog(host) != catalog_after(earlier) {
            wrong.push(format!("{earlier:?}, {command}: {reply}"));
        }
    }
    assert_eq!(wrong, [""; 0]);
}

#[test]
fn change_of_an_allowed_index_passes_both_checks() {
    for command in
        ["FT.DROPINDEX a", "FT.ALTER a SCHEMA ADD n NUMERIC", "FT.ALIASDEL a", "FT.ALIASADD b i"]
    {
        let host = &mut host();
        let earlier = "FT.ALTER i SCHEMA ADD m TAG";
        assert_eq!(race(host, &[earlier], command), "+OK\r\n", "{command}");
        assert_eq!(catalog(host), catalog_after(&[earlier, command]));
    }
}

#[test]
fn categories_forbid_what_they_forbid_in_redis() {
    let host = &mut host();
    let mut wrong = Vec::new();
    for (category, command) in [
        ("dangerous", "FT.TAGVALS i t"),
        ("dangerous", "FT.DROPINDEX i"),
        ("read", "FT.SEARCH i *"),
        ("read", "JSON.DEBUG MEMORY k"),
        ("read", "JSON.DEBUG HELP"),
    ] {
        ask(host, &format!("ACL SETUSER u ~* +@all -@{category}"));
        host.ask_as(OTHER, command);
        if !host.take_answer_of(OTHER).starts_with("-NOPERM") {
            wrong.push(command);
        }
    }
    assert_eq!(wrong, [""; 0]);
}

/// Redis 8 forbids this, but users of 0.4.0 rely on it.
#[test]
fn user_without_admin_lists_indexes() {
    let host = &mut host();
    ask(host, "ACL SETUSER u ~* +@all -@admin");
    for command in ["FT._LIST", "FT.CONFIG GET *"] {
        host.ask_as(OTHER, command);
        assert!(!host.take_answer_of(OTHER).starts_with('-'), "{command}");
    }
}

#[test]
fn aliases_are_listed() {
    let list = "FT.ALIASADD b i;FT.ALIASLIST i;FT.ALIASLIST secret;FT.ALIASLIST a";
    assert_eq!(ask(&mut host(), list), "+OK a b -Unknown index name");
}
