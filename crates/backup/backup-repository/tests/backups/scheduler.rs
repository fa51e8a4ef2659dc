//! Interleaves the requests of several simulated processes in a seeded order, and kills the processes.

use backup_target::{Error, ErrorKind, Object, RequestCounts, Target};
use fastrand::Rng;
use std::sync::atomic::{AtomicI64, Ordering::SeqCst};
use std::sync::{Arc, Condvar, Mutex};

/// Lets exactly one process run at a time.
pub struct Scheduler {
    /// The first of the live processes is running.
    state: Mutex<(Vec<usize>, Rng)>,
    changed: Condvar,
}

impl Scheduler {
    pub fn new(processes: usize, rng: Rng) -> Arc<Self> {
        Arc::new(Self { state: Mutex::new(((0..processes).collect(), rng)), changed: Condvar::new() })
    }

    fn take_turn(&self, process: usize) {
        let mut state = self.state.lock().unwrap();
        let (live, rng) = &mut *state;
        if live[0] == process && rng.u8(..10) == 0 {
            rng.shuffle(live);
            self.changed.notify_all();
        }
        drop(self.changed.wait_while(state, |(live, _)| live[0] != process));
    }
}

/// One process's view of the target. Once the process is killed, none of its requests arrives, not even to remove its lock.
pub struct Process {
    scheduler: Arc<Scheduler>,
    number: usize,
    target: Arc<dyn Target>,
    requests_left: AtomicI64,
}

impl Process {
    pub fn start(scheduler: Arc<Scheduler>, number: usize, target: Arc<dyn Target>, requests: i64) -> Arc<Self> {
        drop(scheduler.changed.wait_while(scheduler.state.lock().unwrap(), |(live, _)| live[0] != number));
        Arc::new(Self { scheduler, number, target, requests_left: requests.into() })
    }

    pub fn is_killed(&self) -> bool {
        self.requests_left.load(SeqCst) < 0
    }

    fn next(&self) -> Result<&dyn Target, Error> {
        self.scheduler.take_turn(self.number);
        self.requests_left.fetch_sub(1, SeqCst);
        if self.is_killed() { Err(ErrorKind::Unavailable("killed".into()).at("process")) } else { Ok(&*self.target) }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.scheduler.state.lock().unwrap().0.retain(|&number| number != self.number);
        self.scheduler.changed.notify_all();
    }
}

macro_rules! forward_requests {
    ($wrapper:ty) => {
        impl Target for $wrapper {
            fn create(&self, name: &str, data: &[u8]) -> Result<(), Error> {
                self.next()?.create(name, data)
            }

            fn read(&self, name: &str, limit: usize) -> Result<Vec<u8>, Error> {
                self.next()?.read(name, limit)
            }

            fn read_range(&self, name: &str, offset: u64, length: usize) -> Result<Vec<u8>, Error> {
                self.next()?.read_range(name, offset, length)
            }

            fn list(&self, directory: &str) -> Result<Vec<Object>, Error> {
                self.next()?.list(directory)
            }

            fn delete(&self, name: &str) -> Result<(), Error> {
                self.next()?.delete(name)
            }

            fn request_counts(&self) -> RequestCounts {
                self.target.request_counts()
            }
        }
    };
}

/// Runs an action between two requests of a process.
pub struct Interrupted {
    target: Arc<dyn Target>,
    requests_left: AtomicI64,
    action: Box<dyn Fn() + Send + Sync>,
}

impl Interrupted {
    pub fn new(target: Arc<dyn Target>, requests: i64, action: impl Fn() + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self { target, requests_left: requests.into(), action: Box::new(action) })
    }

    /// Counts the requests from now on.
    pub fn restart(&self, requests: i64) {
        self.requests_left.store(requests, SeqCst);
    }

    pub fn has_happened(&self) -> bool {
        self.requests_left.load(SeqCst) < 0
    }

    fn next(&self) -> Result<&dyn Target, Error> {
        if self.requests_left.fetch_sub(1, SeqCst) == 0 {
            (self.action)();
        }
        Ok(&*self.target)
    }
}

forward_requests!(Process);
forward_requests!(Interrupted);
