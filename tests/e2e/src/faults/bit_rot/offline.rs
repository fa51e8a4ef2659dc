//! Corrupts the journals, metadata, data and logs of servers between a kill and the next start.

use super::online::{Store, flip};
use super::{SCRUB_TIMEOUT, SERVERS, survey_store};
use anyhow::{Context, Result, bail};
use bytes::Bytes;
use client::ClientOp;
use host::real::{Options, RealDisk};
use std::time::Duration;
use testkit::dev_cluster::DevCluster;
use testkit::library_client::LibraryClient;
use testkit::process::wait_until;
use testkit::rng::Rng;
use types::InodeId;

const TIMEOUT: Duration = Duration::from_secs(60);
const BLOCK: u64 = 4096;
/// Number of blocks written before each kill. They exist only in the journals.
const BLOCKS: u64 = 400;
/// Number of bits flipped in the journal, and again in the data area, of each chunk server.
const FLIPS: usize = 20;

/// Number of bits flipped in each area while servers were offline.
#[derive(Clone, Copy, Debug, Default)]
pub struct OfflineCorruption {
    pub journal: usize,
    pub data: usize,
    pub structures: usize,
    pub logs: usize,
}

/// A file whose blocks are acknowledged but still only in the journals, because they were written one at a time.
pub struct JournaledFile {
    link: LibraryClient,
    ino: InodeId,
    content: Vec<u8>,
}
impl JournaledFile {
    pub fn create(dev: &DevCluster, name: &str) -> Result<JournaledFile> {
        let mut link = LibraryClient::open(&dev.address()?, TIMEOUT)?;
        let ino = link.create(name, TIMEOUT)?;
        Ok(JournaledFile { link, ino, content: vec![0; (BLOCKS * BLOCK) as usize] })
    }
    /// Overwrites every block with a separate write.
    pub fn write(&mut self, rng: &Rng) -> Result<()> {
        for i in 0..BLOCKS {
            let data = rng.next().to_le_bytes().repeat(BLOCK as usize / 8);
            let at = (i * BLOCK) as usize;
            self.content[at..at + BLOCK as usize].copy_from_slice(&data);
            let op = ClientOp::Write { ino: self.ino, offset: i * BLOCK, data: Bytes::from(data), buffered: false };
            super::load::run_op(&mut self.link, op)?;
        }
        Ok(())
    }
    /// Verifies that the file holds the most recently written data.
    pub fn compare(&mut self) -> Result<()> {
        let op = ClientOp::Read { ino: self.ino, offset: 0, length: self.content.len() as u32 };
        match super::load::run_op(&mut self.link, op)? {
            client::ClientAnswer::Data(d) if d[..] == self.content[..] => Ok(()),
            _ => bail!("DATA CORRUPTION: wrong data in the journaled file"),
        }
    }
    pub fn close(self) -> Result<()> {
        self.link.close()
    }
}

/// Flips one bit in each of up to `limit` journal batch headers of a running server. Returns how many were hit.
pub fn corrupt_batch_headers(store: &Store, limit: usize, rng: &Rng) -> Result<usize> {
    let batches = &store.survey().batches;
    let step = (batches.len() / limit.max(1)).max(1);
    let mut n = 0;
    for (offset, length) in batches.iter().step_by(step).take(limit) {
        flip(&store.path("journal"), offset + rng.below(u64::from(*length)), rng)?;
        n += 1;
    }
    Ok(n)
}

/// Kills, corrupts and restarts each chunk server in turn, then one metadata server.
pub fn run(dev: &DevCluster, fresh: &mut JournaledFile, rng: &Rng) -> Result<OfflineCorruption> {
    let mut all = OfflineCorruption::default();
    for n in 1..=SERVERS {
        fresh.write(rng)?;
        corrupt_chunk_server(dev, n, rng, &mut all)
            .with_context(|| format!("offline corruption of chunk server {n}"))?;
        fresh.compare()?;
    }
    corrupt_metadata_server(dev, rng, &mut all)?;
    fresh.compare()?;
    Ok(all)
}

/// Kills a server. It stays down until the supervisor is told to restart servers again.
fn kill_without_restart(dev: &DevCluster, name: &str, kind: &str) -> Result<()> {
    dev.pause_restarts()?;
    dev.kill9(name)?;
    wait_until(&format!("{kind} to exit"), TIMEOUT, || dev.pid(name).is_none())?;
    Ok(())
}

fn corrupt_chunk_server(dev: &DevCluster, n: u64, rng: &Rng, all: &mut OfflineCorruption) -> Result<()> {
    let name = format!("cs{n}");
    kill_without_restart(dev, &name, "a chunk server")?;
    let store = survey_store(dev, n)?;
    let survey = store.survey();
    let journal = store.path("journal");
    let last = *survey.batches.last().context("the journal is empty")?;
    match n {
        // Corrupt the last batch: no later record proves that it existed.
        1 => flip(&journal, last.0 + 20, rng)?,
        2 => flip(&journal, survey.batches[survey.batches.len() / 2].0 + 20, rng)?,
        _ => {}
    }
    all.journal += usize::from(n < 3);
    for _ in 0..FLIPS {
        let b = &survey.journaled[rng.below(survey.journaled.len() as u64) as usize];
        flip(&journal, b.2 + rng.below(BLOCK), rng)?;
        let b = &survey.blocks[rng.below(survey.blocks.len() as u64) as usize];
        flip(&store.path(&b.file), b.offset + rng.below(BLOCK), rng)?;
    }
    (all.journal, all.data) = (all.journal + FLIPS, all.data + FLIPS);
    if n == 3 {
        let (file, offset) = &survey.leaves[0];
        flip(&store.path(file), offset + rng.below(BLOCK), rng)?;
        flip(&store.path("super"), BLOCK - survey.superblock + 60, rng)?;
        all.structures += 2;
    }
    dev.resume_restarts()?;
    wait_until("the corrupted chunk server to start", TIMEOUT, || dev.pid(&name).is_some())?;
    dev.wait_healthy(SCRUB_TIMEOUT)?;
    let status = dev.status()?;
    let reported = status["report"]["events"].as_array().is_some_and(|events| {
        let text =
            |e: &serde_json::Value| e["text"].as_str().is_some_and(|t| t.contains("found corruption at startup"));
        events.iter().any(text)
    });
    if !reported {
        bail!("no event reports the corruption: {}", status["report"]["events"]);
    }
    Ok(())
}

/// Corrupts the newest batch in an offline follower's log. The server must refuse to start and give the reason, and
/// must start once the original bytes are restored.
fn corrupt_metadata_server(dev: &DevCluster, rng: &Rng, all: &mut OfflineCorruption) -> Result<()> {
    let n = dev.leader()? % SERVERS + 1;
    let name = format!("mds{n}");
    let dir = dev.dir().join(&name).join("store");
    kill_without_restart(dev, &name, "a metadata server")?;
    let disk = RealDisk::open(&dir, Options::default())?;
    let batches = raft_log::survey(&mut disk.directory()).map_err(|e| anyhow::anyhow!("{e}"))?;
    drop(disk);
    let last = batches.last().context("the log is empty")?;
    let path = dir.join(&last.file);
    let before = std::fs::read(&path)?;
    flip(&path, last.offset + rng.below(last.length), rng)?;
    all.logs += 1;
    dev.resume_restarts()?;
    let refuses = || dev.server_log(&name).is_ok_and(|s| s.contains("will not start") && s.contains(&last.file));
    wait_until("the corrupted metadata server to refuse to start", TIMEOUT, refuses)?;
    // The metadata cluster must stay available in the meantime.
    let mut link = LibraryClient::open(&dev.address()?, TIMEOUT)?;
    link.create("made while a metadata server is down", TIMEOUT)?;
    link.close()?;
    dev.pause_restarts()?;
    wait_until("the corrupted metadata server to exit", TIMEOUT, || dev.pid(&name).is_none())?;
    std::fs::write(&path, before)?;
    dev.resume_restarts()?;
    dev.wait_healthy(SCRUB_TIMEOUT)?;
    Ok(())
}
