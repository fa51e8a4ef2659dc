//! Ends the writes of sessions that have lost an exclusive volume. A session that returns its lease keeps its other volumes
//! undisturbed, and any other is fenced. See `docs/internals/protocols/attachments.md`.

use crate::context::Context;
use crate::fences::Fences;
use crate::leases::Leases;
use crate::limits::{ATTACH_TIMEOUT, RECALL_UNCACHED_TIMEOUT};
use crate::log::{OnApply, RaftLog};
use crate::sessions::Sessions;
use crate::volumes;
use host::node::Effects;
use marks::coverage_point;
use meta_state::Command;
use std::collections::BTreeMap;
use types::{InodeId, SessionId};

#[derive(Clone, Copy, Debug)]
enum Progress {
    /// The chunks below this index each have a member that rejects the session.
    Checked(u32),
    Proposed,
}

/// The leader's progress with each displaced session.
#[derive(Debug, Default)]
pub(crate) struct Displaced(BTreeMap<(InodeId, SessionId), Progress>);

impl Displaced {
    /// Forgets a session whose end of fencing has been applied. It may be displaced again later.
    pub fn on_ended(&mut self, ino: InodeId, session: SessionId) {
        self.0.remove(&(ino, session));
    }
}

pub(crate) struct WriterFencing<'a> {
    pub cx: &'a Context,
    pub log: &'a mut RaftLog,
    pub sessions: &'a Sessions,
    pub leases: &'a mut Leases,
    pub fences: &'a mut Fences,
    pub displaced: &'a mut Displaced,
}

impl WriterFencing<'_> {
    /// Takes the file from the sessions that may no longer write it.
    pub fn on_changed(&mut self, ino: InodeId, fx: &mut Effects) {
        if self.leases.writer(ino).is_some_and(|(writer, _)| !volumes::may_write(self.cx, ino, writer)) {
            self.leases.recall_writer(self.cx, self.sessions, ino, fx);
        }
        self.leases.wake(ino);
        self.sweep(fx);
    }

    pub fn sweep(&mut self, fx: &mut Effects) {
        let attachments = self.cx.state.attachments();
        self.displaced.0.retain(|(ino, session), progress| {
            matches!(progress, Progress::Proposed) || attachments.get(*ino).is_some_and(|a| a.fencing.contains(session))
        });
        for (ino, session) in attachments.fencing() {
            let Progress::Checked(mut next) = *self.displaced.0.get(&(ino, session)).unwrap_or(&Progress::Checked(0))
            else {
                continue;
            };
            // A change that is still in the log could give the session the file back, and take it again before this command.
            let is_over = !self.log.is_changing_attachment(ino)
                && match self.cx.is_session_live(session) {
                    true => self.has_stopped(ino, session, fx),
                    false => self.is_fenced(ino, session, &mut next),
                };
            let then = OnApply::FencingEnded { ino, session };
            let is_proposed = is_over && self.log.propose(self.cx, &Command::EndFencing { ino, session }, then);
            self.displaced
                .0
                .insert((ino, session), if is_proposed { Progress::Proposed } else { Progress::Checked(next) });
        }
    }

    /// Returns true if a live session has no write under way. Blocks it if it cannot say so.
    fn has_stopped(&mut self, ino: InodeId, session: SessionId, fx: &mut Effects) -> bool {
        let (cx, sessions) = (self.cx, self.sessions);
        let is_writer = self.leases.writer(ino).is_some_and(|(writer, _)| writer == session);
        let is_unresponsive = if sessions.is_closing(session) || self.fences.is_ending(session) {
            return false;
        } else if !sessions.is_attached(session) {
            // It has not declared its leases to this leader. C5 applies only to a client with a page cache.
            cx.time_as_leader() >= if cx.state.may_cache(session) { ATTACH_TIMEOUT } else { RECALL_UNCACHED_TIMEOUT }
        } else if self.leases.was_revoked(ino, session) {
            true
        } else if is_writer && cx.rules.displaced_leases_awaited {
            self.leases.recall_writer(cx, sessions, ino, fx);
            !sessions.is_connected(session)
        } else {
            return true;
        };
        if is_unresponsive && cx.rules.displaced_sessions_blocked {
            coverage_point!("attachment.session-blocked");
            self.fences.block(cx, self.log, sessions, self.leases, session, fx);
        }
        is_unresponsive && !cx.rules.displaced_sessions_blocked
    }

    /// Returns true if no write of an ended session can be acknowledged, or survive a takeover.
    fn is_fenced(&mut self, ino: InodeId, session: SessionId, next: &mut u32) -> bool {
        let state = &self.cx.state;
        if state.session(session).is_none_or(|row| row.block.is_some_and(|block| block.settled)) {
            return true;
        }
        let Some(fence) = self.fences.get(session) else { return false };
        let may_lack_fence = state.replicas().may_have_chunks_within(&fence.servers_without(state));
        let mut chunks = state.file_chunks(ino, *next, if may_lack_fence { usize::MAX } else { 0 });
        for (index, chunk, record) in chunks.by_ref().take(self.cx.options.turn_budget) {
            let is_covered = record.view.members.iter().any(|member| fence.acked_by.contains(&member.cs));
            if !is_covered && !state.lost_chunks().contains(&chunk) && self.cx.rules.displaced_fences_reach_chunks {
                coverage_point!("attachment.chunk-out-of-reach");
                return false;
            }
            *next = index.saturating_add(1);
        }
        // Below feature level 18 the witnesses are chosen only once, so not before every chunk has one.
        chunks.next().is_none() && self.fences.make_final(self.cx, session)
    }
}
