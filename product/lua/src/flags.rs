//! Parses a script's shebang line (`#!`), as Redis 7 does. The error texts are those of Redis.
//!
//! This file only parses, and the callers enforce the flags. A function of a library declares the
//! same flags in `redis.register_function` (`functions.rs`).

/// The flags that a script declares in a shebang such as `#!lua flags=no-writes,allow-stale`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags {
    /// The script executes no write commands.
    pub no_writes: bool,
    /// The script may run when the node is out of memory.
    pub allow_oom: bool,
    /// The script may run on stale data.
    pub allow_stale: bool,
    /// The script can't run in a cluster.
    pub no_cluster: bool,
    /// The script may use keys of several slots.
    pub allow_cross_slot_keys: bool,
}

impl Flags {
    /// Parses the flags; `None` if the script has no shebang. Fails with the error reply.
    pub fn of(script: &[u8]) -> Result<Option<Self>, String> {
        if !script.starts_with(b"#!") {
            return Ok(None);
        }
        let end = script.iter().position(|&byte| byte == b'\n');
        let line = &script[..end.ok_or("ERR Invalid script shebang")?];
        let line = String::from_utf8_lossy(line);
        let mut words = line.split_ascii_whitespace();
        let engine = words.next().unwrap_or_default();
        if engine != "#!lua" {
            return Err(format!("ERR Unexpected engine in script shebang: {engine}"));
        }
        let mut flags = Self::default();
        for word in words {
            let names = word
                .strip_prefix("flags=")
                .ok_or_else(|| format!("ERR Unknown lua shebang option: {word}"))?;
            for name in names.split(',').filter(|name| !name.is_empty()) {
                if !flags.set(name) {
                    return Err(format!("ERR Unexpected flag in script shebang: {name}"));
                }
            }
        }
        Ok(Some(flags))
    }

    /// Sets the flag with this name. Returns false if the name is unknown.
    pub(crate) fn set(&mut self, name: &str) -> bool {
        let flag = match name {
            "no-writes" => &mut self.no_writes,
            "allow-oom" => &mut self.allow_oom,
            "allow-stale" => &mut self.allow_stale,
            "no-cluster" => &mut self.no_cluster,
            "allow-cross-slot-keys" => &mut self.allow_cross_slot_keys,
            _ => return false,
        };
        *flag = true;
        true
    }

    /// The names of the flags that are set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let all = [
            (self.no_writes, "no-writes"),
            (self.allow_oom, "allow-oom"),
            (self.allow_stale, "allow-stale"),
            (self.no_cluster, "no-cluster"),
            (self.allow_cross_slot_keys, "allow-cross-slot-keys"),
        ];
        all.into_iter().filter(|(is_set, _)| *is_set).map(|(_, name)| name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_read_from_the_first_line() {
        assert_eq!(Flags::of(b"return 1"), Ok(None));
        assert_eq!(Flags::of(b"#!lua\nreturn 1"), Ok(Some(Flags::default())));
        let flags = Flags { no_writes: true, allow_stale: true, ..Flags::default() };
        assert_eq!(Flags::of(b"#!lua flags=no-writes,allow-stale\nx"), Ok(Some(flags)));
    }
}
