//! Paces the session fences that go to chunk servers with many unclean replicas, as after a power loss. The reply to a fence
//! lists every unclean replica, so asking all such servers about all sessions at once would overwhelm the leader.
//!
//! The delay is safe, because a fence counts only on the servers that have acknowledged it.

use super::Fences;
use crate::backlog::Backlog;
use crate::context::Context;
use crate::leases::Leases;
use crate::limits::suspect_files_max;
use crate::servers::{ChunkServers, Server};
use host::node::Effects;
use types::{CsId, Nanos, NodeId, SessionId};

/// The most unclean replicas that a server may have to get all fences at once.
const UNCLEAN_MAX: u64 = 256;
/// The pause after a paced fence, for each replica in its reply.
const PAUSE_PER_REPLICA: Nanos = Nanos(30_000);
const PAUSE_MAX: Nanos = Nanos::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct FencePacing {
    /// The earliest time for the next paced fence.
    next: Nanos,
    /// The last one that was sent. The others take turns from there.
    last: Option<(SessionId, CsId)>,
}

/// Returns true if the server gets its fences without pacing. A server that is down gets none: it may come back from a
/// power loss, and answer before it has registered.
pub(super) fn is_ready_for_fences(server: &Server, now: Nanos) -> bool {
    server.is_running(now) && server.space.unclean <= UNCLEAN_MAX
}

impl Fences {
    /// Sends at most one paced fence.
    pub fn send_paced(
        &mut self,
        cx: &Context,
        servers: &ChunkServers,
        leases: &Leases,
        backlog: &Backlog,
        fx: &mut Effects,
    ) {
        let now = cx.now;
        if self.is_empty() || now < self.pacing.next {
            return;
        }
        // The listed replicas become suspects at once. The limit is twice that of background marking, which gives way.
        if leases.suspect_files() > 2 * suspect_files_max(cx.options.turn_budget) {
            return;
        }
        let paced = servers.iter().filter(|(_, s)| s.is_running(now) && !is_ready_for_fences(s, now));
        let paced: Vec<(CsId, u64)> = paced.map(|(cs, s)| (*cs, s.space.unclean)).collect();
        if paced.is_empty() {
            return;
        }
        let next_after = |last: Option<(SessionId, CsId)>| {
            let fences = self.fences.range(last.map_or(SessionId::NONE, |(session, _)| session)..);
            fences.filter(|(_, fence)| fence.committed).find_map(|(session, fence)| {
                let is_due = |cs: CsId| {
                    Some((*session, cs)) > last
                        && !fence.acked_by.contains(&cs)
                        && !backlog.has_fence_report(NodeId::Cs(cs), *session)
                };
                let (cs, unclean) = *paced.iter().find(|(cs, _)| is_due(*cs))?;
                Some((*session, fence, cs, unclean))
            })
        };
        let Some((session, fence, cs, unclean)) = next_after(self.pacing.last).or_else(|| next_after(None)) else {
            return;
        };
        fx.send.push(fence.request(cx, session, cs));
        let pause = Nanos(PAUSE_PER_REPLICA.0.saturating_mul(unclean)).min(PAUSE_MAX);
        self.pacing = FencePacing { next: now + pause, last: Some((session, cs)) };
    }
}
