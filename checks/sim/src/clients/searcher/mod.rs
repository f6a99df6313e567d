//! The client that creates search indexes, and searches at any node (P39).
//!
//! Three indexes cover the keys of the other clients, with all their transactions, scripts, expiry
//! and flushes. `check/reads.rs` compares each shard's reply with a search without the index. The
//! sessions search these indexes too.
//!
//! Another index covers [`documents`] that only this client writes, one command at a time. So the
//! client knows each reply, byte for byte and on any number of shards, and can check an [`export`].
//! After a write with an unknown outcome, the client moves on to a new *generation* of keys with a
//! new index.
//!
//! The last index covers the accounts of the [`teller`], which change during each search.

mod documents;
mod export;
mod teller;

use flotilla_node::PortKind;
use flotilla_resp::Value;

use self::documents::{Documents, without_times};
use self::export::Export;
pub(super) use self::teller::Teller;
use super::poller::{Poller, Received};
use crate::clock::{MILLI, Micros};
use crate::cluster::Cluster;
use crate::features::Feature;
use crate::mixed::PREFIX;
use crate::mixed::searches::{INDEXES, words_of};
use crate::network::{Party, Piece};
use crate::random::Random;

/// The usual time between two commands.
const PACE: Micros = 25 * MILLI;

/// In all commands here, `+` stands for a space within a word.
const SHARED_SEARCHES: [&str; 6] = [
    "FT.SEARCH hashes * NOCONTENT LIMIT 0 50",
    "FT.SEARCH hashes @a:{1|2|a|c|d}|@c:{1|2|a|c|d}|@one:{1|2|a|c|d} NOCONTENT DIALECT 2",
    "FT.SEARCH hashes -@two:[0+9] RETURN 2 a one",
    "FT.AGGREGATE hashes * GROUPBY 1 @c REDUCE COUNT 0",
    "FT.TAGVALS hashes a",
    "FT.SEARCH texts -@n:[1+1]|@s:{a|c} NOCONTENT SORTBY s DIALECT 2",
];
const RARE_COMMANDS: [&str; 13] = [
    "FT.SYNUPDATE hashes colors red green",
    "FT.SYNDUMP hashes",
    "FT.ALTER hashes SCHEMA ADD m4 TEXT PHONETIC dm:en shape GEOSHAPE",
    "FT.ALTER hashes SCHEMA ADD m3 TAG",
    "FT.ALIASADD other hashes",
    "FT.ALIASUPDATE other texts",
    "FT.ALIASDEL other",
    "FT.ALIASLIST hashes",
    "FT.INFO other",
    "FT.DROPINDEX hashes",
    "FT.DROP texts KEEPDOCS",
    "FT._LIST",
    "FT.CONFIG GET *",
];
/// The errors that faults, the operator and the other clients cause.
const EXCUSES: [&str; 8] =
    ["BUSY", "CLUSTERDOWN", "LOADING", "MISCONF", "NOAUTH", "OOM", "UNAVAILABLE", "UNCERTAIN"];

/// The client.
#[derive(Debug)]
pub(super) struct Searcher {
    pub(super) poller: Poller<Purpose>,
    documents: Documents,
    /// Whether the cluster has acknowledged the generation's index and all its writes.
    is_certain: bool,
    export: Option<Export>,
    /// Whether the shared indexes existed at the last look.
    has_shared_indexes: bool,
    /// The time of the last pipeline.
    sent: Micros,
}

/// The meaning of a reply.
#[derive(Debug)]
pub(super) enum Purpose {
    /// A change of the generation's index or documents.
    Write,
    /// This search of the generation's index, or this transaction, must have this reply.
    Search(String, Value),
    /// A page of the export.
    Page,
    /// The login of another user, who then tries the export's cursor.
    Login,
    /// Another user's read of the export's cursor.
    ForeignRead,
    /// A transaction that adds up the accounts.
    Audit,
    /// A search of the other clients' keys.
    SharedSearch,
    Shared,
}

type Commands = Vec<(String, Purpose)>;

impl Searcher {
    pub(super) fn start(cluster: &mut Cluster) -> Self {
        let poller = Poller::new(Party::Searcher);
        if cluster.config.features.has(Feature::Search) {
            poller.wake_after(cluster, PACE);
        }
        Self {
            poller,
            documents: Documents::default(),
            is_certain: false,
            export: None,
            has_shared_indexes: false,
            sent: 0,
        }
    }

    /// One of the documents, for the operator who moves keys.
    pub(super) fn movable_key(&self) -> Option<Vec<u8>> {
        self.documents.fields.keys().next().map(|key| key.clone().into_bytes())
    }

    pub(super) fn poll(&mut self, cluster: &mut Cluster) {
        if !cluster.is_in_fault_phase() {
            return self.poller.hang_up(cluster);
        }
        self.poller.wake_after(cluster, PACE);
        let machine = cluster.random.position(cluster.machines.len());
        if !self.poller.connect(cluster, machine, PortKind::Plain) {
            return;
        }
        self.export.take_if(|export| export.is_reading);
        // The flushes of the sessions would delete the documents at unknown times.
        let has_documents = !cluster.config.has_flushes();
        let random = &mut cluster.random;
        let commands = match random.below(100) {
            _ if !self.has_shared_indexes => {
                let creations = INDEXES.map(|(name, it)| format!("FT.CREATE {name} {it}"));
                creations.into_iter().chain([teller::create_index()]).map(shared).collect()
            }
            0..8 => return self.poller.hang_up(cluster),
            8..12 => vec![shared(*random.pick(&RARE_COMMANDS))],
            12..24 if has_documents => {
                transaction(teller::draw_audit(random).iter().copied(), Purpose::Audit)
            }
            24..80 if has_documents => self.own_commands(random),
            _ => vec![((*random.pick(&SHARED_SEARCHES)).to_owned(), Purpose::SharedSearch)],
        };
        self.has_shared_indexes = true;
        self.send(cluster, commands);
    }

    pub(super) fn receive(&mut self, cluster: &mut Cluster, id: u64, piece: Piece) {
        self.poller.receive(id, piece);
        while let Some(Received::Reply(purpose, reply)) = self.poller.take() {
            let error = first_error(&reply);
            if EXCUSES.iter().any(|it| error.starts_with(it)) || error.contains("feature level") {
                // A refused read must leave its cursor as it was.
                if let Some(export) = self.export.as_mut().filter(|it| it.has_cursor()) {
                    export.is_reading &= !error.starts_with("CLUSTERDOWN");
                }
                return self.poller.hang_up(cluster);
            }
            if let Err(failure) = self.check(cluster, purpose, &reply) {
                cluster.fail(failure);
            }
        }
    }

    /// Checks a reply that no fault excuses.
    fn check(
        &mut self,
        cluster: &mut Cluster,
        purpose: Purpose,
        reply: &Value,
    ) -> Result<(), String> {
        let error = first_error(reply);
        match purpose {
            Purpose::SharedSearch if error.is_empty() => {
                cluster.record_search(PREFIX.to_owned(), self.poller.machine, self.sent);
            }
            Purpose::Audit if let (Value::Array(replies), "") = (reply, error) => {
                teller::check_audit(replies)?;
                cluster.counters.audits_checked += 1;
            }
            Purpose::Shared | Purpose::SharedSearch | Purpose::Audit => {
                self.has_shared_indexes &= !error.ends_with("no such index");
            }
            Purpose::Write if error.is_empty() => self.is_certain = true,
            Purpose::Write => return Err(format!("the searcher's write fails: {error}")),
            Purpose::Search(line, expected) => {
                if without_times(reply.clone()) != expected {
                    return Err(format!("{line} has the reply {reply:?}, not {expected:?}"));
                }
                cluster.counters.searches_checked += 1;
                cluster.record_search(self.documents.prefix(), self.poller.machine, self.sent);
            }
            // The cursor has ended with its node.
            Purpose::Page if error == "Cursor not found" => self.export = None,
            Purpose::Page => {
                let export = self.export.as_mut().expect("an export has asked for the page");
                if export.on_page(reply)? {
                    cluster.counters.exports_checked += 1;
                    self.export = None;
                }
            }
            Purpose::Login => match self.export.as_ref().filter(|_| error.is_empty()) {
                Some(export) => {
                    let verb = cluster.random.pick(&["READ", "READ", "DEL"]);
                    let attempt = (export.command(verb), Purpose::ForeignRead);
                    self.send(cluster, vec![attempt]);
                }
                None => self.poller.hang_up(cluster),
            },
            Purpose::ForeignRead if error.is_empty() => {
                return Err(format!("another user reaches a cursor, and gets {reply:?}"));
            }
            Purpose::ForeignRead => self.poller.hang_up(cluster),
        }
        Ok(())
    }

    fn send(&mut self, cluster: &mut Cluster, commands: Commands) {
        self.sent = cluster.now;
        let commands = commands.into_iter().map(|(line, purpose)| (words_of(&line), purpose));
        self.poller.send_words(cluster, commands);
    }

    fn own_commands(&mut self, random: &mut Random) -> Commands {
        if !self.is_certain || random.chance(1) {
            return self.begin_generation();
        }
        if random.chance(if self.export.is_some() { 50 } else { 15 }) {
            return self.export_commands(random);
        }
        let mut commands = Vec::new();
        if random.chance(60) {
            self.is_certain = false;
            commands.push((self.documents.write(random), Purpose::Write));
            self.export.iter_mut().for_each(|export| export.follow(&self.documents));
        }
        if commands.is_empty() || random.chance(50) {
            commands.extend(self.searches(random));
        }
        commands
    }

    fn begin_generation(&mut self) -> Commands {
        let drop = format!("FT.DROPINDEX {} DD", self.documents.index());
        self.documents = self.documents.successor();
        self.is_certain = false;
        self.export = None;
        let create =
            format!("FT.CREATE {} {}", self.documents.index(), self.documents.definition());
        vec![shared(drop), (create, Purpose::Write)]
    }

    /// Begins an export, reads its next page, or lets another user try its cursor.
    fn export_commands(&mut self, random: &mut Random) -> Commands {
        let Some(export) = &mut self.export else {
            let (export, command) = Export::begin(&self.documents, random);
            self.export = Some(export);
            return vec![(command, Purpose::Page)];
        };
        if random.chance(10) {
            let user = shared("ACL SETUSER reader on nopass ~* allcommands");
            return vec![user, ("AUTH reader any".to_owned(), Purpose::Login)];
        }
        export.is_reading = true;
        vec![(export.command("READ"), Purpose::Page)]
    }

    /// One search of the generation's index, or a transaction of several.
    fn searches(&self, random: &mut Random) -> Commands {
        if random.chance(75) {
            let (line, expected) = self.documents.search(random);
            return vec![(line.clone(), Purpose::Search(line, expected))];
        }
        let (lines, replies): (Vec<_>, _) = (0..3).map(|_| self.documents.search(random)).unzip();
        let purpose = Purpose::Search(lines.join("; "), Value::Array(replies));
        transaction(lines, purpose)
    }
}

fn shared(line: impl Into<String>) -> (String, Purpose) {
    (line.into(), Purpose::Shared)
}

/// These commands between `MULTI` and an `EXEC` with this purpose.
fn transaction(lines: impl IntoIterator<Item = impl Into<String>>, purpose: Purpose) -> Commands {
    let mut commands = vec![shared("MULTI")];
    commands.extend(lines.into_iter().map(shared));
    commands.push(("EXEC".to_owned(), purpose));
    commands
}

/// The error that a reply is, or the first one in the reply to `EXEC`; or else nothing.
fn first_error(reply: &Value) -> &str {
    let Value::Array(replies) = reply else { return reply.as_error().unwrap_or_default() };
    replies.iter().find_map(Value::as_error).unwrap_or_default()
}

/// The value of a property in a row of RESP2.
fn property(row: &Value, name: &str) -> Option<String> {
    let Value::Array(words) = row else { return None };
    let mut pairs = words.as_chunks().0.iter();
    let [_, value] = pairs.find(|[known, _]| known.as_bytes() == Some(name.as_bytes()))?;
    Some(String::from_utf8_lossy(value.as_bytes()?).into_owned())
}
