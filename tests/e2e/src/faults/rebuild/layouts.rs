//! Changes the replica count, failure domain and tier of an image and many small files, and removes two servers at
//! once.

use super::image::Image;
use super::{CLIENT_HOST, Fixture, TIMEOUT};
use anyhow::{Context, Result, bail, ensure};
use client::{ClientAnswer, ClientOp};
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;
use testkit::figure::{self, Target};
use types::{CsId, InodeId};
use wire::LeaseKind;
use wire::names::{MetaOp, MetaOutcome};
use wire::server::Site;

const FILES: usize = 2000;
const MAX_MOVED_RATIO: f64 = 1.1;
/// The target for the relative error of the time estimate made after a tenth of the duration.
const MAX_ESTIMATE_ERROR: f64 = 0.25;

/// Given the servers that hold a chunk, returns how many replicas still have to be created.
type MissingReplicas<'a> = &'a dyn Fn(&[(CsId, &Site)]) -> usize;

/// Returns the content of a small file, between 8 and 128 KiB.
fn small_file_content(n: usize) -> Vec<u8> {
    (n as u64 + 1).to_le_bytes().repeat((n % 16 + 1) << 10)
}

impl Fixture {
    pub(super) fn test_layout_changes(&mut self, mib: u64) -> Result<()> {
        self.add_servers(2..CLIENT_HOST, 0)?;
        (0..FILES).try_for_each(|n| std::fs::write(self.mount_point.join(n.to_string()), small_file_content(n)))?;
        let mut image = Image::create(&self.mount_point.join("image"), mib)?;
        image.start_writers(1000);
        let set = |fx: &mut Fixture, what: &str, lacks: MissingReplicas<'_>| {
            fx.measure_change(what, &image, lacks, |fx| fx.run_command(&format!("set-attr -p -R / {what}")))
        };
        set(self, "replicas=3:2", &|on| 3 - on.len())?;
        set(self, "failure-domain=rack", &|on| {
            on.len() - on.iter().map(|s| &s.1.location).collect::<BTreeSet<_>>().len()
        })?;
        set(self, "replicas=2:1", &|_| 0)?;
        ensure!(self.missing_bytes(&|on| on.len().abs_diff(2))? == 0, "not all chunks have two replicas");

        let two: Vec<CsId> = self.report()?.cs.iter().map(|c| c.id).step_by(2).take(2).collect();
        let ids = [0, 1].map(|i| two[i].0.to_string());
        self.run_command(&format!("rm-cs {} {}", ids[0], ids[1]))?;
        self.poll_until("the drain to start", |r| r.joining > 0)?;
        self.measure("a cancelled drain", |fx| fx.run_command(&format!("rm-cs -U {} {}", ids[0], ids[1])))?;
        self.measure_change(
            "rm-cs of two servers after a cancelled attempt",
            &image,
            &|on| on.iter().filter(|s| two.contains(&s.0)).count(),
            |fx| {
                let command = fx.cluster.command(fx.hosts.host(CLIENT_HOST), &["rm-cs", "--wait", &ids[0], &ids[1]])?;
                fx.hosts.host(CLIENT_HOST).spawn("rm-cs", command)?;
                fx.poll_until("the drain to start", |r| r.joining > 0).map(drop)
            },
        )?;
        let waits = self.hosts.host(CLIENT_HOST).process("rm-cs").context("rm-cs was not started")?;
        ensure!(waits.wait(TIMEOUT)?.success(), "rm-cs --wait failed: {}", waits.output()?);

        self.add_servers([1, 3], 1)?;
        set(self, "tier=1", &|on| on.iter().filter(|s| s.1.tier != 1).count())?;
        image.stop_and_verify()?;
        self.cluster.unmount(&mut self.hosts, CLIENT_HOST)?;
        self.cluster.mount(&mut self.hosts, CLIENT_HOST, "")?;
        for n in 0..FILES {
            ensure!(
                std::fs::read(self.mount_point.join(n.to_string()))? == small_file_content(n),
                "DATA CORRUPTION in file {n}"
            );
        }
        Ok(())
    }
    /// Measures the data movement triggered by `cause` and checks that no replica is missing afterwards.
    fn measure_change(
        &mut self,
        what: &str,
        image: &Image,
        lacks: MissingReplicas<'_>,
        cause: impl FnOnce(&mut Fixture) -> Result<()>,
    ) -> Result<()> {
        let needed = self.missing_bytes(lacks)?;
        self.poll_for(Duration::from_secs(2))?;
        let baseline = self.baseline_p99(image)?;
        let work = self.measure(what, cause)?;
        ensure!(
            self.missing_bytes(lacks)? == 0,
            "{what}: all jobs have finished, but some replicas are misplaced or missing"
        );
        self.check_limit(work.moved as f64 <= needed as f64 * MAX_MOVED_RATIO, format!("bytes ({what})"));
        if needed > 0 {
            let error = work.estimate_error.map_or(f64::NAN, f64::abs);
            let target = Target::AtMost(MAX_ESTIMATE_ERROR * 100.0);
            figure::report(&format!("error of the time estimate ({what})"), error * 100.0, "%", target);
        }
        let off = work
            .estimate_error
            .filter(|_| needed > 0)
            .map_or(String::new(), |off| format!(", time estimate off by {:+.0} %", off * 100.0));
        let (moved, needed, impact) =
            (work.moved >> 20, needed >> 20, self.latency_impact(what, image, baseline, &work)?);
        self.record_result(format!(
            "{what}: {moved} MiB moved ({needed} MiB needed) in {:.0} s{off}, {impact}",
            work.seconds()
        ));
        Ok(())
    }
    /// Returns the total size in bytes of the replicas that are missing from the chunks' views.
    fn missing_bytes(&mut self, lacks: MissingReplicas<'_>) -> Result<u64> {
        let sites: BTreeMap<CsId, Site> = self.report()?.cs.into_iter().map(|c| (c.id, c.site)).collect();
        let mut bytes = 0;
        for file in std::fs::read_dir(&self.mount_point)? {
            let op = MetaOp::Info { ino: InodeId(file?.metadata()?.ino()) };
            let ClientAnswer::Meta(MetaOutcome::Info { attr, layout, chunks, .. }) =
                self.request(ClientOp::Meta { op, want: LeaseKind::None })?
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
