//! A virtual machine boots from an image on the mount, and moves to another host while fio writes and verifies inside.

use super::qmp::Monitor;
use super::{FROM, Ground, PATIENCE, TO};
use anyhow::{Context, Result, ensure};
use serde_json::json;
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use testkit::hosts::address;
use testkit::process::wait_until;
use testkit::tools;

const QEMU: &str = "qemu-system-x86_64";
/// No multiple of 256 KiB. With one, QEMU 7.2 collects changed pages by a shorter way that misses writes of an emulated processor,
/// and the guest may arrive with stale memory.
const MEMORY: &str = "262152k";
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Between two looks at what the guest has done.
const LOOK: Duration = Duration::from_millis(20);
/// The guest's fio reads its writes back after so many.
const BACKLOG: u64 = 512;
/// What the second host may receive beside the guest's memory: a quarter of what the image holds.
const BESIDE_MAX: u64 = 24 << 20;

/// Its disk at the end, twice what it began with.
const GROWN: u64 = 1 << 30;

/// One QEMU process.
struct Machine {
    monitor: Monitor,
    /// Its sockets and the log of its console, but for the extension.
    files: PathBuf,
}

impl Machine {
    fn start(g: &mut Ground, host: usize, format: &str, more: &[&str]) -> Result<Machine> {
        let files = g.dir.join(format!("{format}{host}"));
        let (stem, point) = (files.display(), g.cluster.point());
        let mut c = g.hosts.host(host).command(QEMU)?;
        c.args("-accel tcg -nodefaults -display none -no-reboot -serial chardev:console".split(' ')).args(more);
        c.args(["-m", MEMORY]);
        c.arg("-kernel").arg(point.join("guest.kernel")).arg("-initrd").arg(point.join("guest.initrd"));
        c.args(["-append", "console=ttyS0 quiet panic=-1 mitigations=off no_timer_check cryptomgr.notests"]);
        c.args(["-drive", &format!("file={}/guest.{format},format={format},if=virtio,cache=none", point.display())]);
        c.args(["-chardev", &format!("socket,id=console,path={stem}.tty,logfile={stem}.log,server=on,wait=off")]);
        c.args(["-qmp", &format!("unix:{stem}.qmp,server=on,wait=off")]);
        let process = g.hosts.host(host).daemon(format, c)?;
        let mut stream = None;
        wait_until("QEMU's monitor", PATIENCE, || {
            stream = UnixStream::connect(files.with_extension("qmp")).ok();
            stream.is_some() || !matches!(process.ended(), Ok(None))
        })?;
        let monitor = stream.context("QEMU has ended").and_then(Monitor::over);
        Ok(Machine { monitor: monitor.with_context(|| process.output().unwrap_or_default())?, files })
    }
    fn console(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(self.files.with_extension("log")).unwrap_or_default()).into_owned()
    }
    /// Waits until the guest has come so far.
    fn wait(&mut self, what: &str, reached: impl Fn(&Machine, u64) -> bool) -> Result<()> {
        let begun = Instant::now();
        loop {
            let (_, writes) = self.monitor.done().with_context(|| self.console())?;
            if reached(self, writes) {
                return Ok(());
            }
            ensure!(begun.elapsed() < PATIENCE, "the guest does not {what}: {}", self.console());
            std::thread::sleep(LOOK * 5);
        }
    }
}

pub(super) fn run(g: &mut Ground, format: &str) -> Result<String> {
    install(g, format)?;
    let begun = Instant::now();
    let mut from = Machine::start(g, FROM, format, &[])?;
    from.wait("boot", |m, _| m.console().contains("the guest is up"))?;
    let boot = begun.elapsed().as_secs_f64();
    from.wait("write", |_, writes| writes > 2 * BACKLOG)?;
    // Locks hold across hosts, so nobody starts the same machine twice.
    let twice = g.sh(TO, &format!("! qemu-io -f {format} -c quit guest.{format} 2>&1"))?;
    ensure!(twice.contains("lock"), "a second writer was not refused for the lock: {twice}");

    let uri = format!("tcp:{}:4444", address(TO));
    let mut to = Machine::start(g, TO, format, &["-incoming", &uri])?;
    let before = g.received()?;
    let (pause, memory) = migrate(&mut from.monitor, &mut to.monitor, &uri).with_context(|| to.console())?;
    let beside = (g.received()? - before).saturating_sub(memory);
    g.hosts.host(FROM).process(format).context("no QEMU")?.terminate(PATIENCE)?;
    // By then it has read here what it wrote there last.
    to.wait("go on", |_, writes| writes > 3 * BACKLOG)?;
    let (verified, _) = to.monitor.done()?;

    to.monitor.ask("block_resize", json!({"device": "virtio0", "size": GROWN}))?;
    let mut console = UnixStream::connect(to.files.with_extension("tty"))?;
    console.set_read_timeout(Some(PATIENCE))?;
    console.write_all(b"\n")?;
    std::io::copy(&mut console, &mut std::io::sink()).context("the guest does not switch itself off")?;
    g.hosts.host(TO).process(format).context("no QEMU")?.wait(PATIENCE)?;
    let said = to.console();
    ensure!(
        said.contains("err= 0") && said.contains("the guest is done") && verified >= BACKLOG,
        "in the guest: {said}"
    );
    let copy = g.dir.join("after.raw");
    let check = if format == "raw" { "" } else { "qemu-img check guest.qcow2 >&2;" };
    let fsck =
        g.sh(FROM, &format!("{check} qemu-img convert -f {format} guest.{format} {copy:?}; e2fsck -fn {copy:?}"))?;
    ensure!(fsck.contains(&format!("/{} blocks", GROWN / 4096)), "it has not grown: {fsck}; in the guest: {said}");
    let line = format!(
        "booted in {boot:.0} s, migrated with an I/O pause of at most {:.2} s, {} MiB of memory and {:.1} MiB else received, \
         ext4 grown online, fio and fsck clean",
        pause.as_secs_f64(),
        memory >> 20,
        beside as f64 / f64::from(1 << 20)
    );
    ensure!(pause <= PAUSE_MAX && beside <= BESIDE_MAX, "beyond {PAUSE_MAX:?} or {} MiB: {line}", BESIDE_MAX >> 20);
    Ok(line)
}

/// Puts the guest's disk on the mount.
fn install(g: &mut Ground, format: &str) -> Result<()> {
    let needs = [(QEMU, "qemu-system-x86"), ("qemu-img", "qemu-utils"), ("resize2fs", "e2fsprogs"), ("fio", "fio")];
    needs.into_iter().try_for_each(|(program, package)| tools::package(program, package))?;
    tools::package("busybox", "busybox-static")?;
    let image = g.dir.join("guest.raw");
    if !image.exists() {
        g.sh(FROM, &format!("set -- {:?} {:?}\n{}", g.dir, tools::guest_kernel()?, include_str!("image.sh")))?;
        g.sh(FROM, &format!("cp {0:?}/guest.kernel {0:?}/guest.initrd .", g.dir))?;
    }
    g.sh(FROM, &format!("qemu-img convert -f raw -O {format} {image:?} guest.{format}")).map(drop)
}

/// Moves the guest. Returns the longest time in which no I/O of it can have ended, and the bytes of memory sent.
///
/// The guest's own clock stands still while it moves, so the pause is taken from outside, and rounded up to whole looks.
fn migrate(from: &mut Monitor, to: &mut Monitor, uri: &str) -> Result<(Duration, u64)> {
    // Milliseconds that QEMU itself plans to stop the guest for.
    from.ask("migrate-set-parameters", json!({"downtime-limit": 100}))?;
    let begun = Instant::now();
    let mut seen = (from.done()?, to.done()?);
    from.ask("migrate", json!({"uri": uri}))?;
    let (mut looked, mut progress, mut pause) = (begun, begun, Duration::ZERO);
    loop {
        std::thread::sleep(LOOK);
        let asked = Instant::now();
        let now = (from.done()?, to.done()?);
        if std::mem::replace(&mut seen, now) != now {
            pause = pause.max(progress.elapsed());
            progress = looked;
        }
        looked = asked;
        let (state, (_, (_, writes))) = (from.ask("query-migrate", json!({}))?, now);
        if state["status"] == "completed" && writes > BACKLOG / 4 {
            return Ok((pause, state["ram"]["transferred"].as_u64().context("QEMU does not say what it sent")?));
        }
        ensure!(state["status"] != "failed" && begun.elapsed() < PATIENCE, "the guest does not arrive: {state}");
    }
}
