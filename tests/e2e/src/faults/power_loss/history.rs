//! The writer's operation log, stored in a file that outlives the writer, and the data that must survive according to
//! it.

use anyhow::{Result, bail};
use std::collections::BTreeMap;

/// Size of an encoded entry in bytes.
pub const ENTRY: usize = 24;

/// The type of a log entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// A file was created. `version` holds its inode number.
    Opened = 1,
    /// A write was submitted.
    Submit = 2,
    /// A write was acknowledged.
    Ack = 3,
    /// A write failed. It may or may not have taken effect.
    Failed = 4,
    /// A flush of a file was submitted.
    FlushBegin = 5,
    /// The flush succeeded.
    FlushOk = 6,
    /// The flush reported lost writes.
    FlushLost = 7,
    /// The flush failed with another error.
    FlushFailed = 8,
}
const KINDS: [Kind; 8] = [
    Kind::Opened,
    Kind::Submit,
    Kind::Ack,
    Kind::Failed,
    Kind::FlushBegin,
    Kind::FlushOk,
    Kind::FlushLost,
    Kind::FlushFailed,
];

/// One log entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Entry {
    pub kind: Kind,
    /// Zero-based file number.
    pub file: u8,
    /// Block number within the file, or 0 for flushes.
    pub block: u16,
    /// Identifies the written content. Versions increase, and a client never reuses one.
    pub version: u64,
    /// Boot-time clock, ns.
    pub time: u64,
}
impl Entry {
    /// Encodes the entry for the log file.
    pub fn encode(&self) -> [u8; ENTRY] {
        let mut b = [0; ENTRY];
        b[0] = self.kind as u8;
        b[1] = self.file;
        b[2..4].copy_from_slice(&self.block.to_le_bytes());
        b[8..16].copy_from_slice(&self.version.to_le_bytes());
        b[16..24].copy_from_slice(&self.time.to_le_bytes());
        b
    }
    /// Decodes an entry from the log file.
    pub fn decode(b: &[u8; ENTRY]) -> Result<Entry> {
        let Some(kind) = KINDS.into_iter().find(|k| *k as u8 == b[0]) else {
            bail!("invalid entry kind {} in the history", b[0])
        };
        let u64_at = |at: usize| b[at..at + 8].iter().rev().fold(0u64, |v, x| v << 8 | u64::from(*x));
        Ok(Entry { kind, file: b[1], block: u16::from_le_bytes([b[2], b[3]]), version: u64_at(8), time: u64_at(16) })
    }
}

/// The write history of one block.
#[derive(Clone, Debug, Default)]
pub struct Block {
    /// All versions submitted, ascending.
    pub submitted: Vec<u64>,
    /// The newest acknowledged version.
    pub acked: u64,
    /// When that version was acknowledged.
    pub acked_at: u64,
    /// The newest version that a successful flush covers.
    pub flushed: u64,
}

/// The state derived from all log entries.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// Block histories, keyed by file and block number.
    pub blocks: BTreeMap<(u8, u16), Block>,
    /// Inodes of the files.
    pub files: BTreeMap<u8, u64>,
    /// Number of flushes that reported lost writes, by file.
    pub lost: BTreeMap<u8, u64>,
    /// Number of writes and flushes that failed with another error.
    pub errors: u64,
    /// Number of acknowledged writes.
    pub acks: u64,
    /// Number of successful flushes.
    pub flushes: u64,
    /// Times at which writes were submitted and acknowledged, in order of acknowledgement.
    pub times: Vec<(u64, u64)>,
    in_flight: BTreeMap<u64, u64>,
    /// For each file with a flush in flight, the versions that were acknowledged when the flush began.
    flushing: BTreeMap<u8, BTreeMap<u16, u64>>,
    /// The versions that were acknowledged when a flush reported a loss. Later flushes do not cover them.
    reported_lost: BTreeMap<(u8, u16), u64>,
}

impl History {
    /// Applies the next entry.
    pub fn add(&mut self, e: Entry) {
        let key = (e.file, e.block);
        match e.kind {
            Kind::Opened => {
                self.files.insert(e.file, e.version);
            }
            Kind::Submit => {
                self.blocks.entry(key).or_default().submitted.push(e.version);
                self.in_flight.insert(e.version, e.time);
            }
            Kind::Ack => {
                let started = self.in_flight.remove(&e.version).unwrap_or(0);
                let b = self.blocks.entry(key).or_default();
                (b.acked, b.acked_at) = (e.version, e.time);
                self.acks += 1;
                self.times.push((started, e.time));
            }
            Kind::Failed | Kind::FlushFailed => self.errors += 1,
            Kind::FlushBegin => {
                let of_file = self.blocks.range((e.file, 0)..=(e.file, u16::MAX));
                self.flushing.insert(e.file, of_file.map(|((_, n), b)| (*n, b.acked)).collect());
            }
            Kind::FlushOk => {
                self.flushes += 1;
                for (n, version) in self.flushing.remove(&e.file).unwrap_or_default() {
                    let key = (e.file, n);
                    if version > self.reported_lost.get(&key).copied().unwrap_or(0)
                        && let Some(b) = self.blocks.get_mut(&key)
                    {
                        b.flushed = b.flushed.max(version);
                    }
                }
            }
            Kind::FlushLost => {
                *self.lost.entry(e.file).or_default() += 1;
                self.flushing.remove(&e.file);
                for (key, b) in self.blocks.range((e.file, 0)..=(e.file, u16::MAX)) {
                    self.reported_lost.insert(*key, b.acked);
                }
            }
        }
    }
    /// Applies all complete entries in `bytes` and returns the number of bytes consumed. A truncated last entry is left
    /// unread.
    pub fn read(&mut self, bytes: &[u8]) -> Result<usize> {
        let mut used = 0;
        for b in bytes.as_chunks::<ENTRY>().0 {
            self.add(Entry::decode(b)?);
            used += ENTRY;
        }
        Ok(used)
    }
    /// Returns the oldest version that a block may hold.
    ///
    /// If `keeps_acked` is set, no acknowledged write may be lost. Otherwise flushed writes must survive, and so must
    /// writes acknowledged after `back`, the time at which the servers restarted: those were either recovered or
    /// resent.
    pub fn oldest_allowed(&self, key: (u8, u16), keeps_acked: bool, back: u64) -> u64 {
        let Some(b) = self.blocks.get(&key) else { return 0 };
        if keeps_acked || b.acked_at > back { b.acked } else { b.flushed }
    }
    /// Returns whether the block may hold version `found`. Version 0 means zeros.
    pub fn is_allowed(&self, key: (u8, u16), found: u64, keeps_acked: bool, back: u64) -> bool {
        let known = found == 0 || self.blocks.get(&key).is_some_and(|b| b.submitted.contains(&found));
        known && found >= self.oldest_allowed(key, keeps_acked, back)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(entries: &[(Kind, u16, u64)]) -> History {
        let mut h = History::default();
        let mut bytes = Vec::new();
        for (i, (kind, block, version)) in entries.iter().enumerate() {
            let e = Entry { kind: *kind, file: 1, block: *block, version: *version, time: i as u64 };
            bytes.extend(e.encode());
        }
        bytes.push(Kind::Ack as u8);
        assert_eq!(h.read(&bytes).unwrap(), entries.len() * ENTRY);
        h
    }

    #[test]
    fn flushes_cover_what_was_acknowledged_before_they_began() {
        use Kind::*;
        let h = run(&[
            (Submit, 3, 1),
            (Ack, 3, 1),
            (Submit, 3, 2),
            (FlushBegin, 0, 0),
            (Ack, 3, 2),
            (Submit, 3, 4),
            (FlushOk, 0, 0),
        ]);
        let k = (1, 3);
        assert_eq!((h.blocks[&k].flushed, h.blocks[&k].acked), (1, 2));
        let never = u64::MAX;
        assert!(
            h.is_allowed(k, 1, false, never) && h.is_allowed(k, 2, false, never) && h.is_allowed(k, 4, false, never)
        );
        assert!(!h.is_allowed(k, 0, false, never), "a flushed write was lost");
        assert!(!h.is_allowed(k, 3, false, never), "never written");
        assert!(!h.is_allowed(k, 1, true, never), "an acknowledged write was lost");
        assert!(!h.is_allowed(k, 1, false, 3), "a write acknowledged after the restart was lost");
        assert!(h.is_allowed(k, 1, false, 4), "acknowledged before the restart");
        assert!(h.is_allowed((1, 9), 0, true, 0));
    }

    #[test]
    fn later_flushes_do_not_cover_writes_reported_lost() {
        use Kind::*;
        let h = run(&[
            (Submit, 3, 1),
            (Ack, 3, 1),
            (FlushBegin, 0, 0),
            (FlushLost, 0, 0),
            (Submit, 4, 2),
            (Ack, 4, 2),
            (FlushBegin, 0, 0),
            (FlushOk, 0, 0),
        ]);
        assert!(h.is_allowed((1, 3), 0, false, u64::MAX));
        assert!(!h.is_allowed((1, 4), 0, false, u64::MAX));
        assert_eq!(h.lost[&1], 1);
    }

    #[test]
    fn unknown_entry_kind_is_rejected() {
        assert!(Entry::decode(&[9; ENTRY]).unwrap_err().to_string().contains("kind 9"));
    }
}
