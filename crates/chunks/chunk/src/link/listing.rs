//! What a chunk server tells the leader so that metadata that went back in time is detected and can be repaired. See
//! `docs/internals/protocols/restore.md`.

use chunk_store::ChunkStore;
use replica::state::ReplicaState;
use types::{ChunkId, LeaseEpoch, SessionId, Term};
use wire::admin::{Horizon, REPLICAS_PER_PAGE, ReplicaSummary};

/// Returns the newest ids in the store. `term` is the highest that the running server has seen.
pub(super) fn horizon(store: &ChunkStore, term: Term) -> Horizon {
    let server = store.server();
    let fences = || server.blocked.iter().chain(&server.fenced);
    let mut horizon = Horizon {
        chunk: ChunkId::NONE,
        epoch: fences().map(|(_, epoch)| *epoch).max().unwrap_or(LeaseEpoch::NONE),
        term,
        session: SessionId(server.low_water.max(server.ended.below).0.saturating_sub(1)),
    };
    let mut note_session = |session: SessionId| {
        if session != SessionId::GROUP {
            horizon.session = horizon.session.max(session);
        }
    };
    fences().for_each(|(session, _)| note_session(*session));
    for replica in store.replicas().chain(store.trash()) {
        note_session(replica.session);
        horizon.chunk = horizon.chunk.max(replica.chunk);
        horizon.epoch = horizon.epoch.max(replica.promised);
    }
    horizon
}

/// Returns the next page of complete replicas. These include copied ones that are still marked as joining: they learn
/// that the join was committed only with the next request, which an idle chunk never gets.
pub(crate) fn page(store: &ChunkStore, after: ChunkId) -> Vec<ReplicaSummary> {
    let complete = store.replicas_after(after).filter(|replica| !replica.is_incomplete());
    complete.take(REPLICAS_PER_PAGE).map(summarize).collect()
}

fn summarize(r: &ReplicaState) -> ReplicaSummary {
    ReplicaSummary {
        chunk: r.chunk,
        replica: r.replica,
        ver: r.ver,
        written: r.written,
        last: r.last,
        unclean: r.unclean,
        corrupt: r.corrupt,
        file: r.file,
        session: r.session,
        file_end: r.file_end,
        mtime: r.mtime,
        truncate_gen: r.truncate_gen,
    }
}
