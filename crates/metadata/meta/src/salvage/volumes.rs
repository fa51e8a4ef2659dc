//! Decides how a restore marks volumes and snapshot stores. Performs no I/O.
//!
//! A snapshot or clone consists of several files, and each of them comes back with a different part of what was written
//! after the backup. The marks keep such a volume or store from being used until that has been dealt with.

use super::history::History;
use super::plan::{self, Absent};
use super::stripes::is_of_known_place;
use super::survey::Survey;
use crate::volumes::{files_in, marks, xattr};
use meta_state::coordination::Dlm;
use meta_state::{ChunkRecord, Restore, State, clock_id, overlay_index};
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, CsId, InodeId, SessionId};
use wire::admin::ReplicaSummary;
use wire::admin::ledger::Fork;
use wire::names::{MetaOp, XattrMode};
use wire::volume::deleted::DELETED_DIRECTORY;
use wire::volume::{
    DIRECTORY, IDENTITY_XATTR, MARKS_XATTR, Marks, OPENER_XATTR, RestoreFault, STORES_DIRECTORY, StoreFindings,
};

/// How a file differs from the backup.
#[derive(Clone, Copy, Debug, Default)]
struct Changes {
    is_modified: bool,
    /// It had chunks that the metadata does not know.
    has_gaps: bool,
    /// Enough servers were given up to have held such a chunk alone.
    may_have_gaps: bool,
    has_lost_chunk: bool,
    was_removed: bool,
    /// Enough members of a chunk were given up to have gone on without the others.
    may_be_stale: bool,
}

impl Changes {
    fn may_lack_writes(&self) -> bool {
        self.has_gaps || self.may_have_gaps || self.has_lost_chunk || self.was_removed
    }
}

pub(super) struct Comparison<'a> {
    pub state: &'a State,
    restore: &'a Restore,
    survey: &'a Survey,
    with_unknown_chunks: BTreeSet<InodeId>,
    absent: Absent<'a>,
}

/// Returns the number of indexes within a file's size.
fn indexes(state: &State, ino: InodeId) -> u64 {
    let inode = state.inode(ino).filter(|inode| !inode.inline);
    inode.map_or(0, |inode| inode.attr.size.div_ceil(inode.layout.chunk_bytes()))
}

/// Whether a file has neither a chunk nor a stripe at some index within its size.
pub(super) fn has_holes(state: &State, ino: InodeId) -> bool {
    let is_stored = |index| state.chunk_at(ino, index).is_some() || state.stripes().at(ino, index).is_some();
    !(0..indexes(state, ino)).all(|index| u32::try_from(index).is_ok_and(is_stored))
}

/// Whether a write within a file's size could have needed a new chunk.
fn lacks_chunks(state: &State, ino: InodeId) -> bool {
    !(0..indexes(state, ino)).all(|index| u32::try_from(index).is_ok_and(|index| state.chunk_at(ino, index).is_some()))
}

impl<'a> Comparison<'a> {
    pub fn new(
        state: &'a State,
        restore: &'a Restore,
        survey: &'a Survey,
        absent: &'a BTreeSet<CsId>,
    ) -> Comparison<'a> {
        // A chunk over a known stripe has been adopted by now, unless a later stripe has its writes.
        let is_merged = |r: &ReplicaSummary| {
            let place = overlay_index(r.chunk, r.ver).map(|index| state.place(r.file, index));
            place.is_some_and(|place| place.chunk.is_some() || place.stripe.is_some())
        };
        let later = survey.chunks_after(ChunkId(state.last_skipped_chunks().start.saturating_sub(1)));
        let later = later.filter(|chunk| state.chunk(*chunk).is_none()).flat_map(|chunk| survey.replicas_of(chunk));
        let unknown = later.filter(|(_, r)| !is_of_known_place(state, r) && !is_merged(r));
        let with_unknown_chunks = unknown.map(|(_, r)| r.file).collect();
        Comparison { state, restore, survey, with_unknown_chunks, absent: Absent::new(state, absent) }
    }

    /// Whether the file is known to have everything that was written to it.
    pub fn has_all_writes(&self, ino: InodeId) -> bool {
        let changes = self.changes(ino);
        !changes.may_lack_writes() && !changes.may_be_stale
    }

    /// Returns the files other than volumes and stores that may have had chunks which the metadata does not know.
    pub fn suspect_files(&self) -> Vec<InodeId> {
        let mut files = self.with_unknown_chunks.clone();
        if self.absent.count() > 0 {
            let listed =
                self.survey.chunks_after(ChunkId::NONE).filter_map(|chunk| self.survey.replicas_of(chunk).first());
            let listed = BTreeSet::from_iter(listed.map(|(_, r)| r.file));
            files.extend(listed.into_iter().filter(|ino| self.may_have_gaps(*ino)));
        }
        for (_, ino) in [DIRECTORY, DELETED_DIRECTORY, STORES_DIRECTORY]
            .into_iter()
            .flat_map(|directory| files_in(self.state, directory))
        {
            files.remove(&ino);
        }
        files.into_iter().collect()
    }

    /// Returns the restores of older backups that have happened since this backup was made.
    pub fn older_restores(&self, history: &History) -> Vec<Fork> {
        history.older_restores(self.restore.as_of).collect()
    }

    /// Returns the files that were written or converted in the history that began with `fork`, or in a later one.
    pub fn files_changed_after(&self, fork: Fork) -> BTreeSet<InodeId> {
        // Sessions follow the clock only at a restore, so those of the backup's own history stay below this one.
        let first_session = self.restore.first_lost_session.max(SessionId(clock_id(self.restore.as_of)));
        let is_changed = |r: &&ReplicaSummary| match r.session {
            _ if r.chunk >= fork.first_new_chunk => true,
            SessionId::GROUP => self.state.inode(r.file).is_some_and(|i| plan::is_modified(self.restore, &i.attr, r)),
            session => session >= first_session,
        };
        let replicas = self.survey.chunks_after(ChunkId::NONE).flat_map(|chunk| self.survey.replicas_of(chunk));
        replicas.map(|(_, r)| r).filter(is_changed).map(|r| r.file).collect()
    }

    fn may_have_gaps(&self, ino: InodeId) -> bool {
        self.state.inode(ino).is_some_and(|inode| self.absent.count() >= inode.layout.min.into())
    }

    fn changes(&self, ino: InodeId) -> Changes {
        let Some(inode) = self.state.inode(ino) else { return Changes::default() };
        let (has_gaps, may_have_gaps) = (self.with_unknown_chunks.contains(&ino), self.may_have_gaps(ino));
        let mut changes = Changes { is_modified: has_gaps, has_gaps, may_have_gaps, ..Changes::default() };
        for (_, chunk, record) in self.state.all_chunks(ino) {
            let found = self.survey.replicas_of(chunk);
            changes.is_modified |= found.iter().any(|(_, r)| plan::is_modified(self.restore, &inode.attr, r));
            changes.has_lost_chunk |= plan::usable_view(&record, found).is_none();
            changes.was_removed |= self.was_removed(chunk, &record);
            changes.may_be_stale |= !found.is_empty() && self.absent.may_have_written(&record);
        }
        for (_, stripe) in self.state.stripes().in_file(ino, 0) {
            let found = self.survey.replicas_of(stripe);
            changes.is_modified |= found.iter().any(|(_, r)| plan::is_modified(self.restore, &inode.attr, r));
            changes.has_lost_chunk |= self.state.lost_chunks().contains(&stripe);
        }
        changes
    }

    /// Whether so many members have deleted their replicas that the rest cannot have formed a view since.
    fn was_removed(&self, chunk: ChunkId, record: &ChunkRecord) -> bool {
        let (found, min) = (self.survey.replicas_of(chunk), usize::from(record.min));
        let has_deleted = |cs| self.survey.has_listed(cs) && found.iter().all(|(holder, _)| *holder != cs);
        let deleted = record.view.members.iter().filter(|member| has_deleted(member.cs)).count();
        let has_moved =
            found.iter().any(|(cs, r)| record.view.on(*cs).is_none_or(|member| member.replica() != r.replica));
        !found.is_empty() && deleted >= min && !has_moved
    }
}

/// Returns the identities of the volumes whose LUNs have registrations or a reservation.
fn reserved_volumes(state: &State) -> BTreeSet<u128> {
    let coordination = state.coordination();
    let record = |name: &str| {
        let space = coordination.dlm.space_id(name)?;
        let resource = Dlm::resources(state.kv(), &coordination.nodes, space, scsi::RECORD_RESOURCE).next()?;
        scsi::Record::decode(&resource.value.bytes).ok()
    };
    let spaces = coordination.dlm.spaces().filter(|space| space.name.starts_with(scsi::LOCKSPACE_PREFIX));
    let records = spaces.filter_map(|space| record(&space.name));
    let reserved = records.filter(|record| !record.persistent.registrations.is_empty() || record.reserved_by.is_some());
    reserved.map(|record| u128::from_be_bytes(record.device)).collect()
}

fn hexadecimal(text: &[u8]) -> Option<u128> {
    u128::from_str_radix(str::from_utf8(text).ok()?, 16).ok()
}

fn identity(state: &State, ino: InodeId) -> u128 {
    let inherited = xattr(state, ino, IDENTITY_XATTR).as_deref().and_then(hexadecimal);
    inherited.unwrap_or(state.cluster().map_or(0, |cluster| cluster.id.0) ^ u128::from(ino.0))
}

/// Returns the operations that mark volumes and stores. The result is the same if some of them have been applied.
pub(super) fn mark(comparison: &Comparison<'_>) -> Vec<MetaOp> {
    let Comparison { state, restore, .. } = *comparison;
    let (reserved, mut operations) = (reserved_volumes(state), Vec::new());
    let mut set = |ino, name: &str, value: Vec<u8>| {
        if xattr(state, ino, name).unwrap_or_default() != value {
            operations.push(MetaOp::Setxattr { ino, name: name.into(), value, mode: XattrMode::Either });
        }
    };
    let (mut clones, mut origins_with_gaps) = (BTreeMap::<u128, Vec<InodeId>>::new(), BTreeSet::new());
    let mut modified_origins = BTreeSet::new();
    for (_, ino) in [DIRECTORY, DELETED_DIRECTORY].into_iter().flat_map(|directory| files_in(state, directory)) {
        let (old, changes) = (marks(state, ino).unwrap_or_default(), comparison.changes(ino));
        old.clone.into_iter().for_each(|(store, _)| clones.entry(store).or_default().push(ino));
        origins_with_gaps.extend(old.origin.filter(|_| changes.may_lack_writes()));
        modified_origins.extend(old.origin.filter(|_| changes.is_modified));
        if changes.has_gaps || changes.has_lost_chunk {
            // A guest that is still running has cached what the volume no longer has. This fails its open handles.
            set(ino, OPENER_XATTR, format!("restore-{}", restore.first_new_chunk.0).into_bytes());
        }
        let lacks_writes =
            changes.may_be_stale || (changes.has_gaps || changes.may_have_gaps) && lacks_chunks(state, ino);
        let has_reservations = reserved.contains(&identity(state, ino));
        set(ino, MARKS_XATTR, mark_volume(old, changes, lacks_writes, has_reservations).encode());
    }
    for (name, ino) in files_in(state, STORES_DIRECTORY) {
        let Some(store) = hexadecimal(&name) else { continue };
        let (old, changes) = (marks(state, ino).unwrap_or_default(), comparison.changes(ino));
        // The backup may be from the time between an earlier restore and its check.
        let time = u64::try_from(restore.as_of / 1_000_000_000).unwrap_or(0);
        let earlier = old.incomplete.as_deref().and_then(StoreFindings::parse);
        let earlier = earlier.unwrap_or(StoreFindings { time, ..StoreFindings::default() });
        let is_in_cluster = old.origin.is_some();
        let findings = StoreFindings {
            time: earlier.time,
            origin_has_gaps: earlier.origin_has_gaps || origins_with_gaps.contains(&store),
            has_gaps: earlier.has_gaps || changes.has_gaps,
            may_have_gaps: earlier.may_have_gaps || is_in_cluster && changes.may_have_gaps,
            was_removed: earlier.was_removed || changes.was_removed,
            may_be_stale: earlier.may_be_stale || changes.may_be_stale && modified_origins.contains(&store),
            clones: clones.remove(&store).unwrap_or_default(),
        };
        set(ino, MARKS_XATTR, Marks { incomplete: Some(findings.text()), ..old }.encode());
    }
    operations
}

fn mark_volume(old: Marks, changes: Changes, lacks_writes: bool, has_reservations: bool) -> Marks {
    let clone_has_gaps = old.clone.is_some() && changes.may_lack_writes();
    let is_outdated = old.incomplete.is_some() && (changes.is_modified || changes.may_lack_writes());
    if !(clone_has_gaps || is_outdated || lacks_writes || has_reservations) {
        return old;
    }
    let mut fault = RestoreFault::replacing(old.incomplete.as_deref());
    fault.clone_has_gaps |= clone_has_gaps;
    fault.lacks_writes |= lacks_writes && !clone_has_gaps;
    fault.has_reservations |= has_reservations;
    Marks { incomplete: Some(fault.text()), ..old }
}
