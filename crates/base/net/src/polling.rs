//! Decides whether the loop polls for a moment before it sleeps.
//!
//! Waking a thread on an idle CPU takes about as long as a fast disk needs for a read, and a local request does so two to four
//! times. The loop therefore polls after it has dealt with a process on its host, for as long as that usually finds work and
//! no other thread is waiting for a CPU.

use types::Nanos;

/// The environment variable that overrides [`DEFAULT_TIME_US`].
pub(crate) const POLL_ENV: &str = "PSTORAGE_POLL_US";
const DEFAULT_TIME_US: u64 = 100;
const TIME_MAX_US: u64 = 1000;
/// If polls keep failing, only one wait in this many has one.
const BACKOFF_MAX: u32 = 1023;
/// How long a look at the host's run queues counts, if it found them short and long.
const SPARE_CPU_TIME: Nanos = Nanos::from_millis(2);
const CONTENDED_TIME: Nanos = Nanos::from_millis(20);

pub(crate) struct Polling {
    time: Nanos,
    /// The loop has dealt with a process on its host since it last waited.
    is_active: bool,
    /// The number of waits that go without a poll after a failed one, and how many of them are left.
    backoff: u32,
    skips: u32,
    has_spare_cpu: bool,
    cpu_check_due: Nanos,
}

impl Polling {
    /// `setting` is the value of [`POLL_ENV`]. With one CPU, the peer could not run during a poll.
    pub fn new(setting: Option<&str>, cpus: usize) -> Result<Polling, String> {
        let micros = match setting.filter(|text| !text.is_empty()) {
            None if cpus < 2 => 0,
            None => DEFAULT_TIME_US,
            Some(text) => text.trim().parse().ok().filter(|micros| *micros <= TIME_MAX_US).ok_or_else(|| {
                format!("invalid value {POLL_ENV}={text:?}: set it to 0 to {TIME_MAX_US} microseconds, or unset it")
            })?,
        };
        let (time, cpu_check_due) = (Nanos(micros * 1000), Nanos::ZERO);
        Ok(Polling { time, is_active: false, backoff: 0, skips: 0, has_spare_cpu: false, cpu_check_due })
    }

    pub fn note_local_activity(&mut self) {
        self.is_active = true;
    }

    /// Returns until when the loop should poll, which has nothing to do at `now`.
    pub fn start(&mut self, now: Nanos, has_spare_cpu: impl FnOnce() -> bool) -> Option<Nanos> {
        if !std::mem::take(&mut self.is_active) || self.time == Nanos::ZERO {
            return None;
        }
        if let Some(left) = self.skips.checked_sub(1) {
            self.skips = left;
            return None;
        }
        if now >= self.cpu_check_due {
            self.has_spare_cpu = has_spare_cpu();
            self.cpu_check_due = now + if self.has_spare_cpu { SPARE_CPU_TIME } else { CONTENDED_TIME };
        }
        self.has_spare_cpu.then_some(now + self.time)
    }

    /// Records the result of a poll. The backoff grows unless two of three find work.
    pub fn finish(&mut self, has_found_work: bool) {
        if has_found_work {
            self.backoff /= 2;
        } else {
            self.backoff = BACKOFF_MAX.min(self.backoff * 4 + 3);
            self.skips = self.backoff;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs 10,000 waits 100 µs apart, and returns how many had a poll.
    fn polls(polling: &mut Polling, has_spare_cpu: bool, finds_work: impl Fn(u32) -> bool) -> u32 {
        let (start, mut count) = (polling.cpu_check_due, 0);
        for wait in 0..10_000 {
            polling.note_local_activity();
            if polling.start(start + Nanos(wait * 100_000), || has_spare_cpu).is_some() {
                polling.finish(finds_work(count));
                count += 1;
            }
        }
        count
    }

    #[test]
    fn polling_continues_only_while_it_finds_work_and_delays_no_other_thread() {
        let mut polling = Polling::new(None, 2).unwrap();
        assert_eq!(polls(&mut polling, true, |_| true), 10_000);
        assert_eq!(polling.start(Nanos::from_secs(9), || true), None, "an idle loop polls");
        assert_eq!(polls(&mut polling, false, |_| true), 0);
        assert!(polls(&mut polling, true, |_| false) < 20);
        assert!(polls(&mut polling, true, |count| count % 2 == 0) < 40);
        assert!(polls(&mut polling, true, |count| count % 20 != 19) > 7000);
    }

    #[test]
    fn the_setting_overrides_the_default() {
        let time = |setting, cpus| Polling::new(setting, cpus).map(|polling| polling.time.0);
        assert_eq!([time(None, 1), time(Some(""), 2), time(Some("0"), 8)], [Ok(0), Ok(100_000), Ok(0)]);
        assert!(time(Some("50us"), 8).unwrap_err().contains("0 to 1000 microseconds"));
    }
}
