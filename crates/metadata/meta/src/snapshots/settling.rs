//! Makes the content of frozen files final and durable, a page of chunks at a time.
//!
//! If the last record of a chunk is known, all members have it, and one that has flushed suffices. Otherwise a record of an
//! earlier lease may be on some members, or on its way. All must then promise a higher epoch and report the same position, or
//! the chunk is taken over.

use crate::context::Context;
use crate::freeze::{Freeze, Obstacle, Position, Report, SettleRound};
use crate::leases::{Leases, batch_size};
use crate::servers::ChunkServers;
use host::node::Effects;
use marks::coverage_point;
use types::{ChunkId, InodeId, Member, Nanos, Seq};
use wire::versions::Unsettled;

const CHUNKS_PER_PAGE: usize = 16_384;
/// Each member stores such a promise, which delays its other requests. An attempt that runs out of time keeps the finished pages.
const PROMISES_PER_PAGE: usize = 2048;
const RESEND_INTERVAL: Nanos = Nanos::from_millis(300);

pub(super) enum Settled {
    Yes,
    Pending,
    /// A takeover could not finish, and would keep the file from its users.
    Unavailable,
    /// The takeovers are too many for one pause, and run in batches. The change can be repeated after them.
    Deferred,
}

struct Chunk {
    ino: InodeId,
    id: ChunkId,
    known_last: Option<Seq>,
    /// The members that have not reported `position`.
    missing: usize,
    /// The first position that a member has reported.
    position: Option<Position>,
}

/// A place among the chunks of the frozen files.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
struct Place {
    /// The position in the list of files.
    file: usize,
    /// The index of a chunk in that file.
    index: u32,
}

/// The chunks of one round. The key of a replica in the round is the position of its chunk in `chunks`.
#[derive(Default)]
struct Page {
    chunks: Vec<Chunk>,
    /// Where the next page starts.
    end: Place,
}

#[derive(Default)]
pub(super) struct Settling {
    /// Everything before this place is settled.
    next: Place,
    /// Valid while the freeze has a round.
    page: Page,
}

impl Settling {
    pub fn step(
        &mut self,
        cx: &Context,
        servers: &ChunkServers,
        leases: &mut Leases,
        freeze: &mut Freeze<usize>,
        files: &[InodeId],
        fx: &mut Effects,
    ) -> Settled {
        while self.next.file < files.len() {
            if !freeze.has_round() {
                let mut round = SettleRound::new(leases.mint(), RESEND_INTERVAL);
                let Some(page) = Page::new(cx, servers, leases, files, self.next, &mut round) else {
                    return Settled::Unavailable;
                };
                debug_assert!(page.end > self.next, "each page makes progress");
                self.page = page;
                freeze.start_round(round);
            }
            freeze.give_up_on(|cs| servers.is_dead(cx, cs));
            let Some(reports) = freeze.poll_round(cx.now, fx) else { return Settled::Pending };
            let mut page = std::mem::take(&mut self.page);
            reports.into_iter().for_each(|report| page.record(report));
            match page.conclude(cx, servers, leases) {
                Settled::Yes => self.next = page.end,
                Settled::Pending => {
                    freeze.wait_for(Obstacle::Flush);
                    return Settled::Pending;
                }
                failed @ (Settled::Unavailable | Settled::Deferred) => return failed,
            }
        }
        Settled::Yes
    }
}

impl Page {
    /// Adds the replicas of the page to `round`. Returns `None` if a chunk has no running member.
    fn new(
        cx: &Context,
        servers: &ChunkServers,
        leases: &Leases,
        files: &[InodeId],
        start: Place,
        round: &mut SettleRound<usize>,
    ) -> Option<Page> {
        let (mut chunks, mut promises) = (Vec::new(), 0);
        for (file, &ino) in files.iter().enumerate().skip(start.file) {
            let first = if file == start.file { start.index } else { 0 };
            for (index, id, record) in cx.state.file_chunks(ino, first, usize::MAX) {
                if chunks.len() == CHUNKS_PER_PAGE || promises == PROMISES_PER_PAGE {
                    return Some(Page { chunks, end: Place { file, index } });
                } else if cx.state.lost_chunks().contains(&id) {
                    continue;
                }
                let members = &record.view.members;
                let known_last = leases.last_record(ino, id);
                let is_dead = |member: &Member| servers.is_dead(cx, member.cs);
                members.iter().find(|member| !is_dead(member))?;
                // Without a dead member's promise, the chunk needs a takeover whatever the others reply.
                let needs_promise = known_last.is_none();
                if !needs_promise || !members.iter().any(is_dead) {
                    promises += usize::from(needs_promise);
                    for member in members {
                        let replica = Unsettled { chunk: id, replica: member.replica(), needs_promise };
                        round.add(member.cs, replica, chunks.len());
                    }
                }
                chunks.push(Chunk { ino, id, known_last, missing: members.len(), position: None });
            }
        }
        Some(Page { chunks, end: Place { file: files.len(), index: 0 } })
    }

    fn record(&mut self, report: Report<usize>) {
        let chunk = &mut self.chunks[report.key];
        debug_assert!(chunk.missing > 0, "each member reports at most once in a round");
        if let Some(position) = report.position.filter(|(_, last)| chunk.known_last.is_none_or(|known| known == *last))
        {
            chunk.missing -= usize::from(*chunk.position.get_or_insert(position) == position);
        }
    }

    /// Evaluates the replies. `Pending` means that takeovers have to run first.
    fn conclude(&self, cx: &Context, servers: &ChunkServers, leases: &mut Leases) -> Settled {
        let mut doubtful = Vec::new();
        for chunk in &self.chunks {
            match (chunk.known_last, chunk.position) {
                (Some(_), Some(_)) => {}
                (None, Some((_, last))) if chunk.missing == 0 => {
                    coverage_point!("snapshots.positions-agree");
                    leases.set_last_record(chunk.ino, chunk.id, last);
                }
                (None, Some(_)) if !cx.rules.snapshots_compare_positions => {}
                _ => doubtful.push(chunk),
            }
        }
        let can_be_taken_over = |chunk: &&Chunk| {
            cx.state.chunk(chunk.id).is_none_or(|record| {
                let running = record.view.members.iter().filter(|member| !servers.is_dead(cx, member.cs)).count();
                running >= record.view.members.len().min(record.min.into())
            })
        };
        if doubtful.is_empty() {
            return Settled::Yes;
        } else if !doubtful.iter().all(can_be_taken_over) {
            return Settled::Unavailable;
        }
        coverage_point!("snapshots.need-takeovers");
        let (are_many, mut result) = (doubtful.len() > batch_size(cx), Settled::Pending);
        for chunk in doubtful {
            match are_many && leases.defer_suspect(cx, chunk.ino, chunk.id) {
                true => result = Settled::Deferred,
                false => leases.mark_suspect(cx, chunk.id),
            }
        }
        result
    }
}
