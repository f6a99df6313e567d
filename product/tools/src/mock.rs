//! A server for tests, which answers by the name of a command.

use std::fmt::Display;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use flotilla_resp::{Value, parse_value};

/// Starts a server that serves one connection at a time. Returns its address.
pub(crate) fn start<R: Display>(mut reply_to: impl FnMut(&[u8]) -> R + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("it is bound").to_string();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let _ = serve(stream, &mut reply_to);
        }
    });
    address
}

fn serve<R: Display>(
    mut stream: TcpStream,
    reply_to: &mut impl FnMut(&[u8]) -> R,
) -> std::io::Result<()> {
    let mut input = Vec::new();
    let mut buffer = [0; 1024];
    while let count @ 1.. = stream.read(&mut buffer)? {
        input.extend_from_slice(&buffer[..count]);
        while let Ok(Some((Value::Array(words), length))) = parse_value(&input) {
            input.drain(..length);
            write!(stream, "{}\r\n", reply_to(words[0].as_bytes().unwrap_or_default()))?;
        }
    }
    Ok(())
}
