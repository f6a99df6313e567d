//! Workarounds that keep the released API.
//!
//! Programs construct a [`FoundingRecord`] by its fields, so a new field would break them. The
//! feature level (the formats and commands that all nodes know) therefore lies in the highest byte
//! of [`FoundingRecord::format_version`]. The serialized record has a separate field.

use crate::FoundingRecord;

/// The position of the feature level in [`FoundingRecord::format_version`].
const LEVEL_SHIFT: u32 = 24;

impl FoundingRecord {
    /// Returns this record with another feature level.
    #[must_use]
    pub fn at_level(self, level: u8) -> Self {
        let version = self.format_version % (1 << LEVEL_SHIFT);
        Self { format_version: version | u32::from(level) << LEVEL_SHIFT, ..self }
    }

    /// The feature level of the first [`crate::ClusterMap`].
    pub fn level(&self) -> u8 {
        (self.format_version >> LEVEL_SHIFT) as u8
    }
}
