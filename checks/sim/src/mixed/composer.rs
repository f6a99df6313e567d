//! Combines drawn commands into calls: alone, in scripts, and in transactions.

mod chains;

use std::collections::VecDeque;

use flotilla_kv::command::{Flag, Spec, blocking_timeout};

use super::arguments::{Arguments, Target};
use super::call::{Call, Closing, Ending, Item, Script, Source, library, loaded_text};
use super::focus::{Foci, Focus};
use super::model::Model;
use super::modules::{ModuleFamily, module_family};
use super::vocabulary::{DRAWN, Entry, TYPES, entry_named, is_among, is_enabled};
use super::{ALL_KEYS, KEYS, Keys, PREFIX, Step, is_of_keyspace, races, searches};
use crate::check::metadata::{MetadataRecord, Permissions};
use crate::features::{Feature, Features, PASSWORD};
use crate::random::Random;

/// The commands of a narrow theme: their writes add up, and their reads show every change. Most
/// other calls change nothing or hide an earlier change, and so can't show a wrong order.
const TELLING: &str = "append get mget mset getdel copy rename exists pexpire psetex \
    lpop lmove llen blpop blmove sunion sunionstore smove srem smembers hincrby hgetall hpexpire \
    zincrby zunion zunionstore zpopmin bzpopmin xlen xread xack publish flushdb swapdb move \
    json.arrappend json.numincrby json.get json.mget json.mset";
/// The share of narrow themes in a short run, percent.
const NARROW_PERCENT: u64 = 65;
/// This share of the scripts has up to so many commands. A rollback or an exclusive call then meets
/// a key that was changed, renamed and changed again.
const LONG_SCRIPT_PERCENT: u64 = 25;
const SCRIPT_STEPS_MAX: u64 = 12;
/// The chance of a large value or member where those are wanted, percent.
const LARGE_PERCENT: u64 = 20;
/// With long values, the chance that a burst takes the place of a call, percent.
const BURST_PERCENT: u64 = 15;
/// In a run with searches, this share of the themes has hashes or JSON documents, percent.
const INDEXED_PERCENT: u64 = 75;

/// The commands that a stranger tries.
const INTRUSIONS: [&str; 10] = [
    "AUTH default guess",
    "HELLO 3 AUTH default guess",
    "GET mix:secret",
    "SET mix:secret 1",
    "DBSIZE",
    "EVAL return 0",
    "ACL SETUSER stranger on",
    "MONITOR",
    "SUBSCRIBE mix:news",
    "FUNCTION LIST",
];

/// The role of a session, which selects its commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// Sends any command as the user `default`.
    Default,
    /// Sends commands as a user whose rights change.
    Restricted,
    /// Changes users, functions and scripts.
    Administrator,
    /// Receives messages.
    Subscriber,
    /// Sends a command without the password, as soon as a node accepts the connection.
    Stranger,
}

#[cfg(test)]
impl Role {
    pub(crate) const ALL: [Self; 5] =
        [Self::Default, Self::Restricted, Self::Administrator, Self::Subscriber, Self::Stranger];
}

/// The state of the session for which a call is drawn.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caller {
    pub(crate) role: Role,
    pub(crate) database: u8,
    pub(crate) is_watching: bool,
    /// `None` on a plain port.
    pub(crate) cluster_client: Option<ClusterClient>,
}

/// The state of a session on a cluster port.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClusterClient {
    /// The position of the key that the session mostly uses.
    pub(crate) key: usize,
    /// Whether the session has sent `READONLY`.
    pub(crate) is_read_only: bool,
}

/// The keys of a generation, and the commands that are drawn for them. A theme has few types and
/// leaves out half of their commands, so that the others meet often [Groce et al., 2012].
#[derive(Debug)]
pub(crate) struct Theme {
    pub(crate) keys: Keys,
    /// The cluster's feature level when the generation began.
    pub(crate) level: u8,
    /// Each key's usual type, as a group of the command table.
    types: [&'static str; KEYS],
    /// Nearly all calls use only the first so many keys.
    used_keys: usize,
    /// A command that stands here several times is drawn more often.
    pub(super) commands: Vec<&'static Entry>,
    foci: Foci,
}

impl Theme {
    /// The type of `RESTORE`'s value for a key of this type. The model knows all types, while a
    /// cluster takes those of modules only from their feature level on.
    fn restorable(&self, group: &'static str) -> &'static str {
        let is_known = |it: &ModuleFamily| {
            it.creators.split(' ').all(|name| entry_named(name).spec.level <= self.level)
        };
        if module_family(group).is_none_or(is_known) { group } else { "string" }
    }

    /// A command with one argument that shows a change of this key. A replica serves no `DUMP` by
    /// its lease.
    pub(crate) fn plain_read(&self, key: usize) -> &'static str {
        match self.types[key] {
            "string" => "GET",
            "hash" => "HGETALL",
            "list" => "LLEN",
            "set" => "SMEMBERS",
            "json" => "JSON.GET",
            _ => "DUMP",
        }
    }

    /// A read with one of these verbs, which take only the key.
    pub(crate) fn read(&self, verb: &str, key: usize) -> Step {
        Step { keys: 1 << key, ..Step::new(&[verb.as_bytes(), &self.keys.names[key]]) }
    }

    /// The key to which a caller's commands keep, since its port refuses several slots.
    fn own_key(&self, caller: Caller) -> Option<usize> {
        let client = caller.cluster_client.filter(|_| !self.keys.is_tagged())?;
        Some(client.key % self.used_keys)
    }
}

/// Draws calls.
#[derive(Debug)]
pub(crate) struct Composer {
    arguments: Arguments,
    features: Features,
    /// Whether one shard has all keys. Only then are commands on the whole keyspace atomic.
    pub(crate) has_one_shard: bool,
    /// The last two versions of the restricted user that were drawn, the latest first.
    user_versions: [u64; 2],
    /// The number of channels that were granted.
    grants: u64,
}

impl Composer {
    /// `filler` is the most bytes that pad a value.
    pub(crate) fn new(seed: u64, features: Features, filler: usize) -> Self {
        let arguments = Arguments::new(Random::new(seed ^ 0xc0_u64 << 48), features, filler);
        Self { arguments, features, has_one_shard: true, user_versions: [0; 2], grants: 0 }
    }

    /// Makes themes narrow and times to live brief, for a short run. `is_racing` selects the themes
    /// of the family `races`.
    pub(crate) fn shorten(&mut self, is_racing: bool) {
        (self.arguments.is_short, self.arguments.is_racing) = (true, is_racing);
    }

    /// Makes most values so long that shrunk limits on replies cause back pressure.
    pub(crate) fn lengthen_values(&mut self) {
        self.arguments.has_long_values = true;
    }

    pub(crate) fn random(&mut self) -> &mut Random {
        &mut self.arguments.random
    }

    /// Whether the run has a feature and a chance of so many percent comes true.
    fn uses(&mut self, feature: Feature, percent: u64) -> bool {
        self.features.has(feature) && self.random().chance(percent)
    }

    /// Draws the theme of a generation.
    pub(crate) fn theme(&mut self, keys: Keys, level: u8) -> Theme {
        let features = self.features;
        let enabled = TYPES.iter().filter(|(_, it, _)| it.is_none_or(|it| features.has(it)));
        let weight = |group| match group {
            "bitmap" | "hyperloglog" | "geo" => 1,
            "json" => 2,
            _ if module_family(group).is_some() => 1,
            _ => 4,
        };
        let enabled = enabled.flat_map(|it| std::iter::repeat_n(it, weight(it.0)));
        let enabled: Vec<_> = enabled.collect();
        let Arguments { is_short, is_racing, has_long_values, .. } = self.arguments;
        let random = self.random();
        let foci = if is_short { Foci::draw_dense } else { Foci::draw }(features, random);
        if is_racing {
            let (group, commands) = races::draw(features, has_long_values, random);
            let used_keys = *random.pick(&[2, 3, 3, KEYS, KEYS]);
            return Theme { keys, level, types: [group; KEYS], used_keys, commands, foci };
        }
        let is_narrow = is_short && random.chance(NARROW_PERCENT);
        let enabled: Vec<_> =
            enabled.into_iter().filter(|it| !is_narrow || weight(it.0) > 1).collect();
        let can_block = |it: &&&(&str, _, _)| matches!(it.0, "list" | "sorted-set" | "stream");
        let blocking: Vec<_> = enabled.iter().filter(can_block).copied().collect();
        let blocks = foci.has(Focus::Blocking) && !blocking.is_empty();
        let indexed: Vec<_> =
            enabled.iter().filter(|it| searches::is_indexed(it.0)).copied().collect();
        let is_searched = features.has(Feature::Search) && !indexed.is_empty();
        let first = if is_searched && random.chance(INDEXED_PERCENT) {
            *random.pick(&indexed)
        } else {
            *random.pick(if blocks { &blocking } else { &enabled })
        };
        let second = if is_narrow || random.chance(50) { first } else { *random.pick(&enabled) };
        let types = [first.0, first.0, second.0, second.0];
        let mut commands = Vec::new();
        for entry in DRAWN.iter().filter(|entry| is_enabled(entry.spec, features)) {
            let spec = entry.spec;
            let is_typed = TYPES.iter().any(|(group, ..)| *group == spec.family.name());
            let (percent, weight) = match spec.name {
                "set" if is_narrow && first.0 == "string" => (100, 4),
                "append" | "mget" if is_narrow && first.0 == "string" => (100, 8),
                _ if is_among(spec, first.2) || is_among(spec, second.2) => (100, 14),
                "pexpire" | "psetex" | "hpexpire"
                    if is_narrow && !features.has(Feature::Expiry) =>
                {
                    (5, 1)
                }
                _ if is_narrow
                    && (!is_among(spec, TELLING)
                        || (is_typed && spec.family.name() != first.0)) =>
                {
                    (u64::from(spec.has_keys()), 2)
                }
                _ if is_typed && !types.contains(&spec.family.name()) => (2, 1),
                _ if spec.level > level => (5, 1),
                "del" | "pexpire" | "publish" | "xclaim" | "xidmprecord" => (100, 4),
                _ if spec.has(Flag::Blocking) => (70, 4),
                _ if is_typed => (60, if spec.is_write() { 3 } else { 2 }),
                _ if spec.is_of_node() => (if spec.name == "spublish" { 50 } else { 6 }, 1),
                _ => (40, if spec.is_write() { 2 } else { 1 }),
            };
            let is_focused = percent > 5 && focus_of(spec).is_some_and(|focus| foci.has(focus));
            let is_rare = spec.is_write() && foci.has(Focus::Reads);
            if is_focused {
                commands.extend(std::iter::repeat_n(entry, 4 * weight));
            } else if random.chance(percent) {
                commands
                    .extend(std::iter::repeat_n(entry, if is_rare { weight / 4 } else { weight }));
            }
        }
        Theme { keys, level, types, used_keys: KEYS, commands, foci }
    }

    /// The calls that begin a connection.
    pub(crate) fn greeting(&mut self, caller: Caller, is_resp3: bool) -> VecDeque<Call> {
        let Caller { role, database, cluster_client, .. } = caller;
        let greet = |line: &str| Call::Greeting(step_of(line), None);
        let mut calls = VecDeque::new();
        let hello = format!("HELLO {}", if is_resp3 { 3 } else { 2 });
        match role {
            Role::Stranger => return calls,
            Role::Restricted => {
                let is_outdated = self.random().chance(25);
                let version = self.user_versions[usize::from(is_outdated)];
                let login = step_of(&format!("AUTH ann p{version}"));
                calls.extend([Call::Greeting(login, Some(version)), greet(&hello)]);
            }
            _ if self.features.has(Feature::Password) => {
                calls.push_back(greet(&format!("{hello} AUTH default {PASSWORD}")));
            }
            _ => calls.push_back(greet(&hello)),
        }
        if database > 0 {
            calls.push_back(greet(&format!("SELECT {database}")));
        }
        if cluster_client.is_some_and(|client| client.is_read_only) {
            calls.push_back(greet("READONLY"));
        }
        if role == Role::Subscriber {
            if self.random().chance(50) {
                calls.push_back(greet("PSUBSCRIBE __key*"));
            }
            let verb = *self.random().pick(&["SUBSCRIBE", "PSUBSCRIBE"]);
            calls.extend([verb, "SSUBSCRIBE"].map(|verb| greet(&format!("{verb} {PREFIX}news"))));
        }
        calls
    }

    /// The next call of a session.
    pub(crate) fn call(&mut self, caller: Caller, theme: &Theme) -> Call {
        let Caller { role, is_watching, .. } = caller;
        match role {
            Role::Stranger => {
                return Call::Intrusion(step_of(self.random().pick::<&str>(&INTRUSIONS)));
            }
            Role::Administrator => return self.change(),
            _ => {}
        }
        if is_watching && self.random().chance(3) {
            return Call::Unchecked(step_of("UNWATCH"));
        }
        if let Some(search) = self.search(caller, theme) {
            return Call::Single(Item::Command(search));
        }
        let (foci, is_racing) = (theme.foci, self.arguments.is_racing);
        let percent = match (is_watching, is_racing) {
            (true, true) => 85,
            (true, false) => 45,
            (false, _) => foci.percent(Focus::Transactions, 12),
        };
        if self.uses(Feature::Transactions, percent) {
            let items = self.queued_items(caller, theme);
            let closing = if !is_racing && self.random().chance(foci.percent(Focus::Failures, 5)) {
                *self.random().pick(&[Closing::Discard, Closing::Spoiled])
            } else {
                Closing::Exec
            };
            return Call::Transaction(items, closing);
        }
        let percent = if is_watching { 12 } else { foci.percent(Focus::Watches, 12) };
        if self.uses(Feature::Transactions, percent) {
            let draws = if is_racing { 3 } else { 2 };
            let keys =
                (0..draws).fold(0, |all, _| all | 1 << self.random().position(theme.used_keys));
            let keys = theme.own_key(caller).map_or(keys, |key| 1 << key);
            let names = Script::names(&theme.keys, keys);
            let mut words: Vec<&[u8]> = vec![b"WATCH"];
            words.extend(names.iter().map(Vec::as_slice));
            return Call::Watch(Step { keys, ..Step::new(&words) });
        }
        match self.item(caller, theme, false) {
            Item::Command(step) if step.keys == 0 && !is_publish(step.spec) => {
                Call::Unchecked(step)
            }
            item => Call::Single(item),
        }
    }

    /// Now and then a search, if the theme has keys that an index covers.
    fn search(&mut self, caller: Caller, theme: &Theme) -> Option<Step> {
        let group = theme.types.into_iter().find(|group| searches::is_indexed(group))?;
        let percent =
            if self.arguments.is_racing { 25 } else { theme.foci.percent(Focus::Searches, 8) };
        if caller.database != 0 || !self.uses(Feature::Search, percent) {
            return None;
        }
        Some(searches::draw(group, self.random())).filter(|step| step.spec.level <= theme.level)
    }

    /// The items of a transaction.
    fn queued_items(&mut self, caller: Caller, theme: &Theme) -> Vec<Item> {
        if let Some(steps) = self.chain(caller, theme, false) {
            return steps.into_iter().map(Item::Command).collect();
        }
        let is_racing = self.arguments.is_racing;
        let most = if theme.foci.has(Focus::Watches) || is_racing { 2 } else { 4 };
        let least = u64::from(is_racing) + u64::from(!caller.is_watching);
        let count = self.random().between(least, most);
        (0..count).map(|_| self.item(caller, theme, true)).collect()
    }

    /// Now and then, a pipeline of writes with long replies on one key. If these writes wait for a
    /// lock, their shard must postpone the later ones when the lock ends. A string then gets a run
    /// of writes in place, which share the hashing of a block.
    pub(crate) fn burst(&mut self, caller: Caller, theme: &Theme) -> Option<Vec<Call>> {
        let is_wanted = caller.role == Role::Default && self.arguments.has_long_values;
        if !is_wanted || self.has_one_shard || !self.random().chance(BURST_PERCENT) {
            return None;
        }
        let key = theme.own_key(caller).unwrap_or_else(|| self.random().position(theme.used_keys));
        let names: &[&str] = match theme.types[key] {
            "string" => &["getset", "getset", "getset", "append", "setbit", "setbit", "setbit"],
            "list" => &["rpush", "lmove", "lmove", "rpush"],
            _ => return None,
        };
        let steps = names.iter().map(|name| self.named_step(theme, name, key, false));
        Some(steps.map(|step| Call::Single(Item::Command(step))).collect())
    }

    /// Now and then, a long pipeline of one script on an undeclared key. A node sends such calls in
    /// batches once 16 of them have stayed in their shard.
    pub(crate) fn batch(&mut self, role: Role, theme: &Theme) -> Option<Vec<Call>> {
        let is_wanted = role == Role::Default && theme.foci.has(Focus::Scripts);
        if !is_wanted || self.has_one_shard || !self.random().chance(1) {
            return None;
        }
        let key = self.random().position(theme.used_keys);
        let count = self.random().between(20, 32);
        Some((0..count).map(|_| Call::Single(self.batched_script(theme, key))).collect())
    }

    fn batched_script(&mut self, theme: &Theme, key: usize) -> Item {
        // Most calls only read: each write of a lost pipeline has an unknown outcome.
        let may_write = self.random().chance(30);
        let is_allowed = |spec: &Spec| {
            let is_callable = !spec.has(Flag::NoScript) && !spec.has(Flag::Blocking);
            spec.has_one_key() && is_callable && (may_write || !spec.is_write())
        };
        let step = self.step_on(theme, Some(key), is_allowed);
        let is_stopped = !step.has_random_effect() && self.random().chance(4);
        Item::Script(Script {
            source: Source::Batched,
            steps: vec![step],
            declared: vec![theme.keys.neighbor(key)],
            is_read_only: false,
            ending: if is_stopped { Ending::Limit } else { Ending::Return },
        })
    }

    fn item(&mut self, caller: Caller, theme: &Theme, is_queued: bool) -> Item {
        // A cluster port refuses a transaction with both scripts and other commands.
        if caller.cluster_client.is_some() && (is_queued || self.random().chance(50)) {
            return Item::Command(self.cluster_step(caller, theme, is_queued));
        }
        if self.uses(Feature::Scripts, theme.foci.percent(Focus::Scripts, 12)) {
            let (has_shebang, is_tidy) = (self.random().chance(25), self.random().chance(30));
            return self.script(caller, theme, Source::Text { has_shebang, is_tidy });
        }
        if self.uses(Feature::Functions, 12) {
            let source = *self.random().pick(&[Source::Function, Source::Function, Source::Loaded]);
            return self.script(caller, theme, source);
        }
        if caller.cluster_client.is_some() {
            return Item::Command(self.cluster_step(caller, theme, is_queued));
        }
        Item::Command(self.step(theme, |spec| {
            let is_local = spec.is_of_node() || spec.is_of_meta();
            let is_keyless = caller.role == Role::Default && !(is_queued && is_local);
            spec.has_keys() || is_publish(spec) || is_keyless
        }))
    }

    /// Draws a command for a cluster port. There, listings, flushes and the patterns of `SORT` see
    /// only some of the keys.
    fn cluster_step(&mut self, caller: Caller, theme: &Theme, is_queued: bool) -> Step {
        let is_read_only = caller.cluster_client.is_some_and(|client| client.is_read_only);
        if is_read_only && !is_queued && self.random().chance(30) {
            let key = self.random().position(theme.used_keys);
            return theme.read(theme.plain_read(key), key);
        }
        self.step_on(theme, theme.own_key(caller), |spec| {
            (spec.has_keys() && !is_among(spec, "sort sort_ro")) || is_publish(spec)
        })
    }

    fn script(&mut self, caller: Caller, theme: &Theme, source: Source) -> Item {
        let role = caller.role;
        let sees_all_keys = role == Role::Default;
        let is_read_only = self.random().chance(15);
        let may_write = !is_read_only || self.random().chance(20);
        let is_allowed = |spec: &Spec| {
            let is_known = spec.has_keys() || (is_of_keyspace(spec) && sees_all_keys);
            let is_known = is_known || (is_publish(spec) && !is_read_only);
            is_known && !spec.has(Flag::NoScript) && (may_write || !spec.is_write())
        };
        let chain = if is_read_only { None } else { self.chain(caller, theme, true) };
        let is_chain = chain.is_some();
        let steps = chain.unwrap_or_else(|| self.script_steps(theme, is_allowed));
        let used = steps.iter().filter(|it| it.spec.has_keys()).fold(0, |all, it| all | it.keys);
        // A node pipelines a script that has always declared its keys; the tidy ones nearly do.
        let is_tidy = matches!(source, Source::Text { is_tidy: true, .. });
        if !is_tidy && !is_chain && steps.len() == 3 && self.random().chance(30) {
            let declared = Script::names(&theme.keys, used & steps[0].keys);
            let ending = Ending::Branch;
            return Item::Script(Script { source, steps, declared, is_read_only, ending });
        }
        let hidden_percent = if self.arguments.is_short { 60 } else { 30 };
        let hides = self.random().chance(if is_tidy { 2 } else { hidden_percent });
        let declared = if hides { used & self.random().below(ALL_KEYS.into()) as u8 } else { used };
        let fails = self.random().chance(theme.foci.percent(Focus::Failures, 8));
        let needs_trial = self.uses(Feature::Kills, theme.foci.percent(Focus::Trials, 7));
        // `LCS` of two long values takes more work than a long script leaves of the limit.
        let compares_texts = steps.iter().any(|step| step.spec.name == "lcs");
        let may_be_long = !compares_texts;
        let ending = match self.random().below(100) {
            99 if self.uses(Feature::Jobs, 50) && may_be_long => Ending::Long,
            0..30 if needs_trial => Ending::Runaway,
            _ if needs_trial && may_be_long => Ending::Long,
            _ if role != Role::Default || steps.iter().any(Step::has_random_effect) => {
                Ending::Return
            }
            0..50 if fails => Ending::Error,
            _ if fails => Ending::Limit,
            _ => Ending::Return,
        };
        let declared = Script::names(&theme.keys, declared);
        Item::Script(Script { source, steps, declared, is_read_only, ending })
    }

    fn script_steps(&mut self, theme: &Theme, is_allowed: impl Fn(&Spec) -> bool) -> Vec<Step> {
        let most = if self.random().chance(LONG_SCRIPT_PERCENT) { SCRIPT_STEPS_MAX } else { 3 };
        let count = self.random().between(1, most);
        let steps = (0..count).map(|_| self.step(theme, &is_allowed));
        steps.filter(|step| !step.has_word("BLOCK")).collect()
    }

    /// Draws one of the theme's commands that `is_allowed` accepts.
    pub(crate) fn step(&mut self, theme: &Theme, is_allowed: impl Fn(&Spec) -> bool) -> Step {
        self.step_on(theme, None, is_allowed)
    }

    /// Like [`Self::step`]. With a key, the command mostly uses that key.
    fn step_on(
        &mut self,
        theme: &Theme,
        key: Option<usize>,
        is_allowed: impl Fn(&Spec) -> bool,
    ) -> Step {
        let keys = &theme.keys;
        // With low limits, a node refuses large values.
        let has_large_values = theme.foci.has(Focus::LargeValues)
            && !self.has_one_shard
            && !self.features.has(Feature::Limits);
        let large_percent = if has_large_values { LARGE_PERCENT } else { 0 };
        loop {
            let entry = *self.random().pick(&theme.commands);
            // Every theme has a write; `TYPE` stands in if a theme has no read.
            let entry = if self.random().chance(1) { entry_named("type") } else { entry };
            let is_typed = theme.types.contains(&entry.spec.family.name());
            let group =
                if is_typed { entry.spec.family.name() } else { *self.random().pick(&theme.types) };
            let fits = |at: &usize| theme.types[*at] == group && key.is_none_or(|key| key == *at);
            let preferred: &Vec<usize> = &(0..theme.used_keys).filter(fits).collect();
            let target = Target { keys, preferred, group: theme.restorable(group), large_percent };
            if is_allowed(entry.spec)
                && !preferred.is_empty()
                && let Some(step) = self.arguments.fill(entry, &target)
            {
                return step;
            }
        }
    }

    /// Draws the arguments of the command with this name, mostly for this key.
    fn named_step(&mut self, theme: &Theme, name: &str, key: usize, is_large: bool) -> Step {
        let target = Target {
            keys: &theme.keys,
            preferred: &[key],
            group: theme.restorable(theme.types[key]),
            large_percent: if is_large { 100 } else { 0 },
        };
        loop {
            if let Some(step) = self.arguments.fill(entry_named(name), &target) {
                return step;
            }
        }
    }

    /// A change of shard 0's documents, or a look at one.
    fn change(&mut self) -> Call {
        let version = self.arguments.unique();
        if self.uses(Feature::Password, 15) {
            let lock = step_of(&format!("CONFIG SET requirepass {PASSWORD}"));
            return Call::Change(lock, MetadataRecord::Password, 1);
        }
        let has_functions = self.features.has(Feature::Functions);
        if self.uses(Feature::Users, if has_functions { 50 } else { 100 }) {
            return self.change_users(version);
        }
        if !has_functions {
            return Call::Unchecked(step_of("ACL USERS"));
        }
        let code = library(version);
        let load: &[&[u8]] = &[b"FUNCTION", b"LOAD", b"REPLACE", &code];
        match self.random().below(16) {
            0 => Call::Change(step_of("FUNCTION DELETE mix"), MetadataRecord::Library, 0),
            1 => Call::Change(step_of("FUNCTION FLUSH"), MetadataRecord::Library, 0),
            2 => {
                let payload = Model::last_reply(&[load, &[b"FUNCTION", b"DUMP"]]);
                let restore = Step::new(&[b"FUNCTION", b"RESTORE", &payload, b"REPLACE"]);
                Call::Change(restore, MetadataRecord::Library, version)
            }
            3 | 4 => Call::Change(step_of("SCRIPT FLUSH"), MetadataRecord::Script, 0),
            5..10 => Call::Change(
                Step::new(&[b"SCRIPT", b"LOAD", &loaded_text()]),
                MetadataRecord::Script,
                1,
            ),
            _ => Call::Change(Step::new(load), MetadataRecord::Library, version),
        }
    }

    fn change_users(&mut self, version: u64) -> Call {
        match self.random().below(12) {
            0 => Call::Change(step_of("ACL DELUSER ann"), MetadataRecord::User, 0),
            // Changes of one user from several nodes must keep each other's rules.
            1..4 => {
                self.grants += 1;
                let grant = step_of(&format!("ACL SETUSER bob on +publish &c{}", self.grants));
                Call::Change(grant, MetadataRecord::Grant(self.grants), 1)
            }
            4..7 if self.grants > 0 => {
                let number = self.grants - self.arguments.random.below(self.grants.min(4));
                let probe = step_of(&format!("ACL DRYRUN bob PUBLISH c{number} x"));
                Call::Probe(probe, MetadataRecord::Grant(number))
            }
            _ => {
                self.user_versions = [version, self.user_versions[0]];
                let rules = Permissions::of(version).rules();
                let change = step_of(&format!("ACL SETUSER ann reset on >p{version} {rules}"));
                Call::Change(change, MetadataRecord::User, version)
            }
        }
    }
}

/// The focus that makes a command frequent.
fn focus_of(spec: &Spec) -> Option<Focus> {
    match spec.name {
        "pexpire" | "psetex" | "hpexpire" | "persist" => Some(Focus::Expiry),
        _ if spec.has(Flag::Blocking) || is_among(spec, "xread xreadgroup") => {
            Some(Focus::Blocking)
        }
        _ if is_of_keyspace(spec) && spec.is_write() => Some(Focus::Flushes),
        _ if spec.has_keys() && !spec.has_one_key() => Some(Focus::SeveralKeys),
        _ => None,
    }
}

/// Whether a command publishes a message.
pub(crate) fn is_publish(spec: &Spec) -> bool {
    matches!(spec.name, "publish" | "spublish")
}

/// The timeout of a command that blocks, milliseconds.
pub(crate) fn timeout_ms(step: &Step) -> Option<u64> {
    blocking_timeout(step.args.as_args())?.ok()
}

fn step_of(line: &str) -> Step {
    Step::new(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
}
