//! A mount creates files in order, and is killed together with a power loss on all hosts. The names that remain must be a
//! prefix. It includes everything up to the last fsync, and without `metadata=writeback` every name.

use super::{Fixture, HEALTHY_TIMEOUT};
use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use testkit::extra_mount::ExtraMount;
use testkit::power_loss_cluster::PowerLossCluster;

const FILES: u64 = 150;

/// Every second file is too large for inline data.
fn content(number: u64) -> Vec<u8> {
    number.to_le_bytes().repeat(if number % 2 == 1 { 1000 } else { 30 })
}

impl Fixture {
    pub(super) fn run_mount_round(&mut self, dir: &Path, options: &str) -> Result<String> {
        self.round += 1;
        let point = |when: &str| dir.join(format!("{when}-{}-{}", self.sync, self.round));
        let (before, after, top) = (point("before"), point("after"), format!("tree{}", self.round));
        let mount = ExtraMount::mount(self.machines.dev(), options, &before)?;
        fs::create_dir(before.join(&top))?;
        let synced = [self.rng.below(FILES / 2), FILES / 2 + self.rng.below(FILES / 2)];
        for number in 0..FILES {
            let mut file = File::create(before.join(&top).join(number.to_string()))?;
            file.write_all(&content(number))?;
            if synced.contains(&number) {
                file.sync_all()?;
            }
        }
        kill(Pid::from_raw(mount.pid().context("the mount has no process")?.cast_signed()), Signal::SIGKILL)?;
        self.machines.power_loss(&PowerLossCluster::all())?;
        drop(mount);
        self.machines.start_all()?;
        self.machines.dev().wait_healthy(HEALTHY_TIMEOUT)?;

        let mount = ExtraMount::mount(self.machines.dev(), options, &after)?;
        let number_of = |entry: std::io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().parse()?);
        let found = fs::read_dir(after.join(&top))?.map(number_of).collect::<Result<BTreeSet<u64>>>()?;
        let (count, least) =
            (found.len() as u64, if options.contains("metadata=writeback") { synced[1] + 1 } else { FILES });
        ensure!(found.iter().copied().eq(0..count), "the remaining files are not a prefix: {found:?}");
        ensure!(count >= least, "only {count} files remain, but {least} were durable");
        for number in found {
            let data = fs::read(after.join(&top).join(number.to_string()))?;
            let may_be_lost = data.is_empty() && !synced.contains(&number);
            ensure!(data == content(number) || may_be_lost, "file {number} has {} wrong bytes", data.len());
        }
        mount.unmount()?;
        Ok(format!("{count} of {FILES} files remain, of which {least} had to"))
    }
}
