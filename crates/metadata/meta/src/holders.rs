//! Lists the files that a directory needs without having entries for them, and everything that a directory stores. Each page is a
//! bounded amount of work. See `docs/internals/protocols/holders.md`.

use crate::budget::Budget;
use meta_state::{Place, ROOT, State, VolumeDirectories};
use std::collections::BTreeMap;
use types::{ChunkId, InodeId};
use wire::holders::{DataHolder, HolderMsg, SpaceOwner, StoredChunk, StoredFile, StripeContent, UnlistedFile};
use wire::names::FileKind;
use wire::volume::backups::is_backup_base;

/// The files, chunks, snapshots and directories that one page examines.
const PAGE_BUDGET: usize = 4096;
/// Examining a file reads several rows.
const FILE_COST: usize = 3;

/// Returns `None` for a message that is not meant for the leader.
pub(crate) fn answer(state: &State, request: &HolderMsg) -> Option<HolderMsg> {
    match *request {
        HolderMsg::ListUnlisted { top, after } => Some(list_unlisted(state, top, after)),
        HolderMsg::ListStored { top, from } => Some(StoredPage::new(state, top).list(from)),
        _ => None,
    }
}

fn list_unlisted(state: &State, top: InodeId, mut after: InodeId) -> HolderMsg {
    let directories = state.volume_directories();
    let may_have_snapshots = state.has_snapshots_near(top);
    let mut files = Vec::new();
    for _ in 0..PAGE_BUDGET / FILE_COST {
        let Some(ino) = state.next_unlisted_candidate(may_have_snapshots, after) else {
            return HolderMsg::Unlisted { files, next: None };
        };
        after = ino;
        let holder = state.holder_of(&directories, ino);
        if state.is_unlisted_in(top, ino, holder)
            && let Some(inode) = state.inode(ino).filter(|inode| inode.attr.kind == FileKind::File)
        {
            files.push(UnlistedFile { ino, holder, size: inode.attr.size, layout: inode.layout });
        }
    }
    HolderMsg::Unlisted { files, next: Some(after) }
}

struct StoredPage<'a> {
    state: &'a State,
    top: InodeId,
    directories: VolumeDirectories,
    budget: Budget,
    /// For each directory, the subdirectory of `top` that contains it.
    branches: BTreeMap<InodeId, InodeId>,
    /// For each marked directory, whether only backups have taken its snapshots.
    only_backed_up: BTreeMap<InodeId, bool>,
}

impl StoredPage<'_> {
    fn new(state: &State, top: InodeId) -> StoredPage<'_> {
        StoredPage {
            state,
            top,
            directories: state.volume_directories(),
            budget: Budget::new(PAGE_BUDGET),
            branches: BTreeMap::new(),
            only_backed_up: BTreeMap::new(),
        }
    }

    fn list(mut self, from: (InodeId, u32)) -> HolderMsg {
        let mut files = Vec::new();
        let mut next = Some(from);
        while let Some((ino, first)) = next.filter(|_| !self.budget.is_spent()) {
            self.budget.charge(FILE_COST);
            let mut rest = None;
            if let Some(owner) = self.owner_of(ino) {
                let file;
                (file, rest) = self.describe(ino, owner, first);
                files.extend((!file.chunks.is_empty()).then_some(file));
            }
            next = match rest {
                Some(index) => Some((ino, index)),
                None => self.state.next_stored_file(ino).map(|ino| (ino, 0)),
            };
        }
        HolderMsg::Stored { files, next }
    }

    /// Returns `None` if the file is not below `top`. One whose directory has been removed belongs to the root.
    fn owner_of(&mut self, ino: InodeId) -> Option<SpaceOwner> {
        let Some(home) = self.state.home_of(ino).filter(|home| self.state.is_within(self.top, *home)) else {
            return (self.top == ROOT).then_some(SpaceOwner::Directory(ROOT));
        };
        Some(match self.directories.holder_in(home) {
            DataHolder::File => SpaceOwner::Directory(self.branch_of(home)),
            _ => SpaceOwner::File(ino),
        })
    }

    fn branch_of(&mut self, home: InodeId) -> InodeId {
        let mut directory = home;
        let mut passed = Vec::new();
        let branch = loop {
            if let Some(known) = self.branches.get(&directory) {
                break *known;
            }
            passed.push(directory);
            match self.state.parent_of(directory).filter(|_| directory != self.top && passed.len() < PAGE_BUDGET) {
                Some(parent) if parent == self.top => break directory,
                Some(parent) => directory = parent,
                None => break self.top,
            }
        };
        self.budget.charge(passed.len());
        self.branches.extend(passed.into_iter().map(|directory| (directory, branch)));
        branch
    }

    /// Returns the file with its chunks from the index `first` on, and the index at which the budget has run out.
    fn describe(&mut self, ino: InodeId, owner: SpaceOwner, first: u32) -> (StoredFile, Option<u32>) {
        let state = self.state;
        let holder = state.holder_of(&self.directories, ino);
        let newest_shared = state.newest_shared_chunk(ino, holder);
        let snapshots = state.snapshots_of(ino).map(|snapshot| {
            let holder = state.holder_of_snapshot(ino, &snapshot);
            (snapshot.id, self.refine(ino, holder))
        });
        let snapshots = Vec::from_iter(snapshots);
        self.budget.charge(snapshots.len());
        let mut file = StoredFile { owner, holder: self.refine(ino, holder), snapshots, chunks: Vec::new() };
        let mut place = state.next_place(ino, first);
        while let Some(current) = place.filter(|_| file.chunks.is_empty() || !self.budget.is_spent()) {
            self.budget.charge(1);
            file.chunks.extend(chunks_at(state, current, newest_shared));
            place = current.index.checked_add(1).and_then(|index| state.next_place(ino, index));
        }
        (file, place.map(|place| place.index))
    }

    /// Tells the snapshots that a backup takes of a directory from those of its users.
    fn refine(&mut self, ino: InodeId, holder: DataHolder) -> DataHolder {
        if holder != DataHolder::DirectorySnapshot {
            return holder;
        }
        let state = self.state;
        let are_backups = |directory: InodeId| {
            let mut snapshots = state.snapshots_of(directory).peekable();
            snapshots.peek().is_some() && snapshots.all(|snapshot| is_backup_base(&snapshot.name))
        };
        let owners = state.content_owners(ino);
        let is_for_backups = !owners.is_empty()
            && owners.into_iter().all(|owner| *self.only_backed_up.entry(owner).or_insert_with(|| are_backups(owner)));
        if is_for_backups { DataHolder::BackupSnapshot } else { holder }
    }
}

fn chunks_at(state: &State, place: Place, newest_shared: ChunkId) -> impl Iterator<Item = StoredChunk> {
    let replicated = place.chunk.and_then(|(id, _)| {
        let members = state.chunk(id)?.view.members;
        Some(StoredChunk { id, members, is_shared: id <= newest_shared, stripe: None })
    });
    let encoded = place.stripe.and_then(|id| {
        let record = state.stripe(id)?;
        let content = StripeContent { blocks: record.built.content_blocks, old_blocks: record.built.old_blocks };
        let members = record.shards.into_iter().filter(|shard| shard.cs.is_some()).collect();
        Some(StoredChunk { id, members, is_shared: record.origin.chunk <= newest_shared, stripe: Some(content) })
    });
    replicated.into_iter().chain(encoded)
}
