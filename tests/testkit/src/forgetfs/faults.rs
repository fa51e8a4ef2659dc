//! What is wrong with a disk that still works somehow.

use crate::rng::Chance;
use nix::errno::Errno;
use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// How it ails. The usual: not at all.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Ailment {
    /// Every read, write and flush takes so much longer.
    pub slow: Duration,
    /// One read in so many fails with EIO; 0 = none.
    pub unreadable: u64,
    /// No flush ends as long as it is so.
    pub stuck: bool,
    /// An fsync of a file succeeds and does nothing.
    pub drops_flushes: bool,
    /// Every write and flush fails with EIO.
    pub unwritable: bool,
}

/// What is asked of a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Io {
    Read,
    Write,
    Flush,
}

/// How often a flush looks whether it may end.
const LOOK: Duration = Duration::from_millis(5);

/// The present ailment of one disk.
#[derive(Default)]
pub(super) struct Ailing(Mutex<Ailment>);

impl Ailing {
    pub fn now(&self) -> Ailment {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
    pub fn set(&self, a: Ailment) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = a;
    }
    /// Takes the time that a request takes longer, or fails it.
    pub fn suffer(&self, io: Io, chance: &Chance) -> io::Result<()> {
        let a = self.now();
        std::thread::sleep(a.slow);
        while io == Io::Flush && self.now().stuck {
            std::thread::sleep(LOOK);
        }
        if io != Io::Read && a.unwritable {
            return Err(Errno::EIO.into());
        }
        if io == Io::Read && a.unreadable > 0 && chance.one_in(a.unreadable) {
            return Err(Errno::EIO.into());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_takes_longer_and_fails_as_told() {
        let (disk, chance) = (Ailing::default(), Chance::seeded(1));
        let fails = |io| (0..1000).filter(|_| disk.suffer(io, &chance).is_err()).count();
        assert_eq!(fails(Io::Read), 0);
        disk.set(Ailment { unreadable: 10, ..Ailment::default() });
        assert!((50..200).contains(&fails(Io::Read)) && fails(Io::Write) == 0 && fails(Io::Flush) == 0);
        disk.set(Ailment { slow: Duration::from_millis(30), stuck: true, ..Ailment::default() });
        let begun = std::time::Instant::now();
        disk.suffer(Io::Write, &chance).unwrap();
        assert!(begun.elapsed() >= Duration::from_millis(30));
        std::thread::scope(|s| {
            let flush = s.spawn(|| disk.suffer(Io::Flush, &chance));
            std::thread::sleep(Duration::from_millis(100));
            assert!(!flush.is_finished(), "a flush ended on a disk that is stuck");
            disk.set(Ailment::default());
            flush.join().unwrap().unwrap();
        });
    }
}
