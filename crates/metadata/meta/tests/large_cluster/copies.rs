//! Models how long joins take. The copies share the bandwidth of each disk, and of each direction of each host's link.

use crate::layout::{Size, server_id};
use std::collections::BTreeMap;
use types::{ChunkId, CsId, NodeId};
use wire::Msg;

const DISK_BYTES_PER_MS: u64 = 200_000;
const LINK_BYTES_PER_MS: u64 = 1_250_000;
pub const STEP_MS: u64 = 10;

pub struct Copy {
    pub from: CsId,
    pub to: CsId,
    pub bytes: u64,
    pub copied: u64,
    /// The lease holder's request to commit the join.
    pub when_done: (NodeId, Msg),
}

#[derive(Default)]
pub struct Copies {
    running: BTreeMap<ChunkId, Copy>,
    /// In the order in which they have started.
    pub started: Vec<ChunkId>,
    /// The most that have been running to one disk.
    pub most_per_disk: u64,
}

impl Copies {
    /// The leader repeats its notices.
    pub fn start(&mut self, chunk: ChunkId, copy: Copy) {
        self.started.extend((!self.running.contains_key(&chunk)).then_some(chunk));
        self.running.entry(chunk).or_insert(copy);
    }

    /// Returns what a server reports with its heartbeat.
    pub fn progress(&self, cs: CsId) -> Vec<(ChunkId, u64)> {
        self.running.iter().filter(|(_, copy)| copy.to == cs).map(|(chunk, copy)| (*chunk, copy.copied)).collect()
    }

    /// Advances the time by [`STEP_MS`], and returns the messages about the copies that are complete.
    pub fn step(&mut self, size: Size) -> Vec<(NodeId, Msg)> {
        let number = |cs: CsId| (cs.0 - server_id(0).0) as usize;
        let (mut reads, mut writes) = (vec![0; size.servers], vec![0; size.servers]);
        for copy in self.running.values() {
            reads[number(copy.from)] += 1;
            writes[number(copy.to)] += 1;
        }
        self.most_per_disk = writes.iter().copied().fold(self.most_per_disk, u64::max);
        let per_host = |all: &[u64]| Vec::<u64>::from_iter(all.chunks(size.per_host).map(|disks| disks.iter().sum()));
        let (sent, received) = (per_host(&reads), per_host(&writes));
        let done = self.running.extract_if(.., |_, copy| {
            let (from, to) = (number(copy.from), number(copy.to));
            let disk = DISK_BYTES_PER_MS / (reads[from] + writes[from]).max(reads[to] + writes[to]);
            let link = LINK_BYTES_PER_MS / sent[from / size.per_host].max(received[to / size.per_host]);
            copy.copied += STEP_MS * disk.min(link);
            copy.copied >= copy.bytes
        });
        done.map(|(_, copy)| copy.when_done).collect()
    }
}
