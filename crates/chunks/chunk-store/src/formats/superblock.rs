//! The superblock: two 4 KiB slots that are written alternately. The valid slot with the higher generation is current.

use crate::config::{FILES_MAX, Geometry};
use crate::journal_file::JournalFile;
use journal::{COUNTER_LIMIT, Start};
use types::{BootVerifier, ChunkId, ClusterId, CsId};
use zerocopy::little_endian::{U16, U32, U64, U128};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

/// Size of a slot in bytes.
pub(crate) const SLOT: usize = 4096;
const MAGIC: u32 = 0x5553_5350; // "PSSU"
const FILE_MAGIC: u32 = 0x4c46_5350; // "PSFL"
/// The newest format version.
pub(crate) const FORMAT: u16 = 5;
/// The first format version in which the superblock has a checksum of the leaves, and each checkpoint is in both slots.
pub const CHAINED_FORMAT: u16 = 5;
/// The first format version with scattered units, and records with deltas, copies and handovers.
pub const INDIRECT_FORMAT: u16 = 4;
/// The first format version in which replicas may have versions.
pub(crate) const VERSIONS_FORMAT: u16 = 3;
/// The first format version with a paged block map.
pub(crate) const PAGED_FORMAT: u16 = 2;
/// The format version of a store that has not been upgraded, and of all file headers.
const FIRST_FORMAT: u16 = 1;
/// Feature bit: the journal created at format time has been replaced.
const FEATURE_REPLACED_JOURNAL: u64 = 1;
/// The incompatible feature bits that this build supports.
pub(crate) const KNOWN_INCOMPAT: u64 = FEATURE_REPLACED_JOURNAL;
const KNOWN_RO: u64 = 0;

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct Raw {
    magic: U32,
    crc: U32,
    format: U16,
    bitmap_slot: u8,
    clean: u8,
    cs: U32,
    compat: U64,
    ro_compat: U64,
    incompat: U64,
    cluster: U128,
    generation: U64,
    covered: U64,
    replay_pos: U64,
    replay_seq: U64,
    replay_record: U64,
    boot: U64,
    ring: U64,
    journal_bytes: U64,
    open_count: U32,
    segments: U32,
    segment_blocks: U32,
    max_segments: U32,
    bitmap_len: U32,
    bitmap_crc: U32,
    refcount_start: U64,
    refcount_len: U64,
    replay_open_count: U32,
    scrub_unit: U32,
    scrub_chunk: U64,
    scrub_passes: U64,
    scrub_run: U64,
    scrub_requested: U64,
    journal_number: U32,
    journal_open_count: U32,
    own_files: U32,
    maps: U32,
    copied: U64,
    leaves_crc: U32,
}

/// The progress of the scrubber on this disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ScrubProgress {
    /// All chunks before this one have been scrubbed in the current pass.
    pub chunk: ChunkId,
    /// Within `chunk`, all units before this one have been scrubbed.
    pub unit: u32,
    /// Passes completed since the store was formatted.
    pub passes: u64,
    /// The request number of the last manual scrub that completed.
    pub run: u64,
    /// The request number of the current pass, or 0 for a background pass.
    pub requested: u64,
}

/// A decoded superblock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Superblock {
    pub cluster: ClusterId,
    pub cs: CsId,
    pub generation: u64,
    /// The leaves reflect all records up to this number, except for blocks whose data is in the journal from `replay`
    /// on.
    pub covered: u64,
    /// The copies of the records up to this number are durable, and their sources may have been overwritten. It is 0 unless
    /// that goes beyond `covered`.
    pub copied: u64,
    pub replay: Start,
    pub boot: BootVerifier,
    /// The id of the shared ring in use, or 0 if there is none.
    pub ring: u64,
    pub clean: bool,
    pub open_count: u32,
    pub segments: u32,
    /// The number of map files. In format 1 each segment has one.
    pub maps: u32,
    pub bitmap_slot: u8,
    pub bitmap_len: u32,
    pub bitmap_crc: u32,
    /// The checksum over the checksums of all live leaves, or 0 unless [`Self::is_chained`].
    pub leaves_crc: u32,
    pub geometry: Geometry,
    /// The format version, once the geometry is paged.
    pub paged_format: u16,
    pub scrub: ScrubProgress,
    /// The number of the journal file; 0 is the one created at format time.
    pub journal_number: u32,
    /// The journal's header must contain at least this open count.
    pub journal_open_count: u32,
}

/// The reason why a slot cannot be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum BadSuper {
    /// The magic number, the checksum or a field is invalid.
    Corrupt,
    /// The slot has these unsupported feature bits, or an unsupported format version.
    Incompatible(u64),
}

/// Returns the file offset of the superblock slot for `generation`.
pub(crate) fn superblock_offset(generation: u64) -> u64 {
    generation % 2 * SLOT as u64
}

impl Superblock {
    pub fn journal(&self) -> JournalFile {
        let drained = self.clean && self.replay.record > self.covered;
        JournalFile::new(self.journal_number, self.geometry.journal_bytes, drained)
    }

    pub fn format(&self) -> u16 {
        self.geometry.own_files.map_or(FIRST_FORMAT, |_| self.paged_format)
    }

    /// Returns true if the format is at least [`CHAINED_FORMAT`].
    pub fn is_chained(&self) -> bool {
        self.format() >= CHAINED_FORMAT
    }

    /// Returns the oldest generation from which a start loses nothing.
    pub fn required_generation(&self) -> u64 {
        self.generation - u64::from(self.is_chained())
    }

    /// Returns the same superblock for the other slot.
    pub fn twin(&self) -> Superblock {
        Superblock { generation: self.generation + 1, ..*self }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut raw = Raw {
            magic: MAGIC.into(),
            crc: 0.into(),
            format: self.format().into(),
            bitmap_slot: self.bitmap_slot,
            clean: self.clean.into(),
            cs: self.cs.0.into(),
            compat: 0.into(),
            ro_compat: 0.into(),
            incompat: if self.journal_number == 0 { 0 } else { FEATURE_REPLACED_JOURNAL }.into(),
            cluster: self.cluster.0.into(),
            generation: self.generation.into(),
            covered: self.covered.into(),
            replay_pos: self.replay.pos.into(),
            replay_seq: self.replay.seq.into(),
            replay_record: self.replay.record.into(),
            boot: self.boot.0.into(),
            ring: self.ring.into(),
            journal_bytes: self.geometry.journal_bytes.into(),
            open_count: self.open_count.into(),
            segments: self.segments.into(),
            segment_blocks: self.geometry.segment_blocks.into(),
            max_segments: self.geometry.max_segments.into(),
            bitmap_len: self.bitmap_len.into(),
            bitmap_crc: self.bitmap_crc.into(),
            refcount_start: 0.into(),
            refcount_len: 0.into(),
            replay_open_count: self.replay.open_count.into(),
            scrub_unit: self.scrub.unit.into(),
            scrub_chunk: self.scrub.chunk.0.into(),
            scrub_passes: self.scrub.passes.into(),
            scrub_run: self.scrub.run.into(),
            scrub_requested: self.scrub.requested.into(),
            journal_number: self.journal_number.into(),
            journal_open_count: self.journal_open_count.into(),
            own_files: self.geometry.own_files.unwrap_or(0).into(),
            maps: self.geometry.own_files.map_or(0, |_| self.maps).into(),
            copied: self.copied.into(),
            leaves_crc: self.leaves_crc.into(),
        };
        let mut b = vec![0; SLOT];
        b[..size_of::<Raw>()].copy_from_slice(raw.as_bytes());
        raw.crc = checksum::crc32c(&b).into();
        b[..size_of::<Raw>()].copy_from_slice(raw.as_bytes());
        b
    }

    pub fn decode(b: &[u8]) -> Result<Superblock, BadSuper> {
        let (raw, rest) = Raw::ref_from_prefix(b).map_err(|_| BadSuper::Corrupt)?;
        let mut copy = b.to_vec();
        copy[4..8].fill(0);
        if raw.magic.get() != MAGIC || b.len() != SLOT || checksum::crc32c(&copy) != raw.crc.get() {
            return Err(BadSuper::Corrupt);
        }
        let unknown = raw.incompat.get() & !KNOWN_INCOMPAT | raw.ro_compat.get() & !KNOWN_RO;
        if unknown != 0 || !(FIRST_FORMAT..=FORMAT).contains(&raw.format.get()) {
            return Err(BadSuper::Incompatible(unknown));
        }
        let geometry = Geometry {
            journal_bytes: raw.journal_bytes.get(),
            segment_blocks: raw.segment_blocks.get(),
            max_segments: raw.max_segments.get(),
            own_files: (raw.format.get() >= PAGED_FORMAT).then_some(raw.own_files.get()),
        };
        let has_valid_files = match geometry.own_files {
            Some(own) => {
                (1..=raw.segments.get()).contains(&own) && (own..=geometry.max_segments).contains(&raw.maps.get())
            }
            None => raw.own_files.get() == 0 && raw.maps.get() == 0,
        };
        let sane = rest.iter().all(|x| *x == 0)
            && raw.refcount_start.get() == 0
            && raw.refcount_len.get() == 0
            && raw.bitmap_slot < 2
            && raw.clean < 2
            && (raw.incompat.get() & FEATURE_REPLACED_JOURNAL != 0) == (raw.journal_number.get() != 0)
            && raw.journal_open_count.get() <= if raw.journal_number.get() == 0 { 0 } else { raw.open_count.get() }
            && (64..=1 << 18).contains(&geometry.segment_blocks)
            && (1..=FILES_MAX).contains(&geometry.max_segments)
            && (1..=geometry.segment_limit()).contains(&raw.segments.get())
            && has_valid_files
            && geometry.journal_bytes >= 256 << 10
            && geometry.journal_bytes.is_multiple_of(4096)
            && raw.replay_pos.get() < COUNTER_LIMIT
            && raw.covered.get() < COUNTER_LIMIT
            && raw.copied.get() < if raw.format.get() >= INDIRECT_FORMAT { COUNTER_LIMIT } else { 1 }
            && (raw.format.get() >= CHAINED_FORMAT || raw.leaves_crc.get() == 0)
            && raw.replay_seq.get() < COUNTER_LIMIT
            && raw.generation.get() < COUNTER_LIMIT
            && raw.replay_record.get() >= 1
            && raw.open_count.get() < u32::MAX
            && raw.replay_open_count.get() <= raw.open_count.get()
            && raw.replay_record.get() <= raw.covered.get() + 1
            && raw.bitmap_len.get() as usize <= geometry.bitmap_used(geometry.max_segments);
        if !sane {
            return Err(BadSuper::Corrupt);
        }
        Ok(Superblock {
            cluster: ClusterId(raw.cluster.get()),
            cs: CsId(raw.cs.get()),
            generation: raw.generation.get(),
            covered: raw.covered.get(),
            copied: raw.copied.get(),
            replay: Start {
                pos: raw.replay_pos.get(),
                seq: raw.replay_seq.get(),
                record: raw.replay_record.get(),
                open_count: raw.replay_open_count.get(),
            },
            boot: BootVerifier(raw.boot.get()),
            ring: raw.ring.get(),
            clean: raw.clean == 1,
            open_count: raw.open_count.get(),
            segments: raw.segments.get(),
            maps: geometry.own_files.map_or(raw.segments, |_| raw.maps).get(),
            bitmap_slot: raw.bitmap_slot,
            bitmap_len: raw.bitmap_len.get(),
            bitmap_crc: raw.bitmap_crc.get(),
            leaves_crc: raw.leaves_crc.get(),
            geometry,
            paged_format: raw.format.get().max(PAGED_FORMAT),
            journal_number: raw.journal_number.get(),
            journal_open_count: raw.journal_open_count.get(),
            scrub: ScrubProgress {
                chunk: ChunkId(raw.scrub_chunk.get()),
                unit: raw.scrub_unit.get(),
                passes: raw.scrub_passes.get(),
                run: raw.scrub_run.get(),
                requested: raw.scrub_requested.get(),
            },
        })
    }
}

/// The kinds of files other than `super`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FileKind {
    Journal = 1,
    Map = 2,
    Segment = 3,
}

/// Returns true if `block` is the intact header of any file of any store.
pub(crate) fn is_file_header(block: &[u8]) -> bool {
    block.starts_with(&FILE_MAGIC.to_le_bytes())
        && checksum::crc32c_with_zeroed_field(block, 4).to_le_bytes() == block[4..8]
}

/// Returns the first block of any file other than `super`, which identifies the file and its owner.
pub(crate) fn file_header(kind: FileKind, number: u32, cluster: ClusterId, cs: CsId) -> Vec<u8> {
    let mut b = vec![0; SLOT];
    b[0..4].copy_from_slice(&FILE_MAGIC.to_le_bytes());
    b[8..10].copy_from_slice(&FIRST_FORMAT.to_le_bytes());
    b[10] = kind as u8;
    b[12..16].copy_from_slice(&number.to_le_bytes());
    b[16..20].copy_from_slice(&cs.0.to_le_bytes());
    // Bytes 24..48 hold the compat, ro-compat and incompat feature bits, which are all zero.
    b[48..64].copy_from_slice(&cluster.0.to_le_bytes());
    let crc = checksum::crc32c(&b);
    b[4..8].copy_from_slice(&crc.to_le_bytes());
    b
}
