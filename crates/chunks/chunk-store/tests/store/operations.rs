//! Tests that a replica's history of shared-writer operations survives restarts and checkpoints, as its records do.

use chunk_store::{ChunkStore, Done, Effects, Extent, OpenOptions, StoreConfig, Ticket, format, open};
use host::buffer::AlignedBuf;
use host::disk::Directory;
use host::memory::MemoryDisk;
use replica::ops::{OPS_MAX, OpStatus};
use replica::state::ReplicaState;
use types::{BootVerifier, ChunkId, ClusterId, CsId, LeaseEpoch, OpId, ReplicaId, Seq, SessionId};
use wire::{CompletedOp, WriteHeader, flags};

const CLUSTER: ClusterId = ClusterId(9);
const CHUNK: ChunkId = ChunkId(5);

struct Store {
    disk: MemoryDisk,
    store: ChunkStore,
}

impl Store {
    fn new() -> Store {
        let disk = MemoryDisk::new();
        let (journal_bytes, segment_bytes, max_segments) = (4 << 20, 256 << 10, Some(4));
        let config = StoreConfig { cluster: CLUSTER, cs: CsId(1025), journal_bytes, segment_bytes, max_segments };
        format(&mut disk.clone(), &config).unwrap();
        let mut s = Store { store: start(&disk), disk };
        s.put(ReplicaState::new(CHUNK, ReplicaId(1)));
        s
    }
    fn finish(&mut self, mut fx: Effects) {
        while !fx.ops.is_empty() {
            for (tag, op) in std::mem::take(&mut fx.ops) {
                self.store.complete(tag, self.disk.run(op), &mut fx);
            }
        }
        assert!(fx.done.iter().all(|d| d.1 == Done::Ok), "{:?}", fx.done);
    }
    fn put(&mut self, state: ReplicaState) {
        let mut fx = Effects::default();
        self.store.patch(Ticket(1), CHUNK, Some(state), Vec::<Extent>::new(), true, &mut fx).unwrap();
        self.finish(fx);
    }
    fn write(&mut self, op: OpId) {
        let data = AlignedBuf::from_slice(&[7; 4096]).freeze();
        let h = WriteHeader {
            flags: flags::DURABLE,
            chunk: CHUNK,
            seq: self.replica().last.next(),
            epoch: LeaseEpoch(1),
            length: 4096,
            op,
            op_offset: 100,
            ..WriteHeader::default()
        };
        let mut fx = Effects::default();
        self.store.write(Ticket(2), &h, vec![checksum::crc32c(&data)], data, &mut fx).unwrap();
        self.finish(fx);
    }
    fn checkpoint(&mut self) {
        let mut fx = Effects::default();
        self.store.checkpoint(Ticket(3), &mut fx).unwrap();
        self.finish(fx);
    }
    fn restart(&mut self) {
        self.store = start(&self.disk);
    }
    fn replica(&self) -> &ReplicaState {
        self.store.replica(CHUNK).unwrap()
    }
}

fn start(disk: &MemoryDisk) -> ChunkStore {
    let options = OpenOptions { cluster: Some(CLUSTER), ..OpenOptions::new(BootVerifier(1)) };
    open(&mut disk.clone() as &mut dyn Directory, None, options).unwrap().0
}
fn op(session: u64, slot: u16, seq: u32) -> OpId {
    OpId { session: SessionId(session), slot, seq }
}

#[test]
fn operations_are_recovered_from_the_journal_and_from_the_map() {
    let mut s = Store::new();
    s.write(op(3, 0, 1));
    s.write(OpId::default());
    s.write(op(3, 1, 8));
    let known = s.replica().ops.clone();
    assert_eq!(
        known.find(op(3, 1, 8)),
        OpStatus::Applied(CompletedOp { op: op(3, 1, 8), record: Seq(3), offset: 100 })
    );
    s.restart();
    assert_eq!(s.replica().ops, known, "by replay");
    s.checkpoint();
    s.restart();
    assert_eq!(s.replica().ops, known, "from the map");
    // A state change, such as the one a takeover's merge makes, includes the operations.
    let mut merged = s.replica().clone();
    merged.ops.truncate(Seq(1));
    s.put(merged);
    s.restart();
    assert_eq!(
        (s.replica().ops.list().len(), s.replica().ops.find(op(3, 1, 8))),
        (1, OpStatus::NotApplied),
        "by replay of a change"
    );
    // A replica whose operations were cleared is stored like one that never had any.
    let mut bare = s.replica().clone();
    bare.ops = Default::default();
    s.put(bare);
    s.checkpoint();
    s.restart();
    assert!(s.replica().ops.is_empty());
}

#[test]
fn the_maximum_number_of_operations_fits() {
    let mut s = Store::new();
    for i in 0..OPS_MAX as u64 + 3 {
        s.write(op(u64::MAX - i, (i % 32) as u16, u32::MAX - i as u32));
    }
    let known = s.replica().ops.clone();
    assert_eq!(known.list().len(), OPS_MAX);
    s.checkpoint();
    s.restart();
    assert_eq!(s.replica().ops, known);
    let state = s.replica().clone();
    s.put(state);
    s.restart();
    assert_eq!(s.replica().ops, known);
}
