//! The bytes of a volume whose locks are signals between its users. See `docs/internals/formats/volumes.md`.

/// One enum assigns them all, so the compiler rejects a byte with two meanings. The values are even, because adjacent locks would
/// merge.
#[derive(Clone, Copy, Debug)]
pub enum LockByte {
    Reader = 0,
    BaseReader = 2,
    Maintenance = 4,
    FreezeRequested = 6,
    Flushing = 8,
    Frozen = 10,
    ScheduledBackup = 12,
    StopBackup = 14,
}

impl LockByte {
    pub const fn offset(self) -> u64 {
        super::ATTACHED_BYTE + (1 << 32) + self as u64
    }
}
