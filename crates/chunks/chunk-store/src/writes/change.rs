//! Validates requests, and turns them into journal records.

use crate::error::StoreError;
use crate::formats::indirect::{Delta, Indirect};
use crate::formats::record::{Ext, Span, is_valid_range, span_of};
use crate::replicas::ReplicaTable;
use crate::request::Extent;
use bytes::Bytes;
use host::buffer::AlignedBuf;
use journal::RecordHead;
use replica::state::{ReplicaState, ServerState};
use types::{BLOCK, BLOCKS_PER_UNIT, ChunkId};
use wire::{WriteHeader, WriteKind, flags};

/// A change, in the form in which a journal record stores it.
pub(crate) struct Change {
    pub(super) header: WriteHeader,
    pub(super) ext: Ext,
    pub(super) crcs: Vec<u32>,
    /// The data of each span, or `None` for a span of zeros.
    data: Vec<Option<Bytes>>,
    pub may_use_reservation: bool,
}

impl Change {
    pub fn write(
        header: &WriteHeader,
        crcs: Vec<u32>,
        payload: Bytes,
        replicas: &ReplicaTable,
    ) -> Result<Change, StoreError> {
        let replica = replicas.get(header.chunk).ok_or(StoreError::NoReplica(header.chunk))?;
        if header.seq != replica.state().last.next() {
            return Err(StoreError::BadRequest("sequence number is not the next one for this replica"));
        }
        if is_state_change(header) {
            return Err(StoreError::BadRequest("write kind must be Data, Zero or Discard"));
        }
        if !is_valid_range(header.offset, header.length) {
            return Err(StoreError::BadRequest("range is empty, not block-aligned or outside the chunk"));
        }
        let span = span_of(header);
        let expected = if span.data { (header.length as usize, span.count as usize) } else { (0, 0) };
        if (payload.len(), crcs.len()) != expected {
            return Err(StoreError::BadRequest("payload length or checksum count does not match the range"));
        }
        let may_use_reservation = header.has_flag(flags::RESERVED);
        let header =
            WriteHeader { flags: header.flags & !(flags::REDIRECTED | flags::RESERVED | flags::LOCAL), ..*header };
        Ok(Change {
            header,
            ext: Ext { spans: vec![span], ..Ext::default() },
            crcs,
            data: vec![span.data.then_some(payload)],
            may_use_reservation,
        })
    }

    pub fn patch(
        chunk: ChunkId,
        state: Option<ReplicaState>,
        extents: Vec<Extent>,
        replicas: &ReplicaTable,
    ) -> Result<Change, StoreError> {
        if state.is_none() && !replicas.contains(chunk) {
            return Err(StoreError::NoReplica(chunk));
        }
        if !chunk.is_some() || state.as_ref().is_some_and(|state| state.chunk != chunk) {
            return Err(StoreError::BadRequest("chunk id is zero or does not match the replica state"));
        }
        let mut change = Change::without_data(WriteKind::State, chunk, Ext { state, ..Ext::default() });
        for Extent { offset, length, crcs, payload } in extents {
            if !is_valid_range(offset, length) {
                return Err(StoreError::BadRequest("extent is empty, not block-aligned or outside the chunk"));
            }
            let span = Span { first: offset / BLOCK, count: length / BLOCK, data: payload.is_some() };
            let expected_crcs = if span.data { span.count as usize } else { 0 };
            if payload.as_ref().is_some_and(|data| data.len() != length as usize) || crcs.len() != expected_crcs {
                return Err(StoreError::BadRequest("payload length or checksum count does not match the extent"));
            }
            if change.ext.spans.last().is_some_and(|last| span.first < last.end()) {
                return Err(StoreError::BadRequest("extents are not in ascending order"));
            }
            change.ext.spans.push(span);
            change.crcs.extend(crcs);
            change.data.push(payload);
        }
        Ok(change)
    }

    /// A patch of the version area of a replica that exists.
    pub fn of_version_area(
        chunk: ChunkId,
        extents: impl IntoIterator<Item = (Span, Vec<u32>, Option<Bytes>)>,
    ) -> Change {
        let mut change = Change::without_data(WriteKind::State, chunk, Ext::default());
        change.extend(extents);
        change
    }

    /// Appends ascending spans of the version area, each with its checksums and data.
    pub fn extend(&mut self, extents: impl IntoIterator<Item = (Span, Vec<u32>, Option<Bytes>)>) {
        for (span, crcs, data) in extents {
            self.ext.spans.push(span);
            self.crcs.extend(crcs);
            self.data.push(data);
        }
    }

    /// Adds the copies and handovers of a write.
    pub fn set_indirect(&mut self, indirect: Indirect) {
        self.ext.indirect = indirect;
    }

    /// Stores the spans of one block as deltas, if they are close to the `previous` content of their block.
    pub(super) fn find_deltas<'a>(&mut self, previous: impl Fn(u32) -> Option<&'a Bytes>) {
        let single = self.data_spans().filter(|(span, _)| span.count == 1 && self.ext.state.is_none());
        let deltas = single.filter_map(|(span, data)| Delta::between(span.first, previous(span.first)?, data));
        self.ext.indirect.deltas = deltas.collect();
    }

    pub fn spans(&self) -> &[Span] {
        &self.ext.spans
    }

    pub fn remove(chunk: ChunkId, replicas: &ReplicaTable) -> Result<Change, StoreError> {
        if !replicas.contains(chunk) {
            return Err(StoreError::NoReplica(chunk));
        }
        Ok(Change::without_data(WriteKind::State, chunk, Ext { remove: true, ..Ext::default() }))
    }

    pub fn server(server: ServerState) -> Change {
        Change::without_data(WriteKind::Server, ChunkId::NONE, Ext { server: Some(server), ..Ext::default() })
    }

    fn without_data(kind: WriteKind, chunk: ChunkId, ext: Ext) -> Change {
        Change {
            header: WriteHeader { kind, chunk, ..WriteHeader::default() },
            ext,
            crcs: Vec::new(),
            data: Vec::new(),
            may_use_reservation: false,
        }
    }

    pub fn chunk(&self) -> ChunkId {
        self.header.chunk
    }

    pub(super) fn data_spans(&self) -> impl Iterator<Item = (&Span, &Bytes)> {
        self.ext.spans.iter().zip(&self.data).filter_map(|(span, data)| Some((span, data.as_ref()?)))
    }

    /// Returns the record's payload: the blocks that are neither redirected to the data area nor deltas.
    pub(super) fn inline_payload(&self) -> Vec<Bytes> {
        let mut payload = Vec::new();
        for (span, data) in self.data_spans().filter(|(span, _)| self.ext.indirect.delta(span.first).is_none()) {
            let mut push = |first: u32, end: u32| {
                if first < end {
                    let offset = |block: u32| ((block - span.first) * BLOCK) as usize;
                    let piece = data.slice(offset(first)..offset(end));
                    // These blocks stay in memory until they are merged. A slice would keep the redirected units there too.
                    let is_part = piece.len() < data.len();
                    payload.push(if is_part { AlignedBuf::from_slice(&piece).freeze() } else { piece });
                }
            };
            let mut first = span.first;
            for unit in span.units().filter(|unit| span.covers(*unit) && self.ext.redirect(*unit).is_some()) {
                push(first, unit * BLOCKS_PER_UNIT);
                first = (unit + 1) * BLOCKS_PER_UNIT;
            }
            push(first, span.end());
        }
        payload
    }

    /// Returns the head of the record with this payload.
    pub(super) fn into_head(mut self, payload: &[Bytes]) -> RecordHead {
        let has_redirects = !self.ext.redirects.is_empty();
        if has_redirects {
            self.header.flags |= flags::REDIRECTED;
        }
        let is_write = !is_state_change(&self.header);
        if is_write {
            self.ext.spans.remove(0);
        }
        let is_plain = is_write && !has_redirects && self.ext.spans.is_empty() && self.ext.indirect.is_empty();
        let ext = if is_plain { Vec::new() } else { self.ext.encode() };
        let payload_len = payload.iter().map(|piece| piece.len() as u32).sum();
        RecordHead { header: self.header, ext, crcs: self.crcs, payload_len }
    }
}

fn is_state_change(header: &WriteHeader) -> bool {
    matches!(header.kind, WriteKind::State | WriteKind::Server)
}
