//! Purges deleted volumes when their time is over, and earlier when the cluster needs their space.
//!
//! The leader knows only an upper bound for the space of a volume. It therefore works in rounds: it purges the oldest volumes
//! that could make up for the servers' shortage, waits for the servers' reports, and starts again if that was too little.

use super::deleted::{all_after, expiry};
use crate::background::{Cursor, JobStatus};
use crate::budget::Budget;
use crate::capacity;
use crate::context::Context;
use crate::log::{OnApply, RaftLog};
use crate::servers::{ChunkServers, Priority};
use meta_state::{Command, PurgeReason, State};
use std::collections::BTreeMap;
use types::{CsId, InodeId, Nanos};
use wire::file_snapshots::SnapshotId;
use wire::names::Attr;
use wire::volume::deleted::{DeletedName, shortage};

const INTERVAL: Nanos = Nanos::from_millis(200);
/// The time for which the servers' reports may not show the space that a purge has freed.
const REPORT_DELAY: Nanos = Nanos::from_secs(3);
/// The longest wait for the deletion of the purged chunks.
const DELETION_TIMEOUT: Nanos = Nanos::from_secs(30);
/// A purge that has had no effect after this time is proposed again.
const COMMIT_TIMEOUT: Nanos = Nanos::from_secs(5);
const VOLUMES_PER_STEP: usize = 64;
/// A step ends once it has examined this many replicas and shards. It is also the limit for one volume.
const REPLICAS_PER_STEP: usize = 8192;

#[derive(Default)]
pub(crate) struct Purger {
    next_step: Nanos,
    /// The files whose purges the last step has proposed.
    proposed: Vec<InodeId>,
    round: Option<Round>,
    /// The last directory entry that the round has examined, and the time of the next round.
    cursor: Cursor<Vec<u8>>,
    /// Until this time, chunks that remain to be deleted postpone the next round.
    waits_until: Nanos,
    /// The number of consecutive rounds that have found a full server. Each aims twice as high on such servers as the one before.
    full_rounds: u32,
}

struct Round {
    /// The bytes that each server still lacks.
    shortages: BTreeMap<CsId, u64>,
}

impl Purger {
    pub fn status(&self) -> JobStatus {
        JobStatus::new("purge-volumes").with_cursor(&self.cursor).with_pending(self.proposed.len() as u64)
    }

    /// Takes the next step. Returns the inodes that purges have changed, whose cached attributes must be invalidated.
    pub fn sweep(&mut self, cx: &Context, log: &mut RaftLog, servers: &ChunkServers) -> Vec<InodeId> {
        if cx.now < self.next_step {
            return Vec::new();
        }
        let directory = cx.state.deleted_volumes_directory();
        if self.proposed.is_empty() {
            self.next_step = cx.now + INTERVAL;
            if directory.is_some_and(|ino| is_mutable(&cx.state, ino)) {
                self.propose(cx, log, servers);
            }
            return Vec::new();
        }
        if self.proposed.iter().any(|ino| cx.state.is_deleted_volume(*ino)) && cx.now < self.next_step + COMMIT_TIMEOUT
        {
            return Vec::new();
        }
        self.cursor.schedule(cx.now + REPORT_DELAY);
        self.waits_until = cx.now + DELETION_TIMEOUT;
        self.proposed.drain(..).chain(directory).collect()
    }

    fn propose(&mut self, cx: &Context, log: &mut RaftLog, servers: &ChunkServers) {
        let oldest = candidates(&cx.state, Vec::new()).take(VOLUMES_PER_STEP);
        let expired = Vec::from_iter(oldest.take_while(|(name, _)| expiry(cx, name) <= cx.wall_time()));
        let (due, reason) = match expired.is_empty() {
            true => (self.select_for_space(cx, servers), PurgeReason::LowSpace),
            false => (expired, PurgeReason::Expired),
        };
        for (name, attr) in due {
            let command = Command::PurgeVolume { name, reason, time: cx.wall_time() };
            self.proposed.extend(log.propose(cx, &command, OnApply::Nothing).then_some(attr.ino));
        }
    }

    fn select_for_space(&mut self, cx: &Context, servers: &ChunkServers) -> Vec<(DeletedName, Attr)> {
        if self.round.is_none() && !self.cursor.is_resting(cx.now) {
            if capacity::is_memory_full(cx) && !cx.state.is_reap_due() {
                return candidates(&cx.state, Vec::new()).take(1).collect();
            }
            self.round = self.start_round(cx, servers);
        }
        let Some(round) = &mut self.round else { return Vec::new() };
        let mut due = Vec::new();
        let mut budget = Budget::new(REPLICAS_PER_STEP);
        for (name, attr) in candidates(&cx.state, self.cursor.position_or_start()) {
            self.cursor.advance(name.encode());
            let (is_useful, count) = round.deduct(replicas(&cx.state, attr.ino));
            due.extend(is_useful.then_some((name, attr)));
            budget.charge(count.max(REPLICAS_PER_STEP / VOLUMES_PER_STEP));
            if round.shortages.is_empty() {
                break;
            } else if budget.is_spent() {
                return due;
            }
        }
        self.round = None;
        self.cursor.finish();
        self.cursor.schedule_no_earlier_than(cx.now + Nanos::from_secs(1));
        due
    }

    fn start_round(&mut self, cx: &Context, servers: &ChunkServers) -> Option<Round> {
        let (mut shortages, mut is_any_full) = (BTreeMap::new(), false);
        for (cs, server) in servers.iter().filter(|(_, s)| s.is_running(cx.now) && s.admin_state.is_in_service()) {
            let free_for_background = server.headroom(Priority::Background);
            if let bytes @ 1.. = shortage(server.space.capacity, server.free(), free_for_background) {
                let is_full = server.free() == 0;
                shortages.insert(*cs, bytes.saturating_mul(if is_full { 1 << self.full_rounds } else { 1 }));
                is_any_full |= is_full;
            }
        }
        let has_candidates = candidates(&cx.state, Vec::new()).next().is_some();
        self.full_rounds = if is_any_full && has_candidates { (self.full_rounds + 1).min(16) } else { 0 };
        if shortages.is_empty() || !has_candidates {
            return None;
        }
        let is_deleting =
            || cx.state.is_reap_due() || shortages.keys().any(|cs| cx.state.tombstones(*cs).next().is_some());
        if !is_any_full && cx.now < self.waits_until && is_deleting() {
            self.cursor.schedule(cx.now + REPORT_DELAY);
            return None;
        }
        Some(Round { shortages })
    }
}

impl Round {
    /// Counts a volume's replicas against the shortages. Returns whether any is on a server that lacks space, and how many it
    /// has examined.
    fn deduct(&mut self, replicas: impl Iterator<Item = (CsId, u64)>) -> (bool, usize) {
        let (mut is_useful, mut count) = (false, 0);
        for (cs, bytes) in replicas.take(REPLICAS_PER_STEP) {
            if let Some(shortage) = self.shortages.get_mut(&cs) {
                (*shortage, is_useful) = (shortage.saturating_sub(bytes), true);
            }
            count += 1;
        }
        // The rest of a very large volume lies on the same servers, and may be enough.
        let may_be_enough = is_useful && count == REPLICAS_PER_STEP;
        self.shortages.retain(|_, shortage| *shortage > 0 && !may_be_enough);
        (is_useful, count)
    }
}

fn is_mutable(state: &State, ino: InodeId) -> bool {
    !state.lease_terms(ino).flags.is_set()
}

fn candidates(state: &State, after: Vec<u8>) -> impl Iterator<Item = (DeletedName, Attr)> {
    all_after(state, after).filter(|(_, attr)| is_mutable(state, attr.ino))
}

/// Returns the server and the most bytes of each replica and shard that purging a volume may free. A clone can be the last user
/// of its bases' deleted snapshots.
fn replicas(state: &State, ino: InodeId) -> impl Iterator<Item = (CsId, u64)> {
    let has_deleted_snapshot = |base: &InodeId| state.snapshots_of(*base).any(|snapshot| snapshot.is_deleted);
    let bases = state.base_files(SnapshotId::current(ino)).filter(has_deleted_snapshot);
    std::iter::once(ino).chain(bases).flat_map(move |file| {
        let content = state.inode(file).map_or(0, |inode| inode.layout.chunk_bytes().min(inode.attr.size));
        let bytes = content.saturating_mul(1 + state.snapshots_of(file).count() as u64);
        let members = state.all_chunks(file).flat_map(|(_, _, record)| record.view.members);
        let shards = state.file_stripes(file, 0).flat_map(|(_, record)| record.shards);
        members.chain(shards).map(move |member| (member.cs, bytes))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_volumes_on_servers_that_still_lack_space_are_useful() {
        let (a, b, other) = (CsId(1), CsId(2), CsId(3));
        let mut round = Round { shortages: [(a, 10), (b, 30)].into() };
        assert_eq!(round.deduct([(other, 99)].into_iter()), (false, 1));
        assert_eq!(round.deduct([(a, 10), (b, 10)].into_iter()), (true, 2));
        assert_eq!(round.deduct([(a, 10)].into_iter()), (false, 1));
        assert_eq!(round.shortages, [(b, 20)].into());
        assert_eq!(round.deduct(std::iter::repeat((other, 1))), (false, REPLICAS_PER_STEP));
        assert_eq!(round.shortages, [(b, 20)].into());
        let large = std::iter::once((b, 1)).chain(std::iter::repeat((other, 1)));
        assert_eq!(round.deduct(large), (true, REPLICAS_PER_STEP));
        assert!(round.shortages.is_empty());
    }
}
