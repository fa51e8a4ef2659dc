//! The driver with ublk and NBD devices and cgroup v2. Each test boots a guest with Debian's kernel, and runs itself there.

use super::*;
use guest::{Image, Machine, Options};
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;

const IN_GUEST: &str = "PSTORAGE_TEST_IN_GUEST";
const CGROUPS: &str = "/sys/fs/cgroup";

/// `options` are those of the node plug-ins.
fn in_guest(options: &str, work: impl FnOnce(&mut Driver) -> Result<()>) -> Result<()> {
    if std::env::var_os(IN_GUEST).is_some() {
        return with_driver("csi", Keys::Scoped, Crashes::Never, |d| {
            d.node_options = format!("--cgroups {CGROUPS} {options}").trim().into();
            work(d)
        });
    }
    let (test, program) = (std::thread::current().name().context("no test name")?.to_owned(), std::env::current_exe()?);
    let dir = std::env::temp_dir().join(format!("csi-guest-{}-{}", std::process::id(), options.replace(' ', "")));
    let image = Image::with_xfs(&dir, &[crate::fixture::program(), &program])?;
    let mut machine = Machine::start(&image, &Options { memory_mib: 2048, ..Options::default() })?;
    let script = format!(
        "modprobe -a loop xfs; mount -t cgroup2 -o nsdelegate none {CGROUPS}; mount --make-rshared /
        {IN_GUEST}=1 CI=true PSTORAGE_BIN=/usr/local/bin/pstorage {:?} --ignored --nocapture --exact {test} \
         >/dev/console 2>&1",
        program.file_name().context("no program name")?
    );
    machine.run_ok(&script, 6 * guest::TIMEOUT)?;
    ensure!(machine.log().contains(" 1 passed"), "{}", machine.log());
    let complaints = machine.run("dmesg | grep -A20 -E 'WARNING:|BUG:|Oops|Double reply'", guest::TIMEOUT)?;
    ensure!(complaints.text.is_empty(), "{}", complaints.text);
    machine.power_off()?;
    Ok(fs::remove_dir_all(dir)?)
}

/// Writes and flushes numbered rows while `work` runs, and checks them in the volume afterwards. `work` gets a function that
/// waits for another row.
fn under_load(claim: &Claim, work: impl FnOnce(&dyn Fn() -> Result<()>) -> Result<()>) -> Result<()> {
    let (path, rows, stop) = (claim.start_pod("a")?.join("rows"), AtomicU32::new(0), AtomicBool::new(false));
    let write = || {
        let mut file = File::create(&path)?;
        while !stop.load(Ordering::Relaxed) {
            file.write_all(&rows.load(Ordering::Relaxed).to_le_bytes()).and_then(|()| file.sync_all())?;
            rows.fetch_add(1, Ordering::Relaxed);
            std::thread::sleep(Duration::from_millis(100));
        }
        anyhow::Ok(())
    };
    let await_row = || {
        let before = rows.load(Ordering::Relaxed);
        Ok(wait_until("more rows", TIMEOUT, || rows.load(Ordering::Relaxed) > before + 1).map(drop)?)
    };
    std::thread::scope(|scope| {
        let writer = scope.spawn(write);
        let result = await_row().and_then(|()| work(&await_row)).inspect_err(|e| println!("{e:#}"));
        stop.store(true, Ordering::Relaxed);
        writer.join().unwrap().and(result)
    })?;
    claim.stop_pod("a")?;
    let written = Vec::from_iter((0..rows.into_inner()).flat_map(u32::to_le_bytes));
    ensure!(fs::read(claim.start_pod("b")?.join("rows"))? == written, "rows are missing");
    claim.stop_pod("b").and_then(|()| claim.delete())
}

/// Moves the plug-in into a cgroup, as if it were a container, and returns the file that kills all in it.
fn contain(d: &Driver) -> Result<PathBuf> {
    let cgroup = Path::new(CGROUPS).join("pod");
    fs::create_dir_all(&cgroup)?;
    fs::write(cgroup.join("cgroup.procs"), d.pid("a").to_string())?;
    Ok(cgroup.join("cgroup.kill"))
}

fn io_survives_kills(d: &Driver, kind: &str, driver: &str) -> Result<()> {
    let container = contain(d)?;
    under_load(&new_claim(d, kind, 32, kind, SingleNodeWriter)?, |await_row| {
        ensure!(d.mappings("a")?[0]["driver"] == driver, "{:?}", d.mappings("a"));
        let before = d.volume_processes("a");
        fs::write(container, "1")?;
        d.kill("a");
        await_row()?;
        ensure!(d.volume_processes("a") == before, "the volume's process has died with the container");
        // The plug-in finds a paused device when it starts, and later sees one pause.
        d.kill_volumes("a")?;
        d.pid("a");
        await_row()?;
        d.kill_volumes("a").and_then(|()| await_row())
    })
}

/// Returns whether any process is in `syncfs`.
fn is_syncing() -> bool {
    let processes = fs::read_dir("/proc").unwrap().flatten();
    let mut calls = processes.filter_map(|process| fs::read_to_string(process.path().join("syscall")).ok());
    calls.any(|call| call.starts_with(&format!("{} ", nix::libc::SYS_syncfs)))
}

/// The sync waits for the device, which must be resumed while the call is in progress.
fn process_dies_during_a_call(d: &Driver) -> Result<()> {
    let claim = new_claim(d, "unstaged", 32, "ext4", SingleNodeWriter)?;
    fs::write(claim.start_pod("a")?.join("file"), "cached")?;
    claim.unpublish("a")?;
    d.signal_volumes("a", Signal::SIGSTOP)?;
    std::thread::scope(|scope| {
        let call = scope.spawn(|| claim.stop_pod("a"));
        wait_until("the sync before the unmount", TIMEOUT, is_syncing)?;
        d.kill_volumes("a")?;
        call.join().unwrap()
    })?;
    ensure!(fs::read(claim.start_pod("b")?.join("file"))? == b"cached");
    claim.stop_pod("b").and_then(|()| claim.delete())
}

/// A paused device that has been fenced must fail its I/O, or its pod could never end.
fn paused_device_is_fenced(d: &Driver) -> Result<()> {
    let claim = new_claim(d, "paused", 32, "ext4", SingleNodeWriter)?;
    let file = claim.start_pod("a")?.join("rows");
    write_durably(&file, "committed")?;
    d.kill("a");
    d.kill_volumes("a")?;
    let late = std::thread::spawn(move || write_durably(&file, "too late!"));
    claim.detach("a")?;
    ensure!(fs::read(claim.start_pod("b")?.join("rows"))? == b"committed");
    d.pid("a");
    wait_until("the fenced write to end", TIMEOUT, || late.is_finished())?;
    ensure!(late.join().unwrap().is_err(), "the fenced node's write has succeeded");
    claim.stop_pod("a").and_then(|()| claim.stop_pod("b"))?;
    ensure!(fs::read(claim.start_pod("b")?.join("rows"))? == b"committed");
    claim.stop_pod("b").and_then(|()| claim.delete())
}

/// The plug-in's key gets another name, and the old one is revoked under a running volume.
fn key_is_replaced(d: &Driver) -> Result<()> {
    let claim = new_claim(d, "rekeyed", 32, "ext4", SingleNodeWriter)?;
    under_load(&claim, |await_row| {
        d.cluster.sh("pstorage key create next --volumes 'k8s-*'; mv next.key node.key; pstorage key revoke node")?;
        claim.await_problem("a", "lost contact")?;
        d.kill_volumes("a").and_then(|()| await_row())
    })
}

fn survive_failures(driver: &str) -> Result<()> {
    in_guest(&format!("--driver {driver}"), |d| {
        let cases: [(&str, &dyn Fn(&Driver) -> Result<()>); 7] = [
            ("a fence of a paused device", &paused_device_is_fenced),
            ("write protection", &repairs::write_protection),
            ("a new key", &key_is_replaced),
            ("a kill during a call", &process_dies_during_a_call),
            ("a frozen node", &frozen_node),
            ("kills under ext4", &|d| io_survives_kills(d, "ext4", driver)),
            ("kills under XFS", &|d| io_survives_kills(d, "xfs", driver)),
        ];
        cases.into_iter().try_for_each(|(name, case)| {
            println!("testing {name}");
            case(d).inspect_err(|e| println!("{e:#}"))
        })
    })
}

#[test]
#[ignore = "downloads a kernel and boots it; run by `cargo xtask soak csi`"]
fn ublk_devices_survive_failures() -> Result<()> {
    survive_failures("ublk")
}

#[test]
#[ignore = "downloads a kernel and boots it; run by `cargo xtask soak csi`"]
fn nbd_devices_survive_failures() -> Result<()> {
    survive_failures("nbd")
}

#[test]
#[ignore = "downloads a kernel and boots it; run by `cargo xtask soak csi`"]
fn the_default_devices_grow_under_load() -> Result<()> {
    in_guest("", |d| {
        for kind in ["ext4", "xfs"] {
            let claim = new_claim(d, kind, 300, kind, SingleNodeWriter)?;
            under_load(&claim, |await_row| {
                claim.expand("a", 1000)?;
                ensure!(matches!(claim.statistics("a")?, (900.., None)), "{kind}: {:?}", claim.statistics("a"));
                await_row()
            })?;
        }
        let origin = new_claim(d, "small", 32, "ext4", SingleNodeWriter)?;
        write_durably(&origin.start_pod("a")?.join("file"), "text")?;
        for mode in [SingleNodeWriter, MultiNodeReaderOnly] {
            let source = Some(Type::Volume(VolumeSource { volume_id: origin.id.clone() }));
            let clone = Claim::create(d, creation("large", 200, capability("ext4", mode), source))?;
            ensure!(fs::read(clone.start_pod("a")?.join("file"))? == b"text");
            ensure!(mode == MultiNodeReaderOnly || clone.statistics("a")?.0 > 150, "the clone has not grown");
            clone.stop_pod("a").and_then(|()| clone.delete())?;
        }
        origin.stop_pod("a").and_then(|()| origin.delete())?;
        file_system_life_cycle(d).and_then(|()| block_life_cycle(d))
    })
}
