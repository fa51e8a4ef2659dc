//! Applies the leader's own namespace operations. It uses a session, as a client would, so the log needs no command that
//! an earlier release lacks.

use crate::context::Context;
use crate::log::{OnApply, RaftLog};
use meta_state::Command;
use types::{Incarnation, OpId, SessionId};
use wire::names::MetaOp;

/// The number of operations in one command.
const BATCH: usize = 512;

#[derive(Clone, Copy, Debug)]
enum Stage {
    Idle,
    Opening,
    /// The next batch and the end of this session have been proposed.
    Applying(SessionId),
}

#[derive(Debug)]
pub(super) struct Marking {
    incarnation: Incarnation,
    pending: Vec<MetaOp>,
    stage: Stage,
}

impl Marking {
    /// `incarnation` must differ from that of earlier leaders.
    pub fn new(incarnation: Incarnation, pending: Vec<MetaOp>) -> Marking {
        Marking { incarnation, pending, stage: Stage::Idle }
    }

    pub fn session(&self, cx: &Context) -> Option<SessionId> {
        cx.state.session_of(self.incarnation)
    }

    /// Returns true once all operations have been applied.
    pub fn advance(&mut self, cx: &Context, log: &mut RaftLog) -> bool {
        let (incarnation, time, batch) = (self.incarnation, cx.wall_time(), self.pending.len().saturating_sub(BATCH));
        match (self.stage, cx.state.session_of(incarnation)) {
            (Stage::Idle, _) if self.pending.is_empty() => return true,
            (Stage::Idle, _) => {
                if log.propose(cx, &Command::OpenSession { incarnation, may_cache: false, time }, OnApply::Nothing) {
                    self.stage = Stage::Opening;
                }
            }
            (Stage::Opening, Some(session)) => {
                let apply = |(seq, op): (u32, &MetaOp)| {
                    let id = OpId { session, slot: 0, seq };
                    Command::Op { id, time, op: op.clone(), place: None, openers: Vec::new() }
                };
                let mut commands: Vec<Command> = (1..).zip(&self.pending[batch..]).map(apply).collect();
                commands.push(Command::CloseSession { session, time });
                if log.propose(cx, &Command::Batch(commands), OnApply::Nothing) {
                    self.stage = Stage::Applying(session);
                }
            }
            (Stage::Applying(session), None) => {
                // A session that was blocked first has applied nothing.
                if cx.state.session(session).is_none() {
                    self.pending.truncate(batch);
                }
                self.stage = Stage::Idle;
            }
            (Stage::Opening, None) | (Stage::Applying(_), Some(_)) => {}
        }
        false
    }
}
