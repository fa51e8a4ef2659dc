//! The real disk. It uses io_uring where the kernel allows it and a thread pool otherwise, with the same behavior.

use crate::directory::{RealDirectory, ZeroFill};
use crate::disk::{DiskDone, DiskError, DiskErrorKind, DiskOp, Tag};
use crate::pool::{Pool, Work};
use crate::read_rate::ReadRate;
use crate::uring::Uring;
use bytes::Bytes;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::time::Duration;
use types::plural;

/// The environment variable that overrides [`Options::uring`]. The only valid value is `pool`, which selects the thread
/// pool.
pub const DISK_ENV: &str = "PSTORAGE_DISK";
/// Larger files are only allocated. They hold bulk data, and filling one would delay the creation of a log segment.
const ZERO_FILL_MAX: u64 = 64 << 20;
/// The number of threads used without io_uring. More would only help disks with deep queues.
const POOL_THREADS: usize = 8;

/// Whether an optional kernel feature may be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Use {
    /// Use it if it is available.
    #[default]
    Auto,
    Never,
}

/// How to open a [`RealDisk`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Options {
    /// Whether to bypass the page cache with O_DIRECT.
    pub direct: Use,
    /// Whether to use io_uring rather than threads.
    pub uring: Use,
    /// The io_uring queue depth. Further operations wait in user space.
    pub queue: u32,
    /// File creation leaves this many bytes free for other users of the disk.
    pub reserve: u64,
    /// How [`DiskOp::Create`] fills new files.
    pub zeros: ZeroFill,
}
impl Default for Options {
    fn default() -> Self {
        Options { direct: Use::Auto, uring: Use::Auto, queue: 256, reserve: 0, zeros: ZeroFill::Written }
    }
}

/// A directory on a real disk, with asynchronous I/O. [`Self::submit`] queues operations, [`Self::commit`] starts them,
/// and [`Self::reap`] collects completions.
///
/// It must be used by one thread at a time, and the kernel cancels the operations of a thread that exits. Dropping it
/// waits for operations that the kernel has started.
pub struct RealDisk {
    directory: RealDirectory,
    ring: Option<Uring>,
    /// A second ring with a submission thread, which takes the reads while there are many.
    read_ring: Option<(Uring, ReadRate)>,
    queue: u32,
    pool: Pool,
    /// Operations that completed immediately, without any I/O.
    completed: Vec<(Tag, DiskDone)>,
    in_flight: usize,
    backend: String,
    zeros: ZeroFill,
}

impl RealDisk {
    /// Opens the existing directory at `path`. The caller must hold its [`crate::lock::DirectoryLock`]. The environment
    /// variable [`DISK_ENV`] can disable io_uring.
    pub fn open(path: &Path, options: Options) -> Result<RealDisk, DiskError> {
        let mut refused = None;
        let mut wanted = options.uring == Use::Auto;
        match std::env::var_os(DISK_ENV) {
            None => {}
            Some(v) if v == "pool" => {
                wanted = false;
                refused = Some(format!("{DISK_ENV}=pool"));
            }
            Some(v) => {
                let detail = format!("invalid value {DISK_ENV}={}: set it to `pool` or unset it", v.display());
                return Err(DiskError { kind: DiskErrorKind::Denied, detail });
            }
        }
        let directory = RealDirectory::open(path, options.direct == Use::Auto, options.reserve)?;
        let ring = if !wanted {
            None
        } else {
            Uring::new(options.queue).map_err(|e| refused = Some(format!("io_uring unavailable: {e}"))).ok()
        };
        let threads = if ring.is_some() { 1 } else { POOL_THREADS };
        let pool = Pool::new(directory.clone(), threads).map_err(|e| DiskError {
            kind: DiskErrorKind::Io,
            detail: format!("failed to start {threads} disk threads for `{}`: {e}", path.display()),
        })?;
        let backend = match (&ring, refused) {
            (Some(_), _) => "io_uring".into(),
            (None, Some(why)) => format!("{} ({why})", plural::count(threads, "thread")),
            (None, None) => plural::count(threads, "thread"),
        };
        let Options { queue, zeros, .. } = options;
        Ok(RealDisk {
            directory,
            ring,
            read_ring: None,
            queue,
            pool,
            completed: Vec::new(),
            in_flight: 0,
            backend,
            zeros,
        })
    }
    /// Lets a kernel thread submit and complete the reads while there are many, which takes most of their cost from the caller's
    /// thread. It must precede [`Self::poll_fds`], and has no effect without io_uring.
    pub fn enable_submission_thread(&mut self) -> io::Result<()> {
        if self.ring.is_some() && self.read_ring.is_none() {
            self.read_ring = Some((Uring::with_submission_thread(self.queue)?, ReadRate::default()));
        }
        Ok(())
    }
    fn rings(&mut self) -> impl Iterator<Item = &mut Uring> {
        self.ring.iter_mut().chain(self.read_ring.iter_mut().map(|(ring, _)| ring))
    }
    /// Blocking access to the same files, under the same ids.
    pub fn directory(&self) -> RealDirectory {
        self.directory.clone()
    }
    /// Describes the I/O backend, for the log.
    pub fn describe(&self) -> &str {
        &self.backend
    }
    /// Operations submitted and not yet reaped.
    pub fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Queues an operation, which starts no later than the next [`Self::commit`]. Its result, including any error, is
    /// returned by [`Self::reap`].
    pub fn submit(&mut self, tag: Tag, op: DiskOp) {
        self.in_flight += 1;
        if let Err(e) = self.start(tag, op) {
            self.completed.push((tag, DiskDone::Failed(e)));
        }
    }
    fn start(&mut self, tag: Tag, op: DiskOp) -> Result<(), DiskError> {
        let is_durable = matches!(op, DiskOp::DurableWrite { .. });
        let work = match op {
            DiskOp::Read { file, offset, len } => {
                let file = self.directory.get(file)?;
                file.check_blocks("read", offset, u64::from(len))?;
                Work::Read { file, offset, len: len as usize }
            }
            DiskOp::Write { file, offset, data } | DiskOp::DurableWrite { file, offset, data } => {
                let file = self.directory.get(file)?;
                file.check_blocks("write", offset, data.iter().map(|p| p.len() as u64).sum())?;
                Work::Write { file, offset, data, is_durable }
            }
            DiskOp::Flush { file } => Work::Flush { file: self.directory.get(file)? },
            DiskOp::Create { name, size } => {
                Work::Create { name, size, zeros: if size > ZERO_FILL_MAX { ZeroFill::Allocated } else { self.zeros } }
            }
            DiskOp::Allocate { file, offset, len } => Work::Allocate { file: self.directory.get(file)?, offset, len },
            DiskOp::Deallocate { file, offset, len } => {
                Work::Deallocate { file: self.directory.get(file)?, offset, len }
            }
            DiskOp::Remove { name } => Work::Remove { name },
        };
        match (&mut self.ring, work) {
            (_, Work::Read { len: 0, .. }) => self.completed.push((tag, DiskDone::Data(Bytes::new()))),
            (_, Work::Write { data, .. }) if data.iter().all(Bytes::is_empty) => {
                self.completed.push((tag, DiskDone::Ok));
            }
            (Some(ring), Work::Read { file, offset, len }) => {
                let second = self.read_ring.as_mut();
                let chosen =
                    second.and_then(|(ring, rate)| rate.on_read(crate::clock::now(), self.in_flight).then_some(ring));
                chosen.unwrap_or(ring).read(tag, file, offset, len);
            }
            (Some(ring), Work::Write { file, offset, data, is_durable }) => {
                ring.write(tag, file, offset, data, is_durable)
            }
            (Some(ring), Work::Flush { file }) => ring.flush(tag, file),
            (_, work) => self.pool.submit(tag, work),
        }
        Ok(())
    }
    /// Starts all submitted operations with one system call. After an error, the disk is unusable.
    pub fn commit(&mut self) -> Result<(), DiskError> {
        self.rings().try_for_each(Uring::commit)
    }
    /// Whether [`Self::reap`] or [`Self::commit`] has work to do. Makes no system call.
    pub fn is_ready(&mut self) -> bool {
        !self.completed.is_empty() || self.pool.is_ready() || self.rings().any(Uring::is_ready)
    }
    /// Appends the completions since the last call to `out`.
    pub fn reap(&mut self, out: &mut Vec<(Tag, DiskDone)>) {
        let before = out.len();
        out.append(&mut self.completed);
        self.pool.reap(out);
        self.rings().for_each(|ring| ring.reap(out));
        self.in_flight -= out.len() - before;
    }
    /// Descriptors for a level-triggered event loop. At least one is readable while completions are pending.
    pub fn poll_fds(&self) -> Vec<BorrowedFd<'_>> {
        let rings = self.ring.iter().chain(self.read_ring.iter().map(|(ring, _)| ring));
        rings.map(AsFd::as_fd).chain([self.pool.waker().as_fd()]).collect()
    }
    /// Starts submitted operations and waits up to `limit` for a completion. For callers without an event loop.
    pub fn wait(&mut self, out: &mut Vec<(Tag, DiskDone)>, limit: Duration) -> Result<(), DiskError> {
        self.commit()?;
        let start = out.len();
        self.reap(out);
        // Start the operations that were requeued after a short transfer.
        self.commit()?;
        if out.len() == start && self.in_flight > 0 {
            let fds = self.poll_fds();
            let mut fds: Vec<_> = fds.iter().map(|fd| PollFd::from_borrowed_fd(*fd, PollFlags::IN)).collect();
            let limit = Timespec { tv_sec: limit.as_secs() as i64, tv_nsec: i64::from(limit.subsec_nanos()) };
            match poll(&mut fds, Some(&limit)) {
                Ok(_) | Err(Errno::INTR) => {}
                Err(e) => {
                    let detail = format!("failed to wait for disk completions: {}", io::Error::from(e));
                    return Err(DiskError { kind: DiskErrorKind::Io, detail });
                }
            }
            self.reap(out);
            self.commit()?;
        }
        Ok(())
    }
}
