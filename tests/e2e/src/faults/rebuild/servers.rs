//! Resync after a chunk server is offline for a minute, and rebuild after one is lost permanently.

use super::image::Image;
use super::{Ground, PATIENCE, USER, Work};
use anyhow::{Context, Result};
use std::time::{Duration, Instant};
use wire::status::CsState;

const AWAY: Duration = Duration::from_secs(60);
const RESYNC_MAX: f64 = 30.0;
/// Minimum rebuild rate of an idle cluster, as a fraction of the disk's copy rate.
const IDLE_MIN: f64 = 0.7;

impl Ground {
    pub(super) fn away(&mut self, mib: u64) -> Result<()> {
        self.add([2, 3], 0)?;
        self.must("set-attr -p / replicas=3:2")?;
        let mut image = Image::make(&self.point.join("image"), mib)?;
        let idle = self.back_after(AWAY / 12)?;
        self.limit(idle.moved == 0 && idle.seconds() <= 1.0, "resync without writes".into());
        self.tell(format!(
            "offline without writes: fully replicated {:.2} s after the restart, {} bytes moved",
            idle.seconds(),
            idle.moved
        ));

        image.work(5000);
        let (baseline, left) = (self.usual(&image)?, Instant::now());
        let work = self.back_after(AWAY)?;
        let outage = image.written(left, work.from).context("no writes completed")?;
        let (part, impact) = (work.moved as f64 / outage.dirty as f64, self.felt("resync", &image, baseline, &work)?);
        self.limit(part <= 1.2, "resync volume".into());
        self.limit(work.seconds() <= RESYNC_MAX, "resync duration".into());
        self.tell(format!(
            "offline for {} s under {:.0} writes/s over {mib} MiB: {} MiB moved ({part:.2} times the dirty \
             regions) in {:.1} s, {impact}",
            AWAY.as_secs(),
            outage.per_second,
            work.moved >> 20,
            work.seconds()
        ));
        image.end()
    }
    fn back_after(&mut self, time: Duration) -> Result<Work> {
        self.kill(3)?;
        self.pass(time)?;
        self.watch("resync of the restarted server", |fx| fx.cluster.start(&mut fx.hosts, 3, "cs"))
    }

    pub(super) fn lost(&mut self, mib: u64) -> Result<()> {
        self.add([2], 0)?;
        self.must("set-attr -p / replicas=2:1")?;
        self.must("set-config mds.wd.offline_tout=5000")?;
        let mut image = Image::make(&self.point.join("image"), mib)?;
        let (idle, disk) = (self.replaced(1, 3)?, self.disk_copies(mib)?);
        let rate = (idle.moved >> 20) as f64 / idle.seconds();
        self.limit(rate >= disk * IDLE_MIN, "idle rebuild rate".into());
        self.tell(format!(
            "lost a server with {} MiB while idle: rebuilt in {:.1} s at {rate:.0} MiB/s, {:.0} % of the \
             disk's copy rate of {disk:.0} MiB/s",
            idle.moved >> 20,
            idle.seconds(),
            rate * 100.0 / disk
        ));
        image.work(1000);
        let baseline = self.usual(&image)?;
        let busy = self.replaced(2, 4)?;
        let impact = self.felt("lost server", &image, baseline, &busy)?;
        self.tell(format!(
            "lost a second server under load: {} MiB in {:.1} s, {impact}",
            busy.moved >> 20,
            busy.seconds()
        ));
        image.end()
    }
    /// Destroys the server and its disk on host `lost` and adds an empty server on host `empty`. Measures the rebuild
    /// from the time the lost server is marked offline.
    fn replaced(&mut self, lost: usize, empty: usize) -> Result<Work> {
        self.must("jobs pause replicate")?;
        self.add([empty], 0)?;
        self.kill(lost)?;
        std::fs::remove_dir_all(self.hosts.host(lost).disk().join("cs"))?;
        let name = self.hosts.host(lost).name();
        self.until("an offline server", |r| r.cs.iter().any(|c| c.host == name && c.state == CsState::Offline))?;
        self.watch("a lost server", |fx| fx.must("jobs resume replicate"))
    }
    /// Measures the disk's copy rate in MiB/s, with four parallel streams, O_DIRECT and a final fsync.
    fn disk_copies(&mut self, mib: u64) -> Result<f64> {
        let host = self.hosts.host(USER);
        let four = |what: &str| {
            let each = format!("dd {what} bs=1M count={} oflag=direct conv=fsync status=none", mib / 4);
            host.must(&["sh", "-c", &format!("cd {} && seq 4 | xargs -P4 -IN {each}", host.disk().display())], PATIENCE)
        };
        four("if=/dev/zero of=fromN")?;
        let elapsed = four("if=fromN of=toN iflag=direct")?.took;
        std::fs::read_dir(host.disk())?.try_for_each(|e| std::fs::remove_file(e?.path()))?;
        Ok(mib as f64 / elapsed.as_secs_f64())
    }
}
