//! Compresses and seals blobs, and the JSON documents that are stored outside packs.

use super::crypto::Key;
use super::pack::{BlobKind, PackedBlob};
use crate::{Corruption, Id};
use std::io::Read;
use std::num::NonZeroU32;

/// Limits an object or blob, before and after decompression. The tree of the largest image has 268 MiB.
pub const MAX_BYTES: usize = 512 << 20;
/// The first byte of a compressed document.
const COMPRESSED_DOCUMENT: u8 = 2;

fn compress(plain: &[u8]) -> Vec<u8> {
    zstd::bulk::compress(plain, zstd::DEFAULT_COMPRESSION_LEVEL).expect("the buffer is sized for the worst case")
}

pub fn seal_document(key: &Key, json: &[u8]) -> Vec<u8> {
    key.seal(&[&[COMPRESSED_DOCUMENT][..], &compress(json)].concat())
}

pub fn open_document(key: &Key, sealed: &[u8]) -> Result<Vec<u8>, Corruption> {
    let plain = key.open(sealed)?;
    match plain.split_first() {
        Some((b'{' | b'[', _)) => Ok(plain),
        Some((&COMPRESSED_DOCUMENT, compressed)) => {
            let mut json = Vec::new();
            zstd::Decoder::with_buffer(compressed)
                .and_then(|decoder| decoder.take(MAX_BYTES as u64 + 1).read_to_end(&mut json))
                .map_err(|_| Corruption::Malformed)?;
            if json.len() > MAX_BYTES { Err(Corruption::Size) } else { Ok(json) }
        }
        _ => Err(Corruption::Malformed),
    }
}

/// The blob's offset is set when it is added to a pack.
pub fn seal_blob(key: &Key, kind: BlobKind, id: Id, plain: &[u8]) -> (PackedBlob, Vec<u8>) {
    assert!(plain.len() <= MAX_BYTES);
    let compressed = Some(compress(plain)).filter(|compressed| compressed.len() < plain.len());
    let sealed = key.seal(compressed.as_deref().unwrap_or(plain));
    let uncompressed_length = compressed.and(NonZeroU32::new(plain.len() as u32));
    (PackedBlob { id, kind, offset: 0, length: sealed.len() as u32, uncompressed_length }, sealed)
}

/// Returns the content only if it has the blob's hash.
pub fn open_blob(key: &Key, blob: &PackedBlob, sealed: &[u8]) -> Result<Vec<u8>, Corruption> {
    let mut plain = key.open(sealed)?;
    if let Some(length) = blob.uncompressed_length {
        let capacity = MAX_BYTES.min(length.get() as usize);
        plain = zstd::bulk::decompress(&plain, capacity).map_err(|_| Corruption::Malformed)?;
    }
    if Id::of(&plain) == blob.id { Ok(plain) } else { Err(Corruption::Hash) }
}
