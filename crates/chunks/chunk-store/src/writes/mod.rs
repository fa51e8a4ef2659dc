//! The write path. A request is validated as a [`Change`], [`Admission`] reserves its space, and [`Writer`] applies it in memory
//! and queues its journal record. Recovery replays records through the same [`Applier`].

mod admission;
mod apply;
mod change;

pub(crate) use admission::{Admission, Rejection, may_change_cold};
pub(crate) use apply::Applier;
pub(crate) use change::Change;

use crate::cache::Cache;
use crate::copies::Copies;
use crate::disk::{Disk, Pending};
use crate::durability::Durability;
use crate::journal_writer::JournalWriter;
use crate::leaves::Leaves;
use crate::pages::Pages;
use crate::reads::Reads;
use crate::replicas::ReplicaTable;
use crate::request::Effects;
use crate::space::FreeSpace;
use types::{BLOCK, BLOCKS_PER_UNIT, UNIT};

pub(crate) struct Writer<'a> {
    pub replicas: &'a mut ReplicaTable,
    pub pages: &'a mut Pages,
    pub space: &'a mut FreeSpace,
    pub cache: &'a mut Cache,
    pub leaves: &'a Leaves,
    pub copies: &'a mut Copies,
    pub reads: &'a mut Reads,
    pub journal: &'a mut JournalWriter,
    pub durability: &'a mut Durability,
    pub disk: &'a mut Disk,
}

impl Writer<'_> {
    /// Makes an admitted change the next record.
    pub fn write(&mut self, change: Change, fx: &mut Effects) {
        let (record, payload) = (self.journal.last_record() + 1, change.inline_payload());
        let Writer { replicas, pages, space, cache, leaves, disk, .. } = self;
        let mut applier = Applier { replicas, pages, space, cache, leaves, disk };
        applier.apply(record, &change.header, &change.ext, &change.crcs, &payload, self.journal.journaled());
        if !change.ext.redirects.is_empty() {
            self.copies.on_redirected(record, change.chunk(), &change.ext.redirects);
            self.write_redirected_units(record, &change, fx);
        }
        self.copies.add(record, change.chunk(), &change.ext.indirect.copies, self.reads);
        self.copies.keep_open(change.chunk(), &change.ext.indirect.copies, self.space);
        self.journal.enqueue(change.into_head(&payload), payload);
    }

    /// Submits the data-area writes for redirected units. Units that are adjacent both in the chunk and on disk share one write.
    fn write_redirected_units(&mut self, record: u64, change: &Change, fx: &mut Effects) {
        let (chunk, mut writes) = (change.chunk(), 0);
        let mut replica = self.replicas.edit(chunk).expect("applying the change created the replica");
        for (span, data) in change.data_spans() {
            let is_adjacent = |a: &(u32, u64), b: &(u32, u64)| *b == (a.0 + 1, a.1 + u64::from(BLOCKS_PER_UNIT));
            let redirects: Vec<_> =
                change.ext.redirects.iter().copied().filter(|(unit, _)| span.covers(*unit)).collect();
            for run in redirects.chunk_by(is_adjacent) {
                let (first, loc) = run[0];
                let from = ((first * BLOCKS_PER_UNIT - span.first) * BLOCK) as usize;
                let data = data.slice(from..from + run.len() * UNIT as usize);
                let units = first..first + run.len() as u32;
                for (unit, at) in units.clone().zip((0..).step_by(UNIT as usize)) {
                    replica.begin_unit_write(unit, record, data.slice(at..at + UNIT as usize));
                }
                self.disk.write_blocks(Pending::Units { chunk, record, loc, units }, loc, vec![data], fx);
                writes += 1;
            }
        }
        self.durability.expect_unit_writes(chunk, record, writes);
    }
}
