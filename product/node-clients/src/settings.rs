//! The values of a node's settings: those of its start, and the changes of `CONFIG SET`.
//!
//! These settings are local to the node. [`table`] defines each one, with its default and its valid
//! values. This module keeps only the values that were set, as text in the
//! form that `CONFIG GET` shows.
//!
//! Invariant: each stored value has passed [`Settings::read`], or was made by the node itself. So
//! the getters parse without a check.

mod output_limits;
pub mod table;
mod values;

use std::collections::BTreeMap;

use flotilla_node_base::log_line::LogLevel;
use flotilla_node_base::options::Options;
pub(crate) use output_limits::OutputLimit;

use output_limits::OutputLimits;
use table::{MAX_MEMORY, OLD_NAMES, OUTPUT_LIMITS, PROTECTED_MODE, SETTINGS, Setting};

/// The settings that the start or a client has set on this node.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// The values that were set, by name. Any other setting has its default.
    changed: BTreeMap<&'static str, String>,
    /// The setting `client-output-buffer-limit`, parsed, since each turn needs it.
    output_limits: OutputLimits,
    /// Whether `protected-mode` is `no`, which each turn needs too.
    is_unprotected: bool,
}

/// A setting's name and new value.
pub(crate) type Changed = (&'static str, String);

#[expect(clippy::expect_used, reason = "names are constants, and `read` has checked each value")]
impl Settings {
    /// The settings of a node that starts with this log level.
    pub(crate) fn new(log_level: LogLevel) -> Self {
        Self { changed: [("loglevel", log_level.setting().to_owned())].into(), ..Self::default() }
    }

    /// The setting `loglevel`.
    pub(crate) fn log_level(&self) -> LogLevel {
        LogLevel::parse(self.text("loglevel")).expect("every choice names a level")
    }

    /// The names and values for `CONFIG GET`, some under two names.
    pub(crate) fn all<'a>(&self, options: &'a Options) -> BTreeMap<&'a str, String> {
        let given = options.startup.settings.iter();
        let mut all: BTreeMap<_, _> = given.map(|(name, it)| (name.as_str(), it.clone())).collect();
        for setting in SETTINGS {
            if setting.is_changeable() {
                all.insert(setting.name, self.text(setting.name).to_owned());
            } else if let Some(path) = self.changed.get(setting.name) {
                // A TLS file, which `serve` also shows under the name of its flag.
                all.insert(setting.name, path.clone());
                all.entry(setting.key()).and_modify(|given| given.clone_from(path));
            } else if let Some(limit) = setting.limit {
                all.insert(setting.name, limit(options).to_string());
            } else if let Some(default) = setting.default {
                all.entry(setting.name).or_insert_with(|| default.to_owned());
            }
        }
        all.extend(OLD_NAMES.map(|(old, current)| (old, self.text(current).to_owned())));
        all
    }

    /// The settings for `CONFIG REWRITE`: those that the start or a client has set.
    pub fn to_keep(&self, options: &Options) -> BTreeMap<&'static str, String> {
        let mut kept = self.changed.clone();
        // `CONFIG SET maxmemory 0` restores the limit of the start.
        if let Some(limit) = kept.get_mut(MAX_MEMORY).filter(|limit| *limit == "0") {
            options.startup.setting(MAX_MEMORY).unwrap_or("0").clone_into(limit);
        }
        kept
    }

    /// The value of a setting. Panics unless `name` is a row of the table with a default, so the
    /// name must never come from a client unchecked.
    pub fn text(&self, name: &str) -> &str {
        let first = || SETTINGS.iter().find(|setting| setting.name == name)?.default;
        self.changed.get(name).map(String::as_str).or_else(first).expect("a known setting")
    }

    /// Whether the start or a client has set a value, even one that equals the default.
    pub(crate) fn is_set(&self, name: &str) -> bool {
        self.changed.contains_key(name)
    }

    /// The value of an integer setting. Panics for any other setting.
    pub(crate) fn number(&self, name: &str) -> i64 {
        self.text(name).parse().expect("an integer setting")
    }

    /// The setting `protected-mode`.
    pub(crate) fn has_protected_mode(&self) -> bool {
        !self.is_unprotected
    }

    /// Whether the setting `acl-pubsub-default` gives new users all channels.
    pub(crate) fn grants_all_channels(&self) -> bool {
        self.text("acl-pubsub-default") == "allchannels"
    }

    /// The setting `stream-node-max-entries`, unless that is the default or sets no limit.
    pub(crate) fn stream_block_entries(&self) -> Option<u64> {
        let entries = self.number("stream-node-max-entries").unsigned_abs();
        // 100 is the default of Redis, and 0 means no limit.
        (!matches!(entries, 0 | 100)).then_some(entries)
    }

    /// The setting `maxmemory-clients` in bytes, unless it is 0. A percentage is of `max_memory`.
    pub fn clients_memory(&self, max_memory: u64) -> Option<u64> {
        let text = self.text("maxmemory-clients");
        let bytes = match text.strip_suffix('%') {
            Some(percent) => max_memory / 100 * percent.parse::<u64>().ok()?,
            None => text.parse().ok()?,
        };
        (bytes > 0).then_some(bytes)
    }

    /// The limits on the unsent bytes of a subscriber, or of any other client.
    pub(crate) fn output_limit(&self, is_subscriber: bool) -> OutputLimit {
        self.output_limits.of(is_subscriber)
    }

    /// The most bytes that a shard keeps for a Redis replica.
    pub(crate) fn replica_bytes_max(&self) -> u64 {
        match self.output_limits.of_replicas().hard_bytes {
            // As in Redis, 0 means no limit.
            0 => u64::MAX,
            bytes => bytes,
        }
    }

    /// Parses and validates a new value. Returns `None` if no such setting can change.
    pub(crate) fn read(&self, name: &str, value: &[u8]) -> Option<Result<Changed, String>> {
        let setting = Setting::find(name).filter(|setting| setting.is_changeable())?;
        let text = String::from_utf8_lossy(value);
        let value = if setting.name == OUTPUT_LIMITS {
            // The classes that the value omits keep their limits.
            self.output_limits.with(&text).map(|it| it.to_string()).map_err(str::to_owned)
        } else {
            setting.read(&text)
        };
        Some(value.map(|value| (setting.name, value)))
    }

    /// Stores new values, which [`Self::read`] has returned.
    pub fn change(&mut self, changed: Vec<Changed>) {
        self.changed.extend(changed);
        if let Some(text) = self.changed.get(OUTPUT_LIMITS) {
            self.output_limits = self.output_limits.with(text).expect("the text was checked");
        }
        self.is_unprotected = self.text(PROTECTED_MODE) != "yes";
    }

    /// Marks a setting as never set, so that `CONFIG REWRITE` omits it. The setting must have its
    /// default, since the parts that keep a copy do not learn of this call.
    pub(crate) fn unset(&mut self, name: &str) {
        self.changed.remove(name);
    }
}
