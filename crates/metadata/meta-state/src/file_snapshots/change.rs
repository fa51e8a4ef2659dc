//! Applies the changes of snapshots and clones.

use super::{SnapshotRow, damage, retention, row, rows, snapshot_key};
use crate::directory_snapshots::Content;
use crate::kv::Kv;
use crate::router::State;
use crate::salvage::IDS_PER_MS;
use crate::{FILE_MAX, namespace, table};
use std::collections::BTreeSet;
use types::retention::Retention;
use types::{CsId, InodeId, SessionId};
use wire::file_snapshots::{
    Base, CLONE_CHUNK_LOG2_MAX, Change, Changed, DEPTH_MAX, GROUP_MAX, KEPT_BY_AGE_MAX, NewSnapshot, Refusal,
    SCHEDULES_MAX, SNAPSHOTS_MAX, Schedule, Snapshot, SnapshotId, is_valid_name,
};

/// The number of snapshot ids that a restore skips in any case.
pub(super) const SKIPPED_IDS: u32 = 1 << 20;
/// After a restore, the ids also start above a clock that advances once in this many milliseconds.
const MS_PER_ID: u64 = 500;

fn ensure(condition: bool, refusal: Refusal) -> Result<(), Refusal> {
    if condition { Ok(()) } else { Err(refusal) }
}

impl<K: Kv> State<K> {
    /// Returns why a change would be refused. The locks of `session` do not count.
    pub fn check_snapshot_change(&self, change: &Change, session: SessionId) -> Result<(), Refusal> {
        let files = change.files();
        let is_each_once = BTreeSet::from_iter(&files).len() == files.len();
        ensure((1..=GROUP_MAX).contains(&files.len()) && is_each_once, Refusal::Invalid)?;
        for ino in files {
            // The directory may have been removed.
            if matches!(change, Change::Unmark { .. }) {
                continue;
            } else if self.is_snapshot_directory(ino) {
                self.check_directory_change(change, ino)?;
                continue;
            }
            let is_file = namespace::view(&self.kv, ino).is_some_and(|(_, is_file)| is_file);
            let is_removed = self.snapshots.get(ino).is_some_and(|file| file.is_removed);
            ensure(is_file && (!is_removed || change.is_from_leader()), Refusal::NoFile)?;
        }
        match change {
            Change::Take(all) => all.iter().try_for_each(|new| self.check_new(new)),
            Change::Delete(snapshot) => {
                self.visible_row(*snapshot)?;
                ensure(self.snapshot_readers(*snapshot).all(|reader| reader == session), Refusal::InUse)
            }
            Change::SetBase { ino, base } => self.check_new_clone(*ino, *base),
            Change::RemoveBase { ino } => ensure(self.snapshots.terms(*ino).base.is_some(), Refusal::NotClone),
            Change::SetSchedule { ino, interval, keep } => self.check_schedule(*ino, *interval, *keep),
            Change::SetScheduleByAge { ino, interval, retention } => {
                ensure(retention.kept_max() <= KEPT_BY_AGE_MAX, Refusal::Invalid)?;
                self.check_schedule(*ino, *interval, Some(retention.kept_max()))
            }
            Change::SetPriority(snapshot, _) => self.visible_row(*snapshot).map(drop),
            Change::Settle { .. } | Change::Configure { .. } | Change::Unmark { .. } | Change::Preserve { .. } => {
                Ok(())
            }
            Change::Mark { ino, .. } => ensure(self.is_snapshot_directory(*ino), Refusal::NoFile),
            Change::SetDamage { ino, damage } => damage::check_change(&self.kv, *ino, damage),
            Change::SetFull { ino, .. } | Change::FinishTrim { ino, .. } => {
                ensure(self.snapshots.get(*ino).is_some(), Refusal::NoFile)
            }
        }
    }

    fn check_schedule(&self, ino: InodeId, interval: u64, keep: Option<u32>) -> Result<(), Refusal> {
        let all = self.snapshots.get(ino).map_or(&[][..], |file| &file.settings.schedules);
        let exists = all.iter().any(|schedule| schedule.interval == interval);
        ensure(interval > 0 && keep != Some(0), Refusal::Invalid)?;
        ensure(exists || keep.is_some(), Refusal::NoSchedule)?;
        ensure(exists || all.len() < SCHEDULES_MAX, Refusal::TooManySchedules)
    }

    fn visible_row(&self, snapshot: SnapshotId) -> Result<SnapshotRow, Refusal> {
        let is_visible = |row: &SnapshotRow| !row.snapshot.is_deleted && !row.snapshot.is_for_directory();
        row(&self.kv, snapshot).filter(is_visible).ok_or(Refusal::NoSnapshot)
    }

    /// Returns the size of a file in a snapshot of its own or of a directory, and the base that it had.
    fn clone_source(&self, snapshot: SnapshotId) -> Result<(u64, Option<Base>), Refusal> {
        ensure(!self.is_snapshot_directory(snapshot.ino), Refusal::NoSnapshot)?;
        let Some(past) = self.visible_member(snapshot) else {
            return self.visible_row(snapshot).map(|row| (row.snapshot.size, row.base));
        };
        match self.content_of(&past) {
            Content::Inline => Err(Refusal::NoSnapshot),
            Content::Current => Ok((past.inode.size, self.snapshots.terms(past.ino).base)),
            Content::Snapshot(id) => {
                Ok((past.inode.size, row(&self.kv, SnapshotId { id, ..snapshot }).and_then(|row| row.base)))
            }
        }
    }

    fn check_new(&self, new: &NewSnapshot) -> Result<(), Refusal> {
        ensure(is_valid_name(&new.name), Refusal::Invalid)?;
        let mut count = 0;
        for SnapshotRow { snapshot: old, .. } in rows(&self.kv, new.ino) {
            ensure(old.is_deleted || old.name != new.name && old.uuid != new.uuid, Refusal::Exists)?;
            count += 1;
        }
        // A directory's snapshot may skip ids whose prefixes are in use.
        let skipped = if self.is_snapshot_directory(new.ino) { wire::directory_snapshots::PREFIXES } else { 0 };
        let has_id = self.next_snapshot_id(new.ino).saturating_add(skipped) < SnapshotId::CURRENT;
        ensure(count < SNAPSHOTS_MAX && has_id, Refusal::TooMany)
    }

    fn check_new_clone(&self, ino: InodeId, base: SnapshotId) -> Result<(), Refusal> {
        let (size, above) = self.clone_source(base)?;
        let inode = namespace::live(&self.kv, ino).ok_or(Refusal::NoFile)?;
        let is_empty = inode.inline_data.is_none()
            && self.chunks.last_stored(&self.kv, ino).is_none()
            && self.snapshots.get(ino).is_none_or(|file| file.highest == 0 && file.terms.base.is_none());
        let fits = inode.size >= size && inode.layout.chunk_log2 <= CLONE_CHUNK_LOG2_MAX;
        ensure(is_empty && fits, Refusal::NotEmpty)?;
        let first = above.and_then(|above| row(&self.kv, above.snapshot));
        let chain = std::iter::successors(first, |clone| row(&self.kv, clone.base?.snapshot));
        ensure(chain.take(DEPTH_MAX).count() < DEPTH_MAX, Refusal::TooDeep)
    }

    fn next_snapshot_id(&self, ino: InodeId) -> u32 {
        let clock = |chunk: u64| (chunk / IDS_PER_MS / MS_PER_ID).min(u64::from(u32::MAX / 4 * 3)) as u32;
        let floor = self.restore().map_or(0, |restore| clock(restore.first_new_chunk.0) + SKIPPED_IDS);
        // Any file may have been in the snapshots of a directory, whose ids its replicas and its readers remember.
        let shared = self.last_tree_snapshot_id();
        self.snapshots.get(ino).map_or(0, |file| file.highest).max(floor).max(shared).saturating_add(1)
    }

    /// Applies a change at log index `index`. `place` has the servers for the first chunk of a new clone.
    pub(crate) fn change_snapshots(
        &mut self,
        change: &Change,
        session: SessionId,
        (index, time): (u64, i64),
        place: Option<&[CsId]>,
    ) -> Result<Changed, Refusal> {
        change
            .files()
            .into_iter()
            .for_each(|ino| self.chunks.continue_truncation(&mut self.kv, ino, usize::MAX, index));
        self.check_snapshot_change(change, session)?;
        self.check_trees_are_ready(change)?;
        let (mut changed, mut freed) = (Changed::default(), Vec::new());
        if !change.is_from_leader() && !matches!(change, Change::Settle { .. } | Change::SetDamage { .. }) {
            change.files().into_iter().for_each(|ino| self.prepare_own_change(ino, change, time));
        }
        match *change {
            Change::Take(ref all) => {
                let now = u64::try_from(time / 1_000_000_000).unwrap_or(0);
                for new in all {
                    changed.taken.extend(self.take_snapshot(new, now));
                    changed.deleted.extend(self.expire_snapshots(new, now, &mut freed));
                }
            }
            Change::Settle { .. } => {}
            Change::Delete(snapshot) => {
                changed.deleted.push(self.visible_row(snapshot)?.snapshot);
                self.snapshots.delete(&mut self.kv, snapshot, &mut freed);
            }
            Change::SetBase { ino, base } => self.set_base(ino, base, place)?,
            Change::RemoveBase { ino } => {
                self.snapshots.on_flattened(&mut self.kv, ino);
                self.snapshots.remove_base(&mut self.kv, ino, &mut freed);
            }
            Change::SetDamage { ino, ref damage } => damage::set(&mut self.kv, ino, damage),
            Change::SetSchedule { ino, interval, keep } => self.set_schedule(ino, interval, keep, None),
            Change::SetScheduleByAge { ino, interval, retention } => {
                self.set_schedule(ino, interval, Some(retention.kept_max()), Some(retention));
            }
            Change::SetPriority(snapshot, priority) => {
                let mut row = self.visible_row(snapshot)?;
                row.snapshot.priority = priority;
                table::put(&mut self.kv, &snapshot_key(snapshot), &row);
            }
            Change::Configure { ino, size_limit, when_full } => self.snapshots.update(&mut self.kv, ino, |file| {
                let settings = &mut file.settings;
                settings.size_limit = size_limit.unwrap_or(settings.size_limit);
                settings.when_full = when_full.unwrap_or(settings.when_full);
                file.terms.is_full = false;
            }),
            Change::SetFull { ino, is_full } => {
                self.snapshots.update(&mut self.kv, ino, |file| file.terms.is_full = is_full && file.terms.newest > 0);
            }
            Change::FinishTrim { ino, round } => self.finish_trim(ino, round),
            Change::Mark { ino, steps } => self.mark_directory(ino, steps, time),
            Change::Unmark { ino, steps } => self.unmark_directory(ino, steps),
            Change::Preserve { ino } => self.preserve_content(ino),
        }
        freed.into_iter().for_each(|ino| self.free_inode(ino, index));
        Ok(changed)
    }

    /// Does what the snapshots of directories need before a user changes the snapshots or the base of an inode.
    fn prepare_own_change(&mut self, ino: InodeId, change: &Change, time: i64) {
        if matches!(change, Change::Take(_) | Change::SetBase { .. } | Change::RemoveBase { .. }) {
            self.preserve_content(ino);
        }
        self.snapshots.adopt(&mut self.kv, ino);
        self.namespace.history.set_changed(&mut self.kv, ino, time);
    }

    fn take_snapshot(&mut self, new: &NewSnapshot, now: u64) -> Option<Snapshot> {
        let (inode, mut id) = (namespace::live(&self.kv, new.ino)?, self.next_snapshot_id(new.ino));
        let (mut size, mut last_id) = (inode.size, id);
        if self.is_marked(new.ino) {
            let history = self.stamp().history;
            (id, last_id) = self.namespace.history.add(&mut self.kv, new.ino, id, history);
            size = self.namespace.usage.below(new.ino).bytes;
        }
        if !self.marked_directories_of(new.ino).is_empty() {
            self.raise_tree_snapshot_id(last_id);
        }
        let snapshot = Snapshot {
            id,
            uuid: new.uuid,
            name: new.name.clone(),
            size,
            created: new.created.unwrap_or(now),
            priority: 0,
            schedule: new.schedule,
            is_deleted: false,
            is_damaged: self.snapshots.passes_on_damage(&self.kv, new.ino),
        };
        let inline = inode.inline_data.map(|data| data.0).filter(|data| !data.is_empty());
        Some(self.add_snapshot_row(new.ino, snapshot, inline))
    }

    pub(super) fn add_snapshot_row(&mut self, ino: InodeId, snapshot: Snapshot, inline: Option<Vec<u8>>) -> Snapshot {
        let (id, base) = (snapshot.id, self.snapshots.terms(ino).base);
        let (own, named_deleted) = (SnapshotId { ino, id }, self.names_deleted_snapshot(ino));
        let row = SnapshotRow { snapshot, base, newest_chunk: self.newest_chunk(), inline };
        table::put(&mut self.kv, &snapshot_key(own), &row);
        self.snapshots.users.extend(base.map(|base| (base.snapshot, own)));
        self.snapshots.update(&mut self.kv, ino, |file| {
            // A restore may have raised `highest` above the id of a directory's snapshot.
            (file.highest, file.terms.newest) = (file.highest.max(id), id);
            // Writes may have added versions behind the trim that is running.
            file.trim_round += u64::from(named_deleted);
        });
        row.snapshot
    }

    /// A new schedule continues after the snapshots that the file has with its interval.
    fn set_schedule(&mut self, ino: InodeId, interval: u64, keep: Option<u32>, by_age: Option<Retention>) {
        retention::set(&mut self.kv, ino, interval, by_age);
        let newest = self.snapshots_of(ino).rfind(|old| old.schedule == Some(interval) && !old.is_deleted);
        self.snapshots.update(&mut self.kv, ino, |file| {
            let schedules = &mut file.settings.schedules;
            let last = schedules.extract_if(.., |old| old.interval == interval).last().and_then(|old| old.last);
            let last = last.or(newest.map(|snapshot| snapshot.created));
            schedules.extend(keep.map(|keep| Schedule { interval, keep, last }));
            schedules.sort_by_key(|schedule| schedule.interval);
        });
    }

    /// Records the run of a schedule, and deletes its surplus snapshots unless they are in use.
    fn expire_snapshots(&mut self, new: &NewSnapshot, now: u64, freed: &mut Vec<InodeId>) -> Vec<Snapshot> {
        let (ino, mut keep) = (new.ino, None);
        self.snapshots.update(&mut self.kv, ino, |file| {
            for schedule in file.settings.schedules.iter_mut().filter(|s| Some(s.interval) == new.schedule) {
                (schedule.last, keep) = (Some(new.created.unwrap_or(now)), Some(schedule.keep));
            }
        });
        let Some(keep) = keep else { return Vec::new() };
        let own = self.snapshots_of(ino).rev().filter(|old| old.schedule == new.schedule && !old.is_deleted);
        let is_unused = |old: &Snapshot| !self.is_snapshot_in_use(SnapshotId { ino, id: old.id });
        let mut expired = match new.schedule.and_then(|interval| retention::get(&self.kv, ino, interval)) {
            None => Vec::from_iter(own.skip(keep as usize)),
            Some(policy) => {
                let oldest_first = Vec::from_iter(own.rev());
                let times = Vec::from_iter(oldest_first.iter().map(|old| old.created));
                let positions = policy.expired(&times, new.created.unwrap_or(now));
                Vec::from_iter(positions.into_iter().map(|position| oldest_first[position].clone()))
            }
        };
        expired.retain(is_unused);
        expired.iter().for_each(|old| self.snapshots.delete(&mut self.kv, SnapshotId { ino, id: old.id }, freed));
        expired
    }

    fn set_base(&mut self, ino: InodeId, mut snapshot: SnapshotId, place: Option<&[CsId]>) -> Result<(), Refusal> {
        let (size, _) = self.clone_source(snapshot)?;
        if self.content_in(snapshot).is_some() {
            self.preserve_content(snapshot.ino);
            self.snapshots.adopt(&mut self.kv, snapshot.ino);
        }
        if let Some(Content::Snapshot(id)) = self.content_in(snapshot) {
            snapshot.id = id;
        }
        let layout = namespace::live(&self.kv, ino).ok_or(Refusal::NoFile)?.layout;
        if size == 0 {
            return Ok(());
        }
        self.snapshots.update(&mut self.kv, ino, |file| file.terms.base = Some(Base { snapshot, size }));
        self.snapshots.users.insert((snapshot, SnapshotId::current(ino)));
        if let Some(place) = place {
            // The read leases of this chunk validate reads from the base. Without one, the leader does.
            let _ = self.chunks.allocate(&mut self.kv, ino, &layout, FILE_MAX, &[(0, place.to_vec())]);
        }
        Ok(())
    }

    /// If writes have named a deleted snapshot so far, they stop now, and another round removes the versions that they made.
    fn finish_trim(&mut self, ino: InodeId, round: u64) {
        let newest = self.snapshots_of(ino).next_back().map_or(0, |snapshot| snapshot.id);
        if self.snapshots.get(ino).is_some_and(|file| file.trim_round == round) {
            self.release_deleted_snapshots(ino);
        }
        self.snapshots.update(&mut self.kv, ino, |file| match file.trim_round == round {
            true if file.terms.newest == newest => file.needs_trim = false,
            true => {
                (file.terms.newest, file.trim_round) = (newest, round + 1);
                file.terms.is_full &= newest > 0;
            }
            false => {}
        });
        self.snapshots.forget_if_trimmed(&mut self.kv, ino);
    }
}
