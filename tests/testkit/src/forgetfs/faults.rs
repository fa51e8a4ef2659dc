//! Fault injection for a disk that is failing but still powered.

use crate::rng::Chance;
use nix::errno::Errno;
use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// The faults to inject. The default is a healthy disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Ailment {
    /// Latency added to every read, write and flush.
    pub slow: Duration,
    /// On average, one read in this many fails with EIO. 0 disables read errors.
    pub unreadable: u64,
    /// Flushes block while this is set.
    pub stuck: bool,
    /// An fsync of a file succeeds without making anything durable.
    pub drops_flushes: bool,
    /// Every write and flush fails with EIO.
    pub unwritable: bool,
}

/// The kind of a disk request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Io {
    Read,
    Write,
    Flush,
}

/// How often a blocked flush checks whether it may continue.
const LOOK: Duration = Duration::from_millis(5);

/// The active faults of one disk.
#[derive(Default)]
pub(super) struct Ailing(Mutex<Ailment>);

impl Ailing {
    pub fn now(&self) -> Ailment {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
    pub fn set(&self, a: Ailment) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = a;
    }
    /// Delays or fails a request according to the active faults.
    pub fn suffer(&self, io: Io, rng: &Chance) -> io::Result<()> {
        let a = self.now();
        std::thread::sleep(a.slow);
        while io == Io::Flush && self.now().stuck {
            std::thread::sleep(LOOK);
        }
        if io != Io::Read && a.unwritable {
            return Err(Errno::EIO.into());
        }
        if io == Io::Read && a.unreadable > 0 && rng.one_in(a.unreadable) {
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
        let (disk, rng) = (Ailing::default(), Chance::seeded(1));
        let fails = |io| (0..1000).filter(|_| disk.suffer(io, &rng).is_err()).count();
        assert_eq!(fails(Io::Read), 0);
        disk.set(Ailment { unreadable: 10, ..Ailment::default() });
        assert!((50..200).contains(&fails(Io::Read)) && fails(Io::Write) == 0 && fails(Io::Flush) == 0);
        disk.set(Ailment { slow: Duration::from_millis(30), stuck: true, ..Ailment::default() });
        let started = std::time::Instant::now();
        disk.suffer(Io::Write, &rng).unwrap();
        assert!(started.elapsed() >= Duration::from_millis(30));
        std::thread::scope(|s| {
            let flush = s.spawn(|| disk.suffer(Io::Flush, &rng));
            std::thread::sleep(Duration::from_millis(100));
            assert!(!flush.is_finished(), "a flush completed on a hung disk");
            disk.set(Ailment::default());
            flush.join().unwrap().unwrap();
        });
    }
}
