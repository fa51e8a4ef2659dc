//! Opens connections to peers. The addresses of a multihomed peer are dialled with overlap, and the first to connect wins.

use super::{Links, Report, Timer, index};
use crate::address::Address;
use crate::conn::{CloseReason, Conn, Stage};
use crate::peers::Dialling;
use crate::socket;
use rustix::io::Errno;
use std::net::SocketAddr;
use types::{Nanos, NodeId};

/// How long one address of a multihomed peer is dialled before the next one is dialled too.
pub(crate) const STAGGER: Nanos = Nanos::from_millis(100);
/// The pause before a process that redials starts over with a peer's addresses. The kernel would wait a second.
const REDIAL_INTERVAL: Nanos = Nanos::from_millis(250);
/// How long the other addresses are still dialled after one has refused. The peer is probably restarting, and an attempt
/// on a failed network would delay the next one on the working network by seconds.
const WAIT_AFTER_REFUSAL: Nanos = Nanos::from_millis(400);

impl Links {
    pub(super) fn begin_dial(&mut self, node: NodeId, now: Nanos, sink: &mut impl FnMut(Report)) {
        let Some(peer) = self.peers.get_mut(node) else { return };
        let Some(address) = &mut peer.address else { return };
        if address.is_name() {
            peer.dialling = Dialling::Resolving;
            return self.resolver.start(node, address.text.clone());
        }
        address.start_round(node, &self.paths.book, None);
        self.try_next(node, "no address", now, sink);
    }
    pub(super) fn on_resolved(
        &mut self,
        node: NodeId,
        text: &str,
        found: Result<Vec<SocketAddr>, String>,
        now: Nanos,
        sink: &mut impl FnMut(Report),
    ) {
        let Some(peer) = self.peers.get_mut(node) else { return };
        if peer.dialling != Dialling::Resolving {
            return;
        }
        let Some(address) = peer.address.as_mut().filter(|a| a.text == text) else {
            // The address changed during the resolution.
            return self.begin_dial(node, now, sink);
        };
        match found {
            Ok(found) => {
                address.set_resolved(found);
                address.start_round(node, &self.paths.book, None);
                self.try_next(
                    node,
                    &format!("failed to resolve `{text}` for {node}: the name has no address"),
                    now,
                    sink,
                );
            }
            Err(e) => self.fail_dial(node, &format!("failed to resolve `{text}` for {node}: {e}"), now, sink),
        }
    }
    /// Dials the next address of `node`. If none is left, fails with the reason `why`.
    pub(super) fn try_next(&mut self, node: NodeId, why: &str, now: Nanos, sink: &mut impl FnMut(Report)) {
        let mut why = why.to_string();
        loop {
            let candidate = self.peers.get_mut(node).and_then(|p| p.address.as_mut()).and_then(Address::next_candidate);
            let Some(addr) = candidate else {
                let peer = self.peers.entry(node);
                let Some(earlier) = peer.earlier_attempts.pop() else { return self.fail_dial(node, &why, now, sink) };
                peer.dialling = Dialling::Conn(earlier);
                if self.paths.redials {
                    self.timers.insert((now + REDIAL_INTERVAL, Timer::Stagger(earlier)));
                }
                return;
            };
            let added = socket::dial(addr)
                .and_then(|fd| self.add(Conn::new(fd, Some(node), Some(addr), Stage::Connecting), now));
            match added {
                Ok(token) => {
                    let peer = self.peers.entry(node);
                    peer.dialling = Dialling::Conn(token);
                    if peer.address.as_ref().is_some_and(|a| a.has_alternatives() && a.has_untried()) {
                        self.timers.insert((now + STAGGER, Timer::Stagger(token)));
                    } else if self.paths.redials {
                        self.timers.insert((now + REDIAL_INTERVAL, Timer::Stagger(token)));
                    }
                    return;
                }
                Err(e) => why = format!("connection with {node} at {addr} ended: {e}"),
            }
        }
    }
    /// Abandons the attempt to reach `node`: drops its queued frames, sends the local node a reset, and starts the
    /// backoff.
    pub(super) fn fail_dial(&mut self, node: NodeId, why: &str, now: Nanos, sink: &mut impl FnMut(Report)) {
        let peer = self.peers.entry(node);
        if std::mem::replace(&mut peer.is_known_unreachable, true) {
            tracing::debug!("{why}");
        } else {
            self.log.write_limited(now, why);
        }
        peer.held = crate::send::PendingFrames::default();
        peer.record_failure(now);
        // A failed attempt to change the path loses no message while the old connection is open.
        let is_connected = !std::mem::take(&mut peer.replacing).is_empty() && !peer.live.is_empty();
        let mut attempts = std::mem::take(&mut peer.earlier_attempts);
        if let Dialling::Conn(token) = std::mem::take(&mut peer.dialling) {
            attempts.push(token);
        }
        attempts.into_iter().for_each(|token| self.discard(token));
        if !is_connected {
            self.reset(node, sink);
        }
        self.peers.remove_if_idle(node);
    }

    /// Dials the next address of a peer as well, if the attempt `token` has not connected yet.
    pub(super) fn stagger(&mut self, token: u64, now: Nanos, sink: &mut impl FnMut(Report)) {
        let Some(node) = self.conn(token).filter(|c| c.stage == Stage::Connecting).and_then(|c| c.dialled) else {
            return;
        };
        let Some(peer) = self.peers.get_mut(node).filter(|p| p.dialling == Dialling::Conn(token)) else { return };
        peer.earlier_attempts.push(token);
        if let Some(address) = peer.address.as_mut().filter(|a| self.paths.redials && !a.has_untried()) {
            address.start_round(node, &self.paths.book, None);
        }
        self.try_next(node, "no address", now, sink);
    }
    pub(super) fn on_connect_failed(&mut self, token: u64, error: Errno, now: Nanos, sink: &mut impl FnMut(Report)) {
        let node = self.conn(token).and_then(|c| c.dialled);
        self.close(token, CloseReason::Lost(error.to_string()), now, sink);
        if let Some(peer) = node.and_then(|node| self.peers.get(node))
            && let (Errno::CONNREFUSED, Dialling::Conn(next)) = (error, peer.dialling)
            && (self.paths.redials || peer.address.as_ref().is_some_and(Address::has_alternatives))
        {
            self.timers.insert((now + WAIT_AFTER_REFUSAL, Timer::Refused(next)));
        }
    }
    /// Ends the round that the attempt `token` belongs to, unless it has connected.
    pub(super) fn give_up(&mut self, token: u64, why: &str, now: Nanos, sink: &mut impl FnMut(Report)) {
        if let Some(node) = self.conn(token).filter(|c| c.stage == Stage::Connecting).and_then(|c| c.dialled) {
            self.fail_dial(node, &format!("failed to reach {node}: {why}"), now, sink);
        }
    }
    /// Adds newly learned addresses of `node` to an attempt that is in progress.
    pub(super) fn extend_dial(&mut self, node: NodeId, now: Nanos) {
        if let Some(peer) = self.peers.get_mut(node)
            && let (Dialling::Conn(token), Some(address)) = (peer.dialling, &mut peer.address)
        {
            address.update_alternatives(node, &self.paths.book);
            self.timers.insert((now, Timer::Stagger(token)));
        }
    }
    /// Abandons the other attempts to reach a peer once `token` has connected. They have sent nothing, so the peer's
    /// node never learns of them.
    pub(super) fn keep_attempt(&mut self, token: u64) {
        let Some(peer) = self.conn(token).and_then(|c| c.dialled).and_then(|node| self.peers.get_mut(node)) else {
            return;
        };
        let mut others = std::mem::take(&mut peer.earlier_attempts);
        if let Dialling::Conn(newest) = std::mem::replace(&mut peer.dialling, Dialling::Conn(token)) {
            others.push(newest);
        }
        others.into_iter().filter(|other| *other != token).for_each(|other| self.discard(other));
    }
    /// Closes a connection that is not live, without logging it.
    fn discard(&mut self, token: u64) {
        if self.take(token).is_some() {
            self.free.push(index(token));
        }
    }
}
