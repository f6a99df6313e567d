//! The test kit, and the helpers that need the product's types or the `redis` crate.

mod counter;
mod network;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use flotilla_cli::login::Login;
use flotilla_server::{Authority, Status, TlsClient};

pub(crate) use counter::Counter;
pub(crate) use flotilla_testkit::*;
pub(crate) use network::Network;

/// The first bytes of a link between nodes.
pub(crate) const PREFACE: &[u8] = b"\xF1flotlnk";

/// The methods of a [`Cluster`] that need the server's crate. The kit lacks that dependency, which
/// would lengthen each build of the simulator.
pub(crate) trait ClusterExt {
    /// The password of a secured cluster.
    const PASSWORD: &str = "the-first-password";

    /// Has later nodes ask for a password and take TLS only, also from each other. Verbs read
    /// the file `client-password`. Returns the way to connect, without the password.
    fn secure(&mut self) -> Login;

    /// The status of a node, which must answer.
    fn status(&self, place: usize) -> Status;
}

impl ClusterExt for Cluster {
    fn secure(&mut self) -> Login {
        let authority = Authority::create(&self.file("ca.pem")).expect("there is room");
        authority.issue(&self.file("node.pem"), &self.file("key.pem")).expect("there is room");
        for name in ["password", "client-password"] {
            std::fs::write(self.file(name), Self::PASSWORD).expect("there is room");
        }
        let flag = |flag, name| &*format!("--{flag}={}", self.file(name).display()).leak();
        let flags = [
            flag("tls-ca", "ca.pem"),
            flag("password-file", "password"),
            flag("tls-cert", "node.pem"),
            flag("tls-key", "key.pem"),
            "--tls-only",
        ];
        self.login = vec![flag("tls-ca", "ca.pem"), flag("password-file", "client-password")];
        self.flags.extend(flags);
        let mut login = Login::default();
        login.tls = Some(TlsClient::read(&self.file("ca.pem"), None).expect("it was written"));
        login
    }

    fn status(&self, place: usize) -> Status {
        let report = wait_for("the node answers", || self.report(place));
        serde_json::from_value(report).expect("a status has its fields")
    }
}

/// Returns the status of the node at a port, or `None` if the node does not answer.
pub(crate) fn status(port: u16) -> Option<Status> {
    let json: String = redis::cmd("FLOTILLA").arg("STATUS").query(&mut connect(port)?).ok()?;
    Some(serde_json::from_str(&json).expect("a status is JSON"))
}

/// A client of the node at a port; replies may take long. `None` if it does not answer.
pub(crate) fn connect(port: u16) -> Option<redis::Connection> {
    let client = redis::Client::open(url(port)).expect("the address is right");
    let connection = client.get_connection_with_timeout(PATIENCE).ok()?;
    connection.set_read_timeout(Some(PATIENCE)).ok()?;
    Some(connection)
}

/// A client of the node at a port, which must answer.
pub(crate) fn client(port: u16) -> redis::Connection {
    wait_for(&format!("the node at port {port} answers"), || connect(port))
}

/// A bare connection to a port, which must answer.
pub(crate) fn socket(port: u16) -> TcpStream {
    let socket = TcpStream::connect(("127.0.0.1", port)).expect("the node listens");
    socket.set_read_timeout(Some(PATIENCE)).expect("it is a timeout");
    socket
}

/// The response to an HTTP `GET`.
pub(crate) fn http(port: u16, path: &str) -> String {
    let mut socket = socket(port);
    let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    socket.write_all(request.as_bytes()).expect("it takes requests");
    let mut answer = String::new();
    socket.read_to_string(&mut answer).expect("it answers");
    answer
}

/// The address of a port as the `redis` crate wants it.
pub(crate) fn url(port: u16) -> String {
    format!("redis://127.0.0.1:{port}")
}
