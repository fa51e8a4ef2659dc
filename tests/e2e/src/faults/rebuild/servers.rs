//! A chunk server is away for a minute; one is lost for good.

use super::image::Image;
use super::{Ground, PATIENCE, USER, Work};
use anyhow::{Context, Result};
use std::time::{Duration, Instant};
use wire::status::CsState;

const AWAY: Duration = Duration::from_secs(60);
const RESYNC_MAX: f64 = 30.0;
/// Of what the disk gives, an idle cluster reaches this part.
const IDLE_MIN: f64 = 0.7;

impl Ground {
    pub(super) fn away(&mut self, mib: u64) -> Result<()> {
        self.add([2, 3], 0)?;
        self.must("set-attr -p / replicas=3:2")?;
        let mut image = Image::make(&self.point.join("image"), mib)?;
        let idle = self.back_after(AWAY / 12)?;
        self.limit(idle.moved == 0 && idle.seconds() <= 1.0, "away without writes".into());
        self.tell(format!(
            "away without writes: whole {:.2} s after its start, {} bytes moved",
            idle.seconds(),
            idle.moved
        ));

        image.work(5000);
        let (usual, left) = (self.usual(&image)?, Instant::now());
        let work = self.back_after(AWAY)?;
        let away = image.written(left, work.from).context("nothing was written")?;
        let (part, felt) = (work.moved as f64 / away.dirty as f64, self.felt("resync", &image, usual, &work)?);
        self.limit(part <= 1.2, "bytes of the resync".into());
        self.limit(work.seconds() <= RESYNC_MAX, "time of the resync".into());
        self.tell(format!(
            "away for {} s under {:.0} writes/s over {mib} MiB: {} MiB moved ({part:.2} times the dirty regions) in {:.1} s, {felt}",
            AWAY.as_secs(),
            away.per_second,
            work.moved >> 20,
            work.seconds()
        ));
        image.end()
    }
    fn back_after(&mut self, time: Duration) -> Result<Work> {
        self.kill(3)?;
        self.pass(time)?;
        self.watch("a server that is back", |g| g.cluster.start(&mut g.hosts, 3, "cs"))
    }

    pub(super) fn lost(&mut self, mib: u64) -> Result<()> {
        self.add([2], 0)?;
        self.must("set-attr -p / replicas=2:1")?;
        self.must("set-config mds.wd.offline_tout=5000")?;
        let mut image = Image::make(&self.point.join("image"), mib)?;
        let (idle, disk) = (self.replaced(1, 3)?, self.disk_copies(mib)?);
        let rate = (idle.moved >> 20) as f64 / idle.seconds();
        self.limit(rate >= disk * IDLE_MIN, "rate of an idle cluster".into());
        self.tell(format!(
            "a server with {} MiB lost, idle: whole in {:.1} s, {rate:.0} MiB/s, {:.0} % of the {disk:.0} MiB/s at which the disk copies a file",
            idle.moved >> 20,
            idle.seconds(),
            rate * 100.0 / disk
        ));
        image.work(1000);
        let usual = self.usual(&image)?;
        let busy = self.replaced(2, 4)?;
        let felt = self.felt("lost server", &image, usual, &busy)?;
        self.tell(format!("another one, busy: {} MiB in {:.1} s, {felt}", busy.moved >> 20, busy.seconds()));
        image.end()
    }
    /// The server of one host dies with its disk, and another host has an empty one. The time counts from when it is offline.
    fn replaced(&mut self, lost: usize, empty: usize) -> Result<Work> {
        self.must("jobs pause replicate")?;
        self.add([empty], 0)?;
        self.kill(lost)?;
        std::fs::remove_dir_all(self.hosts.host(lost).disk().join("cs"))?;
        let name = self.hosts.host(lost).name();
        self.until("an offline server", |r| r.cs.iter().any(|c| c.host == name && c.state == CsState::Offline))?;
        self.watch("a lost server", |g| g.must("jobs resume replicate"))
    }
    /// MiB a second that the disk reads and writes anew, durably and past the page cache, four streams at once.
    fn disk_copies(&mut self, mib: u64) -> Result<f64> {
        let host = self.hosts.host(USER);
        let four = |what: &str| {
            let each = format!("dd {what} bs=1M count={} oflag=direct conv=fsync status=none", mib / 4);
            host.must(&["sh", "-c", &format!("cd {} && seq 4 | xargs -P4 -IN {each}", host.disk().display())], PATIENCE)
        };
        four("if=/dev/zero of=fromN")?;
        let took = four("if=fromN of=toN iflag=direct")?.took;
        std::fs::read_dir(host.disk())?.try_for_each(|e| std::fs::remove_file(e?.path()))?;
        Ok(mib as f64 / took.as_secs_f64())
    }
}
