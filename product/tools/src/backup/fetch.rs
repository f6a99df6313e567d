//! Downloads a shard's snapshot from a node's HTTP port, for `flotilla backup`.
//!
//! The request is `POST /backup/SHARD/FROM/RATE`, which `product/server/src/backup.rs` serves. The
//! tool speaks HTTP/1.0 over the login's own connection, so TLS and relays work as for commands,
//! and the body ends when the node closes the connection. This file verifies nothing: the caller
//! reads the file back.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::time::Duration;

use anyhow::Context as _;
use flotilla_cli::client::Stream;
use flotilla_cli::login::Login;

/// The timeout for connecting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The time that the node may take to create its snapshot.
const MAKING_TIMEOUT: Duration = Duration::from_mins(10);
/// The read timeout once the download has begun.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(30);
/// The size of the read buffer.
const READ_BYTES: usize = 256 << 10;
/// The response header with an approximate upper bound on the snapshot's size in bytes.
const BYTES_AT_MOST: &str = "flotilla-bytes-at-most";
/// The size limit of a response's status line and headers.
const HEAD_BYTES_MAX: u64 = 16 << 10;
/// The maximum number of headers in a response.
const HEADERS_MAX: usize = 64;

/// A request for a snapshot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SnapshotRequest<'a> {
    /// The HTTP port of the node, `ip:port`.
    pub(crate) at: &'a str,
    /// The client's credentials.
    pub(crate) login: &'a Login,
    /// The shard.
    pub(crate) shard: u32,
    /// The snapshot must include the entry at this index.
    pub(crate) from: u64,
    /// The rate at which the node should send.
    pub(crate) bytes_per_second: u64,
}

/// The reason why a node did not send its snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Refused {
    /// Another backup is in progress on this node.
    Busy,
    /// The node rejected the user's password or permissions, with this message.
    Denied(String),
    /// The node has no snapshot now, or the connection broke, with this message.
    Failed(String),
}

/// Requests a snapshot and writes the response body to `file`. Only the snapshot's trailer shows
/// whether the download is complete. Calls `on_bytes` with the bytes received and their upper
/// bound. The outer error is a failure of the local disk.
pub(crate) fn fetch(
    wanted: SnapshotRequest<'_>,
    file: &mut File,
    on_bytes: &mut dyn FnMut(u64, u64),
) -> anyhow::Result<Result<(), Refused>> {
    let failed = |error: &anyhow::Error| Ok(Err(Refused::Failed(format!("{error:#}"))));
    let SnapshotRequest { at, login, shard, from, bytes_per_second } = wanted;
    let path = format!("/backup/{shard}/{from}/{bytes_per_second}");
    let mut answer = match post(at, login, &path, MAKING_TIMEOUT) {
        Ok(answer) => answer,
        Err(error) => return failed(&error),
    };
    if answer.code != 200 {
        let mut text = String::new();
        // The body only adds a reason to the status, so a failed read does no harm.
        let _ = answer.stream.take(HEAD_BYTES_MAX).read_to_string(&mut text);
        return Ok(Err(match answer.code {
            409 => Refused::Busy,
            code @ (401 | 403) => Refused::Denied(format!("{} ({code})", text.trim())),
            code => Refused::Failed(format!("{} ({code})", text.trim())),
        }));
    }
    let mut piece = vec![0; READ_BYTES];
    let mut received = 0;
    loop {
        match answer.stream.read(&mut piece) {
            Ok(0) => return Ok(Ok(())),
            Ok(count) => {
                file.write_all(&piece[..count]).context("can't write the snapshot file")?;
                received += count as u64;
                on_bytes(received, answer.bytes_at_most);
            }
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            Err(error) => return failed(&anyhow::Error::new(error).context("download failed")),
        }
    }
}

/// An HTTP response whose headers have been read and whose body has not.
pub(super) struct HttpResponse {
    pub(super) code: u16,
    /// The header [`BYTES_AT_MOST`], for the progress line; 0 if it is missing.
    bytes_at_most: u64,
    stream: BufReader<Stream>,
}

impl HttpResponse {
    /// The next line of the body.
    pub(super) fn line(&mut self) -> anyhow::Result<String> {
        let mut line = String::new();
        self.stream.by_ref().take(HEAD_BYTES_MAX).read_line(&mut line)?;
        Ok(line)
    }
}

/// Sends a request to the HTTP port `at`, and waits up to `timeout` for the response headers.
pub(super) fn post(
    at: &str,
    login: &Login,
    path: &str,
    timeout: Duration,
) -> anyhow::Result<HttpResponse> {
    let mut stream = login.reach(at, CONNECT_TIMEOUT)?;
    stream.set_read_timeout(timeout)?;
    let request = format!(
        "POST {path} HTTP/1.0\r\nHost: {at}\r\n{}Content-Length: 0\r\n\r\n",
        login.header()
    );
    stream.write_all(request.as_bytes())?;
    stream.flush()?;
    let mut stream = BufReader::new(stream);
    let head = read_head(&mut stream)?;
    stream.get_ref().set_read_timeout(SILENCE_TIMEOUT)?;
    let (code, bytes_at_most) = parse_head(&head).context("invalid HTTP response")?;
    Ok(HttpResponse { code, bytes_at_most, stream })
}

/// Reads the status line and the headers, up to the empty line.
fn read_head(stream: &mut BufReader<Stream>) -> anyhow::Result<String> {
    let mut head = String::new();
    let mut limited = stream.take(HEAD_BYTES_MAX);
    while !head.ends_with("\r\n\r\n") {
        let read = limited.read_line(&mut head).context("no response from the node")?;
        anyhow::ensure!(read > 0, "the node closed the connection");
    }
    Ok(head)
}

/// Returns the status code and the snapshot's maximum size, which is 0 if the header is missing.
fn parse_head(head: &str) -> Option<(u16, u64)> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut response = httparse::Response::new(&mut headers);
    response.parse(head.as_bytes()).ok().filter(httparse::Status::is_complete)?;
    let size = response.headers.iter().find(|it| it.name.eq_ignore_ascii_case(BYTES_AT_MOST));
    let bytes_at_most = size.and_then(|it| str::from_utf8(it.value).ok()?.parse().ok());
    Some((response.code?, bytes_at_most.unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heads_are_understood_or_refused() {
        let head = "HTTP/1.0 200 OK\r\ncontent-type: x\r\nFlotilla-Bytes-At-Most: 77\r\n\r\n";
        assert_eq!(parse_head(head), Some((200, 77)));
        let busy = "HTTP/1.0 409 Conflict\r\ncontent-length: 5\r\n\r\n";
        assert_eq!(parse_head(busy), Some((409, 0)));
        for other in ["", "\r\n", "+PONG\r\n", "HTTP/1.1\r\n", "HTTP/1.1 x OK\r\n\r\n"] {
            assert_eq!(parse_head(other), None, "{other:?}");
        }
    }
}
