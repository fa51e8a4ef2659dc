//! Rate limiting of log lines about connections, so that a peer that reconnects constantly cannot fill the disk.

use types::Nanos;

const WINDOW: Nanos = Nanos::from_secs(10);
const LINES: u32 = 50;

/// A log that writes at most [`MAX_LINES`] connection messages per [`WINDOW`].
pub(crate) struct Quiet {
    log: Box<dyn FnMut(&str) + Send>,
    start: Nanos,
    written: u32,
    swallowed: u32,
}
impl Quiet {
    pub(crate) fn new(log: Box<dyn FnMut(&str) + Send>) -> Quiet {
        Quiet { log, start: Nanos::ZERO, written: 0, swallowed: 0 }
    }
    /// Writes a line about a connection, subject to the rate limit.
    pub(crate) fn line(&mut self, now: Nanos, text: &str) {
        if now.since(self.start) >= WINDOW {
            if self.swallowed > 0 {
                (self.log)(&format!("suppressed {} further log lines about connections", self.swallowed));
            }
            (self.start, self.written, self.swallowed) = (now, 0, 0);
        }
        if self.written < LINES {
            self.written += 1;
            (self.log)(text);
        } else {
            self.swallowed += 1;
        }
    }
    /// Writes a line without rate limiting. Used for the node's own messages.
    pub(crate) fn always(&mut self, text: &str) {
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
        let mut q = Quiet::new(Box::new(move |l| sink.lock().unwrap().push(l.to_string())));
        for i in 0..1000u64 {
            q.line(Nanos::from_secs(100) + Nanos(i), "x");
        }
        q.always("node");
        q.line(Nanos::from_secs(111), "y");
        let seen = seen.lock().unwrap();
        assert_eq!(seen.len() as u32, LINES + 3);
        assert_eq!(seen[LINES as usize], "node");
        assert_eq!(seen[LINES as usize + 1], "suppressed 950 further log lines about connections");
        assert_eq!(seen[LINES as usize + 2], "y");
    }
}
