//! Makes chunk servers keep versions of blocks, and checks that all members of a chunk show the same snapshots.
//!
//! No unacknowledged record outlasts the change of a lease, so each lease epoch can stand for a snapshot taken at its start.
//! Most of these count as deleted as soon as the next exists.

use crate::actor::SlotId;
use crate::world::World;
use bytes::Bytes;
use chunk_store::{ChunkStore, Done, Effects, OpenOptions, StoreError, Ticket, Version};
use host::memory::MemoryDisk;
use host::node::Input;
use types::{BLOCK, BootVerifier, ChunkId, LeaseEpoch, MdsId, Member, NodeId};
use wire::versions::VersionMsg;
use wire::{Msg, WriteHeader};

const IDS_PER_TERM: u32 = 1 << 16;
/// In each term, the snapshots with these numbers are kept.
const KEPT: [u32; 3] = [10, 60, 200];
/// The last term whose snapshots are compared.
const TERMS_MAX: u32 = 12;
/// A record whose number is a multiple of this starts a trim.
const TRIM_INTERVAL: u64 = 16;

fn snapshot_of(epoch: LeaseEpoch) -> u32 {
    epoch.term().0 as u32 * IDS_PER_TERM + (epoch.0 % u64::from(IDS_PER_TERM)) as u32
}

fn kept() -> impl Iterator<Item = u32> {
    (1..=TERMS_MAX).flat_map(|term| KEPT.map(|number| term * IDS_PER_TERM + number))
}

/// Makes a write that a chunk server receives name its snapshot. Returns a trim that is to follow it.
pub fn add_snapshot(input: &mut Input) -> Option<Input> {
    let header: &mut WriteHeader = match input {
        Input::Message(_, Msg::Write(write)) => &mut write.header,
        Input::Message(_, Msg::Relay(relayed)) => &mut relayed.write.header,
        Input::Message(_, Msg::Forwarded(forwarded)) => match &mut forwarded.message {
            Msg::Write(write) => &mut write.header,
            Msg::Relay(relayed) => &mut relayed.write.header,
            _ => return None,
        },
        _ => return None,
    };
    header.snapshot = snapshot_of(header.epoch);
    let (chunk, replica) = (header.chunk, header.replica);
    let trim = VersionMsg::Trim { chunk, replica, live: kept().collect(), highest: header.snapshot - 1, round: 0 };
    header.seq.0.is_multiple_of(TRIM_INTERVAL).then(|| Input::Message(NodeId::Mds(MdsId(1)), trim.into()))
}

/// Checks that each kept snapshot shows the same content of these blocks on all members.
pub fn compare(world: &mut World, chunk: ChunkId, members: &[(Member, SlotId)], blocks: &[u32]) -> Result<(), String> {
    let wanted: Vec<Version> =
        kept().flat_map(|snapshot| blocks.iter().map(move |&block| Version { block, snapshot })).collect();
    let mut first: Option<(Member, Bytes)> = None;
    for (member, slot) in members.iter().filter(|_| !wanted.is_empty()) {
        let data =
            read(world.slot(*slot).disk.memory.fork(), chunk, &wanted).map_err(|e| format!("{member:?}: {e}"))?;
        let (other, expected) = first.get_or_insert((*member, data.clone()));
        if let Some(at) = data.chunks(BLOCK as usize).zip(expected.chunks(BLOCK as usize)).position(|(a, b)| a != b) {
            return Err(format!("{chunk:?}: replicas {other:?} and {member:?} differ in {:?}", wanted[at]));
        }
    }
    Ok(())
}

fn read(disk: MemoryDisk, chunk: ChunkId, wanted: &[Version]) -> Result<Bytes, StoreError> {
    let (mut store, _) = chunk_store::open(&mut disk.clone(), None, OpenOptions::new(BootVerifier(0)))?;
    if store.replica(chunk).is_none() {
        return Ok(vec![0; wanted.len() * BLOCK as usize].into());
    }
    let mut fx = Effects::default();
    let run = |store: &mut ChunkStore, fx: &mut Effects| {
        while let Some((tag, op)) = fx.ops.pop() {
            store.complete(tag, disk.run(op), fx);
        }
    };
    store.load_versions(Ticket(1), chunk, &mut fx)?;
    run(&mut store, &mut fx);
    store.read_versions(Ticket(2), chunk, wanted, &mut fx)?;
    run(&mut store, &mut fx);
    match fx.done.pop() {
        Some((_, Done::Read { data, .. })) => Ok(data),
        other => Err(StoreError::Failed(format!("a read of versions ended with {other:?}"))),
    }
}
