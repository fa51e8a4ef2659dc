//! Decides which replicas can undo the records that a session sent after its fence, and when a takeover cannot rule such
//! records out. See `docs/internals/protocols/fencing.md`.

use crate::member::ReplicaContext;
use crate::state::{ReplicaState, ServerState, Witnessed};
use crate::tails;
use alloc::vec::Vec;
use types::{ChunkId, CsId, Seq, SessionId};
use wire::ReplicaReport;

/// The leader's knowledge of session fences.
pub trait SessionFences {
    /// Whether the session is blocked, closed or retired.
    fn has_ended(&self, session: SessionId) -> bool;
    /// Whether the session's fence is final and the server is not among its witnesses.
    fn has_missed_fence(&self, session: SessionId, cs: CsId) -> bool;
    /// Whether `earlier` stored the session's fence while `later` may still have accepted its records for some time.
    fn was_fenced_before(&self, session: SessionId, earlier: CsId, later: CsId) -> bool;
}

/// Describes the server's replicas for [`ServerState::witnessed`]. The session's block must already be durable: recovery
/// can drop a write from the journal and still replay a later record.
pub fn witness<'a>(server: &ServerState, replicas: impl Iterator<Item = &'a ReplicaState>) -> Witnessed {
    let unclean_through = replicas.filter(|r| r.unclean && !r.corrupt).map(|r| r.promised).max();
    Witnessed { unclean_through, absent_mark: server.absent_mark }
}

impl ReplicaContext<'_> {
    /// Returns the blocked sessions of which the replica has every record that it ever accepted. If it is absent, it has
    /// to be the chunk's `initial` one.
    pub fn witnessed_sessions(&self, chunk: ChunkId, initial: bool) -> Vec<SessionId> {
        let was_intact = |then: &Witnessed| match self.replica {
            Some(c) if c.corrupt || c.is_incomplete() => false,
            _ if !self.rules.witnesses_were_clean => true,
            Some(c) => Some(c.promised) > then.unclean_through,
            None => initial && chunk > then.absent_mark,
        };
        self.server.witnessed.iter().filter(|(_, then)| was_intact(then)).map(|(session, _)| *session).collect()
    }
}

/// Whether `shorter` holds a prefix of the records of `longer`, and never accepted the next one because its writer is among
/// the `witnessed` sessions. Neither that record nor a later one was then acknowledged. `prefix` is the highest `stable`.
pub fn lacks_only_unacknowledged(
    shorter: &ReplicaReport,
    witnessed: &[SessionId],
    longer: &ReplicaReport,
    prefix: Seq,
) -> bool {
    let shared_writers = longer.ops.iter().filter(|op| op.record == shorter.last.next()).map(|op| op.op.session);
    let is_refused = shared_writers.chain([longer.session]).any(|writer| witnessed.contains(&writer));
    let is_usable = !shorter.corrupt && !shorter.joining && shorter.last >= prefix;
    is_refused && is_usable && tails::is_prefix(shorter, longer, prefix)
}

/// Returns a session whose late records may be in the tail of `winner`, because a member may lack them and every member
/// that has them got the fence late. `members` lists the chunk's servers with their replies.
pub fn suspected_session(
    winner: &ReplicaReport,
    members: &[(CsId, Option<&ReplicaReport>)],
    fences: &dyn SessionFences,
) -> Option<SessionId> {
    // A replica with an older written epoch may have missed a merge, or hold a discarded record of another session.
    let has_records =
        |r: &ReplicaReport| r.last >= winner.last && (r.written >= winner.written || r.session == winner.session);
    let servers = |have: bool| members.iter().filter(move |(_, r)| r.is_some_and(has_records) == have).map(|m| m.0);
    let is_behind =
        |session, other, cs| fences.has_missed_fence(session, cs) || fences.was_fenced_before(session, other, cs);
    let mut ended = tails::writers(winner).filter(|session| fences.has_ended(*session));
    ended.find(|&session| servers(false).any(|other| servers(true).all(|cs| is_behind(session, other, cs))))
}
