//! The lease state of all files. Most files only have holders that nobody is waiting for. They are kept apart from the
//! active ones, so that periodic work does not depend on their number.

use super::file::{FileLease, Held};
use crate::budget::Discarded;
use marks::invariant;
use std::collections::{BTreeMap, BTreeSet};
use types::{InodeId, LeaseEpoch, SessionId};
use wire::LeaseKind;

/// The holders of one file, in session order. Only [`FileTable`] adds and removes them.
#[derive(Clone, Debug, Default)]
pub(super) struct Holders(Vec<(SessionId, Held)>);

impl Holders {
    fn position(&self, session: &SessionId) -> Result<usize, usize> {
        self.0.binary_search_by_key(session, |(holder, _)| *holder)
    }
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
    pub fn contains_key(&self, session: &SessionId) -> bool {
        self.position(session).is_ok()
    }
    pub fn get(&self, session: &SessionId) -> Option<&Held> {
        self.position(session).ok().map(|at| &self.0[at].1)
    }
    pub fn get_mut(&mut self, session: &SessionId) -> Option<&mut Held> {
        self.position(session).ok().map(|at| &mut self.0[at].1)
    }
    pub fn iter(&self) -> impl Iterator<Item = (&SessionId, &Held)> {
        self.0.iter().map(|(session, held)| (session, held))
    }
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&SessionId, &mut Held)> {
        self.0.iter_mut().map(|(session, held)| (&*session, held))
    }
    pub fn keys(&self) -> impl Iterator<Item = &SessionId> {
        self.0.iter().map(|(session, _)| session)
    }
    pub fn values(&self) -> impl Iterator<Item = &Held> {
        self.0.iter().map(|(_, held)| held)
    }
}

#[derive(Debug, Default)]
pub(super) struct FileTable {
    /// Files for which [`FileLease::is_quiet`] is true.
    quiet: BTreeMap<InodeId, Box<FileLease>>,
    /// All others, and those that were borrowed mutably since [`Self::set_quiet_aside`].
    active: BTreeMap<InodeId, Box<FileLease>>,
    by_session: BTreeMap<SessionId, BTreeSet<(LeaseEpoch, InodeId)>>,
    /// The files that have had a writer since they last had no holder.
    written: BTreeSet<InodeId>,
}

impl FileTable {
    pub fn get(&self, ino: &InodeId) -> Option<&FileLease> {
        self.active.get(ino).or_else(|| self.quiet.get(ino)).map(Box::as_ref)
    }
    pub fn get_mut(&mut self, ino: &InodeId) -> Option<&mut FileLease> {
        self.active.extend(self.quiet.remove_entry(ino));
        self.active.get_mut(ino).map(Box::as_mut)
    }
    pub fn get_or_create(&mut self, ino: InodeId) -> &mut FileLease {
        self.active.entry(ino).or_insert_with(|| self.quiet.remove(&ino).unwrap_or_default())
    }
    pub fn remove(&mut self, ino: &InodeId) -> Option<FileLease> {
        let file = self.active.remove(ino).or_else(|| self.quiet.remove(ino))?;
        self.written.remove(ino);
        file.holders.iter().for_each(|(session, held)| self.unindex(*session, held.epoch, *ino));
        Some(*file)
    }

    /// Returns all files that are not quiet, and possibly some that are.
    pub fn active(&self) -> impl Iterator<Item = (InodeId, &FileLease)> {
        self.active.iter().map(|(ino, file)| (*ino, file.as_ref()))
    }
    /// Like [`Self::active`].
    pub fn active_mut(&mut self) -> impl Iterator<Item = (InodeId, &mut FileLease)> {
        self.active.iter_mut().map(|(ino, file)| (*ino, file.as_mut()))
    }
    pub fn is_active(&self, ino: InodeId) -> bool {
        self.active.contains_key(&ino)
    }
    /// Removes the quiet files from the active ones.
    pub fn set_quiet_aside(&mut self) {
        self.quiet.extend(self.active.extract_if(.., |_, file| file.is_quiet()));
    }

    /// Adds a lease that nobody is waiting for, or replaces the session's earlier one.
    pub fn insert_holder(&mut self, ino: InodeId, session: SessionId, held: Held) {
        let file = match self.active.get_mut(&ino) {
            Some(file) => file,
            None => self.quiet.entry(ino).or_default(),
        };
        // The new holder may write chunks that the scan has passed.
        file.fence_scan = None;
        let leases = self.by_session.entry(session).or_default();
        let epoch = held.epoch;
        self.written.extend((held.kind == LeaseKind::Write).then_some(ino));
        match file.holders.position(&session) {
            Ok(at) => _ = leases.remove(&(std::mem::replace(&mut file.holders.0[at].1, held).epoch, ino)),
            Err(at) => {
                file.holders.0.reserve_exact(1);
                file.holders.0.insert(at, (session, held));
            }
        }
        leases.insert((epoch, ino));
        invariant!(
            file.holders.0.len() == 1 || file.writer().is_none(),
            "a file has any number of read leases or one write lease: inode {ino}, {:?}",
            file.holders
        );
    }
    pub fn remove_holder(&mut self, ino: InodeId, session: SessionId) -> Option<Held> {
        let holders = &mut self.get_mut(&ino)?.holders;
        let (_, held) = holders.0.remove(holders.position(&session).ok()?);
        if holders.is_empty() {
            self.written.remove(&ino);
        }
        self.unindex(session, held.epoch, ino);
        Some(held)
    }
    fn unindex(&mut self, session: SessionId, epoch: LeaseEpoch, ino: InodeId) {
        invariant!(
            self.by_session.get(&session).is_some_and(|leases| leases.contains(&(epoch, ino))),
            "every lease is in the index of its session: inode {ino}, session {session}"
        );
        if self.by_session.get_mut(&session).is_some_and(|leases| leases.remove(&(epoch, ino)) && leases.is_empty()) {
            self.by_session.remove(&session);
        }
    }

    /// Returns all write leases.
    pub fn writers(&self) -> impl Iterator<Item = (InodeId, SessionId, LeaseEpoch)> {
        self.written.iter().filter_map(|ino| self.get(ino)?.writer().map(|(session, epoch)| (*ino, session, epoch)))
    }

    /// Returns the session's leases, oldest first.
    pub fn leases_of(&self, session: SessionId) -> impl Iterator<Item = (LeaseEpoch, InodeId)> {
        self.leases_from(session, Default::default())
    }
    /// Like [`Self::leases_of`], but starts at `first`.
    pub fn leases_from(
        &self,
        session: SessionId,
        first: (LeaseEpoch, InodeId),
    ) -> impl Iterator<Item = (LeaseEpoch, InodeId)> {
        self.by_session.get(&session).into_iter().flat_map(move |leases| leases.range(first..)).copied()
    }
    pub fn lease_count(&self, session: SessionId) -> usize {
        self.by_session.get(&session).map_or(0, BTreeSet::len)
    }

    pub fn discard(self, discarded: &mut Discarded) {
        discarded.add(self.quiet.into_iter().chain(self.active));
        discarded.add(self.by_session.into_values().flatten());
        discarded.add(self.written);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leases::file::Recalled;
    use types::Nanos;

    #[test]
    fn only_files_with_pending_work_stay_active() {
        let (mut table, session) = (FileTable::default(), SessionId(1));
        for (ino, epoch) in [(1, 5), (2, 3), (3, 4), (3, 9)] {
            table.insert_holder(InodeId(ino), session, Held::new(LeaseKind::Read, LeaseEpoch(epoch)));
        }
        assert_eq!(table.leases_of(session).map(|(_, ino)| ino.0).collect::<Vec<_>>(), [2, 1, 3]);
        table.get_or_create(InodeId(1));
        table.get_or_create(InodeId(2)).holders.get_mut(&session).unwrap().recalled = Some(Recalled::new(Nanos::ZERO));
        table.set_quiet_aside();
        assert_eq!(table.active().map(|(ino, _)| ino.0).collect::<Vec<_>>(), [2]);
        assert!(table.remove(&InodeId(1)).is_some() && table.remove_holder(InodeId(3), session).is_some());
        assert_eq!(table.lease_count(session), 1);
    }
}
