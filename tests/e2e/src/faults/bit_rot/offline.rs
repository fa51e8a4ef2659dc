//! Corrupts the journals, metadata, data and logs of servers between a kill and the next start.

use super::online::{Store, flip};
use super::{LOOK_MAX, SERVERS, look_at_store};
use anyhow::{Context, Result, bail};
use bytes::Bytes;
use client::ClientOp;
use host::real::{Options, RealDisk};
use std::time::Duration;
use testkit::dev_cluster::Dev;
use testkit::library_client::Link;
use testkit::process::wait_until;
use testkit::rng::Chance;
use types::InodeId;

const PATIENCE: Duration = Duration::from_secs(60);
const BLOCK: u64 = 4096;
/// Number of blocks written before each kill. They exist only in the journals.
const BLOCKS: u64 = 400;
/// Number of bits flipped in the journal, and again in the data area, of each chunk server.
const FLIPS: usize = 20;

/// Number of bits flipped in each area while servers were offline.
#[derive(Clone, Copy, Debug, Default)]
pub struct Down {
    pub journal: usize,
    pub data: usize,
    pub structures: usize,
    pub logs: usize,
}

/// A file whose blocks are acknowledged but still only in the journals, because they were written one at a time.
pub struct Fresh {
    link: Link,
    ino: InodeId,
    content: Vec<u8>,
}
impl Fresh {
    pub fn create(dev: &Dev, name: &str) -> Result<Fresh> {
        let mut link = Link::open(&dev.place()?, PATIENCE)?;
        let ino = link.create(name, PATIENCE)?;
        Ok(Fresh { link, ino, content: vec![0; (BLOCKS * BLOCK) as usize] })
    }
    /// Overwrites every block with a separate write.
    pub fn write(&mut self, rng: &Chance) -> Result<()> {
        for i in 0..BLOCKS {
            let data = rng.next().to_le_bytes().repeat(BLOCK as usize / 8);
            let at = (i * BLOCK) as usize;
            self.content[at..at + BLOCK as usize].copy_from_slice(&data);
            let op = ClientOp::Write { ino: self.ino, offset: i * BLOCK, data: Bytes::from(data), buffered: false };
            super::load::must(&mut self.link, op)?;
        }
        Ok(())
    }
    /// Verifies that the file holds the most recently written data.
    pub fn compare(&mut self) -> Result<()> {
        let op = ClientOp::Read { ino: self.ino, offset: 0, length: self.content.len() as u32 };
        match super::load::must(&mut self.link, op)? {
            client::ClientAnswer::Data(d) if d[..] == self.content[..] => Ok(()),
            _ => bail!("DATA CORRUPTION: wrong data in the journaled file"),
        }
    }
    pub fn close(self) -> Result<()> {
        self.link.close()
    }
}

/// Flips one bit in each of up to `limit` journal batch headers of a running server. Returns how many were hit.
pub fn damage_heads(store: &Store, limit: usize, rng: &Chance) -> Result<usize> {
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
pub fn run(dev: &Dev, fresh: &mut Fresh, rng: &Chance) -> Result<Down> {
    let mut all = Down::default();
    for n in 1..=SERVERS {
        fresh.write(rng)?;
        chunk_server(dev, n, rng, &mut all).with_context(|| format!("offline corruption of chunk server {n}"))?;
        fresh.compare()?;
    }
    metadata_server(dev, rng, &mut all)?;
    fresh.compare()?;
    Ok(all)
}

/// Kills a server. It stays down until the supervisor is told to restart servers again.
fn fell(dev: &Dev, name: &str, kind: &str) -> Result<()> {
    dev.neglect()?;
    dev.kill9(name)?;
    wait_until(&format!("{kind} to exit"), PATIENCE, || dev.pid(name).is_none())?;
    Ok(())
}

fn chunk_server(dev: &Dev, n: u64, rng: &Chance, all: &mut Down) -> Result<()> {
    let name = format!("cs{n}");
    fell(dev, &name, "a chunk server")?;
    let store = look_at_store(dev, n)?;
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
        flip(&store.path(&format!("seg-{:05}", b.segment)), b.offset + rng.below(BLOCK), rng)?;
    }
    (all.journal, all.data) = (all.journal + FLIPS, all.data + FLIPS);
    if n == 3 {
        let (file, offset) = &survey.leaves[0];
        flip(&store.path(file), offset + rng.below(BLOCK), rng)?;
        flip(&store.path("super"), BLOCK - survey.superblock + 60, rng)?;
        all.structures += 2;
    }
    dev.tend()?;
    wait_until("the corrupted chunk server to start", PATIENCE, || dev.pid(&name).is_some())?;
    dev.wait_healthy(LOOK_MAX)?;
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
fn metadata_server(dev: &Dev, rng: &Chance, all: &mut Down) -> Result<()> {
    let n = dev.leader()? % SERVERS + 1;
    let name = format!("mds{n}");
    let dir = dev.dir().join(&name).join("store");
    fell(dev, &name, "a metadata server")?;
    let disk = RealDisk::open(&dir, Options::default())?;
    let batches = raft_log::survey(&mut disk.directory()).map_err(|e| anyhow::anyhow!("{e}"))?;
    drop(disk);
    let last = batches.last().context("the log is empty")?;
    let path = dir.join(&last.file);
    let before = std::fs::read(&path)?;
    flip(&path, last.offset + rng.below(last.length), rng)?;
    all.logs += 1;
    dev.tend()?;
    let refuses = || dev.said(&name).is_ok_and(|s| s.contains("will not start") && s.contains(&last.file));
    wait_until("the corrupted metadata server to refuse to start", PATIENCE, refuses)?;
    // The metadata cluster must stay available in the meantime.
    let mut link = Link::open(&dev.place()?, PATIENCE)?;
    link.create("made while a metadata server is down", PATIENCE)?;
    link.close()?;
    dev.neglect()?;
    wait_until("the corrupted metadata server to exit", PATIENCE, || dev.pid(&name).is_none())?;
    std::fs::write(&path, before)?;
    dev.tend()?;
    dev.wait_healthy(LOOK_MAX)?;
    Ok(())
}
