//! Initial state and inputs for the instruction-count benchmarks.

use chunk_store::{ChunkStore, Effects, OpenOptions, StoreConfig, Ticket};
use consensus::{Consensus, Out};
use host::buffer::AlignedBuf;
use host::disk::{DiskDone, DiskOp};
use host::memory::{MemoryDisk, MemoryRing};
use meta_state::{Command, MemoryKv, Outcome, State};
use replica::state::ReplicaState;
use types::{BLOCK, BootVerifier, ChunkId, ClusterId, CsId, Incarnation, InodeId, Layout, MdsId, OpId, ReplicaId, Seq};
use wire::names::{MetaOp, NewInode};
use wire::{WriteHeader, WriteKind, WriteMsg};

pub const ITERATIONS: u32 = 1000;
pub const CHUNK: ChunkId = ChunkId(1);
const CLUSTER: ClusterId = ClusterId(1);
/// The amount of data in the chunk, in MiB.
const FILLED_MIB: u32 = 16;

/// Builds the write record with sequence number `seq`.
pub fn write(seq: u32, offset: u32, length: u32) -> WriteMsg {
    let (seq, stable) = (Seq(seq.into()), Seq(u64::from(seq) - 1));
    let header =
        WriteHeader { kind: WriteKind::Data, chunk: CHUNK, seq, stable, offset, length, ..WriteHeader::default() };
    let payload = AlignedBuf::from_slice(&vec![7; length as usize]).freeze();
    WriteMsg { header, crcs: payload.chunks(BLOCK as usize).map(checksum::crc32c).collect(), payload }
}
/// Returns the `n`th of a series of block offsets scattered over the chunk's data.
pub fn scattered_offset(n: u32) -> u32 {
    n * 997 % ((FILLED_MIB << 20) / BLOCK) * BLOCK
}
/// Returns single-block writes whose sequence numbers follow those in [`store`].
pub fn scattered_writes() -> Vec<WriteMsg> {
    (1..=ITERATIONS).map(|n| write(FILLED_MIB + n, scattered_offset(n), BLOCK)).collect()
}

/// Returns a store whose data area holds the chunk.
pub fn store() -> ChunkStore {
    let (mut disk, mut fx) = (MemoryDisk::new(), Effects::default());
    let config = StoreConfig {
        cluster: CLUSTER,
        cs: CsId(1025),
        journal_bytes: 32 << 20,
        segment_bytes: 32 << 20,
        max_segments: Some(1),
    };
    chunk_store::format(&mut disk, &config).expect("the disk is empty");
    let ring = Box::new(MemoryRing::new(1 << 20));
    let (mut store, _) = chunk_store::open(&mut disk, Some(ring), OpenOptions::new(BootVerifier(1)))
        .expect("the store was just formatted");
    store
        .patch(Ticket(0), CHUNK, Some(ReplicaState::new(CHUNK, ReplicaId(1))), vec![], false, &mut fx)
        .expect("the store has free space");
    for w in (0..FILLED_MIB).map(|n| write(n + 1, n << 20, 1 << 20)) {
        store.write(Ticket(w.header.seq.0), &w.header, w.crcs, w.payload, &mut fx).expect("the store has free space");
        while let Some((tag, op)) = fx.ops.pop() {
            store.complete(tag, disk.run(op), &mut fx);
        }
    }
    store
}

/// Encodes the `struct fuse_in_header` and `struct fuse_read_in` of a 64-byte READ.
pub fn fuse_read() -> Vec<u8> {
    let header = [80, 15, 2, 0, 9, 0, 0, 0, 1, 0];
    let read = [1, 0, BLOCK, 0, 64, 0, 0, 0, 0, 0];
    header.into_iter().chain(read).flat_map(u32::to_le_bytes).collect()
}

/// Polls `member` and completes its disk operations until none is left.
pub fn run_until_idle(member: &mut Consensus, out: &mut Out, disk: impl Fn(DiskOp) -> DiskDone) {
    member.poll(out);
    while let Some((tag, op)) = out.disk.pop() {
        member.complete(tag, disk(op));
        member.poll(out);
    }
}
/// Returns the leader of a single-member Raft group.
pub fn leader() -> Consensus {
    let mut disk = MemoryDisk::new();
    let config = consensus::Config { cluster: CLUSTER, me: MdsId(1), voters: vec![MdsId(1)], segment_bytes: 8 << 20 };
    consensus::format(&mut disk, &config).expect("the disk is empty");
    let (mut member, _) = consensus::open(&mut disk, &Default::default()).expect("the log was just formatted");
    member.campaign();
    run_until_idle(&mut member, &mut Out::default(), |op| disk.run(op));
    member
}

/// Returns the state of a new cluster, and encoded commands that create files in its root directory.
pub fn create_commands() -> (State<MemoryKv>, Vec<Vec<u8>>) {
    let (mut state, time) = (State::open(MemoryKv::default()).expect("the table is empty"), 1_800_000_000_000_000_000);
    let mds = vec![(MdsId(1), "mds".into())];
    state.apply(1, &Command::Init { cluster: CLUSTER, name: "counts".into(), layout: Layout::default(), mds, time });
    let opened = state.apply(2, &Command::OpenSession { incarnation: Incarnation(1), may_cache: false, time });
    let Outcome::Session(Ok(session)) = opened else { panic!("failed to open a session: {opened:?}") };
    let create = |seq| {
        let new = NewInode { mode: 0o644, uid: 0, gid: 0, mtime: None, exact: false };
        let op = MetaOp::Create {
            parent: InodeId(1),
            name: format!("f{seq}").into(),
            new,
            body: None,
            layout: None,
            exclusive: true,
        };
        Command::Op { id: OpId { session, slot: 0, seq }, time, op, place: None, openers: vec![] }.encode()
    };
    (state, (1..=ITERATIONS).map(create).collect())
}
