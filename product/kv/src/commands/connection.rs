//! The rows of the commands about a client's connection. This file has no behaviour: the client's
//! node answers (`node-clients/local`), and no shard sees these commands.
//!
//! `commands/mod.rs` has the default columns, and the rules for rows.
//!
//! `passwords` names the arguments that logs must not show.

use super::NODE;
use crate::command::{Category, ClientVerb, Family, Flag, Local, Passwords, Route, Spec};

/// The template of a command that a client may send before it has authenticated. A row with its own
/// `flag_list` lacks `NoAuth`, and so needs a login.
const ALWAYS: Spec = Spec {
    flag_list: &[
        Flag::NoScript,
        Flag::Loading,
        Flag::Stale,
        Flag::Fast,
        Flag::NoAuth,
        Flag::AllowBusy,
    ],
    categories: &[Category::Fast, Category::Connection],
    family: Family::Connection,
    ..NODE
};

/// The template of a subcommand of `CLIENT` that concerns only the sender's connection.
const CLIENT: Spec = Spec {
    arity: 2,
    flag_list: &[Flag::NoScript, Flag::Loading, Flag::Stale],
    categories: &[Category::Slow, Category::Connection],
    family: Family::Connection,
    ..NODE
};

/// The template of a subcommand of `CLIENT` for administrators.
const CLIENT_ADMIN: Spec = Spec {
    flag_list: &[Flag::Admin, Flag::NoScript, Flag::Loading, Flag::Stale],
    categories: &[Category::Admin, Category::Slow, Category::Dangerous, Category::Connection],
    ..CLIENT
};

/// The family's rows, by name.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec {
        name: "auth",
        arity: -2,
        summary: "Authenticates the connection.",
        syntax: "[username] password",
        since: "1.0.0",
        route: Route::Local(Local::Auth),
        passwords: Passwords::All,
        ..ALWAYS
    },
    Spec {
        name: "client",
        arity: -2,
        categories: &[Category::Slow],
        summary: "Inspects and configures client connections.",
        syntax: "subcommand [argument ...]",
        since: "2.4.0",
        family: Family::Connection,
        complexity: "Depends on the subcommand",
        subcommands: CLIENT_COMMANDS,
        ..NODE
    },
    Spec {
        name: "echo",
        arity: 2,
        flag_list: &[Flag::Loading, Flag::Stale, Flag::Fast],
        summary: "Returns its argument.",
        syntax: "message",
        since: "1.0.0",
        route: Route::Local(Local::Echo),
        ..ALWAYS
    },
    Spec {
        name: "hello",
        arity: -1,
        summary: "Selects the protocol version and returns server information.",
        syntax: "[protover [AUTH username password] [SETNAME clientname]]",
        since: "6.0.0",
        route: Route::Local(Local::Hello),
        passwords: Passwords::AfterAuth,
        ..ALWAYS
    },
    Spec {
        name: "ping",
        arity: -1,
        flag_list: &[Flag::Fast],
        tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
        summary: "Returns PONG, or the argument if there is one.",
        syntax: "[message]",
        since: "1.0.0",
        route: Route::Local(Local::Ping),
        ..ALWAYS
    },
    Spec {
        name: "quit",
        arity: -1,
        summary: "Closes the connection after sending all pending replies.",
        since: "1.0.0",
        route: Route::Local(Local::Quit),
        ..ALWAYS
    },
    Spec {
        name: "reset",
        summary: "Restores the connection's initial state.",
        since: "6.2.0",
        route: Route::Local(Local::Reset),
        ..ALWAYS
    },
    Spec {
        name: "select",
        arity: 2,
        flag_list: &[Flag::Loading, Flag::Stale, Flag::Fast],
        summary: "Switches the connection to another database.",
        syntax: "index",
        since: "1.0.0",
        difference: "The cluster port has only database 0.",
        route: Route::Local(Local::Select),
        ..ALWAYS
    },
];

const CLIENT_COMMANDS: &[Spec] = &[
    Spec {
        name: "client|caching",
        arity: 3,
        summary: "Turns client-side caching on or off for the keys of the next command.",
        syntax: "YES | NO",
        since: "6.0.0",
        route: Route::Local(Local::Client(ClientVerb::Caching)),
        ..CLIENT
    },
    Spec {
        name: "client|getname",
        summary: "Returns the connection's name.",
        since: "2.6.9",
        route: Route::Local(Local::Client(ClientVerb::GetName)),
        ..CLIENT
    },
    Spec {
        name: "client|getredir",
        summary: "Returns the ID of the client that receives invalidation messages.",
        since: "6.0.0",
        route: Route::Local(Local::Client(ClientVerb::GetRedir)),
        ..CLIENT
    },
    Spec {
        name: "client|help",
        flag_list: &[Flag::Loading, Flag::Stale],
        summary: "Lists the subcommands.",
        since: "5.0.0",
        route: Route::Local(Local::Help),
        ..CLIENT
    },
    Spec {
        name: "client|id",
        summary: "Returns the connection's ID.",
        since: "5.0.0",
        difference: "IDs are unique in the cluster, and increase within one node. They have 13 \
                     digits or more.",
        route: Route::Local(Local::Client(ClientVerb::Id)),
        ..CLIENT
    },
    Spec {
        name: "client|info",
        tips: &["nondeterministic_output"],
        summary: "Describes the connection.",
        since: "6.2.0",
        difference: "Returns only the fields that apply to Flotilla.",
        route: Route::Local(Local::Client(ClientVerb::Info)),
        ..CLIENT
    },
    Spec {
        name: "client|kill",
        arity: -3,
        summary: "Closes connections.",
        syntax: "ip:port | [ID client-id] [TYPE NORMAL | MASTER | REPLICA | PUBSUB] [USER \
                 username] [ADDR ip:port] [LADDR ip:port] [SKIPME YES | NO] [MAXAGE seconds]",
        since: "2.4.0",
        complexity: "O(N) in the number of connections",
        difference: "Covers all nodes; on the cluster port, only this node.",
        route: Route::Local(Local::Client(ClientVerb::Kill)),
        ..CLIENT_ADMIN
    },
    Spec {
        name: "client|list",
        arity: -2,
        tips: &["nondeterministic_output"],
        summary: "Describes the client connections.",
        syntax: "[TYPE NORMAL | MASTER | REPLICA | PUBSUB] [ID client-id [client-id ...]]",
        since: "2.4.0",
        complexity: "O(N) in the number of connections",
        difference: "Covers all nodes; on the cluster port, only this node. Returns only the \
                     fields that apply to Flotilla.",
        route: Route::Local(Local::Client(ClientVerb::List)),
        ..CLIENT_ADMIN
    },
    Spec {
        name: "client|no-evict",
        arity: 3,
        summary: "Exempts the connection from client eviction.",
        syntax: "ON | OFF",
        since: "7.0.0",
        difference: "Has no effect: `maxmemory-clients` may close any connection that subscribes, \
                     monitors, or has stopped reading its replies.",
        route: Route::Local(Local::Client(ClientVerb::NoEvict)),
        ..CLIENT_ADMIN
    },
    Spec {
        name: "client|no-touch",
        arity: 3,
        summary: "Stops the connection's commands from updating the access time of keys.",
        syntax: "ON | OFF",
        since: "7.2.0",
        difference: "Has no effect: the client's commands still count as accesses for `OBJECT \
                     IDLETIME`.",
        route: Route::Local(Local::Client(ClientVerb::NoTouch)),
        ..CLIENT
    },
    Spec {
        name: "client|pause",
        arity: -3,
        summary: "Delays all commands, or only writes, for a number of milliseconds.",
        syntax: "timeout [WRITE | ALL]",
        since: "3.0.0",
        difference: "Covers all nodes; on the cluster port, only this node. `CLIENT UNPAUSE` is \
                     never delayed, and keys still expire during the pause.",
        route: Route::Local(Local::Client(ClientVerb::Pause)),
        ..CLIENT_ADMIN
    },
    Spec {
        name: "client|reply",
        arity: 3,
        summary: "Turns replies on or off, or skips the reply to the next command.",
        syntax: "ON | OFF | SKIP",
        since: "3.2.0",
        route: Route::Local(Local::Client(ClientVerb::Reply)),
        ..CLIENT
    },
    Spec {
        name: "client|setinfo",
        arity: 4,
        summary: "Records the name or version of the client library.",
        syntax: "LIB-NAME libname | LIB-VER libver",
        since: "7.2.0",
        difference: "The value is limited to 256 bytes.",
        route: Route::Local(Local::Client(ClientVerb::SetInfo)),
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        ..CLIENT
    },
    Spec {
        name: "client|setname",
        arity: 3,
        summary: "Sets the connection's name.",
        syntax: "connection-name",
        since: "2.6.9",
        difference: "The value is limited to 256 bytes.",
        route: Route::Local(Local::Client(ClientVerb::SetName)),
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        ..CLIENT
    },
    Spec {
        name: "client|tracking",
        arity: -3,
        summary: "Turns invalidation messages for client-side caching on or off.",
        syntax: "ON | OFF [REDIRECT client-id] [PREFIX prefix [PREFIX prefix ...]] [BCAST] [OPTIN] \
                 [OPTOUT] [NOLOOP]",
        since: "6.0.0",
        difference: "`REDIRECT` names a client of the same node. A new leader or a broken link \
                     sends the null invalidation. A script's first read of an undeclared key is \
                     followed by an invalidation. `NOLOOP` may report a client's own write over \
                     several shards.",
        route: Route::Local(Local::Client(ClientVerb::Tracking)),
        ..CLIENT
    },
    Spec {
        name: "client|trackinginfo",
        summary: "Returns the connection's client-side caching state.",
        since: "6.2.0",
        route: Route::Local(Local::Client(ClientVerb::TrackingInfo)),
        ..CLIENT
    },
    Spec {
        name: "client|unblock",
        arity: -3,
        summary: "Wakes a client that is waiting in a blocking command such as BLPOP.",
        syntax: "client-id [TIMEOUT | ERROR]",
        since: "5.0.0",
        difference: "Covers all nodes; on the cluster port, only this node.",
        route: Route::Local(Local::Client(ClientVerb::Unblock)),
        ..CLIENT_ADMIN
    },
    Spec {
        name: "client|unpause",
        summary: "Ends `CLIENT PAUSE`.",
        since: "6.2.0",
        difference: "Covers all nodes; on the cluster port, only this node.",
        route: Route::Local(Local::Client(ClientVerb::Unpause)),
        ..CLIENT_ADMIN
    },
];
