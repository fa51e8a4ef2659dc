//! Where a suite runs: in a sandbox on this host, or in a guest. In both, it is at `/suite`, and can reach only the mounts and
//! devices that were made for it.

use anyhow::{Context, Result};
use guest::{Image, Machine, Options, TIMEOUT};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use testkit::manual_cluster::{ManualCluster, NAME};
use testkit::process::Process;

/// Follows the output of a script, however it has ended.
pub(super) const END_LINE: &str = "the script has ended";
const SANDBOX: &str = include_str!("scripts/sandbox.sh");
/// Some tests write until the file system is full, so the chunk server gets a tmpfs of this size.
const DISK_MIB: u64 = 8192;
const MDS_PORTS: [u16; 2] = [2510, 2511];

/// A running script and its cluster. Dropping it ends both.
pub(super) struct Place {
    _sandbox: Option<Process>,
    _guest: Option<Machine>,
    cluster: ManualCluster,
}

/// Creates a cluster in the first free directory `dir-N`. It has one server of each kind, because the suites inject no faults there.
pub(super) fn create_cluster(dir: &Path, program: &Path) -> Result<ManualCluster> {
    let mut dirs = (1..u32::MAX).map(|n| PathBuf::from(format!("{}-{n}", dir.display())));
    let mut cluster = ManualCluster::new(&dirs.find(|dir| !dir.exists()).context("no free directory")?, program)?;
    cluster.keep_files();
    cluster.limit_disk("cs1", DISK_MIB)?;
    cluster.create(1, 1, "1:1")?;
    Ok(cluster)
}

/// Returns the hardware of a guest that runs `pstorage` itself, and a script that introduces it to the cluster.
pub(super) fn client_guest(cluster: &ManualCluster) -> Result<(Options, String)> {
    let status = cluster.json("status")?;
    let cs = status["report"]["cs"][0]["addr"].as_str().and_then(|addr| addr.parse::<SocketAddr>().ok());
    let host_ports = [&MDS_PORTS[..], &[cs.context("`status` lists no chunk server")?.port()]].concat();
    let (config, address) = (format!("/etc/pstorage/clusters/{NAME}"), cluster.address(1));
    let script = format!("mkdir -p {config}; echo {address}:{} >{config}/bs.list\n", MDS_PORTS[0]);
    Ok((Options { host_address: address, host_ports, ..Options::default() }, script))
}

impl Place {
    /// Starts `script` in a sandbox. Files that it writes to `$RESULTS` stay in the cluster's directory.
    pub fn on_host(cluster: ManualCluster, suite: &Path, script: &str) -> Result<Place> {
        let mut command = std::process::Command::new("sh");
        let namespaces = "unshare --mount --pid --ipc --uts --fork --kill-child";
        command.args(["-c", &format!("{namespaces} sh -ec \"$@\"; echo {END_LINE}"), "sh", SANDBOX, "sh"]);
        command.arg(suite).arg(cluster.path("")).arg(script).arg(cluster.program());
        command.env("PSTORAGE_CONFIG", cluster.path("etc")).env("PSTORAGE_FIND_BY", "list");
        command.env("RESULTS", cluster.path("results"));
        let sandbox = Process::start("suite", command, &cluster.path("suite.log"))?;
        Ok(Place { _sandbox: Some(sandbox), _guest: None, cluster })
    }

    /// Starts `script` in a guest that has `programs`. The disks of `options` are `/dev/vdc` and so on. Files that the script
    /// writes to `$RESULTS` stay in the ext4 image `suite.raw` in the cluster's directory.
    pub fn in_guest(
        cluster: ManualCluster,
        suite: &Path,
        programs: &[&Path],
        mut options: Options,
        script: &str,
    ) -> Result<Place> {
        let image = Image::with_gnu_tools(&cluster.path("guest"), programs)?;
        let (disk, log) = (cluster.path("suite.raw"), cluster.path("suite.log"));
        let mut mkfs = std::process::Command::new("/sbin/mkfs.ext4");
        mkfs.args(["-q", "-E", "assume_storage_prezeroed=1", "-d"]).arg(suite).arg(&disk).arg("2G");
        let made = mkfs.output().context("failed to run mkfs.ext4; install the package e2fsprogs")?;
        anyhow::ensure!(made.status.success(), "failed to copy the suite: {}", String::from_utf8_lossy(&made.stderr));
        let devices = [
            ("-drive", format!("id=suite,if=none,format=raw,cache=unsafe,file={}", disk.display())),
            ("-device", "virtio-blk-pci,drive=suite".into()),
            ("-chardev", format!("file,id=output,path={}", log.display())),
            ("-device", "isa-serial,chardev=output,index=2".into()),
        ];
        options.qemu_arguments.splice(..0, devices.into_iter().flat_map(|(flag, value)| [flag.into(), value]));
        let mut guest = Machine::start(&image, &Options { memory_mib: 1536, ..options })?;
        guest.run_ok(
            &format!(
                "mkdir /suite; mount -t ext4 -o noatime /dev/vdb /suite; export RESULTS=/suite/results
                 ln -s fd/0 /dev/stdin; ln -s fd/1 /dev/stdout; ln -s fd/2 /dev/stderr
                 cat >/run/script <<'END_OF_SCRIPT'\n{script}\nEND_OF_SCRIPT
                 {{ sh -e /run/script || true; sync -f /suite; echo {END_LINE}; }} 2>&1 | cat >/dev/ttyS2 &"
            ),
            TIMEOUT,
        )?;
        Ok(Place { _sandbox: None, _guest: Some(guest), cluster })
    }

    /// Returns what the script has printed so far.
    pub fn output(&self) -> Result<String> {
        Ok(String::from_utf8_lossy(&std::fs::read(self.cluster.path("suite.log"))?).replace('\r', ""))
    }
}
