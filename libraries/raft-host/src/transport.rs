//! The byte streams that carry a replica's links: the user's own, or TCP (`driver/tcp.rs`).
//!
//! `driver/links.rs` runs TLS and the packets over each stream.

use std::fmt;
use std::future::poll_fn;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use tokio::io::{AsyncRead, AsyncWrite};

use crate::error::panic_text;

/// Opens and accepts the byte streams between the members of one group, in place of TCP. See
/// [`Config::with_transport`](crate::Config::with_transport).
///
/// A stream must deliver its bytes in order, in both directions, or else end. A stream may break at
/// any time, and the replica then opens another. **The replica trusts every stream**, unless the
/// replica also has TLS settings. `examples/shared_port.rs` runs several groups on one port.
pub trait Transport: Send + Sync + 'static {
    /// One connection. It should send small writes at once, as TCP does with `TCP_NODELAY`.
    type Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static;

    /// Opens a stream to the member of this group that has this address. The replica waits five
    /// seconds, and repeats the call after an error or a panic, whose text appears in the status.
    fn connect(&self, address: &str) -> impl Future<Output = io::Result<Self::Stream>> + Send;

    /// Waits for the next stream that another member has opened. After an error, the replica logs
    /// the error, pauses, and calls again. A stopping replica drops the future.
    fn accept(&self) -> impl Future<Output = io::Result<Self::Stream>> + Send;
}

pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

type Opening<'a> = Pin<Box<dyn Future<Output = io::Result<Box<dyn Stream>>> + Send + 'a>>;

/// A [`Transport`] with boxed results, so that the replica's type need not name the transport.
trait Boxed: Send + Sync {
    fn connect_boxed<'a>(&'a self, address: &'a str) -> Opening<'a>;
    fn accept_boxed(&self) -> Opening<'_>;
}

impl<T: Transport> Boxed for T {
    fn connect_boxed<'a>(&'a self, address: &'a str) -> Opening<'a> {
        Box::pin(async { Ok(Box::new(self.connect(address).await?) as Box<dyn Stream>) })
    }

    fn accept_boxed(&self) -> Opening<'_> {
        Box::pin(async { Ok(Box::new(self.accept().await?) as Box<dyn Stream>) })
    }
}

/// A shared transport of any type. A `Config` stays unwind safe, since it only stores this.
pub(crate) struct AnyTransport(AssertUnwindSafe<Arc<dyn Boxed>>);

impl AnyTransport {
    pub(crate) fn new(transport: impl Transport) -> Self {
        Self(AssertUnwindSafe(Arc::new(transport)))
    }

    pub(crate) async fn connect(&self, address: &str) -> io::Result<Box<dyn Stream>> {
        without_panic(self.0.connect_boxed(address)).await
    }

    pub(crate) async fn accept(&self) -> io::Result<Box<dyn Stream>> {
        without_panic(self.0.accept_boxed()).await
    }
}

/// Turns a panic into an error. The host waits for the end of each dial before it dials again.
async fn without_panic(mut opening: Opening<'_>) -> io::Result<Box<dyn Stream>> {
    poll_fn(|context| match catch_unwind(AssertUnwindSafe(|| opening.as_mut().poll(context))) {
        Ok(polled) => polled,
        Err(panic) => Poll::Ready(Err(io::Error::other(panic_text(&*panic)))),
    })
    .await
}

impl Clone for AnyTransport {
    fn clone(&self) -> Self {
        Self(AssertUnwindSafe(Arc::clone(&self.0)))
    }
}

impl fmt::Debug for AnyTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transport").finish_non_exhaustive()
    }
}
