//! The `revoke` command, with which an operator breaks a client's file locks. It ends the whole session, because only
//! that makes the client stop the application I/O that the locks protect (P7, P10).

use crate::MetaServer;
use crate::limits::ATTACH_TIMEOUT;
use crate::namespace::OpResult;
use crate::propose::PendingRead;
use host::node::Effects;
use std::collections::BTreeMap;
use types::{InodeId, SessionId};
use wire::locks::LockFamily;
use wire::names::{MetaError, MetaOp, MetaOutcome};

impl MetaServer {
    fn is_session_live(&self, session: SessionId) -> bool {
        self.state.session(session).is_some_and(|s| s.block.is_none())
    }
    /// Returns the host and mount point of a session.
    fn session_description(&self, session: SessionId) -> &str {
        self.leader.as_ref().and_then(|l| l.attached.get(&session)).map_or("not connected", |a| &a.description)
    }

    /// Blocks `session` on an operator's request. The requesting client retries and gets its reply once the block is
    /// committed.
    pub(crate) fn end_session(&mut self, session: SessionId, request: PendingRead, fx: &mut Effects) {
        if session == request.session || !self.is_session_live(session) {
            return self.read(request);
        }
        let Some(l) = &self.leader else { return };
        // C5: the session's kernel may still serve pages cached under the previous leader.
        let too_soon = !l.attached.contains_key(&session) && self.now.since(l.since) < ATTACH_TIMEOUT;
        if too_soon || l.fences.contains_key(&session) || l.pending_blocks.contains(&session) {
            return;
        }
        let (whom, by) = (self.session_description(session), self.session_description(request.session));
        let event = meta_state::messages::session_revoked(session, whom, by).about(session);
        self.block(session, fx);
        crate::fencing::make_final(self, session);
        self.propose_event(event);
    }

    /// Evaluates `op` if it is one of the queries that `revoke` uses.
    pub(crate) fn evaluate_revoke_query(&self, op: &MetaOp) -> Option<OpResult> {
        match op {
            MetaOp::Lockers { inos } => Some(Ok(self.lockers(inos))),
            MetaOp::EndSession { session } if self.is_session_live(*session) => Some(Err(MetaError::Invalid)),
            MetaOp::EndSession { .. } => Some(Ok(MetaOutcome::Done)),
            _ => None,
        }
    }
    fn lockers(&self, inos: &[InodeId]) -> MetaOutcome {
        let mut all = BTreeMap::new();
        for ino in inos {
            let files = [LockFamily::Bytes, LockFamily::Whole].map(|family| self.state.locks().file(*ino, family));
            for lock in files.into_iter().flatten().flat_map(|(held, _)| held) {
                all.entry(lock.owner.session).or_insert(*ino);
            }
        }
        MetaOutcome::Lockers(all.into_iter().map(|(s, ino)| (s, self.session_description(s).to_owned(), ino)).collect())
    }
}
