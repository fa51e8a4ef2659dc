//! The leader's host loses power and returns, while a large file gets random requests and another client reads. A third client
//! dies with the host. The file's requests must wait only briefly, also for the snapshots during the outage and the check.

use super::power_loss::count_unclean;
use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use client::{ClientAnswer, ClientOp};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::dev_cluster::read_cluster_address;
use testkit::figure::Pause;
use testkit::library_client::{ClusterAddress, LibraryClient};
use testkit::power_loss_cluster::PowerLossCluster;
use testkit::process::wait_until;
use testkit::product::Product;
use testkit::rng::Rng;
use types::InodeId;
use wire::LeaseKind;

const CHUNK_BYTES: u64 = 1 << types::CHUNK_LOG2_DEFAULT;
/// The file has 1 TiB.
const CHUNKS: u64 = 16_384;
const BLOCK: u32 = 4096;
/// The number of writes in flight while the file is filled.
const DEPTH: u64 = 64;
/// The number of reads that accompany each write.
const READS: u64 = 31;
/// The next leader is elected, waits for the dead client and fences it. No request may wait until the host returns.
const PAUSE_AT_LOSS: Pause = Pause::new(Duration::from_secs(10), OUTAGE);
/// To check all chunks at once takes several times as long as the target.
const PAUSE_AT_RETURN: Pause = Pause::new(Duration::from_secs(3), Duration::from_secs(30));
const REQUEST_INTERVAL: Duration = Duration::from_millis(50);
/// Long enough for the dead client's session to end, so that the snapshot and the host's return meet its fence.
const OUTAGE: Duration = Duration::from_secs(15);
const TIMEOUT: Duration = Duration::from_secs(300);

/// A file with one block of data in each chunk, and the client that uses it.
struct SparseFile {
    client: LibraryClient,
    ino: InodeId,
    /// How often each block has been overwritten.
    versions: Vec<u64>,
}

impl SparseFile {
    fn create(address: &ClusterAddress, name: &str, chunks: u64) -> Result<SparseFile> {
        let mut client = LibraryClient::open(address, TIMEOUT)?;
        let mut file = SparseFile { ino: client.create(name, TIMEOUT)?, client, versions: vec![0; chunks as usize] };
        let (mut submitted, mut completed, started) = (0, 0, Instant::now());
        while completed < chunks {
            ensure!(started.elapsed() < TIMEOUT, "only {completed} of {chunks} chunks were written in time");
            while submitted < chunks.min(completed + DEPTH) {
                file.client.submit(file.write_op(submitted));
                submitted += 1;
            }
            file.client.poll(REQUEST_INTERVAL)?;
            while let Some((_, result)) = file.client.next_completion() {
                result.map_err(|e| anyhow!("a write failed: {e}"))?;
                completed += 1;
            }
        }
        let flushed = file.client.run(ClientOp::Flush { ino: Some(file.ino) }, TIMEOUT)?;
        flushed.map(|_| file).map_err(|e| anyhow!("a flush failed: {e}"))
    }

    fn open(address: &ClusterAddress, name: &str, versions: Vec<u64>) -> Result<SparseFile> {
        let mut client = LibraryClient::open(address, TIMEOUT)?;
        Ok(SparseFile { ino: client.look_up(name, LeaseKind::Write, TIMEOUT)?, client, versions })
    }

    fn content(&self, chunk: u64) -> Bytes {
        [chunk + 1, self.versions[chunk as usize]].map(u64::to_le_bytes).concat().repeat(BLOCK as usize / 16).into()
    }

    fn write_op(&self, chunk: u64) -> ClientOp {
        ClientOp::Write { ino: self.ino, offset: chunk * CHUNK_BYTES, data: self.content(chunk), buffered: false }
    }

    fn overwrite(&mut self, chunk: u64) -> Result<()> {
        self.versions[chunk as usize] += 1;
        self.client.run(self.write_op(chunk), TIMEOUT)?.map(drop).map_err(|e| anyhow!("a write failed: {e}"))
    }

    /// Reads these chunks at the same time.
    fn verify(&mut self, chunks: impl Iterator<Item = u64>) -> Result<()> {
        let read = |chunk| ClientOp::Read { ino: self.ino, offset: chunk * CHUNK_BYTES, length: BLOCK };
        let mut awaited = BTreeMap::from_iter(chunks.map(|chunk| (self.client.submit(read(chunk)), chunk)));
        let started = Instant::now();
        while !awaited.is_empty() {
            ensure!(started.elapsed() < TIMEOUT, "{} reads have not completed in time", awaited.len());
            self.client.poll(REQUEST_INTERVAL)?;
            while let Some((ticket, result)) = self.client.next_completion() {
                let chunk = awaited.remove(&ticket).context("an unknown request has completed")?;
                let answer = result.map_err(|e| anyhow!("a read failed: {e}"))?;
                ensure!(answer == ClientAnswer::Data(self.content(chunk)), "chunk {chunk} has wrong data");
            }
        }
        Ok(())
    }

    /// Repeats a request until `is_done`, and returns the longest time that it took.
    fn repeat(&mut self, is_done: impl Fn() -> bool, request: impl Fn(&mut Self) -> Result<()>) -> Result<Duration> {
        let mut longest = Duration::ZERO;
        while !is_done() {
            let started = Instant::now();
            request(self)?;
            longest = longest.max(started.elapsed());
            while let Some(rest) = REQUEST_INTERVAL.checked_sub(started.elapsed()) {
                self.client.poll(rest)?;
            }
        }
        Ok(longest)
    }
}

pub fn run(product: &Product, dir: &Path, a: &Arguments) -> Result<String> {
    let mut m = PowerLossCluster::new(product, dir, "flush", a.seed)?;
    m.dev().wait_healthy(TIMEOUT)?;
    let address = read_cluster_address(&m.repo())?;
    // After a restart of the metadata servers, neither they nor the next writer know where the file's chunks end.
    let SparseFile { client, versions, .. } = SparseFile::create(&address, "large", CHUNKS)?;
    client.close()?;
    m.kill(&Vec::from_iter(PowerLossCluster::all().into_iter().map(|host| (host, "mds"))))?;
    m.start_all()?;
    m.dev().wait_healthy(TIMEOUT)?;
    let [is_open, is_back, is_clean] = [false; 3].map(AtomicBool::new);
    let is_done = || is_clean.load(Ordering::Relaxed);
    let write = || {
        let file = SparseFile::open(&address, "large", versions);
        is_open.store(true, Ordering::Relaxed);
        let (mut file, rng) = (file?, Rng::from_parts(&[a.seed, 11]));
        let overwrite = |file: &mut SparseFile| file.overwrite(rng.below(CHUNKS));
        let at_loss = file.repeat(|| is_back.load(Ordering::Relaxed) || is_done(), overwrite)?;
        let burst =
            |file: &mut SparseFile| file.verify((0..READS).map(|_| rng.below(CHUNKS))).and_then(|()| overwrite(file));
        let at_return = file.repeat(is_done, burst)?;
        (0..CHUNKS).step_by(DEPTH as usize).try_for_each(|first| file.verify(first..first + DEPTH))?;
        file.client.close().map(|()| (at_loss, at_return))
    };
    let read = || SparseFile::create(&address, "small", 2)?.repeat(is_done, |file| file.verify(1..2));
    let mut cut_and_restore_power = || {
        wait_until("the file to be opened", 2 * TIMEOUT, || is_open.load(Ordering::Relaxed))?;
        drop(SparseFile::create(&address, "abandoned", 2)?);
        m.power_loss(&[m.dev().leader()? as usize - 1])?;
        std::thread::sleep(OUTAGE);
        m.dev().run_ok(&["fs", "snapshot", "/large@off"], TIMEOUT)?;
        is_back.store(true, Ordering::Relaxed);
        m.start_all()?;
        wait_until_clean(&m, || m.dev().run_ok(&["fs", "snapshot", "/large@returned"], TIMEOUT).map(drop))
    };
    let (check, written, read) = std::thread::scope(|scope| {
        let (writer, reader, check) = (scope.spawn(write), scope.spawn(read), cut_and_restore_power());
        is_clean.store(true, Ordering::Relaxed);
        (check, writer.join().expect("the writer does not panic"), reader.join().expect("the reader does not panic"))
    });
    let (at_loss, at_return) = written?;
    let of_reader = read?;
    let ReplicaCheck { unclean, duration } = check?;
    m.check()?;
    let result = format!(
        "a file of {} GiB paused for {at_loss:.1?} when a host lost power, and for {at_return:.1?} when it returned with \
         {unclean} unclean replicas, and a small file for {of_reader:.1?}",
        (CHUNKS * CHUNK_BYTES) >> 30
    );
    PAUSE_AT_LOSS.check("longest request while the leader's host is off", at_loss.max(of_reader))?;
    PAUSE_AT_RETURN.check("longest burst while that host's replicas are checked", at_return)?;
    // This comparison holds at any speed of the machine.
    ensure!(
        at_return <= PAUSE_AT_RETURN.target().max(duration / 2),
        "{result}; the file has waited for most of the check, which took {duration:.1?}"
    );
    Ok(result)
}

/// The check of the returned host's replicas.
struct ReplicaCheck {
    /// The largest number of unclean replicas that was seen.
    unclean: u64,
    duration: Duration,
}

/// Calls `during_check` once the number of unclean replicas has begun to fall.
fn wait_until_clean(m: &PowerLossCluster, during_check: impl FnOnce() -> Result<()>) -> Result<ReplicaCheck> {
    let mut during_check = Some(during_check);
    let (mut most, started) = (0, Instant::now());
    while started.elapsed() < TIMEOUT {
        let now = count_unclean(&m.dev().run_ok(&["stat", "--json"], TIMEOUT)?.stdout.parse()?);
        most = most.max(now.unwrap_or(0));
        if let Some(action) = during_check.take_if(|_| now.is_some_and(|now| now < most)) {
            action()?;
        }
        if most > 0 && now == Some(0) && m.dev().status()?["healthy"] == true {
            return Ok(ReplicaCheck { unclean: most, duration: started.elapsed() });
        }
        std::thread::sleep(Duration::from_millis(300));
    }
    bail!("the cluster is not healthy {TIMEOUT:?} after the host restarted with {most} unclean replicas")
}
