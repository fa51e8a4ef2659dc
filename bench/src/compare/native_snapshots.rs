//! `bench native-snapshots`: what native snapshots and clones cost. Each comparison alternates between its two sides.

use super::blocks::{self, FileAccess, RunParams};
use super::snapshots::alternate;
use super::systems::ceph::Ceph;
use anyhow::{Context, Result, ensure};
use nix::unistd::Pid;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::block_client::{BlockClient, NbdClient, Request};
use testkit::figure::{self, Target};
use testkit::manual_cluster::ManualCluster;
use testkit::procfs;
use testkit::rng::Rng;
use testkit::statistics::median;
use testkit::work_dir::WorkDir;

const MIB: u64 = 1 << 20;
const BLOCK: u64 = 4096;
const CHUNK: u64 = 64 * MIB;
const TIB: u64 = 1 << 40;
const DEPTH: u16 = 16;
const FIRST_WRITES: u32 = 5000;
const READ_MIB: u64 = 256;
const READ_TIME: Duration = Duration::from_millis(500);
const SNAPSHOTS: u64 = 100;
const CLONE_DEPTH: u64 = 8;
const VOLUMES: u64 = 1000;
const GROUP: usize = 50;
const IDLE_TIME: Duration = Duration::from_secs(20);
const SERVERS: [&str; 6] = ["mds1", "mds2", "mds3", "cs1", "cs2", "cs3"];

struct Bench {
    c: ManualCluster,
    rounds: u64,
    /// The size of the volumes for first writes.
    mib: u64,
    rng: Rng,
}

pub fn run(a: &Arguments) -> Result<String> {
    let parts: [(&str, fn(&mut Bench) -> Result<String>); 7] = [
        ("creation", Bench::creation),
        ("first", Bench::first_writes),
        ("ceph", Bench::first_writes_beside_ceph),
        ("reads", Bench::reads),
        ("clones", Bench::clone_reads),
        ("many", Bench::many_volumes),
        ("space", Bench::space),
    ];
    a.validate_parts(&parts.map(|(name, _)| name))?;
    let (work_dir, mut results) = (WorkDir::create(a)?, Vec::new());
    for (name, part) in parts.into_iter().filter(|(name, _)| a.is_selected(name)) {
        let mut c =
            ManualCluster::new(&work_dir.dir().join(name), &std::env::current_exe()?.with_file_name("pstorage"))?;
        c.create(3, 3, "3:2")?;
        c.start_gateway("nbd", "nbd --socket nbd.sock")?;
        let mut bench =
            Bench { c, rounds: a.rounds.unwrap_or(5), mib: a.size.unwrap_or(1024), rng: Rng::seeded(a.seed) };
        results.push((name, part(&mut bench).inspect(|line| println!("{name}: {line}"))));
    }
    work_dir.finish(&results)
}

fn write(offset: u64) -> Request<'static> {
    Request::Write { offset, data: &[7; BLOCK as usize], fua: false }
}

/// Keeps requests in flight until `next` has no more. It gets the time since the previous reply. Returns their rate.
fn pipeline(client: &mut NbdClient, mut next: impl FnMut(Duration) -> Option<Request<'static>>) -> Result<f64> {
    let (started, mut count, mut in_flight) = (Instant::now(), 0u32, 0);
    for (tag, request) in (0..DEPTH).map_while(|tag| Some((tag, next(Duration::ZERO)?))) {
        client.submit(tag, request);
        in_flight += 1;
    }
    let mut last = Instant::now();
    while in_flight > 0 {
        let tag = client.receive()?.0;
        match next(std::mem::replace(&mut last, Instant::now()).elapsed()) {
            Some(request) => client.submit(tag, request),
            None => in_flight -= 1,
        }
        count += 1;
    }
    Ok(f64::from(count) / started.elapsed().as_secs_f64())
}

fn milliseconds(c: &ManualCluster, command: &str) -> Result<f64> {
    let started = Instant::now();
    c.ok(command).map(|_| started.elapsed().as_secs_f64() * 1000.0)
}

impl Bench {
    fn connect(&self, name: &str) -> Result<NbdClient> {
        NbdClient::connect(&self.c.path("nbd.sock"), name)
    }

    fn import(&self, name: &str, mib: u64, options: &str) -> Result<()> {
        self.c
            .sh(&format!("head -c {mib}M /dev/urandom | pstorage volume import -q {name} - --format raw {options}"))
            .map(drop)
    }

    fn uri(&self, name: &str) -> FileAccess<'static> {
        FileAccess::Nbd(format!("nbd+unix:///{name}?socket={}", self.c.path("nbd.sock").display()))
    }

    fn write_randomly(&self, client: &mut NbdClient, mib: u64, count: usize) -> Result<()> {
        let mut offsets = std::iter::repeat_with(|| self.rng.below(mib * MIB / BLOCK) * BLOCK).take(count);
        pipeline(client, |_| offsets.next().map(write))?;
        client.run(Request::Flush).map(drop)
    }

    /// Every chunk of the volume has data, and the guest writes to all of them. The times include the start of the command.
    fn creation(&mut self) -> Result<String> {
        self.c.ok(&format!("volume create large --size {TIB}"))?;
        let mut guest = self.connect("large")?;
        let mut chunks = 0..TIB / CHUNK;
        pipeline(&mut guest, |_| chunks.next().map(|chunk| write(chunk * CHUNK)))?;
        let (is_done, longest, rng) = (AtomicBool::new(false), AtomicU64::new(0), &self.rng);
        let (c, mut times) = (&self.c, [const { Vec::new() }; 4]);
        let offsets = Vec::from_iter((0..TIB / CHUNK).map(|_| rng.below(TIB / CHUNK) * CHUNK));
        std::thread::scope(|scope| {
            let mut offsets = offsets.iter().cycle();
            let (is_done, longest, guest) = (&is_done, &longest, &mut guest);
            let load = scope.spawn(move || {
                pipeline(guest, |gap| {
                    longest.fetch_max(gap.as_micros() as u64, SeqCst);
                    offsets.next().filter(|_| !is_done.load(SeqCst)).map(|offset| write(*offset))
                })
            });
            let pause_in_second = || {
                std::thread::sleep(Duration::from_secs(1));
                longest.swap(0, SeqCst) as f64 / 1000.0
            };
            let measured = (0..self.rounds * 3).try_for_each(|round| {
                pause_in_second();
                times[3].push(pause_in_second());
                times[0].push(milliseconds(c, &format!("volume snapshot large@s{round}"))?);
                times[1].push(pause_in_second());
                milliseconds(c, &format!("volume clone large@s{round} clone{round}")).map(|time| times[2].push(time))
            });
            is_done.store(true, SeqCst);
            load.join().ok().context("the guest has panicked")?.and(measured)
        })?;
        let [snapshot, pause, clone, usual] = times.map(median);
        let line = format!(
            "1 TiB under load: snapshot {snapshot:.0} ms, clone {clone:.0} ms, longest pause {pause:.0} ms ({usual:.0} ms in a \
             second without a snapshot)"
        );
        figure::report("snapshot of 1 TiB under load", snapshot, "ms", Target::AtMost(100.0));
        figure::report("clone of 1 TiB under load", clone, "ms", Target::AtMost(100.0));
        figure::report("pause of a guest at a snapshot", pause, "ms", Target::AtMost(50.0));
        Ok(line)
    }

    fn write_rate(&self, disk: &FileAccess<'_>, round: u64) -> Result<f64> {
        let run = RunParams { mib: self.mib, seconds: 0, seed: round + 1 };
        Ok(blocks::write_blocks(disk, &run, FIRST_WRITES, DEPTH.into(), &self.c.path(""))?.per_s)
    }

    fn first_writes(&mut self) -> Result<String> {
        let names = ["plain", "first"];
        names.iter().try_for_each(|name| self.import(name, self.mib, ""))?;
        let [without, with, ratio] = alternate(self.rounds * 3, |round, side| {
            if side == 1 {
                self.c.ok(&format!("volume snapshot first@s{round}"))?;
            }
            self.write_rate(&self.uri(names[side]), round)
        })?;
        figure::report("rate of first writes against no snapshot", ratio, "×", Target::AtLeast(0.7));
        Ok(format!("{with:.0} first writes/s against {without:.0} without a snapshot; ratio {ratio:.2}"))
    }

    /// Both systems acknowledge a write when it is on three disks, and get the same offsets.
    fn first_writes_beside_ceph(&mut self) -> Result<String> {
        self.import("first", self.mib, "--durability sync")?;
        let ceph = Ceph::start(&self.c.path(""), self.mib)?;
        blocks::fill(&ceph.image(), &RunParams { mib: self.mib, seconds: 0, seed: 1 }, &self.c.path(""))?;
        let disks = [ceph.image(), self.uri("first")];
        let [theirs, ours, ratio] = alternate(self.rounds, |round, side| {
            match side {
                0 => ceph.snapshot_image(&format!("s{round}"))?,
                _ => _ = self.c.ok(&format!("volume snapshot first@s{round}"))?,
            }
            self.write_rate(&disks[side], round)
        })?;
        figure::report("rate of durable first writes against Ceph RBD", ratio, "×", Target::AtLeast(5.0));
        Ok(format!("{ours:.0} durable first writes/s against {theirs:.0} of Ceph RBD; ratio {ratio:.2}"))
    }

    fn compare_reads(&self, names: [&str; 2]) -> Result<[f64; 3]> {
        let mut clients = [self.connect(names[0])?, self.connect(names[1])?];
        alternate(self.rounds * 6, |_, side| {
            let started = Instant::now();
            let read =
                || Request::Read { offset: self.rng.below(READ_MIB * MIB / BLOCK) * BLOCK, length: BLOCK as u32 };
            pipeline(&mut clients[side], |_| (started.elapsed() < READ_TIME).then(read))
        })
    }

    /// Both volumes get the same number of writes.
    fn reads(&mut self) -> Result<String> {
        let names = ["plain", "old"];
        for name in names {
            self.import(name, READ_MIB, "")?;
            let mut client = self.connect(name)?;
            for n in 0..SNAPSHOTS {
                if name == "old" {
                    self.c.ok(&format!("volume snapshot old@s{n}"))?;
                }
                self.write_randomly(&mut client, READ_MIB, 200)?;
            }
        }
        let [without, with, ratio] = self.compare_reads(names)?;
        figure::report(&format!("read rate with {SNAPSHOTS} snapshots"), ratio, "×", Target::AtLeast(0.95));
        Ok(format!("{with:.0} reads/s with {SNAPSHOTS} snapshots against {without:.0}; ratio {ratio:.2}"))
    }

    /// Each clone writes 3 % of the blocks.
    fn clone_reads(&mut self) -> Result<String> {
        ["plain", "v0"].iter().try_for_each(|name| self.import(name, READ_MIB, ""))?;
        for n in 1..=CLONE_DEPTH {
            self.c.sh(&format!("pstorage volume snapshot v{0}@base && pstorage volume clone v{0}@base v{n}", n - 1))?;
            for name in ["plain", &format!("v{n}")] {
                self.write_randomly(&mut self.connect(name)?, READ_MIB, 2000)?;
            }
        }
        let [plain, clone, ratio] = self.compare_reads(["plain", &format!("v{CLONE_DEPTH}")])?;
        figure::report(&format!("read rate of a clone {CLONE_DEPTH} deep"), ratio, "×", Target::AtLeast(0.8));
        Ok(format!("{clone:.0} reads/s of a clone {CLONE_DEPTH} deep against {plain:.0}; ratio {ratio:.2}"))
    }

    /// Returns the number of the servers' child processes, the largest memory of a metadata server in MiB, and the CPU usage of
    /// all servers in percent of one core.
    fn idle_usage(&mut self) -> Result<(usize, u64, f64)> {
        let mut pid = |name| anyhow::Ok(Pid::from_raw(self.c.process(name)?.pid().cast_signed()));
        let pids = SERVERS.into_iter().map(&mut pid).collect::<Result<Vec<_>>>()?;
        std::thread::sleep(IDLE_TIME / 2);
        let before = procfs::ticks(&pids)?;
        std::thread::sleep(IDLE_TIME);
        let cpu = (procfs::ticks(&pids)? - before) as f64 / IDLE_TIME.as_secs_f64();
        let memory = pids[..3]
            .iter()
            .filter_map(|pid| procfs::memory(*pid, "VmRSS"))
            .max()
            .context("the servers have exited")?;
        Ok((pids.iter().map(|pid| procfs::children(*pid).len()).sum(), memory >> 10, cpu))
    }

    fn many_volumes(&mut self) -> Result<String> {
        let names = Vec::from_iter((0..VOLUMES).map(|n| format!("v{n}")));
        for name in &names {
            self.c.ok(&format!("volume create {name} --size 10G"))?;
            self.connect(name)?.run(write(0))?;
        }
        let before = self.idle_usage()?;
        for (n, group) in (0..SNAPSHOTS).flat_map(|n| names.chunks(GROUP).map(move |group| (n, group))) {
            let all = Vec::from_iter(group.iter().map(|name| format!("{name}@auto-1h-20270101T{n:06}Z")));
            self.c.ok(&format!("volume snapshot {}", all.join(" ")))?;
        }
        let after = self.idle_usage()?;
        let (processes, memory) = (after.0.saturating_sub(before.0), after.1.saturating_sub(before.1));
        let line = format!(
            "{VOLUMES} volumes with {SNAPSHOTS} snapshots each: {processes} more processes, {memory} MiB more on a metadata \
             server, idle CPU of all servers {:.1} % against {:.1} %",
            after.2, before.2
        );
        figure::report("idle CPU that the snapshots add", after.2 - before.2, "%", Target::AtMost(0.5));
        ensure!(processes == 0 && memory <= 100, "{line}; the limits are no process and 100 MiB");
        Ok(line)
    }

    /// Returns the bytes that one replica of everything takes, once the servers have written back their journals.
    fn allocated(&mut self) -> Result<u64> {
        for name in &SERVERS[3..] {
            self.c.stop(name).and_then(|()| self.c.start(name))?;
        }
        self.c.wait_healthy(3, 3)?;
        std::thread::sleep(Duration::from_secs(3));
        let status = self.c.json("status")?;
        let servers = status["report"]["cs"].as_array().context("no chunk servers")?;
        Ok(servers.iter().filter_map(|server| server["allocated"].as_u64()).sum::<u64>() / 3)
    }

    /// Each snapshot is followed by random overwrites of different blocks.
    fn space(&mut self) -> Result<String> {
        const WRITES: u64 = 1000;
        self.import("volume", self.mib, "")?;
        let (before, mut client) = (self.allocated()?, self.connect("volume")?);
        let stride = self.mib * MIB / BLOCK / WRITES;
        for n in 0..self.rounds * 2 {
            self.c.ok(&format!("volume snapshot volume@s{n}"))?;
            let mut offsets = (0..WRITES).map(|write| (write * stride + self.rng.below(stride)) * BLOCK);
            pipeline(&mut client, |_| offsets.next().map(write))?;
        }
        client.run(Request::Flush)?;
        let kib = self.allocated()?.saturating_sub(before) as f64 / 1024.0 / (WRITES * self.rounds * 2) as f64;
        let line = format!("{kib:.1} KiB per replica for each overwrite of 4 KiB");
        ensure!(kib <= 8.0, "{line}; the limit is 8 KiB");
        Ok(line)
    }
}
