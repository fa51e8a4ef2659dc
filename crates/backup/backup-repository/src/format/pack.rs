//! Packs, and the index files that repeat their headers. A pack is a series of sealed blobs, a sealed header that lists
//! them, and the length of that header.

use super::crypto::{Key, OVERHEAD};
use super::json;
use crate::{Corruption, Id};
use serde::{Deserialize, Serialize};
use std::num::NonZeroU32;
use std::ops::Range;

/// The bit in the type byte of a header entry that marks a compressed blob.
const COMPRESSED: u8 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BlobKind {
    Data = 0,
    Tree = 1,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PackedBlob {
    pub id: Id,
    #[serde(rename = "type")]
    pub kind: BlobKind,
    pub offset: u32,
    /// After compression and sealing.
    pub length: u32,
    /// Present only for a compressed blob.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uncompressed_length: Option<NonZeroU32>,
}

impl PackedBlob {
    pub fn plain_length(&self) -> usize {
        self.uncompressed_length.map_or((self.length as usize).saturating_sub(OVERHEAD), |length| length.get() as usize)
    }

    pub fn range(&self) -> Range<usize> {
        self.offset as usize..self.offset as usize + self.length as usize
    }
}

#[derive(Serialize, Deserialize)]
pub struct Pack {
    pub id: Id,
    #[serde(deserialize_with = "json::null_as_empty")]
    pub blobs: Vec<PackedBlob>,
}

/// The optional field `supersedes` is ignored. A pack outlives every index file that names it, so a superseded file only
/// adds valid entries.
#[derive(Default, Serialize, Deserialize)]
pub struct IndexFile {
    #[serde(deserialize_with = "json::null_as_empty")]
    pub packs: Vec<Pack>,
    /// The index files that a prune is about to delete. A new backup must not rely on them. restic ignores this field.
    #[serde(rename = "pstorage_retired", default, skip_serializing_if = "Vec::is_empty")]
    pub retired: Vec<Id>,
}

impl Pack {
    pub fn size(&self) -> u64 {
        let blobs: u64 = self.blobs.iter().map(|blob| u64::from(blob.length)).sum();
        blobs + (encode_header(&self.blobs).len() + OVERHEAD + size_of::<u32>()) as u64
    }

    /// Checks that the header at the end of `data` lists exactly these blobs, which must be sorted by offset.
    pub fn check_header(&self, key: &Key, data: &[u8]) -> Result<(), Corruption> {
        let (rest, length) = data.split_last_chunk().ok_or(Corruption::Size)?;
        let start = rest.len().checked_sub(u32::from_le_bytes(*length) as usize).ok_or(Corruption::Size)?;
        let end = self.blobs.iter().try_fold(0, |end, blob| (blob.range().start == end).then(|| blob.range().end));
        let is_equal = key.open(&rest[start..])? == encode_header(&self.blobs) && end == Some(start);
        if is_equal { Ok(()) } else { Err(Corruption::Header) }
    }
}

fn encode_header(blobs: &[PackedBlob]) -> Vec<u8> {
    let mut header = Vec::new();
    for blob in blobs {
        header.push(blob.kind as u8 | blob.uncompressed_length.map_or(0, |_| COMPRESSED));
        header.extend_from_slice(&blob.length.to_le_bytes());
        if let Some(length) = blob.uncompressed_length {
            header.extend_from_slice(&length.get().to_le_bytes());
        }
        header.extend_from_slice(&blob.id.0);
    }
    header
}

#[derive(Default)]
pub struct PackBuilder {
    data: Vec<u8>,
    blobs: Vec<PackedBlob>,
}

impl PackBuilder {
    /// Keeps the entries of a pack of highly compressible blobs within one index file.
    const MAX_BLOBS: usize = 8192;

    pub fn push(&mut self, blob: PackedBlob, sealed: &[u8]) {
        assert!(self.blobs.first().is_none_or(|first| first.kind == blob.kind), "trees and data never share a pack");
        let offset = self.data.len().try_into().expect("a pack is finished long before it has 4 GiB");
        self.blobs.push(PackedBlob { offset, ..blob });
        self.data.extend_from_slice(sealed);
    }

    pub fn is_empty(&self) -> bool {
        self.blobs.is_empty()
    }

    pub fn is_full(&self, size: usize) -> bool {
        self.data.len() >= size || self.blobs.len() >= Self::MAX_BLOBS
    }

    pub fn finish(mut self, key: &Key) -> (Vec<PackedBlob>, Vec<u8>) {
        let header = key.seal(&encode_header(&self.blobs));
        self.data.extend_from_slice(&header);
        self.data.extend_from_slice(&(header.len() as u32).to_le_bytes());
        (self.blobs, self.data)
    }
}
