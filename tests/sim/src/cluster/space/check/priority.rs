//! Checks that no chunk gets a third replica in the space that another needs for its second.

use super::progress::{destinations, staying};
use crate::cluster::space::topology::{Disk, NOTICE_TIME, OFFLINE_TIMEOUT, Topology, count_domains};
use crate::cluster::space::views::{Chunk, Views};
use types::CsId;

/// A repair of a chunk that was in two domains already.
struct ThirdReplica {
    at: u64,
    cs: CsId,
    bytes: u64,
}

#[derive(Default)]
pub struct PriorityChecker {
    replicas: Vec<ThirdReplica>,
}

impl PriorityChecker {
    /// Records a repair that copies the whole chunk.
    pub fn record_repair(&mut self, topology: &Topology, chunk: &Chunk, cs: CsId, bytes: u64) {
        let healthy = staying(topology, chunk).into_iter().filter(|disk| topology.is_healthy(disk));
        if count_domains(topology.kind, healthy) >= chunk.min.max(2) {
            self.replicas.push(ThirdReplica { at: topology.now, cs, bytes });
        }
    }

    /// Call it when the repairs have ended. The leader's estimates may be wrong by one replica of `replica_max` bytes.
    pub fn check(&self, topology: &Topology, views: &Views, replica_max: u64) -> Result<(), String> {
        for chunk in views.chunks.values() {
            let members = Vec::from_iter(chunk.servers().map(|cs| topology.disk(cs)));
            if members.iter().filter(|disk| disk.is_running).count() != 1 {
                continue;
            }
            let offline_at = |disk: &&Disk| disk.switched_at + OFFLINE_TIMEOUT + NOTICE_TIME;
            let lost_at = members.iter().filter(|disk| !disk.is_running).map(offline_at).max();
            let since = chunk.changed_at.max(lost_at.unwrap_or(0));
            for disk in destinations(topology, chunk) {
                let taken = self.replicas.iter().filter(|replica| replica.cs == disk.cs && replica.at > since);
                let bytes: u64 = taken.map(|replica| replica.bytes).sum();
                if bytes > 0 && disk.allocated + 2 * replica_max <= disk.background_limit() + bytes {
                    return Err(format!(
                        "priority: {chunk} has one replica, but server {} has spent {} KiB on third replicas",
                        disk.cs,
                        bytes >> 10
                    ));
                }
            }
        }
        Ok(())
    }
}
