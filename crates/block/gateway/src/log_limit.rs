//! Logs what happens to connections, at a rate that a client that reconnects constantly cannot raise.

use std::fmt::Arguments;
use std::time::{Duration, Instant};

const WINDOW: Duration = Duration::from_secs(10);
const MAX_LINES: u32 = 50;

#[derive(Debug, Default)]
pub struct ConnectionLog {
    window_start: Option<Instant>,
    lines: u32,
}

impl ConnectionLog {
    pub fn info(&mut self, message: Arguments<'_>) {
        if self.admit() {
            tracing::info!("{message}");
        }
    }

    pub fn warn(&mut self, message: Arguments<'_>) {
        if self.admit() {
            tracing::warn!("{message}");
        }
    }

    fn admit(&mut self) -> bool {
        if self.window_start.is_none_or(|start| start.elapsed() >= WINDOW) {
            if self.lines > MAX_LINES {
                tracing::warn!("suppressed {} further log lines about connections", self.lines - MAX_LINES);
            }
            *self = ConnectionLog { window_start: Some(Instant::now()), lines: 0 };
        }
        self.lines = self.lines.saturating_add(1);
        self.lines <= MAX_LINES
    }
}
