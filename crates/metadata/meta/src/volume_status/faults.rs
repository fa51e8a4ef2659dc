//! Decides what missing replicas and shards mean for a chunk, and what faulty chunks mean for a volume.

use super::sources::Source;
use std::collections::BTreeMap;
use types::{ChunkId, InodeId};
use wire::volume::status::{Effect, Fault, Part};

/// The state of a server, or of a replica or shard on it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Presence {
    Up,
    /// The server still has time to register with a new leader.
    Unknown,
    Down,
}

/// How many replicas or shards a chunk needs.
#[derive(Clone, Copy)]
pub(super) struct Needs {
    pub to_read: usize,
    pub to_write: usize,
    pub wanted: usize,
}

impl Needs {
    pub fn effect(self, members: impl Iterator<Item = Presence>) -> Option<Effect> {
        let (mut least, mut most) = (0, 0);
        for member in members {
            least += usize::from(member == Presence::Up);
            most += usize::from(member != Presence::Down);
        }
        let (worst, best) = (self.effect_with(least), self.effect_with(most));
        if worst == best { best } else { best.max(Some(Effect::Unknown)) }
    }

    fn effect_with(self, count: usize) -> Option<Effect> {
        let limits =
            [(self.to_read, Effect::Unreadable), (self.to_write, Effect::WritesWait), (self.wanted, Effect::Degraded)];
        limits.into_iter().find(|(needed, _)| count < *needed).map(|(_, effect)| effect)
    }
}

/// For each file and effect, the oldest chunk with that effect. A snapshot contains the chunks up to some id, so the oldest one
/// shows whether its clones are affected.
#[derive(Default)]
pub(super) struct FileFaults(BTreeMap<(InodeId, Effect), ChunkId>);

impl FileFaults {
    pub fn add(&mut self, ino: InodeId, chunk: ChunkId, effect: Effect) {
        let oldest = self.0.entry((ino, effect)).or_insert(chunk);
        *oldest = chunk.min(*oldest);
    }

    /// Returns the most severe fault that a volume has because of this source.
    pub fn of(&self, source: &Source) -> Option<Fault> {
        let all = self.0.range((source.ino, Effect::Degraded)..=(source.ino, Effect::Lost));
        let effects = all.filter(|(_, oldest)| **oldest <= source.newest_chunk).map(|((_, effect), _)| *effect);
        let effects = effects.map(|effect| match (source.part, effect) {
            // A clone never writes to its base.
            (Part::Base, Effect::WritesWait) => Effect::Degraded,
            // Only the writes of an origin need its store.
            (Part::Store, Effect::Unreadable | Effect::Lost) => Effect::WritesWait,
            _ => effect,
        });
        effects.chain(source.damage).max().map(|effect| Fault { effect, part: source.part })
    }
}

#[cfg(test)]
mod tests {
    use super::Presence::{Down, Unknown, Up};
    use super::*;

    #[test]
    fn the_effect_follows_the_members_that_are_left() {
        let replicated = Needs { to_read: 1, to_write: 2, wanted: 3 };
        let encoded = Needs { to_read: 2, to_write: 2, wanted: 3 };
        for (needs, members, effect) in [
            (replicated, &[Up, Up, Up, Down][..], None),
            (replicated, &[Up, Up], Some(Effect::Degraded)),
            (replicated, &[Up, Down, Down], Some(Effect::WritesWait)),
            (replicated, &[Down, Down, Down], Some(Effect::Unreadable)),
            (replicated, &[Unknown, Unknown, Unknown], Some(Effect::Unknown)),
            (replicated, &[Up, Up, Unknown], Some(Effect::Unknown)),
            (replicated, &[Unknown, Down, Down], Some(Effect::WritesWait)),
            (encoded, &[Up, Up, Down], Some(Effect::Degraded)),
            (encoded, &[Up, Down, Down], Some(Effect::Unreadable)),
        ] {
            assert_eq!(needs.effect(members.iter().copied()), effect, "{members:?}");
        }
    }

    #[test]
    fn a_volume_is_affected_only_by_the_chunks_that_it_needs() {
        let (mut faults, ino) = (FileFaults::default(), InodeId(7));
        for (chunk, effect) in [(30, Effect::Unreadable), (20, Effect::Unreadable), (10, Effect::WritesWait)] {
            faults.add(ino, ChunkId(chunk), effect);
        }
        for (part, newest, damage, effect) in [
            (Part::Base, 9, None, None),
            (Part::Base, 19, None, Some(Effect::Degraded)),
            (Part::Base, 19, Some(Effect::Damaged), Some(Effect::Damaged)),
            (Part::Base, 20, Some(Effect::Damaged), Some(Effect::Unreadable)),
            (Part::Own, 19, None, Some(Effect::WritesWait)),
            (Part::Store, 99, None, Some(Effect::WritesWait)),
        ] {
            let source = Source { newest_chunk: ChunkId(newest), damage, ..Source::whole(ino, part) };
            assert_eq!(faults.of(&source).map(|fault| fault.effect), effect, "{part:?} {newest}");
        }
        assert_eq!(faults.of(&Source::whole(InodeId(8), Part::Own)), None);
    }
}
