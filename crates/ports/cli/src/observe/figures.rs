//! The metrics of one process. Their number is fixed: no label names a file, a chunk or a peer.

use crate::prometheus::Metrics;
use chunk::ChunkServer;
use client::Client;
use host::node::Node;
use meta::MetaServer;
use net::Loop;
use types::NodeId;
use wire::load::Load;
use wire::settings::{CLIENT_LOG, CS_LOG, MDS_LOG};

/// A node that people look at.
pub trait Observed: Node + Sized {
    /// What the cluster has set for its kind; 0 = nothing.
    fn log_level(&self) -> u64;
    /// What only its kind has.
    fn metrics(&self, m: &mut Metrics);
    /// What it has read and written lately.
    fn load(looped: &mut Loop<Self>) -> Load {
        looped.disk_load()
    }
}

/// All of them. Their names begin with `process_`, so that sums do not count twice what `web` tells of the same servers.
pub fn page<N: Observed>(looped: &mut Loop<N>, cluster: &str, level: u8) -> String {
    let who = match looped.node().id() {
        NodeId::Mds(m) => format!(",role=\"mds\",id=\"{}\"", m.0),
        NodeId::Cs(c) => format!(",role=\"cs\",id=\"{}\"", c.0),
        // Its id is another one at every start.
        NodeId::Client(_) => ",role=\"mount\"".into(),
    };
    let (mut m, s, l) = (Metrics::new(cluster, &who), looped.stats(), N::load(looped));
    m.counter("process_cpu_seconds", "Processor time.", host::clock::process_cpu().0 as f64 / 1e9);
    m.one("process_memory_bytes", "Resident memory.", crate::vitals::memory() as f64);
    m.one("process_log_level", "The level of its log.", level.into());
    m.one("process_connections", "Open connections.", looped.connections() as f64);
    m.counter("process_received_messages", "Messages received.", s.frames_in as f64);
    m.counter("process_sent_messages", "Messages sent.", s.frames_out as f64);
    m.counter("process_received_bytes", "Bytes received.", s.bytes_in as f64);
    m.counter("process_sent_bytes", "Bytes sent.", s.bytes_out as f64);
    m.counter("process_broken_connections", "Connections that broke.", s.resets as f64);
    m.counter("process_refused_connections", "Connections closed for what came over them.", s.refused as f64);
    let rate = |(op, sum): (&str, u64)| (format!(",op=\"{op}\""), l.rate(sum));
    let ops = [("read", l.reads), ("write", l.writes), ("flush", l.flushes)].map(rate);
    m.gauge("process_io_per_second", "Requests to a server's disk, or of a mount's programs, over 20 seconds.", ops);
    m.gauge(
        "process_io_bytes_per_second",
        "Their bytes.",
        [("read", l.read_bytes), ("write", l.write_bytes)].map(rate),
    );
    m.one("process_io_latency_seconds", "What one of them took on average.", l.average() as f64 / 1e6);
    m.one("process_io_slowest_seconds", "What the slowest one took.", l.slowest as f64 / 1e6);
    looped.node().metrics(&mut m);
    m.text()
}

impl Observed for MetaServer {
    fn log_level(&self) -> u64 {
        MDS_LOG.of(&self.state().settings().collect::<Vec<_>>())
    }
    fn metrics(&self, m: &mut Metrics) {
        m.one("process_leads", "1 if it leads.", self.leads().into());
        m.one("process_knows_leader", "1 if it knows who leads.", self.leader_hint().is_some().into());
        m.one("process_applied_index", "The newest entry of the log that it has applied.", self.applied() as f64);
        m.one("process_repairs", "Takeovers and joins under way.", self.busy() as f64);
    }
}

impl Observed for ChunkServer {
    fn log_level(&self) -> u64 {
        CS_LOG.of(self.settings())
    }
    fn metrics(&self, m: &mut Metrics) {
        let (space, found) = (self.space(), self.integrity());
        m.one("process_capacity_bytes", "What data may take.", space.capacity as f64);
        m.one("process_allocated_bytes", "What data takes.", space.allocated as f64);
        m.one("process_copies", "Copies of chunks.", space.copies as f64);
        m.one("process_unclean_copies", "Copies that have yet to be compared.", space.unclean as f64);
        m.counter("process_fetched_bytes", "Bytes fetched from other chunk servers.", space.fetched as f64);
        m.counter("process_checked_blocks", "Blocks looked at for damage.", found.checked as f64);
        m.counter("process_damaged_blocks", "Blocks found damaged.", found.found as f64);
        m.one("process_lost_blocks", "Blocks that no server has any more.", found.lost as f64);
    }
}

impl Observed for Client {
    fn log_level(&self) -> u64 {
        CLIENT_LOG.of(self.settings())
    }
    fn metrics(&self, m: &mut Metrics) {
        let s = self.stats();
        m.one("process_attached", "1 if a leader knows its session.", self.attached().into());
        m.one("process_leases", "Files that it holds.", self.leases() as f64);
        m.one("process_operations", "Operations under way.", self.outstanding() as f64);
        m.one("process_buffered_bytes", "Written bytes that are in its memory only.", self.buffered() as f64);
        m.counter("process_lost_leases", "Leases that were taken by force.", s.gone as f64);
        m.counter("process_bad_checksums", "Answers whose checksums did not match.", s.bad_crc as f64);
    }
    fn load(looped: &mut Loop<Client>) -> Load {
        let now = looped.now();
        looped.node_mut().load(now)
    }
}
