//! Fault injection for a disk that is failing but still powered.

use crate::rng::Rng;
use nix::errno::Errno;
use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// The faults to inject. The default is a healthy disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DiskFaults {
    /// Latency added to every read, write and flush.
    pub delay: Duration,
    /// On average, one read in this many fails with EIO. 0 disables read errors.
    pub read_error_one_in: u64,
    /// Flushes block while this is set.
    pub flush_hangs: bool,
    /// An fsync of a file succeeds without making anything durable.
    pub drops_flushes: bool,
    /// Every write and flush fails with EIO.
    pub writes_fail: bool,
}

/// The kind of a disk request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Io {
    Read,
    Write,
    Flush,
}

/// How often a blocked flush checks whether it may continue.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The active faults of one disk.
#[derive(Default)]
pub(super) struct FaultInjector(Mutex<DiskFaults>);

impl FaultInjector {
    pub fn get(&self) -> DiskFaults {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
    pub fn set(&self, a: DiskFaults) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = a;
    }
    /// Delays or fails a request according to the active faults.
    pub fn inject(&self, io: Io, rng: &Rng) -> io::Result<()> {
        let a = self.get();
        std::thread::sleep(a.delay);
        while io == Io::Flush && self.get().flush_hangs {
            std::thread::sleep(POLL_INTERVAL);
        }
        if io != Io::Read && a.writes_fail {
            return Err(Errno::EIO.into());
        }
        if io == Io::Read && a.read_error_one_in > 0 && rng.one_in(a.read_error_one_in) {
            return Err(Errno::EIO.into());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configured_delays_and_errors_are_injected() {
        let (disk, rng) = (FaultInjector::default(), Rng::seeded(1));
        let fails = |io| (0..1000).filter(|_| disk.inject(io, &rng).is_err()).count();
        assert_eq!(fails(Io::Read), 0);
        disk.set(DiskFaults { read_error_one_in: 10, ..DiskFaults::default() });
        assert!((50..200).contains(&fails(Io::Read)) && fails(Io::Write) == 0 && fails(Io::Flush) == 0);
        disk.set(DiskFaults { delay: Duration::from_millis(30), flush_hangs: true, ..DiskFaults::default() });
        let started = std::time::Instant::now();
        disk.inject(Io::Write, &rng).unwrap();
        assert!(started.elapsed() >= Duration::from_millis(30));
        std::thread::scope(|s| {
            let flush = s.spawn(|| disk.inject(Io::Flush, &rng));
            std::thread::sleep(Duration::from_millis(100));
            assert!(!flush.is_finished(), "a flush completed on a hung disk");
            disk.set(DiskFaults::default());
            flush.join().unwrap().unwrap();
        });
    }
}
