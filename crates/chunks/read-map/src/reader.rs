//! A client's side of the map: it plans a read, and checks afterwards that the plan was valid throughout.

use crate::layout::{Block, ReplicaInfo, ReplicaRecord, Tables, UnitKey};
use crate::memory::SharedWords;
use host::disk::FileId;
use std::ops::Range;
use std::sync::Arc;
use types::{BLOCKS_PER_UNIT, ChunkId, ReplicaId};
use wire::ReplicaRequest;

/// The content that a client wants to read.
#[derive(Clone, Copy, Debug)]
pub enum Wanted<'a> {
    /// The current content, for the lease holder that would send this request.
    Current(&'a ReplicaRequest),
    Snapshot {
        chunk: ChunkId,
        replica: ReplicaId,
        snapshot: u32,
    },
}

impl Wanted<'_> {
    fn chunk(self) -> ChunkId {
        match self {
            Wanted::Current(request) => request.chunk,
            Wanted::Snapshot { chunk, .. } => chunk,
        }
    }

    /// Applies the rules of `replica::member` that depend on the request. Read leases take the place of the check of its session.
    fn is_admitted(self, record: &ReplicaRecord) -> bool {
        let ReplicaInfo { replica, ver, promised, last, is_pruned } = record.info;
        match self {
            Wanted::Current(request) => {
                let agrees = if request.epoch == promised { request.stable <= last } else { request.stable == last };
                request.replica == replica && request.epoch >= promised && request.ver >= ver && agrees && !is_pruned
            }
            Wanted::Snapshot { replica: wanted, snapshot, .. } => {
                wanted == replica && record.unchanged_since.is_some_and(|since| since <= snapshot)
            }
        }
    }
}

/// Blocks that are adjacent both in a file and in the result.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Extent {
    pub file: FileId,
    /// The first block within the file.
    pub at: u32,
    /// The blocks of the result.
    pub blocks: Range<usize>,
}

/// How to read a range. The blocks outside its extents are zeros.
#[derive(Debug)]
pub struct Plan {
    pub extents: Vec<Extent>,
    /// One for each block of the result. Only those within extents are meaningful.
    pub crcs: Vec<u32>,
    publication: u64,
    /// The position and generation of each entry that was used.
    generations: Vec<(usize, u64)>,
}

impl Plan {
    fn add_stored(&mut self, file: FileId, at: u32, crc: u32) {
        let next = self.crcs.len();
        self.crcs.push(crc);
        let end = |last: &Extent| (last.file, last.at as usize + last.blocks.len(), last.blocks.end);
        match self.extents.last_mut() {
            Some(last) if end(last) == (file, at as usize, next) => last.blocks.end += 1,
            _ => self.extents.push(Extent { file, at, blocks: next..next + 1 }),
        }
    }
}

/// It only loads from the map, and no content of the map makes it panic.
pub struct Reader(Tables);

impl Reader {
    /// Returns `None` if the memory is too small to be a map.
    pub fn new(memory: SharedWords) -> Option<Reader> {
        Tables::new(memory).map(Reader)
    }

    pub fn is_reading(&self, memory: &SharedWords) -> bool {
        Arc::ptr_eq(&self.0.memory, memory)
    }

    /// Returns how many disk requests this client may have in flight.
    pub fn queue_depth(&self) -> usize {
        self.0.queue_depth().unwrap_or(0) as usize
    }

    /// Returns `None` unless the server would admit the read, and has published all its blocks.
    pub fn plan(&self, wanted: Wanted, blocks: Range<u32>) -> Option<Plan> {
        let replica = self.admit(wanted)?;
        let (crcs, publication) = (Vec::with_capacity(blocks.len()), replica.publication);
        let mut plan = Plan { extents: Vec::new(), crcs, publication, generations: Vec::new() };
        for unit in blocks.start / BLOCKS_PER_UNIT..blocks.end.div_ceil(BLOCKS_PER_UNIT) {
            let (entry, generation, file) = self.0.find_unit(UnitKey::new(&replica, unit))?;
            for block in blocks.start.max(unit * BLOCKS_PER_UNIT)..blocks.end.min((unit + 1) * BLOCKS_PER_UNIT) {
                match entry.block(block) {
                    Block::Unknown => return None,
                    Block::Zeros => plan.crcs.push(0),
                    Block::Stored { at, crc } => plan.add_stored(file, at, crc),
                }
            }
            plan.generations.push(entry.has_generation(generation).then_some((entry.at, generation))?);
        }
        Some(plan)
    }

    /// Whether the extents of a plan from this reader have held the wanted content ever since it was made.
    pub fn is_valid(&self, wanted: Wanted, plan: &Plan) -> bool {
        plan.generations.iter().all(|(at, generation)| self.0.entry(*at).has_generation(*generation))
            && self.admit(wanted).is_some_and(|replica| replica.publication == plan.publication)
    }

    fn admit(&self, wanted: Wanted) -> Option<ReplicaRecord> {
        let (_, replica) = self.0.find_replica(wanted.chunk())?;
        (self.0.queue_depth().is_some() && wanted.is_admitted(&replica)).then_some(replica)
    }
}
