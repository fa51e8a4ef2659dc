//! The HTTP endpoint for a process's metrics. Its clients are unauthenticated, so they all share one thread and one
//! buffer, and the event loop renders at most ten pages per second.

use anyhow::{Context, Result};
use input::address::PortRange;
use net::Stop;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::str::FromStr;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};
use terminal::prometheus;

/// Time limit for each of reading the request, rendering the page and sending the response.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Minimum delay between requests.
const REQUEST_INTERVAL: Duration = Duration::from_millis(100);
const REQUEST_MAX: usize = 8192;

/// `ADDR:PORT`, or a range `ADDR:FIRST-LAST` from which each process on a host takes the first free port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ports {
    first: SocketAddr,
    range: PortRange,
}
impl FromStr for Ports {
    type Err = String;
    fn from_str(text: &str) -> Result<Ports, String> {
        input::address::with_ports(text).map(|(first, range)| Ports { first, range })
    }
}

/// The event loop's handle to the endpoint thread.
pub struct Endpoint {
    /// The bound address.
    pub address: SocketAddr,
    requests: Receiver<SyncSender<String>>,
}

impl Endpoint {
    /// Starts listening for the lifetime of the process. `waker` wakes the event loop when a request arrives.
    pub fn open(ports: &Ports, waker: Stop) -> Result<Endpoint> {
        let (first, last) = (ports.first, *ports.range.ports().end());
        let all: Vec<SocketAddr> = ports.range.ports().map(|p| SocketAddr::new(first.ip(), p)).collect();
        let listener = TcpListener::bind(&all[..]).with_context(|| {
            format!("failed to listen on {first}-{last}; use an address of this host, with one free port per process")
        })?;
        let address = listener.local_addr()?;
        let (request_sender, requests) = sync_channel(1);
        let page = move || {
            let (sender, receiver) = sync_channel(1);
            request_sender.try_send(sender).ok()?;
            waker.wake();
            receiver.recv_timeout(TIMEOUT).ok()
        };
        std::thread::Builder::new().name("metrics".into()).spawn(move || {
            for stream in listener.incoming() {
                // Slow or disconnected clients get no response.
                let _ = stream.and_then(|s| serve(s, &page));
                std::thread::sleep(REQUEST_INTERVAL);
            }
        })?;
        Ok(Endpoint { address, requests })
    }
    /// Renders the page if a request is waiting for it.
    pub fn respond(&self, page: impl FnOnce() -> String) {
        if let Ok(sender) = self.requests.try_recv() {
            // The request may have timed out.
            let _ = sender.try_send(page());
        }
    }
}

fn serve(mut stream: TcpStream, page: impl Fn() -> Option<String>) -> io::Result<()> {
    let (started, mut request, mut length) = (Instant::now(), [0; REQUEST_MAX], 0);
    while !request[..length].ends_with(b"\r\n\r\n") {
        // Both limits end the loop: a zero timeout is an error, and a read into a full buffer returns 0.
        stream.set_read_timeout(Some(TIMEOUT.saturating_sub(started.elapsed())))?;
        match stream.read(&mut request[length..])? {
            0 => return Ok(()),
            n => length += n,
        }
    }
    let (status, body) = match request.strip_prefix(b"GET /metrics") {
        Some([b' ' | b'?', ..]) => match page() {
            Some(page) => ("200 OK", page),
            None => ("503 Service Unavailable", "the process is not responding; check its log\n".into()),
        },
        _ => ("404 Not Found", "not found; use GET /metrics\n".into()),
    };
    let (kind, length) = (prometheus::CONTENT_TYPE, body.len());
    let head = format!("HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nContent-Length: {length}\r\nConnection: close");
    stream.set_write_timeout(Some(TIMEOUT))?;
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes())
}
