//! Generates `docs/settings.md` from the table of settings and the flags, and fails if the page is
//! stale.

use std::fmt::Write as _;
use std::path::Path;

use flotilla_server::{SETTINGS, Setting, SettingScope};

use super::{ServeFlags, keyed};

const HEAD: &str = "# Settings

`cargo xtask update` generates this page from the table of settings and from the flags.

A setting has the same name in `CONFIG GET`, in `CONFIG SET`, and in the file and the flags of
[`flotilla redis-server`](redis-server.md). For `serve` and `run` that name is a flag, a key in the
file of `--config`, and a [variable](operations.md#flags-of-flotilla-serve-and-run).

`CONFIG REWRITE` writes a node's changes into its file, so that they survive a restart. Comments and
other lines stay. A flag still overrides the file at the next start.

```console
$ redis-cli -p 7000 CONFIG SET timeout 300
OK
$ redis-cli -p 7000 CONFIG REWRITE
OK
$ tail -n 1 /etc/flotilla.toml
timeout = \"300\"
```

## Settings of one node

`CONFIG SET` changes the connected node, until its next start.
";

const OF_CLUSTER: &str = "
## Settings of the cluster

`CONFIG SET` changes all nodes. The policy and the password survive restarts, even if no file has
them. `notify-keyspace-events` lasts only while at least one node runs. A node that starts with one
of these settings sets it for the whole cluster. `serve` and `run` take the password from
`--password-file` only.

A `CONFIG SET` that fails changes none of its settings. After `UNCERTAIN`, the node keeps its new
settings, and the password or the policy may or may not have changed.
";

const OF_SET: &str = "
## Settings of `flotilla set`

`flotilla set` lists the settings, and `flotilla set NAME VALUE` changes one for the whole cluster:

| setting | means | default |
|---|---|---|
| `shards` | the [number of shards](sharding.md), or `auto` | `auto` |
| `split-after` | how long the nodes must stay the same before `auto` splits | `10m` |
| `replicas` | voters of each shard: 1, 3 or 5 | 3 |
| `replace-after` | how long a node may be silent before its replicas are replaced | `5m` |
| `copy-rate` | bytes per second at which a node copies replicas; faster if a copy would fall \
behind the writes | `64mb` |
| `moves` | `off` starts no more moves of replicas; a join, a leave or `set replicas` turns them \
on | `on` |
| `leaders` | `spread` over the nodes, or `as-founded`: the preferred leaders of the cluster's \
first start | `spread` |
| `leader-zone` | the [zone](deploy.md#zones) whose nodes lead, or `off` | `off` |
| `reads` | `quorum`, or `lease` for [reads at the local replica](guarantees.md#read-leases) | \
`quorum` |
| `sentinel-name` | the master name for [Sentinel clients](clients.md#failover-with-sentinel) | \
`mymaster` |
| `max-search-timeout` | the most work that the [`TIMEOUT` of a search](search.md#guarantees) may \
ask for, from `1s` to `10m` | `30s` |

On a terminal, `set` asks before `replicas 1`, `replace-after 0` and more than 128 shards; `--yes`
skips the question. [Caches](caches.md) describes `flotilla set cache` and `flotilla set quota`.
";

const OF_START: &str = "
## Settings at the start of `redis-server`

`CONFIG GET` shows these, and a change needs a restart. Defaults are in brackets.
";

const OF_SERVE: &str = "
## Flags of `serve`

These are also directives of `redis-server`, which has its own `port`, `bind` and `tls-port`.
`CONFIG GET` shows those that have a value, and a change needs a restart.

| flag | means |
|---|---|
";

fn rows(scope: SettingScope) -> impl Iterator<Item = &'static Setting> {
    SETTINGS.iter().filter(move |setting| setting.scope == scope)
}

fn table(scope: SettingScope) -> String {
    let mut text = "\n| setting | means |\n|---|---|\n".to_owned();
    for setting in rows(scope) {
        let flag = setting.flag.map_or_default(|it| format!(" (`--{it}` of `serve`)"));
        let default = setting.default.filter(|it| setting.is_changeable() && !it.is_empty());
        let default = default.map_or_default(|it| format!(" [default: {it}]"));
        _ = writeln!(text, "| `{}`{flag} | {}{default} |", setting.name, setting.summary);
    }
    text
}

fn names(scope: SettingScope) -> String {
    rows(scope).map(|setting| format!("`{}`", setting.name)).collect::<Vec<_>>().join(", ")
}

#[test]
fn the_page_of_settings_matches_the_table() {
    use SettingScope::{Cluster, Fixed, Node, Start, Stored};
    let mut page = [
        HEAD,
        &table(Node),
        OF_CLUSTER,
        &table(Cluster),
        OF_SET,
        OF_START,
        &table(Start),
        OF_SERVE,
    ]
    .concat();
    let flags = ServeFlags::new();
    for (key, arg) in keyed(&flags.0).filter(|(_, arg)| !arg.is_hide_set()) {
        if !Setting::find(&key).is_some_and(Setting::is_changeable) {
            _ = writeln!(page, "| `--{key}` | {} |", arg.get_help().expect("a flag has help"));
        }
    }
    _ = write!(
        page,
        "\n## Settings without effect\n\nThese tune the memory layout and the dumps of Redis. A \
         node stores them for the programs that set\nthem: {}.\n\n## Fixed values\n\n`CONFIG SET` \
         accepts these settings only with the value that they have: {}.\n",
        names(Stored),
        names(Fixed)
    );
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/settings.md");
    if std::env::var_os("UPDATE_SETTINGS").is_some() {
        std::fs::write(&path, &page).expect("the page is writable");
    }
    let stored = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(stored == page, "docs/settings.md is stale: run `cargo xtask update`");
}
