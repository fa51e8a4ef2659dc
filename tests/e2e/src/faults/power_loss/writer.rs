//! The writer process. It writes blocks with unique content to several files and flushes at random, logging every
//! request and reply before acting on it.

use super::history::{Entry, Kind};
use anyhow::{Context, Result, bail};
use bytes::Bytes;
use client::{ClientError, ClientOp};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use testkit::dev_cluster::read_cluster_address;
use testkit::library_client::LibraryClient;
use testkit::rng::Rng;
use types::InodeId;

/// Number of files written.
pub const FILES: u8 = 4;
/// Number of blocks per file written before the fault. The same number of following blocks is written after it.
pub const BLOCKS: u16 = 64;
/// Block size in bytes.
pub const BLOCK: usize = 4096;
/// Number of writes in flight.
const DEPTH: usize = 16;
/// On average, one flush is issued per this many writes.
const FLUSH_ONE_IN: u64 = 150;
/// Periods with and without flushes alternate, so that power fails with both little and much unflushed data.
const FLUSH_PERIOD: Duration = Duration::from_millis(800);
const TIMEOUT: Duration = Duration::from_secs(90);

/// The writer's arguments, which locate the files through which the test controls it.
#[derive(Clone, Debug, clap::Args)]
pub struct WriterArgs {
    /// Repository of a metadata server, used to locate the cluster.
    pub repo: PathBuf,
    /// Directory for the log and the control files.
    pub dir: PathBuf,
    /// Round number, used in file names and as the random seed.
    pub round: u64,
}
impl WriterArgs {
    /// Returns the path of the operation log.
    pub fn log(&self) -> PathBuf {
        self.dir.join(format!("history-{}", self.round))
    }
    /// Returns the path of the file that signals that the fault has been injected.
    pub fn fault_file(&self) -> PathBuf {
        self.dir.join(format!("fault-{}", self.round))
    }
    /// Returns the path of the file that stops the writer.
    pub fn stop_file(&self) -> PathBuf {
        self.dir.join(format!("stop-{}", self.round))
    }
    /// Returns the command line for the writer process.
    pub fn arguments(&self) -> [String; 3] {
        [self.repo.display().to_string(), self.dir.display().to_string(), self.round.to_string()]
    }
}

/// Generates a block's content, which starts with its version and is determined by the version and the location.
pub fn content(round: u64, file: u8, block: u16, version: u64) -> Bytes {
    let mut b = ::host::buffer::AlignedBuf::zeroed(BLOCK);
    let rng = Rng::from_parts(&[round, u64::from(file), u64::from(block), version]);
    for word in b.as_chunks_mut::<8>().0 {
        word.copy_from_slice(&rng.next().to_le_bytes());
    }
    b[..8].copy_from_slice(&version.to_le_bytes());
    b.freeze()
}
/// Returns the version that a block holds, or 0 for zeros. Fails if the data is not valid for this location.
pub fn version_of(round: u64, file: u8, block: u16, bytes: &[u8]) -> Result<u64> {
    if bytes.iter().all(|b| *b == 0) {
        return Ok(0);
    }
    let version = bytes.iter().take(8).rev().fold(0u64, |v, x| v << 8 | u64::from(*x));
    if bytes != &content(round, file, block, version)[..] {
        bail!("file {file} block {block} holds data that was never written there");
    }
    Ok(version)
}

#[derive(Clone, Copy)]
enum Request {
    Write { file: u8, block: u16, version: u64 },
    Flush { file: u8 },
}

struct Writer {
    link: LibraryClient,
    log: File,
    round: u64,
    inodes: Vec<InodeId>,
    in_flight: BTreeMap<u64, Request>,
    busy: BTreeSet<(u8, u16)>,
    flushing: BTreeSet<u8>,
    version: u64,
}

/// Writes until the stop file appears, then flushes every file and closes the session.
pub fn run(m: &WriterArgs) -> Result<()> {
    let link = LibraryClient::open(&read_cluster_address(&m.repo)?, TIMEOUT)?;
    let path = m.log();
    let log = File::options().create_new(true).append(true).open(&path);
    let log = log.with_context(|| format!("failed to create `{}`", path.display()))?;
    let mut w = Writer {
        link,
        log,
        round: m.round,
        inodes: Vec::new(),
        in_flight: BTreeMap::new(),
        busy: BTreeSet::new(),
        flushing: BTreeSet::new(),
        version: 0,
    };
    for file in 0..FILES {
        let ino = w.link.create(&name(m.round, file), TIMEOUT)?;
        w.inodes.push(ino);
        w.log_entry(Kind::Opened, file, 0, ino.0)?;
    }
    let rng = Rng::from_parts(&[m.round]);
    let started = Instant::now();
    while !m.stop_file().exists() {
        let first = if m.fault_file().exists() { BLOCKS } else { 0 };
        while w.busy.len() < DEPTH {
            let (file, block) = (rng.below(FILES.into()) as u8, first + rng.below(BLOCKS.into()) as u16);
            if w.busy.contains(&(file, block)) {
                break;
            }
            w.write(file, block)?;
            let flushes = (started.elapsed().as_millis() / FLUSH_PERIOD.as_millis()).is_multiple_of(2);
            if flushes && rng.one_in(FLUSH_ONE_IN) && !w.flushing.contains(&file) {
                w.flush(file)?;
            }
        }
        w.process_replies()?;
    }
    w.finish()?;
    for file in 0..FILES {
        w.flush(file)?;
    }
    w.finish()?;
    w.link.close()
}
/// Returns the name of a test file.
pub fn name(round: u64, file: u8) -> String {
    format!("round-{round}-file-{file}")
}

impl Writer {
    fn log_entry(&mut self, kind: Kind, file: u8, block: u16, version: u64) -> Result<()> {
        let e = Entry { kind, file, block, version, time: ::host::clock::now().0 };
        self.log.write_all(&e.encode()).context("failed to write the history")
    }
    fn write(&mut self, file: u8, block: u16) -> Result<()> {
        self.version += 1;
        let version = self.version;
        self.log_entry(Kind::Submit, file, block, version)?;
        let data = content(self.round, file, block, version);
        let op = ClientOp::Write {
            ino: self.inodes[usize::from(file)],
            offset: u64::from(block) * BLOCK as u64,
            data,
            buffered: false,
        };
        let ticket = self.link.submit(op);
        self.in_flight.insert(ticket, Request::Write { file, block, version });
        self.busy.insert((file, block));
        Ok(())
    }
    fn flush(&mut self, file: u8) -> Result<()> {
        self.log_entry(Kind::FlushBegin, file, 0, 0)?;
        let ticket = self.link.submit(ClientOp::Flush { ino: Some(self.inodes[usize::from(file)]) });
        self.in_flight.insert(ticket, Request::Flush { file });
        self.flushing.insert(file);
        Ok(())
    }
    fn process_replies(&mut self) -> Result<()> {
        self.link.poll(Duration::from_millis(20))?;
        while let Some((ticket, answer)) = self.link.next_completion() {
            match self.in_flight.remove(&ticket) {
                Some(Request::Write { file, block, version }) => {
                    self.busy.remove(&(file, block));
                    if let Err(e) = &answer {
                        eprintln!("write of file {file} block {block}: {e}");
                    }
                    self.log_entry(if answer.is_ok() { Kind::Ack } else { Kind::Failed }, file, block, version)?;
                }
                Some(Request::Flush { file }) => {
                    self.flushing.remove(&file);
                    let kind = match answer {
                        Ok(_) => Kind::FlushOk,
                        Err(ClientError::WritesLost) => Kind::FlushLost,
                        Err(e) => {
                            eprintln!("flush of file {file}: {e}");
                            Kind::FlushFailed
                        }
                    };
                    self.log_entry(kind, file, 0, 0)?;
                }
                None => bail!("received a reply to an unknown request"),
            }
        }
        Ok(())
    }
    fn finish(&mut self) -> Result<()> {
        let started = Instant::now();
        while !self.in_flight.is_empty() {
            if started.elapsed() > TIMEOUT {
                bail!("{} operations are still in flight after {} s", self.in_flight.len(), TIMEOUT.as_secs());
            }
            self.process_replies()?;
        }
        Ok(())
    }
}

/// Returns the log's content from byte offset `at`.
pub fn read_log_from(path: &Path, at: usize) -> Result<Vec<u8>> {
    match std::fs::read(path) {
        Ok(bytes) => Ok(bytes.get(at..).unwrap_or_default().to_vec()),
        // The writer has not created the log yet.
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(e) => Err(e).with_context(|| format!("failed to read `{}`", path.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_is_valid_only_for_its_version_and_location() {
        let b = content(1, 2, 3, 77);
        assert_eq!(version_of(1, 2, 3, &b).unwrap(), 77);
        assert_eq!(version_of(1, 2, 3, &[0; BLOCK]).unwrap(), 0);
        assert!(version_of(1, 2, 4, &b).is_err(), "wrong block");
        assert!(version_of(2, 2, 3, &b).is_err(), "wrong round");
        let mut torn = b.to_vec();
        torn[512..].copy_from_slice(&content(1, 2, 3, 76)[512..]);
        assert!(version_of(1, 2, 3, &torn).is_err(), "torn");
    }
}
