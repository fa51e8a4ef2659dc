//! Moves a new connection between a client and a chunk server of one host to shared memory. See
//! `docs/internals/formats/shared-memory.md`.
//!
//! This happens before the connection is live, so no message of a node is under way. Any failure leaves it on TCP.

use super::{Greeted, Links, Report};
use crate::conn::{CloseReason, Conn, Stage};
use crate::incoming::Incoming;
use crate::send::SendQueue;
use crate::socket;
use crate::transport::{Rings, Transport};
use rustix::event::epoll::{self, EventData, EventFlags};
use shm_ring::{Channel, Mailbox};
use std::io;
use std::net::SocketAddr;
use types::{Nanos, NodeId};
use wire::Msg;
use wire::hello::Features;
use wire::paths::{MemoryMsg, PathMsg};

/// The environment variable with which a process keeps all its connections on TCP.
pub(super) const SHARED_MEMORY_ENV: &str = "PSTORAGE_SHARED_MEMORY";

/// Reads an environment variable that can turn a feature off.
pub(super) fn is_enabled(variable: &str) -> io::Result<bool> {
    match std::env::var_os(variable).unwrap_or_default().to_string_lossy().as_ref() {
        "" | "1" => Ok(true),
        "0" => Ok(false),
        text => Err(io::Error::other(format!("invalid value {variable}={text:?}: set it to 0 or 1"))),
    }
}

pub(super) fn unexpected() -> CloseReason {
    CloseReason::rejected("received an unexpected message while setting up shared memory")
}

/// The state of a connection in [`Stage::Negotiating`].
pub(crate) struct Negotiation {
    peer: Greeted,
    step: Step,
}

enum Step {
    AwaitingRequest,
    Requested(Mailbox),
    Offered(Channel),
    Agreed(Channel),
}

/// The next step with the message that announces it.
type Proposal = io::Result<(Step, MemoryMsg)>;

pub(super) fn random() -> io::Result<u128> {
    Ok(u128::from(host::random::nonzero_u64()?) << 64 | u128::from(host::random::nonzero_u64()?))
}

fn request(conn: &Conn) -> Proposal {
    let (mailbox, port) = (random()?, socket::local_address(&conn.transport).map_or(0, |address| address.port()));
    Ok((Step::Requested(Mailbox::bind(mailbox)?), MemoryMsg::Request { mailbox, port }))
}

fn offer(conn: &Conn, mailbox: u128, port: u16) -> Proposal {
    // A tunnel makes a client on another host look local. Its mailbox would be there, and the name free for anyone here.
    if conn.remote.is_none_or(|remote| remote.port() != port) {
        return Err(io::Error::other("the connection passes through a proxy"));
    }
    let ((channel, end), secret) = (Channel::create()?, random()?);
    end.send(mailbox, secret)?;
    Ok((Step::Offered(channel), MemoryMsg::Offer { secret }))
}

fn accept(mailbox: Mailbox, secret: u128) -> Proposal {
    Ok((Step::Agreed(Channel::open(mailbox.receive(secret)?)?), MemoryMsg::Accept))
}

impl Links {
    /// Whether this side's `Hello` on the connection has [`Features::SHARED_MEMORY`].
    pub(super) fn offers_shared_memory(&self, conn: &Conn) -> bool {
        let is_local =
            |remote: SocketAddr| remote.ip().is_loopback() || socket::is_own_address(&conn.transport, remote.ip());
        self.uses_shared_memory
            && matches!(
                (self.hello.node, conn.dialled),
                (NodeId::Cs(_), None) | (NodeId::Client(_), Some(NodeId::Cs(_)))
            )
            && conn.remote.is_some_and(is_local)
    }
    pub(super) fn hello_for(&self, conn: &Conn) -> Msg {
        let mut hello = Box::new(self.hello.clone());
        if self.offers_shared_memory(conn) {
            hello.compat |= Features::SHARED_MEMORY.0;
            if self.direct.is_offered_to(conn) {
                hello.compat |= Features::DIRECT_READS.0;
            }
        }
        Msg::Hello(hello)
    }

    /// Starts negotiating on a connection, which has been removed from its slot.
    pub(super) fn negotiate(&mut self, conn: &mut Conn, peer: Greeted, now: Nanos, sink: &mut impl FnMut(Report)) {
        conn.stage = Stage::Negotiating;
        match conn.dialled {
            Some(_) => self.propose(request(conn), conn, peer, now, sink),
            None => conn.negotiation = Some(Box::new(Negotiation { peer, step: Step::AwaitingRequest })),
        }
    }
    pub(super) fn on_memory_message(
        &mut self,
        conn: &mut Conn,
        message: MemoryMsg,
        now: Nanos,
        sink: &mut impl FnMut(Report),
    ) -> Result<(), CloseReason> {
        let Negotiation { peer, step } = *conn.negotiation.take().ok_or_else(unexpected)?;
        match (step, message) {
            (Step::Agreed(_), _) => return Err(unexpected()),
            (_, MemoryMsg::Decline) => self.make_live(conn, peer, now, sink),
            (Step::AwaitingRequest, MemoryMsg::Request { mailbox, port }) => {
                self.propose(offer(conn, mailbox, port), conn, peer, now, sink);
            }
            (Step::Requested(mailbox), MemoryMsg::Offer { secret }) => {
                self.propose(accept(mailbox, secret), conn, peer, now, sink);
            }
            (Step::Offered(channel), MemoryMsg::Accept) => {
                conn.negotiation = Some(Box::new(Negotiation { peer, step: Step::Agreed(channel) }));
            }
            _ => return Err(unexpected()),
        }
        Ok(())
    }
    fn propose(&mut self, next: Proposal, conn: &mut Conn, peer: Greeted, now: Nanos, sink: &mut impl FnMut(Report)) {
        match next {
            Ok((step, message)) => {
                self.push_frame(conn, &Msg::Path(PathMsg::Memory(message)));
                conn.negotiation = Some(Box::new(Negotiation { peer, step }));
            }
            Err(e) => {
                self.log
                    .write_limited(now, &format!("connection with {} uses TCP, not shared memory: {e}", conn.name()));
                self.push_frame(conn, &Msg::Path(PathMsg::Memory(MemoryMsg::Decline)));
                self.make_live(conn, peer, now, sink);
            }
        }
    }

    /// Replaces the socket with the rings. It runs after the socket's input has been handled, so that no byte from the
    /// network is taken for one from the rings, which need no seal.
    pub(super) fn switch_if_agreed(
        &mut self,
        conn: &mut Conn,
        now: Nanos,
        sink: &mut impl FnMut(Report),
    ) -> Result<(), CloseReason> {
        let agreed = conn.negotiation.take_if(|negotiation| matches!(negotiation.step, Step::Agreed(_)));
        let Some(Negotiation { peer, step: Step::Agreed(channel) }) = agreed.map(|boxed| *boxed) else { return Ok(()) };
        self.stats.bytes_out += conn.send()? as u64;
        if !conn.queue.is_empty() {
            return Err(CloseReason::Lost("the peer stopped reading while setting up shared memory".into()));
        }
        let flags = EventFlags::IN | EventFlags::RDHUP | EventFlags::ET;
        epoll::delete(&self.epoll, &conn.transport)
            .and_then(|()| epoll::add(&self.epoll, &channel, EventData::new_u64(conn.token), flags))
            .map_err(|e| CloseReason::Lost(format!("failed to watch the shared memory: {e}")))?;
        let import = conn.dialled.and_then(|_| self.direct.import_from(&peer.hello));
        let mut rings = Box::new(Rings { channel, idle_turns: None, has_ended: false, import });
        self.rings.start_polling(conn.token, &mut rings);
        conn.transport = Transport::Memory(rings);
        (conn.receiver, conn.queue, conn.wants_write) = (Incoming::default(), SendQueue::default(), false);
        self.make_live(conn, peer, now, sink);
        Ok(())
    }
}
