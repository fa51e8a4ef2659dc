//! A cluster of three hosts that can lose power, each with a metadata server and a chunk server on a forgetfs disk.

use crate::dev_cluster::DevCluster;
use crate::forgetfs::{ForgetFs, Options};
use crate::isolated_host::Host;
use crate::product::Product;
use ::host::real::RealDisk;
use anyhow::{Context, Result, bail};
use chunk_store::{ChunkStore, OpenOptions};
use nix::sys::signal::Signal;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;
use types::{BootVerifier, ChunkId, CsId, View};

/// The number of hosts.
pub const HOSTS: usize = 3;
/// The server kinds on each host, which are also the prefixes of their repository names.
pub const KINDS: [&str; 2] = ["mds", "cs"];
/// The number of bytes that one checksum covers.
const BLOCK: usize = 4096;
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

struct Machine {
    /// Declared before the disk, so that its processes are killed before the unmount.
    host: Host,
    disk: Option<ForgetFs>,
    backing: PathBuf,
    mnt: PathBuf,
    number: usize,
}

/// The three hosts and their cluster.
pub struct PowerLossCluster {
    machines: Vec<Machine>,
    dev: DevCluster,
    exe: PathBuf,
}

impl PowerLossCluster {
    /// Creates a cluster in `dir` with `pstorage dev`, moves its repositories to the hosts and starts the servers.
    pub fn new(product: &Product, dir: &Path, durability: &'static str, seed: u64) -> Result<PowerLossCluster> {
        std::fs::create_dir(dir).with_context(|| format!("failed to create `{}`", dir.display()))?;
        let mut dev = DevCluster::new(product, &dir.join("dev"), durability);
        dev.start()?;
        dev.stop()?;
        let tool = std::env::current_exe().context("failed to locate the current executable")?;
        let mut machines = Vec::new();
        for number in 1..=HOSTS {
            let (backing, mnt) = (dir.join(format!("backing{number}")), dir.join(format!("mnt{number}")));
            for d in [&backing, &mnt] {
                std::fs::create_dir(d).with_context(|| format!("failed to create `{}`", d.display()))?;
            }
            for kind in KINDS {
                let repo = format!("{kind}{number}");
                std::fs::rename(dev.dir().join(&repo), backing.join(&repo))
                    .with_context(|| format!("failed to move {repo}"))?;
            }
            let host = Host::new(&format!("{durability}{number}"), &tool, &dir.join(format!("logs{number}")))?;
            let options = Options { seed: seed.wrapping_mul(31).wrapping_add(number as u64), ..Options::default() };
            let disk = Some(ForgetFs::mount(&backing, &mnt, &options)?);
            machines.push(Machine { host, disk, backing, mnt, number });
        }
        let mut m = PowerLossCluster { machines, dev, exe: product.exe().into() };
        m.start_all()?;
        Ok(m)
    }
    /// Returns the repository of the first metadata server.
    pub fn repo(&self) -> PathBuf {
        let m = &self.machines[0];
        m.mnt.join(format!("mds{}", m.number))
    }
    /// Returns a handle for running commands against the cluster.
    pub fn dev(&self) -> &DevCluster {
        &self.dev
    }
    /// Starts every server that is not running.
    pub fn start_all(&mut self) -> Result<()> {
        for m in &mut self.machines {
            for kind in KINDS {
                let runs = match m.host.process(kind) {
                    Some(p) => p.try_wait()?.is_none(),
                    None => false,
                };
                if !runs {
                    let repo = m.mnt.join(format!("{kind}{}", m.number));
                    let command: [OsString; 4] =
                        [self.exe.clone().into(), format!("{kind}d").into(), "-r".into(), repo.into()];
                    m.host.start(kind, &command)?;
                }
            }
        }
        Ok(())
    }
    /// Fails if a server has exited unexpectedly.
    pub fn check(&mut self) -> Result<()> {
        for m in &mut self.machines {
            for kind in KINDS {
                if let Some(p) = m.host.process(kind)
                    && let Some(status) = p.try_wait()?
                {
                    let output = p.output()?;
                    let last = output.lines().last().unwrap_or_default();
                    bail!("{kind}{} exited unexpectedly with {status}; last output: {last}", m.number);
                }
            }
        }
        Ok(())
    }
    /// Kills these servers simultaneously. Each is given as a zero-based host index and a kind.
    pub fn kill(&mut self, victims: &[(usize, &str)]) -> Result<()> {
        for (h, kind) in victims {
            if let Some(p) = self.machines[*h].host.process(kind) {
                p.signal(Signal::SIGKILL)?;
            }
        }
        for (h, kind) in victims {
            if let Some(p) = self.machines[*h].host.process(kind) {
                p.kill9()?;
            }
        }
        Ok(())
    }
    /// Returns the indexes of all hosts, for [`Self::power_loss`].
    pub fn all() -> Vec<usize> {
        (0..HOSTS).collect()
    }
    /// Cuts the power of these hosts (zero-based) simultaneously, then powers their disks on again with the data that
    /// survived.
    pub fn power_loss(&mut self, hosts: &[usize]) -> Result<()> {
        // Kill all processes first, so that the hosts fail together. Rolling back the disks is slow.
        for h in hosts {
            for kind in KINDS {
                if let Some(p) = self.machines[*h].host.process(kind) {
                    p.signal(Signal::SIGKILL)?;
                }
            }
        }
        for h in hosts {
            let m = &mut self.machines[*h];
            let disk = m.disk.as_ref().context("the disk is not mounted")?;
            disk.power_cut()?;
            m.host.power_cut()?;
            disk.power_on();
        }
        Ok(())
    }
    /// Stops all servers cleanly and checks that all replicas of `chunks` agree in their first `bytes` bytes. Returns
    /// the number of blocks compared.
    pub fn compare_replicas(mut self, chunks: &[(ChunkId, View)], bytes: u32) -> Result<u64> {
        for kind in ["cs", "mds"] {
            for m in &mut self.machines {
                let Some(p) = m.host.process(kind) else { bail!("{kind}{} was never started", m.number) };
                let status = p.terminate(STOP_TIMEOUT)?;
                if !status.success() {
                    bail!("{kind}{} exited with {status} during a clean shutdown", m.number);
                }
            }
        }
        let mut stores: BTreeMap<CsId, (RealDisk, ChunkStore)> = BTreeMap::new();
        for m in &mut self.machines {
            if let Some(d) = m.disk.take() {
                d.unmount()?;
            }
            let directory = m.backing.join(format!("cs{}", m.number));
            let text = std::fs::read_to_string(directory.join("cs.json"))?;
            let desc: serde_json::Value = serde_json::from_str(&text)?;
            let id = desc["id"].as_u64().and_then(|i| u32::try_from(i).ok()).context("cs.json has no id")?;
            let disk = RealDisk::open(&directory.join("store"), ::host::real::Options::default())?;
            let (store, report) = chunk_store::open(&mut disk.directory(), None, OpenOptions::new(BootVerifier(1)))?;
            if report.memory_lost {
                bail!("cs{} was shut down cleanly, but its store reports an unclean shutdown", m.number);
            }
            stores.insert(CsId(id), (disk, store));
        }
        let mut compared = 0;
        for (chunk, view) in chunks {
            let mut first: Option<(CsId, Vec<u8>)> = None;
            for member in &view.members {
                let (disk, store) =
                    stores.get(&member.cs).with_context(|| format!("no store found for chunk server {}", member.cs))?;
                let replica = store
                    .replica(*chunk)
                    .with_context(|| format!("chunk server {} has no replica of chunk {chunk}", member.cs))?;
                if replica.replica != member.replica() || replica.unclean || replica.joining.is_some() {
                    bail!(
                        "chunk server {} should have a clean member of chunk {chunk} with replica id {}, but \
                         has {replica:?}",
                        member.cs,
                        member.replica()
                    );
                }
                let (data, crcs) = store.read_blocking(&mut disk.directory(), *chunk, 0, bytes)?;
                if let Some(i) = (0..crcs.len()).find(|i| {
                    let block = &data[i * BLOCK..(i + 1) * BLOCK];
                    checksum::crc32c(block) != crcs[*i]
                }) {
                    bail!("checksum mismatch on chunk server {} in chunk {chunk}, block {i}", member.cs);
                }
                match &first {
                    None => first = Some((member.cs, data.to_vec())),
                    Some((cs, one)) => {
                        if let Some(i) = (0..one.len()).find(|i| one[*i] != data[*i]) {
                            bail!("chunk {chunk} differs between chunk servers {cs} and {} at byte {i}", member.cs);
                        }
                        compared += u64::from(bytes) / BLOCK as u64;
                    }
                }
            }
        }
        Ok(compared)
    }
}
