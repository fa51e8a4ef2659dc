//! Three nodes that write an origin, take snapshots of it and read them, while the snapshot servers fail.

use crate::block_client::{BlockClient, NbdClient, Request};
use crate::manual_cluster::{ManualCluster, TIMEOUT};
use crate::process::wait_until;
use crate::rng::Rng;
use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use serde_json::Value;
use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread::JoinHandle;
use std::time::Duration;

pub const NODES: [&str; 3] = ["a", "b", "c"];
const BLOCK: usize = 4096;
const READ_SIZE: usize = 1 << 20;

/// Starts the agents of [`NODES`]. Commands without `--node` act for the first.
pub fn start_agents(c: &mut ManualCluster, budget_ms: u32) -> Result<()> {
    c.ok(&format!("set-config mds.failover.budget={budget_ms}"))?;
    for (index, node) in NODES.iter().enumerate() {
        let command = c.command(&format!("agent --simulated --node {node} -a {}", c.address(index + 1)));
        c.spawn_command(node, command)?.wait_for("has joined", 0, TIMEOUT)?;
    }
    Ok(())
}

/// The active server of a store.
#[derive(Clone, Debug)]
pub struct ActiveServer {
    pub node: String,
    pub pid: Pid,
    pub epoch: u64,
}

impl ActiveServer {
    /// Waits until a store is served in an epoch above `after`, by a group with this many members.
    pub fn find(c: &ManualCluster, store: &str, after: u64, members: usize) -> Result<ActiveServer> {
        let (mut found, mut last) = (None, Value::Null);
        let find = |last: &mut Value| {
            let status = c.json(&format!("csnap status {store}")).ok()?;
            *last = c.json(&format!("group members csnap/{}", status["stores"][0]["id"].as_str()?)).ok()?;
            let (node, epoch) = (status["stores"][0]["server"].as_str()?, status["details"]["epoch"].as_u64()?);
            let all = last["members"].as_array().filter(|all| all.len() >= members && epoch > after)?;
            let pid = all.iter().find(|member| member["node"] == node)?["pid"].as_i64()?;
            Some(ActiveServer { node: node.into(), pid: Pid::from_raw(pid as i32), epoch })
        };
        let waited = wait_until("an active server", TIMEOUT, || {
            found = find(&mut last);
            found.is_some()
        });
        waited.with_context(|| last.to_string())?;
        found.context("no server")
    }

    pub fn signal(&self, signal: Signal) -> Result<()> {
        Ok(crate::process::send_signal(self.pid, signal)?)
    }
}

/// For each block, the number of its last write that was sent and that was acknowledged.
struct Versions {
    /// Precedes the number of the first write.
    start: u64,
    sent: Vec<AtomicU64>,
    acknowledged: Vec<AtomicU64>,
    stop: AtomicBool,
}

/// Writes random blocks, each with its number and a version, and reads others back.
pub struct Writer {
    versions: Arc<Versions>,
    thread: JoinHandle<Result<u64>>,
}

fn content(block: usize, version: u64) -> Vec<u8> {
    let word = if version == 0 { 0 } else { (block as u64) << 40 | version };
    word.to_le_bytes().repeat(BLOCK / 8)
}

fn load(counters: &[AtomicU64]) -> Vec<u64> {
    counters.iter().map(|counter| counter.load(SeqCst)).collect()
}

impl Writer {
    /// The export must be empty. `pause` limits the rate.
    pub fn start(socket: &Path, export: &str, size: usize, pause: Duration) -> Result<Writer> {
        Ok(Writer::with_client(NbdClient::connect(socket, export)?, size, pause, 1))
    }

    /// Like [`Self::start`], for any disk. Writers whose seeds differ modulo 256 never write the same content.
    pub fn with_client(
        mut client: impl BlockClient + Send + 'static,
        size: usize,
        pause: Duration,
        seed: u64,
    ) -> Writer {
        let (blocks, start) = (size / BLOCK, (seed % 256) << 32);
        let zeros = || (0..blocks).map(|_| AtomicU64::new(0)).collect();
        let versions = Arc::new(Versions { start, sent: zeros(), acknowledged: zeros(), stop: AtomicBool::new(false) });
        let (shared, rng) = (versions.clone(), Rng::seeded(seed));
        let thread = std::thread::spawn(move || {
            let mut version = start;
            while !shared.stop.load(SeqCst) {
                version += 1;
                let first = rng.below(blocks as u64) as usize;
                let batch: Vec<usize> = (0..4).map(|index| (first + index * 37) % blocks).collect();
                for (tag, block) in (0..).zip(&batch) {
                    shared.sent[*block].store(version, SeqCst);
                    client.submit(
                        tag,
                        Request::Write { offset: (block * BLOCK) as u64, data: &content(*block, version), fua: false },
                    );
                }
                for _ in &batch {
                    shared.acknowledged[batch[usize::from(client.receive()?.0)]].store(version, SeqCst);
                }
                let block = rng.below(blocks as u64) as usize;
                let found = client.run(Request::Read { offset: (block * BLOCK) as u64, length: BLOCK as u32 })?;
                ensure!(
                    found == content(block, shared.sent[block].load(SeqCst)),
                    "block {block} of the origin has lost a write"
                );
                std::thread::sleep(pause);
            }
            Ok((version - start) * 4)
        });
        Writer { versions, thread }
    }

    /// Returns whether the writer has stopped at an error, which [`Self::finish`] returns.
    pub fn has_failed(&self) -> bool {
        self.thread.is_finished()
    }

    /// Waits until further writes have been acknowledged.
    pub fn wait_for_progress(&self) -> Result<()> {
        let newest = || load(&self.versions.acknowledged).into_iter().max().unwrap_or(0);
        let before = newest().max(self.versions.start);
        wait_until("writes", TIMEOUT, || self.thread.is_finished() || newest() > before + 8)?;
        Ok(())
    }

    /// Returns the number of writes, and what the origin must hold.
    pub fn finish(self) -> Result<(u64, Expected)> {
        self.versions.stop.store(true, SeqCst);
        let writes = self.thread.join().ok().context("the writer has panicked")??;
        Ok((writes, Expected { low: load(&self.versions.sent), high: load(&self.versions.sent) }))
    }

    /// Returns what a snapshot that `take` takes may hold.
    pub fn around(&self, take: impl FnOnce() -> Result<()>) -> Result<Expected> {
        let low = load(&self.versions.acknowledged);
        take().map(|()| Expected { low, high: load(&self.versions.sent) })
    }
}

/// The lowest and the highest version of each block. The first read settles them.
pub struct Expected {
    low: Vec<u64>,
    high: Vec<u64>,
}

impl Expected {
    pub fn verify(&mut self, socket: &Path, export: &str) -> Result<()> {
        let mut client = NbdClient::connect(socket, export)?;
        for offset in (0..self.low.len() * BLOCK).step_by(READ_SIZE) {
            let data = client.run(Request::Read { offset: offset as u64, length: READ_SIZE as u32 })?;
            self.verify_range(offset, &data, export)?;
        }
        Ok(())
    }

    /// Like [`Self::verify`], for an image of the whole export.
    pub fn verify_image(&mut self, image: &[u8], export: &str) -> Result<()> {
        ensure!(image.len() == self.low.len() * BLOCK, "the image of `{export}` has {} bytes", image.len());
        self.verify_range(0, image, export)
    }

    fn verify_range(&mut self, offset: usize, data: &[u8], export: &str) -> Result<()> {
        for (block, found) in (offset / BLOCK..).zip(data.chunks(BLOCK)) {
            let version = found.first_chunk().map_or(0, |word| u64::from_le_bytes(*word)) % (1 << 40);
            let allowed = self.low[block]..=self.high[block];
            let is_right = allowed.contains(&version) && found == content(block, version);
            ensure!(is_right, "block {block} of `{export}` has version {version}, not {allowed:?}");
            (self.low[block], self.high[block]) = (version, version);
        }
        Ok(())
    }
}

/// A writer on the first node, and gateways on all of them whose sockets are named after the nodes.
pub struct Scene {
    /// The name of the export.
    origin: &'static str,
    /// As the `csnap` commands name it.
    pub store: &'static str,
    pub writer: Writer,
    snapshots: VecDeque<(String, Expected)>,
    pub taken: u64,
}

impl Scene {
    /// Uses a volume, which is attached before its first snapshot.
    pub fn on_volume(c: &mut ManualCluster, size: usize, pause: Duration) -> Result<Scene> {
        c.ok(&format!("volume create disk --size {size}"))?;
        NODES.iter().try_for_each(|node| {
            c.start_gateway(&format!("nbd-{node}"), &format!("--node {node} nbd --socket {node}.sock"))
        })?;
        Scene::start(c, "disk", "disk", size, pause)
    }

    /// Uses two files, and a store that has to grow.
    pub fn on_files(c: &mut ManualCluster, size: usize, pause: Duration) -> Result<Scene> {
        c.sh(&format!("truncate -s {size} origin.img; truncate -s 7M store.img"))?;
        c.ok("csnap mksnapstore --origin ./origin.img --store ./store.img --size unlimited")?;
        for node in NODES {
            // Each host has its own name for the store.
            c.sh(&format!("ln store.img store-{node}.img"))?;
            c.spawn_command(
                &format!("csnap-{node}"),
                c.command(&format!("--node {node} csnap agent ./store-{node}.img")),
            )?;
            let serve =
                format!("--node {node} csnap nbd --origin origin.img --store ./store-{node}.img --socket {node}.sock");
            c.start_gateway(&format!("nbd-{node}"), &serve)?;
        }
        Scene::start(c, "origin", "./store.img", size, pause)
    }

    fn start(
        c: &ManualCluster,
        origin: &'static str,
        store: &'static str,
        size: usize,
        pause: Duration,
    ) -> Result<Scene> {
        let writer = Writer::start(&c.path("a.sock"), origin, size, pause)?;
        writer.wait_for_progress()?;
        Ok(Scene { origin, store, writer, snapshots: VecDeque::new(), taken: 0 })
    }

    pub fn take(&mut self, c: &ManualCluster) -> Result<()> {
        self.taken += 1;
        let (name, store) = (format!("s{}", self.taken), self.store);
        let take = match self.origin {
            "disk" => format!("volume snapshot --engine csnap disk@{name}"),
            _ => format!("csnap create {store} {name} --origin origin.img"),
        };
        self.snapshots.push_back((name, self.writer.around(|| c.ok(&take).map(drop))?));
        Ok(())
    }

    /// Takes a snapshot, deletes the oldest beyond `keep`, and waits for further writes.
    pub fn snapshot(&mut self, c: &ManualCluster, keep: usize) -> Result<()> {
        let store = self.store;
        self.take(c)?;
        if self.snapshots.len() > keep {
            self.snapshots.pop_front().map(|(name, _)| c.ok(&format!("csnap delete {store} {name}"))).transpose()?;
        }
        self.writer.wait_for_progress()
    }

    /// Reads every snapshot, on the two other nodes in turn.
    pub fn verify(&mut self, c: &ManualCluster) -> Result<()> {
        for ((name, expected), node) in
            self.snapshots.iter_mut().zip(NODES[1..].iter().cycle().skip(self.taken as usize))
        {
            expected.verify(&c.path(&format!("{node}.sock")), &format!("{}@{name}", self.origin))?;
        }
        Ok(())
    }

    /// Kills or freezes the active server, and returns once the store is served and written again.
    pub fn fail_server(&mut self, c: &ManualCluster, signal: Signal) -> Result<()> {
        let old = ActiveServer::find(c, self.store, 0, 2)?;
        old.signal(signal)?;
        let wait = || match (signal, self.origin) {
            (Signal::SIGSTOP, "origin") => {
                let explains =
                    |s: Value| s["stores"][0]["problem"].as_str().is_some_and(|p| p.contains("may still write"));
                Ok(wait_until("the reason", TIMEOUT, || c.json("csnap status").is_ok_and(explains)).map(drop)?)
            }
            _ => ActiveServer::find(c, self.store, old.epoch, 1).map(drop),
        };
        let waited = wait();
        // It wakes up as a deposed server, with requests in its sockets.
        _ = old.signal(Signal::SIGCONT);
        waited?;
        ActiveServer::find(c, self.store, old.epoch, 1)?;
        self.writer.wait_for_progress()
    }

    /// Verifies the origin, the snapshots and the store, and returns the number of writes.
    pub fn finish(mut self, c: &ManualCluster) -> Result<u64> {
        self.verify(c)?;
        let (writes, mut expected) = self.writer.finish()?;
        expected.verify(&c.path("b.sock"), self.origin)?;
        c.ok(&format!("csnap check {} --data", self.store)).map(|_| writes)
    }
}
