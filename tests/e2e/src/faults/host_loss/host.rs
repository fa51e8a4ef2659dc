//! Permanent loss of a host and its disks.

use super::{CLIENT_HOST, Fixture, OTHER_HOST, SERVERS, TIMEOUT};
use anyhow::{Context, Result};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use testkit::background_reader::FileSet;
use testkit::block_writer::BackgroundWriter;
use testkit::figure::Pause;
use testkit::verify_load::VerifyLoad;

const SIZE_MIB: u64 = 512;
const BLOCKS_MIB: u64 = 64;
/// How long the loss of a host may stall a write.
const WRITE_STALL: Pause = Pause::new(Duration::from_secs(3), Duration::from_secs(20));

impl Fixture {
    pub(super) fn test_host_loss(&mut self) -> Result<String> {
        let mib = self.arguments.size.unwrap_or(SIZE_MIB);
        let files = FileSet::create(self.hosts.host(CLIENT_HOST), &self.mount_point, &self.scratch, mib)?;
        let blocks = format!(
            "dd if=/dev/urandom of={}/blocks bs=1M count={BLOCKS_MIB} conv=fsync status=none",
            self.mount_point.display()
        );
        self.hosts.host(CLIENT_HOST).run_ok(&["sh", "-c", &blocks], TIMEOUT)?;
        let load = VerifyLoad::start(self.hosts.host(CLIENT_HOST), &self.mount_point, &self.scratch.join("load"), 100)?;
        files.start_reader(self.hosts.host(CLIENT_HOST))?;
        let (place, seed) = (self.cluster.address(&mut self.hosts, CLIENT_HOST)?, self.arguments.seed);
        let mut steady =
            self.hosts.bridge().run_in_network(|| BackgroundWriter::start(place, "blocks", BLOCKS_MIB, seed))?;
        std::thread::sleep(Duration::from_secs(8));

        // Kill the host that runs the metadata leader.
        let (leader, victim) = self.leader()?;
        let gone = self.cluster.servers_on(&mut self.hosts, CLIENT_HOST, victim)?;
        let before = self.server_byte_counts()?;
        let lost: u64 = gone.iter().filter_map(|id| before.get(id)).map(|c| c.1).sum();
        let died = Instant::now();
        self.hosts.kill(victim)?;
        wipe_disk(&self.hosts.host(victim).disk())?;
        // A new mount with empty caches must be able to read all data and to write.
        self.cluster.mount(&mut self.hosts, OTHER_HOST, "")?;
        files.verify(self.hosts.host(OTHER_HOST))?;
        let new = format!("cd {} && mkdir new && date > new/a && cat new/a", self.mount_point.display());
        self.hosts.host(OTHER_HOST).run_ok(&["sh", "-c", &new], TIMEOUT)?;
        self.cluster.unmount(&mut self.hosts, OTHER_HOST)?;
        steady.check()?;
        let now = Instant::now();
        let wait = steady.times().longest_gap(died, now, now)?;
        println!(
            "ok      reads and writes succeeded without host{victim}; the slowest write took {} ms",
            wait.as_millis()
        );

        // Replace the host with an empty one and remove the lost servers, as an operator would.
        self.hosts.start(victim)?;
        let started = Instant::now();
        self.cluster.run_ok(&mut self.hosts, CLIENT_HOST, &["rm-mds", "--no-wait", &leader.to_string()], TIMEOUT)?;
        self.cluster.make_mds_only(&mut self.hosts, victim, "mds", 2510)?;
        self.cluster.start(&mut self.hosts, victim, "mds")?;
        for repo in ["cs", "cs2"] {
            self.cluster.make_cs_only(&mut self.hosts, victim, repo)?;
            self.cluster.start(&mut self.hosts, victim, repo)?;
        }
        let ids: Vec<String> = gone.iter().map(|id| id.to_string()).collect();
        let args: Vec<&str> = ["rm-cs", "--wait"].into_iter().chain(ids.iter().map(String::as_str)).collect();
        self.cluster.run_ok(&mut self.hosts, CLIENT_HOST, &args, TIMEOUT)?;
        let dropped = started.elapsed();
        let rest = dropped + self.cluster.wait_replicated(&mut self.hosts, CLIENT_HOST, "the host was replaced")?;
        self.cluster.wait_voters(&mut self.hosts, CLIENT_HOST, SERVERS)?;
        self.cluster.wait_healthy(&mut self.hosts, CLIENT_HOST)?;
        let after = self.server_byte_counts()?;
        let moved: u64 = after.iter().map(|(id, c)| c.0 - before.get(id).map_or(0, |b| b.0)).sum();

        load.finish(self.hosts.host(CLIENT_HOST))?;
        files.stop_reader(self.hosts.host(CLIENT_HOST))?;
        let compared = steady.finish()?;
        files.verify_after_remount(&self.cluster, &mut self.hosts, CLIENT_HOST)?;
        let line = format!(
            "lost a host with two of six chunk servers, the leader and {} MiB of replicas: no errors, \
             slowest write {} ms, re-replicated {:.0} s after the host was replaced ({:.0} s until idle), {} \
             MiB moved, all data verified, including the last write to each of {compared} blocks",
            lost >> 20,
            wait.as_millis(),
            dropped.as_secs_f64(),
            rest.as_secs_f64(),
            moved >> 20
        );
        println!("ok      {line}");
        WRITE_STALL.check("longest write stall after the loss of a host", wait)?;
        Ok(line)
    }
    /// Returns the id of the metadata leader and the number of its host.
    fn leader(&mut self) -> Result<(u64, usize)> {
        let status = self.cluster.status(&mut self.hosts, CLIENT_HOST)?;
        let all = status["report"]["mds"].as_array().context("`status` reports no metadata servers")?;
        let leader = all.iter().find(|m| m["leader"] == true).context("`status` reports no leader")?;
        let on = |host: &usize| {
            let at = format!("{}:", testkit::hosts::address(*host));
            leader["addr"].as_str().is_some_and(|a| a.starts_with(&at))
        };
        Ok((
            leader["id"].as_u64().context("the leader has no id")?,
            (1..=SERVERS).find(on).context("the leader's address matches no host")?,
        ))
    }
    /// Returns the bytes fetched and the bytes allocated by each chunk server.
    fn server_byte_counts(&mut self) -> Result<BTreeMap<u64, (u64, u64)>> {
        let all = self.cluster.servers(&mut self.hosts, CLIENT_HOST)?;
        let of = |c: &Value| Some((c["id"].as_u64()?, (c["fetched"].as_u64()?, c["allocated"].as_u64()?)));
        Ok(all.iter().filter_map(of).collect())
    }
}

/// Deletes everything on a disk.
fn wipe_disk(disk: &std::path::Path) -> Result<()> {
    for e in std::fs::read_dir(disk)? {
        std::fs::remove_dir_all(e?.path()).context("failed to wipe the disk of the lost host")?;
    }
    Ok(())
}
