//! Event loop statistics.

/// Counters since the loop was created.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Stats {
    /// Iterations of the loop.
    pub turns: u64,
    /// Frames received, excluding `Hello`s.
    pub frames_in: u64,
    /// Frames queued for sending, excluding `Hello`s.
    pub frames_out: u64,
    /// Bytes received.
    pub bytes_in: u64,
    /// Bytes sent.
    pub bytes_out: u64,
    /// Messages dropped because the peer had no address, was in reconnect backoff, or lacked a required feature.
    pub dropped: u64,
    /// Connection resets reported to the node.
    pub resets: u64,
    /// Connections that this side refused or closed because of the peer's behavior or a limit.
    pub refused: u64,
    /// Connections that moved to another network path.
    pub path_changes: u64,
    /// The times that I/O threads have helped to receive or send.
    pub parallel_rounds: u64,
    /// Disk operations started.
    pub disk_ops: u64,
    /// The time spent polling for events instead of sleeping.
    pub polled_nanos: u64,
}
