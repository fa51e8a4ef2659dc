//! Notices a mount whose event loop has stopped.
//!
//! A request for a file cannot tell that from a wait for the cluster, which a restart would not end. The mount therefore prints a
//! line every second, whatever the state of the cluster is.

use std::io::{self, Read};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Checks are counted instead of seconds, so that a pause of the whole host is one miss.
pub const MISSES_MAX: u32 = 30;

/// The reading end of the mount's standard output.
pub struct Heartbeats<R> {
    pipe: R,
    next_check: Instant,
    misses: u32,
}

impl<R: Read + AsFd> Heartbeats<R> {
    pub fn new(pipe: R, now: Instant) -> io::Result<Heartbeats<R>> {
        rustix::io::ioctl_fionbio(&pipe, true)?;
        Ok(Heartbeats { pipe, next_check: now + CHECK_INTERVAL, misses: 0 })
    }

    pub fn has_stopped(&mut self, now: Instant) -> bool {
        if now >= self.next_check {
            self.next_check = now + CHECK_INTERVAL;
            let has_beaten = self.pipe.read(&mut [0; 4096]).is_ok_and(|count| count > 0);
            self.misses = if has_beaten { 0 } else { self.misses + 1 };
        }
        self.misses >= MISSES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn only_an_unbroken_series_of_misses_is_a_hang() {
        let ((reader, mut writer), mut now) = (io::pipe().unwrap(), Instant::now());
        let mut heartbeats = Heartbeats::new(reader, now).unwrap();
        let mut has_stopped_after = |time: Duration| {
            now += time;
            heartbeats.has_stopped(now)
        };
        assert!(!has_stopped_after(Duration::from_secs(3600)), "a pause of the host is one miss");
        assert!(!(2..MISSES_MAX).any(|_| has_stopped_after(CHECK_INTERVAL)));
        writeln!(writer).unwrap();
        assert!(!(0..MISSES_MAX).any(|_| has_stopped_after(CHECK_INTERVAL)));
        assert!(!has_stopped_after(Duration::ZERO));
        assert!(has_stopped_after(CHECK_INTERVAL));
    }
}
