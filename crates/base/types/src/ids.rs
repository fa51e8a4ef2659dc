//! Identifiers and epochs. Each has its own type, so that they cannot be confused in a function signature.

use core::fmt;
use serde::{Deserialize, Serialize};

macro_rules! id {
    ($(#[$doc:meta])* $name:ident($int:ty), $tag:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
        pub struct $name(pub $int);
        impl $name {
            /// The null id, which refers to nothing.
            pub const NONE: $name = $name(0);
            /// True unless this is [`Self::NONE`].
            pub fn is_some(self) -> bool { self.0 != 0 }
        }
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result { write!(f, concat!($tag, "{}"), self.0) }
        }
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result { write!(f, "{}", self.0) }
        }
    };
}

id!(
    /// An inode number: a 12-bit shard and a 52-bit counter. Never reused. The root directory is 1.
    InodeId(u64),
    "ino"
);
id!(
    /// A chunk id: a 12-bit shard and a 52-bit counter. Never reused, and never derived from (file, index).
    ChunkId(u64),
    "chunk"
);
id!(
    /// A client session id: a 12-bit shard and a 52-bit counter. Never reused.
    SessionId(u64),
    "session"
);
id!(
    /// A chunk server id. The first chunk server of a cluster gets 1025.
    CsId(u32),
    "cs"
);
id!(
    /// A metadata server id, starting at 1.
    MdsId(u32),
    "mds"
);
id!(
    /// A replica id. Every join, replacement and re-creation assigns a new one, and a server never reverts to a
    /// lower one. 0 means "the initial replica, whatever its id" and is allowed only in a write with seq 1.
    ReplicaId(u32),
    "copy"
);
id!(
    /// The sequence number of a record within a chunk. The first write is 1; 0 means that nothing was written.
    Seq(u64),
    "s"
);
id!(
    /// The version of a chunk's view. It starts at 1 and increases with each change.
    ViewVer(u32),
    "v"
);
id!(
    /// Identifies one run of a client, chunk server or metadata server. Chosen at random when it starts.
    Incarnation(u64),
    "inc"
);
id!(
    /// A hash of the kernel's boot id and the shared-memory ring's id. If two replies carry the same verifier,
    /// the server's host has not lost its memory in between.
    BootVerifier(u64),
    "boot"
);
id!(
    /// Raft term.
    Term(u64),
    "term"
);
id!(
    /// The internal id of a cluster, chosen at random when the cluster is created.
    ClusterId(u128),
    "cluster"
);

impl SessionId {
    /// The session that the metadata leader uses when it operates on a chunk without a lease holder.
    pub const GROUP: SessionId = SessionId(u64::MAX);
}

impl Seq {
    /// Returns the next sequence number.
    pub fn next(self) -> Seq {
        Seq(self.0 + 1)
    }
}
impl ViewVer {
    /// Returns the next version.
    pub fn next(self) -> ViewVer {
        ViewVer(self.0 + 1)
    }
}

/// A lease or fence epoch: a 24-bit Raft term followed by a 40-bit counter. This lets a leader issue unique, increasing
/// epochs without a commit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct LeaseEpoch(pub u64);

impl LeaseEpoch {
    /// Lower than every epoch that is ever granted.
    pub const NONE: LeaseEpoch = LeaseEpoch(0);
    const COUNTER_BITS: u32 = 40;
    /// Returns the `counter`-th epoch of `term`.
    ///
    /// Panics if either value overflows its bits. Neither can in practice: terms increase only with elections, and a
    /// counter of 2^40 would take a million grants per second for twelve days within one term.
    pub fn new(term: Term, counter: u64) -> LeaseEpoch {
        assert!(term.0 < 1 << 24 && counter < 1 << Self::COUNTER_BITS, "lease epoch out of range");
        LeaseEpoch(term.0 << Self::COUNTER_BITS | counter)
    }
    /// The Raft term in which the epoch was issued.
    pub fn term(self) -> Term {
        Term(self.0 >> Self::COUNTER_BITS)
    }
    /// The position of the epoch within its term.
    pub fn counter(self) -> u64 {
        self.0 & ((1 << Self::COUNTER_BITS) - 1)
    }
    /// True unless this is [`Self::NONE`].
    pub fn is_some(self) -> bool {
        self.0 != 0
    }
}
impl fmt::Debug for LeaseEpoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "e{}.{}", self.term().0, self.counter())
    }
}
impl fmt::Display for LeaseEpoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.term().0, self.counter())
    }
}

/// Identifies a client operation so that retries can be detected, like NFSv4.1 slots (RFC 8881, section 2.10.6). At
/// most one operation is outstanding per (session, slot), and `seq` increases by one with each.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug, Serialize, Deserialize)]
pub struct OpId {
    pub session: SessionId,
    /// The session slot, in 0..64.
    pub slot: u16,
    /// The sequence number within the slot, starting at 1.
    pub seq: u32,
}

/// A process that sends and receives messages.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum NodeId {
    /// Metadata server.
    Mds(MdsId),
    /// Chunk server.
    Cs(CsId),
    /// A client process, identified by its incarnation.
    Client(Incarnation),
}
impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NodeId::Mds(x) => write!(f, "{x:?}"),
            NodeId::Cs(x) => write!(f, "{x:?}"),
            NodeId::Client(x) => write!(f, "client{:x}", x.0),
        }
    }
}
impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}
