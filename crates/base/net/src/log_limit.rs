//! Rate limiting of log lines about connections, so that a peer that reconnects constantly cannot fill the disk.

use types::Nanos;

const WINDOW: Nanos = Nanos::from_secs(10);
const MAX_LINES: u32 = 50;

/// A log that writes at most [`MAX_LINES`] connection messages per [`WINDOW`].
pub(crate) struct RateLimitedLog {
    log: Box<dyn FnMut(&str) + Send>,
    start: Nanos,
    written: u32,
    suppressed: u32,
}
impl RateLimitedLog {
    pub(crate) fn new(log: Box<dyn FnMut(&str) + Send>) -> RateLimitedLog {
        RateLimitedLog { log, start: Nanos::ZERO, written: 0, suppressed: 0 }
    }
    /// Writes a line about a connection, subject to the rate limit.
    pub(crate) fn write_limited(&mut self, now: Nanos, text: &str) {
        if now.since(self.start) >= WINDOW {
            if self.suppressed > 0 {
                (self.log)(&format!("suppressed {} further log lines about connections", self.suppressed));
            }
            (self.start, self.written, self.suppressed) = (now, 0, 0);
        }
        if self.written < MAX_LINES {
            self.written += 1;
            (self.log)(text);
        } else {
            self.suppressed += 1;
        }
    }
    /// Writes a line without rate limiting. Used for the node's own messages.
    pub(crate) fn write(&mut self, text: &str) {
        (self.log)(text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::{Arc, Mutex};

    #[test]
    fn excess_lines_are_summarized() {
        let seen = Arc::new(Mutex::new(Vec::new()));
        let sink = seen.clone();
        let mut q = RateLimitedLog::new(Box::new(move |l| sink.lock().unwrap().push(l.to_string())));
        for i in 0..1000u64 {
            q.write_limited(Nanos::from_secs(100) + Nanos(i), "x");
        }
        q.write("node");
        q.write_limited(Nanos::from_secs(111), "y");
        let seen = seen.lock().unwrap();
        assert_eq!(seen.len() as u32, MAX_LINES + 3);
        assert_eq!(seen[MAX_LINES as usize], "node");
        assert_eq!(seen[MAX_LINES as usize + 1], "suppressed 950 further log lines about connections");
        assert_eq!(seen[MAX_LINES as usize + 2], "y");
    }
}
