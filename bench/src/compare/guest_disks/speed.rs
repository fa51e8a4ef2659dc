//! `bench volume-speed`: a volume beside Vitastor and an earlier release, thin volumes in long runs, and the cost of doing nothing.

use super::peers::VitastorStore;
use super::pstorage::Pstorage;
use super::store::Store;
use super::{DEFAULT_MIB, DEPTH, in_new_directory};
use crate::compare::blocks::{self, BlockLoad, RunParams};
use crate::compare::interrupt;
use crate::compare::systems::vitastor;
use anyhow::{Context, Result};
use nix::unistd::Pid;
use std::path::Path;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::figure::{self, Target};
use testkit::procfs;
use testkit::statistics::median;
use testkit::work_dir::WorkDir;

/// The end of `--help`.
pub const HELP: &str = "\
The load is from fio over NBD, to an exclusive volume with three replicas. --program names the binary of an earlier release.

Parts for --only:
  requests  Six kinds of reads and writes for 5 s each, in turns with that release and with Vitastor, if it is installed.
  thin      Random 4 KiB writes for 60 s to a fully written volume, to one with a new snapshot, to a thin clone with a
            snapshot, and to an empty volume of 100 times the size.
  idle      The CPU time of the servers and the gateway during 60 s without requests, beside that release.

--size is the size of a volume, 1024 by default. --seconds is the duration of each run.
--rounds is 3 by default for `requests`, and 1 for `thin`.";

const VOLUME: &str = "guest";
/// A chunk server merges its journal after one or two seconds without writes. That work belongs to the run before.
const MERGE_DELAY: Duration = Duration::from_millis(2500);

const fn load(pattern: &'static str, bytes: u64, depth: u32, fsync: u32) -> BlockLoad {
    BlockLoad { pattern, bytes, depth, writers: 1, fsync, direct: true, cached: false, own_files: false }
}

const SMALL_WRITES: BlockLoad = load("randwrite", 4096, DEPTH, 0);

struct Work {
    title: &'static str,
    load: BlockLoad,
    against_vitastor: f64,
    /// The target for the CPU time against the earlier release.
    cpu_time: Option<f64>,
}

const WORK: [Work; 6] = [
    Work { title: "4 KiB write, depth 32", load: SMALL_WRITES, against_vitastor: 2.0, cpu_time: Some(0.5) },
    Work {
        title: "4 KiB write and flush, depth 1",
        load: load("randwrite", 4096, 1, 1),
        against_vitastor: 2.0,
        cpu_time: None,
    },
    Work {
        title: "1 MiB write, depth 4",
        load: load("randwrite", 1 << 20, 4, 0),
        against_vitastor: 2.0,
        cpu_time: None,
    },
    Work { title: "1 MiB read, depth 4", load: load("randread", 1 << 20, 4, 0), against_vitastor: 1.0, cpu_time: None },
    Work { title: "4 KiB read, depth 1", load: load("randread", 4096, 1, 0), against_vitastor: 1.0, cpu_time: None },
    Work {
        title: "4 KiB read, depth 32",
        load: load("randread", 4096, DEPTH, 0),
        against_vitastor: 1.0,
        cpu_time: None,
    },
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum System {
    ThisBuild,
    EarlierRelease,
    Vitastor,
}

#[derive(Clone, Copy)]
struct Sample {
    per_s: f64,
    /// Per request, in the servers and the gateway. Vitastor's client runs within fio, and is left out.
    cpu_us: f64,
}

pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&["requests", "thin", "idle"])?;
    interrupt::install_handlers()?;
    let (work_dir, mut parts) = (WorkDir::create(a)?, Vec::new());
    type Part = fn(&Arguments, &Path) -> Result<String>;
    for (name, measure) in [("requests", requests as Part), ("thin", thin), ("idle", idle)] {
        if a.is_selected(name) {
            let dir = work_dir.dir().join(name);
            parts.push((name, in_new_directory(&dir, || measure(a, &dir))));
            interrupt::check()?;
        }
    }
    work_dir.finish(&parts)
}

/// Starts a cluster whose volumes are exclusive, as they are after `init`.
fn start(program: Option<&Path>, dir: &Path) -> Result<Pstorage> {
    let store = match program {
        Some(program) => Pstorage::start_program(&std::path::absolute(program)?, &dir.join("earlier"), "flush")?,
        None => Pstorage::start(&dir.join("pstorage"), "flush")?,
    };
    store.cluster.ok("config set volume.access=exclusive")?;
    Ok(store)
}

fn create_full(store: &mut dyn Store, volume: &str, run: &RunParams, dir: &Path) -> Result<()> {
    store.create(volume, run.mib)?;
    blocks::fill(&store.access(volume), run, dir)
}

fn cpu_seconds(processes: &[Pid]) -> Result<f64> {
    let per_second = nix::unistd::sysconf(nix::unistd::SysconfVar::CLK_TCK)?.context("the tick rate is unknown")?;
    Ok(procfs::ticks(processes)? as f64 / per_second as f64)
}

fn sample(store: &mut dyn Store, volume: &str, load: &BlockLoad, run: &RunParams, dir: &Path) -> Result<Sample> {
    interrupt::check()?;
    let processes = store.processes()?;
    let before = cpu_seconds(&processes)?;
    let result = load.run(&store.access(volume), run, dir)?;
    if load.pattern.contains("write") {
        std::thread::sleep(MERGE_DELAY);
        store.check_replicas()?;
        store.settle()?;
    }
    let cpu_us = (cpu_seconds(&processes)? - before) * 1e6 / result.count as f64;
    Ok(Sample { per_s: result.per_s, cpu_us })
}

/// Returns the median of the ratios within each round.
fn ratio(ours: &[Sample], other: &[Sample], value: fn(&Sample) -> f64) -> f64 {
    median(ours.iter().zip(other).map(|(ours, other)| value(ours) / value(other)))
}

fn requests(a: &Arguments, dir: &Path) -> Result<String> {
    let mut run = RunParams { mib: a.size.unwrap_or(DEFAULT_MIB), seconds: a.seconds.unwrap_or(5), seed: a.seed };
    let mut stores: Vec<(System, Box<dyn Store>)> = vec![(System::ThisBuild, Box::new(start(None, dir)?))];
    if let Some(program) = &a.program {
        stores.push((System::EarlierRelease, Box::new(start(Some(program), dir)?)));
    }
    match vitastor::find_monitor() {
        Ok(_) => stores.push((System::Vitastor, Box::new(VitastorStore::start(dir, run.mib)?))),
        Err(why) => println!("Vitastor is not measured: {why}"),
    }
    for (_, store) in &mut stores {
        create_full(&mut **store, VOLUME, &run, dir)?;
        store.settle()?;
    }
    let mut summary = Vec::new();
    for work in &WORK {
        let mut samples = vec![Vec::new(); stores.len()];
        for round in 0..a.rounds.unwrap_or(3) as usize {
            run.seed += 1;
            for at in (0..stores.len()).map(|turn| (turn + round) % samples.len()).collect::<Vec<_>>() {
                let (system, store) = &mut stores[at];
                let sample = sample(&mut **store, VOLUME, &work.load, &run, dir)?;
                println!(
                    "round {}, {}, {system:?}: {:.0}/s, {:.0} µs of CPU",
                    round + 1,
                    work.title,
                    sample.per_s,
                    sample.cpu_us
                );
                samples[at].push(sample);
            }
        }
        for ((system, _), other) in stores.iter().zip(&samples) {
            report(work, *system, &samples[0], other);
        }
        summary.push(format!("{}: {:.0}/s", work.title, median(samples[0].iter().map(|sample| sample.per_s))));
    }
    Ok(summary.join("; "))
}

fn report(work: &Work, system: System, ours: &[Sample], other: &[Sample]) {
    let (title, rate) = (work.title, ratio(ours, other, |sample| sample.per_s));
    let per_s = median(other.iter().map(|sample| sample.per_s));
    let cpu_us = median(other.iter().map(|sample| sample.cpu_us));
    println!("median, {title}, {system:?}: {per_s:.0}/s, {cpu_us:.0} µs of CPU");
    match system {
        System::ThisBuild => {}
        System::Vitastor => {
            figure::report(&format!("{title}, against Vitastor"), rate, "×", Target::AtLeast(work.against_vitastor));
        }
        System::EarlierRelease => {
            figure::report(&format!("{title}, against the earlier release"), rate, "×", Target::AtLeast(0.95));
            if let Some(target) = work.cpu_time {
                let cpu = ratio(ours, other, |sample| sample.cpu_us);
                figure::report(
                    &format!("{title}, CPU time against the earlier release"),
                    cpu,
                    "×",
                    Target::AtMost(target),
                );
            }
        }
    }
}

/// Returns the rates of the fully written volume and of the three others.
fn thin_round(run: &RunParams, dir: &Path) -> Result<[f64; 4]> {
    let store = &mut start(None, dir)?;
    let measure = |store: &mut Pstorage, volume, mib| {
        store.settle()?;
        sample(store, volume, &SMALL_WRITES, &RunParams { mib, ..*run }, dir).map(|sample| sample.per_s)
    };
    create_full(store, VOLUME, run, dir)?;
    let full = measure(store, VOLUME, run.mib)?;
    store.snapshot(VOLUME)?;
    let after_snapshot = measure(store, VOLUME, run.mib)?;

    store.create("template", run.mib)?;
    blocks::fill(&store.access("template"), &RunParams { mib: run.mib.div_ceil(2), ..*run }, dir)?;
    store.snapshot("template")?;
    store.clone_snapshot("template", "clone", run.mib)?;
    let a_quarter = u32::try_from(run.mib * 64)?;
    blocks::write_blocks(&store.access("clone"), &RunParams { seconds: 0, ..*run }, a_quarter, DEPTH, dir)?;
    store.snapshot("clone")?;
    let clone = measure(store, "clone", run.mib)?;

    store.create("large", 100 * run.mib)?;
    Ok([full, after_snapshot, clone, measure(store, "large", 100 * run.mib)?])
}

fn thin(a: &Arguments, dir: &Path) -> Result<String> {
    let (mib, seconds) = (a.size.unwrap_or(DEFAULT_MIB), a.seconds.unwrap_or(60));
    let mut rounds = Vec::new();
    for round in 0..a.rounds.unwrap_or(1) {
        let (run, dir) = (RunParams { mib, seconds, seed: a.seed + round }, dir.join(format!("round{round}")));
        rounds.push(in_new_directory(&dir, || thin_round(&run, &dir))?);
    }
    let mut summary = Vec::new();
    for (at, title) in
        ["fully written", "after a snapshot", "thin clone with a snapshot", "large and empty"].iter().enumerate()
    {
        summary.push(format!("{title}: {:.0}/s", median(rounds.iter().map(|rates| rates[at]))));
        if at > 0 {
            let ratio = median(rounds.iter().map(|rates| rates[at] / rates[0]));
            figure::report(&format!("writes, {title}, against fully written"), ratio, "×", Target::AtLeast(0.8));
        }
    }
    Ok(summary.join("; "))
}

fn idle(a: &Arguments, dir: &Path) -> Result<String> {
    let run = RunParams { mib: 64, seconds: a.seconds.unwrap_or(60), seed: a.seed };
    let programs = [None].into_iter().chain(a.program.as_deref().map(Some));
    let mut stores = programs.map(|program| start(program, dir)).collect::<Result<Vec<_>>>()?;
    let mut processes = Vec::new();
    for store in &mut stores {
        create_full(store, VOLUME, &run, dir)?;
        store.settle()?;
        processes.push(store.processes()?);
    }
    std::thread::sleep(4 * MERGE_DELAY);
    let used = || processes.iter().map(|each| cpu_seconds(each)).collect::<Result<Vec<_>>>();
    let before = used()?;
    std::thread::sleep(Duration::from_secs(run.seconds));
    let percent =
        Vec::from_iter(used()?.iter().zip(before).map(|(now, before)| 100.0 * (now - before) / run.seconds as f64));
    let mut summary = format!("{:.2} % of a CPU", percent[0]);
    if let Some(earlier) = percent.get(1) {
        figure::report("idle CPU time against the earlier release", percent[0] / earlier, "×", Target::AtMost(0.5));
        summary += &format!(", and {earlier:.2} % for the earlier release");
    }
    Ok(summary)
}
