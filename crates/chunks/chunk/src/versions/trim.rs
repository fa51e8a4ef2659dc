//! Removes the versions of deleted snapshots, one replica at a time.

use crate::replicas::Context;
use crate::work::Work;
use chunk_store::{Removal, StoreError};
use std::collections::BTreeMap;
use types::{ChunkId, NodeId, ReplicaId};
use wire::versions::VersionMsg;

/// The most trims that wait. Further ones are dropped, and the leader repeats them.
const WAITING_MAX: usize = 1024;

struct Trim {
    reply: NodeId,
    replica: ReplicaId,
    live: Vec<u32>,
    highest: u32,
    /// Set once the index has been read.
    removal: Option<Removal>,
}

#[derive(Default)]
pub(crate) struct Trims(BTreeMap<ChunkId, Trim>);

impl Trims {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn add(&mut self, cx: &Context, reply: NodeId, chunk: ChunkId, live: Vec<u32>, highest: u32) {
        let replica = cx.store().replica(chunk).map(|stored| stored.replica);
        if let Some(replica) = replica.filter(|_| self.0.len() < WAITING_MAX && live.is_sorted()) {
            self.0.entry(chunk).or_insert(Trim { reply, replica, live, highest, removal: None });
        }
    }

    pub fn step(&mut self, cx: &mut Context) {
        while let Some(mut first) = self.0.first_entry() {
            let chunk = *first.key();
            match first.get_mut().step(cx, chunk) {
                Ok(false) => return,
                Ok(true) => {}
                Err(error) => _ = cx.on_store_error(&error),
            }
            first.remove();
        }
    }
}

impl Trim {
    /// Returns true once it has ended. A replica that is being resynced lacks versions, and cannot tell which are needed.
    fn step(&mut self, cx: &mut Context, chunk: ChunkId) -> Result<bool, StoreError> {
        if cx.check_available().and_then(|()| cx.member(chunk).admit_version_query(self.replica)).is_err() {
            return Ok(true);
        }
        if self.removal.is_none() && cx.load_versions(chunk)? {
            self.removal = cx.store().versions(chunk).map(|index| index.unneeded(&self.live, self.highest).collect());
        }
        let Some(removal) = &mut self.removal else { return Ok(false) };
        if !cx.remove_versions(chunk, removal)? {
            return Ok(false);
        }
        let reply = Some((self.reply, VersionMsg::Trimmed { chunk, replica: self.replica, highest: self.highest }));
        cx.storage.start(Work::ChangeVersions { reply }, |store, ticket, fx| store.flush(ticket, fx)).map(|()| true)
    }
}
