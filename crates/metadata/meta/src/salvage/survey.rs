//! Collects the replicas that the chunk servers really hold, and chooses a chunk's view from them. Performs no I/O.

use crate::limits::RETRY_INTERVAL;
use meta_state::{NORM_MAX, RebuiltView};
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, CsId, InodeId, Member, Nanos};
use wire::admin::{AdminMsg, ReplicaSummary};

/// A replica and the server that listed it.
pub(super) type Found = (CsId, ReplicaSummary);

/// The progress of one server's listing.
#[derive(Debug)]
struct Listing {
    after: ChunkId,
    next_request: Nanos,
    is_complete: bool,
}

#[derive(Debug)]
pub(super) struct Survey {
    id: u64,
    /// The chunks of interest, or `None` for all.
    scope: Option<BTreeSet<ChunkId>>,
    listings: BTreeMap<CsId, Listing>,
    found: BTreeMap<ChunkId, Vec<Found>>,
    /// When the survey started, or last gained a server.
    pub grown_at: Nanos,
    /// The highest inode id in the replicas.
    pub last_inode: InodeId,
}

impl Survey {
    /// `id` must differ from that of earlier surveys, whose replies may still arrive.
    pub fn new(id: u64, scope: Option<BTreeSet<ChunkId>>, now: Nanos) -> Survey {
        Survey {
            id,
            scope,
            listings: BTreeMap::new(),
            found: BTreeMap::new(),
            grown_at: now,
            last_inode: InodeId::NONE,
        }
    }
    /// Returns the request to send to a running server, if one is due.
    pub fn request(&mut self, cs: CsId, now: Nanos) -> Option<AdminMsg> {
        let after =
            self.scope.as_ref().and_then(|s| s.first()).map_or(ChunkId::NONE, |c| ChunkId(c.0.saturating_sub(1)));
        let listing = self.listings.entry(cs).or_insert_with(|| {
            self.grown_at = now;
            Listing { after, next_request: now, is_complete: false }
        });
        if listing.is_complete || now < listing.next_request {
            return None;
        }
        listing.next_request = now + RETRY_INTERVAL;
        Some(AdminMsg::ListReplicas { survey: self.id, after: listing.after })
    }
    /// Takes a page, unless it is a duplicate or belongs to another survey.
    pub fn accept(&mut self, cs: CsId, (id, after): (u64, ChunkId), page: Vec<ReplicaSummary>) {
        let is_expected = |l: &&mut Listing| id == self.id && l.after == after && !l.is_complete;
        let Some(listing) = self.listings.get_mut(&cs).filter(is_expected) else { return };
        let end = self.scope.as_ref().map_or(ChunkId(u64::MAX), |s| s.last().copied().unwrap_or(ChunkId::NONE));
        listing.after = page.last().map_or(after, |r| r.chunk.max(after));
        (listing.is_complete, listing.next_request) = (listing.after == after || listing.after >= end, Nanos::ZERO);
        for replica in page.into_iter().filter(|r| self.scope.as_ref().is_none_or(|s| s.contains(&r.chunk))) {
            self.last_inode = self.last_inode.max(replica.file);
            self.found.entry(replica.chunk).or_default().push((cs, replica));
        }
    }
    pub fn has_listed(&self, cs: CsId) -> bool {
        self.listings.get(&cs).is_some_and(|l| l.is_complete)
    }
    pub fn replicas_of(&self, chunk: ChunkId) -> &[Found] {
        self.found.get(&chunk).map_or(&[], Vec::as_slice)
    }
    /// Returns the listed chunks after `after`, in order.
    pub fn chunks_after(&self, after: ChunkId) -> impl Iterator<Item = ChunkId> {
        self.found.range(ChunkId(after.0.saturating_add(1))..).map(|(chunk, _)| *chunk)
    }
}

/// Returns the replica with the newest content. A corrupt one is chosen only if all are.
pub(super) fn newest(found: &[Found]) -> Option<&ReplicaSummary> {
    found.iter().map(|(_, r)| r).max_by_key(|r| (!r.corrupt, r.written, r.last, r.ver))
}

/// Chooses the members of a view: the newest replica, those with the same content, and those that have seen its view.
/// The latter can differ only by unacknowledged writes, which a takeover merges. Any other replica was dropped earlier.
pub(super) fn choose_view(found: &[Found]) -> Option<RebuiltView> {
    let best = newest(found)?;
    let mut ranked: Vec<&Found> = found.iter().collect();
    ranked.sort_by_key(|(cs, r)| (std::cmp::Reverse((!r.corrupt, r.written, r.last, r.ver)), *cs));
    let highest_ver = found.iter().map(|(_, r)| r.ver).max()?;
    let mut view = RebuiltView { members: Vec::new(), obsolete: Vec::new(), highest_ver };
    for (cs, r) in ranked {
        let is_current =
            r.corrupt == best.corrupt && (r.ver >= best.ver || (r.written, r.last) == (best.written, best.last));
        let fits = view.members.len() < NORM_MAX.into() && view.members.iter().all(|m| m.replica() != r.replica);
        let list = if is_current && fits { &mut view.members } else { &mut view.obsolete };
        list.push(Member::new(*cs, r.replica));
    }
    Some(view)
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{LeaseEpoch, ReplicaId, Seq, SessionId, ViewVer};

    /// A replica on server `id` with the same replica id.
    fn replica(id: u32, ver: u32, written: u64, last: u64) -> Found {
        let summary = ReplicaSummary {
            chunk: ChunkId(5),
            replica: ReplicaId(id),
            ver: ViewVer(ver),
            written: LeaseEpoch(written),
            last: Seq(last),
            unclean: false,
            corrupt: false,
            file: InodeId(2),
            session: SessionId(1),
            file_end: 0,
            mtime: 0,
            truncate_gen: 0,
        };
        (CsId(id), summary)
    }
    fn members(found: &[Found]) -> Vec<u32> {
        choose_view(found).map_or(vec![], |view| view.members.iter().map(|m| m.cs.0).collect())
    }

    #[test]
    fn only_current_replicas_become_members() {
        assert_eq!(members(&[]), [0; 0]);
        assert_eq!(
            members(&[replica(1, 1, 7, 3), replica(2, 2, 7, 9), replica(4, 3, 7, 9)]),
            [4, 2],
            "one was dropped"
        );
        assert_eq!(members(&[replica(1, 2, 7, 8), replica(2, 2, 7, 9)]), [2, 1], "an unacknowledged write");
        assert_eq!(members(&[replica(1, 1, 7, 12), replica(2, 2, 8, 10)]), [2], "the longer history lost");
        let mut corrupt = replica(1, 2, 7, 9);
        corrupt.1.corrupt = true;
        assert_eq!((members(&[corrupt, replica(2, 2, 7, 8)]), members(&[corrupt])), (vec![2], vec![1]));
    }

    #[test]
    fn a_listing_ignores_duplicates_and_repeats_lost_requests() {
        let (cs, page) = (CsId(1), vec![replica(1, 1, 1, 1).1]);
        let mut survey = Survey::new(9, None, Nanos::ZERO);
        let first = Some(AdminMsg::ListReplicas { survey: 9, after: ChunkId::NONE });
        assert_eq!(
            [Nanos::ZERO, Nanos(1), RETRY_INTERVAL].map(|now| survey.request(cs, now)),
            [first.clone(), None, first]
        );
        [8, 9, 9].into_iter().for_each(|id| survey.accept(cs, (id, ChunkId::NONE), page.clone()));
        assert!(survey.replicas_of(ChunkId(5)).len() == 1 && !survey.has_listed(cs));
        survey.accept(cs, (9, ChunkId(5)), vec![]);
        assert!(survey.has_listed(cs) && survey.request(cs, RETRY_INTERVAL).is_none());
    }
}
