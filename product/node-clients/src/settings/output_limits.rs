//! The setting `client-output-buffer-limit`: how many unsent bytes a client may have.
//!
//! This file parses and prints the value, with the syntax and the errors of Redis.
//! `connection/output.rs` enforces the hard limits, and `connection/output_buffers.rs` the soft
//! ones. A Redis replica's hard limit also bounds what the shards keep for that replica.

use std::fmt;

use flotilla_node_shards::max_memory::size_bytes;

/// The names of the client classes, as `CONFIG GET` shows them.
const CLASSES: [&str; 3] = ["normal", "slave", "pubsub"];

/// The positions of the classes in [`CLASSES`].
const NORMAL: usize = 0;
const REPLICA: usize = 1;
const SUBSCRIBER: usize = 2;

/// The limits for one class of clients. A limit of 0 is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct OutputLimit {
    /// A client with this many unsent bytes is closed at once.
    pub(crate) hard_bytes: u64,
    /// A client that has this many unsent bytes for longer than `soft_seconds` is closed.
    pub(crate) soft_bytes: u64,
    /// The time for which a client may stay at or above `soft_bytes`.
    pub(crate) soft_seconds: u64,
}

/// The limits of all classes, in the order of [`CLASSES`].
#[derive(Clone, Copy, Debug)]
pub(super) struct OutputLimits([OutputLimit; 3]);

impl Default for OutputLimits {
    /// The defaults of `redis.conf`.
    fn default() -> Self {
        let limit = |hard_mib: u64, soft_mib: u64| OutputLimit {
            hard_bytes: hard_mib << 20,
            soft_bytes: soft_mib << 20,
            soft_seconds: 60,
        };
        Self([OutputLimit::default(), limit(256, 64), limit(32, 8)])
    }
}

impl OutputLimits {
    /// These limits with the classes that `text` names: `class hard soft seconds`, once or more.
    #[expect(clippy::indexing_slicing, reason = "the array has an element for each class")]
    pub(super) fn with(mut self, text: &str) -> Result<Self, &'static str> {
        let words: Vec<&str> = text.split_ascii_whitespace().collect();
        let (classes, []) = words.as_chunks::<4>() else {
            return Err("Wrong number of arguments in buffer limit configuration.");
        };
        for [class, hard, soft, seconds] in classes {
            let class = class.to_ascii_lowercase().replace("replica", "slave");
            let at = CLASSES.iter().position(|known| *known == class);
            let at = at.ok_or("Invalid client class specified in buffer limit configuration.")?;
            let (Ok(hard_bytes), Ok(soft_bytes), Ok(soft_seconds)) =
                (size_bytes(hard), size_bytes(soft), seconds.parse())
            else {
                return Err(
                    "Error in hard, soft or soft_seconds setting in buffer limit configuration.",
                );
            };
            self.0[at] = OutputLimit { hard_bytes, soft_bytes, soft_seconds };
        }
        Ok(self)
    }

    /// The limits of Redis replicas.
    pub(super) fn of_replicas(&self) -> OutputLimit {
        self.0[REPLICA]
    }

    /// The limits of subscribers, or of all other clients.
    pub(super) fn of(&self, is_subscriber: bool) -> OutputLimit {
        if is_subscriber { self.0[SUBSCRIBER] } else { self.0[NORMAL] }
    }
}

impl fmt::Display for OutputLimits {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let classes = CLASSES.iter().zip(self.0).map(|(class, limit)| {
            format!("{class} {} {} {}", limit.hard_bytes, limit.soft_bytes, limit.soft_seconds)
        });
        formatter.write_str(&classes.collect::<Vec<_>>().join(" "))
    }
}
