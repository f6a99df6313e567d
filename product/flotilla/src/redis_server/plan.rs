//! Translates the directives of Redis into the configuration of a node of `serve`.
//!
//! `mod.rs` calls three steps: [`Plan::new`] checks and sorts the directives, [`Plan::serve`]
//! derives the flags of `serve`, and [`Plan::config`] adds all for which `serve` has no flag:
//! addresses, users and settings.
//!
//! # Invariants
//! - The node opens no port, and grants no login or command, that Redis would deny with the same
//!   directives. `docs/redis-server.md` lists the exceptions. So a doubtful directive is an error.
//! - Each directive is checked, also one that a later one overrides.
//! - The last directive of a name counts. The exceptions add up, as in Redis: `user`,
//!   `rename-command`, `loadmodule`, `dir`, `save` and `client-output-buffer-limit`.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, anyhow, bail, ensure};
use flotilla_server::{
    Config, FirstUsers, LinkSecrets, Listening, PasswordHash, Renames, SETTINGS, Setting,
    SettingScope, Users, is_local, refusal_of_limit, resolve, with_all_channels,
};

use super::rewrite::RedisFiles;
use super::syntax::{Configuration, Directive, read_users};
use super::{foreign, random_secret, shapes};
use crate::arguments::Serve;
use crate::settings::{self, ServeFlags, absolute, items, most_alike};

/// The directives with an effect, or with a refusal, that are no settings.
const OWN_DIRECTIVES: [&str; 6] =
    ["cluster-enabled", "include", "rename-command", "replicaof", "slaveof", "user"];

const DEFAULT_PORT: u16 = 6379;
/// Redis's default: all IPv4 addresses, and all IPv6 addresses if the machine has any.
const DEFAULT_BIND: &str = "* -::*";
/// Redis's default save points.
const DEFAULT_SAVE: &str = "3600 1 300 100 60 10000";
/// Redis's limit.
const BIND_ADDRESSES_MAX: usize = 16;
/// The size of the log's first files. A short log and its spare files then take 11 MiB at most.
const FIRST_SEGMENT_BYTES: u64 = 1 << 20;

/// The settings whose value a flag of `serve` takes as it is.
const WITH_OWN_FLAG: [&str; 5] =
    ["availability-zone", "loglevel", "tls-ciphers", "tls-ciphersuites", "tls-protocols"];

/// The variables of `serve` that have another default here. Redis opens one port, so 0 closes the
/// three others. `,` is a list without seeds, for which [`Plan::config`] puts in the node's own
/// address. Protected mode counts as chosen, so that an upgraded node need not ask for a choice.
const DEFAULTS: [(&str, &str); 5] = [
    ("FLOTILLA_CLUSTER_PORT", "0"),
    ("FLOTILLA_HTTP_PORT", "0"),
    ("FLOTILLA_PROTECTED_MODE", "yes"),
    ("FLOTILLA_SEEDS", ","),
    ("FLOTILLA_SENTINEL_PORT", "0"),
];

/// The directives of a configuration, sorted by their meaning.
pub(super) struct Plan {
    /// The configuration file that the command line names.
    file: Option<PathBuf>,
    /// The directory of the data, and of relative paths.
    pub(super) directory: PathBuf,
    /// The directives from the command line.
    of_flags: Vec<Directive>,
    /// The last directive of each name.
    last: BTreeMap<String, Directive>,
    /// The values of the settings that `CONFIG SET` changes.
    changeable: BTreeMap<&'static str, String>,
    /// The last `user` directive for each user's name.
    users: BTreeMap<Vec<u8>, Directive>,
    /// The result of all `rename-command` directives.
    renames: Renames,
    /// The words of all `loadmodule` directives, in lower case.
    modules: String,
    /// The names of the directives without effect.
    pub(super) ignored: BTreeSet<String>,
    /// The names of the ignored directives that no known server has.
    pub(super) unknown: BTreeSet<String>,
    /// The definitions of the flags of `serve`.
    flags: ServeFlags,
}

impl Plan {
    /// Checks and sorts the directives. An error names the directive's file and line, or its flag.
    pub(super) fn new(configuration: Configuration) -> anyhow::Result<Self> {
        let modules = configuration.directives.iter().filter(|it| it.name == "loadmodule");
        let modules: String = modules.filter_map(|it| it.value().ok()).collect();
        let mut plan = Self {
            modules: modules.to_ascii_lowercase(),
            directory: configuration.directory(),
            file: configuration.file,
            of_flags: Vec::new(),
            last: BTreeMap::new(),
            changeable: BTreeMap::new(),
            users: BTreeMap::new(),
            renames: Renames::default(),
            ignored: BTreeSet::new(),
            unknown: BTreeSet::new(),
            flags: ServeFlags::new(),
        };
        for directive in configuration.directives {
            plan.add(&directive).with_context(|| directive.location())?;
            if directive.line.is_none() {
                plan.of_flags.push(directive.clone());
            }
            plan.last.insert(directive.name.clone(), directive);
        }
        // A refusal concerns only the value that counts, and may depend on other directives.
        for directive in plan.last.values().filter(|it| !plan.is_moot(&it.name)) {
            let value = directive.value().unwrap_or_default().to_ascii_lowercase();
            if let Some(reason) = foreign::refusal(&directive.name, &value) {
                bail!("{}: {reason}", directive.location());
            }
        }
        // In Redis, a lag of 0 turns `min-replicas-to-write` off.
        let lag = plan.text("min-replicas-max-lag").or_else(|| plan.text("min-slaves-max-lag"));
        if lag.as_deref() == Some("0") {
            plan.changeable.remove("min-replicas-to-write");
        }
        let shown = plan.directory.display();
        ensure!(plan.directory.is_dir(), "dir: {shown} is no directory: create it");
        Ok(plan)
    }

    /// Checks one directive, and notes its effect unless that is read from `last` later.
    fn add(&mut self, directive: &Directive) -> anyhow::Result<()> {
        let name = directive.name.as_str();
        // The first arm that fits decides. An arm without `return` leaves the words to `shapes`.
        match Setting::find(name) {
            _ if name == "user" => return self.add_user(directive),
            _ if name == "rename-command" => return self.add_rename(directive),
            _ if name == "loadmodule" && is_built_in(directive) => {}
            // `add_users` reads the password.
            _ if name == "requirepass" => {}
            Some(setting) if setting.is_changeable() => return self.change(setting, directive),
            Some(Setting { scope: SettingScope::Start, .. }) => {}
            _ if self.is_flag(directive) => return check_flag(directive),
            // A fixed setting, with the value that a node has anyway.
            Some(setting) if setting.default == Some(&directive.value()?) => {}
            None if !foreign::is_known(name)
                && !self.is_of_module(name)
                && name != "log-format" =>
            {
                return self.add_unknown(directive);
            }
            // Redis knows this directive, but a node has no use for it.
            _ => drop(self.ignored.insert(name.to_owned())),
        }
        shapes::check(directive)
    }

    /// Notes a directive that a newer server may have, or fails if it must not be ignored.
    fn add_unknown(&mut self, directive: &Directive) -> anyhow::Result<()> {
        let name = &directive.name;
        let known = || {
            let settings = SETTINGS.iter().map(|it| it.name).chain(OWN_DIRECTIVES);
            settings.map(str::to_owned).chain(self.flags.keys())
        };
        if directive.words.is_empty() || foreign::may_matter(name, known()) {
            let nearest = most_alike(known(), name).map(|it| format!(", but there is '{it}'"));
            bail!("there is no such directive{}", nearest.unwrap_or_default());
        }
        self.unknown.insert(name.clone());
        Ok(())
    }

    /// Notes the value of a setting that `CONFIG SET` can change.
    fn change(&mut self, setting: &'static Setting, directive: &Directive) -> anyhow::Result<()> {
        let mut value = directive.value()?;
        ensure!(!directive.words.is_empty() || setting.name == "save", "the value is missing");
        // These two may take several lines.
        if let Some(earlier) = self.changeable.get(setting.name)
            && ["save", "client-output-buffer-limit"].contains(&setting.name)
            && !value.is_empty()
            && !earlier.is_empty()
        {
            value = format!("{earlier} {value}");
        }
        self.changeable.insert(setting.name, setting.read(&value).map_err(anyhow::Error::msg)?);
        // `CONFIG GET` shows such a value, but it has no effect.
        if setting.scope == SettingScope::Stored {
            self.ignored.insert(directive.name.clone());
        }
        Ok(())
    }

    /// Whether a name is `MODULE.setting` for a module that the configuration loads. Any other dot
    /// is a typo, as in `bind127.0.0.1`.
    fn is_of_module(&self, name: &str) -> bool {
        let Some((module, _)) = name.split_once('.') else { return false };
        !module.is_empty() && self.modules.contains(&format!("{module}.so"))
    }

    /// Whether a directive concerns a port, a socket or a check that the configuration turns off.
    fn is_moot(&self, name: &str) -> bool {
        let lacks_tls = self.text("tls-port").is_none_or(|port| port == "0");
        let auth_clients = self.text("tls-auth-clients").and_then(|text| switch(&text));
        match name {
            "tls-ca-cert-dir" | "tls-auth-clients-user" => lacks_tls || auth_clients == Some(false),
            "unixsocketgroup" => self.text("unixsocket").is_none(),
            _ => false,
        }
    }

    fn add_rename(&mut self, directive: &Directive) -> anyhow::Result<()> {
        let [from, to] = &directive.words[..] else {
            bail!("the directive takes two values: a command, and its new name or \"\"");
        };
        Ok(self.renames.rename(from, to)?)
    }

    /// Checks the rules of a `user` directive, and keeps the directive for [`Plan::add_users`].
    fn add_user(&mut self, directive: &Directive) -> anyhow::Result<()> {
        let name = define_user(&mut Users::default(), directive, false)?;
        // The second line would drop the restrictions of the first. But `CONFIG REWRITE` repeats
        // the users of flags and included files, and the next start must accept that.
        if let Some(earlier) = self.users.insert(name, directive.clone()) {
            let is_repeat = is_rewritten(&earlier) || is_rewritten(directive);
            ensure!(
                is_repeat && earlier.file() != directive.file(),
                "the user is defined twice: keep one line"
            );
        }
        Ok(())
    }

    /// Whether a directive is a flag of `serve`. Valkey has a `log-format` with other values.
    fn is_flag(&self, directive: &Directive) -> bool {
        let is_of_valkey = directive.name == "log-format"
            && directive.value().is_ok_and(|it| ["legacy", "logfmt"].contains(&it.as_str()));
        let is_own =
            Setting::find(&directive.name).is_some_and(|it| it.scope != SettingScope::Fixed);
        !is_of_valkey && !is_own && self.flags.takes_value(&directive.name).is_some()
    }

    /// The value of a directive, unless it is missing or empty.
    pub(super) fn text(&self, name: &str) -> Option<String> {
        let bytes = self.last.get(name)?.words.join(&b' ');
        Some(String::from_utf8_lossy(&bytes).into_owned()).filter(|text| !text.is_empty())
    }

    /// The value of a directive as a path.
    pub(super) fn path(&self, name: &str) -> Option<PathBuf> {
        self.text(name).map(|path| self.directory.join(path))
    }

    /// Parses the value of a directive, if there is one. `expected` describes a valid value, for
    /// the error.
    fn parsed<T>(
        &self,
        name: &str,
        expected: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> anyhow::Result<Option<T>> {
        let wrong = |text| anyhow!("{}: '{text}' is not {expected}", self.last[name].location());
        self.text(name).map(|text| parse(&text).ok_or_else(|| wrong(text))).transpose()
    }

    /// Whether a directive has the value `yes`.
    pub(super) fn is_on(&self, name: &str) -> anyhow::Result<bool> {
        Ok(self.parsed(name, "yes or no", switch)? == Some(true))
    }

    /// The path of the RDB file.
    pub(super) fn rdb_file(&self) -> PathBuf {
        self.path("dbfilename").unwrap_or_else(|| self.directory.join("dump.rdb"))
    }

    /// The data directory of a server that is alone in its directory.
    pub(super) fn default_data(&self) -> PathBuf {
        self.rdb_file().with_extension("flotilla")
    }

    /// The server's port, or the name of its Unix socket if the start names no port.
    pub(super) fn listener(&self, serve: &Serve) -> String {
        match (serve.port, self.text("unixsocket")) {
            (None, Some(socket)) => socket.replace('/', "_"),
            (port, _) => port.unwrap_or(DEFAULT_PORT).to_string(),
        }
    }

    /// The value of a directive as a port. 0 closes that port.
    fn port(&self, name: &str) -> anyhow::Result<Option<u16>> {
        self.parsed(name, "a port", |text| text.parse().ok())
    }

    /// The addresses of the directive `bind`, if there is one. No address means no TCP port.
    fn bind(&self) -> Option<String> {
        self.last.contains_key("bind").then(|| self.text("bind").unwrap_or_default())
    }

    /// The flags of `serve`. `variable` reads the environment, which the directives override.
    pub(super) fn serve(
        &self,
        variable: impl Fn(&str) -> Option<OsString>,
    ) -> anyhow::Result<Serve> {
        let mut given = BTreeMap::new();
        // `key` names the flag of `serve`, and `name` the directive that an error should blame.
        let mut set = |key: &str, name: &str, value: OsString| {
            let place = self.last.get(name).map_or_default(Directive::location);
            given.insert(key.to_owned(), settings::GivenValue { value, place });
        };
        for (name, directive) in self.last.iter().filter(|(_, it)| self.is_flag(it)) {
            let value = match self.flags.takes_value(name) {
                // A switch is on without a value, or with `yes`.
                Some(false) => (directive.words.is_empty() || self.is_on(name)?).to_string(),
                _ => directive.value().with_context(|| directive.location())?,
            };
            set(name, name, value.into());
        }
        for name in WITH_OWN_FLAG {
            let key = Setting::find(name).expect("the table has this row").key();
            if let Some(value) = self.text(name) {
                set(key, name, value.into());
            }
        }
        let port = self.port("port")?;
        let has_no_address = match self.bind() {
            Some(bind) => addresses(&bind).is_ok_and(|all| all.is_empty()),
            None => false,
        };
        if let Some(tls_port) = self.port("tls-port")?.filter(|port| *port != 0)
            && !has_no_address
        {
            for (name, path) in self.tls_files()? {
                set(Setting::find(name).expect("the table has this row").key(), name, path.into());
            }
            // A node always has its main port. So with `port 0`, the TLS port becomes the main
            // port, and takes only TLS.
            if port == Some(0) {
                set("tls-only", "tls-port", "true".into());
                set("port", "tls-port", tls_port.to_string().into());
            } else {
                set("tls-port", "tls-port", tls_port.to_string().into());
            }
        }
        if let Some(port) = port.filter(|port| *port != 0) {
            set("port", "port", port.to_string().into());
        }
        // A `dir` on another volume must not leave the data in the image's default place.
        let is_elsewhere = |data: &OsString| {
            self.last.contains_key("dir") && !absolute(data.as_ref()).starts_with(&self.directory)
        };
        let variable = |name: &str| {
            let is_used =
                |it: &OsString| !(it.is_empty() || name == "FLOTILLA_DATA" && is_elsewhere(it));
            let default = DEFAULTS.iter().find(|(known, _)| *known == name);
            variable(name).filter(is_used).or(default.map(|(_, value)| value.into()))
        };
        let serve = self.flags.parse(given, variable);
        serve.map_err(|error| anyhow!("{}", error.to_string().trim_start_matches("error: ").trim()))
    }

    /// The directives for TLS that count, with their files. Fails if one is missing.
    fn tls_files(&self) -> anyhow::Result<Vec<(&'static str, PathBuf)>> {
        // A client that may omit its certificate need not be asked for one. As in Redis, the
        // default requires one.
        let parse = |text: &str| if text == "optional" { Some(false) } else { switch(text) };
        let asks = self.parsed("tls-auth-clients", "yes, no or optional", parse)?.unwrap_or(true);
        let names =
            ["tls-cert-file", "tls-key-file"].into_iter().chain(asks.then_some("tls-ca-cert-file"));
        let file = |name| {
            let other = if name == "tls-ca-cert-file" { ", or 'tls-auth-clients no'" } else { "" };
            Ok((name, self.path(name).with_context(|| format!("tls-port needs {name}{other}"))?))
        };
        names.map(file).collect()
    }

    /// Configures the node from the flags of `serve`, and from the directives that have no such
    /// flag.
    pub(super) fn config(&self, mut serve: Serve) -> anyhow::Result<Config> {
        ensure!(serve.node.lanes == 1, "lanes: several nodes in a process need `flotilla serve`");
        let bind = self.bind().or(serve.node.bind.map(|ip| ip.to_string()));
        let bind = bind.unwrap_or_else(|| DEFAULT_BIND.to_owned());
        let (ip, mut listening) = self.listening(&bind)?;
        // Other nodes can join only if the start says how nodes trust each other.
        let has_peers = serve.node.authenticates_links() || serve.node.insecure;
        let port = *serve.port.get_or_insert(DEFAULT_PORT);
        if items(&serve.seeds).next().is_some() {
            crate::serve::check_links(&serve.node)?;
        } else {
            // Without seeds, the node is its own seed. Peers can't dial a wildcard address.
            ensure!(
                !has_peers || serve.advertise.is_some() || !ip.is_unspecified(),
                "other nodes need this node's address: add --seeds or --advertise HOST:PORT"
            );
            let own = serve.advertise.get_or_insert_with(|| SocketAddr::new(ip, port).to_string());
            serve.seeds.clone_from(own);
        }
        ensure!(
            !has_peers || !listening.has_no_plain_port,
            "other nodes need a TCP port: set port and bind"
        );
        serve.node.bind = Some(ip);
        serve.node.data.get_or_insert_with(|| self.default_data());
        if !has_peers {
            // No earlier cluster can call a node that accepts no links.
            serve.founding_delay_ms = Some(0);
            listening.holds_first_clients = true;
        }
        let mut config = crate::serve::configs(&serve)?.remove(0);
        if !has_peers {
            // Without a secret, any client could pose as a node, and so get around the password.
            config.options.link_secrets = LinkSecrets::new([random_secret()?.as_bytes()]);
        }
        config.listening = listening;
        config.storage.first_segment_bytes = Some(FIRST_SEGMENT_BYTES);
        self.add_users(&mut config)?;
        self.add_settings(&mut config, bind)?;
        Ok(config)
    }

    /// The first address to listen on, and the other ways in. Without a TCP port, the address is a
    /// stand-in.
    fn listening(&self, bind: &str) -> anyhow::Result<(IpAddr, Listening)> {
        let mode = |text: &str| u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o777);
        let mode = self.parsed("unixsocketperm", "an octal mode such as 770", mode)?;
        // Without a mode, or with 0, only the owner may use the socket.
        let mode = mode.filter(|mode| *mode != 0).unwrap_or(0o700);
        let count = |text: &str| text.parse().ok().filter(|count| *count > 0);
        let mut listening = Listening {
            // In Redis's `bind`, `::` never covers the IPv4 addresses.
            is_only_v6: self.bind().is_some(),
            unix_socket: self.path("unixsocket").map(|path| (path, mode)),
            clients_max: self.parsed("maxclients", "a positive number", count)?,
            has_no_plain_port: self.port("port")? == Some(0)
                && self.port("tls-port")?.unwrap_or(0) == 0,
            ..Listening::default()
        };
        if listening.has_no_plain_port {
            ensure!(listening.unix_socket.is_some(), "port 0 needs a unixsocket or a tls-port");
            return Ok((Ipv4Addr::LOCALHOST.into(), listening));
        }
        listening.more_ips = addresses(bind).context("bind")?;
        if listening.more_ips.is_empty() {
            ensure!(
                listening.unix_socket.is_some(),
                "bind names no address of this machine: add one, or a unixsocket"
            );
            listening.has_no_plain_port = true;
            return Ok((Ipv4Addr::LOCALHOST.into(), listening));
        }
        Ok((listening.more_ips.remove(0).0, listening))
    }

    /// Gives the node the values of its settings, its memory limit, and the writer of its files.
    fn add_settings(&self, config: &mut Config, bind: String) -> anyhow::Result<()> {
        let seeds = config.options.serve.as_ref().map(|serve| serve.seeds.join(","));
        let startup = &mut config.options.startup;
        startup.renames = self.renames.clone();
        startup.is_exhaustive = true;
        let of_start = SETTINGS.iter().filter(|it| it.scope == SettingScope::Start);
        let of_start = of_start.filter_map(|it| Some((it.name, self.text(it.name)?)));
        let rdb_file = self.text("dbfilename").unwrap_or_else(|| "dump.rdb".to_owned());
        let derived = [
            ("bind", bind),
            ("data", config.data.display().to_string()),
            ("dbfilename", rdb_file),
            ("seeds", seeds.unwrap_or_default()),
            ("dir", self.directory.display().to_string()),
        ];
        // A later value of a name replaces an earlier one.
        let values = of_start.chain(derived).chain(self.changeable.clone());
        startup.settings.extend(values.map(|(name, value)| (name.to_owned(), value)));
        startup.settings.entry("save".to_owned()).or_insert_with(|| DEFAULT_SAVE.to_owned());
        let limit = startup.setting("maxmemory").and_then(|bytes| bytes.parse().ok());
        config.max_memory = limit.filter(|bytes| *bytes > 0);
        if evicts(config)
            && let Some(reason) = config.max_memory.and_then(refusal_of_limit)
        {
            bail!(reason);
        }
        config.options.startup.config_file = self.file.as_ref().map(|it| it.display().to_string());
        let files = RedisFiles::new(
            self.file.clone(),
            self.path("aclfile"),
            config.options.password,
            &self.of_flags,
            &self.directory,
        );
        config.files = Some(Arc::new(files));
        Ok(())
    }

    /// Gives the node the users of this start, which replace the cluster's stored ones.
    /// `requirepass` alone changes only the password of `default`. Without any, the stored users
    /// stay.
    fn add_users(&self, config: &mut Config) -> anyhow::Result<()> {
        let options = &mut config.options;
        let password = self.last.get("requirepass").and_then(|it| it.word().ok());
        if let Some(password) = password.filter(|it| !it.is_empty()).map(PasswordHash::of) {
            options.password = Some(password);
            options.startup.users = Some(FirstUsers::Password(password));
        }
        let has_all_channels =
            self.changeable.get("acl-pubsub-default").is_some_and(|it| it == "allchannels");
        let mut users = Users::new(options.password);
        if let Some(path) = self.path("aclfile") {
            ensure!(
                self.users.is_empty(),
                "there are both user lines and an aclfile: keep one kind"
            );
            users = read_users(&path, options.password, has_all_channels)?;
        } else if self.users.is_empty() {
            return Ok(());
        } else {
            for directive in self.users.values() {
                define_user(&mut users, directive, has_all_channels)?;
            }
        }
        options.startup.users = Some(FirstUsers::All(Arc::new(users)));
        Ok(())
    }
}

/// Whether a node starts with a policy that evicts keys.
fn evicts(config: &Config) -> bool {
    config.options.startup.setting("maxmemory-policy").is_some_and(|it| it != "noeviction")
}

/// Sets the user of a `user` directive, and returns the user's name.
fn define_user(
    users: &mut Users,
    directive: &Directive,
    has_all_channels: bool,
) -> anyhow::Result<Vec<u8>> {
    let is_flag = directive.line.is_none();
    let words: Vec<&[u8]> = match &directive.words[..] {
        // On a command line, the name and the rules may be one word.
        [all] if is_flag => all.split(|byte| *byte == b' ').collect(),
        words => words.iter().map(Vec::as_slice).collect(),
    };
    let (name, rules) = words.split_first().context("the user's name is missing")?;
    if has_all_channels {
        let is_new = true;
        let rules = with_all_channels(rules, is_new);
        users.define(name, &rules.iter().map(Vec::as_slice).collect::<Vec<_>>())?;
    } else {
        users.define(name, rules)?;
    }
    Ok(name.to_vec())
}

/// Whether a `user` line has exactly the form in which `CONFIG REWRITE` writes it.
fn is_rewritten(directive: &Directive) -> bool {
    let mut users = Users::default();
    let Ok(name) = define_user(&mut users, directive, false) else { return false };
    let rules = directive.words[1..].join(&b' ');
    directive.line.is_some() && users.find(&name).is_some_and(|user| user.rules() == rules)
}

/// Whether a `loadmodule` names a built-in module, without any setting for that module.
fn is_built_in(directive: &Directive) -> bool {
    let files = [
        "rejson.so",
        "librejson.so",
        "libjson.so",
        "redisearch.so",
        "libsearch.so",
        "redisbloom.so",
        "redistimeseries.so",
    ];
    let path = directive.value().unwrap_or_default();
    path.rsplit('/').next().is_some_and(|file| files.contains(&file))
}

/// Checks that a flag of `serve` has swallowed no word. A list may have spaces after its commas.
fn check_flag(directive: &Directive) -> anyhow::Result<()> {
    if directive.words.iter().rev().skip(1).all(|word| word.ends_with(b",")) {
        return Ok(());
    }
    directive.word().map(drop)
}

/// Parses a boolean; `None` for any other word.
fn switch(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "yes" | "true" => Some(true),
        "no" | "false" => Some(false),
        _ => None,
    }
}

/// The addresses of `bind` that this machine has, each with whether it may be missing.
fn addresses(bind: &str) -> anyhow::Result<Vec<(IpAddr, bool)>> {
    let mut all: Vec<(IpAddr, bool)> = Vec::new();
    for word in bind.split_whitespace() {
        let (host, may_be_missing) = word.strip_prefix('-').map_or((word, false), |it| (it, true));
        let ip = match host {
            "*" => Some(Ipv4Addr::UNSPECIFIED.into()),
            "::*" => Some(Ipv6Addr::UNSPECIFIED.into()),
            _ => host
                .parse()
                .ok()
                .or_else(|| resolve(&format!("{host}:0")).iter().map(SocketAddr::ip).min()),
        };
        // A leading `-` excuses an address that this machine lacks, but not a malformed one.
        let ip = ip.with_context(|| format!("'{host}' is no address of this machine"))?;
        if !is_local(ip) {
            ensure!(may_be_missing, "'{host}' is no address of this machine");
        } else if all.iter().all(|(known, _)| *known != ip) {
            all.push((ip, may_be_missing));
        }
    }
    ensure!(all.len() <= BIND_ADDRESSES_MAX, "there are over {BIND_ADDRESSES_MAX} addresses");
    // Only the first address gets the optional ports, and IPv4 reaches more clients.
    all.sort_by_key(|(ip, _)| ip.is_ipv6());
    Ok(all)
}
