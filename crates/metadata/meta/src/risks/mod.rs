//! Finds the disks, hosts and sites whose failure would block writes or lose data.

mod chunks;
mod failover;
mod new_chunks;
mod sites;
#[cfg(test)]
mod tests;
mod topology;

use crate::background::{Cursor, JobStatus};
use crate::budget::{Budget, ENTRIES_PER_UNIT};
use crate::context::Context;
use crate::log::RaftLog;
use crate::members::Members;
use crate::servers::ChunkServers;
use chunks::Count;
use failover::Connectivity;
use host::node::Effects;
use std::collections::BTreeMap;
use topology::{ChunkServer, MetadataServer, Topology};
use types::{Nanos, NodeId};
use wire::Msg;
use wire::health::HealthMsg;
use wire::paths::Ip;
use wire::risks::{FailurePoint, Hardware, Risks};
use wire::settings::STRICT_DOMAINS;

/// A cluster with more replicas than this is counted in the background, and queries get the latest result.
const REPLICAS_PER_QUERY: u64 = 16_384;
/// The index entries that a count in the background visits in each sweep.
const ENTRIES_PER_SWEEP: usize = 16_384;
/// The pause between two such counts.
const COUNT_INTERVAL: Nanos = Nanos::from_secs(30);
const ANNOUNCE_INTERVAL: Nanos = Nanos::from_secs(1);
/// A metadata server that has been silent for this long does not count towards the quorum.
const SILENCE: Nanos = Nanos::from_secs(2);
/// Longer names in a server's report are ignored.
const NAME_MAX: usize = 255;

/// What the servers have reported about their hardware, and the leader's count of the chunks.
#[derive(Debug, Default)]
pub(crate) struct RiskAssessor {
    hardware: BTreeMap<NodeId, Hardware>,
    unreachable: Vec<(NodeId, Ip)>,
    running: Option<Count>,
    latest: Option<Count>,
    /// Times the counts in the background. The position is part of `running`.
    cursor: Cursor<()>,
    next_announcement: Nanos,
}

/// The components that know the servers.
#[derive(Clone, Copy)]
pub(crate) struct Cluster<'a> {
    pub cx: &'a Context,
    pub log: &'a RaftLog,
    pub members: &'a Members,
    pub servers: &'a ChunkServers,
}

impl RiskAssessor {
    pub fn record_hardware(&mut self, server: NodeId, hardware: Hardware) {
        let longest = hardware.disks.iter().chain([&hardware.host, &hardware.host_id]).map(String::len).max();
        if longest <= Some(NAME_MAX) && hardware.disks.len() <= NAME_MAX {
            self.hardware.insert(server, hardware);
        }
    }

    pub fn set_unreachable(&mut self, addresses: Vec<(NodeId, Ip)>) {
        self.unreachable = addresses;
    }

    /// Reports this server's own hardware to the leader.
    pub fn announce(&mut self, cx: &Context, fx: &mut Effects) {
        if let (Some(own), Some(leader)) = (&cx.options.hardware, cx.other_leader())
            && cx.now >= self.next_announcement
        {
            self.next_announcement = cx.now + ANNOUNCE_INTERVAL;
            fx.send.push((NodeId::Mds(leader), Msg::Health(HealthMsg::Hardware(Box::new(own.clone())))));
        }
    }

    pub fn end_term(&mut self) {
        self.running = None;
        self.latest = None;
        self.cursor = Cursor::default();
    }

    pub fn status(&self) -> JobStatus {
        JobStatus::new("count-risks").with_cursor(&self.cursor)
    }

    /// Continues the count of a large cluster.
    pub fn sweep(&mut self, cluster: Cluster<'_>) {
        let cx = cluster.cx;
        if self.cursor.is_due(cx.now) {
            // The servers of a new leader register in its first moments, and would count as down.
            let is_settled = !cluster.servers.placing(cx).has_unregistered_servers();
            self.running = (is_settled && is_large(cx)).then(|| Count::new(self.topology(cluster), cx.now));
            self.cursor.schedule(cx.now + ANNOUNCE_INTERVAL);
        }
        let mut budget = Budget::new(ENTRIES_PER_SWEEP / ENTRIES_PER_UNIT);
        if let Some(count) = self.running.take_if(|count| count.step(cx, cluster.servers, &mut budget)) {
            self.latest = Some(count);
            self.cursor.finish();
            self.cursor.schedule(cx.now + COUNT_INTERVAL);
        } else if self.running.is_some() {
            self.cursor.advance(());
        }
    }

    /// Returns the current topology, and keeps only a count that fits it.
    fn refresh(&mut self, cluster: Cluster<'_>) -> Topology {
        let cx = cluster.cx;
        let topology = self.topology(cluster);
        if !is_large(cx) {
            let mut count = Count::new(topology.clone(), cx.now);
            count.step(cx, cluster.servers, &mut Budget::new(usize::MAX / ENTRIES_PER_UNIT));
            self.latest = Some(count);
        }
        // A count says nothing about other servers than it was made for.
        if self.latest.take_if(|count| !count.is_valid_for(&topology)).is_some() {
            self.cursor.schedule(Nanos::ZERO);
        }
        topology
    }

    fn age_of_count(&self, cx: &Context) -> Option<u64> {
        self.latest.as_ref().map(|count| cx.now.since(count.started).as_millis() / 1000)
    }

    /// Returns `None` on a follower.
    pub fn report(&mut self, cluster: Cluster<'_>) -> Option<Risks> {
        let cx = cluster.cx;
        cx.leadership?;
        let topology = self.refresh(cluster);
        let layouts: Vec<_> = cx.state.layouts().map(|layout| (layout, cx.rule(&layout))).collect();
        Some(Risks {
            points: assess(&topology, self.latest.as_ref(), &layouts),
            counted: self.age_of_count(cx),
            unreachable: self.unreachable.clone(),
        })
    }

    fn topology(&self, Cluster { cx, log, members, servers }: Cluster<'_>) -> Topology {
        let eligible: std::collections::BTreeSet<_> = servers.placing(cx).eligible_servers().collect();
        let cs = servers.iter().map(|(id, server)| {
            let reported = self.hardware.get(&NodeId::Cs(*id)).map(|hardware| hardware.disks.clone());
            // An older release reports only the file system of its data.
            let disks = reported.or_else(|| Some(vec![format!("{:08x}", servers.disk_of(*id)?.0 as u32)]));
            let host_id = server.site.as_ref().map(|site| site.host_id.clone()).unwrap_or_default();
            ChunkServer {
                id: *id,
                address: server.addr.clone(),
                hardware: Hardware { host: server.host.clone(), host_id, disks: disks.unwrap_or_default() },
                tier: server.tier(),
                is_running: server.is_running(cx.now),
                is_eligible: eligible.contains(id),
                is_counted: server.admin_state.is_in_service()
                    && !cx.state.sites().site_of(*id).is_some_and(|site| cx.state.sites().is_down(site)),
            }
        });
        let membership = log.raft().membership();
        let mds = members.addresses(cx).into_iter().map(|(id, address)| MetadataServer {
            id,
            address,
            hardware: if id == cx.id { cx.options.hardware.as_ref() } else { self.hardware.get(&NodeId::Mds(id)) }
                .cloned(),
            is_voter: membership.voters.contains(&id),
            is_running: id == cx.id || members.was_seen_within(cx, id, SILENCE),
        });
        let mut topology = Topology::new(cs.collect(), mds.collect());
        topology.has_strict_domains = cx.setting(&STRICT_DOMAINS) == 1;
        topology.connectivity = Connectivity {
            leader: cx.is_leader().then_some(cx.id),
            witnesses: membership.voters.iter().copied().filter(|id| cx.state.sites().is_witness(*id)).collect(),
            broken: members.paths().broken(cx.now).collect(),
        };
        if cx.has_sites() {
            let sites = sites::domains(cx, &topology);
            topology.domains.extend(sites);
        }
        topology
    }
}

fn is_large(cx: &Context) -> bool {
    let stripes = if cx.has_sites() { cx.state.stripes().totals().stripes * ENTRIES_PER_UNIT as u64 } else { 0 };
    stripes + cx.state.replicas().redundancies().map(|(r, chunks)| u64::from(r.members) * chunks).sum::<u64>()
        > REPLICAS_PER_QUERY
}

/// Returns the disks and hosts whose failure would have an effect.
fn assess(
    topology: &Topology,
    count: Option<&Count>,
    layouts: &[(types::Layout, placement::Rule)],
) -> Vec<FailurePoint> {
    let candidates: Vec<_> =
        layouts.iter().map(|(layout, rule)| new_chunks::Candidates::new(topology, *layout, *rule)).collect();
    let points =
        topology.domains.iter().enumerate().filter(|(_, domain)| domain.site.is_none()).map(|(index, domain)| {
            let chunks = count.map(|count| count.of(index)).unwrap_or_default();
            FailurePoint {
                host: domain.host_name.clone(),
                disk: domain.disk.clone(),
                cs: domain.cs.iter().copied().collect(),
                mds: domain.mds.iter().copied().collect(),
                is_only_one: topology.is_only_one(domain),
                lost_chunks: chunks.lost,
                blocked_chunks: chunks.blocked,
                new_chunks: candidates
                    .iter()
                    .filter_map(|c| c.without(domain))
                    .max_by_key(|new| (new.effect, new.cause)),
                metadata: topology.effect_on_metadata(domain),
            }
        });
    points.filter(|p| p.lost_chunks + p.blocked_chunks > 0 || p.new_chunks.is_some() || p.metadata.is_some()).collect()
}
