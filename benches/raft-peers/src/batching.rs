//! Batching by the application: all waiting commands share one entry of the peer's log.

use tokio::sync::{mpsc, oneshot};

/// A command, and the way back to its client.
pub type Request = (Vec<u8>, oneshot::Sender<()>);

/// The most requests that are taken at a time.
pub const REQUESTS_MAX: usize = 4096;

/// Sends a command into a queue, and waits until it is applied.
pub async fn submit(queue: mpsc::UnboundedSender<Request>, command: Vec<u8>) {
    let (reply, applied) = oneshot::channel();
    queue.send((command, reply)).expect("the node runs");
    applied.await.expect("the write succeeds");
}

/// Joins commands into one payload. Also returns their clients.
pub fn join(requests: &mut Vec<Request>) -> (Vec<u8>, Vec<oneshot::Sender<()>>) {
    let mut payload = Vec::with_capacity(requests.len() * crate::COMMAND_BYTES);
    let mut clients = Vec::with_capacity(requests.len());
    for (command, client) in requests.drain(..) {
        payload.extend_from_slice(&command);
        clients.push(client);
    }
    (payload, clients)
}
