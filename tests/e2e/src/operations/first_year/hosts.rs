//! Hosts that boot systemd in containers, on a network of their own. Their disks lose unsynced writes in a power cut.

use anyhow::{Context, Result, ensure};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use testkit::forgetfs::{DiskFaults, ForgetFs, Options};
use testkit::process::Process;
use testkit::procfs;
use testkit::product::{self, CommandOutput};
use testkit::tools::run_in;

use crate::operations::debian_package::remove_cgroup;

/// Generous, because the hosts share a few CPUs.
pub const TIMEOUT: Duration = Duration::from_secs(420);
/// A directory that all hosts share, for the guest's console.
pub const SHARED: &str = "/var/log/guest";
/// The first disk is used from the start, and the others are spares. On a busy machine, one may go to replace a slow disk.
const DISKS: usize = 4;
/// About half a GiB of this holds data, so that the cluster is soon full.
const DISK_BYTES: u64 = 1280 << 20;
const BRIDGE: &str = "br0";
/// Text that systemd prints when a login is possible. The boot may still be waiting for the cluster.
const BOOTED: &str = "basic.target";
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// Returns an address in the hosts' network.
pub fn address(last: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, last)
}

/// Moves this process into new network and mount namespaces, and creates the bridge. Call it before starting a thread.
pub fn isolate() -> Result<()> {
    unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS).context("failed to create namespaces; run as root")?;
    let script = format!(
        "mount --make-rprivate /; mount -t tmpfs run /run; ip link set lo up
        ip link add {BRIDGE} up type bridge mcast_snooping 0; ip address add {}/24 dev {BRIDGE}",
        address(254)
    );
    run_in(Path::new("/"), "sh", ["-ec", &script]).map(drop)
}

/// A mount point, which is unmounted on drop.
struct Mounted(PathBuf);

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = umount2(&self.0, MntFlags::MNT_DETACH);
    }
}

/// A file system of limited size that can fail and lose power.
struct Disk {
    /// Where the host mounts it.
    path: String,
    fs: ForgetFs,
    _backing: Mounted,
}

impl Disk {
    fn create(dir: &Path, path: String, seed: u64) -> Result<Disk> {
        fs::create_dir(dir)?;
        let script = format!(
            "truncate -s {DISK_BYTES} image; mkfs.ext4 -q -m 0 -O ^has_journal -T largefile image
            mkdir backing top; mount -o loop,discard image backing; rmdir backing/lost+found"
        );
        run_in(dir, "sh", ["-ec", &script])?;
        let backing = Mounted(dir.join("backing"));
        let fs = ForgetFs::mount(&backing.0, &dir.join("top"), &Options { seed, threads: 4, ..Options::default() })?;
        Ok(Disk { path, fs, _backing: backing })
    }
}

struct Running {
    nspawn: Process,
    init: Pid,
}

pub struct Host {
    /// The name under which it has joined the cluster.
    pub name: String,
    pub host_name: String,
    pub address: Ipv4Addr,
    /// The paths of the disks that are still empty.
    pub spare_disks: Vec<String>,
    /// Names the container and its cgroup.
    id: String,
    dir: PathBuf,
    shared: PathBuf,
    running: Option<Running>,
    disks: Vec<Disk>,
    root: Mounted,
}

impl Host {
    /// Creates a host that is switched off, with an overlay on the Debian system in `system`.
    pub fn create(system: &Path, parent: &Path, number: u8, seed: u64) -> Result<Host> {
        let name = format!("host{number}");
        let dir = parent.join(&name);
        let [changes, work, root] = ["changes", "work", "root"].map(|name| dir.join(name));
        [&changes, &work, &root].into_iter().try_for_each(fs::create_dir_all)?;
        let options =
            format!("lowerdir={},upperdir={},workdir={}", system.display(), changes.display(), work.display());
        mount(Some("overlay"), &root, Some("overlay"), MsFlags::empty(), Some(options.as_str()))
            .context("failed to mount the overlay")?;
        let root = Mounted(root);
        let data = Vec::from_iter((1..=DISKS).map(|n| format!("/srv/disk{n}")));
        let paths = data.iter().cloned().chain(["/var/lib/pstorage".into()]);
        let disks = paths.enumerate().map(|(n, path)| Disk::create(&dir.join(format!("disk{n}")), path, seed));
        let host = Host {
            disks: disks.collect::<Result<_>>()?,
            host_name: name.clone(),
            name,
            address: address(number),
            spare_disks: data,
            id: format!("y{}-{number}", std::process::id()),
            shared: parent.join("shared"),
            running: None,
            dir,
            root,
        };
        fs::create_dir_all(&host.shared)?;
        Ok(host)
    }

    /// Returns where a path of the host's root file system is on this machine.
    pub fn file(&self, path: &str) -> PathBuf {
        self.root.0.join(path)
    }

    pub fn write(&self, path: &str, text: &str) -> Result<()> {
        let path = self.file(path);
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::write(&path, text).with_context(|| format!("failed to write `{}`", path.display()))
    }

    pub fn is_on(&self) -> bool {
        self.running.is_some()
    }

    /// Boots with the current name and address.
    pub fn power_on(&mut self) -> Result<()> {
        self.write("etc/hostname", &format!("{}\n", self.host_name))?;
        let network = format!(
            "[Match]\nName=host0\n[Network]\nAddress={}/24\nGateway={}\nLinkLocalAddressing=no\nIPv6AcceptRA=no\n",
            self.address,
            address(254)
        );
        self.write("etc/systemd/network/10-host0.network", &network)?;
        let mut command = Command::new("/bin/sh");
        command.args(["-c", include_str!("boot.sh"), "boot", &self.id]);
        command.args([format!("--machine={}", self.id), format!("--network-bridge={BRIDGE}")]);
        command.arg(format!("--directory={}", self.root.0.display()));
        command.arg(format!("--bind={}:{SHARED}", self.shared.display()));
        command.args(self.disks.iter().map(|disk| format!("--bind={}:{}", disk.fs.path().display(), disk.path)));
        let log = self.dir.join("console.log");
        let before = String::from_utf8_lossy(&fs::read(&log).unwrap_or_default()).matches(BOOTED).count();
        let mut nspawn = Process::start(&self.name, command, &log)?;
        let booted = nspawn.wait_for(BOOTED, before, TIMEOUT);
        let init = procfs::children(Pid::from_raw(nspawn.pid().cast_signed())).first().copied();
        self.running = init.map(|init| Running { nspawn, init });
        booted?;
        self.run_ok("/lib/systemd/systemd-networkd-wait-online --interface host0").map(drop)
    }

    /// Shuts down as `reboot` does, but stays off.
    pub fn shut_down(&mut self) -> Result<()> {
        // The command may be killed before it exits.
        self.run("systemctl --no-block reboot")?;
        let running = self.running.as_mut().context("the host is off")?;
        running.nspawn.wait(TIMEOUT)?;
        self.kill()
    }

    /// Pulls the network cable, so that the peers do not see connections close.
    pub fn unplug(&self) -> Result<()> {
        run_in(&self.dir, "ip", ["link", "delete", &format!("vb-{}", self.id)]).map(drop)
    }

    /// Ends all processes, and drops some of the writes that are not synced. Call [`Self::unplug`] first.
    pub fn cut_power(&mut self) -> Result<()> {
        self.kill()?;
        for disk in &self.disks {
            disk.fs.power_cut()?;
            disk.fs.power_on();
        }
        Ok(())
    }

    fn kill(&mut self) -> Result<()> {
        let Some(mut running) = self.running.take() else { return Ok(()) };
        // The last user of the mounts unmounts them. A gateway would then wait for its own replies.
        let mounts = File::open(format!("/proc/{}/ns/mnt", running.init));
        if running.nspawn.try_wait()?.is_none() {
            kill(running.init, Signal::SIGKILL)?;
            running.nspawn.wait(TIMEOUT)?;
        }
        drop(mounts);
        // The kernel may not have removed the link yet.
        let _ = self.unplug();
        for tree in ["", "unified", "systemd"] {
            remove_cgroup(&Path::new("/sys/fs/cgroup").join(tree).join(&self.id));
        }
        Ok(())
    }

    /// Makes every read and write of the first disk fail.
    pub fn break_disk(&self) {
        self.disks[0].fs.set_faults(DiskFaults { read_error_one_in: 1, writes_fail: true, ..DiskFaults::default() });
    }

    /// Runs a shell command as root, and returns its output whatever the exit status.
    pub fn run(&self, script: &str) -> Result<CommandOutput> {
        let running = self.running.as_ref().with_context(|| format!("{} is off", self.name))?;
        let mut command = Command::new("nsenter");
        command.args(["--all", "--target", &running.init.to_string(), "env", "-i", "HOME=/root"]);
        command.args(["PATH=/usr/sbin:/usr/bin", "timeout", "-s", "KILL", &TIMEOUT.as_secs().to_string()]);
        command.args(["sh", "-ec", script]);
        product::run(command, script, &self.dir, 2 * TIMEOUT)
    }

    pub fn run_ok(&self, script: &str) -> Result<String> {
        let CommandOutput { status, stdout, stderr, .. } = self.run(script)?;
        ensure!(status.success(), "`{script}` failed on {} with {status}: {stdout}{stderr}", self.name);
        Ok(stdout)
    }

    /// Fails if a process would not notice a power cut, because it sees another boot id than its host.
    pub fn check_boot_ids(&self) -> Result<()> {
        let ids =
            self.run_ok(&format!("for pid in 1 $(pgrep -x pstorage); do cat /proc/$pid/root{BOOT_ID} || :; done"))?;
        ensure!(ids.lines().all(|id| ids.starts_with(id)), "the processes on {} see these boot ids: {ids}", self.name);
        Ok(())
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if let Err(e) = self.kill() {
            eprintln!("failed to stop {}: {e:#}", self.name);
        }
    }
}
