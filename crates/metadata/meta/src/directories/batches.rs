//! Proposes the batches of directory lease holders.

use super::Directories;
use super::replies::reply;
use crate::capacity;
use crate::context::Context;
use crate::fences::Fences;
use crate::grants::Declarations;
use crate::hold::Hold;
use crate::log::OnApply;
use crate::log::RaftLog;
use crate::requests::BatchRequest;
use crate::servers::ChunkServers;
use crate::sessions::Sessions;
use host::node::Effects;
use meta_state::Command;
use types::{CsId, Incarnation, InodeId, Layout, SessionId};
use wire::directories::{Batch, BatchResult, DIRECTORY_LEASE_LEVEL, NameChange, NewContent, RELEASE_ALL, REQUESTS_MAX};

/// Decides which directories a batch may acquire, and where its new files go.
pub(crate) struct DirectoryHandler<'a> {
    pub cx: &'a Context,
    pub log: &'a mut RaftLog,
    pub hold: &'a Hold,
    pub servers: &'a ChunkServers,
    pub sessions: &'a Sessions,
    pub fences: &'a Fences,
    pub declarations: &'a mut Declarations,
    pub directories: &'a mut Directories,
}

impl DirectoryHandler<'_> {
    /// Proposes a batch. One that is dropped here is repeated by its sender.
    pub fn handle(&mut self, client: Incarnation, session: SessionId, stamp: u64, mut batch: Batch, fx: &mut Effects) {
        let (cx, Batch { epoch, number, is_cached, .. }) = (self.cx, &batch);
        let (epoch, number, is_cached) = (*epoch, *number, *is_cached);
        let mut request =
            BatchRequest { client, session, epoch, number, stamp, is_cached, wanted: vec![], placed: vec![] };
        if cx.state.feature_level() < DIRECTORY_LEASE_LEVEL {
            return reply(cx, &request, BatchResult::LevelTooLow, fx);
        }
        let Directories { busy, cut_off, .. } = &*self.directories;
        if busy.contains(&session) || cut_off.contains_key(&session) || self.hold.is_active(cx) {
            return;
        }
        if batch.release == RELEASE_ALL {
            batch.release = cx.state.directory_leases().held_by(session).collect();
        }
        for directory in batch.acquire.iter().take(REQUESTS_MAX).filter_map(|ino| cx.state.covering_directory(*ino)) {
            request.wanted.extend((!request.wanted.contains(&directory)).then_some(directory));
        }
        // Without them, this leader does not know which files other sessions have open.
        let has_declarations = self.declarations.check(cx, self.sessions, self.fences);
        let may_grant = has_declarations && !capacity::is_memory_full(cx) && cx.state.may_cache(session);
        let is_available = |directory: &InodeId| may_grant && self.directories.is_uncontended(cx, *directory);
        batch.acquire = request.wanted.iter().copied().filter(is_available).collect();
        let Some(places) = self.place_first_chunks(&batch) else { return };
        request.placed = places.iter().map(|(ino, _)| *ino).collect();
        if self.log.propose(cx, &Command::DirectoryBatch { session, batch, places }, OnApply::Batch(request)) {
            self.directories.busy.insert(session);
        }
    }

    /// Chooses servers for the new files that need a chunk. If there are too few, the holder's own request deals with that.
    /// Returns `None` if the batch must wait for servers to register, because that request cannot use reserved space.
    fn place_first_chunks(&self, batch: &Batch) -> Option<Vec<(InodeId, Vec<CsId>)>> {
        let cx = self.cx;
        let mut layouts = std::collections::BTreeMap::new();
        let stored = |ino: &InodeId| cx.state.inode(*ino).map(|inode| inode.layout);
        for (_, change) in &batch.names {
            if let NameChange::Create { parent, ino, .. } = change {
                let layout: Option<Layout> = layouts.get(parent).copied().or_else(|| stored(parent));
                layouts.extend(layout.map(|layout| (*ino, layout)));
            }
        }
        let (choose, mut places) = (self.servers.reserved_placement(cx), Vec::new());
        for ino in batch.updates.iter().filter(|u| u.content == Some(NewContent::Chunk)).map(|u| u.ino) {
            let Some(layout) = layouts.get(&ino).copied().or_else(|| stored(&ino)) else { continue };
            let servers = choose(&layout, ino.0.rotate_left(32));
            if self.servers.placing(cx).suffices(cx.rule(&layout), &servers) {
                places.push((ino, servers));
            } else if self.servers.placing(cx).has_unregistered_servers() {
                return None;
            }
        }
        Some(places)
    }
}
