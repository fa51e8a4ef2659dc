//! The clients' requests, in the forms in which they wait in a queue or for a commit.

use types::{ChunkId, Incarnation, InodeId, LeaseEpoch, OpId, Seq, SessionId};
use wire::LeaseKind;
use wire::access::Scope;
use wire::held_leases::HeldLeases;
use wire::names::{MetaError, MetaOp, MetaOutcome, Remover};
use wire::share::Sharing;

/// The result of an operation or query.
pub(crate) type OpResult = Result<MetaOutcome, MetaError>;

/// A namespace operation or query.
#[derive(Clone, Debug)]
pub(crate) struct OpRequest {
    pub client: Incarnation,
    pub session: SessionId,
    pub slot: u16,
    pub seq: u32,
    pub op: MetaOp,
    pub want: LeaseKind,
    pub remover: Option<Remover>,
    pub restriction: Restriction,
}

/// What the reply to a query must not reveal, because of the client's key.
#[derive(Clone, Debug)]
pub(crate) enum Restriction {
    None,
    Secrets,
    /// The volumes outside this scope.
    Scope(Box<Scope>),
    /// All entries but the directories that match one of these patterns.
    Subdirectories(Box<[String]>),
}

impl OpRequest {
    /// Returns the operation id, which stays the same across client retries.
    pub fn id(&self) -> OpId {
        OpId { session: self.session, slot: self.slot, seq: self.seq }
    }
}

/// An operation that is proposed but not yet applied.
#[derive(Debug)]
pub(crate) struct InFlightOp {
    pub client: Incarnation,
    pub id: OpId,
    pub op: MetaOp,
    pub want: LeaseKind,
    pub remover: Option<Remover>,
    /// No lease on this file is granted until the operation is applied.
    pub file: Option<InodeId>,
    /// The attributes of these inodes are uncacheable until then.
    pub touches: Vec<InodeId>,
    /// Sessions to notify if an inode becomes their orphan.
    pub notify: Vec<SessionId>,
}

impl InFlightOp {
    /// Returns the request again, after the state has declined to apply it.
    pub fn to_request(&self) -> OpRequest {
        let (OpId { session, slot, seq }, client, want) = (self.id, self.client, self.want);
        // A change returns no secrets.
        OpRequest {
            client,
            session,
            slot,
            seq,
            op: self.op.clone(),
            want,
            remover: self.remover.clone(),
            restriction: Restriction::None,
        }
    }

    /// Returns true if the operation removes a link to this inode.
    pub fn unlinks(&self, ino: InodeId) -> bool {
        self.file == Some(ino) && unlink_target(&self.op).is_some()
    }
}

/// Returns a lookup of the entry whose inode may lose a link through this operation.
pub(crate) fn unlink_target(op: &MetaOp) -> Option<MetaOp> {
    let (parent, name) = match op {
        MetaOp::Unlink { parent, name, .. } => (parent, name),
        MetaOp::Rename { to_parent, to_name, mode, .. } if mode.replaces() => (to_parent, to_name),
        _ => return None,
    };
    Some(MetaOp::Lookup { parent: *parent, name: name.clone() })
}

/// A lease holder's request for a range of a file's chunks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MapRequest {
    pub session: SessionId,
    pub ino: InodeId,
    pub epoch: LeaseEpoch,
    pub id: u64,
    pub first: u32,
    pub count: u32,
}

impl MapRequest {
    pub fn range(&self) -> std::ops::Range<u32> {
        self.first..self.first.saturating_add(self.count)
    }
}

/// The values that a client reports when it attaches.
#[derive(Clone, Debug)]
pub(crate) struct Attaching {
    pub held: HeldLeases,
    pub stamp: u64,
    pub sharing: Sharing,
    pub description: String,
}

/// A lease that its holder has returned, with the last records of the chunks that it has written.
#[derive(Debug)]
pub(crate) struct ReturnedLease {
    pub session: SessionId,
    pub ino: InodeId,
    pub epoch: LeaseEpoch,
    pub lasts: Vec<(ChunkId, Seq)>,
}

/// What the reply to a directory lease holder's batch needs.
#[derive(Debug)]
pub(crate) struct BatchRequest {
    pub client: Incarnation,
    pub session: SessionId,
    pub epoch: u32,
    pub number: u64,
    pub stamp: u64,
    /// See [`wire::directories::Batch::is_cached`].
    pub is_cached: bool,
    /// The directories that the batch asks for.
    pub wanted: Vec<InodeId>,
    /// The files whose first chunk it allocates.
    pub placed: Vec<InodeId>,
}
