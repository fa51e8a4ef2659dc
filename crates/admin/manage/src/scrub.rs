//! Manual scrubs, which verify stored data against its checksums and repair corruption.

mod path;
mod sources;

use crate::{Cluster, Result};
use anyhow::{bail, ensure};
use client::{ClientAnswer, ClientOp};
use session::link::Link;
use session::monitor::Monitor;
use std::time::{Duration, Instant};
use types::CsId;
use types::plural;
use wire::admin::AffectedFile;
use wire::integrity::ScrubStats;
use wire::status::{ClusterReport, CsReport};

pub use path::{MissingServer, PathProgress, PathReport, Total};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Chunk servers report once a second. The counters of a new one may really be all zero.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// The counters of the chunk servers since they started.
#[derive(Clone, Debug)]
pub struct ScrubStatus {
    /// The number of the latest manual scrub, or 0.
    pub run: u64,
    /// Every server that has data has completed it.
    pub is_complete: bool,
    /// In thousandths, while it is not complete.
    pub progress: u64,
    pub totals: ScrubStats,
    pub servers: Vec<(CsId, ScrubStats)>,
    /// Files with a chunk that has no usable replica.
    pub unreadable: Vec<AffectedFile>,
    /// The servers with data that are down, and have not completed the scrub.
    pub missing: Vec<MissingServer>,
}

impl ScrubStatus {
    pub fn is_healthy(&self) -> bool {
        self.totals.lost == 0 && self.totals.pending == 0 && self.unreadable.is_empty()
    }
}

/// See [`Cluster::scrub`].
pub struct Scrub<'a>(pub(crate) &'a Cluster);

impl Scrub<'_> {
    pub fn status(&self) -> Result<ScrubStatus> {
        self.0.with_link_within(CONNECT_TIMEOUT, |link| {
            let report = link.status()?;
            describe(link, &report, report.scrub)
        })
    }

    /// Starts a scrub of the whole cluster. With `on_progress`, which gets thousandths, it waits for its completion.
    pub fn start(&self, on_progress: Option<&mut dyn FnMut(u64)>) -> Result<ScrubStatus> {
        self.0.require_server_key()?;
        self.0.with_link_within(CONNECT_TIMEOUT, |link| {
            let report = wait_for_reports(link)?;
            let ClientAnswer::Scrubbing(run) = link.run(ClientOp::Scrub)?? else {
                bail!("unexpected reply from the cluster: expected a scrub number")
            };
            let report = on_progress.map_or(Ok(report), |on_progress| follow(link, run, on_progress))?;
            describe(link, &report, run)
        })
    }

    /// Like [`Self::path`], for a volume.
    pub fn volume(&self, name: &str, mut on_progress: impl FnMut(&PathProgress)) -> Result<PathReport> {
        self.0.with_link_within(CONNECT_TIMEOUT, |link| {
            volume_admin::volumes::inode_of(link, name)?;
            path::inspect(link, self.0.observer(), &format!("/{}/{name}", wire::volume::DIRECTORY), &mut on_progress)
        })
    }

    /// Scrubs every replica and shard of the files at and below a path in the cluster, with their snapshot stores and their bases.
    pub fn path(&self, path: &str, mut on_progress: impl FnMut(&PathProgress)) -> Result<PathReport> {
        self.0.with_link_within(CONNECT_TIMEOUT, |link| path::inspect(link, self.0.observer(), path, &mut on_progress))
    }
}

/// Waits briefly until the leader has the counters of all running servers, from which it takes the number of the next scrub.
fn wait_for_reports(link: &mut Link) -> anyhow::Result<Box<ClusterReport>> {
    let started = Instant::now();
    loop {
        let report = link.status()?;
        let is_silent = |c: &CsReport| c.alive && c.copies > 0 && c.integrity == ScrubStats::default();
        if !report.cs.iter().any(is_silent) || started.elapsed() >= REPORT_TIMEOUT {
            return Ok(report);
        }
        link.sleep(POLL_INTERVAL)?;
    }
}

fn describe(link: &Link, report: &ClusterReport, run: u64) -> anyhow::Result<ScrubStatus> {
    let metadata = Monitor::of(&link.at, &link.group).poll()?.metadata;
    // A leader of release 0.1 does not list the files.
    ensure!(
        metadata.is_some() || report.offline == 0,
        "{} no reachable replica; see `pstorage status`",
        plural::phrase(report.offline, "chunk has", "chunks have")
    );
    let (unreadable, missing) = (metadata.map(|status| status.unreadable).unwrap_or_default(), missing(report, run));
    let servers = report.cs.iter().map(|server| (server.id, server.integrity)).collect();
    let is_complete = is_complete(report, run) && missing.is_empty();
    let progress = progress_permille(report, run);
    Ok(ScrubStatus { run, is_complete, progress, totals: sum(report), servers, unreadable, missing })
}

/// Returns the servers whose replicas and shards the scrub numbered `run` cannot verify.
fn missing(r: &ClusterReport, run: u64) -> Vec<MissingServer> {
    let down = r.cs.iter().filter(|c| !c.alive && c.copies > 0 && c.integrity.run < run);
    down.map(|c| MissingServer { id: c.id, address: Some(c.addr.clone()), chunks: c.copies }).collect()
}

fn follow(link: &mut Link, run: u64, on_progress: &mut dyn FnMut(u64)) -> anyhow::Result<Box<ClusterReport>> {
    loop {
        let report = link.status()?;
        if is_complete(&report, run) {
            on_progress(1000);
            return Ok(report);
        }
        on_progress(progress_permille(&report, run));
        link.sleep(POLL_INTERVAL)?;
    }
}

/// Whether every live chunk server has completed the scrub numbered `run`.
fn is_complete(r: &ClusterReport, run: u64) -> bool {
    r.current && r.cs.iter().filter(|c| c.alive).all(|c| c.integrity.run >= run)
}

/// Returns the average progress of the live chunk servers, in thousandths.
fn progress_permille(r: &ClusterReport, run: u64) -> u64 {
    let parts = r.cs.iter().filter(|c| c.alive).map(|c| match (c.integrity.run >= run, c.integrity.asked == run) {
        (true, _) => 1000,
        (false, true) => u64::from(c.integrity.done),
        (false, false) => 0,
    });
    let (n, sum) = parts.fold((0, 0), |(n, s), p| (n + 1, s + p));
    u64::checked_div(sum, n).unwrap_or(0)
}

/// Sums the integrity counters of all chunk servers.
fn sum(r: &ClusterReport) -> ScrubStats {
    let mut all = ScrubStats::default();
    for i in r.cs.iter().map(|c| &c.integrity) {
        all.checked += i.checked;
        all.found += i.found;
        all.mended += i.mended;
        all.overtaken += i.overtaken;
        all.lost += i.lost;
        all.pending += i.pending;
        all.rewritten += i.rewritten;
        all.transient += i.transient;
        all.given_up += i.given_up;
        all.compared += i.compared;
        all.differing += i.differing;
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cs(alive: bool, integrity: ScrubStats) -> CsReport {
        let state = if alive { wire::status::CsState::Active } else { wire::status::CsState::Inactive };
        CsReport { id: CsId(1025), alive, state, integrity, ..CsReport::default() }
    }

    #[test]
    fn scrub_is_complete_when_all_live_servers_have_finished() {
        let at = |run, asked, done| ScrubStats { run, asked, done, found: 1, ..ScrubStats::default() };
        let mut r = ClusterReport { current: true, ..ClusterReport::default() };
        r.cs = vec![cs(true, at(3, 0, 0)), cs(true, at(2, 3, 500)), cs(false, at(0, 0, 0))];
        assert!(!is_complete(&r, 3) && is_complete(&r, 2));
        assert_eq!(progress_permille(&r, 3), 750);
        r.cs[1].integrity = at(3, 0, 0);
        assert!(is_complete(&r, 3));
        r.current = false;
        assert!(!is_complete(&r, 3), "a stale report does not prove completion");
        assert_eq!(sum(&r).found, 3);
    }

    #[test]
    fn a_server_that_is_down_is_missing_while_it_has_data_that_was_not_scrubbed() {
        let server = |alive, copies, run| CsReport { copies, ..cs(alive, ScrubStats { run, ..ScrubStats::default() }) };
        let cs = vec![server(true, 1, 0), server(false, 0, 0), server(false, 2, 3), server(false, 7, 2)];
        let missing = missing(&ClusterReport { cs, ..ClusterReport::default() }, 3);
        assert_eq!(Vec::from_iter(missing.iter().map(|server| server.chunks)), [7]);
    }
}
