//! Has a private libvirt daemon start a guest with each disk of the libvirt guide. As on a real host, QEMU runs as another
//! user than the gateways.

use super::manual::{self, LIBVIRT};
use super::{ISCSI_PORT, boot_sector};
use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::{Process, wait_until};
use testkit::product;
use testkit::tools::require_program;

/// The user and group `nobody`.
const NOBODY: u32 = 65534;
const DOMAIN: &str = "vm1";
const SECRET: &str = "secret-of-host1";
/// Lets QEMU run without `virtlogd`, and without AppArmor or SELinux profiles.
const QEMU_CONF: &str = "stdio_handler = \"file\"\nsecurity_driver = \"none\"\n";

pub(super) fn run(cluster: &mut ManualCluster) -> Result<String> {
    cluster.create(1, 1, "1:1")?;
    boot_sector::install(cluster, "vm1")?;
    let libvirt = Libvirt::start(&cluster.path("libvirt"))?;
    let run_dir = format!("{}/", cluster.path("run").display());
    let localize =
        |text: &str| Ok::<_, anyhow::Error>(manual::example(LIBVIRT, text)?.replace("/run/pstorage/", &run_dir));

    let gateway = ("nbd", "run/nbd/mycl.sock");
    start_gateway(cluster, gateway)?;
    libvirt.boot(cluster, "", &localize("protocol='nbd'")?).context("NBD")?;
    cluster.kill("gateway")?;
    wait_until("the guest to be paused", TIMEOUT, || {
        libvirt.sh(&format!("virsh domstate --reason {DOMAIN}")).is_ok_and(|state| state.contains("I/O error"))
    })?;
    start_gateway(cluster, gateway)?;
    // QEMU fails the requests of the first attempt, and only then connects again.
    wait_until("the guest to stay running", TIMEOUT, || {
        let state = libvirt.sh(&format!("virsh resume {DOMAIN} >&2; sleep 2; virsh domstate {DOMAIN}"));
        state.is_ok_and(|state| state.starts_with("running"))
    })?;
    libvirt.finish(cluster).context("NBD after a restart of the gateway")?;

    let gateway = ("vhost-user vm1", "run/vhost-user/vm1.sock");
    start_gateway(cluster, gateway)?;
    libvirt.boot(cluster, &localize("<memoryBacking>")?, &localize("type='vhostuser'")?).context("vhost-user")?;
    cluster.kill("gateway")?;
    start_gateway(cluster, gateway)?;
    libvirt.finish(cluster).context("vhost-user after a restart of the gateway")?;

    let portal = cluster.address(1).to_string();
    cluster.ok("iscsi create -n store")?;
    cluster.ok("iscsi lun-add -t store -l 0 --volume vm1")?;
    cluster.sh(&format!("echo {SECRET} | pstorage iscsi account-add -t store -u host1"))?;
    cluster.start_gateway("gateway", &format!("iscsi serve -t store --portal {portal}:{ISCSI_PORT}"))?;
    fs::write(libvirt.home.join("secret.xml"), localize("<secret ephemeral")?)?;
    libvirt.sh(&localize("secret-define")?.replace("SECRET", SECRET))?;
    libvirt.boot(cluster, "", &localize("protocol='iscsi'")?.replace("10.0.0.1", &portal)).context("iSCSI")?;
    libvirt.finish(cluster)?;
    let version = libvirt.sh("virsh --version")?;
    Ok(format!(
        "libvirt {} boots from NBD, vhost-user and iSCSI; the first two survive a killed gateway",
        version.trim()
    ))
}

/// Starts a gateway, and opens its socket to QEMU's group as the systemd units do.
fn start_gateway(cluster: &mut ManualCluster, (command, socket): (&str, &str)) -> Result<()> {
    let path = cluster.path(socket);
    fs::create_dir_all(path.parent().context("the socket has no directory")?)?;
    cluster.start_gateway("gateway", &format!("{command} --socket {socket}"))?;
    chown(&path, None, Some(NOBODY))?;
    Ok(fs::set_permissions(path, PermissionsExt::from_mode(0o660))?)
}

/// A session daemon that keeps all its files in one directory. Dropping it kills the guest.
struct Libvirt {
    home: PathBuf,
    _daemon: Process,
}

fn command(home: &Path, script: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-ec", script]).current_dir(home).uid(NOBODY).gid(NOBODY).env_clear();
    command.env("PATH", "/usr/local/bin:/usr/bin:/bin:/usr/sbin").env("HOME", home).env("XDG_RUNTIME_DIR", home);
    // With a socket in the URI, virsh never starts or finds another daemon.
    let uri = format!("qemu+unix:///session?socket={}/libvirt/libvirt-sock", home.display());
    command.env("LIBVIRT_DEFAULT_URI", uri).env("XDG_CONFIG_HOME", home);
    command
}

impl Libvirt {
    fn start(home: &Path) -> Result<Libvirt> {
        require_program("virsh", "libvirt-clients")?;
        fs::create_dir_all(home.join("libvirt"))?;
        [home, &home.join("libvirt")].iter().try_for_each(|dir| chown(dir, Some(NOBODY), Some(NOBODY)))?;
        fs::write(home.join("libvirt/qemu.conf"), QEMU_CONF)?;
        let mut daemon = Process::start("libvirtd", command(home, "exec libvirtd"), &home.join("libvirtd.log"))?;
        wait_until("libvirtd", TIMEOUT, || {
            home.join("libvirt/libvirt-sock").exists() || !matches!(daemon.try_wait(), Ok(None))
        })?;
        ensure!(daemon.try_wait()?.is_none(), "libvirtd has exited: {}", daemon.output()?);
        Ok(Libvirt { home: home.into(), _daemon: daemon })
    }

    fn sh(&self, script: &str) -> Result<String> {
        let output = product::run(command(&self.home, script), script, &self.home, TIMEOUT)?;
        ensure!(output.status.success(), "`{script}` failed: {}{}", output.stdout, output.stderr);
        Ok(output.stdout)
    }

    /// Starts the guest with further `settings` of the domain and one disk, and waits until it writes.
    fn boot(&self, cluster: &mut ManualCluster, settings: &str, disk: &str) -> Result<()> {
        let domain = format!(
            "<domain type='qemu'><name>{DOMAIN}</name><memory unit='MiB'>64</memory>{settings}
             <os><type arch='x86_64'>hvm</type></os><devices>{disk}</devices></domain>"
        );
        fs::write(self.home.join("domain.xml"), domain)?;
        self.sh("virsh create --validate domain.xml")?;
        self.wait_for_writes(cluster)
    }

    fn wait_for_writes(&self, cluster: &mut ManualCluster) -> Result<()> {
        boot_sector::wait_for_writes(cluster, "vm1", |_| {
            let state = self.sh(&format!("virsh domstate --reason {DOMAIN}"))?;
            ensure!(state.starts_with("running"), "the guest is {}", state.trim());
            Ok(())
        })
    }

    /// Checks that the guest still writes, and then ends it and its gateway.
    fn finish(&self, cluster: &mut ManualCluster) -> Result<()> {
        self.wait_for_writes(cluster)?;
        self.sh(&format!("virsh destroy {DOMAIN}"))?;
        cluster.stop("gateway")
    }
}

impl Drop for Libvirt {
    fn drop(&mut self) {
        // QEMU runs in its own session, so it would outlive the daemon.
        let pid = fs::read_to_string(self.home.join(format!("libvirt/qemu/run/{DOMAIN}.pid")));
        if let Some(pid) = pid.ok().and_then(|text| text.trim().parse().ok()) {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }
}
