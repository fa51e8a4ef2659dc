//! The ledger: the changes of the metadata that a restore must not undo. Chunk servers keep it, so that it survives the loss of
//! all metadata servers. See `docs/internals/protocols/ledger.md`.

use crate::Msg;
use crate::admin::AdminMsg;
use crate::hello::Features;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use types::{ChunkId, CsId, InodeId};

/// The feature level from which the ledger is kept, and a restore can quarantine files.
pub const LEDGER_LEVEL: u16 = 16;
/// [`LedgerMsg`] and [`crate::names::MetaError::Quarantined`].
pub const LEDGER: Features = Features((LEDGER_LEVEL as u64) << 32);
/// The version of the file in which a chunk server stores its ledger.
pub const LEDGER_VERSION: u16 = 1;
/// The capacity of a chunk server's ledger, in units of [`Fact::weight`].
pub const WEIGHT_MAX: usize = 1 << 16;
/// A message ends with the entry that reaches this weight.
pub const PAGE_WEIGHT: usize = 1024;

const MAGIC: [u8; 4] = *b"PSLG";
const HEADER_LEN: usize = 12;
/// This many snapshot ids take about as much memory as an entry.
const IDS_PER_WEIGHT: usize = 32;

/// Orders the states of the metadata, also across restores.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Stamp {
    /// The first chunk id after the latest restore, which follows the clock, or 0.
    pub history: u64,
    /// The index of the last applied log entry.
    pub index: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ServerState {
    InService,
    /// Its replicas have moved to other servers, or their loss was accepted.
    Removed,
    /// It was given up after a restore, so it may have chunks that the metadata never knew.
    Abandoned,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Fact {
    Server {
        cs: CsId,
        state: ServerState,
    },
    /// The certificates for this name are invalid below the trust version.
    Revoked {
        name: String,
        version: u64,
    },
    /// Of the snapshots up to `highest`, only the ascending ids in `live` remain.
    Snapshots {
        ino: InodeId,
        highest: u32,
        live: Vec<u32>,
    },
    /// The file was deleted while it had clones, so its current content is being freed.
    Deleted {
        ino: InodeId,
    },
    /// The clone has lost its base, so it no longer records which blocks are its own.
    Flattened {
        ino: InodeId,
    },
    /// The file has lost data. `damaged` has the ids of the snapshots that are marked since.
    LossAccepted {
        ino: InodeId,
        damaged: Vec<u32>,
    },
    /// A file that has lost data has got a new chunk.
    Chunk {
        ino: InodeId,
        index: u32,
        chunk: ChunkId,
    },
    Restored(Fork),
}

/// A restore, after which the cluster has run without knowing any later snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Fork {
    /// The time of the last change in the restored metadata, in nanoseconds since 1970.
    pub as_of: i64,
    /// The newest chunk id that the restored metadata had allocated.
    pub newest_old_chunk: ChunkId,
    /// The first chunk id of the new history.
    pub first_new_chunk: ChunkId,
}

/// What a fact is about. A newer fact replaces an older one with the same subject.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Subject {
    Server(CsId),
    Key(String),
    Snapshots(InodeId),
    Deletion(InodeId),
    Base(InodeId),
    Loss(InodeId),
    Chunk(InodeId, u32),
    /// By the first chunk id of its history.
    Restore(ChunkId),
}

impl Fact {
    pub fn subject(&self) -> Subject {
        match *self {
            Fact::Server { cs, .. } => Subject::Server(cs),
            Fact::Revoked { ref name, .. } => Subject::Key(name.clone()),
            Fact::Snapshots { ino, .. } => Subject::Snapshots(ino),
            Fact::Deleted { ino } => Subject::Deletion(ino),
            Fact::Flattened { ino } => Subject::Base(ino),
            Fact::LossAccepted { ino, .. } => Subject::Loss(ino),
            Fact::Chunk { ino, index, .. } => Subject::Chunk(ino, index),
            Fact::Restored(fork) => Subject::Restore(fork.first_new_chunk),
        }
    }

    pub fn file(&self) -> Option<InodeId> {
        match *self {
            Fact::Server { .. } | Fact::Revoked { .. } | Fact::Restored(_) => None,
            Fact::Snapshots { ino, .. }
            | Fact::Deleted { ino }
            | Fact::Flattened { ino }
            | Fact::LossAccepted { ino, .. }
            | Fact::Chunk { ino, .. } => Some(ino),
        }
    }

    /// A measure of its size. Most facts have 1.
    pub fn weight(&self) -> usize {
        match self {
            Fact::Snapshots { live: ids, .. } | Fact::LossAccepted { damaged: ids, .. } => {
                1 + ids.len() / IDS_PER_WEIGHT
            }
            _ => 1,
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Entry {
    pub stamp: Stamp,
    pub fact: Fact,
}

impl Entry {
    /// The lowest rank is evicted first. A backup that is newer than a fact about a file does not need it.
    fn rank(&self) -> (bool, Stamp, Subject) {
        (self.fact.file().is_none(), self.stamp, self.fact.subject())
    }
}

/// Returns the first entries, as many as belong into one message.
pub fn page<'a>(entries: impl Iterator<Item = &'a Entry>) -> Vec<Entry> {
    let mut weight = 0;
    let fits = |entry: &&Entry| {
        let has_space = weight < PAGE_WEIGHT;
        weight += entry.fact.weight();
        has_space
    };
    entries.take_while(fits).cloned().collect()
}

/// The newest entry for each subject.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Ledger {
    entries: BTreeMap<Subject, Entry>,
    ranks: BTreeSet<(bool, Stamp, Subject)>,
    weight: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LedgerError {
    #[error("it is corrupt")]
    Corrupt,
    #[error("it has the unknown format version {0}")]
    Version(u16),
}

impl Ledger {
    /// Adds an entry unless there is a newer one for its subject. Returns true if the ledger has changed.
    pub fn merge(&mut self, entry: Entry) -> bool {
        let subject = entry.fact.subject();
        if self.entries.get(&subject).is_some_and(|old| old.stamp > entry.stamp || *old == entry) {
            return false;
        }
        self.remove(&subject);
        self.weight += entry.fact.weight();
        self.ranks.insert(entry.rank());
        self.entries.insert(subject, entry);
        true
    }

    fn remove(&mut self, subject: &Subject) {
        if let Some(old) = self.entries.remove(subject) {
            self.weight -= old.fact.weight();
            self.ranks.remove(&old.rank());
        }
    }

    /// Evicts entries until the rest have at most this weight, and returns their subjects.
    pub fn shrink_to(&mut self, weight: usize) -> Vec<Subject> {
        let mut evicted = Vec::new();
        while self.weight > weight
            && let Some((.., subject)) = self.ranks.first().cloned()
        {
            self.remove(&subject);
            evicted.push(subject);
        }
        evicted
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn get(&self, subject: &Subject) -> Option<&Entry> {
        self.entries.get(subject)
    }

    /// Returns the entries in the order of their subjects, starting behind `after`.
    pub fn entries(&self, after: Option<Subject>) -> impl Iterator<Item = &Entry> {
        self.entries.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)).map(|(_, entry)| entry)
    }

    /// Returns the content of the file. See `docs/internals/formats/ledger.md`.
    pub fn encode(&self) -> Vec<u8> {
        let body = postcard::to_vec(&Vec::from_iter(self.entries(None))).expect("postcard can encode a ledger");
        [&MAGIC[..], &LEDGER_VERSION.to_le_bytes(), &[0; 2], &checksum::crc32c(&body).to_le_bytes(), &body].concat()
    }

    pub fn decode(bytes: &[u8]) -> Result<Ledger, LedgerError> {
        let (header, body) = bytes.split_first_chunk::<HEADER_LEN>().ok_or(LedgerError::Corrupt)?;
        let [a, b, c, d, low, high, 0, 0, crc @ ..] = *header else { return Err(LedgerError::Corrupt) };
        match u16::from_le_bytes([low, high]) {
            _ if [a, b, c, d] != MAGIC || checksum::crc32c(body) != u32::from_le_bytes(crc) => {
                return Err(LedgerError::Corrupt);
            }
            LEDGER_VERSION => {}
            version => return Err(LedgerError::Version(version)),
        }
        let Ok((entries, [])) = postcard::take_from_bytes::<Vec<Entry>>(body) else { return Err(LedgerError::Corrupt) };
        let mut ledger = Ledger::default();
        entries.into_iter().for_each(|entry| _ = ledger.merge(entry));
        Ok(ledger)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LedgerMsg {
    /// MDS → CS. A late or repeated one is harmless.
    Store { id: u64, entries: Vec<Entry> },
    /// CS → MDS: the reply, once the server has written its file or has failed to.
    Stored { id: u64 },
    /// MDS → CS, during a restore: requests the entries behind this subject.
    Read { survey: u64, after: Option<Subject> },
    /// CS → MDS: the reply. An empty list ends the listing.
    Page { survey: u64, after: Option<Subject>, entries: Vec<Entry> },
}

impl From<LedgerMsg> for Msg {
    fn from(message: LedgerMsg) -> Msg {
        AdminMsg::Ledger(message).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(history: u64, index: u64, fact: Fact) -> Entry {
        Entry { stamp: Stamp { history, index }, fact }
    }

    #[test]
    fn the_newest_fact_about_a_subject_remains_in_any_order() {
        let snapshots = |highest| Fact::Snapshots { ino: InodeId(2), highest, live: vec![1] };
        let all = [entry(0, 9, snapshots(3)), entry(0, 20, snapshots(4)), entry(7, 12, snapshots(5))];
        for order in [[0, 1, 2], [2, 1, 0], [1, 2, 0]] {
            let mut ledger = Ledger::default();
            order.into_iter().for_each(|nth| _ = ledger.merge(all[nth].clone()));
            assert_eq!(page(ledger.entries(None)), all[2..]);
            assert!(!ledger.merge(all[2].clone()));
        }
    }

    #[test]
    fn a_full_ledger_evicts_the_oldest_facts_about_files() {
        let mut ledger = Ledger::default();
        ledger.merge(entry(0, 1, Fact::Revoked { name: "a".into(), version: 2 }));
        (2..5).for_each(|n| _ = ledger.merge(entry(0, 10 - n, Fact::Deleted { ino: InodeId(n) })));
        assert_eq!(ledger.shrink_to(2), [4, 3].map(|n| Subject::Deletion(InodeId(n))));
        assert_eq!(ledger.entries(None).count(), 2);
    }

    #[test]
    fn the_fact_of_a_restore_has_a_fixed_form() {
        let fork = Fork { as_of: 3, newest_old_chunk: ChunkId(4), first_new_chunk: ChunkId(5) };
        assert_eq!(postcard::to_vec(&Fact::Restored(fork)).unwrap(), [7, 6, 4, 5]);
    }

    #[test]
    fn the_file_has_a_fixed_form_and_a_checksum() {
        let (ino, mut ledger) = (InodeId(9), Ledger::default());
        let facts = [
            Fact::Server { cs: CsId(1025), state: ServerState::Abandoned },
            Fact::Revoked { name: "a".into(), version: 4 },
            Fact::Snapshots { ino, highest: 3, live: vec![1] },
            Fact::Deleted { ino },
            Fact::Flattened { ino },
            Fact::LossAccepted { ino, damaged: vec![1] },
            Fact::Chunk { ino, index: 5, chunk: ChunkId(6) },
        ];
        facts.into_iter().for_each(|fact| _ = ledger.merge(entry(1, 2, fact)));
        let golden = include_bytes!("../../tests/golden/ledger-1.bin");
        assert_eq!((ledger.encode(), Ledger::decode(golden)), (golden.to_vec(), Ok(ledger)));
        for at in 0..golden.len() {
            let mut changed = golden.to_vec();
            changed[at] ^= 4;
            assert!(Ledger::decode(&changed).is_err() && Ledger::decode(&golden[..at]).is_err(), "byte {at}");
        }
    }
}
