//! Resync after a chunk server is offline for a minute, and rebuild after one is lost permanently.

use super::image::Image;
use super::{CLIENT_HOST, Fixture, TIMEOUT, Work, is_replicated};
use anyhow::{Context, Result};
use std::time::{Duration, Instant};
use testkit::figure::{self, Target};
use wire::status::CsState;

const OFFLINE_TIME: Duration = Duration::from_secs(60);
const RESYNC_TARGET: Duration = Duration::from_secs(30);
const IDLE_RESYNC_TARGET: Duration = Duration::from_secs(1);
/// The target for the rebuild rate of an idle cluster, as a fraction of the disk's copy rate.
const MIN_IDLE_RATE_RATIO: f64 = 0.7;

impl Fixture {
    pub(super) fn test_offline_server(&mut self, mib: u64) -> Result<()> {
        self.add_servers([2, 3], 0)?;
        self.run_command("set-attr -p / replicas=3:2")?;
        let mut image = Image::create(&self.mount_point.join("image"), mib)?;
        self.restart_without_writes()?;

        image.start_writers(5000);
        let (baseline, left) = (self.baseline_p99(&image)?, Instant::now());
        self.kill(3)?;
        self.poll_for(OFFLINE_TIME)?;
        let work = self.measure("resync of the restarted server", |fx| fx.cluster.start(&mut fx.hosts, 3, "cs"))?;
        let outage = image.write_stats(left, work.from).context("no writes completed")?;
        let (part, impact) =
            (work.moved as f64 / outage.dirty as f64, self.latency_impact("resync", &image, baseline, &work)?);
        self.check_limit(part <= 1.2, "resync volume".into());
        figure::report_time("resync after a minute of writes", work.to - work.from, RESYNC_TARGET);
        self.record_result(format!(
            "offline for {} s under {:.0} writes/s over {mib} MiB: {} MiB moved ({part:.2} times the dirty \
             regions) in {:.1} s, {impact}",
            OFFLINE_TIME.as_secs(),
            outage.per_second,
            work.moved >> 20,
            work.seconds()
        ));
        image.stop_and_verify()
    }
    fn restart_without_writes(&mut self) -> Result<()> {
        self.kill(3)?;
        self.poll_for(OFFLINE_TIME / 12)?;
        // The work itself ends up to a second later, when the leader has counted its jobs twice.
        let mut replicated = Instant::now();
        let Work { from, moved, .. } = self.measure("the end of the jobs", |fx| {
            fx.cluster.start(&mut fx.hosts, 3, "cs")?;
            fx.poll_until("full replication", |r| r.cs.iter().all(|server| server.alive) && is_replicated(r))?;
            replicated = Instant::now();
            Ok(())
        })?;
        let seconds = (replicated - from).as_secs_f64();
        self.check_limit(moved == 0, "resync volume without writes".into());
        figure::report_time("resync without writes", replicated - from, IDLE_RESYNC_TARGET);
        self.record_result(format!(
            "offline without writes: fully replicated {seconds:.2} s after the restart, {moved} bytes moved"
        ));
        Ok(())
    }

    pub(super) fn test_lost_server(&mut self, mib: u64) -> Result<()> {
        self.add_servers([2], 0)?;
        self.run_command("set-attr -p / replicas=2:1")?;
        self.run_command("set-config mds.wd.offline_tout=5000")?;
        let mut image = Image::create(&self.mount_point.join("image"), mib)?;
        let (idle, disk) = (self.replace_server(1, 3)?, self.disk_copy_rate(mib)?);
        let rate = (idle.moved >> 20) as f64 / idle.seconds();
        figure::report("idle rebuild rate against the disk's", rate / disk, "×", Target::AtLeast(MIN_IDLE_RATE_RATIO));
        self.record_result(format!(
            "lost a server with {} MiB while idle: rebuilt in {:.1} s at {rate:.0} MiB/s, {:.0} % of the \
             disk's copy rate of {disk:.0} MiB/s",
            idle.moved >> 20,
            idle.seconds(),
            rate * 100.0 / disk
        ));
        image.start_writers(1000);
        let baseline = self.baseline_p99(&image)?;
        let busy = self.replace_server(2, 4)?;
        let impact = self.latency_impact("lost server", &image, baseline, &busy)?;
        self.record_result(format!(
            "lost a second server under load: {} MiB in {:.1} s, {impact}",
            busy.moved >> 20,
            busy.seconds()
        ));
        image.stop_and_verify()
    }
    /// Destroys the server and its disk on host `lost` and adds an empty server on host `empty`. Measures the rebuild
    /// from the time the lost server is marked offline.
    fn replace_server(&mut self, lost: usize, empty: usize) -> Result<Work> {
        self.run_command("jobs pause replicate")?;
        self.add_servers([empty], 0)?;
        self.kill(lost)?;
        std::fs::remove_dir_all(self.hosts.host(lost).disk().join("cs"))?;
        let name = self.hosts.host(lost).name();
        self.poll_until("an offline server", |r| r.cs.iter().any(|c| c.host == name && c.state == CsState::Offline))?;
        self.measure("a lost server", |fx| fx.run_command("jobs resume replicate"))
    }
    /// Measures the disk's copy rate in MiB/s, with four parallel streams, O_DIRECT and a final fsync.
    fn disk_copy_rate(&mut self, mib: u64) -> Result<f64> {
        let host = self.hosts.host(CLIENT_HOST);
        let four = |what: &str| {
            let each = format!("dd {what} bs=1M count={} oflag=direct conv=fsync status=none", mib / 4);
            host.run_ok(
                &["sh", "-c", &format!("cd {} && seq 4 | xargs -P4 -IN {each}", host.disk().display())],
                TIMEOUT,
            )
        };
        four("if=/dev/zero of=fromN")?;
        let elapsed = four("if=fromN of=toN iflag=direct")?.elapsed;
        std::fs::read_dir(host.disk())?.try_for_each(|e| std::fs::remove_file(e?.path()))?;
        Ok(mib as f64 / elapsed.as_secs_f64())
    }
}
