//! An HTTP proxy that demands a password, and forwards to one server only.

use backup_target::Secret;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

/// Percent-encoded, as in a URL.
pub const PASSWORD: &str = "hidden%40proxy";

pub struct Proxy {
    address: SocketAddr,
    connections: Arc<AtomicU64>,
}

impl Proxy {
    pub fn start(server_port: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let proxy = Self { address: listener.local_addr().unwrap(), connections: Arc::default() };
        let connections = proxy.connections.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                connections.fetch_add(1, SeqCst);
                std::thread::spawn(move || forward(&client, server_port));
            }
        });
        proxy
    }

    pub fn url(&self, password: &str) -> Option<Secret> {
        Some(Secret::new(format!("http://user:{password}@{}", self.address)))
    }

    pub fn connections(&self) -> u64 {
        self.connections.load(SeqCst)
    }
}

fn forward(mut client: &TcpStream, server_port: u16) -> io::Result<()> {
    let mut reader = BufReader::new(client);
    let head = Vec::from_iter((&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty()));
    let authorisation = format!("Basic {}", data_encoding::BASE64.encode(b"user:hidden@proxy"));
    if !head.iter().any(|line| line.ends_with(&authorisation)) {
        return client.write_all(b"HTTP/1.1 407 Proxy Authentication Required\r\nContent-Length: 0\r\n\r\n");
    }
    let mut server = &TcpStream::connect(("127.0.0.1", server_port))?;
    if head[0].starts_with("CONNECT ") {
        client.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
    } else {
        server.write_all(format!("{}\r\n\r\n", head.join("\r\n")).as_bytes())?;
    }
    std::thread::scope(|scope| {
        scope.spawn(move || (io::copy(&mut server, &mut client), client.shutdown(Shutdown::Both)));
        _ = io::copy(&mut reader, &mut server);
        server.shutdown(Shutdown::Both)
    })
}
