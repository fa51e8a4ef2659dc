//! Makes the content of frozen files final and durable, a page of chunks at a time.
//!
//! If the last record of a chunk is known, all members have it, and one that has flushed suffices. Otherwise a record of an
//! earlier lease may be on some members, or on its way. All must then promise a higher epoch and report the same position, or
//! the chunk is taken over.

use crate::context::Context;
use crate::leases::Leases;
use crate::servers::ChunkServers;
use host::node::Effects;
use marks::coverage_point;
use std::collections::BTreeMap;
use types::{ChunkId, CsId, InodeId, LeaseEpoch, Nanos, NodeId, Seq};
use wire::versions::{Unsettled, VersionMsg};

const CHUNKS_PER_PAGE: usize = 16_384;
const RESEND_INTERVAL: Nanos = Nanos::from_millis(300);

type Position = (LeaseEpoch, Seq);

pub(super) enum Settled {
    Yes,
    Pending,
    /// A takeover could not finish, and would keep the file from its users.
    Unavailable,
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

struct Page {
    epoch: LeaseEpoch,
    chunks: Vec<Chunk>,
    /// The servers that have not replied, each with its replicas and their places in `chunks`.
    awaited: BTreeMap<CsId, (Vec<Unsettled>, Vec<usize>)>,
    sent_at: Option<Nanos>,
    /// Where the next page starts.
    end: (usize, u32),
}

#[derive(Default)]
pub(super) struct Settling {
    /// The position in the list of files, and the index of a chunk. Everything before is settled.
    next: (usize, u32),
    page: Option<Page>,
}

impl Settling {
    /// Discards the replies so far, because a takeover may outdate them.
    pub fn interrupt(&mut self) {
        self.page = None;
    }

    pub fn step(
        &mut self,
        cx: &Context,
        servers: &ChunkServers,
        leases: &mut Leases,
        files: &[InodeId],
        fx: &mut Effects,
    ) -> Settled {
        while self.next.0 < files.len() {
            let Some(mut page) = self.page.take().or_else(|| Page::new(cx, servers, leases, files, self.next)) else {
                return Settled::Unavailable;
            };
            page.awaited.retain(|cs, _| !servers.is_dead(cx, *cs));
            if !page.awaited.is_empty() {
                page.send_if_due(cx.now, fx);
                self.page = Some(page);
                return Settled::Pending;
            }
            match page.conclude(cx, servers, leases) {
                Settled::Yes => self.next = page.end,
                other => return other,
            }
        }
        Settled::Yes
    }

    pub fn on_reply(&mut self, cs: CsId, epoch: LeaseEpoch, positions: &[Option<Position>]) {
        let Some(page) = self.page.as_mut().filter(|page| page.epoch == epoch) else { return };
        let Some((_, places)) = page.awaited.remove(&cs) else { return };
        for (place, position) in places.into_iter().zip(positions) {
            let chunk = &mut page.chunks[place];
            let Some(position) = position.filter(|(_, last)| chunk.known_last.is_none_or(|known| known == *last))
            else {
                continue;
            };
            chunk.missing -= usize::from(*chunk.position.get_or_insert(position) == position);
        }
    }
}

impl Page {
    /// Returns `None` if a chunk has no running member.
    fn new(
        cx: &Context,
        servers: &ChunkServers,
        leases: &mut Leases,
        files: &[InodeId],
        (first_file, first_index): (usize, u32),
    ) -> Option<Page> {
        let (epoch, end) = (leases.mint(), (files.len(), 0));
        let mut page = Page { epoch, chunks: Vec::new(), awaited: BTreeMap::new(), sent_at: None, end };
        for (number, &ino) in files.iter().enumerate().skip(first_file) {
            let first = if number == first_file { first_index } else { 0 };
            for (index, id, record) in cx.state.file_chunks(ino, first, usize::MAX) {
                if page.chunks.len() == CHUNKS_PER_PAGE {
                    return Some(Page { end: (number, index), ..page });
                } else if cx.state.lost_chunks().contains(&id) {
                    continue;
                }
                let (members, known_last) = (&record.view.members, leases.last_record(ino, id));
                members.iter().find(|member| !servers.is_dead(cx, member.cs))?;
                for member in members {
                    let (replicas, places) = page.awaited.entry(member.cs).or_default();
                    replicas.push(Unsettled {
                        chunk: id,
                        replica: member.replica(),
                        needs_promise: known_last.is_none(),
                    });
                    places.push(page.chunks.len());
                }
                page.chunks.push(Chunk { ino, id, known_last, missing: members.len(), position: None });
            }
        }
        Some(page)
    }

    fn send_if_due(&mut self, now: Nanos, fx: &mut Effects) {
        if self.sent_at.is_none_or(|sent_at| now.since(sent_at) >= RESEND_INTERVAL) {
            self.sent_at = Some(now);
            for (cs, (replicas, _)) in &self.awaited {
                fx.send.push((
                    NodeId::Cs(*cs),
                    VersionMsg::Settle { epoch: self.epoch, replicas: replicas.clone() }.into(),
                ));
            }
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
                _ => doubtful.push(chunk.id),
            }
        }
        let can_be_taken_over = |chunk: &ChunkId| {
            cx.state.chunk(*chunk).is_none_or(|record| {
                let running = record.view.members.iter().filter(|member| !servers.is_dead(cx, member.cs)).count();
                running >= record.view.members.len().min(record.min.into())
            })
        };
        if doubtful.is_empty() {
            Settled::Yes
        } else if doubtful.iter().all(can_be_taken_over) {
            coverage_point!("snapshots.need-takeovers");
            doubtful.into_iter().for_each(|chunk| leases.mark_suspect(cx, chunk));
            Settled::Pending
        } else {
            Settled::Unavailable
        }
    }
}
