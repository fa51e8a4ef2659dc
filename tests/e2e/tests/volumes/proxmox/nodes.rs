//! Nodes of Proxmox VE on one host. Each has its own runtime directory, and they share a stand-in for `/etc/pve`.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use testkit::manual_cluster::{ManualCluster, NAME, TIMEOUT};
use testkit::prerequisite;
use testkit::process::wait_until;
use testkit::product::{self, CommandOutput};

pub const PACKAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../package/proxmox");
const CALLER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/volumes/proxmox/call.pl");
const NODES: [&str; 2] = ["one", "two"];
/// These take the storage's name before its configuration. The other methods take it second.
const NAME_FIRST: &str = "status list_images list_volumes alloc_image free_image create_base activate_volume \
                          deactivate_volume map_volume unmap_volume";

pub struct Nodes {
    pub cluster: ManualCluster,
}

impl Nodes {
    /// Returns `None` if this machine cannot have block devices.
    pub fn start(test: &str) -> Result<Option<Nodes>> {
        if !prerequisite::can_mount() || !prerequisite::has_device("/dev/loop-control") {
            return Ok(None);
        }
        let cluster = crate::cluster(test, 1, 1, "1:1")?;
        for node in NODES {
            cluster.sh(&format!(
                "mkdir -p {node} pve/nodes/{node}/qemu-server; ln -s ../etc/clusters {node}; touch pve/local"
            ))?;
        }
        Ok(Some(Nodes { cluster }))
    }

    /// Moves a guest's configuration to a node.
    pub fn place(&self, guest: u32, node: &str, disk: &str) -> Result<()> {
        let file = format!("qemu-server/{guest}.conf");
        let script = format!("rm -f pve/nodes/*/{file}; echo scsi0: fast:{disk},size=8M >pve/nodes/{node}/{file}");
        self.cluster.sh(&script).map(drop)
    }

    pub fn on(&self, node: &str, mut command: Command) -> Command {
        command.env("PSTORAGE_CONFIG", self.cluster.path(node)).env("PSTORAGE_PVE_DIR", self.cluster.path("pve"));
        command.env("PSTORAGE_FIND_BY", "list");
        command
    }

    pub fn perl(&self, node: &str, method: &str, arguments: &Value) -> Command {
        let mut perl = self.on(node, Command::new("perl"));
        perl.env("CLUSTER", NAME).args(["-T", "-I"]).arg(PACKAGE);
        perl.arg(CALLER).arg(self.cluster.program());
        perl.args([node, method, &arguments.to_string()]);
        perl
    }

    /// Adds the storage `fast` to the arguments. The node `TARGET<SOURCE` is the target of a live migration.
    pub fn command(&self, node: &str, method: &str, arguments: Value) -> Command {
        let mut all = vec![json!({ "cluster": NAME, "pstorage-driver": "loop" })];
        all.extend(arguments.as_array().cloned().unwrap_or_default());
        let is_first = NAME_FIRST.split(' ').any(|name| name == method);
        all.insert(if method == "path" { 2 } else { usize::from(!is_first) }, json!("fast"));
        let (node, source) = node.split_once('<').unwrap_or((node, ""));
        let mut perl = self.perl(node, method, &all.into());
        perl.env("PVE_MIGRATED_FROM", source);
        perl
    }

    pub fn run(&self, command: Command) -> Result<CommandOutput> {
        product::run(command, "perl", &self.cluster.path(""), TIMEOUT)
    }

    /// Returns the list of results.
    pub fn call(&self, node: &str, method: &str, arguments: Value) -> Result<Value> {
        let CommandOutput { status, stdout, stderr, .. } = self.run(self.command(node, method, arguments))?;
        ensure!(status.success() && !stderr.contains(" line "), "{method} on {node}: {stderr}");
        Ok(serde_json::from_str(&stdout)?)
    }

    pub fn refused(&self, node: &str, method: &str, arguments: Value, text: &str) -> Result<()> {
        let CommandOutput { status, stderr, .. } = self.run(self.command(node, method, arguments))?;
        ensure!(!status.success() && stderr.contains(text), "{method} on {node} must fail with `{text}`: {stderr}");
        Ok(())
    }

    /// Kills a call with all its processes after `delay`, as stopping a task does.
    pub fn interrupt(&self, delay: Duration, node: &str, method: &str, arguments: Value) -> Result<()> {
        let mut command = self.command(node, method, arguments);
        let log = File::create(self.cluster.path("interrupted.log"))?;
        let mut task = command.process_group(0).stdout(log.try_clone()?).stderr(log).spawn()?;
        std::thread::sleep(delay);
        _ = nix::sys::signal::killpg(nix::unistd::Pid::from_raw(task.id() as i32), nix::sys::signal::SIGKILL);
        Ok(task.wait().map(drop)?)
    }

    /// Activates a disk or snapshot, and returns its path.
    pub fn activate(&self, node: &str, disk: Value) -> Result<PathBuf> {
        Ok(self.call(node, "map_volume", disk)?[0].as_str().context("no path")?.into())
    }

    pub fn start_guest(&self, node: &str, disk: &str) -> Result<Guest> {
        Guest::open(self.activate(node, json!([disk]))?, true)
    }

    pub fn read(&self, node: &str, disk: Value) -> Result<u8> {
        Guest::open(self.activate(node, disk)?, false)?.read()
    }

    pub fn mappings(&self, node: &str) -> Result<Vec<Value>> {
        let output = self.run(self.on(node, self.cluster.command("showmapped --json")))?;
        product::parse_json(&output.stdout)?["mappings"].as_array().cloned().context("no mappings")
    }

    pub fn wait_unmapped(&self, node: &str) -> Result<()> {
        Ok(wait_until("no devices", TIMEOUT, || self.mappings(node).is_ok_and(|all| all.is_empty())).map(drop)?)
    }

    /// Checks the owner and the target of a disk, given as `OWNER` or `OWNER>TARGET`.
    pub fn expect(&self, disk: &str, nodes: &str) -> Result<()> {
        let info = self.cluster.json(&format!("volume info fast.{disk}"))?;
        let found = Vec::from_iter(["owner", "migrating_to"].iter().filter_map(|key| info[key].as_str()));
        ensure!(found.join(">").replace("pve:", "") == nodes, "expected `{nodes}`: {info}");
        Ok(())
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        for node in NODES {
            for mapping in self.mappings(node).unwrap_or_default() {
                let unmap = format!("unmap --force {}", mapping["volume"].as_str().unwrap_or_default());
                _ = self.run(self.on(node, self.cluster.command(&unmap)));
            }
        }
    }
}

/// Holds a device open, and uses its first block.
pub struct Guest(pub File);

impl Guest {
    fn open(path: PathBuf, is_writable: bool) -> Result<Guest> {
        Ok(Guest(fs::OpenOptions::new().read(true).write(is_writable).open(path)?))
    }

    pub fn write(&self, byte: u8) -> Result<()> {
        self.0.write_all_at(&[byte; 4096], 0)?;
        Ok(self.0.sync_all()?)
    }

    /// Drops the page cache first, as QEMU does after a migration.
    pub fn read(&self) -> Result<u8> {
        nix::fcntl::posix_fadvise(&self.0, 0, 0, nix::fcntl::PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
        let mut block = [0; 4096];
        self.0.read_exact_at(&mut block, 0)?;
        Ok(block[4095])
    }
}
