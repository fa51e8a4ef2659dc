//! Retires fenced sessions, so that neither the replicated state nor the chunk servers keep an entry for each of them
//! forever. See `docs/internals/protocols/fencing.md`.

use super::Fences;
use crate::context::Context;
use crate::log::{OnApply, RaftLog};
use crate::servers::ended_sessions;
use marks::coverage_point;
use meta_state::{Command, SESSION_RETIREMENT_LEVEL, State};
use std::collections::BTreeSet;
use types::{CsId, Nanos, SessionId};
use wire::MdsToCs;
use wire::server::EndedSessions;

/// Number of passes per retention period. Each pass costs a chunk server at most one durable write.
const PASSES_PER_RETENTION: u64 = 10;

/// Maximum number of sessions in one command.
const RETIRE_BATCH: usize = 4096;

/// The leader's schedule for retiring sessions.
#[derive(Debug, Default)]
pub(super) struct Retirement {
    last_pass: Nanos,
    passes: u64,
    /// The ended sessions as of the last pass, and the chunk servers that have been sent them.
    ended: Option<EndedSessions>,
    informed: BTreeSet<CsId>,
}

impl Retirement {
    pub fn new(now: Nanos) -> Retirement {
        Retirement { last_pass: now, passes: 0, ended: None, informed: BTreeSet::new() }
    }
}

impl Fences {
    /// Returns the ended sessions to send along with a heartbeat reply, if the server lacks them.
    pub fn retirement_news_for(&mut self, cs: CsId) -> Option<MdsToCs> {
        let Retirement { ended, informed, .. } = &mut self.retirement;
        ended.as_ref().filter(|_| informed.insert(cs)).cloned().map(MdsToCs::SessionsEnded)
    }

    /// Retires the sessions that are due, and notes which have ended.
    pub fn retire_sessions(&mut self, cx: &Context, log: &mut RaftLog) {
        let (now, retention) = (cx.now, cx.options.session_retention);
        let retirement = &mut self.retirement;
        if now.since(retirement.last_pass).0 < retention.0 / PASSES_PER_RETENTION {
            return;
        }
        (retirement.last_pass, retirement.passes) = (now, retirement.passes + 1);
        let ended = ended_sessions(&cx.state);
        // An occasional repetition makes up for a lost message.
        if ended != retirement.ended || retirement.passes.is_multiple_of(PASSES_PER_RETENTION) {
            (retirement.ended, retirement.informed) = (ended, BTreeSet::new());
        }
        for command in retire_commands(&cx.state, cx.wall_time().saturating_sub_unsigned(retention.0)) {
            coverage_point!("session.retired");
            log.propose(cx, &command, OnApply::Nothing);
        }
    }
}

/// Returns the commands that remove the settled sessions that were fenced up to the wall time `fenced_by`.
fn retire_commands(state: &State, fenced_by: i64) -> Vec<Command> {
    let is_due = |block: &meta_state::Block| block.settled && block.time <= fenced_by;
    if state.feature_level() >= SESSION_RETIREMENT_LEVEL {
        let due: Vec<SessionId> = state.blocked().filter(|(_, block)| is_due(block)).map(|(id, _)| id).collect();
        return due.chunks(RETIRE_BATCH).map(|ids| Command::RetireSessions { sessions: ids.to_vec() }).collect();
    }
    // The low-water mark cannot pass a session that has to stay.
    let oldest = state.sessions().take_while(|(_, s)| s.block.as_ref().is_some_and(is_due));
    oldest.last().map(|(id, _)| Command::LowWater { session: SessionId(id.0 + 1) }).into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{ClusterId, Incarnation, Layout, LeaseEpoch};

    /// Returns a state with five sessions. Session 3 is live, and session n was fenced at time 10 n. All but session 5
    /// are settled.
    fn state_at(level: u16) -> State {
        let (cluster, name, layout) = (ClusterId(1), "test".into(), Layout::default());
        let mut all =
            vec![Command::Init { cluster, name, layout, mds: vec![], time: 0 }, Command::FeatureLevel { level }];
        all.extend((1..=5).map(|i| Command::OpenSession { incarnation: Incarnation(i), may_cache: false, time: 0 }));
        let block = |i: u8| Command::BlockSession {
            session: SessionId(i.into()),
            epoch: LeaseEpoch(1),
            time: i64::from(i) * 10,
        };
        all.extend([1, 2, 4, 5].map(block));
        all.extend([1, 2, 4].map(|i| Command::SettleSession { session: SessionId(i) }));
        let mut state = State::new();
        state.apply(1, &Command::Batch(all));
        state
    }

    fn left_after(mut state: State, fenced_by: i64) -> Vec<u64> {
        state.apply(2, &Command::Batch(retire_commands(&state, fenced_by)));
        assert_eq!(retire_commands(&state, fenced_by), [], "nothing is proposed that would remove nothing");
        state.sessions().map(|(id, _)| id.0).collect()
    }

    #[test]
    fn below_level_3_a_live_session_holds_back_later_ones() {
        assert_eq!(left_after(state_at(2), 9), [1, 2, 3, 4, 5]);
        assert_eq!(left_after(state_at(2), 10), [2, 3, 4, 5]);
        assert_eq!(left_after(state_at(2), 99), [3, 4, 5]);
        assert_eq!(ended_sessions(&state_at(2)), None);
    }

    #[test]
    fn from_level_3_only_live_unsettled_and_recent_sessions_stay() {
        assert_eq!(left_after(state_at(3), 39), [3, 4, 5]);
        assert_eq!(left_after(state_at(3), 99), [3, 5]);
    }
}
