//! The rows of the search commands. `since` is the version of Redis's search module.
//!
//! `commands/mod.rs` has the default columns, and the rules for rows.
//!
//! | route | who executes the command |
//! |---|---|
//! | `Search`, `Cursor` | the client's node asks the indexes of all shards, and merges the parts (`node-clients/search`) |
//! | `Meta` | the meta shard, which stores the definitions of indexes (`mod.rs`) |
//! | `Local` | the client's node |
//!
//! No row declares keys. For a search, and for a change with `Role::Index`, the node checks the
//! user's permissions against the key prefixes of the index instead.

use flotilla_search::Verb;

use super::{
    add_alias, alter, create, delete_alias, drop_index, dump_synonyms, list, list_aliases,
    unknown_option, update_alias, update_synonyms,
};
use crate::command::{
    Category, CursorVerb, Family, Flag, IndexChange, Local, Role, Route, Run, Spec,
};
use crate::commands::NODE;

/// The base of all rows here. A replica's indexes are no replicated state, and no entry may depend
/// on them. So no script may call a command of this family.
const READ: Spec = Spec {
    flag_list: &[Flag::ReadOnly, Flag::NoScript],
    categories: &[Category::Read, Category::Search, Category::Slow],
    family: Family::Search,
    level: 4,
    since: "1.0.0",
    ..NODE
};

/// A change of the definitions, through the log of the meta shard.
const CHANGE: Spec = Spec {
    flag_list: &[Flag::Write, Flag::NoScript],
    categories: &[Category::Write, Category::Search, Category::Slow],
    route: Route::Meta,
    ..READ
};

const DROP: Spec = Spec {
    arity: -2,
    categories: &[Category::Write, Category::Search, Category::Slow, Category::Dangerous],
    complexity: "O(1); if it deletes keys, O(N) in the number of keys in the database",
    difference: "To delete the keys, examines all keys of the database.",
    run: Run::Write(drop_index),
    ..CHANGE
};

const SET_ALIAS: Spec =
    Spec { arity: 3, role: Role::Index(IndexChange::Alias), syntax: "alias index", ..CHANGE };

const SOME_OPTIONS: &str = "Refuses [some options](#missing-commands) by name. \
    [Some results](search.md#differences-from-redis) differ.";

const CONFIG: Spec =
    Spec { flag_list: &[Flag::NoScript], categories: &[Category::Search, Category::Slow], ..READ };

const CONFIG_SUBCOMMANDS: &[Spec] = &[
    Spec {
        name: "ft.config|get",
        arity: 3,
        summary: "Returns the settings of search.",
        syntax: "option",
        difference: "Has only the settings that have a meaning here, and their values are fixed.",
        route: Route::Local(Local::SearchConfig),
        ..CONFIG
    },
    Spec {
        name: "ft.config|help",
        arity: -2,
        summary: "Describes the settings of search, or lists the subcommands.",
        syntax: "[option]",
        difference: "Has only the settings that have a meaning here, and their values are fixed.",
        route: Route::Local(Local::SearchConfig),
        ..CONFIG
    },
    Spec {
        name: "ft.config|set",
        arity: 4,
        summary: "Confirms that a setting of search has this value.",
        syntax: "option value",
        difference: "Has only the settings that have a meaning here, and their values are fixed.",
        route: Route::Local(Local::SearchConfig),
        ..CONFIG
    },
];

const OWN_CURSORS: &str = "Finds only the cursors of this user and this index.";

const CURSOR: Spec = Spec { level: 5, since: "1.1.0", ..READ };

const CURSOR_SUBCOMMANDS: &[Spec] = &[
    Spec {
        name: "ft.cursor|del",
        arity: 4,
        summary: "Deletes a cursor.",
        syntax: "index cursor",
        difference: OWN_CURSORS,
        route: Route::Cursor(CursorVerb::Delete),
        ..CURSOR
    },
    Spec {
        name: "ft.cursor|help",
        arity: -2,
        summary: "Lists the subcommands.",
        route: Route::Local(Local::Help),
        difference: OWN_CURSORS,
        level: 5,
        ..CONFIG
    },
    Spec {
        name: "ft.cursor|read",
        arity: -4,
        summary: "Returns the next page of an aggregation.",
        syntax: "index cursor [COUNT count]",
        complexity: "O(N) in the number of returned rows",
        difference: OWN_CURSORS,
        route: Route::Cursor(CursorVerb::Read),
        ..CURSOR
    },
];

pub(crate) const COMMANDS: &[Spec] = &[
    Spec {
        name: "ft._list",
        summary: "Returns the names of all indexes.",
        difference: "Sorts the names.",
        since: "2.0.0",
        complexity: "O(N) in the number of indexes",
        flag_list: &[Flag::NoScript],
        categories: &[Category::Read, Category::Search, Category::Slow],
        route: Route::Meta,
        run: Run::Read(list),
        ..READ
    },
    Spec {
        name: "ft.aggregate",
        arity: -3,
        summary: "Groups, sorts and transforms the documents that match a query.",
        syntax: "index query [LOAD count field [field ...]] [GROUPBY count property \
                 [property ...] [REDUCE function count [argument ...] [AS name]]] \
                 [APPLY expression AS name] [FILTER expression] \
                 [SORTBY count property [property ...]] [LIMIT offset count] \
                 [WITHCURSOR [COUNT count] [MAXIDLE milliseconds]] \
                 [PARAMS count name value [name value ...]] [DIALECT dialect]",
        since: "1.1.0",
        complexity: "O(N) in the number of matches",
        difference: SOME_OPTIONS,
        route: Route::Search(Verb::Aggregate),
        ..READ
    },
    Spec {
        name: "ft.aliasadd",
        summary: "Gives an index another name.",
        run: Run::Write(add_alias),
        ..SET_ALIAS
    },
    Spec {
        name: "ft.aliasdel",
        arity: 2,
        summary: "Deletes an alias.",
        syntax: "alias",
        run: Run::Write(delete_alias),
        ..SET_ALIAS
    },
    Spec {
        name: "ft.aliaslist",
        arity: 2,
        summary: "Returns the aliases of an index.",
        syntax: "index",
        since: "8.10.0",
        level: 5,
        complexity: "O(N) in the number of aliases",
        difference: "Needs no right to the keys of the index.",
        flag_list: &[Flag::NoScript],
        route: Route::Meta,
        run: Run::Read(list_aliases),
        ..READ
    },
    Spec {
        name: "ft.aliasupdate",
        summary: "Creates an alias, or points it to another index.",
        run: Run::Write(update_alias),
        ..SET_ALIAS
    },
    Spec {
        name: "ft.alter",
        arity: -6,
        role: Role::Index(IndexChange::Alter),
        summary: "Adds fields to an index.",
        syntax: "index SCHEMA ADD field [AS name] \
                 TEXT|TAG|NUMERIC|GEO|GEOSHAPE|VECTOR [option ...]",
        complexity: "O(N) in the number of keys, in the background",
        difference: "Builds the index anew. Meanwhile the old index answers, and a search that \
            uses a new field waits.",
        run: Run::Write(alter),
        ..CHANGE
    },
    Spec {
        name: "ft.config",
        arity: -2,
        summary: "A container for the settings of search.",
        subcommands: CONFIG_SUBCOMMANDS,
        ..CONFIG
    },
    Spec {
        name: "ft.create",
        arity: -5,
        role: Role::Index(IndexChange::Create),
        summary: "Creates an index of the hashes or JSON documents under some prefixes.",
        syntax: "index [ON HASH|JSON] [PREFIX count prefix [prefix ...]] SCHEMA field [AS name] \
                 TEXT|TAG|NUMERIC|GEO|GEOSHAPE|VECTOR [option ...]",
        complexity: "O(N) in the number of keys, in the background",
        difference: SOME_OPTIONS,
        run: Run::Write(create),
        ..CHANGE
    },
    Spec {
        name: "ft.cursor",
        arity: -2,
        summary: "A container for the cursors of aggregations.",
        subcommands: CURSOR_SUBCOMMANDS,
        level: 5,
        since: "1.1.0",
        ..CONFIG
    },
    Spec {
        name: "ft.drop",
        role: Role::Index(IndexChange::Drop { deletes_by_default: true }),
        summary: "Deletes an index, and by default its keys.",
        syntax: "index [KEEPDOCS]",
        argument_error: Some(|args| unknown_option(args, "KEEPDOCS")),
        ..DROP
    },
    Spec {
        name: "ft.dropindex",
        role: Role::Index(IndexChange::Drop { deletes_by_default: false }),
        summary: "Deletes an index, and with DD its keys.",
        syntax: "index [DD]",
        since: "2.0.0",
        argument_error: Some(|args| unknown_option(args, "DD")),
        ..DROP
    },
    Spec {
        name: "ft.hybrid",
        arity: -7,
        summary: "Fuses the ranks of a text query and a vector query.",
        syntax: "index SEARCH query VSIM field vector [LOAD count field [field ...]] \
                 [SORTBY count property [property ...]] [LIMIT offset count] \
                 [PARAMS count name value [name value ...]]",
        since: "8.4.0",
        level: 5,
        complexity: "O(N) in the number of matches",
        tips: &["nondeterministic_output"],
        difference: SOME_OPTIONS,
        route: Route::Search(Verb::Hybrid),
        ..READ
    },
    Spec {
        name: "ft.info",
        arity: 2,
        summary: "Returns the definition and the size of an index.",
        syntax: "index",
        difference: "Has Redis's entries in Redis's order. Sizes are those of Flotilla's \
                     structures, and the counters of structures that Flotilla lacks are zero.",
        tips: &["nondeterministic_output"],
        route: Route::Search(Verb::Info),
        ..READ
    },
    Spec {
        name: "ft.search",
        arity: -3,
        summary: "Returns the documents that match a query.",
        syntax: "index query [NOCONTENT] [VERBATIM] [WITHSCORES] [RETURN count field [field ...]] \
                 [SORTBY field [ASC|DESC]] [LIMIT offset count] \
                 [PARAMS count name value [name value ...]] [DIALECT dialect]",
        complexity: "O(N) in the number of matches",
        difference: SOME_OPTIONS,
        route: Route::Search(Verb::Search),
        ..READ
    },
    Spec {
        name: "ft.syndump",
        arity: 2,
        summary: "Returns the synonyms of an index, each with its groups.",
        syntax: "index",
        since: "1.2.0",
        level: 5,
        complexity: "O(N) in the number of synonyms",
        difference: "Needs no right to the keys of the index.",
        flag_list: &[Flag::NoScript],
        route: Route::Meta,
        run: Run::Read(dump_synonyms),
        ..READ
    },
    Spec {
        name: "ft.synupdate",
        arity: -4,
        role: Role::Index(IndexChange::Alter),
        summary: "Adds words to a group of synonyms.",
        syntax: "index group [SKIPINITIALSCAN] word [word ...]",
        since: "1.2.0",
        level: 5,
        complexity: "O(N) in the number of synonyms",
        difference: "Applies to all documents at once, also with `SKIPINITIALSCAN`.",
        run: Run::Write(update_synonyms),
        ..CHANGE
    },
    Spec {
        name: "ft.tagvals",
        arity: 3,
        summary: "Returns the distinct values of a tag field.",
        difference: "Sorts the tags, and has only those of live documents.",
        syntax: "index field",
        complexity: "O(N) in the number of values",
        categories: &[Category::Read, Category::Search, Category::Slow, Category::Dangerous],
        route: Route::Search(Verb::TagValues),
        ..READ
    },
];
