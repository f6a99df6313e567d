//! TCP links for the peers. A packet is a length and that many bytes, without a checksum.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

/// The receiving half of a link.
pub struct Packets(BufReader<OwnedReadHalf>);

impl Packets {
    /// Returns the next packet; `None` once the link has ended.
    pub async fn next(&mut self) -> Option<Vec<u8>> {
        let mut packet = vec![0; self.0.read_u32_le().await.ok()? as usize];
        self.0.read_exact(&mut packet).await.ok()?;
        Some(packet)
    }
}

pub fn split(socket: TcpStream) -> (Packets, OwnedWriteHalf) {
    socket.set_nodelay(true).expect("an open socket");
    let (reader, writer) = socket.into_split();
    (Packets(BufReader::with_capacity(64 << 10, reader)), writer)
}

/// Connects to a node, which may still be starting.
pub async fn connect(address: &str) -> (Packets, OwnedWriteHalf) {
    loop {
        match TcpStream::connect(address).await {
            Ok(socket) => return split(socket),
            Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    }
}

/// Appends a packet whose content `encode` appends.
pub fn put_packet(out: &mut Vec<u8>, encode: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len() + 4;
    out.extend([0; 4]);
    encode(out);
    let length = (out.len() - start) as u32;
    out[start - 4..start].copy_from_slice(&length.to_le_bytes());
}
