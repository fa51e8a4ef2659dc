//! The jobs that move the content of chunks into and out of the store.

use super::parties::Parties;
use super::space::Space;
use super::{Output, Shared, Step, Stop, failed, lookup};
use crate::protocol::{DATA_MAX, Piece, Refusal, Reply, bytes_of, chunks_of, overlap};
use block::{Error, Request, Tag};
use bytes::Bytes;
use csnap_store::{Exception, Stall};
use std::collections::BTreeMap;
use std::ops::Range;
use types::Nanos;

/// The store counts its own tags from 1.
const FIRST_TAG: Tag = 1 << 60;
/// A chunk that found the device full is written again after this time.
const RETRY_INTERVAL: Nanos = Nanos::from_millis(500);

/// The reads and writes of chunks.
#[derive(Debug, Default)]
pub(super) struct DataIo {
    started: u64,
    in_flight: usize,
    results: BTreeMap<Tag, Result<block::Reply, Error>>,
}

impl DataIo {
    pub fn owns(tag: Tag) -> bool {
        tag >= FIRST_TAG
    }

    fn start(&mut self, shared: &mut Shared, request: Request) -> Tag {
        (self.started, self.in_flight) = (self.started + 1, self.in_flight + 1);
        shared.outputs.push(Output::Io(FIRST_TAG + self.started, request));
        FIRST_TAG + self.started
    }

    pub fn finish(&mut self, tag: Tag, result: Result<block::Reply, Error>) {
        self.in_flight = self.in_flight.saturating_sub(1);
        self.results.insert(tag, result);
    }

    pub fn is_idle(&self) -> bool {
        self.in_flight == 0
    }
}

/// The state of a `Preserve` job. The tree shows which of its chunks are done.
#[derive(Debug, Default)]
pub(super) struct Preservation {
    /// The chunks of each write, with their blocks.
    writing: BTreeMap<Tag, Vec<(u64, u64)>>,
    /// The block of each chunk that has been written and is not in the tree yet.
    written: BTreeMap<u64, u64>,
    error: Option<Error>,
    retry_at: Nanos,
}

impl Preservation {
    pub fn step(
        &mut self,
        shared: &mut Shared,
        (data, space, parties): (&mut DataIo, &mut Space, Option<&Parties>),
        generation: u32,
        first: u64,
        chunks: &[Option<Bytes>],
    ) -> Step {
        self.collect(shared, data);
        if !self.writing.is_empty() || shared.now < self.retry_at {
            return Err(Stop::Wait);
        }
        let step = match self.error.take() {
            Some(Error::NoSpace) => {
                self.retry_at = shared.now + RETRY_INTERVAL;
                Err(space.on_device_full(shared, parties))
            }
            Some(error) => Err(failed(format!("cannot write to the snapshot store: {error}"))),
            None => match self.store_chunks(shared, data, generation, first, chunks) {
                _ if !self.writing.is_empty() => Err(Stop::Wait),
                Err(Stop::Refuse(Refusal::NoSpace)) => Err(space.make_room(shared, parties)),
                step => step,
            },
        };
        if !matches!(step, Err(Stop::Wait)) {
            std::mem::take(&mut self.written).into_values().for_each(|block| shared.store.release(block));
        }
        step
    }

    fn collect(&mut self, shared: &mut Shared, data: &mut DataIo) {
        self.writing.retain(|tag, run| {
            match data.results.remove(tag) {
                None => return true,
                Some(Ok(_)) => self.written.extend(run.drain(..)),
                Some(Err(error)) => {
                    run.iter().for_each(|(_, block)| shared.store.release(*block));
                    self.error = Some(error);
                }
            }
            false
        });
    }

    fn store_chunks(
        &mut self,
        shared: &mut Shared,
        data: &mut DataIo,
        generation: u32,
        first: u64,
        chunks: &[Option<Bytes>],
    ) -> Step {
        let (superblock, count) = (*shared.store.superblock(), chunks.len() as u64);
        let is_whole = |content: &Bytes| content.len() == superblock.chunk_size as usize;
        if first >= 1 << 62 || superblock.offset_of(count) > DATA_MAX || !chunks.iter().flatten().all(is_whole) {
            return Err(failed("invalid chunks"));
        }
        lookup::check_generation(shared, generation)?;
        let (snapshot, size) = lookup::newest(&shared.store);
        let present = shared.store.scan(snapshot..u32::MAX, first..first + count, usize::MAX)?.exceptions;
        let is_needed = |chunk: &u64| !present.contains_key(chunk) && superblock.offset_of(*chunk) < size;
        self.written.extract_if(.., |chunk, _| !is_needed(chunk)).for_each(|(_, block)| shared.store.release(block));
        // Written blocks come first, so that the job holds none while it waits for space.
        while let Some((chunk, block)) = self.written.pop_first() {
            let crc = checksum::crc32c(chunks[(chunk - first) as usize].as_deref().unwrap_or_default());
            match shared.store.add_exception(snapshot, chunk, Exception::Block { block, crc }) {
                Ok(()) if self.written.is_empty() => return self.store_chunks(shared, data, generation, first, chunks),
                Ok(()) => {}
                Err(Stall::Full) => {
                    shared.store.release(block);
                    return Err(Stop::Wait);
                }
                Err(stall) => {
                    self.written.insert(chunk, block);
                    return Err(stall.into());
                }
            }
        }
        let mut reserved = Vec::new();
        let result =
            (first..).zip(chunks).filter(|(chunk, _)| is_needed(chunk)).try_for_each(
                |(chunk, content)| match content {
                    Some(content) => shared.store.reserve().map(|block| reserved.push((chunk, block, content))),
                    None => shared.store.add_exception(snapshot, chunk, Exception::Zeros),
                },
            );
        for run in reserved.chunk_by(|a, b| a.1 + 1 == b.1) {
            let content = match run {
                [(.., only)] => Bytes::clone(only),
                _ => run.iter().map(|(.., content)| &content[..]).collect::<Vec<_>>().concat().into(),
            };
            let write = Request::Write { offset: superblock.offset_of(run[0].1), data: content, fua: false };
            self.writing
                .insert(data.start(shared, write), run.iter().map(|(chunk, block, _)| (*chunk, *block)).collect());
        }
        Ok(result.map(|()| Reply::Done)?)
    }
}

/// Chunks in adjacent blocks with the tag of their read, or a chunk of zeros.
type Run = (Vec<(u64, Exception)>, Option<Tag>);

/// The state of a `Read` job.
#[derive(Debug, Default)]
pub(super) struct Fetch(Option<Vec<Run>>);

impl Fetch {
    pub fn step(
        &mut self,
        shared: &mut Shared,
        data: &mut DataIo,
        snapshot: u32,
        bytes: &Range<u64>,
    ) -> Result<Vec<Piece>, Stop> {
        let runs = match self.0.take() {
            Some(runs) => runs,
            None => start_reads(shared, data, snapshot, bytes)?,
        };
        if runs.iter().filter_map(|(_, tag)| *tag).any(|tag| !data.results.contains_key(&tag)) {
            self.0 = Some(runs);
            return Err(Stop::Wait);
        }
        // Every block is unpinned, even after a failure.
        let (chunk_size, mut pieces) = (shared.store.superblock().chunk_size, Vec::new());
        for (run, tag) in runs {
            let result = tag.and_then(|tag| data.results.remove(&tag));
            for (start, (chunk, exception)) in (0..).step_by(chunk_size as usize).zip(run) {
                let whole = bytes_of(&(chunk..chunk + 1), chunk_size);
                let part = overlap(&whole, bytes);
                let Exception::Block { block, crc } = exception else {
                    pieces.push(Ok(Piece { bytes: part, data: None }));
                    continue;
                };
                shared.store.unpin(block);
                let index = |offset: u64| start + (offset - whole.start) as usize;
                let is_intact = |read: &Bytes| read.get(start..index(whole.end)).map(checksum::crc32c) == Some(crc);
                pieces.push(match &result {
                    Some(Ok(block::Reply::Data(read))) if is_intact(read) => {
                        Ok(Piece { data: Some(read.slice(index(part.start)..index(part.end))), bytes: part })
                    }
                    Some(Err(error)) => Err(failed(format!("cannot read from the snapshot store: {error}"))),
                    _ => Err(Stop::Corrupt(format!("chunk {chunk} fails its checksum"))),
                });
            }
        }
        pieces.into_iter().collect()
    }
}

fn start_reads(shared: &mut Shared, data: &mut DataIo, snapshot: u32, bytes: &Range<u64>) -> Result<Vec<Run>, Stop> {
    let size = shared.store.catalog().snapshot(snapshot).ok_or(Refusal::NoSnapshot)?.size;
    if bytes.is_empty() || bytes.end > size || bytes.end - bytes.start > DATA_MAX {
        return Err(failed("invalid range of bytes"));
    }
    let superblock = *shared.store.superblock();
    let scan = shared.store.scan(snapshot..u32::MAX, chunks_of(bytes, superblock.chunk_size), usize::MAX)?;
    let block_of = |(_, exception): &(u64, Exception)| match exception {
        Exception::Block { block, .. } => Some(*block),
        Exception::Zeros => None,
    };
    let start = |run: &[(u64, Exception)]| {
        run.iter().filter_map(block_of).for_each(|block| shared.store.pin(block));
        let read = |first| Request::Read {
            offset: superblock.offset_of(first),
            length: superblock.chunk_size * run.len() as u32,
        };
        (run.to_vec(), block_of(&run[0]).map(|first| data.start(shared, read(first))))
    };
    let exceptions: Vec<_> = scan.exceptions.into_iter().collect();
    let are_adjacent = |a: &_, b: &_| block_of(a).zip(block_of(b)).is_some_and(|(a, b)| a.checked_add(1) == Some(b));
    Ok(exceptions.chunk_by(are_adjacent).map(start).collect())
}
