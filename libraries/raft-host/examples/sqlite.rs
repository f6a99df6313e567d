//! A replicated SQLite database. Every node runs each change on its own file, and answers queries
//! from that file.
//!
//! ```sh
//! NODES=127.0.0.1:6001,127.0.0.1:6002,127.0.0.1:6003
//! for port in 6001 6002 6003; do sqlite data-$port 127.0.0.1:$port $NODES & done
//! echo "EXEC CREATE TABLE t(x); INSERT INTO t VALUES ('hello')" | nc -N 127.0.0.1 6001
//! echo 'QUERY SELECT * FROM t' | nc -N 127.0.0.1 6003
//! ```
//!
//! | request line | reply line |
//! |---|---|
//! | `EXEC sql` | `OK` and the last statement's rows, as JSON; the statements are one transaction |
//! | `QUERY sql` | the same, for statements that only read; linearizable |
//! | `TICKET`, `ONCE ticket sql` | a ticket; like `EXEC`, but a client may repeat it at any node |
//! | `STATUS` | the node's view of its group |
//! | `REPAIR` | `OK`, once the group has taken back its nodes that run on emptied directories |
//!
//! Any request may get `ERROR reason`. A node's replica listens on its port plus 10000. All nodes
//! need the same release of SQLite, since another release may judge a statement differently.

use std::fs::{self, File};
use std::io::{self, Read};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use flotilla_raft_host::{Commands, Config, DiskMachine, Record, Replica, Snapshot, Ticket};
use rusqlite::backup::{Backup, StepResult};
use rusqlite::fallible_iterator::FallibleIterator as _;
use rusqlite::functions::FunctionFlags;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::types::ValueRef;
use rusqlite::{Batch, Connection, ErrorCode, OpenFlags, ffi};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const RAFT_PORT_OFFSET: u16 = 10_000;
const LINE_BYTES_MAX: u64 = 4 << 20;
/// The pause after a failed `accept`, which would fail again at once if descriptors are short.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The replica's log makes each change durable, so a commit needs no sync. The table `_raft` has
/// the replica's records.
const SETUP: &str = "PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL;
    PRAGMA journal_size_limit = 16000000; PRAGMA foreign_keys = OFF;
    CREATE TABLE IF NOT EXISTS _raft(record BLOB)";
/// A change must not call these functions, whose results may differ between nodes.
const UNSTABLE_FUNCTIONS: &str = "random randomblob changes total_changes last_insert_rowid date \
    time datetime julianday unixepoch strftime timediff current_date current_time \
    current_timestamp";

/// The replicated state. A command is a text of SQL statements.
pub(crate) struct Database {
    path: PathBuf,
    writer: Connection,
}

impl Database {
    pub(crate) fn new(path: PathBuf) -> Result<Self> {
        let writer = Connection::open(&path)?;
        writer.execute_batch(SETUP)?;
        for name in UNSTABLE_FUNCTIONS.split(' ') {
            let refuse = move |_: &mut rusqlite::functions::Context<'_>| {
                let reason = format!("{name} may differ between nodes: pass its value instead");
                Err::<bool, _>(rusqlite::Error::UserFunctionError(reason.into()))
            };
            writer.create_scalar_function(name, -1, FunctionFlags::SQLITE_UTF8, refuse)?;
        }
        for purpose in ["sent", "received"] {
            drop(Scratch(path.with_extension(purpose)));
        }
        Ok(Self { path, writer })
    }

    /// Runs one command in the open transaction, and returns its reply. `earlier` has the commands
    /// that have succeeded in that transaction. An error is one that other nodes may not meet.
    fn execute(&mut self, sql: String, earlier: &mut Vec<String>) -> rusqlite::Result<String> {
        self.writer.execute_batch("SAVEPOINT command")?;
        let error = match run_untrusted(&mut self.writer, &sql) {
            Ok(rows) => {
                self.writer.execute_batch("RELEASE command")?;
                earlier.push(sql);
                return Ok(format!("OK {rows}"));
            }
            Err(error) if is_fault_of_command(&error) => error,
            Err(error) => return Err(error),
        };
        if self.writer.is_autocommit() {
            // `INSERT OR ROLLBACK` has undone the whole transaction, which differs between nodes.
            self.writer.execute_batch("BEGIN")?;
            earlier.iter().try_for_each(|sql| run_untrusted(&mut self.writer, sql).map(drop))?;
        } else {
            self.writer.execute_batch("ROLLBACK TO command; RELEASE command")?;
        }
        Ok(format!("ERROR {error}"))
    }
}

impl DiskMachine for Database {
    fn open(&mut self) -> io::Result<Vec<u8>> {
        let mut select =
            self.writer.prepare("SELECT * FROM _raft ORDER BY rowid").map_err(to_io)?;
        let records = select.query([]).map_err(to_io)?.map(|row| row.get::<_, Vec<u8>>(0));
        Ok(records.collect::<Vec<_>>().map_err(to_io)?.concat())
    }

    fn apply(&mut self, commands: Commands<'_>) -> io::Result<()> {
        self.writer.execute_batch("BEGIN").map_err(to_io)?;
        let mut earlier = Vec::new();
        let record = commands.run(|command| {
            let sql = String::from_utf8_lossy(command.bytes).into_owned();
            self.execute(sql, &mut earlier).map(String::into_bytes).map_err(to_io)
        });
        let result = record.and_then(|record| {
            store(&self.writer, &record).map_err(to_io)?;
            self.writer.execute_batch("COMMIT").map_err(to_io)
        });
        // Only an error leaves the transaction open.
        if !self.writer.is_autocommit() {
            self.writer.execute_batch("ROLLBACK").map_err(to_io)?;
        }
        result
    }

    fn sync(&mut self) -> io::Result<()> {
        // A commit with a sync makes all earlier commits durable too.
        self.writer.execute_batch("PRAGMA synchronous = FULL").map_err(to_io)?;
        let synced = self.writer.execute_batch("PRAGMA user_version = 0");
        self.writer.execute_batch("PRAGMA synchronous = NORMAL").and(synced).map_err(to_io)
    }

    fn snapshot(&mut self) -> io::Result<Snapshot> {
        // This transaction keeps its view while the writer goes on.
        let reader = open_reader(&self.path).map_err(to_io)?;
        reader.execute_batch("BEGIN").map_err(to_io)?;
        reader.query_one("SELECT count(*) FROM _raft", [], |_| Ok(())).map_err(to_io)?;
        let copy = Scratch(self.path.with_extension("sent"));
        Ok(Snapshot::deferred(move |out| {
            copy_pages(&reader, &mut copy.connect().map_err(to_io)?)?;
            drop(reader);
            io::copy(&mut File::open(&copy.0)?, out).map(drop)
        }))
    }

    fn restore(&mut self, snapshot: &mut dyn Read, record: &Record) -> io::Result<()> {
        let copy = Scratch(self.path.with_extension("received"));
        io::copy(snapshot, &mut File::create(&copy.0)?)?;
        let source = copy.connect().map_err(to_io)?;
        store(&source, record).map_err(to_io)?;
        copy_pages(&source, &mut self.writer)
    }

    /// Computes FNV-1a over the schema and all rows.
    fn digest(&self) -> io::Result<Option<u64>> {
        let mut digest = 0xCBF2_9CE4_8422_2325_u64;
        let mut queries = vec!["SELECT name, sql FROM sqlite_schema ORDER BY name".to_owned()];
        let tables = "SELECT format('SELECT * FROM \"%w\"', name) FROM sqlite_schema
            WHERE type = 'table' AND name != '_raft' ORDER BY name";
        let add_query = |row: Vec<Value>| queries.extend(row[0].as_str().map(str::to_owned));
        for_each_row(&mut self.writer.prepare(tables).map_err(to_io)?, add_query).map_err(to_io)?;
        for query in queries {
            let add_row = |row: Vec<Value>| {
                for byte in Value::from(row).to_string().bytes() {
                    digest = (digest ^ u64::from(byte)).wrapping_mul(0x100_0000_01B3);
                }
            };
            let mut statement = self.writer.prepare(&query).map_err(to_io)?;
            for_each_row(&mut statement, add_row).map_err(to_io)?;
        }
        Ok(Some(digest))
    }
}

/// A temporary copy of the database, whose file is removed with this value.
struct Scratch(PathBuf);

impl Scratch {
    fn connect(&self) -> rusqlite::Result<Connection> {
        let connection = Connection::open(&self.0)?;
        connection.execute_batch("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF")?;
        Ok(connection)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// Replaces a database with another, in one transaction.
fn copy_pages(from: &Connection, to: &mut Connection) -> io::Result<()> {
    match Backup::new(from, to).and_then(|backup| backup.step(-1)).map_err(to_io)? {
        StepResult::Done => Ok(()),
        other => Err(io::Error::other(format!("the copy has ended with {other:?}"))),
    }
}

fn store(connection: &Connection, record: &Record) -> rusqlite::Result<()> {
    if record.replaces_earlier {
        connection.execute("DELETE FROM _raft", [])?;
    }
    connection.execute("INSERT INTO _raft VALUES (?)", [&record.bytes]).map(drop)
}

fn open_reader(path: &Path) -> rusqlite::Result<Connection> {
    Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_ONLY)
}

/// Runs a client's statements, and returns the rows of the last one.
fn run_untrusted(connection: &mut Connection, sql: &str) -> rusqlite::Result<Value> {
    connection.authorizer(Some(authorize))?;
    let result = Batch::new(connection, sql).fold(Value::Null, |_, mut statement| {
        let mut rows = Vec::new();
        for_each_row(&mut statement, |row| rows.push(row)).map(|()| rows.into())
    });
    connection.authorizer(None::<fn(AuthContext<'_>) -> Authorization>)?;
    result
}

/// Keeps clients away from the records, and from all state that is not in the replicated file.
fn authorize(context: AuthContext<'_>) -> Authorization {
    use AuthAction as A;
    let is_allowed = match context.action {
        A::Transaction { .. }
        | A::Savepoint { .. }
        | A::Pragma { .. }
        | A::Attach { .. }
        | A::Analyze { .. }
        | A::CreateVtable { .. } => false,
        A::Insert { .. } if context.database_name == Some("temp") => false,
        A::Read { table_name, .. }
        | A::Insert { table_name }
        | A::Update { table_name, .. }
        | A::Delete { table_name }
        | A::AlterTable { table_name, .. }
        | A::CreateIndex { table_name, .. }
        | A::CreateTrigger { table_name, .. } => {
            !["_raft", "dbstat"].iter().any(|name| name.eq_ignore_ascii_case(table_name))
        }
        _ => true,
    };
    if is_allowed { Authorization::Allow } else { Authorization::Deny }
}

fn for_each_row(
    statement: &mut rusqlite::Statement<'_>,
    mut visit: impl FnMut(Vec<Value>),
) -> rusqlite::Result<()> {
    let columns = statement.column_count();
    let mut rows = statement.query([])?;
    while let Some(row) = rows.next()? {
        let value = |column| match row.get_ref_unwrap(column) {
            ValueRef::Null => Value::Null,
            ValueRef::Integer(number) => number.into(),
            ValueRef::Real(number) => number.into(),
            ValueRef::Text(text) => String::from_utf8_lossy(text).into(),
            ValueRef::Blob(bytes) => bytes.into(),
        };
        visit((0..columns).map(value).collect());
    }
    Ok(())
}

/// Whether every node meets this error. Answering any other would let the nodes diverge.
fn is_fault_of_command(error: &rusqlite::Error) -> bool {
    use ErrorCode::{AuthorizationForStatementDenied, ConstraintViolation, TooBig, TypeMismatch};
    error.sqlite_error_code().is_none_or(|code| {
        let codes = [AuthorizationForStatementDenied, ConstraintViolation, TooBig, TypeMismatch];
        // `Unknown` is SQLITE_ERROR, as for a missing table.
        code == ErrorCode::Unknown || codes.contains(&code)
    })
}

/// Converts an error so that the replica waits at a full disk, and stops at anything else.
fn to_io(error: rusqlite::Error) -> io::Error {
    let is_full = error.sqlite_error_code() == Some(ErrorCode::DiskFull)
        || error.sqlite_extended_error_code() == Some(ffi::SQLITE_IOERR_SHMSIZE);
    io::Error::new(if is_full { io::ErrorKind::StorageFull } else { io::ErrorKind::Other }, error)
}

struct Node {
    replica: Replica<Database>,
    path: PathBuf,
    voters: Vec<String>,
}

impl Node {
    async fn serve(self: Arc<Self>, client: TcpStream) -> Result<()> {
        let mut client = BufReader::new(client);
        loop {
            let mut line = String::new();
            (&mut client).take(LINE_BYTES_MAX).read_line(&mut line).await?;
            let request = line.strip_suffix('\n').ok_or("the line is cut off, or too long")?;
            let reply = self.answer(request.trim_end()).await;
            let reply = reply.unwrap_or_else(|error| format!("ERROR {error}")).replace('\n', " ");
            client.write_all(format!("{reply}\n").as_bytes()).await?;
        }
    }

    async fn answer(&self, request: &str) -> Result<String> {
        match request.split_once(' ').unwrap_or((request, "")) {
            ("EXEC", sql) => Ok(String::from_utf8(self.replica.propose(sql).await?)?),
            ("QUERY", sql) => {
                // On a connection of its own, even a long query delays no change.
                self.replica.barrier().await?;
                let mut reader = open_reader(&self.path)?;
                let sql = sql.to_owned();
                let rows = tokio::task::spawn_blocking(move || run_untrusted(&mut reader, &sql));
                Ok(format!("OK {}", rows.await??))
            }
            ("TICKET", "") => Ok(serde_json::to_string(&self.replica.ticket().await?.to_bytes())?),
            ("ONCE", rest) => {
                let (ticket, sql) = rest.split_once(' ').ok_or("send ONCE ticket sql")?;
                let ticket = Ticket::from_bytes(serde_json::from_str(ticket)?);
                Ok(String::from_utf8(self.replica.propose_once(ticket, sql).await?)?)
            }
            ("STATUS", "") => Ok(format!("{:?}", self.replica.status().await?)),
            ("REPAIR", "") => {
                self.replica.change_members(&self.voters, &[]).await?;
                Ok("OK".to_owned())
            }
            _ => Err("send EXEC sql, QUERY sql, TICKET, ONCE ticket sql, STATUS or REPAIR".into()),
        }
    }
}

fn raft_address(node: &str) -> Result<String> {
    let node: SocketAddr = node.parse().map_err(|_| format!("'{node}' is no ip:port"))?;
    let port = node.port().checked_add(RAFT_PORT_OFFSET).ok_or("a port must be below 55536")?;
    Ok(SocketAddr::new(node.ip(), port).to_string())
}

/// Runs a node until its replica fails.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run(arguments: &[String]) -> Result<()> {
    let [directory, address, nodes] = arguments else {
        return Err("usage: sqlite <directory> <ip:port> <ip:port,…>".into());
    };
    let voters: Vec<String> = nodes.split(',').map(raft_address).collect::<Result<_>>()?;
    let mut config =
        Config::new(Path::new(directory).join("raft"), raft_address(address)?, &voters);
    // The digest reads all rows, and no change is applied meanwhile.
    config.digest_interval = Duration::from_hours(24);
    let listener = TcpListener::bind(address).await?;
    fs::create_dir_all(directory)?;
    let path = Path::new(directory).join("data.sqlite");
    let replica = Replica::start_on_disk(config, Database::new(path.clone())?).await?;
    let node = Arc::new(Node { replica, path, voters });
    loop {
        tokio::select! {
            client = listener.accept() => match client {
                Ok((client, _)) => drop(tokio::spawn(Arc::clone(&node).serve(client))),
                Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
            },
            outcome = node.replica.stopped() => return Ok(outcome?),
        }
    }
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let Err(error) = run(&arguments) else { return ExitCode::SUCCESS };
    eprintln!("{error}");
    ExitCode::FAILURE
}
