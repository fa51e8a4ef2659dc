//! The metrics of one process. The number of series is fixed: no label names a file, a chunk or a peer. Only a
//! gateway has series per open volume.

use chunk::ChunkServer;
use client::Client;
use connect::ClusterStorage;
use gateway::Server;
use host::node::Node;
use meta::MetaServer;
use net::Loop;
use terminal::prometheus::{Metrics, label};
use types::NodeId;
use wire::load::{Load, Meter, Work};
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
pub fn page<N: Observed>(event_loop: &mut Loop<N>, cluster: &str, level: u8) -> String {
    let labels = match event_loop.node().id() {
        NodeId::Mds(m) => format!(",role=\"mds\",id=\"{}\"", m.0),
        NodeId::Cs(c) => format!(",role=\"cs\",id=\"{}\"", c.0),
        // A client's id changes at every start, so it is not used as a label.
        NodeId::Client(_) => format!(",role=\"{}\"", N::CLIENT_ROLE),
    };
    of_process(event_loop, cluster, &labels, level).text()
}

/// Renders the metrics of a gateway.
pub fn gateway_page(storage: &mut ClusterStorage, server: &impl Server, cluster: &str, level: u8) -> String {
    let connections = server.connections();
    let mut m = of_process(storage.link().event_loop(), cluster, ",role=\"gateway\"", level);
    m.single_gauge("gateway_connections", "Open connections from guests and initiators.", connections.open as f64);
    m.counter("gateway_accepted_connections", "Connections accepted.", connections.accepted as f64);
    let help = "Connections closed because of a malformed request or a failed authentication.";
    m.counter("gateway_rejected_connections", help, connections.rejected as f64);
    let volumes: Vec<_> = storage.volumes().counters().filter(|(name, _)| volume::check_name(name).is_ok()).collect();
    let each = |label: &str, value: fn(&volume::Counters) -> u64| -> Vec<(String, f64)> {
        volumes.iter().map(|(name, counters)| (format!(",volume=\"{name}\"{label}"), value(counters) as f64)).collect()
    };
    let (read, write, flush) = (",op=\"read\"", ",op=\"write\"", ",op=\"flush\"");
    let requests = [each(read, |c| c.reads), each(write, |c| c.writes), each(flush, |c| c.flushes)].concat();
    m.counters("gateway_requests", "Requests completed since the volume was opened.", requests);
    let bytes = [each(read, |c| c.read_bytes), each(write, |c| c.written_bytes)].concat();
    m.counters("gateway_bytes", "Bytes transferred since the volume was opened.", bytes);
    m.counters("gateway_errors", "Requests that failed since the volume was opened.", each("", |c| c.errors));
    m.gauge("gateway_requests_in_flight", "Requests that are running or waiting.", each("", |c| c.in_flight));
    for gateway::Gauge { name, help, label, values } in server.gauges() {
        m.gauge(name, help, values.into_iter().map(|(of, value)| (format!(",{label}=\"{of}\""), value as f64)));
    }
    m.text()
}

fn of_process<N: Observed>(event_loop: &mut Loop<N>, cluster: &str, labels: &str, level: u8) -> Metrics {
    let (mut m, s, l) = (Metrics::new(cluster, labels), event_loop.stats(), N::load(event_loop));
    m.counter("process_cpu_seconds", "CPU time used, in seconds.", host::clock::process_cpu().0 as f64 / 1e9);
    m.single_gauge("process_memory_bytes", "Resident memory.", crate::vitals::memory() as f64);
    m.single_gauge("process_log_level", "Current log level.", level.into());
    m.single_gauge("process_connections", "Open connections.", event_loop.connections() as f64);
    let shared = event_loop.shared_memory_connections() as f64;
    m.single_gauge("process_shared_memory_connections", "Open connections that use shared memory.", shared);
    m.counter("process_received_messages", "Messages received.", s.frames_in as f64);
    m.counter("process_sent_messages", "Messages sent.", s.frames_out as f64);
    m.counter("process_received_bytes", "Bytes received.", s.bytes_in as f64);
    m.counter("process_sent_bytes", "Bytes sent.", s.bytes_out as f64);
    m.counter("process_broken_connections", "Connections that were reset.", s.resets as f64);
    m.counter("process_path_changes", "Connections that moved to another network.", s.path_changes as f64);
    if matches!(event_loop.node().id(), NodeId::Mds(_)) {
        let help = "Addresses of running servers that this server, as the leader, cannot reach.";
        m.single_gauge("process_unreachable_addresses", help, event_loop.unreachable_addresses() as f64);
    }
    m.counter(
        "process_refused_connections",
        "Connections closed because of the data received on them.",
        s.refused as f64,
    );
    let rate = |(op, sum): (&str, u64)| (format!(",op=\"{op}\""), l.rate(sum));
    let ops = [("read", l.reads), ("write", l.writes), ("flush", l.flushes)].map(rate);
    m.gauge(
        "process_io_per_second",
        "Disk requests of a server, or application requests of a mount, per second over the last 20 seconds.",
        ops,
    );
    m.gauge(
        "process_io_bytes_per_second",
        "Bytes read and written per second over the last 20 seconds.",
        [("read", l.read_bytes), ("write", l.write_bytes)].map(rate),
    );
    m.single_gauge("process_io_latency_seconds", "Average I/O request latency.", l.average() as f64 / 1e6);
    m.single_gauge("process_io_max_latency_seconds", "Maximum I/O request latency.", l.slowest as f64 / 1e6);
    let host = label("host", &connect::host_name());
    m.gauge(
        "process_info",
        "Always 1. The labels describe the process.",
        [(host.clone() + &label("version", env!("CARGO_PKG_VERSION")), 1.0)],
    );
    let kinds = [("read", Work::Read), ("write", Work::Write), ("flush", Work::Flush)];
    let totals = kinds.map(|(op, work)| (host.clone() + &label("op", op), N::meter(event_loop).lifetime(work)));
    let help = "Latency of the disk requests of a server, or of the application requests of a mount or gateway.";
    m.latencies("process_io_duration_seconds", help, &totals);
    let bytes = totals[..2].iter().map(|(labels, total)| (labels.clone(), total.bytes as f64));
    m.counters("process_io_bytes", "Bytes that those requests have read and written.", bytes);
    event_loop.node().metrics(&mut m);
    m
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
        let s = self.stats();
        m.single_gauge("process_attached", "1 if the mount has a session with the leader.", self.attached().into());
        m.single_gauge("process_leases", "Files on which the mount holds a lease.", self.leases() as f64);
        m.single_gauge("process_operations", "Operations in flight.", self.outstanding() as f64);
        m.single_gauge(
            "process_buffered_bytes",
            "Written bytes that exist only in the mount's memory.",
            self.buffered() as f64,
        );
        let w = self.writeback_stats();
        m.single_gauge(
            "process_directory_leases",
            "Directories on which the mount holds a lease.",
            w.directories as f64,
        );
        m.counter(
            "process_writeback_changes",
            "Namespace changes that were acknowledged from memory.",
            w.changes as f64,
        );
        m.counter("process_writeback_batches", "Batches of such changes that were committed.", w.batches as f64);
        m.counter("process_writeback_losses", "How often uncommitted changes were lost.", w.losses as f64);
        m.counter(
            "process_writeback_lost_files",
            "New files whose content could not be written out.",
            w.lost_files as f64,
        );
        m.single_gauge(
            "process_writeback_stalled_files",
            "New files whose content is waiting for free space.",
            w.stalled_files as f64,
        );
        m.counter("process_lost_leases", "Leases that were revoked.", s.gone as f64);
        m.counter("process_bad_checksums", "Replies with a checksum mismatch.", s.bad_crc as f64);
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
