//! The cluster in a few lines, and tables of its servers and clients.

use crate::table::{Cell, Table};
use crate::units;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use wire::load::Load;
use wire::status::{ClusterReport, CsState, MdsReport};

pub const MDS: &[&str] = &["MDSID", "STATUS", "%CTIME", "COMMITS", "%CPU", "MEM", "UPTIME", "HOST"];
pub const CS: &[&str] =
    &["CSID", "STATUS", "SPACE", "FREE", "REPLICAS", "IOWAIT", "IOLAT(ms)", "QDEPTH", "HOST", "FLAGS"];
pub const CLIENTS: &[&str] = &["CLID", "LEASES", "READ", "WRITE", "RD_OPS", "WR_OPS", "FSYNCS", "IOLAT(ms)", "HOST"];

/// Where files can still grow, in bytes: what is free and what there is, both as files use it.
#[derive(Clone, Copy, Default)]
pub struct Allocatable {
    pub free: u64,
    pub total: u64,
}

/// From so little on space is a warning.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Scarce {
    pub bytes: u64,
    pub percent: u64,
}
impl Default for Scarce {
    fn default() -> Scarce {
        Scarce { bytes: 1 << 30, percent: 20 }
    }
}

/// Is the cluster well? In one word, and why not.
fn health(r: &ClusterReport) -> String {
    let away = r.cs.iter().filter(|c| !c.alive).count();
    match (r.current, r.blocked, away, r.degraded) {
        (false, ..) => "unknown: no majority of the metadata servers answers".into(),
        (true, 1.., ..) => format!("failure: writes to {} chunks wait", r.blocked),
        (true, 0, 0, 0) => "healthy".into(),
        (true, 0, 0, n) => format!("degraded: {n} chunks lack copies"),
        (true, 0, a, _) => format!("degraded: {a} chunk servers do not answer"),
    }
}

/// The head of both commands.
pub fn head(name: &str, r: &ClusterReport, a: Allocatable, scarce: Scarce) -> Vec<String> {
    let b = units::bytes;
    let sum = |f: fn(&wire::status::CsReport) -> u64| r.cs.iter().map(f).sum::<u64>();
    let (used, capacity) = (sum(|c| c.allocated), sum(|c| c.capacity));
    let low = a.free < scarce.bytes || a.free.saturating_mul(100) < a.total.saturating_mul(scarce.percent);
    let cs = |s: CsState| r.cs.iter().filter(|c| c.state == s).count();
    let rare = [CsState::Slow, CsState::Failed, CsState::Releasing].map(|s| match cs(s) {
        0 => String::new(),
        n => format!(", {n} {}", state(s)),
    });
    let rare = rare.concat();
    let moved = |bytes: u64, ops: u64| format!("{}/s ({:.0} ops/s)", b(r.load.rate(bytes) as u64), r.load.rate(ops));
    vec![
        format!("Cluster '{name}': {}", health(r)),
        format!(
            "Space: [{}] allocatable {} of {}, free {} of {}",
            if low { "WARN" } else { "OK" },
            b(a.free),
            b(a.total),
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
    ]
}
/// More of it, for who asks.
pub fn more(r: &ClusterReport) -> Vec<String> {
    let percent = |n: u64| format!("{n} ({:.0} %)", 100.0 * n as f64 / r.chunks.max(1) as f64);
    vec![
        format!(
            "Chunks: {} in all, {} healthy, {} degraded, {} blocked, {} replicating, {} with a single copy",
            r.chunks,
            percent(r.healthy),
            percent(r.degraded),
            percent(r.blocked),
            r.joining,
            r.single
        ),
        format!("FS: {} in {} files and folders; {} sessions", units::bytes(r.bytes), r.inodes, r.sessions),
    ]
}

fn milliseconds(us: u64) -> String {
    if us < 9_950 { format!("{:.1}", us as f64 / 1000.0) } else { (us / 1000).to_string() }
}
/// Average and longest.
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

/// Names of hosts by their addresses, as chunk servers tell them.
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

/// Metadata servers.
pub fn mds(r: &ClusterReport, numeric: bool) -> Table {
    let hosts = Hosts::new(r, numeric);
    let status = |m: &MdsReport| match (m.alive, m.leaving, m.voter) {
        (false, ..) => "silent",
        (_, true, _) => "leaving",
        (true, false, true) => "avail",
        (true, false, false) => "spare",
    };
    let row = |m: &MdsReport| {
        let (v, id) = (m.vitals, f64::from(m.id.0));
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

/// Chunk servers. Flags: `H` its disk or folder is broken, `h` damaged blocks wait to be mended, `l` some are lost, `u` copies are not to be
/// trusted until they were compared.
pub fn cs(r: &ClusterReport, numeric: bool) -> Table {
    let hosts = Hosts::new(r, numeric);
    let row = |c: &wire::status::CsReport| {
        let l = c.load;
        let flags = [
            (c.state == CsState::Failed, 'H'),
            (c.integrity.pending > 0, 'h'),
            (c.integrity.lost > 0, 'l'),
            (c.unclean > 0, 'u'),
        ];
        let depth = l.waited as f64 / (l.seconds.max(1) as f64 * 1e6);
        vec![
            Cell::number(c.id.0, c.id.0),
            Cell::text(state(c.state)),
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
    Table { columns: CS, rows: r.cs.iter().map(row).collect() }
}

/// How it stands with a chunk server, in a word.
pub fn state(s: CsState) -> &'static str {
    match s {
        CsState::Active => "active",
        CsState::Inactive => "inactive",
        CsState::Offline => "offline",
        CsState::Failed => "failed",
        CsState::Releasing => "releasing",
        CsState::Slow => "slow",
        CsState::Maintenance => "maintenance",
    }
}

/// Clients.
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
    fn the_head_says_how_it_stands() {
        let mut r = ClusterReport { current: true, norm: 3, min: 2, ..ClusterReport::default() };
        let first = |r: &ClusterReport| head("x", r, Allocatable::default(), Scarce::default())[0].clone();
        assert_eq!(first(&r), "Cluster 'x': healthy");
        r.degraded = 4;
        assert_eq!(first(&r), "Cluster 'x': degraded: 4 chunks lack copies");
        r.blocked = 2;
        assert_eq!(first(&r), "Cluster 'x': failure: writes to 2 chunks wait");
        r.current = false;
        assert!(first(&r).contains("unknown"));
        let space = |free, total| head("x", &r, Allocatable { free, total }, Scarce::default())[1].clone();
        assert!(space(50 << 30, 100 << 30).starts_with("Space: [OK] allocatable 50.0 GiB of 100.0 GiB"));
        assert!(space(19 << 30, 100 << 30).contains("[WARN]") && space(1 << 29, 1 << 30).contains("[WARN]"));
    }

    #[test]
    fn clients_are_shown_by_what_they_do_each_second() {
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
