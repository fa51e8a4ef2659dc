//! Has the chunk servers reserve space for the sessions with metadata write-back, and places their new files on it. See
//! `docs/internals/protocols/directory-leases.md`.

use super::{ChunkServers, Server};
use crate::context::Context;
use host::node::Effects;
use types::{CsId, Incarnation, Layout, NodeId};
use wire::Msg;
use wire::directories::DirectoryMsg;
use wire::hello::Features;

/// A reservation is raised only on a server that has this many times the increase free.
const FREE_SPACE_FACTOR: u64 = 4;

/// What is known about the reserved space of one server, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reservation {
    /// What the server should hold. It outlasts a restart, after which the server may be too full for a new reservation.
    target: u64,
    /// What it has last reported to hold, and the incarnation that did so.
    held: u64,
    incarnation: Incarnation,
}

impl Server {
    fn reserved_for_writeback(&self) -> u64 {
        let Reservation { target, held, incarnation } = self.reservation;
        if incarnation == self.incarnation { held.min(target) } else { 0 }
    }
}

/// Returns what each server must hold. All new files of all sessions may be placed on it.
fn total(cx: &Context) -> u64 {
    cx.state.directory_leases().sessions().count() as u64 * cx.options.writeback_reservation
}

fn request(cx: &Context, cs: CsId, bytes: u64) -> (NodeId, Msg) {
    (NodeId::Cs(cs), DirectoryMsg::Reserve { term: cx.term(), bytes }.into())
}

fn can_reserve(cx: &Context, cs: CsId) -> bool {
    cx.features_of(NodeId::Cs(cs)).is_some_and(|features| features.contains(Features::RESERVED_SPACE))
}

impl ChunkServers {
    /// Handles a server's report. One that has restarted gets its request before it is registered, and so before any write.
    pub fn record_reservation(&mut self, cx: &Context, cs: CsId, report: DirectoryMsg, fx: &mut Effects) {
        if let DirectoryMsg::Reserved { incarnation, requested, held } = report
            && let Some(Server { reservation, .. }) = self.servers.get_mut(&cs)
        {
            // A new leader learns here what its predecessor has asked for.
            let target = reservation.target.max(requested.min(total(cx)));
            *reservation = Reservation { target, held, incarnation };
            if requested != target {
                fx.send.push(request(cx, cs, target));
            }
        }
    }

    /// Adjusts the reservations to the number of sessions. The next report makes up for a request that is lost.
    pub fn sweep_reservations(&mut self, cx: &Context, fx: &mut Effects) {
        let total = total(cx);
        for (cs, server) in self.servers.iter_mut().filter(|(_, server)| server.reservation.target != total) {
            let fits = total.saturating_sub(server.reservation.target) <= server.free() / FREE_SPACE_FACTOR;
            if fits && server.is_running(cx.now) && can_reserve(cx, *cs) {
                let reservation = &mut server.reservation;
                (reservation.target, reservation.held) = (total, reservation.held.min(total));
                fx.send.push(request(cx, *cs, total));
            }
        }
    }

    /// Returns true if sessions may accept content for each of these layouts, because it will find reserved space on servers
    /// that are as many and as far apart as those of any other chunk.
    pub fn has_reserved_space(&self, cx: &Context, layouts: &[Layout]) -> bool {
        let (placing, unreserved) = (self.placing(cx), self.without_reservation(cx));
        let is_placeable = |layout: &Layout| {
            let (rule, norm) = (cx.rule(layout), usize::from(layout.norm));
            let (any, reserved) =
                (placing.choose(norm, rule, &[], 0), placing.choose_excluding(&unreserved, norm, rule, &[], 0));
            reserved.len() >= any.len()
                && placing.suffices(rule, &reserved)
                && placing.spread(rule.domain, &reserved) >= placing.spread(rule.domain, &any)
        };
        // An older server would not receive the writes if it became a member.
        self.servers.iter().all(|(cs, server)| !server.is_running(cx.now) || can_reserve(cx, *cs))
            && layouts.iter().all(is_placeable)
    }

    fn without_reservation(&self, cx: &Context) -> Vec<CsId> {
        let total = total(cx);
        self.servers.iter().filter(|(_, server)| server.reserved_for_writeback() < total).map(|(cs, _)| *cs).collect()
    }

    /// Returns a function that chooses the servers for a new file's first chunk. Its content may have been accepted before they
    /// filled up, so servers with reserved space count even if they take no other replica.
    pub fn reserved_placement<'a>(&'a self, cx: &'a Context) -> impl Fn(&Layout, u64) -> Vec<CsId> + 'a {
        let (placing, unreserved) = (self.placing(cx), self.without_reservation(cx));
        let has_some = move |cs: CsId| {
            self.get(cs).is_some_and(|server| server.is_running(cx.now) && server.reserved_for_writeback() > 0)
        };
        move |layout, seed| {
            let (rule, norm) = (cx.rule(layout), usize::from(layout.norm));
            let mut chosen = placing.choose_excluding(&unreserved, norm, rule, &[], seed);
            if chosen.len() < norm {
                let usual = placing.choose(norm, rule, &[], seed);
                let wanted = if placing.has_min(rule, &usual) { usual.len() } else { norm };
                chosen.extend(placing.choose_useful(
                    has_some,
                    wanted.saturating_sub(chosen.len()),
                    rule,
                    &chosen,
                    seed,
                ));
                chosen.extend(placing.choose(wanted.saturating_sub(chosen.len()), rule, &chosen, seed));
            }
            placing.add_second_site(rule, &mut chosen, true, seed);
            chosen
        }
    }
}
