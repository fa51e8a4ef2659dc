//! Fences: stores them, waits for read leases and in-flight writes, and replies to the leader.

mod chunks;
mod sessions;

use crate::replicas::Context;
pub(crate) use chunks::ChunkFence;
pub(crate) use sessions::{Part, SessionFence};
use std::collections::BTreeMap;
use types::{ChunkId, LeaseEpoch, Nanos, SessionId};

#[derive(Default)]
pub(crate) struct Fences {
    chunks: BTreeMap<(ChunkId, LeaseEpoch), chunks::Wait>,
    sessions: BTreeMap<(SessionId, LeaseEpoch), sessions::Wait>,
}

impl Fences {
    /// Replies to the fences that have nothing left to wait for.
    pub fn step(&mut self, cx: &mut Context) {
        self.reply_for_chunks(cx);
        self.reply_for_sessions(cx);
    }
    /// Returns when the next read leases expire that a fence waits for.
    pub fn deadline(&self, now: Nanos) -> Nanos {
        let chunks = self.chunks.values().filter_map(chunks::Wait::reply_time);
        let sessions = self.sessions.values().filter_map(sessions::Wait::reply_time);
        chunks.chain(sessions).filter(|time| *time > now).min().unwrap_or(Nanos::NEVER)
    }
}
