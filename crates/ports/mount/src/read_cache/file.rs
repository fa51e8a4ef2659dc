//! The cache's file, and the threads that read and write it: a device that hangs must not stop the mount, nor its end.

use super::index::{LINE, Run};
use super::{BLOCK, ReadCache};
use bytes::Bytes;
use host::buffer::AlignedBuf;
use host::wake::Waker;
use rustix::fs::{FallocateFlags, Mode, OFlags};
use rustix::io::Errno;
use std::fs::{File, Permissions, TryLockError};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};
use std::{fmt, io};

/// What the file begins with, so that a wrong path destroys nothing. Lines follow from the second block on.
const MARK: &[u8] = b"pstorage read cache: may be removed at any time\n";
const THREADS: u64 = 8;
/// How long the process of an earlier mount may take to end after umount(8) has returned.
const ENDING: Duration = Duration::from_secs(2);

/// Why a file cannot be a cache.
#[derive(Debug)]
pub enum CacheError {
    /// It holds something else, or is somebody else's.
    Foreign,
    /// Another mount has it.
    InUse,
    /// The system refused.
    System(io::Error),
}
impl fmt::Display for CacheError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CacheError::Foreign => f.write_str("it is no read cache of this user; remove it, or name a new file"),
            CacheError::InUse => f.write_str("another mount uses it; give each mount a file of its own"),
            CacheError::System(e) => {
                write!(f, "{e}; name a file in a writable folder of a mounted device with enough room")
            }
        }
    }
}
impl std::error::Error for CacheError {}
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
    /// Makes the file, or takes over that of an earlier mount, with room for `bytes`.
    pub fn open(path: &Path, bytes: u64) -> Result<CacheFile, CacheError> {
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::open(path, flags, Mode::RUSR | Mode::WUSR).map_err(io::Error::from)?);
        lock(&file)?;
        let (meta, mut mark) = (file.metadata()?, [0; MARK.len()]);
        let ours = meta.is_file() && meta.uid() == rustix::process::geteuid().as_raw();
        if !ours || meta.len() > 0 && (file.read_at(&mut mark, 0)? < MARK.len() || mark != MARK) {
            return Err(CacheError::Foreign);
        }
        // Everybody's files pass through it.
        file.set_permissions(Permissions::from_mode(0o600))?;
        // The mark is durable before the file grows: after a power cut it is empty or known.
        file.write_all_at(MARK, 0)?;
        file.sync_all()?;
        file.set_len(BLOCK + bytes)?;
        match rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, BLOCK + bytes) {
            Ok(()) | Err(Errno::OPNOTSUPP) => {}
            Err(e) => {
                // Journals may share the device: give back what was had.
                file.set_len(BLOCK)?;
                return Err(CacheError::System(e.into()));
            }
        }
        // Where the file system refuses, it works all the same, and memory holds a second copy.
        let _ = rustix::fs::fcntl_setfl(&file, OFlags::DIRECT);
        Ok(CacheFile { file, bytes })
    }

    /// An empty cache in it, and those who do its jobs.
    pub(crate) fn start(self) -> io::Result<(ReadCache, Workers)> {
        let (bell, (tell, done), mut queues) = (Waker::new()?, channel(), Vec::new());
        for i in 0..THREADS {
            let (queue, jobs) = channel::<Job>();
            let (file, tell, bell) = (self.file.try_clone()?, tell.clone(), bell.clone());
            std::thread::Builder::new().name(format!("cache-{i}")).spawn(move || {
                while jobs.recv().is_ok_and(|job| tell.send(job.run(&file)).is_ok()) {
                    bell.wake();
                }
            })?;
            queues.push(queue);
        }
        Ok((ReadCache::new(self.bytes, host::random::nonzero_u64()?), Workers { queues, done, bell }))
    }
}

fn lock(file: &File) -> Result<(), CacheError> {
    let begun = Instant::now();
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(()),
            Err(TryLockError::Error(e)) => return Err(e.into()),
            Err(TryLockError::WouldBlock) if begun.elapsed() > ENDING => return Err(CacheError::InUse),
            Err(TryLockError::WouldBlock) => std::thread::sleep(ENDING / 100),
        }
    }
}

/// Work on the file, within one line.
pub(crate) enum Job {
    Load { ticket: u64, part: usize, run: Run },
    Store { at: u64, data: Bytes },
}
/// How it ended.
pub(crate) enum Done {
    Loaded { ticket: u64, part: usize, data: Result<Bytes, Fault> },
    Stored { bytes: usize, result: io::Result<()> },
}
/// Why blocks did not come.
pub(crate) enum Fault {
    Damaged,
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
                    _ => Err(Fault::Damaged),
                };
                Done::Loaded { ticket, part, data }
            }
        }
    }
}

/// The threads. They end when this is dropped, and nobody waits for them.
pub(crate) struct Workers {
    queues: Vec<Sender<Job>>,
    done: Receiver<Done>,
    /// Rings when a job has ended.
    pub bell: Waker,
}

impl Workers {
    /// Jobs of one line go to one thread, so a load finds what was stored before it and nothing later.
    pub fn begin(&self, jobs: &mut Vec<Job>) {
        for job in jobs.drain(..) {
            let (Job::Store { at, .. } | Job::Load { run: Run { at, .. }, .. }) = job;
            self.queues[(at / LINE % THREADS) as usize].send(job).expect("a thread lives as long as its queue");
        }
    }
    /// Jobs that have ended.
    pub fn reap(&self) -> Vec<Done> {
        self.bell.drain();
        self.done.try_iter().collect()
    }
}
