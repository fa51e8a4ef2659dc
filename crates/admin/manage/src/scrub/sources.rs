//! Finds what reading a file needs: its own chunks and stripes, its csnap store, and the bases of a clone at any depth.

use anyhow::{Context, Result, bail};
use client::{ClientAnswer, ClientError, ClientOp};
use csnap_engine::{ENGINES, registry};
use csnap_store::StoreId;
use session::link::Link;
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, InodeId, Member};
use volume_admin::snapshots::damage;
use volume_admin::volumes;
use wire::LeaseKind;
use wire::file_snapshots::{Base, Query, Reply, SnapshotId, SnapshotMap};
use wire::names::{MetaError, MetaOp, MetaOutcome};
use wire::stripes::{StripeLocation, shard_id};
use wire::volume::{MARKS_XATTR, Marks};

/// A chunk or a stripe.
pub(super) struct Located {
    pub id: ChunkId,
    /// For a stripe, the ids tell only the number of each shard. Lost data has none.
    pub members: Vec<Member>,
    /// The number of data shards, if it is a stripe.
    pub data_shards: Option<u8>,
    /// The most bytes in one replica or shard.
    pub bytes: u64,
}

fn submit(link: &mut Link, op: MetaOp) -> u64 {
    link.submit(ClientOp::Meta { op, want: LeaseKind::None })
}

fn map(snapshot: SnapshotId, first: u32) -> MetaOp {
    MetaOp::Snapshots(Box::new(Query::Map { snapshot, first }))
}

fn wait(link: &mut Link, ticket: u64) -> Result<Result<MetaOutcome, MetaError>> {
    match link.wait(ticket)? {
        Ok(ClientAnswer::Meta(outcome)) => Ok(Ok(outcome)),
        Ok(other) => bail!("unexpected reply from the cluster: {other:?}"),
        Err(ClientError::Meta(e)) => Ok(Err(e)),
        Err(e) => Err(e.into()),
    }
}

fn bytes_at(index: u32, size: u64, chunk_log2: u8) -> u64 {
    size.saturating_sub(u64::from(index) << chunk_log2).min(1 << chunk_log2)
}

fn add_page(all: &mut Vec<Located>, page: SnapshotMap, stripes: Vec<StripeLocation>) {
    let bytes = |index| bytes_at(index, page.size, page.chunk_log2);
    for chunk in page.chunks {
        all.push(Located { id: chunk.chunk, members: chunk.members, data_shards: None, bytes: bytes(chunk.index) });
    }
    for stripe in stripes {
        let shards = stripe.servers.iter().enumerate().filter(|(_, cs)| cs.is_some());
        let members = shards.map(|(number, cs)| Member::new(*cs, shard_id(0, number))).collect();
        let data = stripe.geometry.scheme.data;
        let bytes = bytes(stripe.index) / u64::from(data);
        all.push(Located { id: stripe.stripe, members, data_shards: Some(data), bytes });
    }
}

/// Returns the chunks and stripes of each source, or `None` for one that has been removed. Those of a file's current content
/// also hold the old content of its native snapshots.
pub(super) fn locate(link: &mut Link, sources: &[SnapshotId]) -> Result<Vec<Option<Vec<Located>>>> {
    let tickets = Vec::from_iter(sources.iter().map(|source| submit(link, map(*source, 0))));
    let read = |(source, ticket): (&SnapshotId, u64)| {
        let context = || format!("failed to query inode {}", source.ino);
        let mut located = read_pages(link, *source, ticket).with_context(context)?;
        if let Some(located) = located.as_mut().filter(|_| source.id != SnapshotId::CURRENT) {
            add_omitted_members(link, source.ino, located).with_context(context)?;
        }
        Ok(located)
    };
    sources.iter().zip(tickets).map(read).collect()
}

/// The map of a snapshot omits the members from which it must not be read yet. That of the current content has them all.
fn add_omitted_members(link: &mut Link, ino: InodeId, located: &mut [Located]) -> Result<()> {
    let current = SnapshotId::current(ino);
    let ticket = submit(link, map(current, 0));
    let all = match read_pages(link, current, ticket) {
        // The current content of a base may be quarantined, or outside the key's scope.
        Err(e) if e.is::<MetaError>() => return Ok(()),
        result => result?.into_iter().flatten(),
    };
    let mut members = BTreeMap::from_iter(all.map(|chunk| (chunk.id, chunk.members)));
    for chunk in located {
        if let Some(members) = members.remove(&chunk.id) {
            chunk.members = members;
        }
    }
    Ok(())
}

fn read_pages(link: &mut Link, source: SnapshotId, mut ticket: u64) -> Result<Option<Vec<Located>>> {
    let mut all = Vec::new();
    loop {
        let (page, stripes) = match wait(link, ticket)? {
            Ok(MetaOutcome::Snapshots(reply)) => match *reply {
                Reply::Map(page) => (page, Vec::new()),
                Reply::MapWithStripes(page, stripes) => (page, stripes),
                other => bail!("unexpected reply from the cluster: {other:?}"),
            },
            // A leader of release 0.2 has no maps, and no stripes either.
            Err(MetaError::LevelTooLow) => {
                ticket = submit(link, MetaOp::Info { ino: source.ino });
                continue;
            }
            Ok(MetaOutcome::Info { attr, layout, chunks, .. }) => {
                let located = chunks.into_iter().map(|(index, id, view)| {
                    let bytes = bytes_at(index, attr.size, layout.chunk_log2);
                    Located { id, members: view.members, data_shards: None, bytes }
                });
                return Ok(Some(located.collect()));
            }
            Ok(other) => bail!("unexpected reply from the cluster: {other:?}"),
            Err(MetaError::NotFound) => return Ok(None),
            Err(e) => return Err(e.into()),
        };
        let end = page.end;
        add_page(&mut all, page, stripes);
        if end == u32::MAX {
            return Ok(Some(all));
        }
        ticket = submit(link, map(source, end));
    }
}

/// Returns the base of a snapshot, or `None` if the snapshot has been deleted in the meantime.
fn base_of(link: &mut Link, snapshot: SnapshotId) -> Result<Option<Option<Base>>> {
    match damage::native_base(link, snapshot) {
        Err(e) if e.downcast_ref() == Some(&MetaError::NotFound) => Ok(None),
        result => result.map(Some),
    }
}

/// The other files from which the scrubbed files read.
#[derive(Default)]
pub(super) struct Dependencies {
    /// The newest snapshot that is needed of each file, which has all the chunks of the older ones.
    needed: BTreeMap<InodeId, u32>,
    /// The native snapshots whose own bases are known.
    followed: BTreeSet<SnapshotId>,
    /// The files with snapshots or marks that are scrubbed as a whole. No other file can be a dependency.
    covered: BTreeSet<InodeId>,
}

impl Dependencies {
    /// Records what these files need, which the caller scrubs.
    pub fn add_files(&mut self, link: &mut Link, files: &[InodeId]) -> Result<()> {
        let mut ask = |&ino: &InodeId| {
            let list = submit(link, MetaOp::Snapshots(Box::new(Query::List { ino })));
            (ino, list, submit(link, MetaOp::Getxattr { ino, name: MARKS_XATTR.into() }))
        };
        for (ino, list, marks) in Vec::from_iter(files.iter().map(&mut ask)) {
            let context = || format!("failed to find the snapshots and the base of inode {ino}");
            let (list, marks) = (wait(link, list)?, wait(link, marks)?);
            self.add_native(link, ino, list).with_context(context)?;
            self.add_csnap(link, ino, marks).with_context(context)?;
        }
        Ok(())
    }

    fn add_native(&mut self, link: &mut Link, ino: InodeId, list: Result<MetaOutcome, MetaError>) -> Result<()> {
        let listing = match list {
            Ok(MetaOutcome::Snapshots(reply)) => match *reply {
                Reply::List(listing) => listing,
                other => bail!("unexpected reply from the cluster: {other:?}"),
            },
            Ok(other) => bail!("unexpected reply from the cluster: {other:?}"),
            Err(MetaError::NotFound | MetaError::LevelTooLow) => return Ok(()),
            Err(e) => return Err(e.into()),
        };
        self.covered.extend((!listing.snapshots.is_empty()).then_some(ino));
        // A file gets its base before its first snapshot. After it is flattened, its older snapshots still read from that.
        let mut base = listing.base;
        for listed in listing.snapshots.iter().filter(|_| listing.base.is_none()) {
            if let Some(found) = base_of(link, SnapshotId { ino, id: listed.snapshot.id })? {
                base = found;
                break;
            }
        }
        while let Some(snapshot) = base.map(|base| base.snapshot).filter(|snapshot| self.followed.insert(*snapshot)) {
            self.need(snapshot);
            base = base_of(link, snapshot)?.flatten();
        }
        Ok(())
    }

    fn add_csnap(&mut self, link: &mut Link, ino: InodeId, marks: Result<MetaOutcome, MetaError>) -> Result<()> {
        let mut marks = match marks {
            Ok(MetaOutcome::Body(value)) => Marks::decode(&value),
            Ok(_) | Err(MetaError::NoAttr | MetaError::NotFound) => return Ok(()),
            Err(e) => return Err(e.into()),
        };
        self.covered.insert(ino);
        let (mut file, mut seen) = (ino, BTreeSet::from([ino]));
        loop {
            for store in marks.origin.into_iter().chain(marks.clone.map(|(store, _)| store)) {
                self.need(SnapshotId::current(registry::store_inode(link, StoreId(store))?));
            }
            if marks.clone.is_none() {
                return Ok(());
            }
            // A csnap snapshot reads from its origin whatever has not been overwritten there.
            file = ENGINES.stores.base_volume(link, file)?.context("its snapshot store does not name its origin")?;
            if !seen.insert(file) {
                return Ok(());
            }
            self.need(SnapshotId::current(file));
            marks = volumes::marks(link, file)?;
        }
    }

    fn need(&mut self, SnapshotId { ino, id }: SnapshotId) {
        let newest = self.needed.entry(ino).or_default();
        *newest = id.max(*newest);
    }

    /// Returns what is needed and has not been scrubbed.
    pub fn into_sources(self) -> Vec<SnapshotId> {
        let rest = self.needed.into_iter().filter(|(ino, _)| !self.covered.contains(ino));
        rest.map(|(ino, id)| SnapshotId { ino, id }).collect()
    }
}
