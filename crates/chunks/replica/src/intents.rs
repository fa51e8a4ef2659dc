//! Write intents: a server stores who is writing which files before it acknowledges such a write from memory. After a power
//! loss, it therefore knows which replicas have lost nothing. See `docs/internals/protocols/power-loss.md`.

use crate::member::ReplicaContext;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use types::{ChunkId, InodeId, SessionId};

/// The most intents in each list of [`WriteIntents`]. Beyond that, [`Intent::ANY`] stands for the others.
pub const INTENTS_MAX: usize = 2048;

/// A writer may have unflushed writes in an aligned range of files.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Intent {
    /// `NONE` if it is unknown, or writes for programs on other hosts.
    pub writer: SessionId,
    /// One file of the range.
    pub file: InodeId,
    /// The range has the inode numbers that differ from `file` only in this many low bits.
    pub bits: u8,
}

impl Intent {
    /// Anyone may have written any file.
    pub const ANY: Intent = Intent { writer: SessionId::NONE, file: InodeId::NONE, bits: 64 };

    pub fn covers(&self, file: InodeId) -> bool {
        (self.file.0 ^ file.0).checked_shr(self.bits.into()).unwrap_or(0) == 0
    }
}

/// What a server stores about its unflushed writes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WriteIntents {
    /// These cover every acknowledged write that is not durable yet.
    pub active: Vec<Intent>,
    /// Those that were active at the power losses since the server last had no unclean replica.
    lost: Vec<Intent>,
    /// Since then, only power losses have made replicas unclean without marking them as corrupt.
    is_trusted: bool,
    /// An absent replica of a chunk up to this one may have been lost before that time.
    forgotten_through: ChunkId,
    /// An absent replica of a chunk up to this one may have been lost with flushed writes.
    untrusted_through: ChunkId,
}

impl Default for WriteIntents {
    /// Says nothing about the past, until [`Self::forget_losses`].
    fn default() -> WriteIntents {
        let (active, lost) = Default::default();
        WriteIntents {
            active,
            lost,
            is_trusted: false,
            forgotten_through: ChunkId::NONE,
            untrusted_through: ChunkId::NONE,
        }
    }
}

impl WriteIntents {
    /// Handles the opening of the store, which makes all recovered writes durable.
    pub fn on_opened(&mut self, has_lost_memory: bool) {
        let active = core::mem::take(&mut self.active);
        if has_lost_memory {
            let all = BTreeSet::from_iter(self.lost.iter().copied().chain(active));
            self.lost = if all.len() <= INTENTS_MAX { all.into_iter().collect() } else { [Intent::ANY].into() };
        }
    }

    /// Records that the store may lack flushed writes.
    pub fn distrust(&mut self) {
        self.is_trusted = false;
    }

    /// Forgets the past. The server must be registered, and have no unclean replica.
    pub fn forget_losses(&mut self, absent_mark: ChunkId) {
        if !self.is_trusted {
            self.untrusted_through = absent_mark;
        }
        (self.lost, self.is_trusted, self.forgotten_through) = (Vec::new(), true, absent_mark);
    }

    /// Returns the writers that may have lost writes to `file`, or to any file if it is `NONE`.
    fn lost_writers(&self, file: InodeId) -> Vec<SessionId> {
        let lost = self.lost.iter().filter(|intent| !file.is_some() || intent.covers(file));
        BTreeSet::from_iter(lost.map(|intent| intent.writer)).into_iter().collect()
    }
}

impl ReplicaContext<'_> {
    /// Returns the sessions whose unflushed writes an unclean replica may have lost, or `None` if it may lack flushed writes too.
    /// If it is absent, it has to be the chunk's `initial` one.
    pub fn lost_writers(&self, chunk: ChunkId, initial: bool) -> Option<Vec<SessionId>> {
        let intents =
            self.server.intents.as_ref().filter(|i| i.is_trusted || !self.rules.only_power_loss_is_trusted)?;
        match self.replica {
            Some(c) => (c.unclean && !c.corrupt && !c.is_incomplete()).then(|| intents.lost_writers(c.file)),
            None if !initial || chunk <= intents.untrusted_through => None,
            None if chunk <= intents.forgotten_through => Some([SessionId::NONE].into()),
            None => Some(intents.lost_writers(InodeId::NONE)),
        }
    }

    /// Whether an unclean or absent initial replica still has every write that it has acknowledged.
    pub fn has_lost_nothing(&self, chunk: ChunkId) -> bool {
        self.lost_writers(chunk, true).is_some_and(|writers| writers.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::Rules;
    use crate::state::{ReplicaState, ServerState};
    use types::ReplicaId;

    /// Returns the lost writers of a chunk, whose replica belongs to `file` or is absent.
    fn writers(intents: &WriteIntents, chunk: u64, file: Option<u64>) -> Option<Vec<u64>> {
        let server = ServerState { intents: Some(intents.clone()), ..ServerState::default() };
        let new = ReplicaState::new(ChunkId(chunk), ReplicaId(1));
        let replica = file.map(|file| ReplicaState { file: InodeId(file), unclean: true, ..new });
        let (rules, replica) = (&Rules::default(), replica.as_ref());
        let context = ReplicaContext { rules, server: &server, replica, resyncing: false, reconciled: true };
        context.lost_writers(ChunkId(chunk), true).map(|all| all.iter().map(|writer| writer.0).collect())
    }

    fn lose_power(intents: &mut WriteIntents, writer: u64, file: u64, bits: u8) {
        intents.active.push(Intent { writer: SessionId(writer), file: InodeId(file), bits });
        intents.on_opened(true);
    }

    #[test]
    fn losses_add_up_until_they_are_forgotten() {
        let mut intents = WriteIntents::default();
        assert_eq!(writers(&intents, 1, Some(5)), None);
        intents.forget_losses(ChunkId(10));
        lose_power(&mut intents, 7, 5, 0);
        lose_power(&mut intents, 8, 6, 2);
        intents.active.push(Intent::ANY);
        intents.on_opened(false);
        let of_files = [3, 4, 5, 8].map(|file| writers(&intents, 1, Some(file)).unwrap());
        assert_eq!(of_files, [&[][..], &[8], &[7, 8], &[]]);
        assert_eq!([10, 11].map(|chunk| writers(&intents, chunk, None)), [None, Some(vec![7, 8])]);

        intents.forget_losses(ChunkId(20));
        assert_eq!([10, 20, 21].map(|chunk| writers(&intents, chunk, None)), [None, Some(vec![0]), Some(vec![])]);
        intents.distrust();
        assert_eq!(writers(&intents, 21, Some(3)), None);
        intents.forget_losses(ChunkId(30));
        assert_eq!((writers(&intents, 30, None), writers(&intents, 30, Some(5))), (None, Some(vec![])));
    }

    #[test]
    fn too_many_losses_cover_everything() {
        let mut intents = WriteIntents::default();
        intents.forget_losses(ChunkId::NONE);
        let intent = |file| Intent { writer: SessionId(7), file: InodeId(file), bits: 0 };
        intents.active.extend((1..=INTENTS_MAX as u64).map(intent));
        lose_power(&mut intents, 8, 1, 0);
        assert_eq!(writers(&intents, 1, Some(u64::MAX)), Some(vec![0]));
    }
}
