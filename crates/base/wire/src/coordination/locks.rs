//! Requests to the lock manager, which follows the Linux DLM. The names of its flags are in parentheses.

use bytes::Bytes;
use core::fmt;
use serde::{Deserialize, Serialize};

/// The longest name of a lockspace or resource, in bytes.
pub const NAME_MAX: usize = 64;
pub const DEFAULT_VALUE_LEN: u32 = 64;
pub const VALUE_LEN_MAX: u32 = 64 << 10;
pub const SPACES_MAX: usize = 16_384;
pub const PROGRAM_LOCKS_MAX: u32 = 262_144;
pub const RESOURCE_LOCKS_MAX: usize = 4096;
/// Limits the number of locks on a resource times the size of its value block, because one release can send it to all.
pub const RESOURCE_VALUE_BYTES_MAX: usize = 16 << 20;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct SpaceId(pub u32);

/// Identifies a lock within its program: the number of the request that created it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct LockId(pub u64);

/// In ascending order, although neither of CW and PR includes the other.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Mode {
    /// Null: blocks nothing, and keeps the resource and its value block.
    Nl,
    /// Concurrent read: others may write.
    Cr,
    /// Concurrent write: others may write too.
    Cw,
    /// Protected read: no other lock may write.
    Pr,
    /// Protected write: others may only read concurrently.
    Pw,
    /// Exclusive.
    Ex,
}

impl Mode {
    pub const ALL: [Mode; 6] = [Mode::Nl, Mode::Cr, Mode::Cw, Mode::Pr, Mode::Pw, Mode::Ex];

    pub fn is_compatible(self, other: Mode) -> bool {
        match (self.min(other), self.max(other)) {
            (Mode::Nl, _) => true,
            (Mode::Cr, higher) => higher != Mode::Ex,
            (lower, higher) => lower == higher && higher < Mode::Pw,
        }
    }
    /// Whether a lock in this mode may change the value block.
    pub fn is_writer(self) -> bool {
        self >= Mode::Pw
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(["NL", "CR", "CW", "PR", "PW", "EX"][*self as usize])
    }
}

impl core::str::FromStr for Mode {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Mode, &'static str> {
        let found = Mode::ALL.into_iter().find(|mode| mode.to_string().eq_ignore_ascii_case(text));
        found.ok_or("expected NL, CR, CW, PR, PW or EX")
    }
}

/// The options of one request. A conversion replaces those of the previous request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Flags(u16);

impl Flags {
    pub const NONE: Flags = Flags(0);
    /// Fails instead of waiting (NOQUEUE).
    pub const TRY: Flags = Flags(1);
    /// Returns the value block with the grant, where the modes allow it (VALBLK).
    pub const READ_VALUE: Flags = Flags(1 << 1);
    /// Sends a notice when the lock blocks another request.
    pub const NOTIFY: Flags = Flags(1 << 2);
    /// The program releases nothing while this request waits, so that a cycle of such waits is a deadlock.
    pub const BLOCKS_PROGRAM: Flags = Flags(1 << 3);
    /// The lock becomes an orphan when its program exits (PERSISTENT).
    pub const PERSISTENT: Flags = Flags(1 << 4);
    /// Takes over an orphan of the requested mode (ORPHAN).
    pub const ADOPT: Flags = Flags(1 << 5);
    /// A conversion waits behind earlier conversions (QUECVT).
    pub const QUEUE_CONVERSION: Flags = Flags(1 << 6);
    /// A conversion that would deadlock gives up its granted mode and waits (CONVDEADLK).
    pub const DEMOTE_ON_DEADLOCK: Flags = Flags(1 << 7);
    /// Grants a new NL lock although others are waiting (EXPEDITE).
    pub const EXPEDITE: Flags = Flags(1 << 8);
    /// Grants as soon as the mode is compatible, regardless of the queues (NOORDER).
    pub const UNORDERED: Flags = Flags(1 << 9);
    /// Waits at the head of the queue (HEADQUE).
    pub const FIRST_IN_QUEUE: Flags = Flags(1 << 10);
    /// Notifies the blocking locks even if a [`Self::TRY`] fails (NOQUEUEBAST).
    pub const NOTIFY_HOLDERS: Flags = Flags(1 << 11);
    /// Accepts PR if the requested mode is not available (ALTPR).
    pub const OR_PR: Flags = Flags(1 << 12);
    /// Accepts CW if the requested mode is not available (ALTCW).
    pub const OR_CW: Flags = Flags(1 << 13);

    /// Whether any flag of `other` is set.
    pub fn has(self, other: Flags) -> bool {
        self.0 & other.0 != 0
    }
    pub fn are_known(self) -> bool {
        self.0 >> 14 == 0
    }
}

impl core::ops::BitOr for Flags {
    type Output = Flags;
    fn bitor(self, other: Flags) -> Flags {
        Flags(self.0 | other.0)
    }
}

/// What a conversion or unlock does to the value block. It takes effect only from EX, and from PW unless the lock is
/// converted to EX.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum ValueUpdate {
    #[default]
    Keep,
    /// Stores these bytes, which may be fewer than the lockspace allows, and makes the value valid.
    Set(Bytes),
    /// (IVVALBLK)
    Invalidate,
}

/// A lock value block.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Value {
    /// Empty until it is first stored.
    pub bytes: Bytes,
    /// The number of times that it was stored since the resource got its first lock.
    pub sequence: u64,
    /// A writer has died or invalidated it. The content is the last one stored, and may not describe the resource.
    pub is_invalid: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Grant {
    pub mode: Mode,
    /// Present if [`Flags::READ_VALUE`] was set and the conversion reads.
    pub value: Option<Value>,
    /// The request's [`ValueUpdate`] took effect.
    pub has_updated_value: bool,
    /// The lock was in NL while it waited, because of [`Flags::DEMOTE_ON_DEADLOCK`].
    pub was_demoted: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LockOp {
    /// Joins a lockspace, and creates it if necessary. `None` accepts any length, and creates the default one.
    OpenSpace {
        name: String,
        value_len: Option<u32>,
    },
    /// Leaves a lockspace. The program keeps its locks there, but cannot request new ones.
    CloseSpace(SpaceId),
    Lock {
        space: SpaceId,
        name: String,
        mode: Mode,
        flags: Flags,
    },
    Convert {
        lock: LockId,
        mode: Mode,
        flags: Flags,
        update: ValueUpdate,
    },
    /// With `force`, a waiting request is cancelled too (FORCEUNLOCK).
    Unlock {
        lock: LockId,
        update: ValueUpdate,
        force: bool,
    },
    /// Withdraws a waiting request. A conversion keeps its granted mode.
    Cancel(LockId),
}
