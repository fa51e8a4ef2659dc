//! Changes the replica count, failure domain and tier of an image and many small files, and removes two servers at
//! once.

use super::image::Image;
use super::{Ground, PATIENCE, USER};
use anyhow::{Context, Result, bail, ensure};
use client::{ClientAnswer, ClientOp};
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;
use types::{CsId, InodeId};
use wire::LeaseKind;
use wire::names::{MetaOp, MetaOutcome};
use wire::server::Site;

const FILES: usize = 2000;
const MOVED_MAX: f64 = 1.1;
/// Maximum relative error of the time estimate made after a tenth of the duration.
const OFF_MAX: f64 = 0.25;

/// Given the servers that hold a chunk, returns how many replicas still have to be created.
type Lacks<'a> = &'a dyn Fn(&[(CsId, &Site)]) -> usize;

/// Returns the content of a small file, between 8 and 128 KiB.
fn small(n: usize) -> Vec<u8> {
    (n as u64 + 1).to_le_bytes().repeat((n % 16 + 1) << 10)
}

impl Ground {
    pub(super) fn layouts(&mut self, mib: u64) -> Result<()> {
        self.add(2..USER, 0)?;
        (0..FILES).try_for_each(|n| std::fs::write(self.point.join(n.to_string()), small(n)))?;
        let mut image = Image::make(&self.point.join("image"), mib)?;
        image.work(1000);
        let set = |fx: &mut Ground, what: &str, lacks: Lacks<'_>| {
            fx.change(what, &image, lacks, |fx| fx.must(&format!("set-attr -p -R / {what}")))
        };
        set(self, "replicas=3:2", &|on| 3 - on.len())?;
        set(self, "failure-domain=rack", &|on| {
            on.len() - on.iter().map(|s| &s.1.location).collect::<BTreeSet<_>>().len()
        })?;
        set(self, "replicas=2:1", &|_| 0)?;
        ensure!(self.lacking(&|on| on.len().abs_diff(2))? == 0, "not all chunks have two replicas");

        let two: Vec<CsId> = self.report()?.cs.iter().map(|c| c.id).step_by(2).take(2).collect();
        let ids = [0, 1].map(|i| two[i].0.to_string());
        self.must(&format!("rm-cs {} {}", ids[0], ids[1]))?;
        self.until("the drain to start", |r| r.joining > 0)?;
        self.watch("a cancelled drain", |fx| fx.must(&format!("rm-cs -U {} {}", ids[0], ids[1])))?;
        self.change(
            "rm-cs of two servers after a cancelled attempt",
            &image,
            &|on| on.iter().filter(|s| two.contains(&s.0)).count(),
            |fx| {
                let command = fx.cluster.command(fx.hosts.host(USER), &["rm-cs", "--wait", &ids[0], &ids[1]])?;
                fx.hosts.host(USER).daemon("rm-cs", command)?;
                fx.until("the drain to start", |r| r.joining > 0).map(drop)
            },
        )?;
        let waits = self.hosts.host(USER).process("rm-cs").context("rm-cs was not started")?;
        ensure!(waits.wait(PATIENCE)?.success(), "rm-cs --wait failed: {}", waits.output()?);

        self.add([1, 3], 1)?;
        set(self, "tier=1", &|on| on.iter().filter(|s| s.1.tier != 1).count())?;
        image.end()?;
        self.cluster.unmount(&mut self.hosts, USER)?;
        self.cluster.mount(&mut self.hosts, USER, "")?;
        for n in 0..FILES {
            ensure!(std::fs::read(self.point.join(n.to_string()))? == small(n), "DATA CORRUPTION in file {n}");
        }
        Ok(())
    }
    /// Measures the data movement triggered by `cause` and checks that no replica is missing afterwards.
    fn change(
        &mut self,
        what: &str,
        image: &Image,
        lacks: Lacks<'_>,
        cause: impl FnOnce(&mut Ground) -> Result<()>,
    ) -> Result<()> {
        let needed = self.lacking(lacks)?;
        self.pass(Duration::from_secs(2))?;
        let baseline = self.usual(image)?;
        let work = self.watch(what, cause)?;
        ensure!(
            self.lacking(lacks)? == 0,
            "{what}: all jobs have finished, but some replicas are misplaced or missing"
        );
        self.limit(work.moved as f64 <= needed as f64 * MOVED_MAX, format!("bytes ({what})"));
        self.limit(needed == 0 || work.off.is_some_and(|off| off.abs() <= OFF_MAX), format!("time estimate ({what})"));
        let off = work
            .off
            .filter(|_| needed > 0)
            .map_or(String::new(), |off| format!(", time estimate off by {:+.0} %", off * 100.0));
        let (moved, needed, impact) = (work.moved >> 20, needed >> 20, self.felt(what, image, baseline, &work)?);
        self.tell(format!("{what}: {moved} MiB moved ({needed} MiB needed) in {:.0} s{off}, {impact}", work.seconds()));
        Ok(())
    }
    /// Returns the total size in bytes of the replicas that are missing from the chunks' views.
    fn lacking(&mut self, lacks: Lacks<'_>) -> Result<u64> {
        let sites: BTreeMap<CsId, Site> = self.report()?.cs.into_iter().map(|c| (c.id, c.site)).collect();
        let mut bytes = 0;
        for file in std::fs::read_dir(&self.point)? {
            let op = MetaOp::Info { ino: InodeId(file?.metadata()?.ino()) };
            let ClientAnswer::Meta(MetaOutcome::Info { attr, layout, chunks, .. }) =
                self.ask(ClientOp::Meta { op, want: LeaseKind::None })?
            else {
                bail!("unexpected reply to the chunk query")
            };
            for (index, _, view) in chunks {
                let on: Vec<(CsId, &Site)> = view.members.iter().map(|m| (m.cs, &sites[&m.cs])).collect();
                bytes +=
                    lacks(&on) as u64 * (attr.size - u64::from(index) * layout.chunk_bytes()).min(layout.chunk_bytes());
            }
        }
        Ok(bytes)
    }
}
