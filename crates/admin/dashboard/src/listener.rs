//! Accepts connections and serves each in a thread, within limits on their number and their time.

use crate::http::{Peer, Request, Response, TEXT};
use crate::{Tls, lock};
use std::io::{self, Read, Write};
use std::net::{IpAddr, Shutdown, TcpListener, TcpStream};
use std::sync::Mutex;
use std::time::{Duration, Instant};

const CONNECTIONS_MAX: usize = 256;
const CONNECTIONS_PER_ADDRESS_MAX: usize = 64;
/// The time for each of receiving the request and sending the response.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(15);
const LINGER: Duration = Duration::from_millis(500);
/// How long to stop accepting after an error such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The first byte of a TLS connection.
const TLS_HANDSHAKE: u8 = 22;

type Handler<'a> = &'a (dyn Fn(&Request) -> Response + Sync);

pub fn serve(socket: &TcpListener, tls: Option<&Tls>, handler: Handler<'_>) {
    let open = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        loop {
            let Ok((stream, from)) = socket.accept() else {
                std::thread::sleep(ACCEPT_PAUSE);
                continue;
            };
            let Some(place) = Place::take(&open, from.ip().to_canonical()) else { continue };
            // Failures affect only this connection, whose client sees it close.
            let _ = std::thread::Builder::new().name("request".into()).spawn_scoped(scope, move || {
                let _ = serve_connection(&stream, place.ip, tls, handler);
                drop(place);
            });
        }
    });
}

/// A connection's share of the limits.
struct Place<'a> {
    open: &'a Mutex<Vec<IpAddr>>,
    ip: IpAddr,
}

impl Place<'_> {
    fn take(open: &Mutex<Vec<IpAddr>>, ip: IpAddr) -> Option<Place<'_>> {
        let mut all = lock(open);
        if all.len() >= CONNECTIONS_MAX
            || all.iter().filter(|other| **other == ip).count() >= CONNECTIONS_PER_ADDRESS_MAX
        {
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

fn serve_connection(stream: &TcpStream, ip: IpAddr, tls: Option<&Tls>, handler: Handler<'_>) -> io::Result<()> {
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(TRANSFER_TIMEOUT))?;
    let is_this_host = ip.is_loopback() || ip == stream.local_addr()?.ip().to_canonical();
    let (peer, mut first) = (Peer { ip, is_private: is_this_host || tls.is_some() }, [0]);
    let mut timed = Timed::new(stream, TRANSFER_TIMEOUT);
    stream.peek(&mut first)?;
    match tls {
        Some(tls) if first == [TLS_HANDSHAKE] => {
            let mut session = tls.accept()?;
            let (response, with_body) = answer(&mut rustls::Stream::new(&mut session, &mut timed), peer, handler)?;
            let mut timed = Timed::new(stream, TRANSFER_TIMEOUT);
            let mut encrypted = rustls::Stream::new(&mut session, &mut timed);
            response.write(&mut encrypted, with_body)?;
            encrypted.conn.send_close_notify();
            encrypted.flush()?;
        }
        Some(_) => Response::new(400, TEXT, "this port uses TLS; use https://\n").write(&mut timed, true)?,
        None => {
            let (response, with_body) = answer(&mut timed, peer, handler)?;
            response.write(&mut Timed::new(stream, TRANSFER_TIMEOUT), with_body)?;
        }
    }
    // Closing with unread input would reset the connection, and the client could lose the response.
    stream.shutdown(Shutdown::Write)?;
    io::copy(&mut Timed::new(stream, LINGER), &mut io::sink()).map(drop)
}

/// Returns the response, and whether the client wants its body.
fn answer(stream: &mut (impl Read + Write), peer: Peer, handler: Handler<'_>) -> io::Result<(Response, bool)> {
    Ok(match Request::read(stream, peer)? {
        Ok(request) => (handler(&request), request.method != "HEAD"),
        Err(failure) => (failure.into(), true),
    })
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
