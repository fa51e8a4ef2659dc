//! Handles the replies of a write proxy.

use super::{FileShare, ProxyRequest, ShareHandler};
use crate::durability::{FlushNotice, FlushSchedule, Unflushed};
use crate::op::{ClientAnswer, ClientError};
use crate::operations::Operations;
use bytes::Bytes;
use marks::coverage_point;
use types::{Incarnation, InodeId, Nanos};
use wire::names::MetaError;
use wire::share::{ShareError, ShareMsg, ShareOp, ShareReply};

impl ShareHandler<'_> {
    /// Returns the request if the proxy has executed it.
    pub fn on_reply(&mut self, from: Incarnation, message: ShareMsg, reply: ShareReply) -> Option<Executed> {
        let is_answered = |request: &ProxyRequest| (request.op, request.attempt) == (message.op, message.attempt);
        let share = self.share.current.as_mut().filter(|s| (s.epoch, s.proxy) == (message.share, from))?;
        let position = self.share.requests.iter().position(is_answered)?;
        share.last_reply = self.env.now();
        self.env.resume(message.ino);
        match reply {
            ShareReply::Ended => {
                self.share.refused = message.share;
                self.leave();
            }
            ShareReply::NeedsLease => self.leave_for_own_lease(),
            ShareReply::Refused => {
                coverage_point!("client.share-refused");
                share.is_over = true;
                self.share.refused = message.share;
                let request = self.share.requests.remove(position);
                self.requeue(ProxyRequest { sent: Nanos::ZERO, ..request });
            }
            _ if !message.is_intact() => {} // The request will be resent.
            _ => {
                let request = self.share.requests.remove(position);
                self.slots.free(request.op);
                return Some(Executed {
                    ticket: request.ticket,
                    action: request.action,
                    reply,
                    payload: message.payload,
                });
            }
        }
        None
    }
}

/// A request that the proxy has executed, and its reply.
pub(crate) struct Executed {
    ticket: u64,
    action: ShareOp,
    reply: ShareReply,
    payload: Bytes,
}

/// Passes the results of executed requests to their operations, and records what has yet to be flushed.
pub(crate) struct ShareResults<'a> {
    pub ino: InodeId,
    pub now: Nanos,
    pub share: &'a mut FileShare,
    pub unflushed: &'a mut Unflushed,
    pub schedule: &'a mut FlushSchedule,
    pub ops: &'a mut Operations,
}

impl ShareResults<'_> {
    /// Ends a request that the proxy has executed. A reply that does not match the request fails the operation instead
    /// of letting it hang.
    pub fn finish(&mut self, Executed { ticket, action, reply, payload }: Executed) {
        let (ino, now) = (self.ino, self.now);
        match (action, reply) {
            (ShareOp::Read { length, .. }, ShareReply::Read) if payload.len() <= length as usize => {
                self.ops.complete_proxied_read(ticket, payload, now);
            }
            (ShareOp::Read { .. }, _) => {
                self.ops.finish(ticket, Some(error_of(reply)), now);
            }
            (ShareOp::Flush { records }, _) => {
                self.ops.cancel(ticket);
                if reply == ShareReply::Flushed {
                    self.unflushed.on_proxy_flushed(&records);
                } else if let ShareReply::Failed(_) = reply {
                    coverage_point!("client.loss-reported-by-proxy");
                    self.schedule.notify(ino, FlushNotice::ProxyLostWrites);
                    self.unflushed.on_proxy_lost(&records);
                }
            }
            (_, ShareReply::Written { at, end, location }) => {
                self.share.known_end = self.share.known_end.max(end);
                self.unflushed.add_proxied(location);
                self.schedule.note_unsynced(ino);
                self.ops.place_append(ticket, at);
                if self.schedule.flushes_before_return() {
                    self.schedule.notify(ino, FlushNotice::WriteThrough { ticket });
                } else {
                    self.ops.finish_part(ticket, None, now);
                }
            }
            (ShareOp::CompareWrite { .. }, ShareReply::Mismatch { at }) => {
                self.ops.complete(ticket, Ok(ClientAnswer::Differs(at)), now);
            }
            _ => {
                self.ops.finish_part(ticket, Some(error_of(reply)), now);
            }
        }
    }
}

/// The error for a reply that reports a failure or does not match its request.
fn error_of(reply: ShareReply) -> ClientError {
    let ShareReply::Failed(error) = reply else { return ClientError::LeaseLost };
    match error {
        ShareError::NoSpace => ClientError::Meta(MetaError::NoSpace),
        ShareError::TooLarge => ClientError::Meta(MetaError::TooLarge),
        ShareError::DataLost => ClientError::DataLost,
        ShareError::WritesLost => ClientError::WritesLost,
        ShareError::Invalid => ClientError::Meta(MetaError::Invalid),
    }
}
