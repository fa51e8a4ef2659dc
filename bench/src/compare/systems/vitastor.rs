//! Vitastor with one monitor, three file-backed OSDs and three replicas. Debian has no package, so it is measured only if it is
//! installed, with its engine for fio.

use super::{BlockLoad, FileAccess, LoadResult, RunParams, System, Unavailable, VITASTOR, blocks, packages};
use crate::compare::sandbox::{ADDRESS, Sandbox};
use anyhow::Result;
use std::path::Path;
use std::time::Duration;
use testkit::process::{Process, wait_until};

const OSDS: u32 = 3;
const IMAGE: &str = "versus";
const GROUPS: u32 = 16;
const START_TIMEOUT: Duration = Duration::from_secs(60);
const MONITOR_SCRIPT: &str = "lib/vitastor/mon/mon-main.js";

/// A running Vitastor cluster.
pub struct Vitastor {
    sandbox: Sandbox,
    _servers: Vec<Process>,
    is_filled: bool,
}

fn etcd() -> String {
    format!("{ADDRESS}:2379")
}

/// Returns the path of the monitor's script. Fails if Vitastor is not installed.
pub fn find_monitor() -> Result<String> {
    let scripts = ["/usr", "/usr/local"].map(|prefix| format!("{prefix}/{MONITOR_SCRIPT}"));
    let found = scripts.iter().find(|path| Path::new(path).is_file()).cloned();
    found.ok_or_else(|| Unavailable(format!("`{}` is missing; install Vitastor and its fio engine", scripts[0])).into())
}

impl Vitastor {
    /// Starts Vitastor, and creates an image of `mib` MiB.
    pub fn start(work_dir: &Path, mib: u64) -> Result<Vitastor> {
        let cluster = Vitastor::start_empty(work_dir, mib)?;
        cluster.cli(&format!("create -s {mib}M {IMAGE}"))?;
        Ok(cluster)
    }

    /// Starts Vitastor with an empty pool that has space for `mib` MiB.
    pub fn start_empty(work_dir: &Path, mib: u64) -> Result<Vitastor> {
        let monitor = find_monitor()?;
        packages::install(&["etcd-server", "etcd-client", "lp-solve"])?;
        let (sandbox, etcd) = (Sandbox::new(VITASTOR, work_dir, &[])?, etcd());
        let spawn = |line: String| sandbox.spawn("sh", &["-c", &format!("exec {line}")]);
        let urls = format!("--listen-client-urls http://{etcd} --advertise-client-urls http://{etcd}");
        let mut servers = vec![spawn(format!("etcd --data-dir /run/etcd --max-txn-ops 100000 {urls}"))?];
        let settings =
            format!("etcdctl --endpoints {etcd} put /vitastor/config/global {{\"immediate_commit\":\"none\"}}");
        wait_until("etcd", START_TIMEOUT, || sandbox.run_line(&settings).is_ok())?;
        servers.push(spawn(format!("node {monitor} --etcd_address {etcd} --enable_prometheus 0"))?);
        let dir = sandbox.create_dir("data")?;
        for osd in 1..=OSDS {
            let file = format!("{dir}/osd{osd}");
            // Like a raw disk, the file has no holes or unwritten extents.
            sandbox.run_line(&format!("dd if=/dev/zero of={file} bs=1M count={} oflag=direct", mib + 512))?;
            let layout = sandbox.run_line(&format!("vitastor-disk simple-offsets --format options {file}"))?;
            let identity = format!("--osd_num {osd} --bind_address {ADDRESS} --etcd_address {etcd}");
            servers
                .push(spawn(format!("vitastor-osd {identity} --immediate_commit none {}", layout.replace('\n', " ")))?);
        }
        let cluster = Vitastor { sandbox, _servers: servers, is_filled: false };
        let wait_for =
            |text: &str| wait_until(text, START_TIMEOUT, || cluster.cli("status").is_ok_and(|s| s.contains(text)));
        wait_for(&format!("{OSDS} / {OSDS} up"))?;
        cluster.cli(&format!(
            "create-pool versus --pg_size 3 --pg_count {GROUPS} --failure_domain osd --immediate_commit none"
        ))?;
        wait_for(&format!("{GROUPS} active\n"))?;
        Ok(cluster)
    }

    /// Runs `vitastor-cli` with these space-separated arguments.
    pub fn cli(&self, words: &str) -> Result<String> {
        self.sandbox.run_line(&format!("vitastor-cli --etcd_address {} {words}", etcd()))
    }

    /// Returns how fio reaches an image.
    pub fn image(&self, name: &str) -> FileAccess<'_> {
        let words =
            ["--ioengine=libfio_vitastor.so", "--thread", &format!("--etcd={}", etcd()), &format!("--image={name}")];
        FileAccess::Sandboxed(&self.sandbox, words.map(String::from).to_vec())
    }
}

impl System for Vitastor {
    fn name(&self) -> &'static str {
        VITASTOR
    }
    fn describe(&self) -> Result<String> {
        let help = self.sandbox.run_ok(&["sh", "-c", "vitastor-osd --help | head -n 1"])?;
        Ok(format!("{}: 1 monitor, {OSDS} OSDs, size 3, no data checksums", help.trim()))
    }
    fn mode(&self) -> String {
        "writes synced only at QD1".into()
    }
    fn sandbox(&self) -> &Sandbox {
        &self.sandbox
    }
    fn fill(&mut self, e: &RunParams, scratch: &Path) -> Result<()> {
        if std::mem::replace(&mut self.is_filled, true) { Ok(()) } else { blocks::fill(&self.image(IMAGE), e, scratch) }
    }
    /// On disks with a volatile cache, only a sync makes writes durable. fio would fill a deep queue with syncs, so those writes
    /// get only the servers' own periodic ones, which favours Vitastor.
    fn load(&self, b: &BlockLoad, e: &RunParams, scratch: &Path) -> Result<LoadResult> {
        let fsync = u32::from(b.pattern.contains("write") && b.depth == 1);
        BlockLoad { fsync, ..*b }.run(&self.image(IMAGE), e, scratch)
    }
}
