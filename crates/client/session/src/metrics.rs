//! The metrics of a process that runs a client.

use client::{Client, ClientStats, DirectReadStats, WritebackStats};
use lifecycle::observe::Role;
use net::Loop;
use terminal::prometheus::Metrics;
use wire::load::{Load, Meter};
use wire::settings::CLIENT_LOG;

/// The role of a mount or a gateway.
pub struct ClientRole;

impl Role for ClientRole {
    type Node = Client;

    fn log_level(node: &Client) -> u64 {
        CLIENT_LOG.value_in(node.settings())
    }
    fn metrics(node: &Client, m: &mut Metrics) {
        ClientSample::render(&[ClientSample::of(node)], m);
    }
    fn load(event_loop: &mut Loop<Client>) -> Load {
        let now = event_loop.now();
        event_loop.node_mut().load(now)
    }
    fn meter(event_loop: &Loop<Client>) -> &Meter {
        event_loop.node().meter()
    }
}

/// A process with several clients reports the sums of their samples.
#[derive(Clone, Copy)]
pub struct ClientSample {
    is_attached: bool,
    leases: u64,
    operations: u64,
    buffered: u64,
    stats: ClientStats,
    direct: DirectReadStats,
    writeback: WritebackStats,
}

impl ClientSample {
    pub fn of(client: &Client) -> ClientSample {
        ClientSample {
            is_attached: client.attached(),
            leases: client.leases() as u64,
            operations: client.outstanding() as u64,
            buffered: client.buffered(),
            stats: client.stats(),
            direct: client.direct_read_stats(),
            writeback: client.writeback_stats(),
        }
    }

    pub fn render(samples: &[ClientSample], m: &mut Metrics) {
        let sum = |value: fn(&ClientSample) -> u64| samples.iter().map(value).sum::<u64>() as f64;
        m.single_gauge(
            "process_attached",
            "1 if the mount has a session with the leader.",
            samples.iter().all(|s| s.is_attached).into(),
        );
        m.single_gauge("process_leases", "Files on which the mount holds a lease.", sum(|s| s.leases));
        m.single_gauge("process_operations", "Operations in flight.", sum(|s| s.operations));
        m.single_gauge(
            "process_buffered_bytes",
            "Written bytes that exist only in the mount's memory.",
            sum(|s| s.buffered),
        );
        m.single_gauge(
            "process_directory_leases",
            "Directories on which the mount holds a lease.",
            sum(|s| s.writeback.directories),
        );
        m.counter(
            "process_writeback_changes",
            "Namespace changes that were acknowledged from memory.",
            sum(|s| s.writeback.changes),
        );
        m.counter(
            "process_writeback_batches",
            "Batches of such changes that were committed.",
            sum(|s| s.writeback.batches),
        );
        m.counter("process_writeback_losses", "How often uncommitted changes were lost.", sum(|s| s.writeback.losses));
        m.counter(
            "process_writeback_lost_files",
            "New files whose content could not be written out.",
            sum(|s| s.writeback.lost_files),
        );
        m.single_gauge(
            "process_writeback_stalled_files",
            "New files whose content is waiting for free space.",
            sum(|s| s.writeback.stalled_files),
        );
        m.counter("process_lost_leases", "Leases that were revoked.", sum(|s| s.stats.gone));
        m.counter("process_bad_checksums", "Replies with a checksum mismatch.", sum(|s| s.stats.bad_crc));
        m.counter(
            "process_direct_reads",
            "Reads from the files of a chunk server on this host.",
            sum(|s| s.direct.reads),
        );
        m.counter(
            "process_direct_read_retries",
            "Direct reads that were repeated through the chunk server.",
            sum(|s| s.direct.retries),
        );
    }
}
