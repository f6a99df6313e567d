//! The real client of a bucket, against a mock of S3 on loopback.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tempfile::TempDir;

use super::Store;
use crate::archive::host::Host;
use crate::restore::lock;

/// The mock's status and body for the head of a request, in lower case. The status 0 closes the
/// connection without an answer.
type Answer = (u16, &'static str);

/// A log, and a clock that only finished waits advance, four times as fast as the machine's.
#[derive(Default)]
struct Hasty {
    now: Arc<Mutex<Duration>>,
    log: Mutex<String>,
}

impl Host for Hasty {
    fn now(&self) -> Duration {
        *lock(&self.now)
    }

    fn wall_ms(&self) -> u64 {
        0
    }

    fn timer(&self, duration: Duration) -> BoxFuture<'static, ()> {
        let now = Arc::clone(&self.now);
        Box::pin(async move {
            tokio::time::sleep(duration / 4).await;
            *lock(&now) += duration;
        })
    }

    fn say(&self, line: &str) {
        lock(&self.log).push_str(line);
    }
}

struct Scene {
    store: Store,
    home: TempDir,
    host: Arc<Hasty>,
}

impl Scene {
    /// Opens a bucket at a mock, which is also the only source of the machine's role. The home
    /// directory has credentials with this `key`.
    fn new(key: Option<&str>, answer: impl FnMut(&str) -> Answer + Send + 'static) -> Self {
        let url = start_mock(answer);
        let home = tempfile::tempdir().expect("a directory for the test");
        std::fs::create_dir(home.path().join(".aws")).expect("there is room");
        key.inspect(|key| write_credentials(&home, key));
        let variables = [
            ("HOME", &*home.path().to_string_lossy()),
            ("AWS_ENDPOINT_URL", &url),
            ("AWS_METADATA_ENDPOINT", &url),
        ];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let host = Arc::new(Hasty::default());
        let store = Store::of_bucket("s3://bucket".to_owned(), variables, host.clone());
        Self { store: store.expect("the settings are right"), home, host }
    }

    fn put(&self) -> Result<(), String> {
        self.store.put("file", b"text".to_vec()).map_err(|error| error.to_string())
    }
}

fn write_credentials(home: &TempDir, key: &str) {
    let text = format!("[default]\naws_access_key_id = {key}\naws_secret_access_key = made-up\n");
    std::fs::write(home.path().join(".aws/credentials"), text).expect("there is room");
}

/// Starts a server that answers one request on each connection, and returns its URL.
fn start_mock(mut answer: impl FnMut(&str) -> Answer + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("it is bound"));
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            if let Some((status @ 1.., body)) = read_request(&stream).map(|head| answer(&head)) {
                let length = body.len();
                let head = format!("ETag: \"1\"\r\nConnection: close\r\nContent-Length: {length}");
                let _ = write!(stream, "HTTP/1.1 {status} X\r\n{head}\r\n\r\n{body}");
            }
        }
    });
    url
}

/// Reads a request, and returns its head.
fn read_request(stream: &TcpStream) -> Option<String> {
    let mut reader = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        reader.read_line(&mut head).ok().filter(|count| *count > 0)?;
    }
    head.make_ascii_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    reader.read_exact(&mut vec![0; length.unwrap_or(0)]).ok()?;
    Some(head)
}

/// Answers as a bucket with Object Lock does.
fn with_object_lock(head: &str) -> Answer {
    const LACKING: &str = "<Error><Code>InvalidRequest</Code><Message>Content-MD5 OR \
        x-amz-checksum- HTTP header is required for requests with Object Lock</Message></Error>";
    const MISMATCH: &str = "<Error><Message>Checksum Type mismatch occurred</Message></Error>";
    let has_checksum = head.contains("\nx-amz-checksum-");
    match head.split_once(' ').map(|(method, _)| method) {
        Some("put") if !has_checksum => (400, LACKING),
        Some("put") if head.contains("uploadid=plain") => (400, MISMATCH),
        Some("post") if head.contains("?uploadid") => (200, "<R><ETag>1</ETag></R>"),
        Some("post") if has_checksum => (200, "<R><UploadId>checked</UploadId></R>"),
        Some("post") => (200, "<R><UploadId>plain</UploadId></R>"),
        _ => (200, ""),
    }
}

#[test]
fn uploads_get_checksums_once_a_bucket_asks_for_them() {
    let without = |head: &str| (if head.contains("x-amz-checksum") { 501 } else { 200 }, "");
    assert_eq!(Scene::new(Some("key"), without).put(), Ok(()));
    assert_eq!(Scene::new(Some("key"), with_object_lock).put(), Ok(()));

    let mut scene = Scene::new(Some("key"), with_object_lock);
    scene.store.part_bytes = 4;
    let file = scene.home.path().join("shard");
    std::fs::write(&file, "three parts").expect("there is room");
    scene.store.upload(scene.home.path(), &file, "shard").expect("the upload begins anew");
}

#[test]
fn wrong_region_and_missing_credentials_fail_soon_with_their_cure() {
    for (key, status, cure) in [(Some("key"), 301, "set AWS_REGION"), (None, 0, "no credentials")] {
        let scene = Scene::new(key, move |_| (status, ""));
        let error = scene.put().expect_err("nothing works");
        assert!(error.contains(cure) && !error.contains("try again later"), "{error}");
    }
}

#[test]
fn closed_connection_gives_no_warning() {
    let mut statuses = [0, 200].into_iter();
    let scene = Scene::new(Some("key"), move |_| (statuses.next().unwrap_or(0), ""));
    assert_eq!(scene.put(), Ok(()));
    assert_eq!(*lock(&scene.host.log), "");
}

#[test]
fn changed_credentials_are_taken_once_the_store_accepts_them() {
    let valid = Arc::new(Mutex::new("credential=first/"));
    let accepted = Arc::clone(&valid);
    let answer = move |head: &str| (if head.contains(*lock(&accepted)) { 200 } else { 403 }, "");
    let scene = Scene::new(Some("first"), answer);
    write_credentials(&scene.home, "second");
    assert_eq!(scene.put(), Ok(()));
    assert!(scene.store.client.refusal().is_some_and(|reason| reason.contains("403")));

    *lock(&valid) = "credential=second/";
    scene.store.pause(Duration::from_secs(1));
    assert_eq!([scene.put(), scene.put()], [Ok(()), Ok(())]);
}
