//! `bench snapshots`: what snapshots cost, with first writes beside those of Ceph RBD. Each comparison alternates between
//! its two sides, so that drift of the machine affects both alike.

use super::blocks::{self, FileAccess, RunParams};
use super::systems::ceph::Ceph;
use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::block_client::{BlockClient, NbdClient, Request};
use testkit::figure::{self, Target};
use testkit::manual_cluster::ManualCluster;
use testkit::product::Product;
use testkit::rng::Rng;
use testkit::snapshots::{ActiveServer, start_agents};
use testkit::statistics::median;
use testkit::work_dir::WorkDir;

const MIB: u64 = 1 << 20;
const CHUNK: u64 = 16 << 10;
const SNAPSHOTS: u64 = 64;
/// The part of a volume that the steady writes go to.
const STEADY_MIB: u64 = 64;
const STEADY_TIME: Duration = Duration::from_millis(500);
const DEPTH: u16 = 16;
/// The number of first writes after each snapshot, for each queue depth.
const FIRST_WRITES: [(u32, u32); 2] = [(1, 300), (16, 1500)];
/// In MiB per second.
const BACKUP_RATE: u32 = 100;
const BUDGET_MS: u32 = 5000;

struct Bench {
    c: ManualCluster,
    rounds: u64,
    /// The size of the volumes that are full of data.
    mib: u64,
    rng: Rng,
}

pub fn run(a: &Arguments) -> Result<String> {
    let parts: [(&str, fn(&mut Bench) -> Result<String>); 5] = [
        ("creation", Bench::creation),
        ("steady", Bench::steady_writes),
        ("failover", Bench::failover),
        ("backup", Bench::backup),
        ("first", Bench::first_writes),
    ];
    a.validate_parts(&parts.map(|(name, _)| name))?;
    let work_dir = WorkDir::create(a)?;
    let mut c = ManualCluster::new(&work_dir.dir().join("cluster"), Product::install(work_dir.dir())?.exe())?;
    c.add_mds(1, "-I --replicas 3:2")?;
    for n in 1..=3 {
        c.ok(&format!("make-cs -a {} -r cs{n} --host h{n}", c.address(1)))?;
        c.start(&format!("cs{n}"))?;
    }
    (2..=3).try_for_each(|n| c.add_mds(n, ""))?;
    c.wait_healthy(3, 3)?;
    start_agents(&mut c, BUDGET_MS)?;
    let mut bench = Bench { c, rounds: a.rounds.unwrap_or(5), mib: a.size.unwrap_or(1024), rng: Rng::seeded(a.seed) };
    let mut results = Vec::new();
    for (name, part) in parts.into_iter().filter(|(name, _)| a.is_selected(name)) {
        results.push((name, part(&mut bench).inspect(|line| println!("{name}: {line}"))));
    }
    drop(bench);
    work_dir.finish(&results)
}

/// Returns the median of each side of some pairs, and that of their ratios.
fn medians(pairs: &[[f64; 2]]) -> [f64; 3] {
    let of = |value: fn(&[f64; 2]) -> f64| median(pairs.iter().map(value));
    [of(|pair| pair[0]), of(|pair| pair[1]), of(|pair| pair[1] / pair[0])]
}

/// Measures both sides, each of them first in every other round.
pub(super) fn alternate(rounds: u64, mut measure: impl FnMut(u64, usize) -> Result<f64>) -> Result<[f64; 3]> {
    let mut pairs = vec![[0.0; 2]; rounds as usize];
    for (round, pair) in (0..).zip(&mut pairs) {
        for side in if round % 2 == 0 { [0, 1] } else { [1, 0] } {
            pair[side] = measure(round, side)?;
        }
    }
    Ok(medians(&pairs))
}

fn write(offset: u64) -> Request<'static> {
    Request::Write { offset, data: &[7; 4096], fua: false }
}

/// Writes random blocks for some time. Returns their rate, and the longest time without a reply in milliseconds.
fn write_for(client: &mut NbdClient, rng: &Rng, time: Duration) -> Result<(f64, f64)> {
    let offset = || rng.below(STEADY_MIB * MIB / 4096) * 4096;
    let (started, mut count, mut last, mut stall) = (Instant::now(), 0, Instant::now(), Duration::ZERO);
    (0..DEPTH).for_each(|tag| client.submit(tag, write(offset())));
    while started.elapsed() < time {
        let tag = client.receive()?.0;
        (count, stall, last) = (count + 1, stall.max(last.elapsed()), Instant::now());
        client.submit(tag, write(offset()));
    }
    let rate = f64::from(count) / started.elapsed().as_secs_f64();
    (0..DEPTH).try_for_each(|_| client.receive().map(drop))?;
    Ok((rate, stall.as_secs_f64() * 1000.0))
}

/// Writes the part of a volume that [`write_for`] uses, so that nothing there remains to be copied.
fn overwrite(client: &mut NbdClient) -> Result<()> {
    let data = vec![9; MIB as usize];
    (0..STEADY_MIB)
        .try_for_each(|n| client.run(Request::Write { offset: n * MIB, data: &data, fua: false }).map(drop))?;
    client.run(Request::Flush).map(drop)
}

impl Bench {
    /// Creates a volume with `mib` MiB of data, and connects to it through a gateway of its own.
    fn volume(&mut self, name: &str, mib: u64, options: &str) -> Result<NbdClient> {
        self.c
            .sh(&format!("head -c {mib}M /dev/urandom | pstorage volume import -q {name} - --format raw {options}"))?;
        self.c.start_gateway(&format!("nbd-{name}"), &format!("nbd --socket {name}.sock"))?;
        NbdClient::connect(&self.c.path(&format!("{name}.sock")), name)
    }

    /// The volumes are attached, and have an unflushed write. The large one has data in each of its gibibytes.
    fn creation(&mut self) -> Result<String> {
        let volumes = [("small", 1), ("large", 100)];
        let mut clients = Vec::new();
        for (name, gib) in volumes {
            let mut client = self.volume(name, STEADY_MIB, "")?;
            self.c.ok(&format!("volume resize {name} --size {gib}G"))?;
            (0..gib).try_for_each(|n| client.run(write(n << 30)).map(drop))?;
            clients.push(client);
        }
        let [small, large, _] = alternate(self.rounds * 5, |round, side| {
            clients[side].run(write(0))?;
            let (name, started) = (volumes[side].0, Instant::now());
            self.c.ok(&format!("volume snapshot --engine csnap {name}@s{round}"))?;
            Ok(started.elapsed().as_secs_f64() * 1000.0)
        })?;
        // The end of a command is noticed within 2 ms.
        figure::report(
            "snapshot of 100 GiB, where the target derives from 1 GiB",
            large,
            "ms",
            Target::AtMost(small * 1.05 + 2.5),
        );
        Ok(format!("{small:.1} ms on 1 GiB and {large:.1} ms on 100 GiB"))
    }

    fn steady_writes(&mut self) -> Result<String> {
        let mut clients = [self.volume("plain", STEADY_MIB, "")?, self.volume("steady", STEADY_MIB, "")?];
        for n in 0..SNAPSHOTS {
            self.c.ok(&format!("volume snapshot --engine csnap steady@s{n}"))?;
            (0..8)
                .try_for_each(|_| clients[1].run(write(self.rng.below(STEADY_MIB * MIB / CHUNK) * CHUNK)).map(drop))?;
        }
        clients.iter_mut().try_for_each(overwrite)?;
        let [without, with, ratio] =
            alternate(self.rounds * 8, |_, side| Ok(write_for(&mut clients[side], &self.rng, STEADY_TIME)?.0))?;
        figure::report(&format!("write rate with {SNAPSHOTS} snapshots"), ratio, "×", Target::AtLeast(0.9));
        Ok(format!("{without:.0} writes/s without snapshots and {with:.0} with {SNAPSHOTS}; ratio {ratio:.2}"))
    }

    /// Times a first write from the kill of its server, or from when the group has noticed that the server is frozen.
    fn failover(&mut self) -> Result<String> {
        let mut client = self.volume("failing", STEADY_MIB, "")?;
        let (c, mut longest) = (&self.c, [0.0f64; 2]);
        let [killed, frozen, _] = alternate(self.rounds, |round, side| {
            c.ok(&format!("volume snapshot --engine csnap failing@s{round}-{side}"))?;
            let old = ActiveServer::find(c, "failing", 0, 3)?;
            let members = format!(
                "group members csnap/{}",
                c.json("csnap status failing")?["stores"][0]["id"].as_str().context("no store")?
            );
            // The successor has a journal to replay.
            (1..50).try_for_each(|chunk| client.run(write(chunk * CHUNK)).map(drop))?;
            let mut detected = Instant::now();
            old.signal([Signal::SIGKILL, Signal::SIGSTOP][side])?;
            let written = std::thread::scope(|scope| {
                let writer = scope.spawn(|| client.run(write(0)).map(|_| Instant::now()));
                // The last query that still lists the server began before the detection.
                while side == 1 && !writer.is_finished() {
                    let (asked, group) = (Instant::now(), c.json(&members)?);
                    let all = group["members"].as_array().context("no members")?;
                    if all.iter().all(|member| member["pid"] != old.pid.as_raw()) {
                        break;
                    }
                    detected = asked;
                    std::thread::sleep(Duration::from_millis(20));
                }
                writer.join().ok().context("the writer has panicked")?
            });
            _ = old.signal(Signal::SIGCONT);
            let time = written?.duration_since(detected).as_secs_f64() * 1000.0;
            longest[side] = longest[side].max(time);
            ActiveServer::find(c, "failing", old.epoch, 3).map(|_| time)
        })?;
        let line = format!(
            "a first write completes {killed:.0} ms (at most {:.0}) after its server is killed, and {frozen:.0} ms (at most \
             {:.0}) after a frozen one is detected",
            longest[0], longest[1]
        );
        figure::report("first write after a failover", longest[0].max(longest[1]), "ms", Target::AtMost(1000.0));
        Ok(line)
    }

    /// Another gateway reads the part of a snapshot that is still in the origin. It has no target.
    fn backup(&mut self) -> Result<String> {
        let mut writer = self.volume("busy", 2 * STEADY_MIB, "")?;
        self.c.ok("volume snapshot --engine csnap busy@backup")?;
        overwrite(&mut writer)?;
        self.c.start_gateway("nbd-backup", "--node b nbd --socket backup.sock")?;
        let mut reader = NbdClient::connect(&self.c.path("backup.sock"), "busy@backup")?;
        let (mut speeds, mut stalls) = (Vec::new(), Vec::new());
        let [alone, beside, ratio] = alternate(self.rounds * 2, |_, side| {
            let (is_done, started) = (AtomicBool::new(side == 0), Instant::now());
            std::thread::scope(|scope| {
                let backup = scope.spawn(|| {
                    let mut count = 0;
                    while !is_done.load(SeqCst) {
                        let offset = (STEADY_MIB + u64::from(count) % STEADY_MIB) * MIB;
                        reader.run(Request::Read { offset, length: MIB as u32 })?;
                        count += 1;
                        std::thread::sleep(
                            (Duration::from_secs(1) * count / BACKUP_RATE).saturating_sub(started.elapsed()),
                        );
                    }
                    anyhow::Ok(f64::from(count) / started.elapsed().as_secs_f64())
                });
                let written = write_for(&mut writer, &self.rng, 2 * STEADY_TIME);
                is_done.store(true, SeqCst);
                let (speed, (rate, stall)) = (backup.join().ok().context("the reader has panicked")??, written?);
                if side == 1 {
                    speeds.push(speed);
                    stalls.push(stall);
                }
                Ok(rate)
            })
        })?;
        let (speed, stall) = (median(speeds), median(stalls));
        let line = format!(
            "{alone:.0} writes/s alone and {beside:.0} beside a backup at {speed:.0} MiB/s; ratio {ratio:.2}; longest stall in a \
             second {stall:.0} ms"
        );
        Ok(line)
    }

    /// Both systems acknowledge a write when it is on three disks, and get the same offsets.
    fn first_writes(&mut self) -> Result<String> {
        let (mib, scratch) = (self.mib, self.c.path(""));
        drop(self.volume("first", mib, "--durability sync")?);
        let ceph = Ceph::start(&scratch, mib)?;
        blocks::fill(&ceph.image(), &RunParams { mib, seconds: 0, seed: 1 }, &scratch)?;
        let disks = [
            ceph.image(),
            FileAccess::Nbd(format!("nbd+unix:///first?socket={}", self.c.path("first.sock").display())),
        ];
        let mut lines = Vec::new();
        for (depth, count) in FIRST_WRITES {
            let [theirs, ours, ratio] = alternate(self.rounds, |round, side| {
                let name = format!("s{depth}-{round}");
                match side {
                    0 => ceph.snapshot_image(&name)?,
                    _ => _ = self.c.ok(&format!("volume snapshot --engine csnap first@{name}"))?,
                }
                let run = RunParams { mib, seconds: 0, seed: round + 1 };
                Ok(blocks::write_blocks(&disks[side], &run, count, depth, &scratch)?.per_s)
            })?;
            lines.push(format!("{ours:.0}/s against {theirs:.0} of Ceph RBD at depth {depth}, ratio {ratio:.2}"));
            figure::report(
                &format!("rate of first writes against Ceph RBD at depth {depth}"),
                ratio,
                "×",
                Target::AtLeast(1.0),
            );
        }
        ensure!(
            self.c.json("status")?["report"]["degraded"] == 0,
            "the cluster was degraded, and so had less to write"
        );
        Ok(lines.join("; "))
    }
}
