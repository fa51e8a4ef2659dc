//! Sends fetches: chooses the member, obtains read leases, and turns to other members when one is slow.

use super::inherited::Sources;
use super::{Fetch, Fetched, Fetcher, Found, HEDGE_DELAY, Purpose, RmwKind};
use crate::chunks::{ChunkRange, Ready};
use crate::env::BUSY_TICK;
use crate::op::ClientError;
use crate::servers::{Distance, READ_LEASE_DURATION, READ_LEASE_MARGIN, Responsiveness};
use bytes::Bytes;
use host::node::Effects;
use marks::coverage_point;
use types::{CsId, Member, Nanos, NodeId};
use wire::{DataCtl, Msg, WriteKind};

/// Each time all members have been asked in vain, the part of the delay that depends on the outstanding bytes doubles, up
/// to this many times. Otherwise an overloaded server would be sent the same reads faster than it can serve them.
const HEDGE_DOUBLINGS_MAX: u32 = 3;
/// A member that does not answer a read within this time is reported as unresponsive.
pub(crate) const UNRESPONSIVE_TIMEOUT: Nanos = Nanos::from_millis(1000);
/// After this time, a read reports even the members of a minimal view that count as down. They may have returned, and need
/// a detour.
const SURVIVOR_TIMEOUT: Nanos = Nanos::from_secs(10);
const READ_LEASE_RETRY_INTERVAL: Nanos = Nanos::from_millis(30);

impl Fetcher<'_> {
    /// Sends a stalled fetch if its chunk is ready and no write is in its way. A hole needs no request.
    #[must_use]
    pub fn try_send(&mut self, id: u64, fx: &mut Effects) -> Option<Fetched> {
        let Fetch { purpose, range, begun, .. } = self.fetches.window.get(&id)?;
        let (is_internal, is_extents, range, begun) = (purpose.is_internal(), purpose.is_extents(), *range, *begun);
        let is_bitmap = matches!(purpose, Purpose::Bitmap { .. });
        let is_own = |holder| matches!(purpose, Purpose::Rmw { token, .. } if *token == holder);
        let first_holder = self.chunks.get(range.index).and_then(|chunk| chunk.lock_holders(range).next());
        if !is_bitmap && !first_holder.is_none_or(is_own) {
            return None;
        }
        if let Some(block) = self.unacknowledged_block(purpose, range) {
            return self.finish(id, Found::Data(block), false);
        }
        let base = self.chunks.below(self.lease, range).filter(|_| !is_bitmap);
        let inherited = match base.map(|base| (base, self.find_sources(range, base, is_extents, fx))) {
            None | Some((_, Sources::Own)) => None,
            Some((_, Sources::Wait)) => return None,
            Some((_, Sources::Failed(error))) => return self.finish(id, Found::Failed(error), true),
            Some((base, Sources::Base { runs, is_whole })) => Some((base, runs, is_whole)),
        };
        let mut chunk = None;
        if !matches!(inherited, Some((.., true))) {
            match self.chunk_handler().prepare(range.index, false, begun, fx) {
                Ready::Wait => return None,
                Ready::Lost => return self.finish(id, Found::Failed(ClientError::DataLost), true),
                Ready::Hole if is_extents => return self.finish(id, Found::Extents(vec![]), true),
                Ready::Hole => return self.finish(id, Found::Data(vec![0; range.length as usize].into()), true),
                Ready::Yes => {}
            }
            let sequencer = self.chunks.sequencer(range.index)?;
            if self.env.rules().reads_wait_for_writes && sequencer.overlaps(range.offset, range.length) {
                coverage_point!("client.read-waits");
                return None; // R1
            }
            chunk = Some(sequencer.chunk());
        }
        self.stalled.0.remove(&id);
        let fetch = self.fetches.window.get_mut(&id)?;
        fetch.reset();
        (fetch.chunk, fetch.since) = (chunk, self.env.now());
        if !is_internal {
            self.fetches.window.occupy(id, if is_extents { 0 } else { range.length });
        }
        if let Some((base, runs, is_whole)) = inherited {
            self.read_base(id, base, runs, is_whole, fx);
        }
        if chunk.is_some() {
            self.send_to_next_member(id, fx);
        }
        None
    }
    /// Returns the block of a partial write, if a record in flight has its newest content. The write's own record follows that
    /// one, so no replica applies it without the other.
    fn unacknowledged_block(&self, purpose: &Purpose, block: ChunkRange) -> Option<Bytes> {
        let Purpose::Rmw { kind: RmwKind::Pad | RmwKind::Edge, .. } = purpose else { return None };
        let write = self.chunks.sequencer(block.index)?.last_unacknowledged(block.offset, block.length)?;
        (write.header.kind == WriteKind::Data).then(|| {
            let start = (block.offset - write.header.offset) as usize;
            write.payload.slice(start..start + block.length as usize)
        })
    }
    pub(super) fn send_to_next_member(&mut self, id: u64, fx: &mut Effects) {
        let now = self.env.now();
        let Some(fetch) = self.fetches.window.get_mut(&id) else { return };
        let ChunkRange { index, offset, length } = fetch.range;
        let Some(sequencer) = self.chunks.sequencer(index) else { return };
        let members = &sequencer.view().members;
        if members.is_empty() {
            return;
        }
        // Choose the member by position, so that sequential reads of nearby blocks share one server's cache.
        let start = (offset >> 20) as usize + index as usize;
        let responsiveness = |member: &Member| self.fetches.slow_servers.responsiveness(member.cs, now);
        let untried = members.iter().cycle().skip(start % members.len()).take(members.len());
        let untried = untried.filter(|member| !fetch.tried.contains(&member.cs)).copied();
        let member = match best_to_read(untried, responsiveness, |member| self.servers.distance(member.cs)) {
            Some(member) => member,
            None => {
                fetch.tried.clear();
                fetch.rounds = HEDGE_DOUBLINGS_MAX.min(fetch.rounds + 1);
                members[start % members.len()]
            }
        };
        fetch.tried.push(member.cs);
        fetch.sent_at = now;
        let req = sequencer.request(member, now);
        let request = match fetch.purpose.is_extents() {
            true => DataCtl::Allocation { req, id, offset, length },
            false => DataCtl::Read { req, id, offset, length },
        };
        fx.send.push((NodeId::Cs(member.cs), Msg::Data(request)));
        // Request read leases from other members now if too few would be valid when the reply arrives.
        self.request_read_leases(id, READ_LEASE_MARGIN, fx);
        self.env.wake_within(BUSY_TICK);
    }

    /// Requests read leases if too few members have one that is valid for more than `margin`.
    pub(super) fn request_read_leases(&mut self, id: u64, margin: Nanos, fx: &mut Effects) {
        let now = self.env.now();
        let Some(fetch) = self.fetches.window.get(&id) else { return };
        // A fetch that only reads a clone's base can use any chunk.
        let index =
            if fetch.chunk.is_some() { Some(fetch.range.index) } else { self.chunks.any_ready(fetch.range.index) };
        let Some(sequencer) = index.and_then(|index| self.chunks.sequencer(index)) else { return };
        if self.is_only_for_record(&fetch.purpose, None) {
            return;
        }
        let has_lease = |cs: CsId| self.servers.has_usable_read_lease(cs, margin, self.session, self.env);
        // The reply to the read itself brings a read lease.
        let awaited = fetch.tried.last().copied().filter(|_| fetch.reply.is_none());
        let members = &sequencer.view().members;
        let expected =
            members.iter().filter(|m| has_lease(m.cs)).count() + usize::from(awaited.is_some_and(|cs| !has_lease(cs)));
        if expected >= sequencer.read_leases_needed()
            || now.since(fetch.leases_requested_at) < READ_LEASE_RETRY_INTERVAL
        {
            return;
        }
        let lost = Vec::from_iter(members.iter().map(|member| member.cs).filter(|cs| self.servers.sites.is_lost(*cs)));
        let needs_lost = members.len() - lost.len() < sequencer.read_leases_needed();
        for member in members.iter().filter(|member| !has_lease(member.cs) && awaited != Some(member.cs)) {
            fx.send.push((NodeId::Cs(member.cs), Msg::Data(DataCtl::ReadLease(sequencer.request(*member, now)))));
        }
        if let Some(fetch) = self.fetches.window.get_mut(&id) {
            fetch.leases_requested_at = now;
        }
        if let Some(index) = index.filter(|_| !lost.is_empty() && needs_lost) {
            self.chunk_handler().report_unresponsive(index, &lost, fx);
        }
    }
    /// Whether the data, if `found` already, is used only in a record. Such a fetch needs no read leases: if the file's
    /// lease has ended and another client has written, a fenced member refuses the record. When read leases are
    /// unavailable, zeros are written even if they may be there already, and a matching compare-and-write proceeds.
    pub(super) fn is_only_for_record(&self, purpose: &Purpose, found: Option<&[u8]>) -> bool {
        // Whatever relies on a bitmap is validated or fenced later.
        let Purpose::Rmw { kind, .. } = purpose else { return matches!(purpose, Purpose::Bitmap { .. }) };
        match kind {
            RmwKind::Pad => true,
            RmwKind::Edge => self.lease.lacks_read_leases(self.session),
            RmwKind::Compare { .. } => {
                let matches = found.is_some_and(|found| kind.first_mismatch(found).is_none());
                matches && self.lease.lacks_read_leases(self.session)
            }
        }
    }

    /// Sends a fetch to another member, because the connection to the last one has broken.
    pub fn on_server_reset(&mut self, id: u64, fx: &mut Effects) {
        self.send_to_next_member(id, fx);
        if let Some(fetch) = self.fetches.window.get_mut(&id) {
            fetch.rounds = 0;
        }
    }
    /// Runs the timers of a fetch. `hedge_delay` is from [`super::Fetches::hedge_delay`].
    #[must_use]
    pub fn tick(&mut self, id: u64, hedge_delay: Nanos, fx: &mut Effects) -> Option<Fetched> {
        if let Some(fetched) = self.deliver(id, fx) {
            return Some(fetched);
        }
        let now = self.env.now();
        let fetch = self.fetches.window.get(&id)?;
        // The read of a clone's base has its own timers.
        if fetch.inherited.as_ref().is_some_and(|base| base.is_whole || fetch.reply.is_some() && !base.has_arrived()) {
            return None;
        } else if now.since(fetch.since) >= UNRESPONSIVE_TIMEOUT {
            self.report_unresponsive(id, fx);
        }
        let fetch = self.fetches.window.get(&id)?;
        // One other member is always tried. Further attempts on busy servers would only lengthen their queues.
        let is_queued = fetch.corrupt.is_empty()
            && fetch.tried.len() > 1
            && fetch.tried.iter().any(|cs| self.servers.is_catching_up(*cs, fetch.sent_at, now));
        let delay = HEDGE_DELAY + Nanos(hedge_delay.since(HEDGE_DELAY).0 << fetch.rounds);
        if fetch.reply.is_none() && now.since(fetch.sent_at) >= delay && !is_queued {
            if let Some(cs) = fetch.tried.last() {
                self.fetches.slow_servers.note_overdue(*cs, now);
            }
            self.send_to_next_member(id, fx);
        }
        None
    }
    /// Reports members that neither answer reads nor grant read leases, as a writer would.
    fn report_unresponsive(&mut self, id: u64, fx: &mut Effects) {
        let now = self.env.now();
        let Some(fetch) = self.fetches.window.get(&id) else { return };
        let (index, has_reply) = (fetch.range.index, fetch.reply.is_some());
        let Some(sequencer) = self.chunks.sequencer(index) else { return };
        // A minimal view needs the read lease of only one member. A report would just get the file's lease revoked, and
        // with one member dead no client could read until it is replaced.
        let is_minimal = sequencer.read_leases_needed() <= 1;
        if has_reply && is_minimal {
            return;
        }
        // For the same reason, the read waits for a slow survivor without reporting the dead members.
        let awaits_survivor = is_minimal && now.since(fetch.since) < SURVIVOR_TIMEOUT;
        // A reply that spent long in a queue carries an expired read lease, but its server is not unresponsive.
        let is_responsive = |cs: CsId| {
            self.servers.has_read_lease(cs, now) || self.servers.is_catching_up(cs, now.since(READ_LEASE_DURATION), now)
        };
        let members = sequencer.view().members.iter().map(|member| member.cs);
        let silent = members.filter(|cs| (has_reply || fetch.tried.contains(cs)) && !is_responsive(*cs));
        let silent = Vec::from_iter(silent.filter(|cs| !(awaits_survivor && self.servers.down(*cs).is_some())));
        self.chunk_handler().report_unresponsive(index, &silent, fx);
    }
}

/// Returns the first of the best candidates. A near one saves the network's latency and bandwidth, unless it is slow.
fn best_to_read<M>(
    candidates: impl Iterator<Item = M>,
    responsiveness: impl Fn(&M) -> Responsiveness,
    distance: impl Fn(&M) -> Distance,
) -> Option<M> {
    candidates.min_by_key(|member| (responsiveness(member), distance(member)))
}

#[cfg(test)]
mod tests {
    use super::{Distance, Responsiveness, best_to_read};

    #[test]
    fn a_local_replica_is_read_unless_its_disk_is_slow() {
        let distance = |is_local| if is_local { Distance::SameHost } else { Distance::SameSite };
        let responsiveness = |is_slow| if is_slow { Responsiveness::Slow } else { Responsiveness::Normal };
        let best = |slow: &[u8], local: &[u8]| {
            best_to_read(1..=3, |n| responsiveness(slow.contains(n)), |n| distance(local.contains(n)))
        };
        assert_eq!([best(&[], &[]), best(&[], &[3]), best(&[1, 3], &[3])], [Some(1), Some(3), Some(2)]);
        assert_eq!(best(&[1, 2, 3], &[3]), Some(3));
    }
}
