//! `Map` requests, with which a lease holder locates or allocates chunks that its grant did not include. See
//! `docs/internals/protocols/sessions-and-leases.md`.

use crate::limits::MAP_CHUNKS;
use crate::propose::OnApply;
use crate::{MetaServer, details};
use host::node::Effects;
use meta_state::{AllocError, Command, Outcome};
use types::{InodeId, LeaseEpoch, Seq, SessionId};
use wire::meta::ChunkGrant;
use wire::names::MetaError;
use wire::{FromMds, LeaseKind};

/// A lease holder's request for a range of a file's chunks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MapRequest {
    pub session: SessionId,
    pub ino: InodeId,
    pub epoch: LeaseEpoch,
    pub id: u64,
    pub first: u32,
    pub count: u32,
}
impl MapRequest {
    fn range(&self) -> std::ops::Range<u32> {
        self.first..self.first.saturating_add(self.count)
    }
}

impl MetaServer {
    /// Handles a `Map` request. If `allocate` is set, missing chunks are created.
    pub(crate) fn handle_map(&mut self, a: MapRequest, allocate: bool, fx: &mut Effects) {
        let a = MapRequest { count: a.count.clamp(1, MAP_CHUNKS), ..a };
        let Some(kind) = self.held_lease(&a) else { return self.send_map_result(&a, Err(MetaError::NotHeld), fx) };
        if !allocate {
            // Reply after a read index, so that both the lease and the absence of a chunk are confirmed to be current.
            self.new_maps.push(a);
            return;
        }
        let missing: Vec<u32> = a.range().filter(|i| self.state.chunk_at(a.ino, *i).is_none()).collect();
        if missing.is_empty() {
            return self.send_map(&a, fx);
        }
        let Some(layout) = self.state.inode(a.ino).map(|i| i.layout).filter(|_| !crate::salvage::is_held(self)) else {
            return;
        };
        // An older client does not check quotas before it writes.
        let first_byte = missing.last().map_or(0, |index| u64::from(*index) << layout.chunk_log2);
        if !details::is_session_aware(self, a.session) && details::exceeds_quota(&self.state, a.ino, first_byte + 1) {
            return self.send_map_result(&a, Err(MetaError::NoSpace), fx);
        }
        let mut chunks = vec![];
        for i in missing {
            let (rule, seed) = (self.rule(&layout), a.ino.0.rotate_left(32) ^ u64::from(i));
            let v = self.placing().choose(usize::from(layout.norm), rule, &[], seed);
            chunks.push((i, v));
        }
        // In both of the following cases the request is dropped, and the client retries.
        let placing = self.placing();
        // A new leader soon learns which servers are alive.
        if placing.has_unregistered_servers() && chunks.iter().any(|(_, v)| v.len() < usize::from(layout.norm)) {
            return;
        }
        let min = usize::from(layout.min);
        let enough = chunks.iter().all(|(_, v)| v.len() >= min);
        // A server that is restarting or slow is no lack of space, until it is declared offline. A volume waits for
        // offline servers too, because its guest would take the error for a full disk.
        if !enough && kind == LeaseKind::Write {
            let is_volume = crate::volumes::attached_sessions(&self.state, a.ino).next().is_some();
            let awaited = placing.awaited_servers(self.rule(&layout), &self.offline(), is_volume);
            if chunks.iter().all(|(_, v)| v.len() + awaited >= min) {
                return;
            }
        }
        if !enough {
            self.monitor.seen.record_no_space(self.now, layout, chunks.iter().map(|(_, v)| v.len()).min().unwrap_or(0));
        }
        if kind != LeaseKind::Write || !enough {
            let e = if enough { MetaError::NotHeld } else { MetaError::NoSpace };
            return self.send_map_result(&a, Err(e), fx);
        }
        self.propose(&Command::AllocChunks { ino: a.ino, chunks }, OnApply::Alloc(a));
    }
    /// Replies to a `Map` request whose read index has been reached.
    pub(crate) fn serve_map(&mut self, a: MapRequest, fx: &mut Effects) {
        if self.held_lease(&a).is_some() {
            return self.send_map(&a, fx);
        }
        self.send_map_result(&a, Err(MetaError::NotHeld), fx);
        self.send_session(a.session, FromMds::Revoke { ino: a.ino, epoch: a.epoch }, fx);
    }
    /// Handles the outcome of a chunk allocation.
    pub(crate) fn on_allocated(&mut self, a: MapRequest, outcome: Outcome, fx: &mut Effects) {
        match outcome {
            Outcome::Chunks(Ok(made)) => {
                if let Some(l) = &mut self.leader {
                    for (_, chunk, view) in made {
                        // A chunk with view version 1 and no known last record was never written, so all its replicas
                        // are empty.
                        if view.ver.0 == 1 && !l.lasts.is_known(a.ino, chunk) {
                            l.lasts.insert(a.ino, chunk, Seq(0));
                        }
                    }
                }
                self.send_map(&a, fx);
            }
            Outcome::Chunks(Err(e)) => {
                self.log.push(format!("failed to allocate chunks for inode {}: {e}", a.ino));
                let e = match e {
                    AllocError::NoFile | AllocError::NotRegular => MetaError::NotFound,
                    AllocError::Index { .. } => MetaError::TooLarge,
                    AllocError::NotReplicated => MetaError::Unsupported,
                    _ => MetaError::NoSpace,
                };
                self.send_map_result(&a, Err(e), fx);
            }
            _ => {}
        }
    }

    /// Returns the kind of the lease named in the request, if the session holds it.
    fn held_lease(&self, a: &MapRequest) -> Option<LeaseKind> {
        let holder = self.leader.as_ref()?.files.get(&a.ino)?.holders.get(&a.session)?;
        (holder.epoch == a.epoch).then_some(holder.kind)
    }
    fn send_map(&self, a: &MapRequest, fx: &mut Effects) {
        let chunk = |i| self.state.chunk_at(a.ino, i).and_then(|c| self.chunk_grant(a.session, i, c));
        self.send_map_result(a, Ok(a.range().filter_map(chunk).collect()), fx);
    }
    fn send_map_result(&self, a: &MapRequest, chunks: Result<Vec<ChunkGrant>, MetaError>, fx: &mut Effects) {
        self.send_session(a.session, FromMds::Mapped { ino: a.ino, epoch: a.epoch, id: a.id, chunks }, fx);
    }
}
