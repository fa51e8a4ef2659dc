//! The metrics of the two kinds of server.

use chunk::ChunkServer;
use lifecycle::observe::Role;
use meta::MetaServer;
use terminal::prometheus::Metrics;
use wire::settings::{CS_LOG, MDS_LOG};

/// The role of `mdsd`.
pub struct MetaServerRole;

impl Role for MetaServerRole {
    type Node = MetaServer;

    fn log_level(node: &MetaServer) -> u64 {
        MDS_LOG.value_in(&node.state().settings().collect::<Vec<_>>())
    }
    fn metrics(node: &MetaServer, m: &mut Metrics) {
        m.single_gauge("process_is_leader", "1 if this metadata server is the leader.", node.is_leader().into());
        m.single_gauge(
            "process_knows_leader",
            "1 if this metadata server knows the leader.",
            node.leader_hint().is_some().into(),
        );
        m.single_gauge("process_applied_index", "Index of the last applied Raft log entry.", node.applied() as f64);
        m.single_gauge("process_repairs", "Takeovers and replica joins in progress.", node.tasks_in_progress() as f64);
    }
}

/// The role of `csd`.
pub struct ChunkServerRole;

impl Role for ChunkServerRole {
    type Node = ChunkServer;

    fn log_level(node: &ChunkServer) -> u64 {
        CS_LOG.value_in(node.settings())
    }
    fn metrics(node: &ChunkServer, m: &mut Metrics) {
        let (space, found) = (node.space(), node.integrity());
        m.single_gauge("process_capacity_bytes", "Capacity available for data.", space.capacity as f64);
        m.single_gauge("process_allocated_bytes", "Space allocated to data.", space.allocated as f64);
        m.single_gauge("process_replicas", "Chunk replicas stored.", space.replicas as f64);
        m.single_gauge(
            "process_unclean_replicas",
            "Unclean replicas that have yet to be verified against other replicas.",
            space.unclean as f64,
        );
        m.counter("process_fetched_bytes", "Bytes fetched from other chunk servers.", space.fetched as f64);
        m.counter("process_checked_blocks", "Blocks checked for corruption.", found.checked as f64);
        m.counter("process_corrupt_blocks", "Corrupt blocks found.", found.found as f64);
        m.single_gauge(
            "process_lost_blocks",
            "Unrecoverable blocks, which are corrupt in every replica.",
            found.lost as f64,
        );
    }
}
