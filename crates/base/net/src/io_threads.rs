//! Threads that help the event loop to receive from and send to several connections at once.
//!
//! A connection belongs to one thread at a time, and all are back when [`IoThreads::run`] returns. The node therefore sees the
//! same sequence of inputs as without these threads.

use crate::conn::{Conn, SCRATCH_LEN};
use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, mpsc};

/// The environment variable that overrides the number of threads.
const IO_THREADS_ENV: &str = "PSTORAGE_IO_THREADS";
const THREADS_MAX: usize = 16;
/// By default a process gets one thread per this many CPUs, because a host runs several servers and their guests.
const CPUS_PER_THREAD: usize = 4;
const DEFAULT_THREADS_MAX: usize = 3;
/// A system call on a socket takes about as long as copying this many bytes.
const CALL_COST: usize = 16 << 10;
/// Waking a thread pays only if it can take over at least this much copying, which lasts about 50 µs.
const SHARED_COST_MIN: usize = 128 << 10;
const POISONED: &str = "no task runs under the lock";

/// The work on one connection. It gets a scratch buffer, and leaves its result in the connection.
pub(crate) type Task = fn(&mut Conn, &mut [u8]);

struct Job {
    slot: usize,
    conn: Box<Conn>,
    task: Task,
    done: mpsc::Sender<(usize, Box<Conn>)>,
}

impl Job {
    fn run(mut self, scratch: &mut [u8]) {
        (self.task)(&mut self.conn, scratch);
        // The receiver is gone only if the loop's thread has panicked.
        let _ = self.done.send((self.slot, self.conn));
    }
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    is_closed: bool,
}

#[derive(Default)]
struct Shared {
    queue: Mutex<Queue>,
    changed: Condvar,
}

impl Shared {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect(POISONED)
    }

    fn take_job(&self) -> Option<Job> {
        self.queue().jobs.pop_front()
    }

    /// Returns `None` once the queue is closed.
    fn wait_for_job(&self) -> Option<Job> {
        let must_wait = |queue: &mut Queue| queue.jobs.is_empty() && !queue.is_closed;
        self.changed.wait_while(self.queue(), must_wait).expect(POISONED).jobs.pop_front()
    }
}

/// The threads start when they are first needed, so that an idle process has none.
pub(crate) struct IoThreads {
    shared: Arc<Shared>,
    limit: usize,
    started: usize,
}

impl IoThreads {
    pub fn new(limit: usize) -> IoThreads {
        IoThreads { shared: Arc::default(), limit: limit.min(THREADS_MAX), started: 0 }
    }

    /// Takes the number of threads from the environment, or else from the number of CPUs.
    pub fn from_environment() -> io::Result<IoThreads> {
        let setting = std::env::var_os(IO_THREADS_ENV).map(|value| value.to_string_lossy().into_owned());
        let cpus = host::run_queue::RunQueue::default().cpus();
        thread_count(setting.as_deref(), cpus).map(IoThreads::new).map_err(io::Error::other)
    }

    /// Whether the host has CPUs to spare.
    pub fn is_enabled(&self) -> bool {
        self.limit > 0
    }

    /// Returns true if threads would help with connections that each have this many bytes to transfer.
    pub fn is_worthwhile(&self, bytes: impl Iterator<Item = usize>) -> bool {
        if self.limit == 0 {
            return false;
        }
        let costs = bytes.map(|bytes| bytes + CALL_COST);
        let (total, largest) = costs.fold((0, 0), |(total, largest), cost| (total + cost, cost.max(largest)));
        total - largest >= SHARED_COST_MIN
    }

    /// Runs `task` on the connections in the `chosen` slots. The calling thread takes part, so it never waits for a thread that has
    /// yet to be scheduled.
    pub fn run(&mut self, slots: &mut [Option<Box<Conn>>], chosen: &[usize], task: Task, scratch: &mut [u8]) {
        let (done, results) = mpsc::channel();
        let job = |slot: &usize| Some(Job { slot: *slot, conn: slots[*slot].take()?, task, done: done.clone() });
        let jobs: VecDeque<Job> = chosen.iter().filter_map(job).collect();
        drop(done);
        let (count, helpers) = (jobs.len(), jobs.len().saturating_sub(1).min(self.limit));
        self.shared.queue().jobs = jobs;
        self.start_threads(helpers);
        (0..helpers).for_each(|_| self.shared.changed.notify_one());
        while let Some(job) = self.shared.take_job() {
            job.run(scratch);
        }
        for _ in 0..count {
            let (slot, conn) = results.recv().expect("an I/O thread has panicked");
            slots[slot] = Some(conn);
        }
    }

    fn start_threads(&mut self, wanted: usize) {
        while self.started < wanted {
            let shared = self.shared.clone();
            let serve = move || {
                let mut scratch = vec![0; SCRATCH_LEN];
                while let Some(job) = shared.wait_for_job() {
                    job.run(&mut scratch);
                }
            };
            if let Err(e) = std::thread::Builder::new().name(format!("net-{}", self.started)).spawn(serve) {
                tracing::warn!("failed to start a network thread: {e}; continuing with {}", self.started);
                self.limit = self.started;
                return;
            }
            self.started += 1;
        }
    }
}

impl Drop for IoThreads {
    fn drop(&mut self) {
        self.shared.queue().is_closed = true;
        self.shared.changed.notify_all();
    }
}

fn thread_count(setting: Option<&str>, cpus: usize) -> Result<usize, String> {
    let Some(text) = setting.filter(|text| !text.is_empty()) else {
        return Ok((cpus / CPUS_PER_THREAD).min(DEFAULT_THREADS_MAX));
    };
    let count = text.trim().parse().ok().filter(|count| *count <= THREADS_MAX);
    count.ok_or_else(|| format!("invalid value {IO_THREADS_ENV}={text:?}: set it to 0 to {THREADS_MAX}, or unset it"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_count_follows_the_cpus_unless_it_is_set() {
        assert_eq!([2, 4, 8, 128].map(|cpus| thread_count(None, cpus).unwrap()), [0, 1, 2, 3]);
        assert_eq!(["0", "16", ""].map(|text| thread_count(Some(text), 8).unwrap()), [0, 16, 2]);
        for text in ["17", "-1", "many"] {
            assert!(thread_count(Some(text), 8).unwrap_err().contains("set it to 0 to 16"));
        }
    }

    #[test]
    fn only_work_that_can_be_divided_is_shared() {
        let is_shared = |limit, bytes: &[usize]| IoThreads::new(limit).is_worthwhile(bytes.iter().copied());
        assert!(is_shared(1, &[1 << 20, 1 << 20]) && is_shared(1, &[100; 9]));
        assert!(!is_shared(1, &[8 << 20, 100]) && !is_shared(1, &[4096; 3]) && !is_shared(1, &[]));
        assert!(!is_shared(0, &[1 << 20, 1 << 20]));
    }
}
