//! Starts the reads of snapshots, and routes their results to applications and to the files that need them.

use super::Client;
use crate::op::{ClientAnswer, ClientError, SnapshotOp};
use crate::operations::{OpKind, fill_holes};
use crate::snapshots::{Goal, JobResult, Order, Output, Owner, SnapshotReader};
use host::node::Effects;
use types::BLOCK;
use wire::directory_snapshots::is_in_snapshot;
use wire::file_snapshots::SnapshotId;
use wire::load::Work;
use wire::names::MetaError;

/// No file is larger.
const END_MAX: u64 = 1 << 62;

impl Client {
    pub(super) fn snapshot_reader(&mut self) -> SnapshotReader<'_> {
        let Client { snapshots: reads, data, calls, env, .. } = self;
        SnapshotReader { reads, servers: &data.servers, calls, env }
    }

    /// With `is_whole`, a list of extents covers the whole range.
    pub(super) fn start_snapshot_op(&mut self, ticket: u64, op: SnapshotOp, is_whole: bool) {
        let work = if let SnapshotOp::Read { length, .. } = op { Some((Work::Read, length)) } else { None };
        let (goal, source, offset, length) = match op {
            SnapshotOp::Read { snapshot, offset, length } => (Goal::Data, snapshot, offset, length.into()),
            SnapshotOp::Extents { snapshot, offset, length } => (Goal::Allocated, snapshot, offset, length),
            SnapshotOp::Changes { snapshot, since, offset, length } if since <= snapshot.id => {
                (Goal::Changed { since }, snapshot, offset, length)
            }
            SnapshotOp::Usage { ino, live } if live.is_sorted() => {
                (Goal::Usage { live }, SnapshotId::current(ino), 0, END_MAX)
            }
            SnapshotOp::Replicated { ino, offset, length } => {
                (Goal::Replicated, SnapshotId::current(ino), offset, length)
            }
            _ => return self.ops.report(ticket, Err(ClientError::Meta(MetaError::Invalid))),
        };
        self.ops.begin_measured(ticket, OpKind::Call, 1, work, self.env.now());
        let (block, end) = (u64::from(BLOCK), offset.saturating_add(length).min(END_MAX));
        let blocks = offset / block * block..end.next_multiple_of(block);
        let runs = Vec::from_iter((!blocks.is_empty()).then_some(blocks));
        let owner = Owner::Operation { ticket, ino: source.ino, offset, length, is_whole };
        self.snapshots.start(Order { owner, goal, source, runs, limit: END_MAX, stripe: None }, &mut self.env);
    }

    pub(super) fn advance_snapshot_reads(&mut self, fx: &mut Effects) {
        for order in self.data.fetches.take_orders() {
            self.snapshots.start(order, &mut self.env);
        }
        if self.snapshots.has_work() {
            self.snapshot_reader().advance(fx);
            self.snapshots
                .take_finished()
                .into_iter()
                .for_each(|(owner, result)| self.on_snapshot_read(owner, result, fx));
        }
        for id in self.data.fetches.take_unvalidated() {
            self.files_handler().with_file_of_fetch(id, |file| file.drive_fetch(fx, |f, fx| f.deliver(id, fx)));
        }
    }

    fn on_snapshot_read(&mut self, owner: Owner, result: JobResult, fx: &mut Effects) {
        match owner {
            Owner::Operation { ticket, ino, offset, length, .. } => {
                let answer =
                    result.map(|(output, size)| answer(output, offset, length.min(size.saturating_sub(offset))));
                match answer {
                    Ok(answer) if is_in_snapshot(ino) && self.env.rules().snapshot_reads_confirmed => {
                        self.confirm_snapshot_read(ticket, ino, answer);
                    }
                    answer => _ = self.ops.complete(ticket, answer, self.env.now()),
                }
            }
            Owner::Fetch { id, attempt } => self
                .files_handler()
                .with_file_of_fetch(id, |file| file.drive_fetch(fx, |f, fx| f.on_base(id, attempt, result, fx))),
            Owner::Writes { ino, epoch, index } => {
                let runs = result.map(|(output, _)| if let Output::Runs(runs) = output { runs } else { Vec::new() });
                self.files_handler().with_file(ino, |file| file.on_shared_blocks(epoch, index, runs));
            }
            Owner::StripeData { ino, stripe } => {
                let runs = if let Ok((Output::Runs(runs), _)) = result { Some(runs) } else { None };
                self.files_handler().with_file(ino, |file| file.on_stripe_data(stripe, runs));
            }
            Owner::BaseHole { ino, base, offset } => {
                // After an error, the base counts as having data.
                let end = result.map_or(offset, |(_, end)| end);
                self.files_handler().with_file(ino, |file| file.on_base_hole(base, offset, end));
            }
        }
    }
}

fn answer(output: Output, offset: u64, length: u64) -> ClientAnswer {
    match output {
        Output::Data(_) if length == 0 => ClientAnswer::Data(bytes::Bytes::new()),
        Output::Data(blocks) => {
            let start = (offset % u64::from(BLOCK)) as usize;
            ClientAnswer::Data(blocks.slice(start..start + length as usize))
        }
        Output::Runs(runs) => {
            let data = runs.into_iter().map(|run| (run.start, run.end - run.start)).collect();
            ClientAnswer::Extents(fill_holes(offset, length, data))
        }
        Output::Usage(usage) => ClientAnswer::Usage(usage),
    }
}
