//! The way from one node to another: a relay that delays bytes, and whose sockets drop packets. The
//! kernel does the dropping, so the nodes' TCP retransmits and times out as on a real network.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::thread;
use std::time::{Duration, Instant};

use socket2::{SockFilter, SockRef};

/// A direction holds at most this many reads of this many bytes.
const READS_MAX: usize = 1_024;
const READ_BYTES: usize = 64 << 10;

/// The quality of a way, in each direction.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Quality {
    pub(super) delay: Duration,
    pub(super) loss_percent: u32,
}

/// A relay to one port of this host. Its connections last as long as their nodes.
#[derive(Debug)]
pub(super) struct Relay(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    listener: TcpListener,
    state: Mutex<(Quality, Vec<Weak<TcpStream>>)>,
}

impl Relay {
    pub(super) fn start(target: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let shared = Arc::new(Shared { listener, state: Mutex::default() });
        let relay = Self(Arc::clone(&shared));
        thread::spawn(move || {
            while let Ok((near, _)) = shared.listener.accept() {
                if let Ok(far) = TcpStream::connect(("127.0.0.1", target)) {
                    let [near, far] = [near, far].map(|socket| shared.adopt(socket));
                    pump(Arc::clone(&shared), Arc::clone(&near), Arc::clone(&far));
                    pump(Arc::clone(&shared), far, near);
                }
            }
        });
        relay
    }

    pub(super) fn port(&self) -> u16 {
        self.0.listener.local_addr().expect("it is bound").port()
    }

    pub(super) fn set(&self, quality: Quality) {
        let mut state = self.0.state();
        state.0 = quality;
        drop_packets(&SockRef::from(&self.0.listener), quality.loss_percent);
        for socket in state.1.iter().filter_map(Weak::upgrade) {
            drop_packets(&SockRef::from(&*socket), quality.loss_percent);
        }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        // Ends the thread's `accept`.
        let _ = SockRef::from(&self.0.listener).shutdown(Shutdown::Both);
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, (Quality, Vec<Weak<TcpStream>>)> {
        self.state.lock().expect("no thread panics with the lock")
    }

    fn adopt(&self, socket: TcpStream) -> Arc<TcpStream> {
        let (socket, mut state) = (Arc::new(socket), self.state());
        let _ = socket.set_nodelay(true);
        drop_packets(&SockRef::from(&*socket), state.0.loss_percent);
        state.1.retain(|socket| socket.strong_count() > 0);
        state.1.push(Arc::downgrade(&socket));
        socket
    }
}

/// Copies one direction, each read after its delay.
fn pump(shared: Arc<Shared>, from: Arc<TcpStream>, to: Arc<TcpStream>) {
    let (sender, reads) = sync_channel(READS_MAX);
    thread::spawn(move || {
        let mut bytes = vec![0; READ_BYTES];
        while let Ok(length @ 1..) = (&*from).read(&mut bytes) {
            let due = Instant::now() + shared.state().0.delay;
            if sender.send((due, bytes[..length].to_vec())).is_err() {
                break;
            }
        }
    });
    thread::spawn(move || {
        let _ = reads.iter().try_for_each(|(due, bytes): (Instant, Vec<u8>)| {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            (&*to).write_all(&bytes)
        });
        let _ = to.shutdown(Shutdown::Both);
    });
}

/// Has a socket drop a share of the packets that arrive, by a filter in classic BPF.
fn drop_packets(socket: &SockRef<'_>, percent: u32) {
    const LOAD: u16 = 0x20;
    const RANDOM: u32 = 0xffff_f038;
    const JUMP_IF_GREATER: u16 = 0x25;
    const RETURN: u16 = 0x06;
    if percent == 0 {
        // The socket may have no filter.
        let _ = socket.detach_filter();
        return;
    }
    let limit = (u64::from(u32::MAX) * u64::from(percent) / 100) as u32;
    let program = [
        SockFilter::new(LOAD, 0, 0, RANDOM),
        SockFilter::new(JUMP_IF_GREATER, 0, 1, limit),
        SockFilter::new(RETURN, 0, 0, u32::MAX),
        SockFilter::new(RETURN, 0, 0, 0),
    ];
    socket.attach_filter(&program).expect("the kernel lets this user filter a socket");
}
