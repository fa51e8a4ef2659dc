//! Accepts and serves connections, within limits on their number and their time.

use crate::message::{Failure, Peer, Request, Response, TEXT};
use crate::transfer::{Body, Chunks, Transfer};
use crate::{Tls, lock};
use std::cell::Cell;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Shutdown, TcpListener, TcpStream};
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// How long to stop accepting after an error such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How long the peer of an upload or a download may make no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The first byte of a TLS connection.
const TLS_HANDSHAKE: u8 = 22;

/// What one connection may use.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The size of the request line and the headers.
    pub head_bytes: usize,
    pub body_bytes: usize,
    /// The time for each of receiving the request and sending the response.
    pub transfer: Duration,
    /// How long to discard input after the response. Closing with unread input resets the connection, and the client could
    /// lose the response.
    pub linger: Duration,
    /// Selects the requests whose bodies may have any size, and are left to [`Response::upload`].
    pub is_upload: fn(&Request) -> bool,
}

pub struct Server<H> {
    pub socket: TcpListener,
    pub tls: Option<Tls>,
    pub limits: Limits,
    /// Complete header lines that are sent with every response.
    pub headers: &'static str,
    /// Answers a request, or one that is malformed or beyond the limits. `None` closes the connection without a response.
    pub handler: H,
}

impl<H: Fn(Result<&Request, Failure>) -> Option<Response>> Server<H> {
    /// Serves each connection in a thread. It closes those that exceed `total`, or `per_address` from one address.
    pub fn serve_concurrently(&self, total: usize, per_address: usize)
    where
        H: Sync,
    {
        let open = Mutex::new(Vec::new());
        std::thread::scope(|scope| {
            loop {
                let (stream, from) = match self.socket.accept() {
                    Ok(connection) => connection,
                    // The socket has been shut down.
                    Err(e) if e.kind() == io::ErrorKind::InvalidInput => return,
                    Err(_) => {
                        std::thread::sleep(ACCEPT_PAUSE);
                        continue;
                    }
                };
                let Some(place) = Place::take(&open, from.ip().to_canonical(), total, per_address) else { continue };
                // Failures affect only this connection, whose client sees it close.
                let _ = std::thread::Builder::new().name("request".into()).spawn_scoped(scope, move || {
                    let _ = self.serve_connection(&stream, place.ip);
                    drop(place);
                });
            }
        });
    }

    /// Serves one connection at a time on this thread, and waits for `pause` after each.
    pub fn serve_serially(&self, pause: Duration) {
        loop {
            // Slow or disconnected clients get no response.
            let _ = self
                .socket
                .accept()
                .and_then(|(stream, from)| self.serve_connection(&stream, from.ip().to_canonical()));
            std::thread::sleep(pause);
        }
    }

    fn serve_connection(&self, stream: &TcpStream, ip: IpAddr) -> io::Result<()> {
        let (tls, Limits { transfer, linger, .. }) = (self.tls.as_ref(), self.limits);
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(transfer))?;
        let is_this_host = ip.is_loopback() || ip == stream.local_addr()?.ip().to_canonical();
        let (peer, mut first) = (Peer { ip, is_private: is_this_host || tls.is_some() }, [0]);
        let patience = Cell::new(Patience::total(transfer));
        let mut timed = Timed { stream, patience: &patience };
        stream.peek(&mut first)?;
        match tls {
            Some(tls) if first == [TLS_HANDSHAKE] => {
                let mut session = tls.accept()?;
                let mut encrypted = rustls::Stream::new(&mut session, &mut timed);
                self.answer(&mut encrypted, &patience, peer)?;
                encrypted.conn.send_close_notify();
                encrypted.flush()?;
            }
            Some(_) => {
                Response::new(400, TEXT, "this port uses TLS; use https://\n").write(&mut timed, self.headers, true)?
            }
            None => self.answer(&mut timed, &patience, peer)?,
        }
        stream.shutdown(Shutdown::Write)?;
        patience.set(Patience::total(linger));
        io::copy(&mut timed, &mut io::sink()).map(drop)
    }

    /// Reads a request and sends its response. `patience` is that of the stream.
    fn answer(&self, stream: &mut (impl Read + Write), patience: &Cell<Patience>, peer: Peer) -> io::Result<()> {
        let request = Request::read(stream, peer, &self.limits)?;
        let with_body = !request.as_ref().is_ok_and(|request| request.method == "HEAD");
        let mut response =
            (self.handler)(request.as_ref().map_err(Failure::clone)).ok_or(io::ErrorKind::InvalidData)?;
        patience.set(Patience::EachCall(STALL_TIMEOUT));
        match (response.transfer.take(), &request) {
            (Some(Transfer::Upload(receive)), Ok(request)) => {
                request.invite_body(stream)?;
                response = receive(&mut Body::new(request.body.chain(&mut *stream), request.upload));
            }
            (Some(Transfer::Download(send)), _) => {
                let head = response.head(self.headers, "Transfer-Encoding: chunked");
                let mut chunks = Chunks::new(&mut *stream, head);
                match send(&mut chunks) {
                    Ok(()) => return chunks.finish(),
                    Err(_) if chunks.has_started() => return Err(io::ErrorKind::Interrupted.into()),
                    Err(refusal) => response = refusal,
                }
            }
            _ => {}
        }
        patience.set(Patience::total(self.limits.transfer));
        response.write(stream, self.headers, with_body)
    }
}

/// A connection's share of the limits.
struct Place<'a> {
    open: &'a Mutex<Vec<IpAddr>>,
    ip: IpAddr,
}

impl Place<'_> {
    fn take(open: &Mutex<Vec<IpAddr>>, ip: IpAddr, total: usize, per_address: usize) -> Option<Place<'_>> {
        let mut all = lock(open);
        if all.len() >= total || all.iter().filter(|other| **other == ip).count() >= per_address {
            return None;
        }
        all.push(ip);
        Some(Place { open, ip })
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut all = lock(self.open);
        if let Some(index) = all.iter().position(|ip| *ip == self.ip) {
            all.swap_remove(index);
        }
    }
}

/// How long a peer may take.
#[derive(Clone, Copy)]
enum Patience {
    /// One deadline for all calls, so that a peer cannot hold the connection by trickling bytes.
    Until(Instant),
    EachCall(Duration),
}

impl Patience {
    fn total(limit: Duration) -> Patience {
        Patience::Until(Instant::now() + limit)
    }
}

struct Timed<'a> {
    stream: &'a TcpStream,
    patience: &'a Cell<Patience>,
}

impl Timed<'_> {
    /// Setting a timeout of zero fails, which ends the connection.
    fn time_left(&self) -> Option<Duration> {
        Some(match self.patience.get() {
            Patience::Until(deadline) => deadline.saturating_duration_since(Instant::now()),
            Patience::EachCall(limit) => limit,
        })
    }
}

impl Read for Timed<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.set_read_timeout(self.time_left())?;
        self.stream.read(buffer)
    }
}

impl Write for Timed<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.set_write_timeout(self.time_left())?;
        self.stream.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
