//! Metrics of the whole cluster. Labels are ids of servers: as many as there are servers.

use crate::monitor::Snapshot;
use crate::prometheus::Metrics;
use crate::stat::view;
use crate::status::judge;
use wire::status::CsState;

/// Metrics whose values are unknown are left out: without a leader, all but those about the metadata servers.
pub fn text(cluster: &str, snapshot: Option<&Snapshot>) -> String {
    let mut m = Metrics::new(cluster, "");
    let yes = |b: bool| f64::from(u8::from(b));
    let current = snapshot.filter(|s| s.report.current);
    m.one("answers", "1 if a metadata server answers.", yes(snapshot.is_some()));
    m.one("leader", "1 if a majority of the metadata servers has a leader.", yes(current.is_some()));
    let healthy = current.is_some_and(|s| judge(cluster, &s.report, &s.health).healthy);
    m.one("healthy", "1 if `pstorage status` finds the cluster healthy.", yes(healthy));
    let Some(Snapshot { report: r, health }) = snapshot else { return m.text() };
    let mds = |f: fn(&wire::status::MdsReport) -> f64| {
        r.mds.iter().map(move |m| (format!(",mds=\"{}\"", m.id.0), f(m))).collect::<Vec<_>>()
    };
    m.gauge("mds_answers", "1 if that metadata server answers.", mds(|m| f64::from(u8::from(m.alive))));
    m.gauge("mds_leads", "1 if it leads.", mds(|m| f64::from(u8::from(m.leader))));
    if !r.current {
        return m.text();
    }
    m.one(
        "failing_tasks",
        "Kinds of tasks (takeovers, background jobs) that keep failing.",
        health.failing.len() as f64,
    );
    m.one("allocatable_free_bytes", "What files can still take.", health.allocatable_free as f64);
    m.one("allocatable_total_bytes", "What files could take in all.", health.allocatable_total as f64);
    m.one("files", "Files, folders and links.", r.inodes as f64);
    m.one("file_bytes", "Bytes of files.", r.bytes as f64);
    m.one("sessions", "Clients that hold a session.", r.sessions as f64);
    let states = [
        ("all", r.chunks),
        ("healthy", view::healthy_chunks(r)),
        ("standby", r.standby),
        ("degraded", r.degraded),
        ("blocked", r.blocked),
        ("single", r.single),
        ("joining", r.joining),
    ];
    let states = states.map(|(state, n)| (format!(",state=\"{state}\""), n as f64));
    m.gauge("chunks", "Chunks by state; healthy, standby, degraded and blocked add up to all.", states);
    let l = &r.load;
    let rates = [("read", l.reads, l.read_bytes), ("write", l.writes, l.write_bytes), ("flush", l.flushes, 0)];
    m.gauge(
        "client_operations_per_second",
        "What programs did, over 20 seconds.",
        rates.map(|(op, n, _)| (format!(",op=\"{op}\""), l.rate(n))),
    );
    m.gauge(
        "client_bytes_per_second",
        "Bytes of it.",
        rates[..2].iter().map(|(op, _, b)| (format!(",op=\"{op}\""), l.rate(*b))),
    );
    m.one("client_latency_seconds", "What programs waited for one operation on average.", l.average() as f64 / 1e6);
    m.gauge("mds_commits_per_second", "Entries of the log that it applies.", mds(|m| m.vitals.commits as f64));
    m.gauge("mds_memory_bytes", "Its memory.", mds(|m| m.vitals.memory as f64));
    m.gauge("mds_cpu", "Processors that it keeps busy.", mds(|m| m.vitals.cpu as f64 / 1000.0));
    let cs = |f: fn(&wire::status::CsReport) -> f64| {
        r.cs.iter().map(move |c| (format!(",cs=\"{}\"", c.id.0), f(c))).collect::<Vec<_>>()
    };
    m.gauge("cs_answers", "1 if that chunk server answers.", cs(|c| f64::from(u8::from(c.alive))));
    m.gauge("cs_failed", "1 if its disk or folder is broken.", cs(|c| f64::from(u8::from(c.state == CsState::Failed))));
    m.gauge(
        "cs_slow",
        "1 if its disk takes much longer than others.",
        cs(|c| f64::from(u8::from(c.state == CsState::Slow))),
    );
    m.gauge("cs_capacity_bytes", "What data may take there.", cs(|c| c.capacity as f64));
    m.gauge("cs_free_bytes", "What new copies may take.", cs(|c| c.free as f64));
    m.gauge("cs_copies", "Copies there.", cs(|c| c.copies as f64));
    m.gauge(
        "cs_disk_latency_seconds",
        "What a request to its disk takes on average.",
        cs(|c| c.load.average() as f64 / 1e6),
    );
    m.gauge("cs_damaged_blocks_found", "Damaged blocks found since it was started.", cs(|c| c.integrity.found as f64));
    m.gauge("cs_lost_blocks", "Blocks that no server has any more.", cs(|c| c.integrity.lost as f64));
    m.text()
}
