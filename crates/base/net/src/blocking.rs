//! A blocking connection, for requests that are made before an event loop exists.

use crate::address_book::AddressBook;
use crate::incoming::Incoming;
use crate::links::STAGGER;
use crate::send::seal;
use crate::socket;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};
use trust::{Identity, Opener, Refusal, Sealer, Step, TrustManager};
use types::NodeId;
use wire::{Msg, TrustMsg};

/// Why a [`BlockingConnection`] failed.
#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    /// An I/O error or a timeout.
    #[error("{0}")]
    Io(io::Error),
    /// One side refused the other. Retrying will not help.
    #[error("{0}")]
    Refused(String),
    /// The same, because of a key or a certificate.
    #[error("{0}")]
    Denied(Refusal),
}
impl ConnectionError {
    /// Returns true if retrying will not help.
    pub fn is_refusal(&self) -> bool {
        !matches!(self, ConnectionError::Io(_))
    }
    /// Returns true if the peer has revoked this host's key.
    pub fn is_revoked(&self) -> bool {
        matches!(self, ConnectionError::Denied(Refusal::ByPeer(wire::trust::RejectReason::Revoked)))
    }
}
impl From<io::Error> for ConnectionError {
    fn from(e: io::Error) -> Self {
        ConnectionError::Io(e)
    }
}
impl From<Refusal> for ConnectionError {
    fn from(e: Refusal) -> Self {
        ConnectionError::Denied(e)
    }
}

/// A connection with blocking send and receive.
pub struct BlockingConnection {
    stream: TcpStream,
    sealer: Option<Sealer>,
    incoming: Incoming,
    /// Bytes received but not yet decoded.
    pending: Vec<u8>,
    /// The peer's identity, if it was authenticated.
    pub peer: Option<Identity>,
    /// The node that the peer's `Hello` named.
    node: Option<NodeId>,
    /// The addresses of multihomed servers that the peer has sent so far.
    pub address_book: AddressBook,
}

impl BlockingConnection {
    /// Connects to `at`. With `trust`, it performs a TLS handshake and seals all later frames. `timeout` applies to
    /// each blocking call.
    pub fn open(
        at: SocketAddr,
        timeout: Duration,
        trust: Option<&TrustManager>,
    ) -> Result<BlockingConnection, ConnectionError> {
        BlockingConnection::open_any(&[at], timeout, trust)
    }
    /// Like [`Self::open`], for a server that has all these addresses. The first to accept the connection is used.
    pub fn open_any(
        addresses: &[SocketAddr],
        timeout: Duration,
        trust: Option<&TrustManager>,
    ) -> Result<BlockingConnection, ConnectionError> {
        let stream = match addresses {
            [only] => TcpStream::connect_timeout(only, timeout)?,
            _ => connect_to_any(addresses, timeout)?,
        };
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        stream.set_nodelay(true)?;
        let mut me = BlockingConnection {
            stream,
            sealer: None,
            incoming: Incoming::default(),
            pending: Vec::new(),
            peer: None,
            node: None,
            address_book: AddressBook::default(),
        };
        if let Some(trust) = trust {
            me.handshake(trust)?;
        }
        Ok(me)
    }
    /// Changes the timeout for reads.
    pub fn set_read_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.stream.set_read_timeout(Some(timeout))
    }
    fn handshake(&mut self, trust: &TrustManager) -> Result<(), ConnectionError> {
        let mut shake = trust.dial()?;
        let mut step = Step::More;
        loop {
            self.stream.write_all(&shake.output())?;
            if step == Step::Done {
                break;
            }
            self.read_more()?;
            let mut bytes = &self.pending[..];
            let taken = shake.feed(&mut bytes);
            self.pending = bytes.to_vec();
            step = taken.inspect_err(|_| {
                // Best effort: send the TLS alert, so that the peer can log the reason too.
                let _ = self.stream.write_all(&shake.output());
            })?;
        }
        let (facts, secret) = shake.finish()?;
        trust.admit(&facts)?;
        self.peer = Some(facts);
        // The peer may still reject this side's certificate with a TLS alert.
        if self.pending.is_empty() {
            self.read_more()?;
        }
        if (20..24).contains(&self.pending[0]) {
            let mut bytes = &self.pending[..];
            shake.feed(&mut bytes)?;
            return Err(ConnectionError::Refused("unexpected TLS record after the handshake".into()));
        }
        (self.sealer, self.incoming) = (Some(Sealer::new(secret.send)), Incoming::sealed(Opener::new(secret.receive)));
        Ok(())
    }
    fn read_more(&mut self) -> Result<(), ConnectionError> {
        let mut buf = [0; 16 << 10];
        // With a timeout, a read fails with EINTR when the process is stopped and continued.
        let is_interrupted = |e: &std::io::Error| e.kind() == std::io::ErrorKind::Interrupted;
        let mut result = self.stream.read(&mut buf);
        while result.as_ref().is_err_and(is_interrupted) {
            result = self.stream.read(&mut buf);
        }
        match result? {
            0 => Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "connection closed by the peer; check its log for the reason",
            )
            .into()),
            n => {
                self.pending.extend_from_slice(&buf[..n]);
                Ok(())
            }
        }
    }
    /// Sends a message.
    pub fn send(&mut self, m: &Msg) -> Result<(), ConnectionError> {
        let plain = m.encode();
        let e = match &mut self.sealer {
            Some(s) => seal(s, &plain),
            None => plain,
        };
        self.stream.write_all(&e.head)?;
        Ok(self.stream.write_all(&e.payload)?)
    }
    /// Blocks until the next message arrives.
    pub fn receive(&mut self) -> Result<Msg, ConnectionError> {
        loop {
            let mut bytes = &self.pending[..];
            let next = self.incoming.next(&mut bytes).map_err(|e| ConnectionError::Refused(e.to_string()))?;
            self.pending = bytes.to_vec();
            match next {
                Some(Msg::Trust(TrustMsg::Refused(why))) if self.peer.is_some() => {
                    return Err(Refusal::ByPeer(why).into());
                }
                Some(Msg::Path(m)) => {
                    if let Some(from) = self.node {
                        self.address_book.apply(from, m, |_| false);
                    }
                }
                Some(m) => {
                    if let Msg::Hello(hello) = &m {
                        // A host with a client-only key must not pose as a metadata server.
                        let is_allowed = |facts| trust::admission::authorize_node(facts, hello.node).is_ok();
                        self.node = self.peer.as_ref().is_none_or(is_allowed).then_some(hello.node);
                    }
                    self.incoming.mark_greeted();
                    return Ok(m);
                }
                None => self.read_more()?,
            }
        }
    }
}

/// Dials the addresses in order, without waiting longer than [`STAGGER`] for each, and returns the first connection.
fn connect_to_any(addresses: &[SocketAddr], timeout: Duration) -> io::Result<TcpStream> {
    let (started, mut untried) = (Instant::now(), addresses.iter());
    let (mut attempts, mut error) = (Vec::new(), io::Error::from(io::ErrorKind::TimedOut));
    while let Some(left) = timeout.checked_sub(started.elapsed()) {
        match untried.next().map(|address| socket::dial(*address)) {
            Some(Ok(fd)) => attempts.push(fd),
            Some(Err(e)) => {
                error = e.into();
                continue;
            }
            None if attempts.is_empty() => return Err(error),
            None => {}
        }
        let wait = Timespec::try_from(left.min(Duration::from_nanos(STAGGER.0))).map_err(io::Error::other)?;
        let mut polled: Vec<PollFd<'_>> = attempts.iter().map(|fd| PollFd::new(fd, PollFlags::OUT)).collect();
        rustix::io::retry_on_intr(|| poll(&mut polled, Some(&wait)))?;
        if let Some(finished) = polled.iter().position(|fd| !fd.revents().is_empty()) {
            let stream = TcpStream::from(attempts.remove(finished));
            match socket::check_connected(&stream) {
                Ok(()) => return stream.set_nonblocking(false).map(|()| stream),
                Err(e) => error = e.into(),
            }
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}
