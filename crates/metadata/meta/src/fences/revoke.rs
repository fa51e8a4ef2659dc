//! The `revoke` command, with which an operator breaks a client's file locks. It ends the whole session, because only
//! that makes the client stop the application I/O that the locks protect (P7, P10).

use super::Fences;
use crate::context::Context;
use crate::leases::Leases;
use crate::limits::ATTACH_TIMEOUT;
use crate::log::RaftLog;
use crate::requests::OpRequest;
use crate::sessions::Sessions;
use host::node::Effects;
use meta_state::messages;
use types::SessionId;

impl Fences {
    /// Blocks `session` on an operator's `request`. The requesting client retries and gets its reply once the block is
    /// committed.
    pub fn end_session(
        &mut self,
        cx: &Context,
        log: &mut RaftLog,
        sessions: &Sessions,
        leases: &mut Leases,
        session: SessionId,
        request: OpRequest,
        fx: &mut Effects,
    ) {
        if session == request.session || !cx.is_session_live(session) {
            return log.queue_query(request);
        }
        // C5: the session's kernel may still serve pages cached under the previous leader.
        let is_too_soon = !sessions.is_attached(session) && cx.time_as_leader() < ATTACH_TIMEOUT;
        if is_too_soon || self.is_ending(session) {
            return;
        }
        let (whom, by) = (sessions.description(session), sessions.description(request.session));
        self.block(cx, log, sessions, leases, session, fx);
        self.make_final(cx, session);
        log.propose_event(cx, messages::session_revoked(session, whom, by).about(session));
    }
}
