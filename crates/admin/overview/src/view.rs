//! The summary lines and tables shared by `stat`, `top` and `web`.

use crate::pods::Platform;
use crate::servers::reports_no_space;
use crate::status::evaluate;
use crate::volumes::Totals;
use session::monitor::Snapshot;
use session::quorum::NoQuorum;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use terminal::table::{Cell, Table};
use terminal::units;
use types::plural;
use wire::load::Load;
use wire::status::{ClusterReport, CsReport, CsState, MdsReport};

pub const MDS: &[&str] = &["MDSID", "STATUS", "%CTIME", "COMMITS", "%CPU", "MEM", "UPTIME", "HOST"];
pub const CS: &[&str] =
    &["CSID", "STATUS", "SPACE", "FREE", "REPLICAS", "IOWAIT", "IOLAT(ms)", "QDEPTH", "HOST", "FLAGS"];
pub const CLIENTS: &[&str] = &["CLID", "LEASES", "READ", "WRITE", "RD_OPS", "WR_OPS", "FSYNCS", "IOLAT(ms)", "HOST"];

/// The free space thresholds below which the summary shows a warning.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LowSpaceThreshold {
    pub bytes: u64,
    pub percent: u64,
}
impl Default for LowSpaceThreshold {
    fn default() -> LowSpaceThreshold {
        LowSpaceThreshold { bytes: 1 << 30, percent: 20 }
    }
}

/// Returns the cluster's health as one word, followed by the reason if it is not healthy.
fn health(name: &str, snapshot: &Snapshot) -> String {
    let (r, verdict) = (&snapshot.report, evaluate(name, snapshot));
    let counts = crate::stripes::of(snapshot).map(|all| all.counts).unwrap_or_default();
    let cause = verdict.warnings.iter().find(|warning| warning.is_fault() && warning.cause.is_none());
    let symptom = match (r.blocked, r.cs.iter().filter(|c| !c.alive).count(), r.degraded) {
        _ if verdict.healthy => return "healthy".into(),
        (1.., ..) => format!("failure: writes to {} are blocked", plural::count(r.blocked, "chunk")),
        _ if counts.unreadable > 0 => {
            format!("failure: {} unreadable", plural::phrase(counts.unreadable, "stripe is", "stripes are"))
        }
        (0, away @ 1.., _) => {
            format!("degraded: {} not responding", plural::phrase(away, "chunk server is", "chunk servers are"))
        }
        (0, 0, n @ 1..) => format!("degraded: {} missing replicas", plural::phrase(n, "chunk is", "chunks are")),
        (0, 0, 0) if counts.degraded + counts.urgent > 0 => {
            format!(
                "degraded: {} missing shards",
                plural::phrase(counts.degraded + counts.urgent, "stripe is", "stripes are")
            )
        }
        (0, 0, 0) => format!("degraded: see `pstorage -c {name} status`"),
    };
    cause.map_or_else(|| symptom.clone(), |cause| format!("{symptom}; cause: {}", cause.finding()))
}

/// Chunks with all their replicas reachable. A leader of an older release also counts standby and blocked chunks as healthy.
pub fn healthy_chunks(r: &ClusterReport) -> u64 {
    r.healthy.min(r.chunks.saturating_sub(r.standby + r.degraded + r.blocked))
}

/// Returns the summary lines shown above the tables.
pub fn summary(name: &str, snapshot: &Snapshot, low_space: LowSpaceThreshold, platform: Platform) -> Vec<String> {
    let r = &*snapshot.report;
    if !r.current {
        let outage = NoQuorum::from_snapshot(name, snapshot);
        return [format!("Cluster '{name}': unknown: {}", outage.cause())]
            .into_iter()
            .chain(crate::Verdict::of_outage(&outage).on(platform).lines())
            .collect();
    }
    let space = crate::space::capacity(snapshot);
    let capacity::Capacity { free, total, .. } = space;
    let b = units::bytes;
    let sum = |f: fn(&CsReport) -> u64| r.cs.iter().map(f).sum::<u64>();
    let (used, capacity) = (sum(|c| c.allocated), sum(|c| c.capacity));
    let low = space.has_fewer_replicas
        || free < low_space.bytes
        || free.saturating_mul(100) < total.saturating_mul(low_space.percent);
    let cs = |s: CsState| r.cs.iter().filter(|c| c.state == s).count();
    let rare =
        ["slow", FULL, "failed", "releasing"].map(|name| match r.cs.iter().filter(|c| state_of(c) == name).count() {
            0 => String::new(),
            n => format!(", {n} {name}"),
        });
    let rare = rare.concat();
    let moved = |bytes: u64, ops: u64| format!("{}/s ({:.0} ops/s)", b(r.load.rate(bytes) as u64), r.load.rate(ops));
    let mut lines = vec![
        format!("Cluster '{name}': {}", health(name, snapshot)),
        format!(
            "Space: [{}] allocatable {} of {}, free {} of {}",
            if low { "WARN" } else { "OK" },
            b(free),
            b(total),
            b(capacity.saturating_sub(used)),
            b(capacity)
        ),
        format!(
            "MDS nodes: {} of {}, epoch uptime: {}",
            r.mds.iter().filter(|m| m.alive).count(),
            r.mds.len(),
            units::duration(Duration::from_secs(r.led))
        ),
        format!(
            "CS nodes:  {} of {} ({} avail, {} inactive, {} offline{rare})",
            r.cs.iter().filter(|c| c.alive).count(),
            r.cs.len(),
            cs(CsState::Active),
            cs(CsState::Inactive),
            cs(CsState::Offline),
        ),
        format!("Replication: {} norm, {} limit", r.norm, r.min),
        format!(
            "IO: read {}, write {}, {:.0} fsyncs/s",
            moved(r.load.read_bytes, r.load.reads),
            moved(r.load.write_bytes, r.load.writes),
            r.load.rate(r.load.flushes)
        ),
    ];
    lines.extend(crate::space::usage_line(snapshot).map(|line| format!("Data: {line}")));
    lines.extend(crate::space::Rebuilds::of(snapshot.space.as_ref()).line().map(|line| format!("Rebuild: {line}")));
    if let Some(all) = crate::stripes::of(snapshot) {
        lines.push(format!("Stripes: {}", crate::stripes::states_line(all)));
        let parts = [vec![crate::stripes::space_line(all)], crate::stripes::job_lines(all)];
        lines.push(format!("Encoding: {}", parts.concat().join("; ")));
    }
    lines.extend(Totals::of(snapshot).and_then(|totals| totals.line()).map(|line| format!("Volumes: {line}")));
    lines
}
/// Returns the additional summary lines of the verbose view.
pub fn verbose_summary(r: &ClusterReport) -> Vec<String> {
    let percent = |n: u64| format!("{n} ({:.0} %)", 100.0 * n as f64 / r.chunks.max(1) as f64);
    let chunks = match r.current {
        true => format!(
            "Chunks: {} total, {} healthy, {} standby, {} degraded, {} blocked; {} replicating, {} with a \
             single replica",
            r.chunks,
            percent(healthy_chunks(r)),
            percent(r.standby),
            percent(r.degraded),
            percent(r.blocked),
            r.joining,
            r.single
        ),
        false => format!("Chunks: {} total, states unknown without a leader", r.chunks),
    };
    vec![
        chunks,
        format!(
            "FS: {} in {}; {}",
            units::bytes(r.bytes),
            plural::phrase(r.inodes, "file or directory", "files and directories"),
            plural::count(r.sessions, "session")
        ),
    ]
}

fn milliseconds(us: u64) -> String {
    if us < 9_950 { format!("{:.1}", us as f64 / 1000.0) } else { (us / 1000).to_string() }
}
/// Formats the average and maximum latency.
fn latency(l: &Load) -> Cell {
    Cell::number(format!("{}/{}", milliseconds(l.average()), milliseconds(l.slowest)), l.average() as f64)
}
fn size(n: u64) -> Cell {
    Cell::number(units::bytes(n).replace(' ', ""), n as f64)
}
fn share(part: u64, all: u64) -> Cell {
    let percent = 100.0 * part as f64 / all.max(1) as f64;
    Cell::number(format!("{percent:.0}%"), percent)
}

/// Maps IP addresses to the host names that chunk servers report.
struct Hosts(BTreeMap<String, String>);
impl Hosts {
    fn new(r: &ClusterReport, numeric: bool) -> Hosts {
        let known = r.cs.iter().filter(|c| !numeric && !c.host.is_empty());
        Hosts(known.filter_map(|c| Some((ip(&c.addr)?, c.host.clone()))).collect())
    }
    fn of(&self, addr: &str) -> Cell {
        Cell::text(ip(addr).and_then(|ip| self.0.get(&ip)).map_or(addr, String::as_str))
    }
}
fn ip(addr: &str) -> Option<String> {
    Some(addr.parse::<SocketAddr>().ok()?.ip().to_string())
}

/// Builds the table of metadata servers.
pub fn mds(r: &ClusterReport, numeric: bool) -> Table {
    let hosts = Hosts::new(r, numeric);
    let status = |m: &MdsReport| match (m.alive, m.leaving, m.voter) {
        (false, ..) => "unreachable",
        (_, true, _) => "leaving",
        (true, false, true) => "avail",
        (true, false, false) => "non-voter",
    };
    let row = |m: &MdsReport| {
        // The figures of a server that is down are those of its last report.
        let (v, id) = (if m.alive { m.vitals } else { Default::default() }, f64::from(m.id.0));
        let cpu = v.cpu as f64 / 10.0;
        vec![
            Cell::number(format!("{}{:>4}", if m.leader { "M" } else { " " }, m.id.0), id),
            Cell::text(status(m)),
            share(v.disk.busy, v.disk.seconds * 1_000_000),
            Cell::number(format!("{}/s", v.commits), v.commits as f64),
            Cell::number(format!("{cpu:.1}%"), cpu),
            size(v.memory),
            Cell::number(units::duration(Duration::from_secs(v.up)), v.up as f64),
            hosts.of(&m.addr),
        ]
    };
    Table { columns: MDS, rows: r.mds.iter().map(row).collect() }
}

/// Builds the table of chunk servers, which is empty without a leader. Flags: `H` failed disk or directory, `h` corrupt
/// blocks awaiting repair, `l` unrecoverable blocks, `u` unclean replicas awaiting verification.
pub fn cs(r: &ClusterReport, numeric: bool) -> Table {
    let hosts = Hosts::new(r, numeric);
    let row = |c: &CsReport| {
        let l = c.load;
        let flags = [
            (c.state == CsState::Failed && !reports_no_space(c), 'H'),
            (c.integrity.pending > 0, 'h'),
            (c.integrity.lost > 0, 'l'),
            (c.unclean > 0, 'u'),
        ];
        let depth = l.waited as f64 / (l.seconds.max(1) as f64 * 1e6);
        vec![
            Cell::number(c.id.0, c.id.0),
            Cell::text(state_of(c)),
            size(c.capacity),
            size(c.free),
            Cell::number(c.copies, c.copies as f64),
            share(l.busy, l.seconds * 1_000_000),
            latency(&l),
            Cell::number(format!("{depth:.1}"), depth),
            hosts.of(&c.addr),
            Cell::text(flags.iter().filter(|f| f.0).map(|f| f.1).collect::<String>()),
        ]
    };
    Table { columns: CS, rows: r.cs.iter().filter(|_| r.current).map(row).collect() }
}

/// The display name for a chunk server that refuses writes for lack of space. The report has no such state.
pub const FULL: &str = "full";

/// Returns the display name of a chunk server's state.
pub fn state_of(server: &CsReport) -> &'static str {
    match server.state {
        CsState::Failed if reports_no_space(server) => FULL,
        CsState::Active => "active",
        CsState::Inactive => "inactive",
        CsState::Offline => "offline",
        CsState::Failed => "failed",
        CsState::Releasing => "releasing",
        CsState::Slow => "slow",
        CsState::Maintenance => "maintenance",
    }
}

/// Builds the table of clients.
pub fn clients(r: &ClusterReport) -> Table {
    let row = |c: &wire::status::ClientReport| {
        let l = c.load;
        let rate = |n: u64| Cell::number(format!("{:.0}", l.rate(n)), l.rate(n));
        let bytes = |n: u64| Cell::number(format!("{}/s", units::bytes(l.rate(n) as u64).replace(' ', "")), l.rate(n));
        vec![
            Cell::number(c.session.0, c.session.0 as f64),
            Cell::number(c.leases, c.leases as f64),
            bytes(l.read_bytes),
            bytes(l.write_bytes),
            rate(l.reads),
            rate(l.writes),
            rate(l.flushes),
            latency(&l),
            Cell::text(&c.about),
        ]
    };
    Table { columns: CLIENTS, rows: r.clients.iter().map(row).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::SessionId;
    use wire::status::ClientReport;

    #[test]
    fn summary_shows_health_and_space() {
        let cs = CsReport { alive: true, free: 1, ..Default::default() };
        let mut r = ClusterReport { current: true, norm: 3, min: 2, cs: vec![cs; 3], ..ClusterReport::default() };
        let lines = |r: &ClusterReport, allocatable_free, allocatable_total| {
            let health = wire::health::Health { allocatable_free, allocatable_total, ..Default::default() };
            summary(
                "x",
                &Snapshot { report: Box::new(r.clone()), health, ..Snapshot::default() },
                LowSpaceThreshold::default(),
                Platform::Host,
            )
        };
        let first = |r: &ClusterReport| lines(r, 0, 0)[0].clone();
        assert_eq!(first(&r), "Cluster 'x': healthy");
        r.degraded = 4;
        assert_eq!(first(&r), "Cluster 'x': degraded: 4 chunks are missing replicas");
        r.blocked = 2;
        assert_eq!(first(&r), "Cluster 'x': failure: writes to 2 chunks are blocked");
        r.current = false;
        assert!(first(&r).contains("unknown"));
        r.current = true;
        let space = |free, total| lines(&r, free, total)[1].clone();
        assert!(space(50 << 30, 100 << 30).starts_with("Space: [OK] allocatable 50.0 GiB of 100.0 GiB"));
        assert!(space(19 << 30, 100 << 30).contains("[WARN]") && space(1 << 29, 1 << 30).contains("[WARN]"));
    }

    #[test]
    fn client_rows_show_rates_per_second() {
        let load = Load {
            seconds: 20,
            writes: 2000,
            write_bytes: 20 << 20,
            waited: 4_000_000,
            slowest: 15_000,
            ..Load::default()
        };
        let c = ClientReport { session: SessionId(7), about: "host1 /mnt".into(), leases: 3, load };
        let t = clients(&ClusterReport { clients: vec![c], ..ClusterReport::default() });
        let shown: Vec<&str> = t.rows[0].iter().map(|c| c.shown.as_str()).collect();
        assert_eq!(shown, ["7", "3", "0B/s", "1.0MiB/s", "0", "100", "0", "2.0/15", "host1 /mnt"]);
    }
}
