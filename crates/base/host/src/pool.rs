//! A thread pool that executes disk operations with blocking calls. It always handles files and their space, and
//! handles everything else if io_uring is unavailable.

use crate::directory::{OpenFile, RealDirectory, ZeroFill};
use crate::disk::{DiskDone, DiskError, Tag};
use crate::wake::Waker;
use bytes::Bytes;
use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::JoinHandle;

/// An operation whose file has been resolved and whose range has been validated.
pub(crate) enum Work {
    Read { file: Arc<OpenFile>, offset: u64, len: usize },
    Write { file: Arc<OpenFile>, offset: u64, data: Vec<Bytes>, is_durable: bool },
    Flush { file: Arc<OpenFile> },
    Create { name: String, size: u64, zeros: ZeroFill },
    Allocate { file: Arc<OpenFile>, offset: u64, len: u64 },
    Deallocate { file: Arc<OpenFile>, offset: u64, len: u64 },
    Remove { name: String },
}

pub(crate) struct Pool {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

struct Shared {
    directory: RealDirectory,
    queue: Mutex<Queue>,
    work_available: Condvar,
    done: Mutex<Vec<(Tag, DiskDone)>>,
    /// The length of `done`, so that polling needs no lock.
    done_len: AtomicUsize,
    waker: Waker,
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<(Tag, Work)>,
    stop: bool,
}

impl Pool {
    /// Starts `threads` threads for the files of `directory`.
    pub(crate) fn new(directory: RealDirectory, threads: usize) -> io::Result<Pool> {
        let shared = Arc::new(Shared {
            directory,
            queue: Mutex::new(Queue::default()),
            work_available: Condvar::new(),
            done: Mutex::new(Vec::new()),
            done_len: AtomicUsize::new(0),
            waker: Waker::new()?,
        });
        let mut pool = Pool { shared: shared.clone(), threads: Vec::new() };
        for i in 0..threads {
            let shared = shared.clone();
            let thread = std::thread::Builder::new().name(format!("disk-{i}")).spawn(move || shared.run_worker())?;
            pool.threads.push(thread);
        }
        Ok(pool)
    }
    /// The waker that signals completions.
    pub(crate) fn waker(&self) -> &Waker {
        &self.shared.waker
    }
    pub(crate) fn submit(&self, tag: Tag, work: Work) {
        self.shared.queue().jobs.push_back((tag, work));
        self.shared.work_available.notify_one();
    }
    /// Whether [`Self::reap`] would return a completion.
    pub(crate) fn is_ready(&self) -> bool {
        self.shared.done_len.load(Ordering::Acquire) > 0
    }
    /// Moves all completions to `out`.
    pub(crate) fn reap(&self, out: &mut Vec<(Tag, DiskDone)>) {
        if !self.is_ready() {
            return;
        }
        let mut done = self.shared.done();
        // The waker is set and cleared under the lock, so it is readable exactly while completions are pending.
        self.shared.waker.drain();
        self.shared.done_len.store(0, Ordering::Release);
        out.append(&mut done);
    }
}
impl Drop for Pool {
    /// Waits for running operations and discards those that have not started.
    fn drop(&mut self) {
        let mut q = self.shared.queue();
        q.stop = true;
        q.jobs.clear();
        drop(q);
        self.shared.work_available.notify_all();
        for t in self.threads.drain(..) {
            // A thread that panicked has no operation left to wait for.
            let _ = t.join();
        }
    }
}

impl Shared {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect("the disk queue lock is poisoned")
    }
    fn done(&self) -> MutexGuard<'_, Vec<(Tag, DiskDone)>> {
        self.done.lock().expect("the disk completion lock is poisoned")
    }
    fn run_worker(&self) {
        loop {
            let mut q = self.queue();
            let (tag, work) = loop {
                if q.stop {
                    return;
                }
                match q.jobs.pop_front() {
                    Some(job) => break job,
                    None => q = self.work_available.wait(q).expect("the disk queue lock is poisoned"),
                }
            };
            drop(q);
            let result = self.execute(work).unwrap_or_else(DiskDone::Failed);
            let mut done = self.done();
            done.push((tag, result));
            self.done_len.store(done.len(), Ordering::Release);
            self.waker.wake();
        }
    }
    fn execute(&self, work: Work) -> Result<DiskDone, DiskError> {
        match work {
            Work::Read { file, offset, len } => file.read_at(offset, len).map(DiskDone::Data),
            Work::Write { file, offset, data, is_durable } => {
                file.write_at(offset, data, is_durable).map(|()| DiskDone::Ok)
            }
            Work::Flush { file } => file.sync().map(|()| DiskDone::Ok),
            Work::Create { name, size, zeros } => self.directory.create_file(&name, size, zeros).map(DiskDone::Created),
            Work::Allocate { file, offset, len } => {
                self.directory.allocate_range(&file, offset, len).map(|()| DiskDone::Ok)
            }
            Work::Deallocate { file, offset, len } => file.deallocate(offset, len).map(|()| DiskDone::Ok),
            Work::Remove { name } => self.directory.remove_file(&name).map(|()| DiskDone::Ok),
        }
    }
}
