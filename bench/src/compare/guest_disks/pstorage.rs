//! A pstorage cluster with default chunk servers and an NBD gateway.
//!
//! A journal holds tens of thousands of writes that no checkpoint has merged yet. A clean stop merges them, so the chunk servers
//! are restarted after every load, and their bytes are counted until they exit.

use super::rows::SNAPSHOT;
use super::store::{REPLICAS, Store, wait_until_idle};
use crate::compare::blocks::FileAccess;
use anyhow::{Context, Result, ensure};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use serde_json::Value;
use std::path::Path;
use std::time::Duration;
use testkit::block_client::{BlockClient, NbdClient, Request};
use testkit::manual_cluster::{ManualCluster, TIMEOUT};

const CHUNK_SERVERS: [&str; REPLICAS] = ["cs1", "cs2", "cs3"];
const METADATA_SERVERS: usize = 3;
const IDLE_INTERVAL: Duration = Duration::from_millis(300);

pub struct Pstorage {
    pub cluster: ManualCluster,
    /// The value of `--durability` for every volume.
    durability: &'static str,
    /// The bytes that the running chunk servers had fetched for resyncs when the cluster last settled.
    fetched: u64,
}

impl Pstorage {
    /// Starts a cluster in the new directory `dir`.
    pub fn start(dir: &Path, durability: &'static str) -> Result<Pstorage> {
        Pstorage::start_program(&std::env::current_exe()?.with_file_name("pstorage"), dir, durability)
    }

    /// Like [`Self::start`], with another binary.
    pub fn start_program(program: &Path, dir: &Path, durability: &'static str) -> Result<Pstorage> {
        let mut cluster = ManualCluster::new(dir, program)?;
        cluster.add_mds(1, "-I --replicas 3:2")?;
        (2..=METADATA_SERVERS).try_for_each(|n| cluster.add_mds(n, ""))?;
        for name in CHUNK_SERVERS {
            // `add_cs` would create a small journal and small segments.
            cluster.ok(&format!("make-cs -a {} -r {name} --host host-{name}", cluster.address(1)))?;
            cluster.start(name)?;
        }
        cluster.wait_healthy(METADATA_SERVERS, REPLICAS)?;
        cluster.start_gateway("nbd", "nbd --socket nbd.sock")?;
        Ok(Pstorage { cluster, durability, fetched: 0 })
    }

    fn pid(&mut self, name: &str) -> Result<Pid> {
        Ok(Pid::from_raw(self.cluster.process(name)?.pid().cast_signed()))
    }

    /// Stops the chunk servers cleanly. Returns the bytes that they have written since they started.
    fn stop_chunk_servers(&mut self) -> Result<u64> {
        // When a child is reaped, Linux adds its `write_bytes` to this counter, in units of 512 bytes.
        let reaped = || anyhow::Ok(getrusage(UsageWho::RUSAGE_CHILDREN)?.block_writes().cast_unsigned() * 512);
        let before = reaped()?;
        // All stop at once, so that no server has a change that another one lacks.
        for name in CHUNK_SERVERS {
            self.cluster.process(name)?.signal(Signal::SIGTERM)?;
        }
        for name in CHUNK_SERVERS {
            // Waiting first keeps `stop` from sending a second signal.
            self.cluster.process(name)?.wait(TIMEOUT)?;
            self.cluster.stop(name)?;
        }
        Ok(reaped()? - before)
    }
}

fn is_fully_replicated(status: &Value) -> bool {
    status["healthy"] == true && ["degraded", "standby", "joining"].iter().all(|count| status["report"][count] == 0)
}

fn fetched(status: &Value) -> Result<u64> {
    let servers = status["report"]["cs"].as_array().context("`status` lists no chunk servers")?;
    servers.iter().map(|server| server["fetched"].as_u64().context("`status` has no resync counter")).sum()
}

impl Store for Pstorage {
    fn create(&mut self, volume: &str, mib: u64) -> Result<()> {
        self.cluster.ok(&format!("volume create {volume} --size {mib}M --durability {}", self.durability)).map(drop)
    }
    fn snapshot(&mut self, volume: &str) -> Result<()> {
        self.cluster.ok(&format!("volume snapshot {volume}@{SNAPSHOT}")).map(drop)
    }
    fn clone_snapshot(&mut self, from: &str, to: &str, _: u64) -> Result<()> {
        self.cluster.ok(&format!("volume clone {from}@{SNAPSHOT} {to} --durability {}", self.durability)).map(drop)
    }
    fn access(&self, volume: &str) -> FileAccess<'_> {
        FileAccess::Nbd(format!("nbd+unix:///{volume}?socket={}", self.cluster.path("nbd.sock").display()))
    }
    fn check_replicas(&self) -> Result<()> {
        let status = self.cluster.json("status")?;
        ensure!(is_fully_replicated(&status), "a replica was missing during the load: {}", status["warnings"]);
        ensure!(fetched(&status)? == self.fetched, "a resync ran during the load");
        Ok(())
    }
    fn processes(&mut self) -> Result<Vec<Pid>> {
        let metadata_servers = (1..=METADATA_SERVERS).map(|n| format!("mds{n}"));
        let others = CHUNK_SERVERS.into_iter().chain(["nbd"]).map(String::from);
        metadata_servers.chain(others).map(|name| self.pid(&name)).collect()
    }
    fn settle(&mut self) -> Result<u64> {
        let pids = CHUNK_SERVERS.into_iter().map(|name| self.pid(name)).collect::<Result<Vec<_>>>()?;
        self.cluster.wait_status("all replicas", is_fully_replicated)?;
        let written = wait_until_idle(&pids, IDLE_INTERVAL)?;
        self.fetched = fetched(&self.cluster.wait_status("all replicas", is_fully_replicated)?)?;
        Ok(written)
    }
    fn drain(&mut self, volume: &str) -> Result<u64> {
        NbdClient::connect(&self.cluster.path("nbd.sock"), volume)?.run(Request::Flush)?;
        self.check_replicas()?;
        // A new gateway has no leases and no reconnection delays from before the restart.
        self.cluster.stop("nbd")?;
        let written = self.stop_chunk_servers()?;
        CHUNK_SERVERS.iter().try_for_each(|name| self.cluster.start(name))?;
        self.cluster.wait_healthy(METADATA_SERVERS, REPLICAS)?;
        self.cluster.start_gateway("nbd", "nbd --socket nbd.sock")?;
        Ok(written)
    }
}
