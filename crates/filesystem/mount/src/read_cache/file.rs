//! The cache file and its I/O threads. Threads are used so that a hung device can block neither the mount nor an
//! unmount.

use super::index::{LINE, Run};
use super::{BLOCK, ReadCache};
use bytes::Bytes;
use host::buffer::AlignedBuf;
use host::wake::Waker;
use rustix::fs::{FallocateFlags, Mode, OFlags};
use rustix::io::Errno;
use std::fs::{File, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

/// Magic string at the start of the file, which keeps a mistyped path from destroying data. Cache lines start at the
/// second block.
const MAGIC: &[u8] = b"pstorage read cache: may be removed at any time\n";
const THREADS: u64 = 8;
/// How long to wait for the file lock. The process of a previous mount may outlive umount(8) by this long.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// An error opening the cache file.
#[derive(Debug, thiserror::Error)]
pub enum CacheError {
    /// The file is not a read cache, or it belongs to another user.
    #[error("the file is not a read cache owned by this user; remove it or specify a new file")]
    Foreign,
    /// Another mount is using the file.
    #[error("the file is in use by another mount; give each mount its own cache file")]
    InUse,
    /// A system call failed.
    #[error("{0}; specify a file in a writable directory on a mounted device with enough free space")]
    System(io::Error),
}
impl From<io::Error> for CacheError {
    fn from(e: io::Error) -> Self {
        CacheError::System(e)
    }
}

/// A file that is ready to be the read cache of one mount.
pub struct CacheFile {
    file: File,
    bytes: u64,
}

impl CacheFile {
    /// Creates the file, or reuses that of an earlier mount, with a capacity of `bytes`.
    pub fn open(path: &Path, bytes: u64) -> Result<CacheFile, CacheError> {
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::open(path, flags, Mode::RUSR | Mode::WUSR).map_err(io::Error::from)?);
        lock(&file)?;
        let (meta, mut magic) = (file.metadata()?, [0; MAGIC.len()]);
        let ours = meta.is_file() && meta.uid() == rustix::process::geteuid().as_raw();
        if !ours || meta.len() > 0 && (file.read_at(&mut magic, 0)? < MAGIC.len() || magic != MAGIC) {
            return Err(CacheError::Foreign);
        }
        // The cache holds data from all users' files.
        file.set_permissions(Permissions::from_mode(0o600))?;
        // Sync the magic string before growing the file, so that after a power loss the file is either empty or
        // recognizable.
        file.write_all_at(MAGIC, 0)?;
        file.sync_all()?;
        file.set_len(BLOCK + bytes)?;
        match rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, BLOCK + bytes) {
            Ok(()) | Err(Errno::OPNOTSUPP) => {}
            Err(e) => {
                // Journals may share the device, so free whatever was allocated.
                file.set_len(BLOCK)?;
                return Err(CacheError::System(e.into()));
            }
        }
        // If the file system does not support O_DIRECT, the cache still works, but its data also occupies the page
        // cache.
        let _ = rustix::fs::fcntl_setfl(&file, OFlags::DIRECT);
        Ok(CacheFile { file, bytes })
    }

    /// Starts the I/O threads and returns them with an empty cache.
    pub(crate) fn start(self) -> io::Result<(ReadCache, Workers)> {
        let (waker, (results, done), mut queues) = (Waker::new()?, channel(), Vec::new());
        for i in 0..THREADS {
            let (queue, jobs) = channel::<Job>();
            let (file, results, waker) = (self.file.try_clone()?, results.clone(), waker.clone());
            std::thread::Builder::new().name(format!("cache-{i}")).spawn(move || {
                while jobs.recv().is_ok_and(|job| results.send(job.run(&file)).is_ok()) {
                    waker.wake();
                }
            })?;
            queues.push(queue);
        }
        Ok((ReadCache::new(self.bytes, host::random::nonzero_u64()?), Workers { queues, done, waker }))
    }
}

fn lock(file: &File) -> Result<(), CacheError> {
    let begun = Instant::now();
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(()),
            Err(TryLockError::Error(e)) => return Err(e.into()),
            Err(TryLockError::WouldBlock) if begun.elapsed() > LOCK_TIMEOUT => return Err(CacheError::InUse),
            Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_TIMEOUT / 100),
        }
    }
}

/// A read or write within one cache line.
pub(crate) enum Job {
    Load { ticket: u64, part: usize, run: Run },
    Store { at: u64, data: Bytes },
}
/// The result of a [`Job`].
pub(crate) enum Done {
    Loaded { ticket: u64, part: usize, data: Result<Bytes, Fault> },
    Stored { bytes: usize, result: io::Result<()> },
}
/// The reason a load failed.
pub(crate) enum Fault {
    Corrupt,
    Device(io::Error),
}

impl Job {
    pub(super) fn run(self, file: &impl FileExt) -> Done {
        match self {
            Job::Store { at, data } => Done::Stored {
                bytes: data.len(),
                result: file.write_all_at(&AlignedBuf::from_slice(&data), BLOCK + at),
            },
            Job::Load { ticket, part, run } => {
                let mut buffer = AlignedBuf::unwritten(run.bytes());
                let data = match file.read_exact_at(&mut buffer, BLOCK + run.at) {
                    Ok(()) if run.matches(&buffer) => Ok(buffer.freeze()),
                    Err(e) if e.kind() != io::ErrorKind::UnexpectedEof => Err(Fault::Device(e)),
                    _ => Err(Fault::Corrupt),
                };
                Done::Loaded { ticket, part, data }
            }
        }
    }
}

/// The I/O threads. They exit when this is dropped and are not joined.
pub(crate) struct Workers {
    queues: Vec<Sender<Job>>,
    done: Receiver<Done>,
    /// Signalled when a job completes.
    pub waker: Waker,
}

impl Workers {
    /// Dispatches jobs. All jobs for one cache line go to the same thread, so a load sees earlier stores and no later
    /// ones.
    pub fn dispatch(&self, jobs: &mut Vec<Job>) {
        for job in jobs.drain(..) {
            let (Job::Store { at, .. } | Job::Load { run: Run { at, .. }, .. }) = job;
            self.queues[(at / LINE % THREADS) as usize]
                .send(job)
                .expect("an I/O thread runs until its queue is dropped");
        }
    }
    /// Returns the completed jobs.
    pub fn reap(&self) -> Vec<Done> {
        self.waker.drain();
        self.done.try_iter().collect()
    }
}
