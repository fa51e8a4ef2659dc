//! The limits on the work that a chunk server has accepted. A request counts with the work that it causes, which for a read or
//! a discard is far more than its size on the wire. See `docs/internals/decisions/0113-bounded-work.md`.

/// The limits, in bytes. One request may exceed each, so that no request is too large to be served.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Bounds {
    /// Writes that the store has not completed, including the old content that they preserve for snapshots.
    pub writes: u64,
    /// Writes that wait until their old content has been read. Each counts with the data in its range, or with its own. It
    /// must be well below [`chunk_store::READ_AHEAD_MAX`].
    pub old_content: u64,
    /// Writes that wait for any of these limits, or for the journal. Further ones are dropped, and their clients resend them.
    pub queued_writes: u64,
    /// Reads that the store has not completed. The same amount again is allowed for decoding stripes, and twice as much for
    /// replies that have not been sent.
    pub reads: u64,
}

impl Default for Bounds {
    fn default() -> Bounds {
        Bounds { writes: 64 << 20, old_content: 32 << 20, queued_writes: 128 << 20, reads: 64 << 20 }
    }
}

/// The work that counts against each of the [`Bounds`] at present, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PendingWork {
    pub writes: u64,
    pub old_content: u64,
    pub queued_writes: u64,
    pub reads: u64,
}
