//! The port at which a process is asked for its metrics. Whoever connects has proved nothing, so all of them together get one
//! thread and one buffer, and the loop makes ten pages a second at most.

use crate::prometheus;
use anyhow::{Context, Result};
use net::Stop;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::str::FromStr;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};

/// For a request to arrive, the loop to answer, and the answer to leave, each.
const PATIENCE: Duration = Duration::from_secs(2);
/// Between requests.
const PAUSE: Duration = Duration::from_millis(100);
const REQUEST_MAX: usize = 8192;

/// `ADDR:PORT`, or `ADDR:FIRST-LAST` for the processes of a host, each of which takes the first free port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ports {
    first: SocketAddr,
    last: u16,
}
impl FromStr for Ports {
    type Err = String;
    fn from_str(text: &str) -> Result<Ports, String> {
        let read = || {
            let (first, last) = text.split_once('-').map_or((text, None), |(f, l)| (f, Some(l)));
            let first: SocketAddr = first.parse().ok()?;
            let last = last.map_or(Some(first.port()), |l| l.parse().ok())?;
            (last >= first.port()).then_some(Ports { first, last })
        };
        read().ok_or_else(|| format!("`{text}`: write ADDR:PORT or ADDR:FIRST-LAST, as 127.0.0.1:2530-2549"))
    }
}

/// The loop's end of it.
pub struct Endpoint {
    /// Where it listens.
    pub address: SocketAddr,
    asked: Receiver<SyncSender<String>>,
}

impl Endpoint {
    /// Listens until the process ends; `bell` wakes the loop when somebody asks.
    pub fn open(ports: &Ports, bell: Stop) -> Result<Endpoint> {
        let Ports { first, last } = *ports;
        let all: Vec<SocketAddr> = (first.port()..=last).map(|p| SocketAddr::new(first.ip(), p)).collect();
        let listener = TcpListener::bind(&all[..]).with_context(|| {
            format!("listen at {first}-{last}; name an address of this host, with a port for each process")
        })?;
        let address = listener.local_addr()?;
        let (ask, asked) = sync_channel(1);
        let page = move || {
            let (tell, told) = sync_channel(1);
            ask.try_send(tell).ok()?;
            bell.wake();
            told.recv_timeout(PATIENCE).ok()
        };
        std::thread::Builder::new().name("metrics".into()).spawn(move || {
            for stream in listener.incoming() {
                // Whoever is slow or has gone gets no answer.
                let _ = stream.and_then(|s| serve(s, &page));
                std::thread::sleep(PAUSE);
            }
        })?;
        Ok(Endpoint { address, asked })
    }
    /// Hands a page to whoever waits for one.
    pub fn answer(&self, page: impl FnOnce() -> String) {
        if let Ok(tell) = self.asked.try_recv() {
            // It may have given up.
            let _ = tell.try_send(page());
        }
    }
}

fn serve(mut stream: TcpStream, page: impl Fn() -> Option<String>) -> io::Result<()> {
    let (begun, mut request, mut length) = (Instant::now(), [0; REQUEST_MAX], 0);
    while !request[..length].ends_with(b"\r\n\r\n") {
        // A time of zero is refused, and a full buffer reads nothing: both end it.
        stream.set_read_timeout(Some(PATIENCE.saturating_sub(begun.elapsed())))?;
        match stream.read(&mut request[length..])? {
            0 => return Ok(()),
            n => length += n,
        }
    }
    let (status, body) = match request.strip_prefix(b"GET /metrics") {
        Some([b' ' | b'?', ..]) => match page() {
            Some(page) => ("200 OK", page),
            None => ("503 Service Unavailable", "the process does not answer: look at its log\n".into()),
        },
        _ => ("404 Not Found", "there is only GET /metrics\n".into()),
    };
    let (kind, length) = (prometheus::TYPE, body.len());
    let head = format!("HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nContent-Length: {length}\r\nConnection: close");
    stream.set_write_timeout(Some(PATIENCE))?;
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes())
}
