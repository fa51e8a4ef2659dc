//! The write header: 192 little-endian bytes, used both on the wire and as the header of a journal record. See
//! `docs/internals/formats/write-header.md`.

use crate::DecodeError;
use core::mem::offset_of;
use types::{BLOCK, ChunkId, InodeId, LeaseEpoch, OpId, ReplicaId, Seq, SessionId, ViewVer};
use zerocopy::little_endian::{I64, U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

/// The size of an encoded header in bytes.
pub const WRITE_HEADER_LEN: usize = 192;
const MAGIC: u32 = 0x5057_5231; // "PWR1"
/// The format version that this program writes.
pub const WRITE_HEADER_VERSION: u16 = 1;

/// What a record does to its range.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
#[repr(u8)]
pub enum WriteKind {
    /// A payload of `length` bytes follows, with one CRC32C per block.
    Data = 1,
    /// Zeroes the range. Its space may stay allocated.
    Zero = 2,
    /// Zeroes the range and frees its space.
    Discard = 3,
    /// Changes the replica's state (fence, merge, join, creation and so on). Used only in journals, followed by an
    /// extension record.
    State = 4,
    /// Changes the server's own state, such as its blocked sessions. Used only in journals.
    Server = 5,
}

/// Flag bits of a write.
pub mod flags {
    /// The write must be durable before it is acknowledged (`sync` durability, or FUA).
    pub const DURABLE: u8 = 1;
    /// The sender considers the replica a member of the view, as opposed to a joining replica.
    pub const MEMBER: u8 = 2;
    /// Used only in journals: the payload is stored at the location given in the record's extension instead of
    /// following the record.
    pub const REDIRECTED: u8 = 4;
    /// The view is degraded, so at least one replica will miss this write.
    pub const DEGRADED: u8 = 8;
    /// The write may use the space that is reserved for metadata write-back. Never stored in a journal.
    pub const RESERVED: u8 = 16;
    /// Only programs on the sender's host learn that the write has completed. Never stored in a journal.
    pub const LOCAL: u8 = 32;
    /// All flags that this version knows. A header with any other flag is rejected.
    pub const KNOWN: u8 = DURABLE | MEMBER | REDIRECTED | DEGRADED | RESERVED | LOCAL;
}

/// A decoded write header. Offsets and lengths are block-aligned.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WriteHeader {
    pub kind: WriteKind,
    /// Bits of [`flags`].
    pub flags: u8,
    pub chunk: ChunkId,
    /// The file that the chunk belongs to, used for rescue and for recovering file sizes.
    pub file: InodeId,
    /// The receiver's replica. May be `NONE` only if `seq` is 1.
    pub replica: ReplicaId,
    /// The view version that the sender knows.
    pub ver: ViewVer,
    pub session: SessionId,
    /// The epoch of the sender's lease.
    pub epoch: LeaseEpoch,
    /// The sequence number of this record within the chunk.
    pub seq: Seq,
    /// All members have every record up to this one.
    pub stable: Seq,
    /// Every record up to this one is durable on all members.
    pub flushed: Seq,
    /// The newest snapshot, for which the replica keeps the old content, or 0.
    pub snapshot: u32,
    /// Reserved for a reservation generation; always 0.
    pub reservation: u32,
    /// Byte offset in the chunk.
    pub offset: u32,
    /// Length in bytes.
    pub length: u32,
    /// The shared writer's operation that this record carries out. All zeros if there is none.
    pub op: OpId,
    /// The offset of that operation's first byte in the chunk, or 0 if there is none.
    pub op_offset: u32,
    /// The file size in bytes according to the lease holder.
    pub file_end: u64,
    /// The modification time by the lease holder's clock, in nanoseconds since the Unix epoch.
    pub mtime: i64,
    /// The number of times the file has been truncated.
    pub truncate_gen: u32,
    /// The sender's clock, echoed in the reply. It is not comparable with the receiver's clock.
    pub stamp: u64,
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct Raw {
    magic: U32,
    version: U16,
    kind: u8,
    flags: u8,
    crc: U32,
    replica: U32,
    chunk: U64,
    file: U64,
    session: U64,
    epoch: U64,
    seq: U64,
    stable: U64,
    flushed: U64,
    ver: U32,
    snapshot: U32,
    reservation: U32,
    offset: U32,
    length: U32,
    op_seq: U32,
    op_session: U64,
    op_slot: U16,
    pad: U16,
    truncate_gen: U32,
    file_end: U64,
    mtime: I64,
    stamp: U64,
    op_offset: U32,
    reserved: [u8; 52],
}
const _: () = assert!(size_of::<Raw>() == WRITE_HEADER_LEN);

impl Default for WriteHeader {
    fn default() -> Self {
        WriteHeader {
            kind: WriteKind::Data,
            flags: 0,
            chunk: ChunkId::NONE,
            file: InodeId::NONE,
            replica: ReplicaId::NONE,
            ver: ViewVer(0),
            session: SessionId::NONE,
            epoch: LeaseEpoch::NONE,
            seq: Seq(0),
            stable: Seq(0),
            flushed: Seq(0),
            snapshot: 0,
            reservation: 0,
            offset: 0,
            length: 0,
            op: OpId::default(),
            op_offset: 0,
            file_end: 0,
            mtime: 0,
            truncate_gen: 0,
            stamp: 0,
        }
    }
}

impl WriteHeader {
    /// Number of blocks covered.
    pub fn blocks(&self) -> u32 {
        self.length / BLOCK
    }
    /// The index of the first block within the chunk.
    pub fn first_block(&self) -> u32 {
        self.offset / BLOCK
    }
    /// Whether bit `f` of [`flags`] is set.
    pub fn has_flag(&self, f: u8) -> bool {
        self.flags & f != 0
    }

    /// Encodes the header, including its CRC.
    pub fn encode(&self) -> [u8; WRITE_HEADER_LEN] {
        let mut raw = Raw {
            magic: MAGIC.into(),
            version: WRITE_HEADER_VERSION.into(),
            kind: self.kind as u8,
            flags: self.flags,
            crc: 0.into(),
            replica: self.replica.0.into(),
            chunk: self.chunk.0.into(),
            file: self.file.0.into(),
            session: self.session.0.into(),
            epoch: self.epoch.0.into(),
            seq: self.seq.0.into(),
            stable: self.stable.0.into(),
            flushed: self.flushed.0.into(),
            ver: self.ver.0.into(),
            snapshot: self.snapshot.into(),
            reservation: self.reservation.into(),
            offset: self.offset.into(),
            length: self.length.into(),
            op_seq: self.op.seq.into(),
            op_session: self.op.session.0.into(),
            op_slot: self.op.slot.into(),
            pad: 0.into(),
            truncate_gen: self.truncate_gen.into(),
            file_end: self.file_end.into(),
            mtime: self.mtime.into(),
            stamp: self.stamp.into(),
            op_offset: self.op_offset.into(),
            reserved: [0; 52],
        };
        raw.crc = checksum::crc32c(raw.as_bytes()).into();
        zerocopy::transmute!(raw)
    }

    /// Decodes a header.
    ///
    /// Fails if the input is too short; if the magic, version, CRC, kind or flags are invalid; if reserved bytes are
    /// not zero; or if the range is not block-aligned or extends beyond 1 GiB.
    pub fn decode(bytes: &[u8]) -> Result<WriteHeader, DecodeError> {
        let raw = Raw::ref_from_prefix(bytes).map_err(|_| DecodeError::Truncated)?.0;
        if raw.magic.get() != MAGIC {
            return Err(DecodeError::Magic);
        }
        if raw.version.get() != WRITE_HEADER_VERSION {
            return Err(DecodeError::Version(raw.version.get()));
        }
        if checksum::crc32c_with_zeroed_field(raw.as_bytes(), offset_of!(Raw, crc)) != raw.crc.get() {
            return Err(DecodeError::HeaderCrc);
        }
        let kind = match raw.kind {
            1 => WriteKind::Data,
            2 => WriteKind::Zero,
            3 => WriteKind::Discard,
            4 => WriteKind::State,
            5 => WriteKind::Server,
            _ => return Err(DecodeError::Field("kind")),
        };
        if raw.flags & !flags::KNOWN != 0 {
            return Err(DecodeError::Field("flags"));
        }
        if raw.reserved != [0; 52] || raw.pad.get() != 0 {
            return Err(DecodeError::Field("reserved"));
        }
        let (offset, length) = (raw.offset.get(), raw.length.get());
        let end = u64::from(offset) + u64::from(length);
        let ranged = matches!(kind, WriteKind::Data | WriteKind::Zero | WriteKind::Discard);
        if offset % BLOCK != 0 || length % BLOCK != 0 || end > 1 << types::CHUNK_LOG2_MAX || (ranged && length == 0) {
            return Err(DecodeError::Field("range"));
        }
        Ok(WriteHeader {
            kind,
            flags: raw.flags,
            chunk: ChunkId(raw.chunk.get()),
            file: InodeId(raw.file.get()),
            replica: ReplicaId(raw.replica.get()),
            ver: ViewVer(raw.ver.get()),
            session: SessionId(raw.session.get()),
            epoch: LeaseEpoch(raw.epoch.get()),
            seq: Seq(raw.seq.get()),
            stable: Seq(raw.stable.get()),
            flushed: Seq(raw.flushed.get()),
            snapshot: raw.snapshot.get(),
            reservation: raw.reservation.get(),
            offset,
            length,
            op: OpId { session: SessionId(raw.op_session.get()), slot: raw.op_slot.get(), seq: raw.op_seq.get() },
            op_offset: raw.op_offset.get(),
            file_end: raw.file_end.get(),
            mtime: raw.mtime.get(),
            truncate_gen: raw.truncate_gen.get(),
            stamp: raw.stamp.get(),
        })
    }
}
