//! The snapshots of directories. See `docs/internals/protocols/directory-snapshots.md`.
//!
//! A directory's snapshots are native snapshots of its inode, which gives them names, schedules and a place in the ledger. The
//! namespace keeps the old rows of its tree. The [`content`] of a file gets a native snapshot just before it changes.

mod content;
mod query;

pub use content::Content;

use crate::kv::Kv;
use crate::namespace::{self, ROOT};
use crate::router::State;
use crate::table::{self, system};
use types::InodeId;
use wire::directory_snapshots::{DIRECTORY_SNAPSHOTS_LEVEL, PREFIXES, SNAPSHOTS_NAME, is_in_snapshot};
use wire::file_snapshots::{Change, Refusal};
use wire::holders::HOLDERS_LEVEL;
use wire::locks::LockResult;
use wire::names::{FileKind, MetaError, MetaOp, MetaOutcome};
use wire::volume::backups::is_backup_base;

/// The most snapshots of all directories together, times the number of restores that the cluster's files date from. Most
/// prefixes stay free, so one is not used again soon.
const PREFIXES_MAX: usize = PREFIXES as usize / 4;
/// The steps of a `Reap` that the deletion of one file's native snapshot counts as.
const STEPS_PER_FILE: usize = 4;

impl<K: Kv> State<K> {
    /// Whether the inode is a directory, and the feature level lets directories have snapshots.
    pub fn is_snapshot_directory(&self, ino: InodeId) -> bool {
        namespace::live(&self.kv, ino).is_some_and(|inode| inode.kind == FileKind::Dir)
            && self.feature_level() >= DIRECTORY_SNAPSHOTS_LEVEL
    }

    /// Whether renames and links cannot cross the directory's boundary.
    pub fn is_marked(&self, directory: InodeId) -> bool {
        self.namespace.history.is_marked(directory)
    }

    /// Whether a directory is marked, and the files that it shares with others have been found. A snapshot needs that first.
    pub fn is_fully_marked(&self, directory: InodeId) -> bool {
        self.namespace.history.is_fully_marked(directory)
    }

    pub fn marked_directories(&self) -> impl Iterator<Item = InodeId> {
        self.namespace.history.marked()
    }

    /// Returns the marked directories whose last snapshot is gone, or whose first was never taken.
    pub fn needless_marks(&self) -> impl Iterator<Item = InodeId> {
        let history = &self.namespace.history;
        history.marked().filter(|directory| !history.has_snapshots(*directory))
    }

    /// Returns the marked directories in whose trees an inode lies. Only a file with several links can lie in more than one.
    pub fn marked_directories_of(&self, ino: InodeId) -> Vec<InodeId> {
        let inode = if self.namespace.history.is_empty() { None } else { namespace::live(&self.kv, ino) };
        inode.map_or(Vec::new(), |inode| self.namespace.marked_directories_of(ino, inode.parent))
    }

    /// Whether a deleted file remains only for snapshots and their clones. Ordinary operations do not find it.
    pub fn is_set_aside(&self, ino: InodeId) -> bool {
        self.is_retained(ino) && namespace::live(&self.kv, ino).is_some_and(|inode| !inode.parent.is_some())
    }

    /// Returns the highest id that a directory's snapshot, or a file below a marked directory, has used.
    pub fn last_tree_snapshot_id(&self) -> u32 {
        table::counter(&self.kv, system::LAST_TREE_SNAPSHOT, 0).try_into().unwrap_or(u32::MAX)
    }

    pub(crate) fn raise_tree_snapshot_id(&mut self, id: u32) {
        if id > self.last_tree_snapshot_id() {
            table::set_counter(&mut self.kv, system::LAST_TREE_SNAPSHOT, id.into());
        }
    }

    /// Returns why a change would be refused for the directory `ino`, which is one of the change's inodes.
    pub(crate) fn check_directory_change(&self, change: &Change, ino: InodeId) -> Result<(), Refusal> {
        match change {
            Change::Take(all) if !all.iter().all(|new| self.is_snapshot_directory(new.ino)) => Err(Refusal::Mixed),
            Change::Take(_) if self.namespace.history.prefix_count() >= PREFIXES_MAX => Err(Refusal::TooManyInCluster),
            // A backup reads its snapshot by the inode of the listing, so an entry of that name does not disturb it.
            Change::Take(all) if all.iter().all(|new| is_backup_base(&new.name)) => self.check_markable(ino),
            Change::Mark { .. } => self.check_markable(ino),
            Change::Take(_) | Change::SetSchedule { keep: Some(_), .. } | Change::SetScheduleByAge { .. } => {
                self.check_markable(ino)?;
                if self.has_snapshots_entry(ino) { Err(Refusal::NameInUse) } else { Ok(()) }
            }
            Change::Delete(_) | Change::SetSchedule { .. } | Change::FinishTrim { .. } => Ok(()),
            _ => Err(Refusal::NoFile),
        }
    }

    fn check_markable(&self, directory: InodeId) -> Result<(), Refusal> {
        let (usage, history) = (&self.namespace.usage, &self.namespace.history);
        if directory == ROOT {
            return Err(Refusal::Reserved);
        } else if history.is_marked(directory) {
            return Ok(());
        }
        let nested =
            usage.marked_from(directory).or_else(|| history.marked().find(|top| usage.contains(directory, *top)));
        let Some(other) = nested else { return Ok(()) };
        let path = self.describe_directory(other);
        Err(match self.snapshots_of(other).next() {
            Some(_) => Refusal::Nested(path),
            None => Refusal::Busy(format!("the deleted snapshots of {path} are still being removed")),
        })
    }

    /// Whether the directory has an ordinary entry named `.snapshots`, which hides the listing of its snapshots.
    fn has_snapshots_entry(&self, directory: InodeId) -> bool {
        namespace::query(&self.kv, &MetaOp::Lookup { parent: directory, name: SNAPSHOTS_NAME.to_vec() }).is_ok()
    }

    /// Returns the leased directories in a tree.
    pub fn leased_directories_in(&self, top: InodeId) -> impl Iterator<Item = InodeId> {
        self.directory_leases.directories().filter(move |directory| self.is_within(top, *directory))
    }

    /// The leader has seen these conditions hold, but a command that was already in the log may have ended them.
    pub(crate) fn check_trees_are_ready(&self, change: &Change) -> Result<(), Refusal> {
        let is_ready = |ino: InodeId| {
            !self.is_snapshot_directory(ino)
                || self.leased_directories_in(ino).next().is_none()
                    && (self.is_fully_marked(ino) || matches!(change, Change::Mark { .. }))
        };
        match change {
            Change::Take(_) | Change::Mark { .. } if !change.files().into_iter().all(is_ready) => {
                Err(Refusal::Busy("a mount was changing the directory".into()))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn mark_directory(&mut self, directory: InodeId, steps: u32, time: i64) {
        if self.is_fully_marked(directory) {
            return;
        }
        self.namespace.mark(&mut self.kv, directory, steps as usize, time);
        if !self.is_fully_marked(directory) {
            return;
        }
        // The ids of a file's snapshots must rise, whether they are its own or its directory's.
        let last = self.last_tree_snapshot_id();
        let later = self.snapshots.all_after(InodeId::NONE).filter(|(_, file)| file.highest > last);
        let inside = later.filter(|(ino, _)| self.marked_directories_of(*ino).contains(&directory));
        self.raise_tree_snapshot_id(inside.map(|(_, file)| file.highest).max().unwrap_or(0));
    }

    pub(crate) fn unmark_directory(&mut self, directory: InodeId, steps: u32) {
        if !self.namespace.history.has_snapshots(directory) {
            self.namespace.unmark(&mut self.kv, directory, steps as usize);
        }
    }

    /// Stops keeping the tree for the deleted snapshots of a directory.
    pub(crate) fn release_deleted_snapshots(&mut self, directory: InodeId) {
        for id in Vec::from_iter(self.namespace.history.ids(directory).filter(|id| !self.has_snapshot(directory, *id)))
        {
            self.namespace.history.release(&mut self.kv, id);
        }
    }

    /// Drops the schedules of a directory that has been removed. It had no snapshots.
    pub(crate) fn on_directory_removed(&mut self, directory: InodeId) {
        if self.snapshots.get(directory).is_some() {
            self.snapshots.remove_file(&mut self.kv, directory);
            crate::file_snapshots::damage::forget(&mut self.kv, directory);
            self.release_deleted_snapshots(directory);
        }
    }

    /// Removes the versions of released snapshots, in at most `steps` steps.
    pub(crate) fn collect_versions(&mut self, mut steps: usize, index: u64) {
        while steps > 0 && self.namespace.history.has_garbage() {
            steps -= 1;
            if let Some((ino, id)) = self.namespace.history.collect(&mut self.kv) {
                self.release_content(ino, id, index);
                steps = steps.saturating_sub(STEPS_PER_FILE);
            }
        }
    }

    /// Returns the result of a change that concerns a snapshot, or a file or directory that only snapshots keep.
    pub(crate) fn intercept_change(&self, op: &MetaOp) -> Option<Result<MetaOutcome, MetaError>> {
        match op {
            _ if self.last_tree_snapshot_id() == 0 => return None,
            // Nothing in a snapshot changes, so a lock protects nothing, and every request for one succeeds.
            MetaOp::Lock { ino, .. } | MetaOp::Unwait { ino, .. } if is_in_snapshot(*ino) => {
                return Some(Ok(MetaOutcome::Lock(LockResult::Held)));
            }
            MetaOp::Unlock { ino, .. } | MetaOp::Forget { ino } if is_in_snapshot(*ino) => {
                return Some(Ok(MetaOutcome::Done));
            }
            _ => {}
        }
        let inodes = op.named_inodes();
        if inodes.iter().copied().any(is_in_snapshot) {
            return Some(Err(MetaError::ReadOnly));
        }
        // A change of snapshots has a refusal of its own for a deleted file.
        let may_name_deleted = match op {
            MetaOp::Forget { .. } | MetaOp::ChangeSnapshots(_) => true,
            MetaOp::SetLayout { .. } | MetaOp::SetTier { .. } | MetaOp::SetEncoding { .. } => {
                self.feature_level() >= HOLDERS_LEVEL
            }
            _ => false,
        };
        if !may_name_deleted && inodes.into_iter().any(|ino| self.is_set_aside(ino)) {
            return Some(Err(MetaError::NotFound));
        }
        let (parent, name) = match op {
            MetaOp::Rmdir { parent, name } => (parent, name),
            MetaOp::Rename { to_parent, to_name, mode, .. } if mode.replaces() => (to_parent, to_name),
            _ => return None,
        };
        let removed = self.subdirectory(*parent, name).filter(|directory| self.is_marked(*directory))?;
        let is_own_name = op.changed_entries().windows(2).any(|pair| pair[0] == pair[1]);
        (!is_own_name && self.snapshots_of(removed).next().is_some()).then_some(Err(MetaError::NotEmpty))
    }

    pub(crate) fn check_directory_snapshots(&self) -> Result<(), String> {
        let history = &self.namespace.history;
        if history.contents(&self.kv) != self.snapshots.kept_for_directories(&self.kv) {
            return Err("the snapshots of directories and of their files do not match".into());
        }
        for (ino, _) in self.snapshots.after(InodeId::NONE).filter(|(ino, _)| self.is_snapshot_directory(*ino)) {
            let is_missing = |id: &u32| history.snapshot(*id).is_none_or(|snapshot| snapshot.directory != ino);
            if let Some(id) = self.snapshots_of(ino).map(|snapshot| snapshot.id).find(is_missing) {
                return Err(format!("snapshot {id} of directory {ino} does not keep its tree"));
            }
        }
        if let Some(top) = history.marked().find(|top| history.has_snapshots(*top) && !history.is_fully_marked(*top)) {
            return Err(format!("directory {top} has snapshots, but its shared files are not all known"));
        }
        for session in self.directory_leases.sessions() {
            let mut tops =
                self.directory_leases.held_by(session).map(|held| (held, self.namespace.usage.marked_from(held)));
            let first =
                self.directory_leases.held_by(session).next().and_then(|held| self.namespace.usage.marked_from(held));
            if tops.any(|(held, top)| top != first || top == Some(held)) {
                return Err(format!("session {session} could change the boundary of a marked directory"));
            }
        }
        Ok(())
    }
}
