//! Views: the set of replicas that store a chunk.

use crate::ids::{CsId, ReplicaId, ViewVer};
use alloc::vec::Vec;
use core::fmt;
use serde::{Deserialize, Serialize};

/// A replica that is a member of a view or is joining it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Member {
    /// The chunk server that stores the replica.
    pub cs: CsId,
    /// The id of the replica on that server. The field keeps its released name; prefer [`Member::replica`].
    pub copy: ReplicaId,
}

impl Member {
    /// The replica with the id `replica` on the server `cs`.
    #[inline]
    pub const fn new(cs: CsId, replica: ReplicaId) -> Member {
        Member { cs, copy: replica }
    }
    /// The id of the replica on its server.
    #[inline]
    pub const fn replica(self) -> ReplicaId {
        self.copy
    }
}

impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "({},{})", self.cs.0, self.copy.0)
    }
}

/// The committed members of a chunk. A view never has fewer members than the layout's `min`, and changes only through a
/// Raft commit.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct View {
    /// Increases with each change.
    pub ver: ViewVer,
    /// The members, in order. The write proxy of a shared file runs on the server of the first member of its first
    /// chunk.
    pub members: Vec<Member>,
    /// The joining replica, if any.
    pub joiner: Option<Member>,
}

impl View {
    /// Whether exactly this replica is a member.
    pub fn has(&self, m: Member) -> bool {
        self.members.contains(&m)
    }
    /// The member on server `cs`, if any.
    pub fn on(&self, cs: CsId) -> Option<Member> {
        self.members.iter().copied().find(|m| m.cs == cs)
    }
}
