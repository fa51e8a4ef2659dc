//! Cluster-wide metrics. No label names a file, a chunk or a client, so the number of series does not grow with the data.

use crate::native_snapshots::NativeSnapshots;
use crate::servers::has_disk_failed;
use crate::stores::Stores;
use crate::volumes::Totals;
use crate::{Verdict, disks, nodes, resources, risks, view};
use session::monitor::Snapshot;
use std::collections::BTreeSet;
use terminal::prometheus::{Metrics, label};
use wire::jobs::{Job, JobReport};
use wire::status::{ClusterReport, CsReport, CsState};

fn add_metadata(m: &mut Metrics, s: &wire::admin::MetadataStatus) {
    m.single_gauge("feature_level", "The cluster's feature level.", s.level.into());
    m.single_gauge(
        "metadata_memory_bytes",
        "Estimated memory of the metadata on each metadata server.",
        s.usage.memory as f64,
    );
    m.single_gauge(
        "metadata_memory_limit_bytes",
        "Metadata memory at which creating files fails.",
        s.usage.memory_limit as f64,
    );
    m.single_gauge(
        "metadata_inline_bytes",
        "Contents of small files that are stored with the metadata.",
        s.usage.inline as f64,
    );
    m.single_gauge("metadata_log_bytes", "Size of the entries in the leader's Raft log.", s.usage.log as f64);
    m.single_gauge("metadata_snapshot_bytes", "Size of the leader's latest snapshot.", s.usage.snapshot as f64);
    m.single_gauge("lost_chunks", "Chunks that have no usable replica.", s.lost_chunks as f64);
    let each = |value: fn(&wire::admin::MemberStatus) -> Option<u64>| {
        s.members
            .iter()
            .filter_map(|member| Some((format!(",mds=\"{}\"", member.id.0), value(member)? as f64)))
            .collect::<Vec<_>>()
    };
    m.gauge("mds_lag_entries", "Committed log entries that the metadata server lacks.", each(|member| member.lag));
    m.gauge(
        "mds_snapshot_failing",
        "1 if the server's latest snapshot failed.",
        each(|member| Some((!member.report.snapshot_error.is_empty()).into())),
    );
    m.gauge(
        "mds_backup_failing",
        "1 if the server's latest automatic backup failed.",
        each(|member| Some((!member.report.backup_error.is_empty()).into())),
    );
}

/// The labels of released metrics cannot change, so only these have a `host`. `cs_info` adds it to the others.
fn add_chunk_servers_by_host(m: &mut Metrics, r: &ClusterReport) {
    let labels = |c: &CsReport| label("cs", &c.id.0.to_string()) + &label("host", &c.host);
    let describe = |c: &CsReport| {
        let location = c.site.location.join(".");
        let more =
            [("address", &*c.addr), ("location", location.trim_matches('.')), ("tier", &c.site.tier.to_string())];
        (labels(c) + &more.map(|(name, value)| label(name, value)).concat(), 1.0)
    };
    m.gauge("cs_info", "Always 1. The labels describe the chunk server.", r.cs.iter().map(describe));
    let in_maintenance = r.cs.iter().map(|c| (labels(c), f64::from(c.state == CsState::Maintenance)));
    m.gauge("cs_maintenance", "1 if the chunk server is in maintenance.", in_maintenance);
    let has_failed = r.cs.iter().map(|c| (labels(c), f64::from(has_disk_failed(c))));
    m.gauge("cs_disk_failed", "1 if the chunk server has exited because its disk has failed.", has_failed);
    // The leader has only old figures of the others.
    let running = |op: &str, value: fn(&CsReport) -> f64| -> Vec<(String, f64)> {
        let op = if op.is_empty() { String::new() } else { label("op", op) };
        r.cs.iter().filter(|c| c.alive).map(|c| (labels(c) + &op, value(c))).collect()
    };
    m.gauge("cs_allocated_bytes", "Space that the chunk server's replicas use.", running("", |c| c.allocated as f64));
    let operations = [running("read", |c| c.load.rate(c.load.reads)), running("write", |c| c.load.rate(c.load.writes))];
    m.gauge("cs_disk_operations_per_second", "Disk requests per second over the last 20 seconds.", operations.concat());
    m.counters("cs_fetched_bytes", "Bytes fetched from other chunk servers.", running("", |c| c.fetched as f64));
    m.counters("cs_checked_blocks", "Blocks checked for corruption.", running("", |c| c.integrity.checked as f64));
    m.counters("cs_corrupt_blocks", "Corrupt blocks found.", running("", |c| c.integrity.found as f64));
    m.counters(
        "cs_repaired_blocks",
        "Corrupt blocks repaired from a replica.",
        running("", |c| c.integrity.mended as f64),
    );
}

/// Prometheus reserves the label `job` for the scrape.
fn add_jobs(m: &mut Metrics, r: &ClusterReport) {
    let each = |value: fn(&JobReport) -> f64| {
        Job::ALL.map(|job| (label("task", job.name()), r.jobs.iter().find(|j| j.job == job).map_or(0.0, value)))
    };
    m.gauge("job_remaining_bytes", "Bytes that the background job has yet to process.", each(|j| j.bytes as f64));
    m.gauge("job_paused", "1 if an operator has paused the background job.", each(|j| j.paused.into()));
}

/// Renders the metrics, omitting unknown values. Without a leader, only the metadata server metrics are known.
pub fn text(cluster: &str, verdict: &Verdict, snapshot: Option<&Snapshot>) -> String {
    let mut m = Metrics::new(cluster, "");
    let yes = |b: bool| f64::from(u8::from(b));
    let current = snapshot.filter(|s| s.report.current);
    m.single_gauge("up", "1 if at least one metadata server responds.", yes(snapshot.is_some()));
    m.single_gauge("leader", "1 if the metadata cluster has a leader.", yes(current.is_some()));
    m.single_gauge("healthy", "1 if `pstorage status` finds the cluster healthy.", yes(verdict.healthy));
    let help = "0 healthy, 1 healthy with warnings, 2 degraded, 3 data is unavailable or not known to be safe.";
    m.single_gauge("health_level", help, f64::from(verdict.level() as u8));
    let codes: BTreeSet<&str> = verdict.warnings.iter().map(|warning| warning.code.name()).collect();
    m.gauge("warning", "1 for each warning of `pstorage status`.", codes.iter().map(|code| (label("code", code), 1.0)));
    let Some(Snapshot { report: r, health, metadata, .. }) = snapshot else { return m.text() };
    let mds = |f: fn(&wire::status::MdsReport) -> f64| {
        r.mds.iter().map(move |m| (format!(",mds=\"{}\"", m.id.0), f(m))).collect::<Vec<_>>()
    };
    m.gauge("mds_up", "1 if the metadata server responds.", mds(|m| f64::from(u8::from(m.alive))));
    m.gauge("mds_is_leader", "1 if the metadata server is the leader.", mds(|m| f64::from(u8::from(m.leader))));
    let describe = |m: &wire::status::MdsReport| (label("mds", &m.id.to_string()) + &label("address", &m.addr), 1.0);
    m.gauge("mds_info", "Always 1. The labels describe the metadata server.", r.mds.iter().map(describe));
    if !r.current {
        return m.text();
    }
    m.single_gauge(
        "failing_tasks",
        "Kinds of tasks (takeovers, background jobs) that keep failing.",
        health.failing.len() as f64,
    );
    metadata.iter().for_each(|status| add_metadata(&mut m, status));
    current.and_then(resources::status_of).iter().for_each(|ha| resources::add_metrics(&mut m, ha));
    current.iter().flat_map(|s| &s.nodes).for_each(|nodes| nodes::add_metrics(&mut m, nodes));
    current.iter().for_each(|snapshot| Stores::of(snapshot).add_metrics(&mut m));
    current.and_then(NativeSnapshots::of).iter().for_each(|all| all.add_metrics(&mut m));
    current.iter().flat_map(|s| &s.deleted_volumes).for_each(|all| crate::deleted_volumes::add_metrics(&mut m, all));
    current.and_then(crate::retained::Retained::of).iter().for_each(|all| all.add_metrics(&mut m));
    current.and_then(crate::backups::of).iter().for_each(|all| crate::backups::add_metrics(&mut m, all));
    current.and_then(crate::mirrors::of).iter().for_each(|all| crate::mirrors::add_metrics(&mut m, all));
    current.iter().for_each(|snapshot| crate::power_loss::add_metrics(&mut m, &snapshot.waiting));
    current.and_then(crate::stripes::of).iter().for_each(|all| crate::stripes::add_metrics(&mut m, all));
    current.iter().for_each(|snapshot| crate::hosts::add_metrics(&mut m, snapshot));
    current.iter().for_each(|snapshot| risks::add_metrics(&mut m, snapshot));
    current.iter().for_each(|snapshot| crate::sites::Sites::of(snapshot).add_metrics(&mut m));
    current.iter().for_each(|snapshot| crate::paths::add_metrics(&mut m, snapshot));
    current.iter().for_each(|snapshot| disks::add_metrics(&mut m, &disks::of(snapshot)));
    current.iter().for_each(|snapshot| crate::encryption::DiskEncryption::of(snapshot).add_metrics(&mut m));
    if let Some(totals) = current.and_then(Totals::of) {
        m.single_gauge("volumes", "Number of volumes.", totals.count as f64);
        m.single_gauge("volumes_attached", "Volumes that a gateway has open.", totals.attached as f64);
        m.single_gauge("volumes_exclusive", "Volumes that allow one writer.", totals.exclusive as f64);
        m.single_gauge("volumes_encrypted", "Volumes that their gateways encrypt.", totals.encrypted as f64);
        m.single_gauge("volumes_owned", "Exclusive volumes that have an owner.", totals.owned as f64);
        m.single_gauge("volumes_migrating", "Exclusive volumes in a live migration.", totals.migrating.len() as f64);
        m.single_gauge("volumes_provisioned_bytes", "Sum of the sizes of all volumes.", totals.provisioned as f64);
        m.single_gauge("gateways", "Gateways that have a session.", totals.gateways.len() as f64);
    }
    current.iter().for_each(|snapshot| crate::space::add_metrics(&mut m, snapshot));
    m.single_gauge("files", "Number of files, directories and symlinks.", r.inodes as f64);
    m.single_gauge("file_bytes", "Total size of all files.", r.bytes as f64);
    m.single_gauge("sessions", "Clients that hold a session.", r.sessions as f64);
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
        "Application operations per second over the last 20 seconds.",
        rates.map(|(op, n, _)| (format!(",op=\"{op}\""), l.rate(n))),
    );
    m.gauge(
        "client_bytes_per_second",
        "Application bytes per second over the last 20 seconds.",
        rates[..2].iter().map(|(op, _, b)| (format!(",op=\"{op}\""), l.rate(*b))),
    );
    m.single_gauge("client_latency_seconds", "Average latency of application operations.", l.average() as f64 / 1e6);
    m.gauge("mds_commits_per_second", "Raft log entries applied per second.", mds(|m| m.vitals.commits as f64));
    m.gauge("mds_memory_bytes", "Resident memory of the metadata server.", mds(|m| m.vitals.memory as f64));
    m.gauge("mds_cpu", "CPU cores used by the metadata server.", mds(|m| m.vitals.cpu as f64 / 1000.0));
    let cs = |f: fn(&wire::status::CsReport) -> f64| {
        r.cs.iter().map(move |c| (format!(",cs=\"{}\"", c.id.0), f(c))).collect::<Vec<_>>()
    };
    m.gauge("cs_up", "1 if the chunk server responds.", cs(|c| f64::from(u8::from(c.alive))));
    m.gauge(
        "cs_failed",
        "1 if the chunk server's disk or directory has failed.",
        cs(|c| f64::from(u8::from(c.state == CsState::Failed))),
    );
    m.gauge(
        "cs_slow",
        "1 if the chunk server's disk is much slower than the others.",
        cs(|c| f64::from(u8::from(c.state == CsState::Slow))),
    );
    m.gauge("cs_capacity_bytes", "Capacity of the chunk server.", cs(|c| c.capacity as f64));
    m.gauge("cs_free_bytes", "Free space for new replicas.", cs(|c| c.free as f64));
    m.gauge("cs_replicas", "Replicas stored on the chunk server.", cs(|c| c.copies as f64));
    m.gauge(
        "cs_disk_latency_seconds",
        "Average latency of the chunk server's disk.",
        cs(|c| c.load.average() as f64 / 1e6),
    );
    m.gauge(
        "cs_corrupt_blocks_found",
        "Corrupt blocks found since the chunk server started.",
        cs(|c| c.integrity.found as f64),
    );
    m.gauge(
        "cs_lost_blocks",
        "Unrecoverable blocks, which are corrupt in every replica.",
        cs(|c| c.integrity.lost as f64),
    );
    add_chunk_servers_by_host(&mut m, r);
    add_jobs(&mut m, r);
    m.text()
}
