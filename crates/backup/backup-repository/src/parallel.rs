//! Spreads work over threads. Each thread takes its next item itself, so no queue can grow.

use crate::Result;
use std::sync::{Mutex, MutexGuard, OnceLock};

/// A mutex that passes on the panic of a thread that held it.
#[derive(Default)]
pub struct Shared<T>(Mutex<T>);

impl<T> Shared<T> {
    pub fn new(value: T) -> Self {
        Self(Mutex::new(value))
    }

    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().expect("another thread panicked")
    }

    pub fn into_inner(self) -> T {
        self.0.into_inner().expect("another thread panicked")
    }
}

/// Starts no further item after the first error, and returns that error.
pub fn for_each<I: Iterator + Send>(
    threads: usize,
    items: I,
    work: impl Fn(I::Item) -> Result<()> + Sync,
) -> Result<()> {
    let threads = threads.min(items.size_hint().1.unwrap_or(threads));
    let items = Shared::new(items.fuse());
    let failure = OnceLock::new();
    run(threads, &|| {
        while failure.get().is_none() {
            let Some(item) = items.lock().next() else { break };
            if let Err(error) = work(item) {
                _ = failure.set(error);
            }
        }
    });
    failure.into_inner().map_or(Ok(()), Err)
}

fn run(threads: usize, worker: &(dyn Fn() + Sync)) {
    std::thread::scope(|scope| {
        for _ in 1..threads {
            scope.spawn(worker);
        }
        worker();
    });
}
