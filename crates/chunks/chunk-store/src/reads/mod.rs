//! Reads in flight. A *gather* is a set of reads whose results are assembled together, for a client or for another component.
//! Gathers are numbered in start order, and space that a gather may read is not reused until it finishes.

mod client;
mod source;

pub(crate) use client::ColdRead;
pub(crate) use source::{Locator, Source};

use crate::cache::Cache;
use crate::disk::{Disk, Pending, Slot};
use crate::formats::indirect::CopySource;
use crate::journal_writer::JournalWriter;
use crate::request::{Effects, Ticket};
use bytes::Bytes;
use client::ClientRead;
use host::buffer::AlignedBuf;
use host::disk::{DiskError, DiskOp};
use std::collections::BTreeMap;
use types::{BLOCK, UNIT};

/// The results of a gather in order, with `None` for a read that has failed.
pub(crate) type Pieces = Vec<Option<Bytes>>;

/// The work within the store that a gather is for.
#[derive(Clone, Copy)]
pub(crate) enum Consumer {
    Merge { job: u64 },
    Copy { loc: u64 },
    Page { block: u64 },
    BlockScrub(Ticket),
    MetadataScrub(Ticket),
}

enum Purpose {
    Client(ClientRead),
    Internal(Consumer),
}

struct Gather {
    purpose: Purpose,
    pieces: Pieces,
    /// The sources of a read that waits for pages. It returns what the chunk held when it was requested.
    waiting: Vec<Source>,
    reads_left: u32,
    error: Option<DiskError>,
}

impl Gather {
    fn new(purpose: Purpose) -> Gather {
        Gather { purpose, pieces: Vec::new(), waiting: Vec::new(), reads_left: 0, error: None }
    }

    fn add_piece(&mut self, piece: Bytes) {
        self.pieces.push(Some(piece));
    }

    /// Adds a piece that has to be read, and returns its slot.
    fn add_read(&mut self, cache_at: Option<u64>) -> Slot {
        self.pieces.push(None);
        self.reads_left += 1;
        Slot { index: self.pieces.len() - 1, cache_at }
    }

    /// Replies to a client, or returns the pieces for their consumer.
    fn finish(self, fx: &mut Effects) -> Option<(Consumer, Pieces)> {
        match self.purpose {
            Purpose::Client(read) => {
                read.reply(self.pieces, self.error, fx);
                None
            }
            Purpose::Internal(consumer) => Some((consumer, self.pieces)),
        }
    }

    fn ticket(&self) -> Option<Ticket> {
        match self.purpose {
            Purpose::Client(ClientRead { ticket, .. })
            | Purpose::Internal(Consumer::BlockScrub(ticket) | Consumer::MetadataScrub(ticket)) => Some(ticket),
            Purpose::Internal(Consumer::Merge { .. } | Consumer::Copy { .. } | Consumer::Page { .. }) => None,
        }
    }
}

pub(crate) struct Reads {
    gathers: BTreeMap<u64, Gather>,
    next_gather: u64,
    zeros: Bytes,
    /// The locations whose content has yet to be copied there. It is read from its source until then.
    uncopied: BTreeMap<u64, CopySource>,
}

impl Reads {
    pub fn new() -> Reads {
        let zeros = AlignedBuf::zeroed(UNIT as usize).freeze();
        Reads { gathers: BTreeMap::new(), next_gather: 1, zeros, uncopied: BTreeMap::new() }
    }

    pub fn locator<'a>(&'a self, disk: &'a Disk, journal: &'a JournalWriter) -> Locator<'a> {
        Locator { disk, journal, uncopied: &self.uncopied }
    }

    /// Makes reads of `loc` go to `source` until [`Self::on_copied`].
    pub fn add_uncopied(&mut self, loc: u64, source: CopySource) {
        self.uncopied.insert(loc, source);
    }

    pub fn on_copied(&mut self, loc: u64) {
        self.uncopied.remove(&loc);
    }

    pub fn is_uncopied(&self, loc: u64) -> bool {
        self.uncopied.contains_key(&loc)
    }

    /// Returns the number that the next gather will have.
    pub fn next_gather(&self) -> u64 {
        self.next_gather
    }

    /// Returns true if all gathers with lower numbers have finished.
    pub fn is_finished_before(&self, gather: u64) -> bool {
        self.gathers.keys().next().is_none_or(|oldest| *oldest >= gather)
    }

    pub fn zero_block(&self) -> Bytes {
        self.zeros.slice(..BLOCK as usize)
    }

    fn take_number(&mut self) -> u64 {
        self.next_gather += 1;
        self.next_gather - 1
    }

    /// Starts a gather of one page.
    pub fn read_page(&mut self, block: u64, disk: &mut Disk, fx: &mut Effects) {
        let (id, mut gather) = (self.take_number(), Gather::new(Purpose::Internal(Consumer::Page { block })));
        let ((file, offset), slot) = (disk.block_at(block), gather.add_read(None));
        disk.submit(Pending::Read { gather: id, slot }, DiskOp::Read { file, offset, len: BLOCK }, fx);
        self.gathers.insert(id, gather);
    }

    /// Handles the completion of one read of gather `id`. After the last one, replies to the client or returns the pieces for
    /// their consumer.
    pub fn on_read(
        &mut self,
        id: u64,
        slot: Slot,
        result: Result<Bytes, DiskError>,
        cache: &mut Cache,
        fx: &mut Effects,
    ) -> Option<(Consumer, Pieces)> {
        let gather = self.gathers.get_mut(&id)?;
        gather.reads_left -= 1;
        match result {
            Ok(piece) => {
                if let Some(loc) = slot.cache_at {
                    cache.offer(loc, &piece);
                }
                gather.pieces[slot.index] = Some(piece);
            }
            Err(error) => gather.error = Some(error),
        }
        if gather.reads_left > 0 {
            return None;
        }
        self.gathers.remove(&id)?.finish(fx)
    }

    /// Abandons all gathers, and returns the requests that waited for them.
    pub fn take_tickets(&mut self) -> impl Iterator<Item = Ticket> {
        std::mem::take(&mut self.gathers).into_values().filter_map(|gather| gather.ticket())
    }
}

/// Starts gathers.
pub(crate) struct Reader<'a> {
    pub reads: &'a mut Reads,
    pub cache: &'a mut Cache,
    pub disk: &'a mut Disk,
    pub journal: &'a JournalWriter,
}

impl Reader<'_> {
    pub fn locator(&self) -> Locator<'_> {
        self.reads.locator(self.disk, self.journal)
    }

    /// Reads `sources`, bypassing the cache. Returns the pieces at once if none of them needs the disk.
    pub fn gather(&mut self, sources: Vec<Source>, consumer: Consumer, fx: &mut Effects) -> Option<Pieces> {
        let id = self.reads.take_number();
        self.start(id, sources, Purpose::Internal(consumer), fx)
    }

    fn start(&mut self, id: u64, sources: Vec<Source>, purpose: Purpose, fx: &mut Effects) -> Option<Pieces> {
        let uses_cache = matches!(purpose, Purpose::Client(_));
        let mut gather = Gather::new(purpose);
        for source in sources {
            let cache_at = match source {
                Source::Mem(piece) => {
                    gather.add_piece(piece);
                    continue;
                }
                Source::Zero(count) => {
                    let (len, zeros) = ((count * BLOCK) as usize, &self.reads.zeros);
                    (0..len)
                        .step_by(zeros.len())
                        .for_each(|at| gather.add_piece(zeros.slice(..zeros.len().min(len - at))));
                    continue;
                }
                Source::Disk { loc, count } if uses_cache => {
                    if let Some(piece) = self.cache.get(loc, count) {
                        gather.add_piece(piece);
                        continue;
                    }
                    Some(loc)
                }
                _ => None,
            };
            let ((file, offset, len), slot) = (self.locator().file_range(&source), gather.add_read(cache_at));
            self.disk.submit(Pending::Read { gather: id, slot }, DiskOp::Read { file, offset, len }, fx);
        }
        if gather.reads_left == 0 {
            return gather.finish(fx).map(|(_, pieces)| pieces);
        }
        self.reads.gathers.insert(id, gather);
        None
    }
}
