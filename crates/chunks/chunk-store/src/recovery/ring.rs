//! Takes over the shared ring from the previous process, and records the new one in the superblock.

use super::OpenReport;
use crate::disk::Disk;
use crate::error::StoreError;
use crate::formats::superblock::Superblock;
use crate::journal_writer::JournalWriter;
use host::disk::{Directory, Ring};
use journal::{RingEntry, SharedLog};
use types::BootVerifier;

/// The store's shared memory, as startup has found it.
pub(crate) enum RecoveredRing {
    Absent,
    /// Its content does not belong to this store and boot.
    Foreign(Box<dyn Ring>),
    Valid(SharedLog),
}

impl RecoveredRing {
    /// Returns the ring and its records, and reports whether acknowledged writes may have been lost with it.
    pub fn open(
        ring: Option<Box<dyn Ring>>,
        sb: &Superblock,
        boot: BootVerifier,
        report: &mut OpenReport,
    ) -> (RecoveredRing, Vec<RingEntry>) {
        // The ring is valid only if the previous process wrote it and the host has not rebooted since.
        let is_ours = |ring: &dyn Ring| sb.ring != 0 && SharedLog::id_of(ring) == Some(sb.ring) && sb.boot == boot;
        let (ring, entries) = match ring {
            Some(ring) if is_ours(&*ring) => match SharedLog::open(ring) {
                Ok((log, entries)) => (RecoveredRing::Valid(log), entries),
                Err(e) => {
                    report.events.push(format!("shared ring is unusable: {e}"));
                    (RecoveredRing::Absent, Vec::new())
                }
            },
            other => (other.map_or(RecoveredRing::Absent, RecoveredRing::Foreign), Vec::new()),
        };
        report.memory_lost =
            !sb.clean && (sb.boot != boot || (sb.ring != 0 && !matches!(ring, RecoveredRing::Valid(_))));
        if report.memory_lost {
            let why = if sb.boot != boot { "the host rebooted" } else { "the shared ring was lost" };
            report.events.push(format!("{why} without a clean shutdown of the store; marking all replicas unclean"));
        }
        (ring, entries)
    }

    /// Returns the number up to which the records are known to have completed all their writes.
    pub fn written(&self) -> u64 {
        if let RecoveredRing::Valid(log) = self { log.written() } else { 0 }
    }
}

/// Empties the ring and hands it to the journal, and records it and the boot verifier in the superblock. The unclean marks,
/// truncations and replayed records must be durable by now.
pub(crate) fn mark_in_use(
    dir: &mut dyn Directory,
    ring: RecoveredRing,
    boot: BootVerifier,
    disk: &mut Disk,
    journal: &mut JournalWriter,
) -> Result<(), StoreError> {
    let (next, open_count) = (journal.last_record() + 1, disk.superblock().open_count);
    match ring {
        RecoveredRing::Absent => {}
        RecoveredRing::Foreign(ring) => {
            let log = SharedLog::create(ring, ring_id(disk.superblock(), boot), next, open_count);
            journal.attach_ring(log.map_err(|_| StoreError::Config("the shared ring must be at least 8 KiB"))?);
        }
        RecoveredRing::Valid(mut log) => {
            log.reset(next, open_count);
            journal.attach_ring(log);
        }
    }
    disk.stamp_journal(dir)?;
    let ring = journal.ring_id().unwrap_or(0);
    let mut sb = Superblock { boot, ring, clean: false, copied: 0, ..*disk.superblock() };
    // Batches that earlier processes left beyond the journal head must be ignored from now on. Otherwise, one of their
    // torn batches could become valid again if a new torn batch happened to supply its missing sectors.
    if sb.replay.pos == journal.space().head {
        sb.replay.open_count = open_count;
    }
    // Write both slots, so that an older one with the clean flag cannot take effect if the newer one is corrupted later.
    (0..2).try_for_each(|_| disk.write_next_superblock(dir, sb))
}

/// Derives a ring id that differs between stores, boots and opens without using randomness.
fn ring_id(sb: &Superblock, boot: BootVerifier) -> u64 {
    let mut h = 0xcbf2_9ce4_8422_2325u64;
    let words =
        [sb.cluster.0 as u64, (sb.cluster.0 >> 64) as u64, u64::from(sb.cs.0), boot.0, u64::from(sb.open_count)];
    for w in words {
        h = (h ^ w).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(23);
    }
    h | 1
}
