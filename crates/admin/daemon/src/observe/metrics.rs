//! The metrics of one process. The number of series is fixed: no label names a file, a chunk or a peer. Only a
//! gateway has series per open volume.

use super::samples::{ClientSample, LoopSample};
use chunk::ChunkServer;
use client::Client;
use host::node::Node;
use meta::MetaServer;
use net::Loop;
use terminal::prometheus::Metrics;
use types::NodeId;
use wire::load::{Load, Meter};
use wire::settings::{CLIENT_LOG, CS_LOG, MDS_LOG};

/// A node that exposes metrics and has a cluster-controlled log level.
pub trait Observed: Node + Sized {
    /// The `role` label, if the node connects as a client.
    const CLIENT_ROLE: &str = "mount";
    /// Returns the log level that the cluster sets for this kind of node, or 0 if it sets none.
    fn log_level(&self) -> u64;
    /// Adds the metrics specific to this kind of node.
    fn metrics(&self, m: &mut Metrics);
    /// Returns the node's recent I/O load.
    fn load(event_loop: &mut Loop<Self>) -> Load {
        event_loop.disk_load()
    }
    /// Returns the meter behind [`Self::load`].
    fn meter(event_loop: &Loop<Self>) -> &Meter {
        event_loop.disk_meter()
    }
}

/// Renders all metrics. Their names start with `process_`, so that sums do not double-count what `web` exports for the
/// same servers.
pub fn page<N: Observed>(event_loop: &mut Loop<N>, cluster: &str) -> String {
    let labels = match event_loop.node().id() {
        NodeId::Mds(m) => format!(",role=\"mds\",id=\"{}\"", m.0),
        NodeId::Cs(c) => format!(",role=\"cs\",id=\"{}\"", c.0),
        // A client's id changes at every start, so it is not used as a label.
        NodeId::Client(_) => format!(",role=\"{}\"", N::CLIENT_ROLE),
    };
    let mut m = Metrics::new(cluster, &labels);
    LoopSample::render(&[LoopSample::of(event_loop)], &mut m);
    event_loop.node().metrics(&mut m);
    m.text()
}

impl Observed for MetaServer {
    fn log_level(&self) -> u64 {
        MDS_LOG.value_in(&self.state().settings().collect::<Vec<_>>())
    }
    fn metrics(&self, m: &mut Metrics) {
        m.single_gauge("process_is_leader", "1 if this metadata server is the leader.", self.is_leader().into());
        m.single_gauge(
            "process_knows_leader",
            "1 if this metadata server knows the leader.",
            self.leader_hint().is_some().into(),
        );
        m.single_gauge("process_applied_index", "Index of the last applied Raft log entry.", self.applied() as f64);
        m.single_gauge("process_repairs", "Takeovers and replica joins in progress.", self.tasks_in_progress() as f64);
    }
}

impl Observed for ChunkServer {
    fn log_level(&self) -> u64 {
        CS_LOG.value_in(self.settings())
    }
    fn metrics(&self, m: &mut Metrics) {
        let (space, found) = (self.space(), self.integrity());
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

impl Observed for Client {
    fn log_level(&self) -> u64 {
        CLIENT_LOG.value_in(self.settings())
    }
    fn metrics(&self, m: &mut Metrics) {
        ClientSample::render(&[ClientSample::of(self)], m);
    }
    fn load(event_loop: &mut Loop<Client>) -> Load {
        let now = event_loop.now();
        event_loop.node_mut().load(now)
    }
    fn meter(event_loop: &Loop<Client>) -> &Meter {
        event_loop.node().meter()
    }
}

impl Observed for agent::Agent {
    const CLIENT_ROLE: &str = "agent";
    fn log_level(&self) -> u64 {
        0
    }
    fn metrics(&self, m: &mut Metrics) {
        let (stats, now) = (self.stats(), host::clock::now());
        let lease = self.lease().map_or(0.0, |lease| lease.expires.since(now).0 as f64 / 1e9);
        m.single_gauge("agent_online", "1 if the node is a member of the cluster.", self.member_as().is_some().into());
        m.single_gauge("agent_lease_seconds", "Time until the node's lease expires.", lease);
        m.single_gauge("agent_programs", "Programs that are connected to the agent.", stats.programs as f64);
        m.counter("agent_requests", "Requests of programs for locks and groups.", stats.requests as f64);
        m.counter("agent_joins", "Times that the node has joined the cluster.", stats.epochs as f64);
        m.counter("agent_suspensions", "Times that the lease was not renewed in time.", stats.suspensions as f64);
    }
}
