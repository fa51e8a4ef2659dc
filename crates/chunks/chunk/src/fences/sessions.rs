//! Session fences, which block a session permanently.

use super::Fences;
use crate::replicas::Context;
use crate::work::AfterServerState;
use marks::{coverage_point, invariant};
use replica::late_records::witness;
use replica::member::{has_ended, is_blocked, needs_fence_report, report};
use types::{ChunkId, LeaseEpoch, Nanos, NodeId, SessionId};
use wire::{CsToMds, Msg, ReplicaReport};

/// A leader's command to block a session.
pub(crate) struct SessionFence {
    pub reply: NodeId,
    pub session: SessionId,
    pub epoch: LeaseEpoch,
    /// The client's process has exited, so its read leases are not waited for.
    pub dead: bool,
    /// The feature level allows the server to store that it is a witness.
    pub is_witnessed: bool,
    pub part: Part,
}

/// Which replicas the reply lists.
#[derive(Clone, Copy)]
pub(crate) struct Part {
    pub after: ChunkId,
    pub limit: usize,
}

impl Part {
    pub const ALL: Part = Part { after: ChunkId::NONE, limit: usize::MAX };
}

/// A session fence whose reply is pending.
pub(super) struct Wait {
    reply: NodeId,
    part: Part,
    /// When the session's read leases expire.
    until: Nanos,
    storing: bool,
    /// Which replicas are intact has yet to be stored, once the block is durable.
    must_witness: bool,
}

impl Wait {
    /// The earliest time for the reply, once the fence is durable.
    pub fn reply_time(&self) -> Option<Nanos> {
        (!self.storing).then_some(self.until)
    }
}

impl Fences {
    /// Blocks a session. The reply is sent once the block is durable, the session's writes have completed and its read
    /// leases have expired.
    pub fn fence_session(&mut self, cx: &mut Context, fence: SessionFence) {
        let SessionFence { reply, session, epoch, dead, is_witnessed, part } = fence;
        if !session.is_some() || session == SessionId::GROUP {
            return;
        }
        if dead {
            coverage_point!("fence.session-dead");
            cx.replicas.revoke_read_leases(session);
        }
        if let Some(wait) = self.sessions.get_mut(&(session, epoch)) {
            coverage_point!("fence.session-again");
            (wait.reply, wait.part) = (reply, part);
            if dead {
                wait.until = Nanos::ZERO;
            }
            return;
        }
        let server = cx.store().server();
        let is_known = server.blocked.get(&session).is_some_and(|known| *known >= epoch) || has_ended(server, session);
        // A blocked session gets no new read leases, so only the existing ones have to expire.
        let until = cx.replicas.read_leases_end(session, cx.cfg);
        // A block that an earlier fence or a registration stored may not be durable yet.
        let must_witness = is_witnessed && !server.witnessed.contains_key(&session) && !has_ended(server, session);
        let storing = !is_known || must_witness || cx.storage.is_storing_server_state();
        if storing {
            let mut server = server.clone();
            if !is_known {
                server.blocked.insert(session, epoch);
            }
            if let Err(error) = cx.storage.set_server(server, AfterServerState::SessionFence(session, epoch)) {
                cx.on_store_error(&error);
                return; // The leader retries.
            }
        }
        self.sessions.insert((session, epoch), Wait { reply, part, until, storing, must_witness });
    }
    pub fn on_session_fence_stored(&mut self, cx: &mut Context, session: SessionId, epoch: LeaseEpoch) {
        let Some(wait) = self.sessions.get_mut(&(session, epoch)) else { return };
        wait.storing = std::mem::take(&mut wait.must_witness);
        if wait.storing && !store_witness(cx, session, epoch) {
            self.sessions.remove(&(session, epoch)); // The leader retries.
        }
    }

    pub(super) fn reply_for_sessions(&mut self, cx: &mut Context) {
        self.sessions.retain(|&(session, epoch), wait| {
            if wait.reply_time().is_none_or(|time| cx.now < time) || cx.replicas.bytes_in_flight(session).is_some() {
                return true;
            }
            invariant!(
                is_blocked(cx.store().server(), session),
                "a session is blocked before its fence is acknowledged: session {session}"
            );
            let replicas = cx.store().replicas_after(wait.part.after);
            let mut replicas = replicas.filter(|stored| needs_fence_report(&cx.cfg.rules, stored, session));
            let reports = replicas.by_ref().take(wait.part.limit.max(1)).map(|stored| {
                // The leader only needs to know whether there is a tail; the chunk fence returns the rest.
                let tail = stored.tail.last().copied().into_iter().collect();
                ReplicaReport { recent: None, tail, ops: Vec::new(), ..report(stored) }
            });
            let reports = reports.collect();
            let fenced = match replicas.take(1).count() == 0 {
                true => CsToMds::SessionFenced { cs: cx.cfg.cs, session, epoch, reports },
                false => CsToMds::SessionFencedPart { session, epoch, reports },
            };
            cx.send(wait.reply, Msg::CsToMds(fenced));
            false
        });
    }
}

/// Starts to store which replicas are intact, and returns whether that succeeded. Only a registered server knows which
/// replicas it has lost.
fn store_witness(cx: &mut Context, session: SessionId, epoch: LeaseEpoch) -> bool {
    if cx.check_available().is_err() {
        return false;
    }
    let mut server = cx.store().server().clone();
    let witnessed = witness(&server, cx.store().replicas());
    server.witnessed.entry(session).or_insert(witnessed);
    let stored = cx.storage.set_server(server, AfterServerState::SessionFence(session, epoch));
    stored.map_err(|error| cx.on_store_error(&error)).is_ok()
}
