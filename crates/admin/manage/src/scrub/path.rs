//! Scrubs every replica and shard of a file or directory tree, and of the files from which those read.

use super::sources::{self, Dependencies, Located};
use crate::files::tree::Entry;
use crate::{Observer, holders};
use anyhow::{Result, bail};
use client::{ClientAnswer, ClientOp};
use serde::Serialize;
use session::link::Link;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;
use transfer::path::attributes;
use types::{ChunkId, CsId, InodeId, Member, ReplicaId};
use wire::file_snapshots::SnapshotId;
use wire::holders::DataHolder;
use wire::integrity::{ChunkScrub, ReplicaComparison};
use wire::names::FileKind;
use wire::stripes::shard_number;

/// Maximum number of replicas scrubbed concurrently.
const MAX_IN_FLIGHT: usize = 64;
/// Number of files whose chunks are tracked at a time.
const FILES_PER_BATCH: usize = 256;
/// Maximum number of times that views are fetched again to pick up new members.
const MAX_ROUNDS: usize = 5;

/// The results of this scrub only, as opposed to the servers' cumulative counters.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Total {
    pub files: u64,
    /// Files that were removed during the scrub.
    pub removed_files: u64,
    /// The bases of clones, the snapshot stores and the deleted files that were scrubbed in addition.
    pub dependencies: u64,
    pub chunks: u64,
    /// Chunks and stripes that are lost, or have too few usable replicas or shards.
    pub unreadable_chunks: u64,
    pub replicas: u64,
    pub checked: u64,
    pub corrupt: u64,
    pub repaired: u64,
    pub superseded: u64,
    pub pending: u64,
    pub lost: u64,
    pub discarded_replicas: u64,
    pub compared: u64,
    pub differing: u64,
    /// Chunks whose replicas could not all be compared.
    pub not_compared: u64,
}
impl Total {
    fn add(&mut self, l: &ChunkScrub) {
        self.replicas += 1;
        self.checked += l.checked;
        self.corrupt += l.found;
        self.repaired += l.mended;
        self.superseded += l.overtaken;
        self.pending += l.pending;
        self.lost += l.lost;
        self.discarded_replicas += u64::from(l.given_up);
        self.compared += u64::from(matches!(l.compared, ReplicaComparison::Same | ReplicaComparison::Differ));
        self.differing += u64::from(l.compared == ReplicaComparison::Differ);
        self.not_compared += u64::from(l.compared == ReplicaComparison::NotNow);
    }
}

pub struct PathProgress<'a> {
    pub totals: &'a Total,
    pub bytes_done: u64,
    /// It grows while directories are read.
    pub bytes_found: u64,
}

/// A chunk server that did not respond, or whose replicas kept changing.
#[derive(Clone, Debug)]
pub struct MissingServer {
    pub id: CsId,
    pub address: Option<String>,
    /// The number of its replicas that were not scrubbed.
    pub chunks: u64,
}

#[derive(Clone, Debug)]
pub struct PathReport {
    pub totals: Total,
    pub missing: Vec<MissingServer>,
}

impl PathReport {
    pub fn is_complete(&self) -> bool {
        self.missing.is_empty() && self.totals.not_compared == 0 && self.totals.pending == 0
    }

    pub fn is_healthy(&self) -> bool {
        let Total { lost, pending, unreadable_chunks, differing, .. } = self.totals;
        lost + pending + unreadable_chunks + differing == 0
    }
}

/// The scrub progress of one chunk.
#[derive(Default)]
struct Chunk {
    bytes: u64,
    /// For a stripe, the ids tell only the number of each shard.
    members: Vec<Member>,
    data_shards: Option<u8>,
    /// Replicas that have been scrubbed. `unresponsive` holds the servers that did not reply.
    done: BTreeSet<Member>,
    unresponsive: BTreeSet<CsId>,
    /// Those of `done` that are unclean or corrupt as a whole.
    unusable: BTreeSet<Member>,
    /// The members whose replicas do not exist, because they have never been written.
    unwritten: BTreeSet<Member>,
}
impl Chunk {
    fn is_member(&self, member: Member, found: ReplicaId) -> bool {
        match self.data_shards.is_some() {
            true => found.0 > 0 && shard_number(found) == shard_number(member.replica()),
            false => found == member.replica(),
        }
    }
    /// Returns the members that have yet to be scrubbed.
    fn remaining(&self) -> Vec<Member> {
        self.unscrubbed().filter(|member| !self.unresponsive.contains(&member.cs)).collect()
    }
    /// A chunk that no member has written has nothing to scrub.
    fn unscrubbed(&self) -> impl Iterator<Item = Member> {
        let is_empty = self.data_shards.is_none() && self.members.iter().all(|member| self.unwritten.contains(member));
        self.members.iter().copied().filter(move |member| !is_empty && !self.done.contains(member))
    }
    /// Whether too few members can serve reads, even if those that could not be scrubbed are intact.
    fn is_unreadable(&self) -> bool {
        let usable = self.members.iter().filter(|member| !self.unusable.contains(member)).count();
        usable < self.data_shards.unwrap_or(1).into()
    }
    /// Returns the servers whose replicas could not be scrubbed.
    fn missing(&self) -> impl Iterator<Item = CsId> {
        self.unscrubbed().map(|member| member.cs)
    }
}

struct PathScrub<'a> {
    observer: &'a dyn Observer,
    dependencies: Dependencies,
    on_progress: &'a mut dyn FnMut(&PathProgress),
    bytes_done: u64,
    bytes_found: u64,
    total: Total,
    /// Per server, the number of replicas that were not scrubbed because it did not reply or the view kept changing.
    missing: BTreeMap<CsId, u64>,
    seen: BTreeSet<InodeId>,
}

/// Scrubs everything at and below `path`.
pub(super) fn inspect(
    link: &mut Link,
    observer: &dyn Observer,
    path: &str,
    on_progress: &mut dyn FnMut(&PathProgress),
) -> Result<PathReport> {
    let root = Entry::new(&attributes(link, path)?, path.into());
    let mut scrub = PathScrub {
        dependencies: Dependencies::default(),
        observer,
        on_progress,
        bytes_done: 0,
        bytes_found: 0,
        total: Total::default(),
        missing: BTreeMap::new(),
        seen: BTreeSet::new(),
    };
    _ = holders::walk_own(link, root, |link, entries| scrub.scrub_entries(link, entries).map(ControlFlow::Continue))?;
    scrub.scrub_dependencies(link)?;
    scrub.report(link)
}

impl PathScrub<'_> {
    fn scrub_entries(&mut self, link: &mut Link, entries: &[Entry]) -> Result<()> {
        let mut files = Vec::new();
        let mut others = Vec::new();
        let is_new = |entry: &&Entry| !entry.has_other_names || self.seen.insert(entry.ino);
        for entry in entries.iter().filter(|entry| entry.kind == FileKind::File).filter(is_new) {
            match entry.unlisted.map(|(holder, _)| holder) {
                None => files.push(entry.ino),
                Some(
                    DataHolder::Volume
                    | DataHolder::File
                    | DataHolder::DeletedVolume
                    | DataHolder::OpenDeletedFile
                    | DataHolder::DirectorySnapshot,
                ) => others.push(entry.ino),
                // They are scrubbed at the end, once for all files that read from them.
                Some(DataHolder::CsnapStore | DataHolder::CloneBase) => {}
                // These share the chunks of their file.
                Some(DataHolder::Snapshot | DataHolder::BackupSnapshot | DataHolder::MirrorSnapshot) => {}
                Some(DataHolder::Removal) => {}
            }
        }
        self.total.files += files.len() as u64;
        self.total.dependencies += others.len() as u64;
        for batch in files.chunks(FILES_PER_BATCH) {
            self.total.removed_files += self.scrub_files(link, batch)?;
        }
        others.chunks(FILES_PER_BATCH).try_for_each(|batch| self.scrub_files(link, batch).map(drop))
    }

    /// Returns the number of files that had been removed.
    fn scrub_files(&mut self, link: &mut Link, files: &[InodeId]) -> Result<u64> {
        self.dependencies.add_files(link, files)?;
        self.scrub_sources(link, files.iter().copied().map(SnapshotId::current).collect())
    }

    /// Scrubs the bases and snapshot stores from which the scrubbed files read.
    fn scrub_dependencies(&mut self, link: &mut Link) -> Result<()> {
        let sources = std::mem::take(&mut self.dependencies).into_sources();
        self.total.dependencies += sources.len() as u64;
        sources.chunks(FILES_PER_BATCH).try_for_each(|batch| self.scrub_sources(link, batch.to_vec()).map(drop))
    }

    /// Scrubs all chunks of these sources, including members that join during the scrub. Returns the number of sources that
    /// had been removed.
    fn scrub_sources(&mut self, link: &mut Link, mut open: Vec<SnapshotId>) -> Result<u64> {
        let (mut known, mut removed) = (BTreeMap::<ChunkId, Chunk>::new(), 0);
        for round in 0..MAX_ROUNDS {
            let gone = self.locate(link, &mut open, &mut known)?;
            if round == 0 {
                removed = gone;
                self.total.chunks += known.len() as u64;
            }
            let left: Vec<(ChunkId, Member)> =
                known.iter().flat_map(|(c, k)| k.remaining().into_iter().map(|m| (*c, m))).collect();
            if left.is_empty() {
                break;
            }
            self.scrub_replicas(link, left, &mut known)?;
        }
        for cs in known.values().flat_map(Chunk::missing) {
            *self.missing.entry(cs).or_default() += 1;
        }
        self.total.unreadable_chunks += known.values().filter(|chunk| chunk.is_unreadable()).count() as u64;
        Ok(removed)
    }

    /// Fetches the chunks and views of `sources`, and drops those that were removed or have no chunks. Returns the number of
    /// removed ones.
    fn locate(
        &mut self,
        link: &mut Link,
        sources: &mut Vec<SnapshotId>,
        known: &mut BTreeMap<ChunkId, Chunk>,
    ) -> Result<u64> {
        let (all, mut gone, mut found) = (sources::locate(link, sources)?, 0, BTreeSet::new());
        for (source, located) in std::mem::take(sources).into_iter().zip(all) {
            gone += u64::from(located.is_none());
            let located = located.unwrap_or_default();
            sources.extend((!located.is_empty()).then_some(source));
            for Located { id, members, data_shards, bytes } in located {
                let chunk = known.entry(id).or_default();
                (chunk.members, chunk.data_shards, chunk.bytes) = (members, data_shards, bytes);
                self.bytes_found += chunk.remaining().len() as u64 * bytes;
                found.insert(id);
            }
        }
        // The others have since been truncated, removed or converted.
        known.retain(|id, _| found.contains(id));
        Ok(gone)
    }

    /// Scrubs these replicas with bounded concurrency.
    fn scrub_replicas(
        &mut self,
        link: &mut Link,
        mut left: Vec<(ChunkId, Member)>,
        known: &mut BTreeMap<ChunkId, Chunk>,
    ) -> Result<()> {
        let mut requests = BTreeMap::new();
        while !left.is_empty() || !requests.is_empty() {
            while let (true, Some((chunk, m))) = (requests.len() < MAX_IN_FLIGHT, left.last().copied()) {
                left.pop();
                let t = link.submit(ClientOp::Inspect { cs: m.cs, chunk });
                requests.insert(t, (chunk, m));
            }
            self.observer.check_cancelled()?;
            link.poll(Duration::from_millis(50))?;
            (self.on_progress)(&PathProgress {
                totals: &self.total,
                bytes_done: self.bytes_done,
                bytes_found: self.bytes_found,
            });
            for (t, a) in link.take_completed() {
                let Some((id, m)) = requests.remove(&t) else { continue };
                let ClientAnswer::Inspected { look, silent } = a? else { bail!("unexpected reply to a scrub request") };
                let Some(chunk) = known.get_mut(&id) else { continue };
                self.bytes_done += chunk.bytes;
                // A scrub that has stalled has not read everything, unless it only waits for repairs.
                let silent = silent || !look.ended && look.pending == 0;
                if silent {
                    chunk.unresponsive.insert(m.cs);
                }
                if !silent && look.copy == ReplicaId::default() && !look.given_up {
                    chunk.unwritten.insert(m);
                }
                let is_member = chunk.is_member(m, look.copy);
                if is_member || look.found > 0 {
                    self.total.add(&look);
                }
                // If the server has a different replica or none, the next round's view shows whether this one still
                // matters.
                if !silent && is_member {
                    chunk.done.insert(m);
                    chunk.unusable.extend(look.given_up.then_some(m));
                }
            }
        }
        Ok(())
    }

    fn report(self, link: &mut Link) -> Result<PathReport> {
        let servers = if self.missing.is_empty() { vec![] } else { link.status()?.cs };
        let describe = |(id, chunks)| MissingServer {
            id,
            address: servers.iter().find(|server| server.id == id).map(|server| server.addr.clone()),
            chunks,
        };
        Ok(PathReport { totals: self.total, missing: self.missing.into_iter().map(describe).collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::ReplicaId;

    #[test]
    fn a_chunk_needs_one_usable_replica_and_a_stripe_its_number_of_data_shards() {
        let members = Vec::from([1, 2, 3].map(|n| Member::new(CsId(n), ReplicaId(n))));
        let is_unreadable = |data_shards, unusable: usize| {
            let unusable = members[..unusable].iter().copied().collect();
            Chunk { members: members.clone(), data_shards, unusable, ..Chunk::default() }.is_unreadable()
        };
        assert_eq!([is_unreadable(None, 2), is_unreadable(None, 3)], [false, true]);
        assert_eq!([is_unreadable(Some(2), 1), is_unreadable(Some(2), 2)], [false, true]);
        assert!(Chunk::default().is_unreadable(), "a lost chunk has no members");
    }

    #[test]
    fn new_replicas_are_scrubbed_and_removed_ones_are_not_reported_missing() {
        let m = |cs, replica| Member::new(CsId(cs), ReplicaId(replica));
        let mut c = Chunk { members: vec![m(1, 1), m(2, 2), m(3, 3)], ..Chunk::default() };
        c.done.extend([m(1, 1), m(2, 2)]);
        c.unresponsive.insert(CsId(3));
        assert!(c.remaining().is_empty());
        assert_eq!(c.missing().collect::<Vec<_>>(), [CsId(3)]);
        // The unresponsive member is replaced, and the first server gets a new replica.
        c.members = vec![m(1, 5), m(2, 2), m(4, 4)];
        assert_eq!(c.remaining(), [m(1, 5), m(4, 4)]);
        c.done.extend([m(1, 5), m(4, 4)]);
        assert_eq!((c.remaining().len(), c.missing().count()), (0, 0));
    }
}
