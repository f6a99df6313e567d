//! Opens a node's ports, one required and four optional, and connects to other nodes.
//!
//! The plain port serves clients and other nodes. By default the cluster, Sentinel and HTTP ports
//! lie at fixed distances from it. A port that the user has named must open, or the start fails. A
//! default port that can't be opened only causes a warning. `start.rs` opens all ports before the
//! node exists; the listeners are non-blocking.
//!
//! The ephemeral port of an outgoing connection may be the port of a stopped node on the same host;
//! the connection may even connect to itself. That node must still be able to listen later, also
//! during the connection's minute in `TIME_WAIT`. So all outgoing sockets set `SO_REUSEADDR`, which
//! allows that. If another program's connection has the port, the node waits.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use socket2::{Domain, Protocol, Socket, Type};

use crate::config::{PortSetting, ServerError};
use crate::text_log::{Level, log_line};

/// The offset of the default cluster port from the plain port.
pub const CLUSTER_PORT_DISTANCE: u16 = 1_000;
/// The offset of the default Sentinel port from the plain port.
pub const SENTINEL_PORT_DISTANCE: u16 = 2_000;
/// The offset of the default HTTP port from the plain port.
pub const HTTP_PORT_DISTANCE: u16 = 20_000;

/// The most connections that may wait to be accepted.
const BACKLOG: i32 = 1_024;

/// The longest wait for a port that is in use but has no listener: `TIME_WAIT` lasts a minute.
const PORT_TIMEOUT: Duration = Duration::from_secs(70);
/// The longest wait for a port that the node can do without.
const OPTIONAL_PORT_TIMEOUT: Duration = Duration::from_secs(2);
/// The time between two attempts.
const ATTEMPT_EVERY: Duration = Duration::from_millis(100);

/// The open ports of a node.
#[derive(Debug)]
pub(crate) struct Ports {
    /// The required port.
    pub(crate) plain: TcpListener,
    /// The port that `CLUSTER SLOTS` advertises.
    pub(crate) cluster: Option<TcpListener>,
    /// The port on which the node answers as a Sentinel.
    pub(crate) sentinel: Option<TcpListener>,
    /// The port that accepts only TLS.
    pub(crate) tls: Option<TcpListener>,
    /// The port of the health checks.
    pub(crate) http: Option<TcpListener>,
    /// The plain port at other addresses.
    pub(crate) more_plain: Vec<TcpListener>,
    /// The TLS port at other addresses.
    pub(crate) more_tls: Vec<TcpListener>,
    /// Warnings about ports that were not opened.
    pub(crate) warnings: Vec<String>,
}

impl Ports {
    /// Opens the ports; an error names the first requested port that is unavailable. `tls` is the
    /// number of the port that accepts only TLS. `nodes` are the addresses of all nodes;
    /// `keep_waiting` returns whether to keep waiting for a port. With `is_only_v6`, the address
    /// `::` does not stand for the IPv4 addresses too.
    pub(crate) fn open(
        address: SocketAddr,
        is_only_v6: bool,
        [cluster, sentinel, http]: [PortSetting; 3],
        tls: Option<u16>,
        nodes: &[String],
        keep_waiting: &dyn Fn() -> bool,
    ) -> Result<Self, ServerError> {
        let listen = |ip, port| listen_while(ip, port, is_only_v6, PORT_TIMEOUT, keep_waiting);
        let try_to_listen =
            |ip, port| listen_while(ip, port, is_only_v6, OPTIONAL_PORT_TIMEOUT, keep_waiting);
        let plain = listen(address.ip(), address.port())?;
        let mut warnings = Vec::new();
        let mut open = |setting, distance, name| match setting {
            PortSetting::Off => Ok(None),
            PortSetting::Fixed(port) => listen(address.ip(), port).map(Some),
            PortSetting::Default => Ok(default_port(address, distance, nodes, &try_to_listen)
                .map_err(|error| {
                    let flag = str::to_lowercase(name);
                    let advice = format!("use another --port, or --{flag}-port of `run`");
                    warnings.push(format!("no {name} port ({error}): {advice}"));
                })
                .ok()),
        };
        let cluster = open(cluster, CLUSTER_PORT_DISTANCE, "cluster")?;
        let http = open(http, HTTP_PORT_DISTANCE, "HTTP")?;
        let tls = tls.map(|port| listen(address.ip(), port)).transpose()?;
        // This port is the last, since its default may be the number that was given for another.
        let sentinel = open(sentinel, SENTINEL_PORT_DISTANCE, "Sentinel")?;
        let more_plain = Vec::new();
        let more_tls = Vec::new();
        Ok(Self { plain, cluster, sentinel, tls, http, more_plain, more_tls, warnings })
    }

    /// Opens the plain port and the TLS port at other addresses. An address that is paired with
    /// `true` is skipped if this machine lacks it.
    pub(crate) fn also_at(mut self, ips: &[(IpAddr, bool)]) -> Result<Self, ServerError> {
        self.more_plain = listen_also(ips, Self::number(Some(&self.plain)))?;
        if self.tls.is_some() {
            self.more_tls = listen_also(ips, Self::number(self.tls.as_ref()))?;
        }
        Ok(self)
    }

    /// Returns the number of an optional port, or 0 if the port is off.
    pub(crate) fn number(port: Option<&TcpListener>) -> u16 {
        port.and_then(|listener| listener.local_addr().ok()).map_or(0, |address| address.port())
    }
}

/// Opens the port at this offset from the plain port, unless another node of the cluster needs it.
fn default_port(
    plain: SocketAddr,
    distance: u16,
    nodes: &[String],
    listen: &dyn Fn(IpAddr, u16) -> Result<TcpListener, ServerError>,
) -> Result<TcpListener, ServerError> {
    let ip = plain.ip();
    let refused = |reason: &str| {
        let port = u32::from(plain.port()) + u32::from(distance);
        ServerError::Port { ip, port, reason: reason.to_owned() }
    };
    let port = plain.port().checked_add(distance).ok_or_else(|| refused("ports end at 65535"))?;
    let wanted = Ok(SocketAddr::new(ip, port));
    if nodes.iter().any(|node| node.parse() == wanted) {
        return Err(refused("another node of the cluster uses this port"));
    }
    listen(ip, port)
}

/// Listens on a port, and waits if only a connection, not a listener, occupies the port.
pub fn listen(ip: IpAddr, port: u16) -> Result<TcpListener, ServerError> {
    listen_while(ip, port, false, PORT_TIMEOUT, &|| true)
}

/// Like `listen`, but waits for at most `timeout`, and only while `keep_waiting` returns true.
fn listen_while(
    ip: IpAddr,
    port: u16,
    is_only_v6: bool,
    timeout: Duration,
    keep_waiting: &dyn Fn() -> bool,
) -> Result<TcpListener, ServerError> {
    let until = Instant::now() + timeout;
    let mut has_warned = false;
    loop {
        match listen_at(SocketAddr::new(ip, port), is_only_v6) {
            // A connection lets go of its port in time. Waiting for another listener is futile.
            Err(ServerError::PortInUse { .. })
                if !has_listener(port) && Instant::now() < until && keep_waiting() => {}
            outcome => return outcome,
        }
        if !std::mem::replace(&mut has_warned, true) {
            let text = format_args!(
                "port {port} on {ip} belongs to a connection of another program, and nobody \
                 listens there: waiting until it is free"
            );
            log_line(Level::Warning, text);
        }
        thread::sleep(ATTEMPT_EVERY);
    }
}

/// Whether some program listens on a port; also true if the system does not report listeners.
fn has_listener(port: u16) -> bool {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(std::fs::read_to_string);
    let mut rows = tables.iter().flatten().flat_map(|table| table.lines());
    tables.iter().all(Result::is_err) || rows.any(|row| is_listener(row, port))
}

/// Whether a row of `/proc/net/tcp` is a listener on a port. The second field is the address in
/// hex, and the fourth is the state, 0A for a listener.
fn is_listener(row: &str, port: u16) -> bool {
    let mut fields = row.split_whitespace().skip(1);
    let address = fields.next().and_then(|address| address.rsplit_once(':'));
    let its_port = address.and_then(|(_, port)| u16::from_str_radix(port, 16).ok());
    its_port == Some(port) && fields.nth(1) == Some("0A")
}

/// Begins a non-blocking connect to `address`.
pub(crate) fn begin_to_connect(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = connecting_socket(address)?;
    socket.set_nonblocking(true)?;
    match socket.connect(&address.into()) {
        Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => Err(error),
        _ => Ok(socket.into()),
    }
}

/// Connects to `address` within `timeout`.
pub fn connect(address: SocketAddr, timeout: Duration) -> io::Result<TcpStream> {
    let socket = connecting_socket(address)?;
    socket.connect_timeout(&address.into(), timeout)?;
    let stream = TcpStream::from(socket);
    // A dial to an unused port of this host can connect to itself.
    if stream.local_addr()? == stream.peer_addr()? {
        return Err(ErrorKind::ConnectionRefused.into());
    }
    Ok(stream)
}

/// Creates a socket whose port a listener may still bind.
fn connecting_socket(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    Ok(socket)
}

/// Listens on a port at other addresses. An address that may be missing is skipped if this machine
/// lacks it.
fn listen_also(ips: &[(IpAddr, bool)], port: u16) -> Result<Vec<TcpListener>, ServerError> {
    let open = |&(ip, may_be_missing): &(IpAddr, bool)| {
        // Another listener may have this port at the IPv4 addresses.
        let is_only_v6 = ip.is_ipv6();
        match listen_at(SocketAddr::new(ip, port), is_only_v6) {
            Err(ServerError::Port { .. }) if may_be_missing => None,
            opened => Some(opened),
        }
    };
    ips.iter().filter_map(open).collect()
}

/// Listens on a port. `SO_REUSEADDR` does not let two programs listen.
/// With `is_only_v6`, a listener on `::` leaves the IPv4 addresses to other listeners.
fn listen_at(address: SocketAddr, is_only_v6: bool) -> Result<TcpListener, ServerError> {
    let ip = address.ip();
    let port = address.port();
    let open = || {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
        socket.set_reuse_address(true)?;
        if ip.is_ipv6() && ip.is_unspecified() {
            // The default depends on the system.
            socket.set_only_v6(is_only_v6)?;
        }
        socket.set_nonblocking(true)?;
        socket.bind(&address.into())?;
        socket.listen(BACKLOG)?;
        Ok(TcpListener::from(socket))
    };
    open().map_err(|error: std::io::Error| match error.kind() {
        ErrorKind::AddrInUse => ServerError::PortInUse { ip, port },
        _ => ServerError::Port { ip, port: u32::from(port), reason: error.to_string() },
    })
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const LOCALHOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    fn taken() -> (TcpListener, u16) {
        let listener = listen(LOCALHOST, 0).expect("some port is free");
        let port = listener.local_addr().expect("the socket is bound").port();
        (listener, port)
    }

    #[test]
    fn a_required_or_asked_port_that_is_taken_is_an_error() {
        let (_held, port) = taken();
        let open = |plain: u16, cluster| {
            let address = SocketAddr::new(LOCALHOST, plain);
            Ports::open(
                address,
                false,
                [cluster, PortSetting::Off, PortSetting::Off],
                None,
                &[],
                &|| true,
            )
        };
        let error = open(port, PortSetting::Off).expect_err("the port is in use");
        assert!(error.to_string().starts_with(&format!("port {port} on 127.0.0.1 is in use")));
        assert!(matches!(open(0, PortSetting::Fixed(port)), Err(ServerError::PortInUse { .. })));
    }

    #[test]
    fn a_default_port_is_within_range_and_no_other_nodes() {
        let plain = SocketAddr::new(LOCALHOST, 60_000);
        let error =
            default_port(plain, HTTP_PORT_DISTANCE, &[], &listen).expect_err("there is none");
        assert!(error.to_string().contains("80000"), "{error}");
        let (held, port) = taken();
        drop(held);
        let plain = SocketAddr::new(LOCALHOST, port - 1);
        let nodes = [plain, SocketAddr::new(LOCALHOST, port)].map(|node| node.to_string());
        let error = default_port(plain, 1, &nodes, &listen).expect_err("a node has the port");
        assert!(error.to_string().contains("another node"), "{error}");
        default_port(plain, 1, &nodes[..1], &listen).expect("the port is free");
    }

    /// A restarting node must get its port even if another node's dial uses that port.
    #[test]
    fn a_link_does_not_keep_a_listener_from_its_port() {
        let is_given = |begin: fn(SocketAddr) -> io::Result<TcpStream>| {
            let (_other, port) = taken();
            let link = begin(SocketAddr::new(LOCALHOST, port)).expect("the port is open");
            let own = link.local_addr().expect("a local address").port();
            let while_open = listen_at((LOCALHOST, own).into(), false).is_ok();
            // The side that closes first stays in `TIME_WAIT` for a minute.
            drop(link);
            while_open && listen_at((LOCALHOST, own).into(), false).is_ok()
        };
        // Recent connections of other programs may share the port and make an attempt fail.
        let attempts = 2_000;
        assert!((0..attempts).any(|_| is_given(begin_to_connect)));
        let open = |address| connect(address, Duration::from_secs(5));
        assert!((0..attempts).any(|_| is_given(open)));
    }

    #[test]
    fn a_port_on_which_nobody_listens_is_waited_for() {
        let holder = TcpListener::bind((LOCALHOST, 0)).expect("some port is free");
        let port = holder.local_addr().expect("the socket is bound").port();
        assert!(has_listener(port));
        drop(holder);
        assert!(!has_listener(port));
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("there are sockets");
        socket.bind(&SocketAddr::new(LOCALHOST, port).into()).expect("the port is free");
        let holder = std::cell::Cell::new(Some(socket));
        let keep_waiting = || {
            holder.take();
            true
        };
        listen_while(LOCALHOST, port, false, PORT_TIMEOUT, &keep_waiting)
            .expect("the port was released");
        assert!(holder.take().is_none(), "the listener had to wait");
    }
}
