//! Sums the sizes below directories, reading one page of entries at a time.

use crate::path;
use anyhow::{Context, Result};
use client::{ClientAnswer, ClientError, ClientOp, Extent, SnapshotOp};
use session::leader::Leader;
use session::link::Link;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::ControlFlow;
use std::time::Duration;
use types::{ChunkId, InodeId, Layout, View};
use volume_admin::volumes::inventory::{Inventory, has_overlap};
use wire::LeaseKind;
use wire::file_snapshots::SnapshotId;
use wire::names::{Attr, FileKind, MetaError, MetaOp, MetaOutcome};

/// Maximum number of files queried concurrently.
const MAX_IN_FLIGHT: usize = 64;
/// A query for extents waits for as long as a chunk is offline.
const EXTENTS_TIMEOUT: Duration = Duration::from_secs(10);

/// Totals for a file or directory tree.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Sum {
    /// The apparent size, including holes.
    pub bytes: u64,
    /// The space that all replicas and shards use, or 0 if it was not queried.
    pub allocated: u64,
    pub files: u64,
    pub dirs: u64,
}
impl Sum {
    fn add(&mut self, o: Sum) {
        self.bytes += o.bytes;
        self.allocated += o.allocated;
        self.files += o.files;
        self.dirs += o.dirs;
    }
}

/// A directory that is being counted.
struct OpenDir {
    path: Vec<u8>,
    /// Subdirectories that have yet to be counted.
    todo: Vec<(InodeId, Vec<u8>)>,
    sum: Sum,
}

/// Measures paths. A file with several hard links is counted once over all of them.
pub struct Counter<'a> {
    link: &'a mut Link,
    /// Hard-linked files that have already been counted.
    seen: BTreeSet<InodeId>,
    allocated: bool,
    leader: Option<Leader>,
    /// It measures the remaining files once a query for extents has timed out.
    inventory: Option<Inventory>,
    has_estimates: bool,
}

impl Counter<'_> {
    /// With `allocated`, the chunk servers are queried for every file.
    pub fn new(link: &mut Link, allocated: bool) -> Counter<'_> {
        Counter { link, seen: BTreeSet::new(), allocated, leader: None, inventory: None, has_estimates: false }
    }
    /// Returns false if a total is an estimate, because the writer or the servers of a file have not answered.
    pub fn is_exact(&self) -> bool {
        !self.has_estimates
    }
    /// Passes the path, depth and total of `top` and of each directory below it to `visit`, children first, until `visit`
    /// breaks.
    pub fn count(&mut self, top: &str, mut visit: impl FnMut(&[u8], usize, &Sum) -> ControlFlow<()>) -> Result<()> {
        let attr = path::attributes(self.link, top)?;
        let name = if top.len() > 1 { top.trim_end_matches('/') } else { top };
        if attr.kind != FileKind::Dir {
            let _ = visit(name.as_bytes(), 0, &self.count_files(vec![attr])?);
            return Ok(());
        }
        let mut open = vec![self.open(attr.ino, name.into())?];
        while let Some(top) = open.last_mut() {
            if let Some((ino, name)) = top.todo.pop() {
                let path = [top.path.strip_suffix(b"/").unwrap_or(&top.path), b"/", &name].concat();
                let next = self.open(ino, path)?;
                open.push(next);
                continue;
            }
            let Some(done) = open.pop() else { break };
            if visit(&done.path, open.len(), &done.sum).is_break() {
                break;
            }
            if let Some(above) = open.last_mut() {
                above.sum.add(done.sum);
            }
        }
        Ok(())
    }
    /// Counts the files directly inside a directory and collects its subdirectories.
    fn open(&mut self, ino: InodeId, path: Vec<u8>) -> Result<OpenDir> {
        let mut o = OpenDir { path, todo: vec![], sum: Sum { dirs: 1, ..Sum::default() } };
        let mut pages = path::DirReader::of(ino);
        while let Some(mut entries) = pages.next(self.link)? {
            crate::refresh(self.link, &mut entries)?;
            let mut files = vec![];
            for e in entries {
                self.has_estimates |= !e.certain;
                match e.attr.kind {
                    FileKind::Dir => o.todo.push((e.attr.ino, e.name)),
                    _ => files.push(e.attr),
                }
            }
            o.sum.add(self.count_files(files)?);
        }
        o.todo.reverse();
        Ok(o)
    }
    fn count_files(&mut self, files: Vec<Attr>) -> Result<Sum> {
        let mut sum = Sum::default();
        let mut ask = VecDeque::new();
        for a in files {
            if a.nlink > 1 && !self.seen.insert(a.ino) {
                continue;
            }
            sum.files += 1;
            sum.bytes += a.size;
            if self.allocated && a.kind == FileKind::File && a.size > 0 {
                ask.push_back(a);
            }
        }
        sum.allocated = self.query_encoded(&mut ask)? + self.query_allocated(ask)?;
        Ok(sum)
    }
    /// Returns the bytes in the shards of these files. It also measures, and removes, the files that need no other query.
    fn query_encoded(&mut self, files: &mut VecDeque<Attr>) -> Result<u64> {
        let leader = self.leader.take().map_or_else(|| Leader::of(self.link), Ok)?;
        let (inodes, mut sum) = (Vec::from_iter(files.iter().map(|file| file.ino)), 0);
        for file in self.leader.insert(leader).file_encodings(&inodes, None)?.iter().filter(|file| file.encoded > 0) {
            sum += file.stored_bytes;
            // The extents do not tell the blocks of a stripe from those of the replicas over it.
            if has_overlap(file) {
                let replica = Inventory::open(&self.link.at)?.replicated(file.ino, file.layout.chunk_bytes())?;
                sum += replica.bytes * u64::from(file.layout.norm);
            }
            if has_overlap(file) || file.replicated == 0 {
                files.retain(|other| other.ino != file.ino);
            }
        }
        Ok(sum)
    }
    /// Returns the bytes allocated on chunk servers for these files.
    fn query_allocated(&mut self, mut files: VecDeque<Attr>) -> Result<u64> {
        let mut requests = VecDeque::new();
        let mut sum = 0;
        loop {
            while requests.len() < MAX_IN_FLIGHT
                && let Some(Attr { ino, size, .. }) = files.pop_front()
            {
                let info = self.link.submit(ClientOp::Meta { op: MetaOp::Info { ino }, want: LeaseKind::None });
                let runs = self.inventory.is_none().then(|| self.link.submit(extents_without_lease(ino, 0, size)));
                requests.push_back((ino, size, info, runs));
            }
            let Some((ino, size, info, runs)) = requests.pop_front() else { break };
            match self.link.wait(info)? {
                Ok(ClientAnswer::Meta(MetaOutcome::Info { layout, inline: false, chunks, .. })) => {
                    sum += match runs.map_or(Ok(None), |ticket| self.collect_extents(ino, size, ticket))? {
                        Some(runs) => replicated_bytes(layout.chunk_bytes(), &chunks, &runs),
                        None => {
                            self.has_estimates |=
                                chunks.iter().any(|(.., view)| view.members.len() != usize::from(layout.norm));
                            self.measure_on_running_servers(ino, layout)?
                        }
                    };
                }
                // The file is inline, or has been removed since it was listed.
                Ok(_) | Err(ClientError::Meta(MetaError::NotFound)) => {}
                Err(e) => return Err(e).context(format!("failed to query inode {ino}")),
            }
            self.link.submit(ClientOp::Close { ino });
        }
        while self.inventory.is_none() && self.link.outstanding() > MAX_IN_FLIGHT {
            self.link.poll(Duration::from_millis(10))?;
        }
        self.link.take_completed();
        Ok(sum)
    }
    /// Returns all extents of a file, or `None` if its servers do not answer. `ticket` is that of the query for the first ones.
    fn collect_extents(&mut self, ino: InodeId, size: u64, mut ticket: u64) -> Result<Option<Vec<Extent>>> {
        let mut all: Vec<Extent> = Vec::new();
        let (mut offset, mut has_lease) = (0, false);
        loop {
            match self.wait_for_extents(ticket)? {
                None => return Ok(None),
                Some(Ok(ClientAnswer::Extents(more))) => all.extend(more),
                Some(Ok(_) | Err(ClientError::Meta(MetaError::NotFound))) => return Ok(Some(all)),
                Some(Err(e)) if has_lease => return Err(e).context(format!("failed to query inode {ino}")),
                // The servers of earlier releases answer only the holder of a lease.
                Some(Err(_)) => {
                    all.clear();
                    has_lease = true;
                    ticket = self.link.submit(ClientOp::Extents { ino, offset: 0, length: size });
                    continue;
                }
            }
            let end = all.last().map_or(size, |last| last.offset + last.length);
            if has_lease || end >= size || end == offset {
                return Ok(Some(all));
            }
            offset = end;
            ticket = self.link.submit(extents_without_lease(ino, offset, size));
        }
    }
    /// After one query has timed out, no other is waited for.
    fn wait_for_extents(&mut self, ticket: u64) -> Result<Option<Result<ClientAnswer, ClientError>>> {
        let limit = if self.inventory.is_some() { Duration::ZERO } else { EXTENTS_TIMEOUT };
        self.link.wait_at_most(ticket, limit)
    }
    /// A chunk that no running server has counts as full.
    fn measure_on_running_servers(&mut self, ino: InodeId, layout: Layout) -> Result<u64> {
        let inventory = self.inventory.take().map_or_else(|| Inventory::open(&self.link.at), Ok)?;
        let replica = self.inventory.insert(inventory).replicated(ino, layout.chunk_bytes())?;
        self.has_estimates |= !replica.is_exact;
        Ok(replica.bytes * u64::from(layout.norm))
    }
}

/// A lease would interrupt the file's writer, and wait for as long as one of its writes is blocked.
fn extents_without_lease(ino: InodeId, offset: u64, size: u64) -> ClientOp {
    ClientOp::Snapshot(SnapshotOp::Extents { snapshot: SnapshotId::current(ino), offset, length: size - offset })
}

/// Returns the bytes used by all replicas: each data extent counts once per member of its chunk.
fn replicated_bytes(chunk: u64, chunks: &[(u32, ChunkId, View)], runs: &[Extent]) -> u64 {
    let many: BTreeMap<u64, u64> = chunks.iter().map(|c| (u64::from(c.0), c.2.members.len() as u64)).collect();
    let members = |index: u64| many.get(&index).copied().unwrap_or(0);
    let mut sum = 0;
    for r in runs.iter().filter(|r| r.data) {
        let (mut at, end) = (r.offset, r.offset + r.length);
        while at < end {
            let n = (chunk - at % chunk).min(end - at);
            let blocks = n.div_ceil(u64::from(types::BLOCK)) * u64::from(types::BLOCK);
            sum += blocks * members(at / chunk);
            at += n;
        }
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{CsId, Member, ReplicaId};

    #[test]
    fn each_replica_counts_and_holes_do_not() {
        let view =
            |n: u32| View { members: (1..=n).map(|i| Member::new(CsId(i), ReplicaId(i))).collect(), ..View::default() };
        let chunks = [(0, ChunkId(7), view(3)), (2, ChunkId(9), view(2))];
        let run = |offset, length, data| Extent { offset, length, data };
        let chunk = 1 << 20;
        assert_eq!(replicated_bytes(chunk, &chunks, &[run(0, 100, true)]), 3 * 4096);
        assert_eq!(replicated_bytes(chunk, &chunks, &[run(0, chunk, false)]), 0);
        assert_eq!(replicated_bytes(chunk, &chunks, &[run(0, 8192, true), run(8192, chunk, false)]), 3 * 8192);
        assert_eq!(
            replicated_bytes(chunk, &chunks, &[run(chunk - 4096, 2 * chunk, true)]),
            3 * 4096 + 2 * (chunk - 4096)
        );
    }
}
