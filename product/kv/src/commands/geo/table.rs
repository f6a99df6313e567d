//! The rows of the geospatial commands.
//!
//! `commands/mod.rs` has the default columns, and the rules for rows.
//!
//! `effect` says how a Redis replica repeats a write. By default the replica gets the command
//! itself. A search that stores its result sends the result instead (`Effect::Value`), since Redis
//! may compute other distances.

use super::search;
use crate::command::{
    Category, Effect, Event, Events, Family, Flag, FurtherKeys, KeyFlag, Run, Spec,
};
use crate::commands::{READ, WRITE, geo};

const READ_GEO: Spec = Spec {
    family: Family::Geo,
    level: 1,
    flag_list: &[Flag::ReadOnly],
    categories: &[Category::Read, Category::Geo, Category::Slow],
    ..READ
};

const GROW: Spec = Spec {
    family: Family::Geo,
    level: 1,
    flag_list: &[Flag::Write, Flag::DenyOom],
    categories: &[Category::Write, Category::Geo, Category::Slow],
    ..WRITE
};

/// A search that may name a key to store its result in. As in Redis, the command is a write even
/// without that key.
const STORE_RADIUS: Spec = Spec {
    flag_list: &[Flag::Write, Flag::DenyOom, Flag::MovableKeys],
    key_flag_list: &[KeyFlag::ReadOnly, KeyFlag::Access],
    other_key_flag_list: &[KeyFlag::Overwrite, KeyFlag::Update],
    ..GROW
};

/// The family's rows, by name.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec {
        name: "geoadd",
        arity: -5,
        summary: "Sets the coordinates of members and returns the number of new members.",
        syntax: "key [NX | XX] [CH] longitude latitude member [longitude latitude member ...]",
        since: "3.2.0",
        complexity: "O(log N) for each member",
        run: Run::Write(geo::geoadd),
        events: Events::Each(Event::Change("zadd")),
        ..GROW
    },
    Spec {
        name: "geodist",
        arity: -4,
        summary: "Returns the distance between two members.",
        syntax: "key member1 member2 [M | KM | FT | MI]",
        since: "3.2.0",
        run: Run::Read(geo::geodist),
        ..READ_GEO
    },
    Spec {
        name: "geohash",
        arity: -2,
        summary: "Returns the geohashes of members.",
        syntax: "key [member [member ...]]",
        since: "3.2.0",
        complexity: "O(N) in the number of members named",
        run: Run::Read(geo::geohash),
        ..READ_GEO
    },
    Spec {
        name: "geopos",
        arity: -2,
        summary: "Returns the longitude and latitude of members.",
        syntax: "key [member [member ...]]",
        since: "3.2.0",
        complexity: "O(N) in the number of members named",
        replies_by_protocol: true,
        run: Run::Read(geo::geopos),
        ..READ_GEO
    },
    Spec {
        name: "georadius",
        arity: -6,
        further_keys: FurtherKeys::After(6, &["store", "storedist"]),
        summary: "Returns or stores the members within a radius of a point.",
        syntax: "key longitude latitude radius <M | KM | FT | MI> [ASC | DESC] [COUNT count \
                 [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH] [STORE key | STOREDIST key]",
        since: "3.2.0",
        complexity: "O(N + log M) for N places in the cells around the shape",
        difference: "The last two digits of a stored distance may differ.",
        effect: Effect::Value,
        run: Run::Write(search::georadius),
        events: Events::Each(Event::Change("georadiusstore")),
        ..STORE_RADIUS
    },
    Spec {
        name: "georadius_ro",
        arity: -6,
        summary: "Returns the members within a radius of a point.",
        syntax: "key longitude latitude radius <M | KM | FT | MI> [ASC | DESC] [COUNT count \
                 [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]",
        since: "3.2.10",
        complexity: "O(N + log M) for N places in the cells around the shape",
        run: Run::Read(search::georadius_ro),
        ..READ_GEO
    },
    Spec {
        name: "georadiusbymember",
        arity: -5,
        further_keys: FurtherKeys::After(5, &["store", "storedist"]),
        summary: "Returns or stores the members within a radius of a member.",
        syntax: "key member radius <M | KM | FT | MI> [ASC | DESC] [COUNT count [ANY]] \
                 [WITHCOORD] [WITHDIST] [WITHHASH] [STORE key | STOREDIST key]",
        since: "3.2.0",
        complexity: "O(N + log M) for N places in the cells around the shape",
        difference: "The last two digits of a stored distance may differ.",
        effect: Effect::Value,
        run: Run::Write(search::georadiusbymember),
        events: Events::Each(Event::Change("georadiusstore")),
        ..STORE_RADIUS
    },
    Spec {
        name: "georadiusbymember_ro",
        arity: -5,
        summary: "Returns the members within a radius of a member.",
        syntax: "key member radius <M | KM | FT | MI> [ASC | DESC] [COUNT count [ANY]] \
                 [WITHCOORD] [WITHDIST] [WITHHASH]",
        since: "3.2.10",
        complexity: "O(N + log M) for N places in the cells around the shape",
        run: Run::Read(search::georadiusbymember_ro),
        ..READ_GEO
    },
    Spec {
        name: "geosearch",
        arity: -7,
        summary: "Returns the members in a circle or a rectangle.",
        syntax: "key <FROMMEMBER member | FROMLONLAT longitude latitude> <BYRADIUS radius <M | \
                 KM | FT | MI> | BYBOX width height <M | KM | FT | MI>> [ASC | DESC] [COUNT \
                 count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]",
        since: "6.2.0",
        complexity: "O(N + log M) for N places in the cells around the shape",
        run: Run::Read(search::geosearch),
        ..READ_GEO
    },
    Spec {
        name: "geosearchstore",
        arity: -8,
        last_key: 2,
        key_flag_list: &[KeyFlag::Overwrite, KeyFlag::Update],
        other_key_flag_list: &[KeyFlag::ReadOnly, KeyFlag::Access],
        summary: "Stores the members in a circle or a rectangle.",
        syntax: "destination source <FROMMEMBER member | FROMLONLAT longitude latitude> \
                 <BYRADIUS radius <M | KM | FT | MI> | BYBOX width height <M | KM | FT | MI>> \
                 [ASC | DESC] [COUNT count [ANY]] [STOREDIST]",
        since: "6.2.0",
        complexity: "O(N + log M) for N places in the cells around the shape",
        difference: "The last two digits of a stored distance may differ.",
        effect: Effect::Value,
        run: Run::Write(search::geosearchstore),
        events: Events::Destination(1, "geosearchstore"),
        ..GROW
    },
];
