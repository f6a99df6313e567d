//! The lines that a node asks its driver to log.
//!
//! The driver limits the rate of each kind of line, and tells kinds apart by their topic and first
//! words. So a message begins with fixed words, and text from clients belongs in fields.

use std::fmt::Display;

/// One event for the operator's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogLine {
    /// The severity.
    pub level: LogLevel,
    /// The subject, by which an operator filters lines.
    pub topic: LogTopic,
    /// The event in words.
    pub message: String,
    /// Names and values. The driver adds `time`, `level`, `topic`, `node` and `message`.
    pub fields: Vec<(&'static str, String)>,
}

impl LogLine {
    /// A detail for the search of a fault.
    pub fn debug(topic: LogTopic, message: impl Into<String>) -> Self {
        Self { level: LogLevel::Debug, ..Self::info(topic, message) }
    }

    /// An event of normal operation.
    pub fn info(topic: LogTopic, message: impl Into<String>) -> Self {
        Self { level: LogLevel::Info, topic, message: message.into(), fields: Vec::new() }
    }

    /// An event that an operator should investigate.
    pub fn warning(topic: LogTopic, message: impl Into<String>) -> Self {
        Self { level: LogLevel::Warning, ..Self::info(topic, message) }
    }

    /// Adds a field.
    pub fn with(mut self, name: &'static str, value: impl Display) -> Self {
        self.fields.push((name, value.to_string()));
        self
    }
}

/// The severity of a line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    /// A detail.
    Debug,
    /// Normal operation.
    #[default]
    Info,
    /// An operator should investigate.
    Warning,
    /// The node, or one of its shards, stops.
    Error,
}

impl LogLevel {
    /// Parses the name of a level, or a value of Redis's `loglevel`.
    pub fn parse(name: &str) -> Option<Self> {
        Some(match name.to_ascii_lowercase().as_str() {
            "debug" | "verbose" => Self::Debug,
            "info" | "notice" => Self::Info,
            "warning" | "warn" => Self::Warning,
            "error" | "nothing" => Self::Error,
            _ => return None,
        })
    }

    /// The level as a value of Redis's `loglevel`.
    pub fn setting(self) -> &'static str {
        match self {
            Self::Debug => "debug",
            Self::Info => "notice",
            Self::Warning => "warning",
            Self::Error => "nothing",
        }
    }
}

/// The subject of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogTopic {
    /// The node's start, stop, disk and links.
    Node,
    /// A change of the cluster's health.
    Health,
    /// A change of a shard's leader.
    Election,
    /// A move of a replica or of keys.
    Move,
    /// A failed login or a denied command.
    Access,
    /// An administrative action, with its user and address.
    Audit,
    /// Connections and their requests.
    Client,
}

impl LogTopic {
    /// The topic as a target of the crate `log`.
    pub fn target(self) -> &'static str {
        match self {
            Self::Node => "flotilla::node",
            Self::Health => "flotilla::health",
            Self::Election => "flotilla::election",
            Self::Move => "flotilla::move",
            Self::Access => "flotilla::access",
            Self::Audit => "flotilla::audit",
            Self::Client => "flotilla::client",
        }
    }
}
