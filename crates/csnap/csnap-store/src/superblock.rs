//! The superblock, which never changes and determines where everything else is, and the anchor of the journal.

use crate::Error;
use crate::page::{BODY_LEN, Frame, Kind, PAGE, seal, unseal};
use bytes::{Buf, BufMut, Bytes};
use serde::{Deserialize, Serialize};
use std::ops::Range;

pub use types::snapshots::StoreId;

/// A small write copies a whole chunk, so its latency and its space grow with this.
pub const CHUNK_SIZE_DEFAULT: u32 = 16 << 10;
const MAGIC: &[u8; 8] = b"PSCSNAP\0";
pub(crate) const ANCHOR_PAGES: [u64; 2] = [1, 2];
pub(crate) const HEADER_PAGE: u64 = 3;
pub(crate) const CATALOG_PAGES: Range<u64> = 4..40;
pub(crate) const JOURNAL_START: u64 = 40;
/// Positions and sequence numbers stay below this, so arithmetic on them cannot overflow.
const COUNTER_LIMIT: u64 = 1 << 62;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Superblock {
    pub id: StoreId,
    /// The unit of copying, and the size of a block of the store.
    pub chunk_size: u32,
    pub journal_pages: u32,
    /// The number of blocks that one page of the free map covers.
    pub group_blocks: u32,
    /// The identity of an origin that is a cluster volume.
    pub origin: Option<[u8; 16]>,
}

impl Superblock {
    pub fn new(id: StoreId, chunk_size: u32, origin: Option<[u8; 16]>) -> Superblock {
        Superblock { id, chunk_size, journal_pages: 984, group_blocks: BODY_LEN as u32 * 8, origin }
    }

    pub(crate) fn validate(&self) -> Result<(), Error> {
        if !self.chunk_size.is_power_of_two() || !(4096..=1 << 20).contains(&self.chunk_size) {
            return Err(Error::ChunkSize);
        }
        match (self.journal_pages, self.group_blocks as usize) {
            (128..=8192, group) if (8..=BODY_LEN * 8).contains(&group) => Ok(()),
            _ => Err(Error::Corrupt("the superblock has an invalid geometry".into())),
        }
    }

    /// The smallest usable device, in bytes.
    pub fn size_min(&self) -> u64 {
        self.offset_of(self.first_block() + 32)
    }

    /// The offset of a block in bytes. An invalid block lies beyond every device.
    pub fn offset_of(&self, block: u64) -> u64 {
        block.saturating_mul(self.chunk_size.into())
    }

    /// The first block after the journal.
    pub(crate) fn first_block(&self) -> u64 {
        ((JOURNAL_START + u64::from(self.journal_pages)) * PAGE).div_ceil(self.chunk_size.into())
    }

    /// A node or a bitmap occupies the first page of its block.
    pub(crate) fn page_of(&self, block: u64) -> u64 {
        self.offset_of(block) / PAGE
    }

    /// The first block of a group, which holds its bitmap.
    pub(crate) fn group_start(&self, group: u64) -> u64 {
        self.first_block() + group * u64::from(self.group_blocks)
    }

    /// Returns the group of a block at or after the first, and its bit there.
    pub(crate) fn group_of(&self, block: u64) -> (u64, usize) {
        let (index, size) = (block - self.first_block(), u64::from(self.group_blocks));
        (index / size, (index % size) as usize)
    }

    pub(crate) fn journal_page(&self, position: u64) -> u64 {
        JOURNAL_START + position % u64::from(self.journal_pages)
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut body = MAGIC.to_vec();
        [self.chunk_size, self.journal_pages, self.group_blocks].into_iter().for_each(|n| body.put_u32_le(n));
        body.put_u32_le(self.origin.is_some().into());
        body.put_slice(&self.origin.unwrap_or_default());
        seal(self.id, Kind::Superblock, 0, &body)
    }

    pub(crate) fn decode(page: &[u8]) -> Result<Superblock, Error> {
        if page.get(32..40) != Some(MAGIC) {
            return Err(Error::NotAStore);
        }
        let corrupt = || Error::Corrupt("the superblock is invalid".into());
        let frame = Frame::parse(page).ok_or_else(corrupt)?;
        if frame.version != crate::FORMAT {
            return Err(Error::Version(frame.version));
        }
        let mut body = &frame.body[MAGIC.len()..];
        let [chunk_size, journal_pages, group_blocks, flags] = [(); 4].map(|()| body.get_u32_le());
        let origin = (flags == 1).then_some(body.get_u128().to_be_bytes());
        let superblock = Superblock { id: frame.store, chunk_size, journal_pages, group_blocks, origin };
        superblock.validate().map_err(|_| corrupt())?;
        // This also rejects unknown flags and reserved bytes that are not zero.
        if superblock.encode() == page { Ok(superblock) } else { Err(corrupt()) }
    }
}

/// A value that only grows, and that the cluster records too. A copy of the store falls behind that record.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Stamp {
    /// The epoch of the server that wrote it.
    pub epoch: u64,
    pub count: u64,
}

/// Where the replay of the journal starts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Anchor {
    /// The number of the first transaction.
    pub sequence: u64,
    pub stamp: Stamp,
    /// Its position, in pages since the store was formatted.
    pub position: u64,
}

impl Anchor {
    pub fn encode(&self, store: StoreId, number: u64) -> Bytes {
        let words = [self.sequence, self.position, self.stamp.epoch, self.stamp.count];
        seal(store, Kind::Anchor, number, words.map(u64::to_le_bytes).as_flattened())
    }

    pub fn decode(store: StoreId, number: u64, page: &[u8]) -> Option<Anchor> {
        let mut body = unseal(store, Kind::Anchor, number, page)?;
        let [sequence, position, epoch, count] = [(); 4].map(|()| body.get_u64_le());
        let is_valid = (1..COUNTER_LIMIT).contains(&sequence) && position < COUNTER_LIMIT;
        is_valid.then_some(Anchor { sequence, position, stamp: Stamp { epoch, count } })
    }
}
