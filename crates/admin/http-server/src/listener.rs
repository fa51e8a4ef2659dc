//! Accepts and serves connections, within limits on their number and their time.

use crate::message::{Failure, Peer, Request, Response, TEXT};
use crate::{Tls, lock};
use std::io::{self, Read, Write};
use std::net::{IpAddr, Shutdown, TcpListener, TcpStream};
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// How long to stop accepting after an error such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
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
                let Ok((stream, from)) = self.socket.accept() else {
                    std::thread::sleep(ACCEPT_PAUSE);
                    continue;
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
        let mut timed = Timed::new(stream, transfer);
        stream.peek(&mut first)?;
        match tls {
            Some(tls) if first == [TLS_HANDSHAKE] => {
                let mut session = tls.accept()?;
                let (response, with_body) = self.answer(&mut rustls::Stream::new(&mut session, &mut timed), peer)?;
                let mut timed = Timed::new(stream, transfer);
                let mut encrypted = rustls::Stream::new(&mut session, &mut timed);
                response.write(&mut encrypted, self.headers, with_body)?;
                encrypted.conn.send_close_notify();
                encrypted.flush()?;
            }
            Some(_) => {
                Response::new(400, TEXT, "this port uses TLS; use https://\n").write(&mut timed, self.headers, true)?
            }
            None => {
                let (response, with_body) = self.answer(&mut timed, peer)?;
                response.write(&mut Timed::new(stream, transfer), self.headers, with_body)?;
            }
        }
        stream.shutdown(Shutdown::Write)?;
        io::copy(&mut Timed::new(stream, linger), &mut io::sink()).map(drop)
    }

    /// Returns the response, and whether the client wants its body.
    fn answer(&self, stream: &mut (impl Read + Write), peer: Peer) -> io::Result<(Response, bool)> {
        let (response, with_body) = match Request::read(stream, peer, &self.limits)? {
            Ok(request) => ((self.handler)(Ok(&request)), request.method != "HEAD"),
            Err(failure) => ((self.handler)(Err(failure)), true),
        };
        Ok((response.ok_or(io::ErrorKind::InvalidData)?, with_body))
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

/// A stream with one deadline for all its operations, so that a peer cannot hold it by trickling bytes.
struct Timed<'a> {
    stream: &'a TcpStream,
    until: Instant,
}

impl Timed<'_> {
    fn new(stream: &TcpStream, limit: Duration) -> Timed<'_> {
        Timed { stream, until: Instant::now() + limit }
    }

    /// Setting a timeout of zero fails, which ends the connection.
    fn time_left(&self) -> Option<Duration> {
        Some(self.until.saturating_duration_since(Instant::now()))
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
