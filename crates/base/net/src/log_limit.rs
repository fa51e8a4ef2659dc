//! Rate limiting of log lines about connections, so that a peer that reconnects constantly cannot fill the disk.

use types::Nanos;
use types::rate_limit::FixedWindow;

const WINDOW_SECONDS: u64 = 10;
const MAX_LINES: u32 = 50;

/// A log that writes at most [`MAX_LINES`] connection messages per [`WINDOW_SECONDS`].
pub(crate) struct RateLimitedLog {
    log: Box<dyn FnMut(&str) + Send>,
    window: FixedWindow<MAX_LINES, WINDOW_SECONDS>,
}
impl RateLimitedLog {
    pub(crate) fn new(log: Box<dyn FnMut(&str) + Send>) -> RateLimitedLog {
        RateLimitedLog { log, window: FixedWindow::default() }
    }
    /// Writes a line about a connection, subject to the rate limit.
    pub(crate) fn write_limited(&mut self, now: Nanos, text: &str) {
        if let Some(count) = self.window.refused_in_ended_window(now) {
            (self.log)(&format!("suppressed {count} further log lines about connections"));
        }
        if self.window.admit(now) {
            (self.log)(text);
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
