//! Boots a virtual machine from an image on the mount and live-migrates it while fio writes and verifies inside the
//! guest.

use super::qmp::Monitor;
use super::{FROM, Fixture, TIMEOUT, TO};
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
/// Guest memory size, deliberately not a multiple of 256 KiB. For such sizes QEMU 7.2 uses a fast path for dirty page
/// tracking that misses writes by an emulated CPU, so the guest may arrive with stale memory.
const MEMORY: &str = "262152k";
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Interval for polling the guest's I/O counters.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The guest's fio verifies its writes after this many.
const BACKLOG: u64 = 512;
/// Maximum traffic to the destination in addition to guest memory: a quarter of the data in the image.
const MAX_EXTRA_TRAFFIC: u64 = 24 << 20;

/// Final size of the guest's disk, twice its initial size.
const GROWN_SIZE: u64 = 1 << 30;

/// One QEMU process.
struct Machine {
    monitor: Monitor,
    /// Path of the sockets and the console log, without the extension.
    files: PathBuf,
}

impl Machine {
    fn start(fx: &mut Fixture, host: usize, format: &str, more: &[&str]) -> Result<Machine> {
        let files = fx.dir.join(format!("{format}{host}"));
        let (stem, mount_point) = (files.display(), fx.cluster.point());
        let mut c = fx.hosts.host(host).command(QEMU)?;
        c.args("-accel tcg -nodefaults -display none -no-reboot -serial chardev:console".split(' ')).args(more);
        c.args(["-m", MEMORY]);
        c.arg("-kernel").arg(mount_point.join("guest.kernel")).arg("-initrd").arg(mount_point.join("guest.initrd"));
        c.args(["-append", "console=ttyS0 quiet panic=-1 mitigations=off no_timer_check cryptomgr.notests"]);
        c.args([
            "-drive",
            &format!("file={}/guest.{format},format={format},if=virtio,cache=none", mount_point.display()),
        ]);
        c.args(["-chardev", &format!("socket,id=console,path={stem}.tty,logfile={stem}.log,server=on,wait=off")]);
        c.args(["-qmp", &format!("unix:{stem}.qmp,server=on,wait=off")]);
        let process = fx.hosts.host(host).spawn(format, c)?;
        let mut stream = None;
        wait_until("QEMU's monitor", TIMEOUT, || {
            stream = UnixStream::connect(files.with_extension("qmp")).ok();
            stream.is_some() || !matches!(process.try_wait(), Ok(None))
        })?;
        let monitor = stream.context("QEMU has exited").and_then(Monitor::connect);
        Ok(Machine { monitor: monitor.with_context(|| process.output().unwrap_or_default())?, files })
    }
    fn console(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(self.files.with_extension("log")).unwrap_or_default()).into_owned()
    }
    /// Waits until `reached`, which receives the number of completed writes, returns true.
    fn wait(&mut self, what: &str, reached: impl Fn(&Machine, u64) -> bool) -> Result<()> {
        let started = Instant::now();
        loop {
            let (_, writes) = self.monitor.io_counts().with_context(|| self.console())?;
            if reached(self, writes) {
                return Ok(());
            }
            ensure!(started.elapsed() < TIMEOUT, "timed out waiting for the guest to {what}: {}", self.console());
            std::thread::sleep(POLL_INTERVAL * 5);
        }
    }
}

pub(super) fn run(fx: &mut Fixture, format: &str) -> Result<String> {
    install(fx, format)?;
    let started = Instant::now();
    let mut from = Machine::start(fx, FROM, format, &[])?;
    from.wait("boot", |m, _| m.console().contains("the guest is up"))?;
    let boot = started.elapsed().as_secs_f64();
    from.wait("write", |_, writes| writes > 2 * BACKLOG)?;
    // Image locks work across hosts, so the same machine cannot be started twice.
    let twice = fx.sh(TO, &format!("! qemu-io -f {format} -c quit guest.{format} 2>&1"))?;
    ensure!(twice.contains("lock"), "a second writer was not rejected by the image lock: {twice}");

    let uri = format!("tcp:{}:4444", address(TO));
    let mut to = Machine::start(fx, TO, format, &["-incoming", &uri])?;
    let before = fx.received()?;
    let (pause, memory) = migrate(&mut from.monitor, &mut to.monitor, &uri).with_context(|| to.console())?;
    let beside = (fx.received()? - before).saturating_sub(memory);
    fx.hosts.host(FROM).process(format).context("QEMU was not started")?.terminate(TIMEOUT)?;
    // By this point the guest has verified on the destination what it last wrote on the source.
    to.wait("resume", |_, writes| writes > 3 * BACKLOG)?;
    let (verified, _) = to.monitor.io_counts()?;

    to.monitor.execute("block_resize", json!({"device": "virtio0", "size": GROWN_SIZE}))?;
    let mut console = UnixStream::connect(to.files.with_extension("tty"))?;
    console.set_read_timeout(Some(TIMEOUT))?;
    console.write_all(b"\n")?;
    std::io::copy(&mut console, &mut std::io::sink()).context("the guest did not power off")?;
    fx.hosts.host(TO).process(format).context("QEMU was not started")?.wait(TIMEOUT)?;
    let output = to.console();
    ensure!(
        output.contains("err= 0") && output.contains("the guest is done") && verified >= BACKLOG,
        "the guest's fio run failed or was incomplete: {output}"
    );
    let copy = fx.dir.join("after.raw");
    let check = if format == "raw" { "" } else { "qemu-img check guest.qcow2 >&2;" };
    let fsck =
        fx.sh(FROM, &format!("{check} qemu-img convert -f {format} guest.{format} {copy:?}; e2fsck -fn {copy:?}"))?;
    ensure!(
        fsck.contains(&format!("/{} blocks", GROWN_SIZE / 4096)),
        "the file system has not grown: {fsck}; guest console: {output}"
    );
    let line = format!(
        "booted in {boot:.0} s, migrated with an I/O pause of at most {:.2} s, received {} MiB of memory and \
         {:.1} MiB of other traffic, ext4 grown online, fio and fsck clean",
        pause.as_secs_f64(),
        memory >> 20,
        beside as f64 / f64::from(1 << 20)
    );
    ensure!(
        pause <= PAUSE_MAX && beside <= MAX_EXTRA_TRAFFIC,
        "pause over {PAUSE_MAX:?} or other traffic over {} MiB: {line}",
        MAX_EXTRA_TRAFFIC >> 20
    );
    Ok(line)
}

/// Builds the guest's disk image and copies it to the mount.
fn install(fx: &mut Fixture, format: &str) -> Result<()> {
    let needs = [(QEMU, "qemu-system-x86"), ("qemu-img", "qemu-utils"), ("resize2fs", "e2fsprogs"), ("fio", "fio")];
    needs.into_iter().try_for_each(|(program, package)| tools::require_program(program, package))?;
    tools::require_program("busybox", "busybox-static")?;
    let image = fx.dir.join("guest.raw");
    if !image.exists() {
        fx.sh(FROM, &format!("set -- {:?} {:?}\n{}", fx.dir, tools::guest_kernel()?, include_str!("image.sh")))?;
        fx.sh(FROM, &format!("cp {0:?}/guest.kernel {0:?}/guest.initrd .", fx.dir))?;
    }
    fx.sh(FROM, &format!("qemu-img convert -f raw -O {format} {image:?} guest.{format}")).map(drop)
}

/// Live-migrates the guest. Returns an upper bound on its I/O pause and the bytes of memory sent.
///
/// The guest's clock stops during migration, so the pause is measured from outside and rounded up to whole poll
/// intervals.
fn migrate(from: &mut Monitor, to: &mut Monitor, uri: &str) -> Result<(Duration, u64)> {
    // QEMU's own downtime target, in milliseconds.
    from.execute("migrate-set-parameters", json!({"downtime-limit": 100}))?;
    let started = Instant::now();
    let mut seen = (from.io_counts()?, to.io_counts()?);
    from.execute("migrate", json!({"uri": uri}))?;
    let (mut last_poll, mut progress, mut pause) = (started, started, Duration::ZERO);
    loop {
        std::thread::sleep(POLL_INTERVAL);
        let poll_time = Instant::now();
        let now = (from.io_counts()?, to.io_counts()?);
        if std::mem::replace(&mut seen, now) != now {
            pause = pause.max(progress.elapsed());
            progress = last_poll;
        }
        last_poll = poll_time;
        let (state, (_, (_, writes))) = (from.execute("query-migrate", json!({}))?, now);
        if state["status"] == "completed" && writes > BACKLOG / 4 {
            return Ok((
                pause,
                state["ram"]["transferred"].as_u64().context("QEMU did not report the transferred memory")?,
            ));
        }
        ensure!(
            state["status"] != "failed" && started.elapsed() < TIMEOUT,
            "the migration failed or timed out: {state}"
        );
    }
}
