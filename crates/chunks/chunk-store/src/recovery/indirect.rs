//! Replays the deltas, copies and handovers of a record.

use crate::disk::Disk;
use crate::formats::indirect::{BlockCopy, CopySource, Handover, Indirect};
use crate::formats::record::Ext;
use crate::journal_writer::JournalWriter;
use crate::replicas::{OverlayEntry, Replica};
use bytes::Bytes;
use host::disk::{Directory, DiskError};
use types::{BLOCK, BLOCKS_PER_UNIT};

/// Returns the checksum that a record has for one of its data blocks.
pub(super) fn crc_of(ext: &Ext, crcs: &[u32], block: u32) -> u32 {
    let found = ext.blocks().zip(crcs).find(|(listed, _)| *listed == block);
    *found.expect("a decoded record has a checksum for each delta").1
}

/// Applies each delta to the block in the overlay. A delta stays without content if the result fails its checksum.
pub(super) fn resolve_deltas(
    dir: &mut dyn Directory,
    (disk, journal): (&Disk, &JournalWriter),
    replica: &Replica,
    ext: &mut Ext,
    crcs: &[u32],
) -> Result<(), DiskError> {
    let mut read = |entry: &OverlayEntry| -> Result<Option<Bytes>, DiskError> {
        if let Some(content) = entry.in_memory() {
            return Ok(Some(content.clone()));
        }
        let pos = entry.base().and_then(|base| journal.position_of(base.record, base.nth));
        pos.map(|pos| dir.read(disk.journal_file(), journal.space().offset(pos), BLOCK as usize)).transpose()
    };
    for nth in 0..ext.indirect.deltas.len() {
        let delta = &ext.indirect.deltas[nth];
        let previous = replica.overlay_entry(delta.block).map(&mut read).transpose()?.flatten();
        let (content, crc) = (previous.map(|previous| delta.apply_to(&previous)), crc_of(ext, crcs, delta.block));
        ext.indirect.deltas[nth].content = content.filter(|content| checksum::crc32c(content) == crc);
    }
    Ok(())
}

/// Returns true if the copies and handovers fit the replica and the store as the earlier records have left them.
pub(super) fn is_applicable(indirect: &Indirect, replica: &Replica, disk: &Disk, journal: &JournalWriter) -> bool {
    let is_valid = |loc, len| disk.geo().is_valid_extent(loc, len, disk.segments());
    let has_unit = |handover: &Handover| match replica.unit(handover.from) {
        Some(unit) => (unit.loc, unit.mask) == (handover.loc, u16::MAX),
        None => replica.cold_mask(handover.from) == u16::MAX,
    };
    let has_source = |copy: &BlockCopy| match copy.source {
        CopySource::Data(loc) => is_valid(loc, 1),
        CopySource::Journal(pos) => {
            (journal.space().tail..journal.space().head).contains(&pos) && pos.is_multiple_of(BLOCK.into())
        }
    };
    let continues_unit = |(nth, copy): (usize, &BlockCopy)| {
        let (unit, b) = (copy.block / BLOCKS_PER_UNIT, copy.block % BLOCKS_PER_UNIT);
        match indirect.copies[..nth].last() {
            _ if b == 0 => true,
            Some(previous) => (previous.block + 1, previous.loc + 1) == (copy.block, copy.loc),
            None => replica.unit(unit).is_some_and(|unit| {
                (unit.loc + u64::from(b), unit.mask, unit.separate_mask()) == (copy.loc, (1 << b) - 1, 0)
            }),
        }
    };
    indirect.handovers.iter().all(|handover| is_valid(handover.loc, BLOCKS_PER_UNIT) && has_unit(handover))
        && indirect.copies.iter().all(|copy| is_valid(copy.loc, 1) && has_source(copy))
        && indirect.copies.iter().enumerate().all(continues_unit)
}
