//! An import carries over the data that Redis's modules keep beside the keys, or needs consent.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};

use flotilla_rdb::write;
use flotilla_resp::{Value, encode, parse_value};

use super::{Scene, encoded, words};

const SKIP: &str = "--skip-unsupported";
/// The ids of the search module's types for indexes and for dictionaries, and of another type.
const INDEXES: u64 = 0x7edf_e29d_d7b1_d017;
const DICTIONARIES: u64 = 0xb1c7_6dca_97b4_d001;
const OTHER: u64 = 0x19e6_abb1_3ca9_7801;

/// A snapshot with the key `k`. Each module type stores the number of its texts, and the texts.
fn snapshot(modules: &[(u64, &[&str])]) -> Vec<u8> {
    const MODULE_DATA: u8 = 247;
    const NUMBER: u8 = 2;
    const TEXT: u8 = 5;
    const BEFORE_KEYS: u8 = 1;
    let mut file = b"REDIS0012".to_vec();
    for (id, texts) in modules {
        file.push(MODULE_DATA);
        write::length(*id, &mut file);
        file.extend([NUMBER, BEFORE_KEYS, NUMBER, texts.len() as u8]);
        for text in *texts {
            file.push(TEXT);
            write::text(format!("{text}\0").as_bytes(), &mut file);
        }
        file.push(0);
    }
    file.extend(b"\0\x01k\x01v\xff\0\0\0\0\0\0\0\0");
    file
}

/// Imitates Redis 7.4 with the index `boats` and its alias `fleet`.
#[derive(Clone, Copy, Default)]
struct SearchServer {
    has_synonyms: bool,
    has_filter: bool,
    hides_indexes: bool,
    rejects_synonyms: bool,
    /// `FT.INFO` is denied while this is true.
    denies_info: Option<&'static AtomicBool>,
}

impl SearchServer {
    /// Serves until the test's process ends. Returns the URL.
    fn start(self) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                std::thread::spawn(move || self.serve(stream));
            }
        });
        format!("redis://{address}")
    }

    fn serve(self, mut stream: TcpStream) -> std::io::Result<()> {
        let mut input = Vec::new();
        let mut buffer = [0; 1024];
        while let count @ 1.. = stream.read(&mut buffer)? {
            input.extend_from_slice(&buffer[..count]);
            while let Some((command, length)) = parse_value(&input).expect("it is a command") {
                input.drain(..length);
                stream.write_all(&self.reply_to(&words(&command)))?;
            }
        }
        Ok(())
    }

    fn reply_to(self, command: &str) -> Vec<u8> {
        let mut out = Vec::new();
        match command.split(' ').collect::<Vec<_>>()[..] {
            ["PSYNC", "id", _] => out.extend(b"+CONTINUE\r\n"),
            ["REPLCONF", "ACK", _] => {}
            ["PSYNC", ..] => {
                let file = snapshot(&[(INDEXES, &["boats", "name", "HASH", "boat:", "fleet"])]);
                out.extend(format!("+FULLRESYNC id 0\r\n${}\r\n", file.len()).bytes().chain(file));
            }
            ["INFO", ..] => encode::bulk(&mut out, "role:master\r\nmaster_repl_offset:0"),
            ["FT._LIST"] if self.hides_indexes => encode::error(&mut out, "NOPERM no right"),
            ["FT._LIST"] => encode::value(&mut out, &list("boats")),
            ["FT.INFO", _] if self.denies_info.is_some_and(|it| it.load(Ordering::SeqCst)) => {
                encode::error(&mut out, "NOPERM no right");
            }
            ["FT.INFO", "boats" | "fleet"] => encode::value(&mut out, &self.info()),
            ["FT.INFO", _] => encode::error(&mut out, "Unknown index name"),
            ["FT.SYNDUMP", "boats"] if self.has_synonyms => {
                encode::value(&mut out, &Value::Array(vec![text("ship"), list("group")]));
            }
            ["FT.SYNDUMP", _] if self.rejects_synonyms => encode::error(&mut out, "ERR not here"),
            ["FT.SYNDUMP", "boats"] => encode::array_header(&mut out, 0),
            _ => encode::error(&mut out, "ERR unknown command"),
        }
        out
    }

    fn info(self) -> Value {
        let mut definition = vec![text("key_type"), text("HASH"), text("prefixes"), list("boat:")];
        if self.has_filter {
            definition.extend([text("filter"), text("@size>1")]);
        }
        let field = list("identifier name attribute name type TEXT WEIGHT 1");
        let entries = [
            ("index_name", text("boats")),
            ("index_options", Value::Array(Vec::new())),
            ("index_definition", Value::Array(definition)),
            ("attributes", Value::Array(vec![field])),
        ];
        Value::Array(entries.into_iter().flat_map(|(name, value)| [text(name), value]).collect())
    }
}

fn text(text: &str) -> Value {
    Value::Bulk(text.into())
}

fn list(texts: &str) -> Value {
    Value::Array(texts.split(' ').map(text).collect())
}

/// Checks that a source is refused with this finding, and is imported with consent.
#[track_caller]
fn needs_consent(scene: &Scene, source: &str, finding: &str) {
    scene.run(&format!("import {source} --check"), false, &[finding]);
    scene.run(&format!("import {source}"), false, &[finding, "nothing was imported", SKIP]);
    assert_eq!(scene.ask(0, "DBSIZE"), "0");
    // The plain flag does not excuse a missing permission.
    let mut consent = SKIP.to_owned();
    if finding.contains("NOPERM") {
        scene.run(&format!("import {source} {SKIP}"), false, &["the missing permissions"]);
        consent += "=indexes";
    }
    scene.run(&format!("import {source} {consent}"), true, &[finding, "1 unsupported"]);
    assert_eq!(["GET k", "FLUSHALL"].map(|line| scene.ask(0, line)), ["v", "OK"]);
}

#[test]
fn import_finds_the_aliases_of_a_server_that_lists_none() {
    let scene = Scene::new(1, 1);
    scene.run(&format!("import {}", SearchServer::default().start()), true, &[" 0 warnings"]);
    assert_eq!(scene.ask(0, "FT.SEARCH fleet *"), "0");
    assert_eq!(scene.ask(0, "FT.SEARCH name *"), "-ERR name: no such index");
}

#[test]
fn resumed_import_creates_a_skipped_index_with_its_alias() {
    static IS_DENIED: AtomicBool = AtomicBool::new(true);
    let scene = Scene::new(1, 1);
    let url = SearchServer { denies_info: Some(&IS_DENIED), ..SearchServer::default() }.start();
    scene.follow(&format!("{url} {SKIP}=indexes")).kill();
    assert_eq!(scene.ask(0, "FT._LIST"), "");
    IS_DENIED.store(false, Ordering::SeqCst);
    let _importer = scene.follow(&url);
    assert_eq!(["FT._LIST", "FT.SEARCH fleet *"].map(|line| scene.ask(0, line)), ["boats", "0"]);
}

#[test]
fn hidden_indexes_of_a_cluster_need_consent() {
    let (source, target) = (Scene::new(1, 1), Scene::new(1, 1));
    source.ask(0, "SET k v");
    source.ask(0, "FT.CREATE boats SCHEMA name TEXT");
    source.ask(0, "ACL SETUSER replica on >pw +psync +replconf +ping +info");
    needs_consent(
        &target,
        &format!("redis://replica:pw@{}", source.address()),
        "FT._LIST fails: NOPERM",
    );
}

#[test]
fn import_copies_synonyms() {
    let scene = Scene::new(1, 1);
    let server = SearchServer { has_synonyms: true, ..SearchServer::default() };
    scene.run(&format!("import {}", server.start()), true, &[" 0 warnings"]);
    assert!(scene.ask(0, "FT.SYNDUMP boats").contains("ship"));
}

#[test]
fn indexes_that_cannot_be_copied_need_consent() {
    let scene = Scene::new(1, 1);
    let plain = SearchServer::default();
    for (server, finding) in [
        (SearchServer { has_filter: true, ..plain }, "the index 'boats' can't be copied"),
        (SearchServer { hides_indexes: true, ..plain }, "FT._LIST fails: NOPERM"),
        (SearchServer { rejects_synonyms: true, ..plain }, "can't be read: ERR not here"),
    ] {
        needs_consent(&scene, &server.start(), finding);
    }
}

#[test]
fn data_of_modules_in_a_file_needs_consent_unless_it_is_empty() {
    let scene = Scene::new(1, 1);
    let logged = [snapshot(&[]), encoded("FT.CREATE boats SCHEMA name TEXT")].concat();
    let mut with_metadata = snapshot(&[]);
    let after_header = "REDIS0012".len();
    with_metadata.splice(after_header..after_header, *b"\xF3\x01name\0");
    for (file, finding) in [
        (with_metadata, "loses the metadata of a module"),
        (snapshot(&[(INDEXES, &["boats"])]), "has search indexes, such as 'boats'"),
        (logged, "has commands that change search indexes"),
        (snapshot(&[(DICTIONARIES, &["words"])]), "has dictionaries of FT.DICTADD"),
        (snapshot(&[(OTHER, &["code"])]), "has data of the module type GearsType"),
    ] {
        scene.write("file", &file);
        needs_consent(&scene, "file", finding);
    }
    scene.write("file", &snapshot(&[(INDEXES, &[]), (DICTIONARIES, &[])]));
    scene.run("import file", true, &["0 unsupported, 0 warnings"]);
}
