//! Direct reads. The read maps are the real ones, and this module plays the event loops' part of [`host::direct`].
//!
//! Every client may read every chunk server's disk, also across a partition. That includes all that can happen on one host.

use super::{Event, MS, US, World};
use crate::actor::SlotId;
use crate::slot::Work;
use bytes::Bytes;
use host::direct::{DirectEvent, SharedWords, split_tag, words_on_heap};
use host::disk::{DiskDone, DiskError, DiskErrorKind, DiskOp, Tag};
use host::node::Input;
use std::collections::BTreeMap;
use types::NodeId;

/// A slot and its generation.
type Process = (SlotId, u32);

pub(super) struct Read {
    client: Process,
    server: Process,
    tag: Tag,
    op: DiskOp,
}

/// The read maps, and the controls of scenarios.
#[derive(Default)]
pub struct DirectReads {
    /// The size of each server's map. Without it, there are no direct reads.
    pub map_bytes: Option<usize>,
    /// New reads wait for [`World::release_direct_reads`].
    pub is_holding: bool,
    /// The number of reads that have returned data from a disk.
    pub completed: u64,
    held: Vec<Read>,
    /// The newest map of each server's slot, with the generation that it belongs to.
    maps: BTreeMap<SlotId, (u32, SharedWords)>,
    /// For each client's slot, the processes whose maps it has received last.
    clients: BTreeMap<SlotId, BTreeMap<NodeId, Process>>,
}

impl DirectReads {
    /// The number of reads that wait for [`World::release_direct_reads`].
    pub fn held(&self) -> usize {
        self.held.len()
    }

    pub(super) fn is_client(&self, slot: SlotId) -> bool {
        self.clients.contains_key(&slot)
    }
}

impl World {
    fn is_running(&self, (slot, generation): Process) -> bool {
        self.is_up(slot) && self.slot(slot).generation == generation
    }

    /// The simulated network has no connections, so this is repeated for each reply to a read.
    pub(super) fn share_read_map(
        &mut self,
        (server, server_id): (SlotId, NodeId),
        (client, client_id): (SlotId, NodeId),
    ) {
        let is_up = self.is_up(server) && self.slot(server).id == Some(server_id);
        let Some(bytes) = self.direct_reads.map_bytes.filter(|_| is_up) else { return };
        let generation = self.slot(server).generation;
        let map = match self.direct_reads.maps.get(&server) {
            Some((of, map)) if *of == generation => map.clone(),
            _ => words_on_heap(bytes),
        };
        self.direct_reads.maps.insert(server, (generation, map.clone()));
        self.direct_reads.clients.entry(client).or_default().insert(server_id, (server, generation));
        self.enqueue(server, Work::Direct(DirectEvent::Shared(client_id, map.clone())));
        self.enqueue(client, Work::Direct(DirectEvent::Shared(server_id, map)));
    }

    pub(super) fn start_direct_read(&mut self, client: SlotId, tag: Tag, op: DiskOp) {
        let server = self.direct_reads.clients[&client].get(&NodeId::Cs(split_tag(tag).0)).copied();
        let Some(server) = server.filter(|_| matches!(op, DiskOp::Read { .. })) else {
            return self.violation(format!("{} requested {op:?} without a read map", self.slot(client).name));
        };
        let read = Read { client: (client, self.slot(client).generation), server, tag, op };
        if self.direct_reads.is_holding {
            return self.direct_reads.held.push(read);
        }
        // Some reads take long enough for a checkpoint to pass.
        let longest = if self.rng.percent(5) { 40 * MS } else { 200 * US };
        let (time, disk) = (self.rng.range(40 * US, longest), &self.slots[server.0.0].disk);
        self.push(disk.stuck_until.max(self.now) + time * disk.slowness, Event::DirectRead(read));
    }

    pub(super) fn finish_direct_read(&mut self, Read { client, server, tag, op }: Read) {
        let done = if !self.is_running(client) {
            return;
        } else if !self.is_running(server) {
            DiskDone::Failed(DiskError { kind: DiskErrorKind::Missing, detail: "the chunk server has exited".into() })
        } else if matches!(op, DiskOp::Read { len: 0, .. }) {
            DiskDone::Data(Bytes::new())
        } else {
            self.direct_reads.completed += 1;
            self.count("direct reads");
            self.slots[server.0.0].disk.memory.run(op)
        };
        self.trace.hash(self.now, 3, tag.0);
        self.enqueue(client.0, Work::Input(Box::new(Input::Disk(tag, done))));
    }

    /// Returns what the first held read would find on the disk now.
    pub fn peek_direct_read(&mut self) -> Option<Bytes> {
        let Read { server, op, .. } = self.direct_reads.held.first()?;
        if let DiskDone::Data(data) = self.slots[server.0.0].disk.memory.run(op.clone()) { Some(data) } else { None }
    }

    /// Executes the held reads, and holds no further ones.
    pub fn release_direct_reads(&mut self) {
        self.direct_reads.is_holding = false;
        std::mem::take(&mut self.direct_reads.held).into_iter().for_each(|read| self.finish_direct_read(read));
    }
}
