//! Measures exclusive volumes: the time of a forced attach after the owner's host has died, and their cost on a gateway.

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use std::time::Instant;
use testkit::arguments::Arguments;
use testkit::block_client::{BlockClient, NbdClient, Request};
use testkit::figure::{self, Target};
use testkit::manual_cluster::ManualCluster;
use testkit::procfs;
use testkit::statistics::median;
use testkit::work_dir::WorkDir;

const ROUNDS: u64 = 3;
const SIZE: u64 = 1 << 40;
const VOLUMES: u64 = 300;
const BLOCK: [u8; 4096] = [1; 4096];

const FORCE_SECONDS: Target = Target::AtMost(3.0);
const VOLUME_KIB_MAX: u64 = 1024;

/// Runs the benchmark and returns its result line. Each time is the median of `--rounds`.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&["force", "many"])?;
    let work_dir = WorkDir::create(a)?;
    let program = std::env::current_exe()?.with_file_name("pstorage");
    let mut parts = vec![];
    for part in ["force", "many"].into_iter().filter(|part| a.is_selected(part)) {
        let mut c = ManualCluster::new(&work_dir.dir().join(part), &program)?;
        c.create(3, 3, "3:2")?;
        start_gateway(&mut c, "old")?;
        let result = match part {
            "force" => measure_takeovers(&mut c, a.rounds.unwrap_or(ROUNDS)),
            _ => measure_many_volumes(&mut c),
        };
        parts.push((part, result));
    }
    work_dir.finish(&parts)
}

fn start_gateway(c: &mut ManualCluster, owner: &str) -> Result<()> {
    c.start_gateway(owner, &format!("nbd --socket {owner}.sock --owner {owner}"))
}

fn write(client: &mut NbdClient, offset: u64) -> Result<()> {
    client.run(Request::Write { offset, data: &BLOCK, fua: false }).map(drop)
}

fn measure_takeovers(c: &mut ManualCluster, rounds: u64) -> Result<String> {
    start_gateway(c, "new")?;
    let mut lines = vec![];
    for (has_leader, host) in [(false, "a follower"), (true, "the leader")] {
        let times = (0..rounds)
            .map(|round| take_over(c, &format!("v-{has_leader}-{round}"), has_leader))
            .collect::<Result<Vec<_>>>()?;
        let (attached, written): (Vec<f64>, Vec<f64>) = times.into_iter().unzip();
        let (attached, written) = (median(attached), median(written));
        lines.push(format!("host with {host}: attached after {attached:.2} s, first write after {written:.2} s"));
        figure::report(&format!("forced attach after the loss of {host}"), attached, "s", FORCE_SECONDS);
    }
    Ok(lines.join("; "))
}

/// Returns the seconds until the command has returned, and until the new owner has written. The old one has written every
/// chunk, and its host has a replica of each. It stays fenced from all later volumes with this name.
fn take_over(c: &mut ManualCluster, name: &str, has_leader: bool) -> Result<(f64, f64)> {
    c.ok(&format!("volume create {name} --size {SIZE} --access exclusive"))?;
    let chunk_size = c.json(&format!("get-attr -p /.volumes/{name}"))?["chunk-size"]
        .as_u64()
        .context("the volume has no chunk size")?;
    let mut guest = NbdClient::connect(&c.path("old.sock"), name)?;
    (0..SIZE / chunk_size).try_for_each(|chunk| write(&mut guest, chunk * chunk_size))?;
    let leader = c.json("status")?["report"]["reported_by"].as_u64().context("the cluster has no leader")?;
    let server = format!("mds{}", if has_leader { leader } else { leader % 3 + 1 });
    write(&mut guest, 0)?;
    // A dead host closes no connection.
    ["old", "cs1", &server].iter().try_for_each(|name| anyhow::Ok(c.process(name)?.signal(Signal::SIGSTOP)?))?;

    let started = Instant::now();
    c.ok(&format!("volume attach {name} --to new --force"))?;
    let attached = started.elapsed().as_secs_f64();
    // The fenced writer is this process.
    c.sh(&format!("qemu-io -f raw 'nbd+unix:///{name}?socket=new.sock' -c 'write 0 4k'"))?;
    let written = started.elapsed().as_secs_f64();

    c.kill(&format!("old cs1 {server}"))?;
    ["cs1", &server].iter().try_for_each(|name| c.start(name))?;
    start_gateway(c, "old")?;
    c.sh(&format!("pstorage volume detach {name}; pstorage volume delete {name}"))?;
    c.wait_healthy(3, 3)?;
    Ok((attached, written))
}

fn measure_many_volumes(c: &mut ManualCluster) -> Result<String> {
    (0..VOLUMES).try_for_each(|n| c.ok(&format!("volume create v{n} --size 10G --access exclusive")).map(drop))?;
    let gateway = Pid::from_raw(c.process("old")?.pid().cast_signed());
    let memory = || procfs::memory(gateway, "VmRSS").context("the gateway has exited");
    let before = memory()?;
    let mut guests =
        (0..VOLUMES).map(|n| NbdClient::connect(&c.path("old.sock"), &format!("v{n}"))).collect::<Result<Vec<_>>>()?;
    guests.iter_mut().try_for_each(|guest| write(guest, 0))?;
    let kib = memory()?.saturating_sub(before) / VOLUMES;

    for (n, is_frozen) in [(VOLUMES - 1, false), (VOLUMES - 2, true)] {
        c.process("old")?.signal(if is_frozen { Signal::SIGSTOP } else { Signal::SIGCONT })?;
        guests.iter_mut().for_each(|guest| guest.submit(0, Request::Write { offset: 0, data: &BLOCK, fua: false }));
        c.ok(&format!("volume attach v{n} --to new --force"))?;
        c.process("old")?.signal(Signal::SIGCONT)?;
        ensure!(guests.pop().is_some_and(|mut fenced| fenced.receive().is_err()), "a fenced writer has written");
        for guest in &mut guests {
            guest.receive().and_then(|_| guest.run(Request::Flush)).context("another volume has failed")?;
        }
    }
    let line = format!("{kib} KiB for each of {VOLUMES} volumes; no error on the others when two were taken by force");
    ensure!(kib <= VOLUME_KIB_MAX, "{line}; the limit is {VOLUME_KIB_MAX} KiB");
    Ok(line)
}
