//! Chooses the servers that build the result of a conversion.
//!
//! A conversion needs space for its result before it frees what that replaces. If no space is free, one encoding at a time may use
//! the servers' margins, and one that frees space also their emergency reserves.

use super::EncodingHandler;
use super::conversions::Obstacle;
use super::scan::{Candidate, Goal, garbage_blocks};
use crate::servers::Priority;
use crate::servers::shard_targets::{Needed, Targets};
use meta_state::StripeRecord;
use types::plural;
use types::{BLOCK, ChunkId, CsId, Layout, Nanos, Scheme};

/// After this long, the servers have usually deleted what a conversion has replaced, and have reported their space.
const REPORT_DELAY: Nanos = Nanos::from_secs(2);
/// Only after this long does a lack of space count as a problem.
const REPORT_DELAY_MAX: Nanos = Nanos::from_secs(8);

/// The content of a conversion, in bytes.
#[derive(Clone, Copy, Debug)]
struct Content {
    /// The bytes in the chunk, and its number of replicas.
    replicated: (u64, usize),
    /// The bytes in the old stripe, and its scheme.
    encoded: Option<(u64, Scheme)>,
}

impl Content {
    /// An upper bound, because the chunk may hide parts of the stripe.
    fn bytes(&self) -> u64 {
        self.replicated.0 + self.encoded.map_or(0, |(bytes, _)| bytes)
    }

    fn grows_with(&self, scheme: Scheme) -> bool {
        let stored = |(bytes, scheme): (u64, Scheme)| bytes * scheme.shards() as u64 / u64::from(scheme.data);
        let (bytes, replicas) = self.replicated;
        let before = bytes * replicas as u64 + self.encoded.map_or(0, stored);
        stored((bytes, scheme)) + self.encoded.map_or(0, |(bytes, _)| stored((bytes, scheme))) > before
    }
}

fn bytes(blocks: u32) -> u64 {
    u64::from(blocks) * u64::from(BLOCK)
}

impl EncodingHandler<'_> {
    pub(super) fn choose_builders(
        &self,
        candidate: &Candidate,
        layout: &Layout,
        old: Option<&StripeRecord>,
    ) -> Result<Vec<CsId>, Obstacle> {
        let (cx, place) = (self.cx, candidate.place);
        let members = place.chunk.and_then(|(chunk, _)| cx.state.chunk(chunk)).map(|record| record.view.members);
        let mut holders = Vec::from_iter(members.iter().flatten().map(|member| member.cs));
        let has_only_discards = candidate.has_only_discards(cx);
        let content = Content {
            replicated: (if has_only_discards { 0 } else { candidate.inspection.bytes }, holders.len()),
            encoded: old.map(|old| (bytes(old.built.content_blocks), old.scheme())),
        };
        holders.extend(old.iter().flat_map(|old| old.servers()));
        let seed = self.log.seed(ChunkId(place.ino.0.rotate_left(32) ^ u64::from(place.index)));
        let choose = |bytes| match candidate.goal {
            Goal::Stripe(scheme) => {
                let holders = (!content.grows_with(scheme)).then_some(&holders[..]);
                self.choose_shard_servers(layout, scheme, bytes, holders, seed)
            }
            Goal::Replicas | Goal::Salvage => self.choose_replica_servers(candidate, layout, bytes, seed),
        };
        // Only the builders learn how much is left, and this is how a full cluster gets that space back.
        let least = match old {
            _ if has_only_discards => 0,
            Some(old) => content.bytes() - bytes(garbage_blocks(cx, old)),
            None => content.bytes(),
        };
        match choose(content.bytes()) {
            Err(Obstacle::Full(_)) if least < content.bytes() => choose(least),
            chosen => chosen,
        }
    }

    /// Whether no conversion is running, and none has ended within `time`.
    fn has_been_idle(&self, time: Nanos) -> bool {
        self.encoding.jobs.conversions().next().is_none()
            && self.encoding.last_conversion_at.is_none_or(|at| self.cx.now.since(at) >= time)
    }

    fn choose_replica_servers(
        &self,
        candidate: &Candidate,
        layout: &Layout,
        bytes: u64,
        seed: u64,
    ) -> Result<Vec<CsId>, Obstacle> {
        let (cx, norm) = (self.cx, usize::from(layout.norm));
        let (targets, placing) = (Targets::new(cx, self.servers, layout, norm), self.servers.placing(cx));
        let priority = if matches!(candidate.goal, Goal::Salvage) { Priority::Guest } else { Priority::Background };
        let is_open = |cs| targets.accepts(cs, Needed { bytes, priority: Some(priority) });
        let mut chosen = placing.choose_useful(is_open, norm, targets.rule, &[], seed);
        let local = placing.localize(targets.rule, &chosen, cx.home_of(candidate.place.ino), seed);
        if let Some((from, to)) = local.filter(|(_, to)| is_open(*to)) {
            chosen.iter_mut().filter(|cs| **cs == from).for_each(|cs| *cs = to);
        }
        let no_space = |text| if self.has_been_idle(Nanos::ZERO) { Obstacle::Full(text) } else { Obstacle::Space };
        match (candidate.goal, chosen.len()) {
            (Goal::Salvage, 0) => Err(no_space("no running chunk server has space for it".into())),
            (Goal::Replicas, count) if count < norm => Err(no_space(format!(
                "fewer than {norm} running chunk servers in separate failure domains have space for its replicas"
            ))),
            (Goal::Replicas, _) if !placing.suffices(targets.rule, &chosen) => {
                Err(no_space("only one site has space for its replicas".into()))
            }
            _ => Ok(chosen),
        }
    }

    /// `holders` are the servers of what the stripe replaces, if it does not grow. It may then use all reserves.
    fn choose_shard_servers(
        &self,
        layout: &Layout,
        scheme: Scheme,
        bytes: u64,
        holders: Option<&[CsId]>,
        seed: u64,
    ) -> Result<Vec<CsId>, Obstacle> {
        let (cx, count) = (self.cx, scheme.shards());
        let targets = Targets::new(cx, self.servers, layout, count);
        let shard = bytes.div_ceil(scheme.data.into()) + u64::from(BLOCK);
        let choose = |priority| targets.choose(count, &[], &[], Needed { bytes: shard, priority }, seed);
        let with_reserves =
            || targets.choose_with_reserves(shard, holders.filter(|_| self.has_been_idle(REPORT_DELAY))?, seed);
        let chosen = choose(Some(Priority::Background))
            .or_else(|| choose(None).filter(|_| holders.is_some() && self.has_been_idle(Nanos::ZERO)))
            .or_else(with_reserves);
        let has_stopped_server = || self.servers.iter().any(|(_, server)| !server.is_running(cx.now));
        chosen.ok_or_else(|| match targets.domains(CsId::NONE) {
            domains if domains < count => Obstacle::Lasting(format!(
                "{scheme} needs {}, and there are {domains}; add servers or choose a smaller scheme",
                plural::count(count, "failure domain")
            )),
            _ if has_stopped_server() && targets.choose_with_reserves(0, &[], seed).is_none() => {
                Obstacle::Passing("too few chunk servers are running")
            }
            _ if !self.has_been_idle(REPORT_DELAY_MAX) => Obstacle::Space,
            _ => Obstacle::Full(format!(
                "fewer than {count} failure domains have space for a shard; delete files or add disks"
            )),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_conversion_that_does_not_grow_may_use_the_reserves() {
        let [small, large] = [(4, 2), (2, 2)].map(|(data, parity)| Scheme { data, parity });
        let grows = |replicated, encoded, scheme| Content { replicated, encoded }.grows_with(scheme);
        assert!(!grows((1001, 3), None, small) && grows((1001, 1), None, small));
        assert!(!grows((0, 1), Some((1001, small)), small) && !grows((11, 2), Some((1001, large)), large));
        assert!(!grows((0, 0), Some((1001, large)), small) && grows((0, 0), Some((1001, small)), large));
    }
}
