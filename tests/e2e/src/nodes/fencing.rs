//! A host is frozen while it writes, fenced, and thawed. Once `node fence` has returned, no byte of its file may change.
//!
//! The trials alternate between a host with servers, whose own chunk server still receives its last writes, and one
//! without. They write directly, through the page cache, or through a write proxy. In half of them the fence is lifted
//! before the thaw. At the end, a scrub must find that all replicas agree.

use super::{Fixture, POLL_INTERVAL, TIMEOUT, cluster_name};
use anyhow::{Context, Result, ensure};
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::hosts::{Cluster, Fio, HostOptions, Hosts};
use testkit::process::wait_until;
use testkit::product::Product;
use testkit::rng::Rng;
use testkit::statistics::{median, percentile};
use testkit::tools;
use testkit::work_dir::WorkDir;

const TRIALS: u64 = 50;
const VICTIMS: [usize; 2] = [3, 4];
/// Fences the victim, and reads its file through a mount that caches nothing.
const OBSERVER: usize = 5;
/// The victim writes the first half of the file, which has twice this size.
const HALF_MIB: u64 = 2;
/// Every write carries new random data, so that one that lands late changes the file.
const LOAD: &str = "--rw=randwrite --bsrange=4k-128k --refill_buffers --randrepeat=0 --time_based --fallocate=none";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Writes {
    Direct,
    Buffered,
    /// The observer writes the other half of the file, so a write proxy serves both.
    Shared,
}

#[derive(Clone, Copy, Debug)]
struct Trial {
    number: u64,
    victim: usize,
    writes: Writes,
    unfences_first: bool,
}

struct Outcome {
    fence_time: Duration,
    /// The bytes in the victim's sockets when it was frozen.
    queued: u64,
}

/// Runs the test and returns its result line. `--rounds` is the number of trials.
pub fn run(a: &Arguments) -> Result<String> {
    tools::require_program("fio", "fio")?;
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let mut hosts = Hosts::with_two_networks(&work_dir.dir().join("hosts"), OBSERVER, &HostOptions::default())?;
    let cluster = Cluster::create_multihomed(&mut hosts, &product, &cluster_name())?;
    let mut fx = Fixture { hosts, cluster };
    VICTIMS.into_iter().try_for_each(|host| fx.start_agent(host))?;
    let file = fx.cluster.mount(&mut fx.hosts, OBSERVER, "cache=none")?.join("file");
    fx.sh(OBSERVER, &format!("dd if=/dev/zero of={} bs=1M count={} conv=fsync", file.display(), 2 * HALF_MIB))?;
    let (rng, mut outcomes) = (Rng::seeded(a.seed), vec![]);
    for number in 0..a.rounds.unwrap_or(TRIALS) {
        let writes = [Writes::Direct, Writes::Buffered, Writes::Shared][number as usize % 3];
        let trial = Trial { number, victim: VICTIMS[number as usize % 2], writes, unfences_first: number / 6 % 2 == 1 };
        outcomes.push(run_trial(&mut fx, trial, &rng).with_context(|| format!("{trial:?}"))?);
    }
    let scrub = fx.run(OBSERVER, "scrub /file --json")?;
    let kinds = "copies-differ,copy-given-up,mended,lost";
    let corruption = fx.run(OBSERVER, &format!("get-event --kind {kinds} --json"))?;
    ensure!(corruption.trim().is_empty(), "the replicas differed: {corruption} {scrub}");
    fx.cluster.unmount(&mut fx.hosts, OBSERVER)?;
    drop(fx);
    let (trials, queued) = (outcomes.len(), outcomes.iter().filter(|o| o.queued >= 4096).count());
    ensure!(3 * queued >= trials, "only {queued} of {trials} trials had writes in the victim's sockets");
    let fence_times = || outcomes.iter().map(|outcome| outcome.fence_time.as_secs_f64());
    let median = median(fence_times());
    let longest = percentile(fence_times(), 100);
    work_dir.remove()?;
    Ok(format!(
        "no byte changed in {trials} trials, {queued} of them with writes in the victim's sockets; `node fence` took \
         {median:.2} s in the median and at most {longest:.2} s"
    ))
}

/// Reads the victim's half of the file on the observer.
fn digest(fx: &mut Fixture) -> Result<String> {
    let (file, copy) = (fx.cluster.point().join("file"), fx.hosts.dir().join("copy"));
    let read = format!("dd if={} of={} bs=1M count={HALF_MIB} iflag=fullblock", file.display(), copy.display());
    fx.sh(OBSERVER, &format!("{read} && sha256sum {}", copy.display()))
}

/// The bytes that a host has written to its TCP sockets and that are not acknowledged. It also works on a frozen host.
fn queued_bytes(fx: &mut Fixture, host: usize) -> Result<u64> {
    let init = fx.hosts.host(host).namespaces()?.init_pid();
    let table = std::fs::read_to_string(format!("/proc/{init}/net/tcp"))?;
    let queue = |line: &str| u64::from_str_radix(line.split_whitespace().nth(4)?.split_once(':')?.0, 16).ok();
    Ok(table.lines().filter_map(queue).sum())
}

/// The bytes that a host has sent on all its interfaces.
fn sent_bytes(fx: &mut Fixture, host: usize) -> Result<u64> {
    let init = fx.hosts.host(host).namespaces()?.init_pid();
    let table = std::fs::read_to_string(format!("/proc/{init}/net/dev"))?;
    Ok(table.lines().filter_map(|line| line.split_once(':')?.1.split_whitespace().nth(8)?.parse::<u64>().ok()).sum())
}

fn run_trial(fx: &mut Fixture, trial: Trial, rng: &Rng) -> Result<Outcome> {
    let Trial { number, victim, writes, unfences_first } = trial;
    let initial = digest(fx)?;
    let options = if writes == Writes::Shared { "cache=none" } else { "" };
    let file = fx.cluster.mount(&mut fx.hosts, victim, options)?.join("file");
    let engine = match writes {
        Writes::Buffered => "--direct=0 --ioengine=psync --fsync=32",
        Writes::Direct | Writes::Shared => "--ioengine=libaio --iodepth=16",
    };
    let job = format!("trial{number}");
    let load = format!("{LOAD} {engine} --size={HALF_MIB}m --runtime=600 --rate_iops=300");
    let is_writing_from = sent_bytes(fx, victim)? + ((4 * HALF_MIB) << 20);
    let writer = Fio::start(fx.hosts.host(victim), &job, &file, &load)?;
    wait_until("the victim to write", TIMEOUT, || sent_bytes(fx, victim).is_ok_and(|sent| sent >= is_writing_from))?;
    let load = format!("{LOAD} --offset={HALF_MIB}m --size={HALF_MIB}m --runtime=3 --rate_iops=100");
    let neighbour = (writes == Writes::Shared).then(|| Fio::start(fx.hosts.host(OBSERVER), &job, &file, &load));
    std::thread::sleep(Duration::from_millis(rng.below(300) + if neighbour.is_some() { 1000 } else { 0 }));
    writer.ensure_running(fx.hosts.host(victim))?;

    // The host writes on for a moment after it is cut off, so that its sockets hold writes.
    fx.hosts.isolate(victim)?;
    std::thread::sleep(Duration::from_millis(rng.below(150)));
    fx.hosts.freeze(victim)?;
    let (queued, started) = (queued_bytes(fx, victim)?, Instant::now());
    fx.run(OBSERVER, &format!("node fence host{victim}"))?;
    let fence_time = started.elapsed();
    let fenced = digest(fx)?;
    ensure!(fenced != initial, "the victim wrote nothing before it was frozen");
    neighbour.transpose()?.map(|job| job.wait(fx.hosts.host(OBSERVER))).transpose()?;

    let unfence = format!("node unfence host{victim}");
    if unfences_first {
        fx.run(OBSERVER, &unfence)?;
    }
    fx.hosts.thaw(victim)?;
    ensure!(!fx.wait_for_exit(victim, &format!("fio-{job}"))?, "the victim's writes did not fail");
    // Its kernel retransmits the queued writes, also after the mount has exited.
    wait_until("the victim's sockets to drain", TIMEOUT, || queued_bytes(fx, victim).is_ok_and(|bytes| bytes < 4096))?;
    std::thread::sleep(POLL_INTERVAL);
    ensure!(digest(fx)? == fenced, "the file changed after the thaw");
    fx.clear_mount(victim)?;
    if !unfences_first {
        fx.run(OBSERVER, &unfence)?;
    }
    fx.wait_online(OBSERVER, victim)?;
    fx.cluster.wait_healthy(&mut fx.hosts, OBSERVER)?;
    ensure!(digest(fx)? == fenced, "the file changed when the victim's chunk server rejoined");
    Ok(Outcome { fence_time, queued })
}
