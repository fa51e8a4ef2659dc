//! The frame around every page of metadata, and the pages of the tree and the free map.

use crate::superblock::StoreId;
use bytes::{Buf, BufMut, Bytes};

/// The format version that this program writes.
pub const FORMAT: u8 = 1;
pub(crate) const PAGE: u64 = 4096;
const FRAME_LEN: usize = 32;
pub(crate) const BODY_LEN: usize = PAGE as usize - FRAME_LEN;
/// The most entries in a node of the tree.
pub(crate) const FANOUT: usize = (BODY_LEN - 4) / 24;
const LEVEL_MAX: u8 = 32;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Superblock = 1,
    Anchor,
    Header,
    Catalog,
    Commit,
    Node,
    Bitmap,
}

/// Returns a whole page. `number` is where it belongs, so that a misdirected write is detected.
pub(crate) fn seal(store: StoreId, kind: Kind, number: u64, body: &[u8]) -> Bytes {
    assert!(body.len() <= BODY_LEN, "the limits of the format keep every body within its page");
    let mut page = Vec::with_capacity(PAGE as usize);
    page.put_slice(&[0, 0, 0, 0, kind as u8, FORMAT, 0, 0]);
    page.put_u64_le(number);
    page.put_u128_le(store.0);
    page.put_slice(body);
    page.resize(PAGE as usize, 0);
    let crc = checksum::crc32c(&page[4..]);
    page[..4].copy_from_slice(&crc.to_le_bytes());
    page.into()
}

/// A page whose checksum is correct.
pub(crate) struct Frame<'a> {
    kind: u8,
    pub version: u8,
    pub number: u64,
    pub store: StoreId,
    pub body: &'a [u8],
}

impl Frame<'_> {
    pub fn parse(page: &[u8]) -> Option<Frame<'_>> {
        let mut rest = Some(page).filter(|page| page.len() == PAGE as usize)?;
        let (crc, kind, version, reserved) = (rest.get_u32_le(), rest.get_u8(), rest.get_u8(), rest.get_u16_le());
        let (number, store) = (rest.get_u64_le(), StoreId(rest.get_u128_le()));
        let is_valid = kind != 0 && reserved == 0 && crc == checksum::crc32c(&page[4..]);
        is_valid.then_some(Frame { kind, version, number, store, body: rest })
    }

    pub fn is(&self, store: StoreId, kind: Kind, number: u64) -> bool {
        (self.store, self.kind, self.version, self.number) == (store, kind as u8, FORMAT, number)
    }
}

/// Returns the body of a page, if it is the expected one.
pub(crate) fn unseal(store: StoreId, kind: Kind, number: u64, page: &[u8]) -> Option<&[u8]> {
    Frame::parse(page).filter(|frame| frame.is(store, kind, number)).map(|frame| frame.body)
}

/// For a snapshot, `index` is a chunk. For a clone it is a run of 64 chunks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Key {
    pub owner: u32,
    pub index: u64,
}

/// `word` is a block of the store, or for a clone one bit per chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Value {
    pub word: u64,
    pub crc: u32,
}

/// A node of the tree. Above level 0, each value is a child and each key is the lowest that the child may hold. The first
/// key is then unused.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Node {
    pub level: u8,
    /// Never empty.
    pub entries: Vec<(Key, Value)>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Page {
    Node(Node),
    /// One bit per block of a group, set if the block is in use.
    Bitmap(Vec<u8>),
}

impl Page {
    pub fn encode(&self, store: StoreId, number: u64) -> Bytes {
        match self {
            Page::Bitmap(bits) => seal(store, Kind::Bitmap, number, bits),
            Page::Node(node) => {
                let mut body = Vec::with_capacity(BODY_LEN);
                body.put_slice(&[node.level, 0]);
                body.put_u16_le(node.entries.len() as u16);
                for (key, value) in &node.entries {
                    body.put_u32_le(key.owner);
                    body.put_u64_le(key.index);
                    body.put_u64_le(value.word);
                    body.put_u32_le(value.crc);
                }
                seal(store, Kind::Node, number, &body)
            }
        }
    }

    pub fn decode(store: StoreId, number: u64, page: &[u8]) -> Option<Page> {
        let frame = Frame::parse(page)?;
        if frame.is(store, Kind::Bitmap, number) {
            return Some(Page::Bitmap(frame.body.to_vec()));
        }
        let mut body = frame.is(store, Kind::Node, number).then_some(frame.body)?;
        let (level, reserved, count) = (body.get_u8(), body.get_u8(), usize::from(body.get_u16_le()));
        if level > LEVEL_MAX || reserved != 0 || !(1..=FANOUT).contains(&count) {
            return None;
        }
        let entry = |_| {
            let key = Key { owner: body.get_u32_le(), index: body.get_u64_le() };
            (key, Value { word: body.get_u64_le(), crc: body.get_u32_le() })
        };
        Some(Page::Node(Node { level, entries: (0..count).map(entry).collect() }))
    }
}
