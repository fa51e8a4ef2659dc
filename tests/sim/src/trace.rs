//! The trace of a run: a hash of all events and, on request, human-readable lines.

use std::cell::Cell;
use wire::Encoded;

/// Receives trace lines with their global time in nanoseconds.
pub type Sink = Box<dyn FnMut(u64, &str)>;

thread_local! {
    static START: Cell<u64> = const { Cell::new(0) };
}

/// Makes the traces of this thread omit the lines before this global time, which saves formatting them.
pub fn start_at(time: u64) {
    START.set(time);
}

/// Hashes events and forwards trace lines.
#[derive(Default)]
pub struct Trace {
    hash: u64,
    /// The receiver of trace lines, if tracing is enabled.
    sink: Option<Sink>,
}

impl Trace {
    /// Returns the hash of all events so far. Identical runs have identical hashes.
    pub fn value(&self) -> u64 {
        self.hash
    }
    /// Sends all future trace lines to `sink`.
    pub fn listen(&mut self, sink: Sink) {
        self.sink = Some(sink);
    }
    /// Adds an event to the hash.
    pub fn hash(&mut self, now: u64, kind: u64, what: u64) {
        let x = self.hash ^ now.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ kind.rotate_left(32) ^ what;
        self.hash = x.wrapping_mul(0xff51_afd7_ed55_8ccd).rotate_left(29);
    }
    /// Adds a delivered frame to the hash.
    pub fn frame(&mut self, now: u64, to: u64, frame: &Encoded) {
        // The frame header contains the checksum of the body. Payloads contribute only their length.
        let head = checksum::crc32c(&frame.head[..frame.head.len().min(wire::frame::FRAME_HEADER_LEN)]);
        self.hash(now, 1 + (to << 8), u64::from(head) << 24 | frame.payload.len() as u64);
    }
    /// Emits a trace line. It is formatted only if tracing is enabled.
    pub fn line(&mut self, now: u64, line: impl FnOnce() -> String) {
        if let Some(sink) = self.sink.as_mut().filter(|_| now >= START.get()) {
            sink(now, &line());
        }
    }
}
