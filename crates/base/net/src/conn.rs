//! A connection: its transport, its undecoded input and its send queue.

use crate::incoming::Incoming;
use crate::links::Negotiation;
use crate::path_watch::PathWatch;
use crate::send::SendQueue;
use crate::transport::Transport;
use rustix::io::{Errno, read, readv, retry_on_intr};
use std::io::IoSliceMut;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use trust::password::Challenged;
use trust::{Handshake, Identity, PeerAuth, Role};
use types::{Nanos, NodeId};
use wire::access::Rights;
use wire::hello::Hello;
use wire::{DataCtl, Msg};

/// The approximate number of bytes read from one connection per iteration, so that others are not starved.
const READ_BUDGET: usize = 1 << 20;
/// The most reads, or replies to them, that one iteration takes from a ring. A whole queue would travel as one batch, so that the
/// client, the server and the disk would work in turns. Writes gain more from sharing a flush.
const RING_READS_MAX: usize = 8;
/// The size of the buffer for input whose destination is not known yet.
pub(crate) const SCRATCH_LEN: usize = 64 << 10;
/// Reading from a ring needs no system call. Small reads let most of a payload go straight to its own buffer.
const RING_HEAD_LEN: usize = 256;

/// The state of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stage {
    /// The outgoing connection is not established yet.
    Connecting,
    /// The TLS handshake is in progress, so the peer is not authenticated yet.
    Handshaking,
    /// The peer skipped the handshake in a cluster that requires one. It may only identify this server and log in with
    /// the password.
    Unauthenticated,
    /// This side has sent its `Hello` and is waiting for the peer's.
    Greeting,
    /// The two sides are deciding whether to use shared memory.
    Negotiating,
    /// Both sides have accepted each other.
    Live,
}

/// The authentication state of a connection in a cluster with a password.
#[derive(Default)]
pub(crate) struct AuthState {
    pub(crate) handshake: Option<Handshake>,
    /// The handshake has finished on this side, but the peer has not confirmed that it accepts this side.
    pub(crate) handshake_done: bool,
    /// The identities that both sides have proved.
    pub(crate) proved: Option<PeerAuth>,
    /// The name and the rights of the peer's key, if it is scoped.
    pub(crate) scope: Option<(Arc<str>, Rights)>,
    /// The number of messages received from an unauthenticated peer.
    pub(crate) unauthenticated_messages: u8,
    /// The unauthenticated peer has started a password login.
    pub(crate) login_requested: bool,
    /// The state of that login while the peer's proof is outstanding.
    pub(crate) challenged: Option<Box<Challenged>>,
    /// The peer was given extra time to complete the login.
    pub(crate) deadline_extended: bool,
}

/// An item received from the socket.
#[allow(clippy::large_enum_variant)] // moved once; a box would cost an allocation for every message
pub(crate) enum Received<'a, 'b> {
    Msg(Msg),
    /// Handshake bytes, which the handler consumes from the front.
    Handshake(&'a mut &'b [u8]),
}

pub(crate) struct Conn {
    /// Identifies the connection in `Links`, which assigns it on insertion.
    pub(crate) token: u64,
    pub(crate) transport: Transport,
    /// The node that this side dialled, or `None` for an accepted connection.
    pub(crate) dialled: Option<NodeId>,
    pub(crate) remote: Option<SocketAddr>,
    pub(crate) stage: Stage,
    /// The peer's `Hello`, once the connection is live.
    pub(crate) hello: Option<Box<Hello>>,
    pub(crate) auth: Option<Box<AuthState>>,
    pub(crate) negotiation: Option<Box<Negotiation>>,
    pub(crate) receiver: Incoming,
    pub(crate) queue: SendQueue,
    /// The queue holds data that no send has been attempted for.
    pub(crate) dirty: bool,
    /// The connection is waiting for the socket to become writable.
    pub(crate) wants_write: bool,
    /// When the connection became live.
    pub(crate) since: Nanos,
    pub(crate) has_received: bool,
    /// Set if the connection may be replaced, because either side is multihomed or redials.
    pub(crate) watch: Option<PathWatch>,
    /// The peer's number for this connection, if it has announced one.
    pub(crate) announced_as: Option<u64>,
    pub(crate) is_peer_multihomed: bool,
    /// Another connection has taken over. This one is only read, until it is closed without a reset.
    pub(crate) is_replaced: bool,
    /// The number of bytes that the latest [`Self::receive`] has read.
    pub(crate) last_read: usize,
    /// The messages and the result for the next [`Self::receive`].
    received_ahead: Option<(Vec<Msg>, Result<usize, CloseReason>)>,
    /// The result for the next [`Self::send`].
    sent_ahead: Option<Result<usize, CloseReason>>,
}

/// Why a connection is closed.
pub(crate) enum CloseReason {
    /// The peer closed it, which is what a process does when it exits.
    Closed(&'static str),
    /// It broke or timed out.
    Lost(String),
    /// This side closes it because of the peer's behavior.
    Rejected(String),
}

impl CloseReason {
    pub(crate) fn rejected(cause: impl ToString) -> CloseReason {
        CloseReason::Rejected(cause.to_string())
    }
}

/// The result of one read from the transport.
struct Input {
    n: usize,
    /// How many of the `n` bytes went to the receiver's window.
    direct: usize,
    /// Another read would find nothing.
    is_last: bool,
}

impl Conn {
    pub(crate) fn new(fd: OwnedFd, dialled: Option<NodeId>, remote: Option<SocketAddr>, stage: Stage) -> Conn {
        Conn {
            token: 0,
            transport: Transport::Tcp(fd),
            dialled,
            remote,
            stage,
            hello: None,
            auth: None,
            negotiation: None,
            receiver: Incoming::default(),
            queue: SendQueue::default(),
            dirty: false,
            wants_write: false,
            since: Nanos::ZERO,
            has_received: false,
            watch: None,
            announced_as: None,
            is_peer_multihomed: false,
            is_replaced: false,
            last_read: 0,
            received_ahead: None,
            sent_ahead: None,
        }
    }
    /// Whether the connection is live and has not been replaced.
    pub(crate) fn is_in_use(&self) -> bool {
        self.stage == Stage::Live && !self.is_replaced
    }
    /// The peer, once the connection is live.
    pub(crate) fn peer(&self) -> Option<NodeId> {
        self.hello.as_ref().map(|h| h.node)
    }
    /// The peer's authenticated identity, or `None` in a cluster without a password.
    pub(crate) fn facts(&self) -> Option<&Identity> {
        Some(&self.auth.as_ref()?.proved.as_ref()?.theirs)
    }
    /// Whether the peer's key is valid only for clients.
    pub(crate) fn is_client_only(&self) -> bool {
        self.facts().is_some_and(|f| f.role != Role::Server)
    }
    pub(crate) fn scope(&self) -> Option<&(Arc<str>, Rights)> {
        self.auth.as_ref()?.scope.as_ref()
    }
    /// Whether the peer's key allows it to act as, or report on, `node`.
    pub(crate) fn may_speak_for(&self, node: NodeId) -> bool {
        self.facts().is_none_or(|f| trust::admission::authorize_node(f, node).is_ok())
    }
    /// Releases the retained frames that the peer's kernel has acknowledged.
    pub(crate) fn forget_acknowledged(&mut self) {
        if let Ok(bytes) = host::tcp::unacknowledged_bytes(self.transport.as_fd()) {
            self.queue.forget_acknowledged(bytes);
        }
    }
    /// Describes the peer, for the log.
    pub(crate) fn name(&self) -> String {
        let at = self.remote.map_or_else(|| "an unknown address".to_string(), |a| a.to_string());
        match self.peer().or(self.dialled) {
            Some(node) => format!("{node} at {at}"),
            None => at,
        }
    }

    /// Sends as much of the queue as the transport accepts, and returns the number of bytes sent.
    pub(crate) fn send(&mut self) -> Result<usize, CloseReason> {
        self.sent_ahead.take().unwrap_or_else(|| match &mut self.transport {
            Transport::Tcp(socket) => self.queue.flush(socket.as_fd()).map_err(|e| match e {
                Errno::PIPE | Errno::CONNRESET => CloseReason::Closed("closed by the peer"),
                e => CloseReason::Lost(e.to_string()),
            }),
            Transport::Memory(rings) => self.queue.copy_to(&mut rings.channel).map_err(CloseReason::rejected),
        })
    }
    /// Does the work of the next [`Self::send`].
    pub(crate) fn send_ahead(&mut self) {
        self.sent_ahead = Some(self.send());
    }
    /// Does the reading and decoding for the next [`Self::receive`] of a live connection.
    pub(crate) fn receive_ahead(&mut self, scratch: &mut [u8]) {
        let mut messages = Vec::new();
        let result = self.receive(scratch, |_, received| {
            let Received::Msg(msg) = received else { unreachable!("a live connection has finished its handshake") };
            messages.push(msg);
            Ok(())
        });
        self.received_ahead = Some((messages, result));
    }

    /// Reads available data up to the budget and passes each message to `take`, which can close the connection by
    /// returning an error. Returns the number of bytes read.
    pub(crate) fn receive(
        &mut self,
        scratch: &mut [u8],
        mut take: impl FnMut(&mut Conn, Received<'_, '_>) -> Result<(), CloseReason>,
    ) -> Result<usize, CloseReason> {
        if let Some((messages, result)) = self.received_ahead.take() {
            messages.into_iter().try_for_each(|msg| take(self, Received::Msg(msg)))?;
            return result;
        }
        let (mut total, mut reads) = (0, 0);
        while total < READ_BUDGET && (reads < RING_READS_MAX || self.transport.is_tcp()) {
            let Some(Input { n, direct, is_last }) = self.read(scratch)? else { break };
            total += n;
            self.has_received = true;
            self.receiver.filled(direct);
            let mut rest = &scratch[..n - direct];
            loop {
                if self.stage == Stage::Handshaking {
                    if rest.is_empty() {
                        break;
                    }
                    take(self, Received::Handshake(&mut rest))?;
                    continue;
                }
                let msg = self.receiver.next(&mut rest).map_err(CloseReason::rejected)?;
                let Some(msg) = msg else { break };
                reads += usize::from(matches!(msg, Msg::Read(_) | Msg::Data(DataCtl::Read { .. })));
                take(self, Received::Msg(msg))?;
            }
            if is_last {
                break;
            }
        }
        self.transport.rings().into_iter().for_each(|rings| rings.channel.publish());
        self.last_read = total;
        Ok(total)
    }
    /// Reads into the receiver's window, and then into `scratch`. Returns `None` if nothing is available.
    fn read(&mut self, scratch: &mut [u8]) -> Result<Option<Input>, CloseReason> {
        let window = self.receiver.window().unwrap_or_default();
        let socket = match &mut self.transport {
            Transport::Tcp(socket) => socket,
            Transport::Memory(rings) => {
                let is_direct = !window.is_empty();
                let into = if is_direct { window } else { &mut scratch[..RING_HEAD_LEN] };
                return match rings.channel.read(into).map_err(CloseReason::rejected)? {
                    0 if rings.has_ended => Err(self.eof_reason()),
                    0 => Ok(None),
                    n => Ok(Some(Input { n, direct: if is_direct { n } else { 0 }, is_last: false })),
                };
            }
        };
        let (direct, asked) = (window.len(), window.len() + scratch.len());
        let result = retry_on_intr(|| match direct {
            0 => read(&*socket, &mut *scratch),
            _ => readv(&*socket, &mut [IoSliceMut::new(window), IoSliceMut::new(scratch)]),
        });
        match result {
            // If the peer closes with unread data, the kernel reports a reset instead of end of file.
            Ok(0) | Err(Errno::CONNRESET) => Err(self.eof_reason()),
            Ok(n) => Ok(Some(Input { n, direct: direct.min(n), is_last: n < asked })),
            Err(Errno::AGAIN) => Ok(None),
            Err(e) => Err(CloseReason::Lost(e.to_string())),
        }
    }
    /// Whether it is normal for the peer to close this connection.
    pub(crate) fn may_be_closed_by_peer(&self) -> bool {
        match self.peer() {
            // The leader reports a client that fails when its session expires. A server that stops looks like one that crashes.
            Some(node) => self.dialled.is_none() && matches!(node, NodeId::Client(_)),
            // Port probes, logins and the slower attempts of discovery end like this.
            None => self.dialled.is_none(),
        }
    }
    fn eof_reason(&self) -> CloseReason {
        match self.stage {
            Stage::Live if self.receiver.is_mid_frame() => CloseReason::Lost("closed in the middle of a frame".into()),
            Stage::Live => CloseReason::Closed("closed by the peer"),
            _ => CloseReason::Closed("closed by the peer before its Hello; check the peer's log for the reason"),
        }
    }
}
