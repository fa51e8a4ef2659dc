//! A guest that fills its files, and then overwrites and verifies them.

use crate::actor::{AppOp, AppResult, SlotId};
use crate::block::Seen;
use crate::cluster::CHUNK_BLOCKS;
use crate::rng::Rng;
use crate::world::{Finished, World};
use client::ClientError;
use std::collections::BTreeMap;
use wire::names::MetaError;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// Writes this many blocks to a new chunk.
    Create(u32),
    /// Writes a block of an existing chunk for the first time.
    Extend,
    Overwrite,
    Verify,
    /// Reads all that has been written to a chunk.
    VerifyAll,
    Close,
}

/// A write that has failed with ENOSPC.
#[derive(Clone, Copy, Debug)]
pub struct Refusal {
    pub action: Action,
    pub file: u32,
    pub index: u32,
}

struct Request {
    action: Action,
    op: AppOp,
    /// The first block and the values of a write.
    block: u32,
    values: Vec<u64>,
}

/// Each file has one request at a time, so that a file whose writes wait does not stop the others.
#[derive(Default)]
struct File {
    /// The number of blocks at the start of each chunk that have been written.
    lengths: Vec<u32>,
    /// The values that each block may have. It has several after a write that failed or was not flushed.
    values: BTreeMap<u32, Vec<u64>>,
    /// When a write to each chunk last ended.
    written_at: BTreeMap<u32, u64>,
    request: Option<Request>,
}

pub struct Guest {
    pub slot: SlotId,
    files: Vec<File>,
    rng: Rng,
    last_value: u64,
    pub acknowledged: u64,
    /// The number of writes that have failed with ENOSPC.
    pub refused: u64,
}

impl Guest {
    pub fn new(slot: SlotId, files: usize, rng: Rng) -> Guest {
        Guest {
            slot,
            files: (0..files).map(|_| File::default()).collect(),
            rng,
            last_value: 0,
            acknowledged: 0,
            refused: 0,
        }
    }

    pub fn is_idle(&self) -> bool {
        self.files.iter().all(|file| file.request.is_none())
    }

    pub fn describe_requests(&self) -> String {
        let requests = self.files.iter().enumerate().filter_map(|(n, file)| Some((n, file.request.as_ref()?)));
        let describe = |(n, request): (usize, &Request)| {
            format!("{:?} in chunk index {} of file {n}", request.action, request.block / CHUNK_BLOCKS)
        };
        Vec::from_iter(requests.map(describe)).join(", ")
    }

    pub fn chunks_in(&self, file: u32) -> u32 {
        self.files[file as usize].lengths.len() as u32
    }

    /// Whether a write to this chunk was in flight at or after `time`.
    pub fn has_written_since(&self, file: u32, index: u32, time: u64) -> bool {
        let file = &self.files[file as usize];
        let is_writing = |request: &Request| !request.values.is_empty() && request.block / CHUNK_BLOCKS == index;
        file.request.as_ref().is_some_and(is_writing) || file.written_at.get(&index).is_some_and(|at| *at >= time)
    }

    /// Starts an action in a random chunk. Returns false if the file is busy, or has nothing to act on.
    pub fn begin(&mut self, world: &mut World, file: u32, action: Action) -> bool {
        let index = self.rng.below(self.chunks_in(file).into()) as u32;
        self.begin_at(world, file, index, action)
    }

    /// Like [`Self::begin`], in the chunk with this index.
    pub fn begin_at(&mut self, world: &mut World, file: u32, index: u32, action: Action) -> bool {
        let state = &mut self.files[file as usize];
        if state.request.is_some() {
            return false;
        }
        let length = state.lengths.get(index as usize).copied().unwrap_or(0);
        let start = index * CHUNK_BLOCKS;
        let (block, count) = match action {
            Action::Create(count) => {
                state.lengths.push(0);
                ((state.lengths.len() as u32 - 1) * CHUNK_BLOCKS, count)
            }
            Action::Close => (0, 0),
            _ if length == 0 => return false,
            Action::Extend if length == CHUNK_BLOCKS => return false,
            Action::Extend => (start + length, 1),
            Action::VerifyAll => (start, length),
            Action::Overwrite | Action::Verify => {
                // The store redirects long writes, and changes the blocks of short ones in place.
                let count = if self.rng.percent(15) { length.min(16) } else { 1 };
                (start + self.rng.below((length / count).into()) as u32 * count, count)
            }
        };
        let mut values = Vec::new();
        let op = match action {
            Action::Close => AppOp::Close { file },
            Action::Verify | Action::VerifyAll => AppOp::Read { file, block, count },
            _ => {
                for at in block..block + count {
                    self.last_value += 1;
                    values.push(self.last_value);
                    state.values.entry(at).or_insert_with(|| vec![0]).push(self.last_value);
                }
                AppOp::Write { file, block, values: values.clone(), buffered: false }
            }
        };
        world.submit(self.slot, file.into(), op.clone());
        state.request = Some(Request { action, op, block, values });
        true
    }

    /// Handles the end of an operation. Fails on wrong data, and on any error but ENOSPC.
    pub fn finish(&mut self, world: &mut World, finished: Finished) -> Result<Option<Refusal>, String> {
        let file = finished.ticket as u32;
        let state = &mut self.files[file as usize];
        let Some(request) = state.request.take() else { return Ok(None) };
        let index = request.block / CHUNK_BLOCKS;
        if !request.values.is_empty() {
            state.written_at.insert(index, world.now());
        }
        match (&request.op, finished.answer) {
            (_, AppResult::Failed(why)) if why == ClientError::Meta(MetaError::NoSpace).to_string() => {
                self.refused += 1;
                return Ok(Some(Refusal { action: request.action, file, index }));
            }
            (_, AppResult::Failed(why)) => {
                return Err(format!("guest: {:?} in chunk index {index} of file {file}: {why}", request.action));
            }
            (AppOp::Write { .. }, _) => {
                world.submit(self.slot, file.into(), AppOp::Flush { file });
                state.request = Some(Request { op: AppOp::Flush { file }, ..request });
            }
            (AppOp::Flush { .. }, _) => {
                let length = &mut state.lengths[index as usize];
                *length = (*length).max(request.block % CHUNK_BLOCKS + request.values.len() as u32);
                state.values.extend((request.block..).zip(request.values.iter().map(|value| vec![*value])));
            }
            (_, AppResult::Blocks(blocks)) => {
                for (block, seen) in (request.block..).zip(blocks) {
                    let allowed = &state.values[&block];
                    if !matches!(seen, Seen::Value(value) if allowed.contains(&value)) {
                        return Err(format!(
                            "guest: block {block} of file {file} has {seen:?}, not one of {allowed:?}"
                        ));
                    }
                }
            }
            _ => {}
        }
        self.acknowledged += 1;
        Ok(None)
    }
}
