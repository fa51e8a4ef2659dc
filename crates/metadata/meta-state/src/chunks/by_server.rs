//! The index of replicas by chunk server. It answers which chunks a set of servers holds without reading their records.

use super::record::ChunkRecord;
use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use types::{ChunkId, CsId, ReplicaId};

/// The member count of a chunk, and the counts that it needs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Redundancy {
    pub members: u8,
    pub norm: u8,
    pub min: u8,
}

impl Redundancy {
    pub fn of(chunk: &ChunkRecord) -> Redundancy {
        let members = u8::try_from(chunk.view.members.len()).unwrap_or(u8::MAX);
        Redundancy { members, norm: chunk.norm, min: chunk.min }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Replica {
    id: ReplicaId,
    is_member: bool,
    redundancy: Redundancy,
}

/// A chunk with members on some of the servers that were asked about.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Overlap {
    pub chunk: ChunkId,
    pub redundancy: Redundancy,
    /// The number of members on each of the two groups of servers.
    pub members_on: [u8; 2],
}

/// Members and joining replicas by server.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ReplicaIndex {
    servers: BTreeMap<CsId, BTreeMap<ChunkId, Replica>>,
    replicas: u64,
    redundancies: BTreeMap<Redundancy, u64>,
    /// The number of chunks by the two lowest server ids of their members. A single member counts as both.
    lowest_pairs: BTreeMap<(CsId, CsId), u64>,
}

fn lowest_pair(chunk: &ChunkRecord) -> Option<(CsId, CsId)> {
    let servers = || chunk.view.members.iter().map(|m| m.cs);
    let lowest = servers().min()?;
    Some((lowest, servers().filter(|cs| *cs != lowest).min().unwrap_or(lowest)))
}

pub(super) fn decrement<K: Ord>(counts: &mut BTreeMap<K, u64>, key: K) {
    if let Entry::Occupied(mut count) = counts.entry(key) {
        *count.get_mut() -= 1;
        if *count.get() == 0 {
            count.remove();
        }
    }
}

impl ReplicaIndex {
    pub(super) fn insert(&mut self, chunk: ChunkId, record: &ChunkRecord) {
        let redundancy = Redundancy::of(record);
        for m in record.replicas() {
            let replica = Replica { id: m.replica(), is_member: record.view.joiner != Some(m), redundancy };
            self.replicas += u64::from(self.servers.entry(m.cs).or_default().insert(chunk, replica).is_none());
        }
        *self.redundancies.entry(redundancy).or_default() += 1;
        lowest_pair(record).into_iter().for_each(|pair| *self.lowest_pairs.entry(pair).or_default() += 1);
    }

    pub(super) fn remove(&mut self, chunk: ChunkId, record: &ChunkRecord) {
        for m in record.replicas() {
            if let Entry::Occupied(mut replicas) = self.servers.entry(m.cs) {
                self.replicas -= u64::from(replicas.get_mut().remove(&chunk).is_some());
                if replicas.get().is_empty() {
                    replicas.remove();
                }
            }
        }
        decrement(&mut self.redundancies, Redundancy::of(record));
        lowest_pair(record).into_iter().for_each(|pair| decrement(&mut self.lowest_pairs, pair));
    }

    pub(super) fn entries(&self) -> u64 {
        self.replicas + self.lowest_pairs.len() as u64
    }

    /// Returns the servers that have replicas.
    pub fn servers(&self) -> impl ExactSizeIterator<Item = CsId> {
        self.servers.keys().copied()
    }

    /// Returns the number of replicas on a server.
    pub fn count_on(&self, cs: CsId) -> u64 {
        self.servers.get(&cs).map_or(0, |replicas| replicas.len() as u64)
    }

    /// Returns the chunks with a replica on a server, in id order starting at `from`.
    pub fn chunks_on(&self, cs: CsId, from: ChunkId) -> impl DoubleEndedIterator<Item = ChunkId> {
        self.replicas_from(cs, from).map(|(chunk, _)| *chunk)
    }

    /// Returns the id of the chunk's member or joining replica on a server.
    pub fn replica_on(&self, cs: CsId, chunk: ChunkId) -> Option<ReplicaId> {
        Some(self.servers.get(&cs)?.get(&chunk)?.id)
    }

    /// Returns the id of the chunk's member on a server.
    pub fn member_on(&self, cs: CsId, chunk: ChunkId) -> Option<ReplicaId> {
        self.servers.get(&cs)?.get(&chunk).filter(|replica| replica.is_member).map(|replica| replica.id)
    }

    /// Returns the number of chunks with each redundancy.
    pub fn redundancies(&self) -> impl Iterator<Item = (Redundancy, u64)> {
        self.redundancies.iter().map(|(redundancy, chunks)| (*redundancy, *chunks))
    }

    /// Returns false if no chunk has all its members on these servers. That is certain whenever the servers are in one
    /// failure domain, and the time does not depend on the number of chunks.
    pub fn may_have_chunks_within(&self, servers: &BTreeSet<CsId>) -> bool {
        let pairs_of = |cs: &CsId| self.lowest_pairs.range((*cs, *cs)..=(*cs, CsId(u32::MAX)));
        servers.iter().flat_map(pairs_of).any(|((_, second), _)| servers.contains(second))
    }

    /// Returns the chunks that have all their members on these servers, among the first `limit` with any there.
    pub fn chunks_within(&self, servers: &BTreeSet<CsId>, limit: usize) -> impl Iterator<Item = ChunkId> + use<'_> {
        let limit = if self.may_have_chunks_within(servers) { limit } else { 0 };
        let all = self.overlaps([servers, &BTreeSet::new()], ChunkId::NONE).take(limit);
        all.filter(|overlap| overlap.members_on[0] == overlap.redundancy.members).map(|overlap| overlap.chunk)
    }

    /// Returns the chunks with a member on either of two disjoint groups of servers, in id order starting at `from`.
    pub fn overlaps(&self, groups: [&BTreeSet<CsId>; 2], from: ChunkId) -> impl Iterator<Item = Overlap> + use<'_> {
        let (mut sources, mut heads) = (Vec::new(), BinaryHeap::new());
        for (group, cs) in groups.iter().enumerate().flat_map(|(n, servers)| servers.iter().map(move |cs| (n, *cs))) {
            let members = self.replicas_from(cs, from).filter(|(_, replica)| replica.is_member);
            let mut members = members.map(|(chunk, replica)| (*chunk, replica.redundancy));
            heads.extend(members.next().map(|head| Reverse((head, sources.len()))));
            sources.push((group, members));
        }
        std::iter::from_fn(move || {
            let Reverse(((chunk, redundancy), _)) = *heads.peek()?;
            let mut members_on = [0; 2];
            while let Some(mut head) = heads.peek_mut().filter(|head| head.0.0.0 == chunk) {
                let (group, members) = &mut sources[head.0.1];
                members_on[*group] += 1;
                match members.next() {
                    Some(next) => head.0.0 = next,
                    None => _ = PeekMut::pop(head),
                }
            }
            Some(Overlap { chunk, redundancy, members_on })
        })
    }

    fn replicas_from(&self, cs: CsId, from: ChunkId) -> impl DoubleEndedIterator<Item = (&ChunkId, &Replica)> {
        self.servers.get(&cs).into_iter().flat_map(move |replicas| replicas.range(from..))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{InodeId, Member, View, ViewVer};

    fn record(servers: &[u32], joiner: Option<u32>) -> ChunkRecord {
        let member = |cs: u32| Member::new(CsId(cs), ReplicaId(cs));
        let view = View {
            ver: ViewVer(1),
            members: servers.iter().copied().map(member).collect(),
            joiner: joiner.map(member),
        };
        ChunkRecord { ino: InodeId(2), index: 0, norm: 3, min: 1, initial: 3, next_replica_id: 9, minted: vec![], view }
    }

    #[test]
    fn chunks_are_found_by_the_servers_of_their_members() {
        let records = [record(&[3, 1, 2], None), record(&[2, 4], Some(5)), record(&[6], None)];
        let mut index = ReplicaIndex::default();
        (1..).zip(&records).for_each(|(id, record)| index.insert(ChunkId(id), record));
        let set = |ids: &[u32]| ids.iter().copied().map(CsId).collect::<BTreeSet<_>>();
        let within = |ids: &[u32]| index.chunks_within(&set(ids), usize::MAX).map(|c| c.0).collect::<Vec<_>>();
        assert_eq!([within(&[1, 2]), within(&[2, 4]), within(&[1, 2, 3, 6])], [vec![], vec![2], vec![1, 3]]);
        assert!(!index.may_have_chunks_within(&set(&[1, 3, 4, 5])));
        let overlaps = index.overlaps([&set(&[1, 2]), &set(&[3, 5])], ChunkId::NONE);
        assert_eq!(overlaps.map(|o| (o.chunk.0, o.members_on)).collect::<Vec<_>>(), [(1, [2, 1]), (2, [1, 0])]);
        assert_eq!(index.replica_on(CsId(5), ChunkId(2)), Some(ReplicaId(5)));
        assert_eq!(index.member_on(CsId(5), ChunkId(2)), None);

        (1..).zip(&records).for_each(|(id, record)| index.remove(ChunkId(id), record));
        assert_eq!(index, ReplicaIndex::default());
    }
}
