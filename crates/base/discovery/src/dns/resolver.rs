//! Queries DNS servers over UDP. It falls back to TCP for truncated responses and to the next server on failure. Every
//! call returns by the deadline.

use super::message::{Answer, Data, Question, RecordType};
use super::transfer::{Transfer, Zone};
use super::{Conf, DnsError, QueryError};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The timeout for one query to one server.
const QUERY_TIMEOUT: Duration = Duration::from_millis(1000);
/// The interval at which a UDP query is retransmitted.
const RETRY_INTERVAL: Duration = Duration::from_millis(400);
/// The longest chain of CNAME records that is followed.
const ALIASES_MAX: usize = 8;

/// Sends queries to the servers of a [`Conf`], with an overall deadline.
pub struct Resolver<'a> {
    pub(super) conf: &'a Conf,
    deadline: Instant,
    /// Servers that did not respond. They are tried last from then on, because each attempt costs [`QUERY_TIMEOUT`].
    unresponsive: RefCell<BTreeSet<SocketAddr>>,
}

impl<'a> Resolver<'a> {
    /// Creates a resolver whose queries all end by `until`.
    pub fn new(conf: &'a Conf, deadline: Instant) -> Resolver<'a> {
        Resolver { conf, deadline, unresponsive: RefCell::default() }
    }

    /// Queries the records of a name. Aliases are followed, except for hosts: RFC 2782 forbids them as SRV targets.
    pub fn query(&self, name: &str, kind: RecordType) -> Result<Vec<Data>, QueryError> {
        let mut result = self.query_name(name, kind);
        for _ in 0..ALIASES_MAX {
            match (&result, kind) {
                (Err(QueryError { error: DnsError::Alias(to), .. }), RecordType::Srv | RecordType::Txt) => {
                    result = self.query_name(to, kind);
                }
                _ => break,
            }
        }
        result
    }

    /// Tries the servers in turn until one gives a definitive response.
    fn query_name(&self, name: &str, kind: RecordType) -> Result<Vec<Data>, QueryError> {
        let query_error = |server, error| QueryError { server, name: name.into(), kind, error };
        let mut first = None;
        let mut servers = self.conf.servers.clone();
        servers.sort_by_key(|s| self.unresponsive.borrow().contains(s));
        for server in &servers {
            let error = match self.query_server(*server, name, kind) {
                Ok(found) => return Ok(found),
                Err(f) => f,
            };
            if error.is_final() {
                return Err(query_error(Some(*server), error));
            }
            if matches!(error, DnsError::Timeout | DnsError::System(_)) {
                self.unresponsive.borrow_mut().insert(*server);
            }
            first = first.or(Some(query_error(Some(*server), error)));
        }
        Err(first.unwrap_or_else(|| query_error(None, DnsError::Timeout)))
    }

    fn query_server(&self, server: SocketAddr, name: &str, kind: RecordType) -> Result<Vec<Data>, DnsError> {
        let question = Question::new(random_id()?, name, kind)?;
        let until = self.deadline.min(Instant::now() + QUERY_TIMEOUT);
        match query_udp(server, &question, until)? {
            Answer::Records(found) => return Ok(found),
            Answer::Truncated => {}
        }
        let mut stream = Stream::open(server, until)?;
        stream.send(&question.encode())?;
        let bytes = stream.receive()?;
        match question.parse_response(&bytes).unwrap_or(Err(DnsError::Malformed))? {
            Answer::Records(found) => Ok(found),
            Answer::Truncated => Err(DnsError::Truncated),
        }
    }

    /// Transfers a zone from one server. An unsigned transfer that fails midway still returns the records received so
    /// far.
    pub fn transfer(&self, server: SocketAddr, zone: &str) -> (Zone, Option<QueryError>) {
        let query_error = |error| QueryError { server: Some(server), name: zone.into(), kind: RecordType::Axfr, error };
        let key = self.conf.key.as_ref();
        let (mut t, first) = match random_id().and_then(|id| Transfer::begin(id, zone, key, unix_seconds())) {
            Ok(begun) => begun,
            Err(f) => return (Zone::default(), Some(query_error(f))),
        };
        let mut all = || -> Result<(), DnsError> {
            let mut stream = Stream::open(server, self.deadline)?;
            stream.send(&first)?;
            while !t.on_message(stream.receive()?, unix_seconds())? {}
            Ok(())
        };
        let ended = all().err();
        // With a TSIG key, discard everything unless the transfer was verified to its end.
        let untrusted = matches!(ended, Some(DnsError::Signature(_))) || (key.is_some() && ended.is_some());
        (if untrusted { Zone::default() } else { t.into_zone() }, ended.map(query_error))
    }
}

fn query_udp(server: SocketAddr, question: &Question, until: Instant) -> Result<Answer, DnsError> {
    let any: SocketAddr = if server.is_ipv4() { ([0; 4], 0).into() } else { ([0u16; 8], 0).into() };
    let socket = UdpSocket::bind(any).map_err(io_error)?;
    // A connected socket does not receive packets from other addresses.
    socket.connect(server).map_err(io_error)?;
    let bytes = question.encode();
    let mut buffer = [0; 4096];
    let mut retry_at = Instant::now();
    loop {
        let now = Instant::now();
        if now >= until {
            return Err(DnsError::Timeout);
        }
        if now >= retry_at {
            socket.send(&bytes).map_err(io_error)?;
            retry_at = now + RETRY_INTERVAL;
        }
        let wait = until.min(retry_at).saturating_duration_since(now).max(Duration::from_millis(1));
        socket.set_read_timeout(Some(wait)).map_err(io_error)?;
        match socket.recv(&mut buffer) {
            Ok(n) => {
                if let Some(answer) = question.parse_response(&buffer[..n]) {
                    return answer;
                }
            }
            Err(e) if is_timeout(&e) || e.kind() == ErrorKind::Interrupted => {}
            Err(e) => return Err(io_error(e)),
        }
    }
}

/// A TCP stream of length-prefixed DNS messages (RFC 1035, section 4.2.2).
struct Stream {
    tcp: TcpStream,
    until: Instant,
}
impl Stream {
    fn open(server: SocketAddr, until: Instant) -> Result<Stream, DnsError> {
        let tcp = TcpStream::connect_timeout(&server, time_left(until)?).map_err(io_error)?;
        Ok(Stream { tcp, until })
    }
    fn send(&mut self, message: &[u8]) -> Result<(), DnsError> {
        let len = u16::try_from(message.len()).map_err(|_| DnsError::BadName("(name too long)".into()))?;
        let mut all = len.to_be_bytes().to_vec();
        all.extend_from_slice(message);
        self.tcp.set_write_timeout(Some(time_left(self.until)?)).map_err(io_error)?;
        self.tcp.write_all(&all).map_err(io_error)
    }
    fn receive(&mut self) -> Result<Vec<u8>, DnsError> {
        let mut len = [0; 2];
        self.fill(&mut len)?;
        let mut message = vec![0; usize::from(u16::from_be_bytes(len))];
        self.fill(&mut message)?;
        Ok(message)
    }
    /// Like `read_exact`, but with one deadline for the whole read, so that a server cannot stall it by trickling
    /// bytes.
    fn fill(&mut self, mut to: &mut [u8]) -> Result<(), DnsError> {
        while !to.is_empty() {
            self.tcp.set_read_timeout(Some(time_left(self.until)?)).map_err(io_error)?;
            match self.tcp.read(to) {
                Ok(0) => return Err(DnsError::Malformed),
                Ok(n) => to = &mut to[n..],
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) => return Err(io_error(e)),
            }
        }
        Ok(())
    }
}

fn time_left(until: Instant) -> Result<Duration, DnsError> {
    let left = until.saturating_duration_since(Instant::now());
    if left.is_zero() { Err(DnsError::Timeout) } else { Ok(left.max(Duration::from_millis(1))) }
}
fn is_timeout(e: &io::Error) -> bool {
    matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut)
}
fn io_error(e: io::Error) -> DnsError {
    if is_timeout(&e) { DnsError::Timeout } else { DnsError::System(e.to_string()) }
}
fn random_id() -> Result<u16, DnsError> {
    let r = host::random::nonzero_u64().map_err(|e| DnsError::System(e.to_string()))?;
    Ok((r >> 48) as u16)
}
fn unix_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_secs())
}
