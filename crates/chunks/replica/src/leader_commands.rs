//! How a replica handles the commands that the metadata leader sends during a takeover: fences, merges and
//! replacements.

use crate::member::{ReplicaContext, lost_report, report};
use crate::ops::Ops;
use crate::rules::Rules;
use crate::state::{Joining, RECENT_MAX, ReplicaState, ResyncBase, TAIL_MAX, UNKNOWN_VERSION};
use alloc::boxed::Box;
use alloc::vec::Vec;
use marks::coverage_point;
use types::{ChunkId, CsId, LeaseEpoch, Member, ReplicaId, Seq};
use wire::{CompletedOp, RecordRange, ReplicaReport};

/// What to do with a fence of one chunk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FenceVerdict {
    /// The epoch is below the promised one, or the server cannot answer yet. Do not reply.
    Ignore,
    /// The replica is lost or unclean. Reply at once with this report.
    Report(ReplicaReport),
    /// Store this state durably, wait for read leases and in-flight writes, then report.
    Store(ReplicaState),
    /// The fence is already stored. Wait as for `Store`, then report.
    Known,
}

/// What to do with a command to mark an unclean replica as clean.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ClearVerdict {
    /// The epoch is below the promised one. Do not reply.
    Ignore,
    /// The replica does not qualify. Reply with a failure.
    Fail,
    /// Store this state durably, wait as for a fence, then reply.
    Store(Box<ReplicaState>),
    /// The state is already stored. Wait as for `Store`, then reply.
    Known,
}

/// What to do with a merge.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConvergeVerdict {
    /// The epoch is below the promised one. Do not reply.
    Ignore,
    /// The merge cannot be applied. Reply with a failure.
    Fail,
    /// The merge was already applied. Reply with success.
    Done,
    /// Pull the ranges from the winner and adopt its `last`.
    Pull,
    /// This replica is the winner, or nothing differs. Update only the state.
    Keep,
}

/// What to do with a replacement.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReplaceVerdict {
    /// The epoch or replica id is stale. Do not reply.
    Ignore,
    /// The local replica is not the one that may be destroyed. Reply with a failure.
    Fail,
    /// The replacement was already made. Reply with success.
    Done,
    /// The local content becomes the new replica. Store this state durably.
    Adopt(ReplicaState),
    /// Durably replace the local replica with this incomplete one, then fetch whatever differs from the source.
    Rebuild(ReplicaState),
}

impl ReplicaContext<'_> {
    /// Checks a fence of `epoch` for the replica id `replica`. `initial` means that the replica was assigned when the chunk was
    /// created.
    pub fn check_fence(&self, chunk: ChunkId, epoch: LeaseEpoch, replica: ReplicaId, initial: bool) -> FenceVerdict {
        let Some(c) = self.replica else {
            if !self.reconciled {
                coverage_point!("fence.starting");
                return FenceVerdict::Ignore;
            }
            if !initial || !self.may_be_absent(chunk) || !replica.is_some() {
                coverage_point!("fence.absent-lost");
                return FenceVerdict::Report(lost_report(chunk, replica));
            }
            coverage_point!("fence.absent-created");
            let mut fresh = ReplicaState::new(chunk, replica);
            fresh.promised = epoch;
            return FenceVerdict::Store(fresh);
        };
        if c.replica < replica {
            // The leader has seen the requested replica on this server, but an older one is here, so the requested one
            // is lost.
            coverage_point!("fence.older-replica-in-place");
            return FenceVerdict::Report(lost_report(chunk, replica));
        }
        if c.unclean && self.rules.unclean {
            coverage_point!("fence.unclean");
            return FenceVerdict::Report(report(c));
        }
        if epoch < c.promised && self.rules.epochs {
            coverage_point!("fence.low-epoch");
            return FenceVerdict::Ignore;
        }
        if epoch <= c.promised {
            coverage_point!("fence.known");
            return FenceVerdict::Known;
        }
        let mut raised = c.clone();
        raised.promised = epoch;
        FenceVerdict::Store(raised)
    }

    /// Checks a command, sent under the fence of `epoch`, which states that a clean replica ends at (`written`,
    /// `last`). A power loss leaves a replica exactly as it was after some record, so one that ends there too lacks
    /// nothing. That does not hold for a corrupt replica. An initial replica that is known to have had no record is
    /// created.
    pub fn check_clear(
        &self,
        chunk: ChunkId,
        epoch: LeaseEpoch,
        replica: ReplicaId,
        written: LeaseEpoch,
        last: Seq,
    ) -> ClearVerdict {
        let is_empty = (written, last) == (LeaseEpoch::NONE, Seq(0)) && replica.is_some();
        let has_lost_nothing = self.has_lost_nothing(chunk);
        if self.replica.is_none() && is_empty && (has_lost_nothing || !self.witnessed_sessions(chunk, true).is_empty())
        {
            let fresh = Box::new(ReplicaState { promised: epoch, ..ReplicaState::new(chunk, replica) });
            return if self.reconciled { ClearVerdict::Store(fresh) } else { ClearVerdict::Ignore };
        }
        let Some(c) = self.replica.filter(|c| c.replica == replica) else { return ClearVerdict::Fail };
        if epoch < c.promised {
            return ClearVerdict::Ignore;
        }
        if !c.unclean {
            return if epoch == c.promised { ClearVerdict::Known } else { ClearVerdict::Fail };
        }
        if c.corrupt || c.joining.is_some() && !has_lost_nothing || (c.written, c.last) != (written, last) {
            return ClearVerdict::Fail;
        }
        ClearVerdict::Store(Box::new(ReplicaState { promised: epoch, unclean: false, ..c.clone() }))
    }

    /// Checks a merge under the fence of `epoch`. It is accepted only by the addressed replica, if that is clean and
    /// has promised exactly this epoch. Any other replica has seen a newer fence or never received this one.
    pub fn check_converge(
        &self,
        me: CsId,
        epoch: LeaseEpoch,
        replica: ReplicaId,
        winner: Member,
        last: Seq,
        ranges: &[(u32, u32)],
    ) -> ConvergeVerdict {
        let Some(c) = self.replica else { return ConvergeVerdict::Fail };
        let newest = epoch == c.promised || !self.rules.merges_of_this_fence;
        if epoch < c.promised && !newest {
            coverage_point!("converge.low-epoch");
            return ConvergeVerdict::Ignore;
        }
        let foreign = c.replica != replica && self.rules.replica_ids;
        if foreign || c.unclean && self.rules.unclean || !newest {
            coverage_point!("converge.not-this-replica");
            return ConvergeVerdict::Fail;
        }
        if c.is_incomplete() {
            coverage_point!("converge.half-filled");
            return ConvergeVerdict::Fail;
        }
        if c.written == epoch && c.joining.is_none() {
            coverage_point!("converge.again");
            return if c.last == last { ConvergeVerdict::Done } else { ConvergeVerdict::Fail };
        }
        if winner.cs == me || ranges.is_empty() {
            let mine = winner.cs != me || winner.replica() == c.replica;
            // Without ranges to pull, a replica that ends at a different record cannot catch up.
            let ends = c.last == last || !self.rules.merge_tails;
            return if mine && ends { ConvergeVerdict::Keep } else { ConvergeVerdict::Fail };
        }
        ConvergeVerdict::Pull
    }

    /// Checks a replacement. A server never returns to an older replica id, and destroys only the replica that it is
    /// told to.
    ///
    /// A `source` on this server makes the local content the new replica. If it names the superseded replica, even corrupt content
    /// is taken, because no other is left. If it names the new replica, only intact content is; release 0.3 refuses that.
    pub fn check_replace(
        &self,
        chunk: ChunkId,
        me: CsId,
        epoch: LeaseEpoch,
        replica: ReplicaId,
        supersedes: ReplicaId,
        source: Member,
    ) -> ReplaceVerdict {
        let adopts = source == Member::new(me, supersedes);
        if let Some(c) = self.replica {
            if epoch < c.promised && self.rules.epochs || replica < c.replica && self.rules.no_older_replica {
                coverage_point!("replace.low-epoch-or-older");
                return ReplaceVerdict::Ignore;
            }
            if replica == c.replica {
                coverage_point!("replace.again");
                let whole = c.joining.is_none() && !(c.unclean && self.rules.unclean);
                return if whole { ReplaceVerdict::Done } else { ReplaceVerdict::Fail };
            }
            // A replica older than `supersedes` may be destroyed in its place: the leader knows that the newer one is
            // lost.
            if supersedes < c.replica || adopts && supersedes != c.replica {
                coverage_point!("replace.not-superseded");
                return ReplaceVerdict::Fail;
            }
            let keeps = source == Member::new(me, replica) && supersedes == c.replica && !c.corrupt;
            if adopts || keeps {
                if c.is_incomplete() {
                    coverage_point!("replace.successor-half-filled");
                    return ReplaceVerdict::Fail;
                }
                coverage_point!("replace.selected");
                let mut s = c.clone();
                s.replica = replica;
                s.promised = epoch;
                s.unclean = false;
                s.corrupt = false;
                s.end_join();
                // Replicas that left the view earlier may hold more than this survivor, so the missed regions no longer
                // apply.
                s.last_full_ver = UNKNOWN_VERSION;
                s.missed = None;
                s.stable = s.stable.min(s.last);
                return ReplaceVerdict::Adopt(s);
            }
        } else if !self.reconciled {
            return ReplaceVerdict::Ignore;
        } else if !replica.is_some() {
            return ReplaceVerdict::Fail;
        } else if adopts {
            // No member has any content, so the chunk restarts empty, provided that the leader expects no replica here.
            if supersedes.is_some() {
                return ReplaceVerdict::Fail;
            }
            coverage_point!("replace.selected-empty");
            let mut s = ReplicaState::new(chunk, replica);
            s.promised = epoch;
            return ReplaceVerdict::Adopt(s);
        }
        if source.cs == me {
            return ReplaceVerdict::Fail;
        }
        let mut fresh = ReplicaState::new(chunk, replica);
        fresh.promised = epoch;
        fresh.recent = None;
        fresh.last_full_ver = UNKNOWN_VERSION;
        fresh.joining = Some(Joining { base: Seq(0), copied: false });
        // A full server has no space for a second copy, and might not get back what it frees.
        let has_base = self.replica.is_some_and(|c| !c.corrupt) && self.rules.fresh_is_empty;
        fresh.resync_base = has_base.then(ResyncBase::unknown);
        ReplaceVerdict::Rebuild(fresh)
    }

    /// Whether the local replica has exactly the id that is to be deleted.
    pub fn should_delete(&self, replica: ReplicaId) -> bool {
        self.replica.is_some_and(|c| c.replica == replica)
    }
}

/// Returns the state after a merge under `epoch` that ends at `last`, with the winner's operations `ops`. The merged
/// ranges stay in the tail until the next holder's `stable` passes them, because until then other members may lack
/// them.
pub fn state_after_merge(
    rules: &Rules,
    c: &ReplicaState,
    epoch: LeaseEpoch,
    last: Seq,
    ranges: &[(u32, u32)],
    ops: &[CompletedOp],
) -> ReplicaState {
    let mut s = c.clone();
    s.last = last;
    if rules.ops_follow_records {
        s.ops = Ops::from_list(ops);
    }
    s.ops.truncate(last);
    s.stable = s.stable.min(last);
    s.flushed = s.flushed.min(last);
    s.written = epoch;
    s.end_join();
    let is_merged = |record: &RecordRange| {
        ranges
            .iter()
            .any(|&(offset, length)| offset <= record.offset && record.offset + record.length <= offset + length)
    };
    if let Some(m) = &mut s.missed {
        ranges.iter().for_each(|&(offset, length)| m.regions.insert(offset, length));
    } else if !c.tail.iter().all(is_merged) {
        // A replica that has left the view may lack the records that leave the tail here, and nothing else lists them.
        s.last_full_ver = UNKNOWN_VERSION;
    }
    let recs = || ranges.iter().map(|&(offset, length)| RecordRange { seq: last, offset, length });
    let tail = last > s.stable && rules.merged_stay_tail;
    s.tail = if tail { recs().collect() } else { Vec::new() };
    if let Some(r) = &mut s.recent {
        // The winner's content overwrote this replica's records above `last`, so their ranges are renumbered to `last`.
        r.iter_mut().for_each(|x| x.seq = x.seq.min(last));
        r.extend(recs());
        if r.len() > RECENT_MAX {
            s.recent = None;
        }
    }
    s
}

/// Returns the state of a replica rebuilt from `source` with the id `replica` under the fence `epoch`. It inherits all
/// record metadata from the source, so that a merge treats the two alike.
pub fn state_after_replace(replica: ReplicaId, epoch: LeaseEpoch, source: &ReplicaReport) -> ReplicaState {
    let mut s = ReplicaState::new(source.chunk, replica);
    s.file = source.file;
    s.last_full_ver = UNKNOWN_VERSION;
    s.promised = epoch;
    s.written = source.written;
    s.last = source.last;
    s.stable = source.stable.min(source.last);
    s.flushed = source.flushed.min(source.last);
    s.tail = source.tail.iter().copied().filter(|r| r.seq > s.stable).take(3 * TAIL_MAX).collect();
    s.recent = source.recent.clone().filter(|r| r.len() <= RECENT_MAX);
    s.session = source.session;
    s.file_end = source.file_end;
    s.mtime = source.mtime;
    s.truncate_gen = source.truncate_gen;
    s.ops = Ops::from_list(&source.ops);
    s.ops.truncate(s.last);
    s
}
