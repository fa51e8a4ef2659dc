//! The record extension: the store-specific data that follows the write header in a journal record.

use super::indirect::Indirect;
use super::versions::{DATA_AREA, INDEX_AREA};
use replica::ops::{OPS_MAX, Ops};
use replica::state::{ReplicaState, ServerState};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use types::{BLOCK, BLOCKS_PER_UNIT};
use wire::server::EndedSessions;
use wire::{CompletedOp, WriteHeader, WriteKind, flags};

/// A range of blocks in a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Span {
    /// The first block number.
    pub first: u32,
    /// The number of blocks.
    pub count: u32,
    /// True if the blocks hold data, false if they are zeroed.
    pub data: bool,
}

impl Span {
    pub fn end(&self) -> u32 {
        self.first + self.count
    }
    /// Returns true if the span covers all of `unit`.
    pub fn covers(&self, unit: u32) -> bool {
        self.first <= unit * BLOCKS_PER_UNIT && self.end() >= (unit + 1) * BLOCKS_PER_UNIT
    }
    /// Returns the units that the span overlaps.
    pub fn units(&self) -> std::ops::Range<u32> {
        self.first / BLOCKS_PER_UNIT..self.end().div_ceil(BLOCKS_PER_UNIT)
    }
    /// Returns the half-open range of the span's blocks that lie within `unit`.
    pub fn within(&self, unit: u32) -> (u32, u32) {
        (self.first.max(unit * BLOCKS_PER_UNIT), self.end().min((unit + 1) * BLOCKS_PER_UNIT))
    }
}

/// The extension of a record, encoded with postcard.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Ext {
    /// The replica's new state.
    pub state: Option<ReplicaState>,
    /// The record removes the replica.
    pub remove: bool,
    /// The server's new state.
    pub server: Option<ServerState>,
    /// The ranges of a patch. A write stores only those in the version area, because its header holds its own.
    pub spans: Vec<Span>,
    /// Whole units that were written directly to the data area, as (unit, location).
    pub redirects: Vec<(u32, u64)>,
    /// It follows the other fields, unless it is empty. A record with a state has none.
    #[serde(skip)]
    pub indirect: Indirect,
}

/// Appends the shared-writer operations recorded in `state`, if any, to `bytes`. Versions that predate these operations
/// reject a state that has them, but most replicas never have any.
pub(crate) fn with_ops(mut bytes: Vec<u8>, state: &ReplicaState) -> Vec<u8> {
    if state.ops.is_empty() {
        return bytes;
    }
    postcard::to_extend(state.ops.list(), &mut bytes).expect("postcard can serialize every operation");
    bytes
}

/// Decodes the operation list that follows a state. Returns `None` if it is malformed or empty, since an empty list is
/// never stored.
fn decode_trailing_ops(rest: &[u8]) -> Option<Ops> {
    match postcard::take_from_bytes::<Vec<CompletedOp>>(rest) {
        Ok((list, [])) if !list.is_empty() && list.len() <= OPS_MAX => Some(Ops::from_list(&list)),
        _ => None,
    }
}

/// Decodes what [`with_ops`] appended, given all the bytes that follow the state. Returns `None` if they are corrupt.
pub(crate) fn take_ops(rest: &[u8]) -> Option<Ops> {
    if rest.is_empty() { Some(Ops::default()) } else { decode_trailing_ops(rest) }
}

/// Appends the ended sessions, the witnessed sessions and the write intents of `server` to `bytes`, up to the last section that it
/// has. They exist from feature levels 3, 7 and 16.
pub(crate) fn with_sections(mut bytes: Vec<u8>, server: &ServerState) -> Vec<u8> {
    let encoded = match (&server.intents, server.witnessed.is_empty(), server.ended.below.is_some()) {
        (None, true, false) => Ok(()),
        (None, true, true) => postcard::to_extend(&server.ended, &mut bytes),
        (None, false, _) => postcard::to_extend(&(&server.ended, &server.witnessed), &mut bytes),
        (Some(intents), ..) => postcard::to_extend(&(&server.ended, &server.witnessed, intents), &mut bytes),
    };
    encoded.expect("postcard can serialize every section");
    bytes
}

/// Decodes what [`with_sections`] appended into `server`. Returns `None` if it is malformed or would not have been stored.
pub(crate) fn decode_sections(rest: &[u8], server: &mut ServerState) -> Option<()> {
    let (ended, rest) = postcard::take_from_bytes::<EndedSessions>(rest).ok()?;
    match postcard::take_from_bytes::<BTreeMap<_, _>>(rest) {
        Ok((witnessed, [])) if !witnessed.is_empty() => server.witnessed = witnessed,
        Ok((witnessed, rest)) => {
            let Ok((intents, [])) = postcard::take_from_bytes(rest) else { return None };
            (server.witnessed, server.intents) = (witnessed, Some(intents));
        }
        _ if rest.is_empty() && ended.below.is_some() => {}
        _ => return None,
    }
    server.ended = ended;
    Some(())
}

/// Maximum number of blocks in a chunk.
pub(crate) const BLOCKS_MAX: u32 = (1 << types::CHUNK_LOG2_MAX) / BLOCK;

/// Returns true if a byte range is not empty, consists of whole blocks and lies within a chunk.
pub(crate) fn is_valid_range(offset: u32, length: u32) -> bool {
    let is_within_chunk = u64::from(offset) + u64::from(length) <= u64::from(BLOCKS_MAX) * u64::from(BLOCK);
    offset.is_multiple_of(BLOCK) && length.is_multiple_of(BLOCK) && length > 0 && is_within_chunk
}

impl Ext {
    /// Decodes and validates the extension of the record with header `h`. The error names the invalid part.
    pub fn decode(h: &WriteHeader, bytes: &[u8]) -> Result<Ext, &'static str> {
        let mut e = if bytes.is_empty() {
            Ext::default()
        } else {
            let (mut e, rest) = postcard::take_from_bytes::<Ext>(bytes).map_err(|_| "extension")?;
            match (&mut e.state, &mut e.server) {
                _ if rest.is_empty() => {}
                (Some(s), _) => s.ops = decode_trailing_ops(rest).ok_or("extension length")?,
                (None, Some(s)) => decode_sections(rest, s).ok_or("extension length")?,
                (None, None) => match postcard::take_from_bytes::<Indirect>(rest) {
                    Ok((indirect, [])) if !indirect.is_empty() && !e.remove => e.indirect = indirect,
                    _ => return Err("extension length"),
                },
            }
            e
        };
        match h.kind {
            WriteKind::Data | WriteKind::Zero | WriteKind::Discard => {
                if e.state.is_some()
                    || e.remove
                    || e.server.is_some()
                    || e.spans.iter().any(|s| s.first < INDEX_AREA.start)
                {
                    return Err("extension for a write");
                }
                e.spans.insert(0, span_of(h));
            }
            WriteKind::State if e.server.is_some() => return Err("extension for a patch"),
            WriteKind::Server if e.server.is_none() => return Err("extension for a server record"),
            WriteKind::State | WriteKind::Server => {}
        }
        if h.has_flag(flags::REDIRECTED) == e.redirects.is_empty() {
            return Err("redirected flag");
        }
        let mut last = 0;
        for s in &e.spans {
            let end = u64::from(s.first) + u64::from(s.count);
            let limit = if s.first < INDEX_AREA.start { BLOCKS_MAX } else { DATA_AREA.end };
            if s.first < last || s.count == 0 || end > u64::from(limit) {
                return Err("block range");
            }
            last = end as u32;
        }
        let mut next = 0;
        for (u, _) in &e.redirects {
            if *u < next || !e.spans.iter().any(|s| s.data && s.covers(*u)) {
                return Err("redirect list");
            }
            next = u + 1;
        }
        e.indirect.is_valid(&e.spans).then_some(e).ok_or("list of deltas, copies or handovers")
    }
    /// Encodes the extension.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(128);
        let encoded = match self.indirect.is_empty() {
            true => postcard::to_extend(self, &mut bytes),
            false => postcard::to_extend(&(self, &self.indirect), &mut bytes),
        };
        encoded.expect("postcard can serialize every extension into a growable vector");
        let bytes = self.state.iter().fold(bytes, with_ops);
        self.server.iter().fold(bytes, with_sections)
    }
    /// Returns the number of data blocks in all spans.
    pub fn data_blocks(&self) -> u32 {
        self.spans.iter().filter(|s| s.data).map(|s| s.count).sum()
    }
    /// Returns the data blocks in the order of their checksums.
    pub fn blocks(&self) -> impl Iterator<Item = u32> {
        self.spans.iter().filter(|s| s.data).flat_map(|s| s.first..s.end())
    }
    /// Returns the new location of `unit` if the record redirects it.
    pub fn redirect(&self, unit: u32) -> Option<u64> {
        self.redirects.binary_search_by_key(&unit, |r| r.0).ok().map(|i| self.redirects[i].1)
    }
}

/// Returns the block range of a write header.
pub(crate) fn span_of(h: &WriteHeader) -> Span {
    Span { first: h.first_block(), count: h.blocks(), data: h.kind == WriteKind::Data }
}
