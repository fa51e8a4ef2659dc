//! A model test of native snapshots and clones, while three chunk servers are killed in turn and one is replaced.

mod image;
mod volumes;

pub use image::{dirty_ranges, uri};
pub use volumes::{command, is_transient};

use crate::manual_cluster::ManualCluster;
use crate::snapshots::{Expected, Writer};
use anyhow::Result;
use std::collections::VecDeque;
use std::time::{Duration, Instant};
use volumes::{Operation, SIZE, Volumes};

/// The longest time from one kill to the next.
const ROUND_MAX: Duration = Duration::from_secs(20);
/// The part of the volume `busy` that is written all the time, also while its snapshots are taken.
const BUSY_BYTES: usize = 2 << 20;
const BUSY_PAUSE: Duration = Duration::from_millis(20);
const BUSY_SNAPSHOTS: usize = 2;

struct Test<'a> {
    c: &'a mut ManualCluster,
    volumes: Volumes,
    writer: Writer,
    busy_snapshots: VecDeque<(String, Expected)>,
    busy_taken: u64,
}

impl Test<'_> {
    /// Applies the `first` operations, and then random ones until the time is up.
    fn work(&mut self, first: &[Operation], time: Duration) -> Result<()> {
        let started = Instant::now();
        self.snapshot_busy_volume()?;
        first.iter().try_for_each(|operation| self.volumes.apply(self.c, *operation))?;
        while started.elapsed() < time {
            self.volumes.apply(self.c, self.volumes.random_operation())?;
        }
        Ok(())
    }

    fn snapshot_busy_volume(&mut self) -> Result<()> {
        self.busy_taken += 1;
        let name = format!("busy@s{}", self.busy_taken);
        let expected = self.writer.around(|| command(self.c, &format!("volume snapshot {name}")))?;
        self.busy_snapshots.push_back((name, expected));
        self.verify_busy_snapshots()?;
        if self.busy_snapshots.len() > BUSY_SNAPSHOTS
            && let Some((name, _)) = self.busy_snapshots.pop_front()
        {
            command(self.c, &format!("volume delete {name}"))?;
        }
        Ok(())
    }

    fn verify_busy_snapshots(&mut self) -> Result<()> {
        let socket = self.c.path("nbd.sock");
        self.busy_snapshots.iter_mut().try_for_each(|(name, expected)| expected.verify(&socket, name))
    }
}

/// Runs for about `duration` on a cluster without servers, but applies every operation and kills every server at least once.
pub fn run(c: &mut ManualCluster, seed: u64, duration: Duration) -> Result<String> {
    use Operation::*;
    const FIRST: [&[Operation]; 3] =
        [&[Snapshot, Clone], &[Snapshot, Rollback, Flatten], &[Clone, DeleteSnapshot, DeleteVolume]];
    [("nbdcopy", "libnbd-bin"), ("nbdinfo", "libnbd-bin")]
        .iter()
        .try_for_each(|(tool, package)| crate::tools::require_program(tool, package))?;
    c.create(1, 3, "3:2")?;
    c.ok(&format!("volume create busy --size {SIZE}"))?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    let (writer, volumes) =
        (Writer::start(&c.path("nbd.sock"), "busy", BUSY_BYTES, BUSY_PAUSE)?, Volumes::create(c, seed)?);
    let mut test = Test { c, volumes, writer, busy_snapshots: VecDeque::new(), busy_taken: 0 };
    let (started, half_round) = (Instant::now(), ROUND_MAX.min(duration / 5) / 2);
    let (mut servers, mut kills, mut is_replaced) = (["cs1", "cs2", "cs3"], 0, false);
    test.work(&[Write, Snapshot, Write], Duration::ZERO)?;
    while !is_replaced || started.elapsed() < duration {
        let victim = &mut servers[kills % FIRST.len()];
        test.volumes.write_during(test.c, |c| c.kill(victim))?;
        test.work(FIRST.get(kills).unwrap_or(&&[][..]), half_round)?;
        kills += 1;
        if !is_replaced && kills >= FIRST.len() && started.elapsed() >= duration / 2 {
            test.c.add_cs(4)?;
            test.c.ok(&format!("rm-cs {}", test.c.id(victim)?))?;
            (*victim, is_replaced) = ("cs4", true);
        } else {
            test.c.start(victim)?;
        }
        test.work(&[], half_round)?;
        test.c.wait_healthy(1, 3)?;
    }
    // This moves more of the reads to the replacement.
    test.c.kill(servers.iter().find(|name| **name != "cs4").unwrap_or(&"cs1"))?;
    test.volumes.verify_all(test.c)?;
    test.verify_busy_snapshots()?;
    let (writes, mut expected) = test.writer.finish()?;
    expected.verify(&test.c.path("nbd.sock"), "busy")?;
    Ok(format!(
        "{:?}, and {} snapshots during {writes} writes, match the model after {kills} kills and a replacement",
        test.volumes.counts, test.busy_taken
    ))
}
