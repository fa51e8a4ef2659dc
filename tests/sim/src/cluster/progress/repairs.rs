//! Decides which chunks must get another replica, or lose one. It uses none of the product's placement code, and expects nothing
//! near a limit of space.

use super::chunks::{Chunk, Facts, Server};
use crate::actor::SlotId;
use meta_state::AdminState;
use std::collections::BTreeSet;
use types::CsId;

/// A server has space for a repair below this percentage of its capacity.
const FILL_MAX: u64 = 50;
/// The default of `mds.wd.max_offline_cs_hosts`, above which recovery is suspended.
const OFFLINE_HOSTS_MAX: usize = 2;

pub struct Expectations<'a> {
    pub facts: &'a Facts,
    /// The servers that were slow so recently that the leader may avoid them.
    pub avoided: BTreeSet<SlotId>,
}

impl Expectations<'_> {
    pub fn is_suspended(&self) -> bool {
        let absent = self.facts.servers.values().filter(|server| !server.is_working);
        self.facts.is_repair_paused || BTreeSet::from_iter(absent.map(|server| server.host)).len() > OFFLINE_HOSTS_MAX
    }

    /// Returns the name of the check that expects the chunk's members to change, and why it does.
    pub fn check_of(&self, chunk: &Chunk) -> Option<(&'static str, String)> {
        if chunk.current.is_empty() || self.facts.may_await_witness(chunk) {
            return None;
        }
        let staying = self.staying(chunk);
        let is_drained = chunk.current.iter().any(|cs| self.facts.servers[cs].state == AdminState::Releasing);
        let check = if is_drained { "drain" } else { "repair" };
        if staying.len() >= chunk.record.norm.into() {
            let is_due = is_drained && !chunk.has_absent_member() && self.is_spread(chunk, &staying);
            return is_due.then(|| (check, format!("{chunk} keeps a replica that it no longer needs")));
        }
        let destinations = self.destinations(chunk, &staying);
        // A takeover commits all the replicas that the chunk needs for MIN together.
        let domains = self.facts.count_domains(chunk.current.iter().chain(&destinations).copied());
        let is_held_by_full_member = chunk.current.iter().any(|cs| self.facts.servers[cs].is_full);
        let cs = destinations.first().filter(|_| domains >= chunk.record.min.into() && !is_held_by_full_member)?;
        Some((check, format!("{chunk} lacks a replica, although server {cs} has space for it")))
    }

    /// Returns the members that need no replacement.
    fn staying(&self, chunk: &Chunk) -> Vec<CsId> {
        let stays = |cs: &CsId| match self.facts.servers.get(cs).map(|server| server.state) {
            Some(AdminState::Maintenance) => true,
            Some(AdminState::Serving) => chunk.current.contains(cs),
            _ => false,
        };
        chunk.record.view.members.iter().map(|member| member.cs).filter(stays).collect()
    }

    /// Whether the chunk loses no failure domain or site with the members that leave (D3).
    fn is_spread(&self, chunk: &Chunk, staying: &[CsId]) -> bool {
        self.facts.count_domains(staying.iter().copied()) >= chunk.record.norm.into() && self.count_sites() <= 1
    }

    fn count_sites(&self) -> usize {
        BTreeSet::from_iter(self.facts.servers.values().map(Server::site)).len()
    }

    /// Returns the servers on which a replica would add a failure domain (D1), within their site's share.
    fn destinations(&self, chunk: &Chunk, staying: &[CsId]) -> Vec<CsId> {
        let staying = Vec::from_iter(staying.iter().map(|cs| &self.facts.servers[cs]));
        let share = (usize::from(chunk.record.norm) / self.count_sites()).max(1);
        let is_suitable = |(cs, server): &(&CsId, &Server)| {
            self.has_space(server)
                && chunk.record.view.on(**cs).is_none()
                && server.location.as_ref().is_some_and(|site| site.tier == chunk.tier)
                && staying.iter().all(|member| member.domain() != server.domain())
                && staying.iter().filter(|member| member.site() == server.site()).count() < share
        };
        self.facts.servers.iter().filter(is_suitable).map(|(cs, _)| *cs).collect()
    }

    fn has_space(&self, server: &Server) -> bool {
        server.is_working
            && server.state == AdminState::Serving
            && !server.is_full
            && server.fill < FILL_MAX
            && !self.avoided.contains(&server.slot)
    }
}
