//! A gateway that reads the files of a chunk server on its host.

use crate::{MIB, cluster};
use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::PathBuf;
use std::time::Instant;
use testkit::block_client::{BlockClient, NbdClient, Request};
use testkit::http::Client;
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;
use testkit::rng::Rng;

const BLOCK: usize = 4096;
const SIZE: usize = 16 * MIB;
const DEPTH: u16 = 16;

/// A connection to a volume, and what the volume must contain.
struct Guest {
    client: NbdClient,
    content: Vec<u8>,
    rng: Rng,
    metrics: SocketAddr,
}

/// Imports the volume `v`, whose last quarter is a hole, and opens it through the gateway `one`.
fn start(test: &str, servers: usize, replicas: &str) -> Result<(ManualCluster, Guest)> {
    let (mut c, rng) = (cluster(test, 1, servers, replicas)?, Rng::seeded(1));
    let mut content = random_blocks(&rng, SIZE / 4 * 3);
    content.resize(SIZE, 0);
    fs::write(c.path("image"), &content)?;
    c.ok("volume import v image --access exclusive")?;
    let metrics = testkit::loopback::free_port(c.address(1))?;
    c.start_gateway("one", &format!("nbd --socket one.sock --owner one --threads 1 --metrics {metrics}"))?;
    let client = NbdClient::connect(&c.path("one.sock"), "v")?;
    Ok((c, Guest { client, content, rng, metrics }))
}

fn random_blocks(rng: &Rng, bytes: usize) -> Vec<u8> {
    Vec::from_iter((0..bytes / BLOCK).map(|_| rng.next().to_le_bytes().repeat(BLOCK / 8))).concat()
}

impl Guest {
    fn random_range(&self) -> (usize, usize) {
        let blocks = [1, 1, 1, 3, 16, 40][self.rng.below(6) as usize];
        (self.rng.below((SIZE / BLOCK - blocks) as u64) as usize * BLOCK, blocks * BLOCK)
    }

    fn verify_burst(&mut self) -> Result<()> {
        let ranges = Vec::from_iter((0..DEPTH).map(|_| self.random_range()));
        for (tag, (offset, length)) in (0..).zip(&ranges) {
            self.client.submit(tag, Request::Read { offset: *offset as u64, length: *length as u32 });
        }
        for _ in 0..DEPTH {
            let (tag, data) = self.client.receive()?;
            let (offset, length) = ranges[usize::from(tag)];
            ensure!(data == self.content[offset..][..length], "wrong data in {length} bytes at {offset}");
        }
        Ok(())
    }

    /// Verifies random reads until the gateway has made 100 more of them directly.
    fn verify_direct_reads(&mut self) -> Result<()> {
        let (before, started) = (self.direct_reads()?, Instant::now());
        while self.direct_reads()? < before + 100 {
            // A busy machine makes the disk look slow, which suspends direct reads for a while.
            ensure!(started.elapsed() < 3 * TIMEOUT, "the gateway does not read directly");
            (0..8).try_for_each(|_| self.verify_burst())?;
        }
        Ok(())
    }

    fn direct_reads(&self) -> Result<u64> {
        let page = Client::new(self.metrics).get("/metrics")?.body;
        let line = page.lines().find(|line| line.starts_with("pstorage_process_direct_reads_total"));
        Ok(line.and_then(|line| line.rsplit(' ').next()).context("the metric is missing")?.parse()?)
    }

    fn write_and_discard(&mut self) -> Result<()> {
        for round in 0..60 {
            let (offset, length) = self.random_range();
            let range = &mut self.content[offset..][..length];
            if round % 4 == 0 {
                range.fill(0);
                self.client.submit_discard(0, offset as u64, length as u32);
            } else {
                range.copy_from_slice(&random_blocks(&self.rng, length));
                self.client.submit(0, Request::Write { offset: offset as u64, data: range, fua: false });
            }
            self.client.receive()?;
            let read = self.client.run(Request::Read { offset: offset as u64, length: length as u32 })?;
            ensure!(read == range, "stale data in {length} bytes at {offset}");
        }
        Ok(())
    }
}

/// Returns the gateway's descriptors of the chunk servers' files.
fn shared_files(c: &mut ManualCluster) -> Result<Vec<PathBuf>> {
    let all = fs::read_dir(format!("/proc/{}/fd", c.process("one")?.pid()))?.flatten().map(|entry| entry.path());
    let is_shared = |file: PathBuf| ["cs1", "cs2"].iter().any(|server| file.starts_with(c.path(server)));
    Ok(all.filter(|fd| fs::read_link(fd).is_ok_and(is_shared)).collect())
}

#[test]
fn reads_follow_writes_and_a_restart_of_the_server() -> Result<()> {
    let (mut c, mut guest) = start("direct-restart", 1, "1:1")?;
    guest.verify_direct_reads()?;
    guest.write_and_discard()?;
    let files = shared_files(&mut c)?;
    let is_read_only = |fd: &PathBuf| fd.symlink_metadata().is_ok_and(|link| link.permissions().mode() & 0o200 == 0);
    ensure!(!files.is_empty() && files.iter().all(is_read_only), "{files:?}");
    c.kill("cs1")?;
    wait_until("the gateway to release the disk", TIMEOUT, || shared_files(&mut c).is_ok_and(|all| all.is_empty()))?;
    c.start("cs1")?;
    guest.write_and_discard()?;
    guest.verify_direct_reads()
}

#[test]
fn a_clone_reads_its_template_directly_and_sees_no_later_write_to_it() -> Result<()> {
    let (c, mut template) = start("direct-clone", 1, "1:1")?;
    c.sh("pstorage volume snapshot v@base && pstorage volume clone v@base clone")?;
    let client = NbdClient::connect(&c.path("one.sock"), "clone")?;
    let mut clone = Guest { client, content: template.content.clone(), rng: Rng::seeded(2), ..template };
    clone.verify_direct_reads()?;
    clone.write_and_discard()?;
    template.write_and_discard()?;
    // This publishes the template's new blocks.
    template.verify_direct_reads()?;
    (0..50).try_for_each(|_| clone.verify_burst())
}

#[test]
fn a_fenced_gateway_reads_nothing_stale() -> Result<()> {
    let (mut c, mut guest) = start("direct-fenced", 1, "1:1")?;
    guest.write_and_discard()?;
    guest.verify_direct_reads()?;
    c.start_gateway("two", "nbd --socket two.sock --owner two")?;
    c.process("one")?.signal(Signal::SIGSTOP)?;
    c.ok("volume attach v --to two --force")?;
    c.sh("qemu-io -f raw 'nbd+unix:///v?socket=two.sock' -c 'write -P 9 0 16M'")?;
    (0..DEPTH).for_each(|tag| guest.client.submit(tag, Request::Read { offset: u64::from(tag) << 20, length: 4096 }));
    guest.client.send()?;
    c.process("one")?.signal(Signal::SIGCONT)?;
    for (tag, data) in (0..DEPTH).filter_map(|_| guest.client.receive().ok()) {
        ensure!(data == [9; BLOCK], "read {tag} has returned stale data");
    }
    Ok(())
}

#[test]
fn corruption_that_a_direct_read_finds_is_repaired() -> Result<()> {
    let (mut c, mut guest) = start("direct-corrupt", 2, "2:2")?;
    guest.verify_direct_reads()?;
    let path = fs::read_link(shared_files(&mut c)?.first().context("no file is shared")?)?;
    let (intact, file) = (fs::read(&path)?, fs::File::options().read(true).write(true).open(&path)?);
    // The replicas take turns with each MiB, so one of these blocks is read from this file.
    let blocks = [4 * MIB, 5 * MIB].map(|offset| (offset as u64, guest.content[offset..][..BLOCK].to_vec()));
    let mut damaged = Vec::new();
    for (_, block) in &blocks {
        let at = BLOCK * intact.chunks(BLOCK).position(|stored| stored == block).context("the block is not stored")?;
        file.write_all_at(&[0xff; BLOCK], at as u64)?;
        damaged.push(at);
    }
    file.sync_all()?;
    let started = Instant::now();
    while !c.ok("event list")?.contains("repaired") {
        ensure!(started.elapsed() < TIMEOUT, "the blocks at {damaged:?} were not repaired");
        for (offset, block) in blocks.iter().cycle().take(4) {
            ensure!(guest.client.run(Request::Read { offset: *offset, length: BLOCK as u32 })? == *block);
        }
    }
    Ok(())
}
