//! The connections between members. Each has a task, which reports to the driver's inbox.
//!
//! The host decides which links to open and to use (`host/peers.rs`). This file only moves whole
//! packets, in order, and reports the progress of a long one.
//!
//! Invariants:
//! - Each dial ends in a `DialFailed` or a `Connected`, and each `Connected` is followed by a
//!   `Disconnected`, also after this replica has closed the link. The host waits for these events
//!   before it dials again.
//! - No packet is dropped from a link that stays open.
//! - The number of accepted links and the unsent bytes of each link are bounded.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::{Inbox, Notice};
use crate::Config;
use crate::host::{Event, LinkId, packet_length};
use crate::transport::{AnyTransport, Stream};

/// Leaves room for two links to each member of the largest group, and for as many strangers.
const LINKS_MAX: usize = 4 * crate::config::MEMBERS_MAX;
/// A link with more unsent bytes is closed. All waiting proposals fit, beside a window of entries.
const UNSENT_BYTES_MAX: usize = 128 << 20;
const READ_BUFFER_BYTES: usize = 64 << 10;
/// The time for the transport's connection and the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a failed `accept`, which would fail again at once if descriptors are short.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Anybody can cause a refusal, and a peer repeats its dial. So the log gets one line in this time.
const REFUSAL_LOG_PAUSE: Duration = Duration::from_secs(10);

/// Bytes to send, with their share of [`UNSENT_BYTES_MAX`].
type Unsent = (Vec<u8>, OwnedSemaphorePermit);

/// The sending end of a link. Dropping it closes the link.
pub(super) struct Outbox {
    queue: mpsc::UnboundedSender<Unsent>,
    /// One permit for each byte that may still be queued.
    room: Arc<Semaphore>,
    /// Dropping this ends the link's task, even while a write to the peer hangs.
    _keeps_open: oneshot::Sender<()>,
}

/// All connections of a replica.
pub(super) struct Links<M> {
    inbox: Inbox<M>,
    config: Arc<Config>,
    transport: AnyTransport,
    tasks: JoinSet<()>,
    outboxes: BTreeMap<LinkId, Outbox>,
    last_id: LinkId,
    /// The time of the last line about a refused connection.
    refusal_logged_at: Option<Instant>,
}

impl<M: Send + 'static> Links<M> {
    /// Begins to accept connections.
    pub(super) fn new(transport: AnyTransport, config: Config, inbox: Inbox<M>) -> Self {
        let mut tasks = JoinSet::new();
        tasks.spawn(listen(transport.clone(), inbox.clone()));
        Self {
            inbox,
            config: Arc::new(config),
            transport,
            tasks,
            outboxes: BTreeMap::new(),
            last_id: LinkId(0),
            refusal_logged_at: None,
        }
    }

    /// Opens a link to an address.
    pub(super) fn dial(&mut self, address: String) {
        let dialed = address.clone();
        let transport = self.transport.clone();
        self.spawn(async move { transport.connect(&address).await }, Some(dialed));
    }

    /// Begins the handshake of a connection that has arrived, or drops the connection if there are
    /// too many links.
    pub(super) fn accept(&mut self, socket: Box<dyn Stream>) {
        // Tasks that have ended count until they are joined.
        while self.tasks.try_join_next().is_some() {}
        if self.tasks.len() < LINKS_MAX {
            self.spawn(async { Ok(socket) }, None);
        } else {
            self.log_refusal(&format!("there are {LINKS_MAX} links already"));
        }
    }

    /// Logs why a connection was refused, unless the log has had such a line recently.
    pub(super) fn log_refusal(&mut self, reason: &str) {
        if self.refusal_logged_at.is_none_or(|at| at.elapsed() >= REFUSAL_LOG_PAUSE) {
            self.refusal_logged_at = Some(Instant::now());
            log::warn!("{}: can't accept a link: {reason}", self.config.address);
        }
    }

    /// Registers a link whose handshake has succeeded.
    pub(super) fn add(&mut self, link: LinkId, outbox: Outbox) {
        self.outboxes.insert(link, outbox);
    }

    /// Queues bytes, or closes a link whose peer does not read.
    pub(super) fn send(&mut self, link: LinkId, bytes: Vec<u8>) {
        let Some(outbox) = self.outboxes.get(&link) else { return };
        let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        match Arc::clone(&outbox.room).try_acquire_many_owned(length) {
            // A task that has ended has also reported so.
            Ok(permit) => _ = outbox.queue.send((bytes, permit)),
            Err(_) => self.close(link),
        }
    }

    /// Closes a link. Its task then reports `Disconnected`.
    pub(super) fn close(&mut self, link: LinkId) {
        self.outboxes.remove(&link);
    }

    /// Closes all links and the listener.
    pub(super) async fn shut_down(mut self) {
        self.tasks.shutdown().await;
    }

    /// Starts the task of a new link: the handshake, and then the packets. `dialed` is the address,
    /// if this replica opens the link.
    fn spawn(
        &mut self,
        socket: impl Future<Output = io::Result<Box<dyn Stream>>> + Send + 'static,
        dialed: Option<String>,
    ) {
        while self.tasks.try_join_next().is_some() {}
        self.last_id.0 += 1;
        let link = self.last_id;
        let inbox = self.inbox.clone();
        let config = Arc::clone(&self.config);
        self.tasks.spawn(async move {
            let connect = async { handshake(socket.await?, dialed.as_deref(), &config).await };
            let stream = timeout(CONNECT_TIMEOUT, connect).await;
            let notice = match (stream.unwrap_or_else(|late| Err(late.into())), dialed) {
                (Ok(stream), dialed) => {
                    let period = config.heartbeat_interval();
                    let reason = serve(stream, link, dialed, period, &inbox).await.to_string();
                    Notice::Event(Event::Disconnected { link, reason })
                }
                (Err(error), Some(address)) => {
                    Notice::Event(Event::DialFailed { address, reason: error.to_string() })
                }
                (Err(error), None) => Notice::Refused(error.to_string()),
            };
            let _ = inbox.send(notice).await;
        });
    }
}

async fn listen<M>(transport: AnyTransport, inbox: Inbox<M>) {
    loop {
        match transport.accept().await {
            Ok(socket) => _ = inbox.send(Notice::Accepted(socket)).await,
            Err(error) => {
                let _ = inbox.send(Notice::Refused(error.to_string())).await;
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

#[cfg_attr(not(feature = "tls"), expect(unused_variables, clippy::unused_async))]
async fn handshake(
    socket: Box<dyn Stream>,
    dialed: Option<&str>,
    config: &Config,
) -> io::Result<Box<dyn Stream>> {
    #[cfg(feature = "tls")]
    if let Some(tls) = &config.tls {
        return Ok(Box::new(tls.handshake(socket, dialed).await?));
    }
    Ok(socket)
}

/// Carries packets in both directions. Returns the reason why the link has ended.
async fn serve<M>(
    stream: Box<dyn Stream>,
    link: LinkId,
    dialed: Option<String>,
    report_period: Duration,
    inbox: &Inbox<M>,
) -> io::Error {
    let (queue, unsent) = mpsc::unbounded_channel();
    let (keeps_open, closed) = oneshot::channel();
    let room = Arc::new(Semaphore::new(UNSENT_BYTES_MAX));
    let outbox = Outbox { queue, room, _keeps_open: keeps_open };
    let _ = inbox.send(Notice::Connected { link, dialed, outbox }).await;
    let (reader, writer) = tokio::io::split(stream);
    let ended = tokio::select! {
        biased;
        ended = write_packets(writer, unsent) => ended,
        ended = read_packets(reader, link, report_period, inbox) => ended,
        _ = closed => Ok(()),
    };
    match ended {
        Ok(()) => io::Error::other("this replica has closed the link"),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            io::Error::other("the peer has closed the link: it has stopped, or its TLS differs")
        }
        Err(error) => error,
    }
}

/// Writes the queued bytes until the outbox is dropped. Bytes count as unsent until they are
/// written.
async fn write_packets(
    mut writer: impl AsyncWrite + Unpin,
    mut unsent: mpsc::UnboundedReceiver<Unsent>,
) -> io::Result<()> {
    while let Some((bytes, _permit)) = unsent.recv().await {
        writer.write_all(&bytes).await?;
        writer.flush().await?;
    }
    Ok(())
}

/// Passes each packet's body to the driver, and reports an incomplete body at most once in each
/// `report_period`. A full inbox stops the reading, which slows the peer down.
async fn read_packets<M>(
    reader: impl AsyncRead + Unpin,
    link: LinkId,
    report_period: Duration,
    inbox: &Inbox<M>,
) -> io::Result<()> {
    let mut reader = BufReader::with_capacity(READ_BUFFER_BYTES, reader);
    let mut report_at = Instant::now();
    loop {
        let mut prefix = [0; 4];
        reader.read_exact(&mut prefix).await?;
        let length = packet_length(prefix).ok_or_else(|| {
            io::Error::other("the peer speaks another protocol, or only one side uses TLS")
        })?;
        let mut body = vec![0; length];
        let mut filled = 0;
        while filled < length {
            let count = reader.read(&mut body[filled..]).await?;
            if count == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            filled += count;
            if filled < length && Instant::now() >= report_at {
                report_at = Instant::now() + report_period;
                let _ = inbox.send(Notice::Event(Event::Arriving(link))).await;
            }
        }
        if inbox.send(Notice::Event(Event::Packet { link, body })).await.is_err() {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn packet_in_three_parts_is_reported_once_and_arrives_whole() {
        let parts: [&[u8]; 3] = [&[3, 0, 0, 0, 7], &[8], &[9, 2, 0, 0, 0, 1]];
        let reader = parts[0].chain(parts[1]).chain(parts[2]);
        let (inbox, mut notices) = mpsc::channel::<Notice<()>>(8);
        let ended = read_packets(reader, LinkId(1), Duration::from_hours(1), &inbox).await;
        assert!(matches!(notices.try_recv(), Ok(Notice::Event(Event::Arriving(LinkId(1))))));
        let Ok(Notice::Event(Event::Packet { body, .. })) = notices.try_recv() else {
            panic!("the packet follows its only report")
        };
        assert_eq!(body, [7, 8, 9]);
        // The stream ends within the second packet.
        assert!(notices.try_recv().is_err());
        assert_eq!(ended.map_err(|error| error.kind()), Err(io::ErrorKind::UnexpectedEof));
    }
}
