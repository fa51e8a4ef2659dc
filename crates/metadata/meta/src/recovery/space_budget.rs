//! Decides whether a server has the space for a join. Every join that the planner starts is admitted here.

use super::demand::HeldBack;
use super::sizes::{self, Sizes};
use crate::context::Context;
use crate::servers::{ChunkServers, Priority, SpaceNeed, servers_of};
use meta_state::ChunkRecord;
use std::collections::BTreeMap;
use types::{ChunkId, CsId, Nanos};

/// The space of the joins that their servers' latest reports may not include.
#[derive(Debug, Default)]
pub(super) struct Incoming {
    joins: BTreeMap<(CsId, ChunkId), IncomingJoin>,
    totals: BTreeMap<CsId, u64>,
}

#[derive(Debug)]
struct IncomingJoin {
    bytes: u64,
    /// When it was last known to run.
    seen_at: Nanos,
    /// When it was first known to have ended. A report from between these times may precede its data.
    ended_at: Option<Nanos>,
}

impl Incoming {
    /// Adds a join, or records that it is still running.
    pub fn record(&mut self, now: Nanos, to: CsId, chunk: ChunkId, bytes: impl FnOnce() -> u64) {
        let join = self.joins.entry((to, chunk)).or_insert_with(|| {
            let bytes = bytes();
            *self.totals.entry(to).or_default() += bytes;
            IncomingJoin { bytes, seen_at: now, ended_at: None }
        });
        join.seen_at = now;
        join.ended_at = None;
    }

    /// Forgets the joins that had ended before their server's latest report.
    pub fn expire(&mut self, cx: &Context, servers: &ChunkServers) {
        let is_reported = |(to, _): &(CsId, ChunkId), join: &mut IncomingJoin| {
            if join.seen_at == cx.now {
                return false;
            }
            let ended_at = *join.ended_at.get_or_insert(cx.now);
            servers.get(*to).is_none_or(|server| server.reported_at > ended_at || server.is_dead(cx.now))
        };
        for ((to, _), join) in self.joins.extract_if(.., is_reported) {
            self.totals.entry(to).and_modify(|total| *total -= join.bytes);
        }
        self.totals.retain(|_, total| *total > 0);
    }

    fn on(&self, cs: CsId) -> u64 {
        self.totals.get(&cs).copied().unwrap_or(0)
    }
}

/// What a chunk's new replica needs, and how urgently.
#[derive(Clone, Copy, Debug)]
pub(super) struct Request {
    pub priority: Priority,
    /// The chunks in fewer failure domains than this go first.
    pub protection: usize,
    /// The size that a member has reported.
    measured: Option<u64>,
    upper_bound: u64,
}

impl Request {
    pub fn new(cx: &Context, servers: &ChunkServers, sizes: &Sizes, chunk: ChunkId, record: &ChunkRecord) -> Request {
        let rule = cx.rule_of(chunk);
        let protection = servers.placing(cx).protection(rule, &servers_of(&record.view));
        Request {
            priority: if protection < rule.min { Priority::BelowMinimum } else { Priority::Background },
            protection,
            measured: sizes.get(chunk),
            upper_bound: sizes::upper_bound(cx, servers, chunk, record),
        }
    }

    /// Turns the request into one for a move. That comes after all repairs, unless the chunk is below its minimum.
    pub fn for_move(self) -> Request {
        if self.priority == Priority::BelowMinimum { self } else { Request { protection: usize::MAX, ..self } }
    }

    /// Turns the request into one that a write waits for.
    pub fn for_guest(self) -> Request {
        Request { priority: Priority::Guest, ..self }
    }

    /// Returns the space that a server must have to be chosen. The size is measured later if it matters.
    pub fn least_need(&self) -> SpaceNeed {
        self.need(|| 1)
    }

    /// Returns the space for the measured size, or else for an `estimate`.
    pub fn need(&self, estimate: impl FnOnce() -> u64) -> SpaceNeed {
        SpaceNeed { priority: self.priority, bytes: self.measured.unwrap_or_else(estimate).max(1) }
    }

    /// Returns the most that the replica will occupy.
    pub fn bytes(&self) -> u64 {
        self.measured.unwrap_or(self.upper_bound)
    }
}

/// Whether the former replica on `cs` may be brought up to date, as far as is known. One that does not grow always may, however
/// much the guests have written to its server.
pub(super) fn may_resync(servers: &ChunkServers, sizes: &Sizes, chunk: ChunkId, cs: CsId, priority: Priority) -> bool {
    servers.get(cs).is_some_and(|server| server.resync_headroom(priority) > 0)
        || sizes.resync_growth(chunk, cs).is_none_or(|growth| growth == 0)
}

/// Whether a join may start.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Admission {
    Granted,
    /// It depends on the size of the replica.
    NeedsSize,
    /// Running joins or less protected chunks may need the space.
    Deferred,
}

/// The space that the joins of one sweep may use.
pub(super) struct SpaceBudget<'a> {
    pub cx: &'a Context,
    pub servers: &'a ChunkServers,
    pub sizes: &'a Sizes,
    pub incoming: &'a mut Incoming,
    pub held_back: HeldBack,
}

impl SpaceBudget<'_> {
    pub fn admit(&self, chunk: ChunkId, to: CsId, request: &Request) -> Admission {
        let Some(server) = self.servers.get(to) else { return Admission::Deferred };
        if request.priority == Priority::Guest {
            return Admission::Granted;
        }
        let incoming = self.incoming.on(to);
        let held_back = match self.cx.rules.least_protected_go_first {
            true => self.held_back.from(request.protection),
            false => 0,
        };
        let is_resync = self.cx.state.has_resync_base(to, chunk);
        // A resync may have to copy all the data, as after a power loss, so it too leaves space to less protected chunks.
        let available = match is_resync && held_back == 0 {
            true => server.resync_headroom(request.priority),
            false => server.headroom(request.priority).saturating_sub(held_back),
        };
        let is_limited = self.cx.rules.guest_reserve_is_kept || held_back > 0;
        let growth = self.sizes.resync_growth(chunk, to).filter(|_| is_resync);
        let left = available.saturating_sub(incoming);
        let fits = available > 0 && left >= request.bytes() || growth.is_some_and(|growth| growth <= left);
        // One at a time, resyncs exceed the limit by less than a chunk.
        let is_only_resync = is_resync && held_back == 0 && available > 0 && incoming == 0;
        if !is_limited || fits || is_only_resync {
            Admission::Granted
        } else if is_resync && growth.is_none() || request.measured.is_none() && available > incoming {
            Admission::NeedsSize
        } else {
            Admission::Deferred
        }
    }

    /// Whether a move for the sake of balance has to wait for the running joins, because together they may exceed the
    /// destination's share. Placement counts each at about the average size, which is far too little for a large chunk among
    /// small ones.
    pub fn may_exceed_share(&self, chunk: ChunkId, to: CsId, request: &Request) -> bool {
        let incoming = self.incoming.on(to);
        let deficit = || self.servers.placing(self.cx).reported_deficit(self.cx.rule_of(chunk), to);
        incoming > 0 && incoming + request.bytes() > deficit()
    }

    pub fn charge(&mut self, chunk: ChunkId, to: CsId, request: &Request) {
        let growth = self.sizes.resync_growth(chunk, to).filter(|_| self.cx.state.has_resync_base(to, chunk));
        self.incoming.record(self.cx.now, to, chunk, || growth.unwrap_or(request.bytes()));
    }
}
