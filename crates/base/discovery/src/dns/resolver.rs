//! Queries DNS servers over UDP. It falls back to TCP for truncated responses and to the next server on failure. Every
//! call returns by the deadline.

use super::message::{Answer, Data, Kind, Question};
use super::transfer::{Transfer, Zone};
use super::{Conf, Fault, Trouble};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The timeout for one query to one server.
const PATIENCE: Duration = Duration::from_millis(1000);
/// The interval at which a UDP query is retransmitted.
const AGAIN: Duration = Duration::from_millis(400);

/// Sends queries to the servers of a [`Conf`], with an overall deadline.
pub struct Resolver<'a> {
    pub(super) conf: &'a Conf,
    until: Instant,
    /// Servers that did not respond. They are tried last from then on, because each attempt costs [`QUERY_TIMEOUT`].
    silent: RefCell<BTreeSet<SocketAddr>>,
}

impl<'a> Resolver<'a> {
    /// Creates a resolver whose queries all end by `until`.
    pub fn new(conf: &'a Conf, until: Instant) -> Resolver<'a> {
        Resolver { conf, until, silent: RefCell::default() }
    }

    /// Tries the servers in turn until one gives a definitive response.
    pub fn ask(&self, name: &str, kind: Kind) -> Result<Vec<Data>, Trouble> {
        let query_error = |server, fault| Trouble { server, name: name.into(), kind, fault };
        let mut first = None;
        let mut servers = self.conf.servers.clone();
        servers.sort_by_key(|s| self.silent.borrow().contains(s));
        for server in &servers {
            let fault = match self.one(*server, name, kind) {
                Ok(found) => return Ok(found),
                Err(f) => f,
            };
            if fault.is_final() {
                return Err(query_error(Some(*server), fault));
            }
            if matches!(fault, Fault::Silent | Fault::System(_)) {
                self.silent.borrow_mut().insert(*server);
            }
            first = first.or(Some(query_error(Some(*server), fault)));
        }
        Err(first.unwrap_or_else(|| query_error(None, Fault::Silent)))
    }

    fn one(&self, server: SocketAddr, name: &str, kind: Kind) -> Result<Vec<Data>, Fault> {
        let question = Question::new(number()?, name, kind)?;
        let until = self.until.min(Instant::now() + PATIENCE);
        match udp(server, &question, until)? {
            Answer::Records(found) => return Ok(found),
            Answer::Cut => {}
        }
        let mut stream = Stream::open(server, until)?;
        stream.send(&question.bytes())?;
        let bytes = stream.receive()?;
        match question.answer(&bytes).unwrap_or(Err(Fault::Garbled))? {
            Answer::Records(found) => Ok(found),
            Answer::Cut => Err(Fault::Truncated),
        }
    }

    /// Transfers a zone from one server. An unsigned transfer that fails midway still returns the records received so
    /// far.
    pub fn transfer(&self, server: SocketAddr, zone: &str) -> (Zone, Option<Trouble>) {
        let query_error = |fault| Trouble { server: Some(server), name: zone.into(), kind: Kind::Axfr, fault };
        let key = self.conf.key.as_ref();
        let (mut t, first) = match number().and_then(|id| Transfer::begin(id, zone, key, now())) {
            Ok(begun) => begun,
            Err(f) => return (Zone::default(), Some(query_error(f))),
        };
        let mut all = || -> Result<(), Fault> {
            let mut stream = Stream::open(server, self.until)?;
            stream.send(&first)?;
            while !t.message(stream.receive()?, now())? {}
            Ok(())
        };
        let ended = all().err();
        // With a TSIG key, discard everything unless the transfer was verified to its end.
        let untrusted = matches!(ended, Some(Fault::Signature(_))) || (key.is_some() && ended.is_some());
        (if untrusted { Zone::default() } else { t.zone() }, ended.map(query_error))
    }
}

fn udp(server: SocketAddr, question: &Question, until: Instant) -> Result<Answer, Fault> {
    let any: SocketAddr = if server.is_ipv4() { ([0; 4], 0).into() } else { ([0u16; 8], 0).into() };
    let socket = UdpSocket::bind(any).map_err(system)?;
    // A connected socket does not receive packets from other addresses.
    socket.connect(server).map_err(system)?;
    let bytes = question.bytes();
    let mut buffer = [0; 4096];
    let mut retry_at = Instant::now();
    loop {
        let now = Instant::now();
        if now >= until {
            return Err(Fault::Silent);
        }
        if now >= retry_at {
            socket.send(&bytes).map_err(system)?;
            retry_at = now + AGAIN;
        }
        let wait = until.min(retry_at).saturating_duration_since(now).max(Duration::from_millis(1));
        socket.set_read_timeout(Some(wait)).map_err(system)?;
        match socket.recv(&mut buffer) {
            Ok(n) => {
                if let Some(answer) = question.answer(&buffer[..n]) {
                    return answer;
                }
            }
            Err(e) if late(&e) || e.kind() == ErrorKind::Interrupted => {}
            Err(e) => return Err(system(e)),
        }
    }
}

/// A TCP stream of length-prefixed DNS messages (RFC 1035, section 4.2.2).
struct Stream {
    tcp: TcpStream,
    until: Instant,
}
impl Stream {
    fn open(server: SocketAddr, until: Instant) -> Result<Stream, Fault> {
        let tcp = TcpStream::connect_timeout(&server, left(until)?).map_err(system)?;
        Ok(Stream { tcp, until })
    }
    fn send(&mut self, message: &[u8]) -> Result<(), Fault> {
        let len = u16::try_from(message.len()).map_err(|_| Fault::BadName("(name too long)".into()))?;
        let mut all = len.to_be_bytes().to_vec();
        all.extend_from_slice(message);
        self.tcp.set_write_timeout(Some(left(self.until)?)).map_err(system)?;
        self.tcp.write_all(&all).map_err(system)
    }
    fn receive(&mut self) -> Result<Vec<u8>, Fault> {
        let mut len = [0; 2];
        self.fill(&mut len)?;
        let mut message = vec![0; usize::from(u16::from_be_bytes(len))];
        self.fill(&mut message)?;
        Ok(message)
    }
    /// Like `read_exact`, but with one deadline for the whole read, so that a server cannot stall it by trickling
    /// bytes.
    fn fill(&mut self, mut to: &mut [u8]) -> Result<(), Fault> {
        while !to.is_empty() {
            self.tcp.set_read_timeout(Some(left(self.until)?)).map_err(system)?;
            match self.tcp.read(to) {
                Ok(0) => return Err(Fault::Garbled),
                Ok(n) => to = &mut to[n..],
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) => return Err(system(e)),
            }
        }
        Ok(())
    }
}

fn left(until: Instant) -> Result<Duration, Fault> {
    let left = until.saturating_duration_since(Instant::now());
    if left.is_zero() { Err(Fault::Silent) } else { Ok(left.max(Duration::from_millis(1))) }
}
fn late(e: &io::Error) -> bool {
    matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut)
}
fn system(e: io::Error) -> Fault {
    if late(&e) { Fault::Silent } else { Fault::System(e.to_string()) }
}
fn number() -> Result<u16, Fault> {
    let r = host::random::nonzero_u64().map_err(|e| Fault::System(e.to_string()))?;
    Ok((r >> 48) as u16)
}
fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_secs())
}
