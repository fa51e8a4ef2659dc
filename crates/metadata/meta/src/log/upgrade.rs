//! Raises the feature level. See `docs/internals/upgrades.md`.

use super::RaftLog;
use super::entries::OnApply;
use crate::context::Context;
use marks::coverage_point;
use meta_state::{Command, messages};
use types::ChunkId;
use wire::admin::MetadataStatus;
use wire::hello::FEATURE_LEVEL;

impl RaftLog {
    /// Proposes the feature level `level` if `status` shows that all servers support it.
    pub fn finalize_upgrade(&mut self, cx: &Context, level: u8, status: &MetadataStatus) {
        let is_possible = level <= FEATURE_LEVEL && status.blockers(level).next().is_none();
        if !is_possible || level <= status.level.max(self.proposed_level) {
            return;
        }
        coverage_point!("upgrade.finalized");
        let before = std::mem::replace(&mut self.proposed_level, level);
        let event = Command::RecordEvent { time: cx.wall_time(), record: messages::level_raised(level) };
        let raise = Command::Batch(vec![Command::FeatureLevel { level: level.into() }, event, skip_chunk_ids(cx)]);
        if !self.propose(cx, &raise, OnApply::Nothing) {
            self.proposed_level = before;
        }
    }
}

/// Returns the command that moves the next chunk id up to the clock. Every leader proposes it first, because its
/// directory may be an old copy whose next ids have been used since.
pub(crate) fn skip_chunk_ids(cx: &Context) -> Command {
    Command::SkipChunkIds { next: ChunkId(meta_state::clock_id(cx.wall_time())) }
}
