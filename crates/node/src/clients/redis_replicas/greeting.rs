//! The options of `REPLCONF`.

use flotilla_kv::{Args, Server};

const NO_NUMBER: &str = "ERR value is not an integer or out of range";

/// The facts that a replica has told about itself.
#[derive(Clone, Copy, Debug)]
pub(super) struct Greeting {
    pub(super) port: u16,
    /// The newest format that the replica is known to read.
    pub(super) server: Server,
    /// Whether the replica takes a file that ends with a marker.
    pub(super) takes_marker: bool,
    pub(super) extent: Extent,
    /// Whether the replica has sent `PSYNC`, and so acknowledges its offset every second.
    pub(super) counts_offsets: bool,
}

/// The data that a replica wants; each kind includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Extent {
    Functions,
    File,
    Stream,
}

/// The meaning of a `REPLCONF`.
pub(super) enum Configured {
    Options,
    /// The replica has applied the stream up to this offset, and expects no reply.
    Ack(u64),
}

impl Default for Greeting {
    fn default() -> Self {
        let (server, extent) = (Server::Redis7, Extent::Stream);
        Self { port: 0, server, takes_marker: false, extent, counts_offsets: false }
    }
}

impl Greeting {
    /// Applies the options of a `REPLCONF`.
    pub(super) fn configure(&mut self, args: Args<'_>) -> Result<Configured, String> {
        let text = |word: &[u8]| word[..word.len().min(64)].escape_ascii().to_string();
        let words: Vec<String> = args.iter().skip(1).map(|it| text(it).to_lowercase()).collect();
        let (pairs, []) = words.as_chunks() else { return Err("ERR syntax error".to_owned()) };
        for [option, value] in pairs {
            match (&option[..], &value[..]) {
                ("ack", _) => return Ok(Configured::Ack(value.parse().unwrap_or(0))),
                ("listening-port", _) => self.port = value.parse().map_err(|_| NO_NUMBER)?,
                ("capa", "eof") => self.takes_marker = true,
                // Redis names no version, but only Redis 8 has this ability.
                ("capa", "rdb-channel-repl") => self.server = Server::Redis8,
                ("version", _) if major_version(value) >= 9 => self.server = Server::Valkey9,
                ("rdb-only", "1") => self.extent = self.extent.min(Extent::File),
                ("rdb-filter-only", "functions") => self.extent = Extent::Functions,
                ("capa" | "version" | "ip-address" | "rdb-only" | "rdb-no-compress", _) => {}
                _ => return Err(format!("ERR Unrecognized REPLCONF option: {option}")),
            }
        }
        Ok(Configured::Options)
    }
}

fn major_version(version: &str) -> u32 {
    version.split('.').next().and_then(|major| major.parse().ok()).unwrap_or(0)
}
