//! Which messages a host with a client-only key may send. The link layer closes the connection on any other.
//!
//! No match here has a wildcard arm, so a new message does not compile until it is classified. Only a family that needs a
//! server key as a whole is not listed by variant. Where the answer depends on the file or the client that a request names,
//! the message passes, and `meta::permissions` decides.
#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

mod scoped;

use crate::admin::{AdminMsg, Request};
use crate::coordination::groups::GroupOp;
use crate::coordination::locks::LockOp;
use crate::coordination::query::Query;
use crate::coordination::{CoordinationMsg, Op};
use crate::directories::DirectoryMsg;
use crate::health::HealthMsg;
use crate::integrity::IntegrityMsg;
use crate::names::MetaOp;
use crate::paths::PathMsg;
use crate::reach::ReachMsg;
use crate::share::ShareCtl;
use crate::stripes::StripeMsg;
use crate::versions::VersionMsg;
use crate::volume::{StoreMsg, VolumeEvent, VolumeMsg};
use crate::{DataCtl, Msg, ToMds, TrustMsg};
use types::NodeId;

impl Msg {
    /// Whether the sender needs a server key, because the message administers the cluster or only servers send it. The
    /// snapshot server classifies the content of [`Msg::Csnap`].
    pub fn is_admin(&self) -> bool {
        match self {
            Self::Data(m) => m.is_admin(),
            Self::ToMds(m) => m.is_admin(),
            Self::Integrity(m) => m.is_admin(),
            Self::Trust(m) => m.is_admin(),
            Self::Path(m) => m.is_admin(),
            Self::Health(m) => m.is_admin(),
            Self::Admin(m) => m.is_admin(),
            Self::Volume(m) => m.is_admin(),
            Self::Coordination(m) => m.is_admin(),
            Self::Directory(m) => m.is_admin(),
            Self::Share(m) => m.ctl.is_admin(),
            Self::Reach(m) => m.is_admin(),
            Self::Version(m) => !matches!(**m, VersionMsg::Query { .. }),
            Self::Stripe(m) => m.is_admin(),
            Self::Forwarded(m) => m.message.is_admin(),
            Self::Read(..)
            | Self::NodeRelay(..)
            | Self::ReplicaData(..)
            | Self::FromMds(..)
            | Self::CsToMds(..)
            | Self::MdsToCs(..)
            | Self::Raft(..)
            | Self::Repair(..)
            | Self::Snapshot(..)
            | Self::Access(..)
            | Self::Ha(..) => true,
            Self::Hello(..) | Self::Write(..) | Self::Relay(..) | Self::Csnap(..) => false,
        }
    }
}

impl StripeMsg {
    fn is_admin(&self) -> bool {
        match self {
            Self::Query { .. } | Self::QueryStatus | Self::ListStripes { .. } => false,
            // A conversion that does not wait for quiet chunks loads the whole cluster.
            Self::QueryFiles { request, .. } => request.is_some(),
            Self::ReadShard { .. }
            | Self::ReadManifest { .. }
            | Self::Inspect { .. }
            | Self::Inspected { .. }
            | Self::Build(..)
            | Self::Building { .. }
            | Self::Damaged(..)
            | Self::Status(..)
            | Self::Files(..)
            | Self::Stripes { .. }
            | Self::NotLeader => true,
        }
    }
}

impl ToMds {
    fn is_admin(&self) -> bool {
        match self {
            Self::Meta { op, .. } | Self::Remove { op, .. } => op.is_for_operators(),
            Self::Death { node: NodeId::Mds(_) | NodeId::Cs(_), .. } => true,
            Self::Death { node: NodeId::Client(_), .. } => false,
            Self::Scrub { .. } => true,
            Self::Attach { .. }
            | Self::Renew { .. }
            | Self::Detach { .. }
            | Self::Map { .. }
            | Self::Return { .. }
            | Self::ViewChange { .. }
            | Self::Unsettled { .. }
            | Self::RevokeAck { .. }
            | Self::Status { .. }
            | Self::RecallProgress { .. }
            | Self::FileEndReply { .. }
            | Self::InvalidateAck { .. }
            | Self::Events { .. } => false,
        }
    }
}

impl MetaOp {
    /// Whether the operation administers the cluster rather than accessing files.
    pub fn is_for_operators(&self) -> bool {
        match self {
            Self::NewCs { .. }
            | Self::NewMds { .. }
            | Self::RmMds { .. }
            | Self::ReleaseCs { .. }
            | Self::KeepCs { .. }
            | Self::ChangePassword { .. }
            | Self::Revoke { .. }
            | Self::Configure { .. }
            | Self::MaintainCs { .. }
            | Self::Share(_)
            | Self::EndSession { .. }
            | Self::SetOwnerQuota { .. }
            | Self::SetQuota { .. } => true,
            Self::Lookup { .. }
            | Self::Attachment { .. }
            | Self::ChangeAttachment { .. }
            | Self::Snapshots(..)
            | Self::ChangeSnapshots(..)
            | Self::Getattr { .. }
            | Self::Parent { .. }
            | Self::Readdir { .. }
            | Self::ReadBody { .. }
            | Self::Open { .. }
            | Self::Create { .. }
            | Self::Mkdir { .. }
            | Self::Symlink { .. }
            | Self::Mknod { .. }
            | Self::Tmpfile { .. }
            | Self::Link { .. }
            | Self::Unlink { .. }
            | Self::Forget { .. }
            | Self::Rmdir { .. }
            | Self::Rename { .. }
            | Self::Setattr { .. }
            | Self::Truncate { .. }
            | Self::SetBody { .. }
            | Self::Unbody { .. }
            | Self::Setxattr { .. }
            | Self::Getxattr { .. }
            | Self::Listxattr { .. }
            | Self::Removexattr { .. }
            | Self::Statfs
            | Self::SetLayout { .. }
            | Self::Info { .. }
            | Self::Lock { .. }
            | Self::Unlock { .. }
            | Self::Unwait { .. }
            | Self::TestLock { .. }
            | Self::Waiting { .. }
            | Self::Settings
            | Self::SetTier { .. }
            | Self::SetEncoding { .. }
            | Self::Lockers { .. }
            | Self::MakeNode { .. }
            | Self::MakeTmpfile { .. }
            | Self::SetAcl { .. }
            | Self::SetFlags { .. }
            | Self::ReportSizes { .. }
            | Self::OwnerQuotas { .. }
            | Self::Space { .. } => false,
        }
    }
}

impl ReachMsg {
    fn is_admin(&self) -> bool {
        match self {
            Self::Check { .. }
            | Self::Checking { .. }
            | Self::Reached { .. }
            | Self::Pong { .. }
            | Self::Detour { .. } => true,
            Self::Ping { .. } | Self::Unreachable { .. } | Self::Reachable { .. } => false,
        }
    }
}

impl AdminMsg {
    fn is_admin(&self) -> bool {
        match self {
            Self::Request(m) => m.is_admin(),
            Self::Reply(..)
            | Self::Member(..)
            | Self::Horizon(..)
            | Self::Ledger(..)
            | Self::ListReplicas { .. }
            | Self::Replicas { .. } => true,
        }
    }
}

impl Request {
    fn is_admin(&self) -> bool {
        match self {
            Self::Finalize { .. }
            | Self::BeginBackup { .. }
            | Self::ReadBackup { .. }
            | Self::RestoreReport { .. }
            | Self::UnreadableFiles { .. }
            | Self::AcceptLoss { .. }
            | Self::DropShards { .. }
            | Self::PreferSite { .. }
            | Self::ContinueWithout { .. } => true,
            Self::Status | Self::WaitingChunks => false,
        }
    }
}

impl VolumeMsg {
    fn is_admin(&self) -> bool {
        match self {
            Self::Report(m) => m.is_admin(),
            Self::Store(m) => m.is_admin(),
            Self::Holders(m) => m.is_reply(),
            Self::Volumes { .. }
            | Self::Chunks { .. }
            | Self::NotLeader
            | Self::Usage(..)
            | Self::Attachments(..)
            | Self::Snapshotted(..)
            | Self::Bases { .. }
            | Self::Deleted { .. }
            | Self::Encrypted { .. }
            | Self::BackupSchedules(..)
            | Self::Mirrors(..)
            | Self::StatusReply(..)
            | Self::Incomplete { .. } => true,
            Self::ListAttachments { .. } | Self::ListSnapshotted { .. } | Self::ListEncrypted { .. } => false,
            Self::ListBases { .. } | Self::ListDeleted { .. } | Self::ListBackupSchedules => false,
            Self::ListMirrors { .. } | Self::StatusRequest(..) => false,
            Self::List { .. } | Self::ListChunks { .. } | Self::QueryUsage(..) | Self::ListIncomplete { .. } => false,
        }
    }
}

impl VolumeEvent {
    fn is_admin(&self) -> bool {
        match self {
            Self::Created { .. }
            | Self::Resized { .. }
            | Self::Renamed { .. }
            | Self::Overwritten { .. }
            | Self::Rekeyed { .. }
            | Self::Deleted { .. }
            | Self::TargetCreated { .. }
            | Self::TargetChanged { .. }
            | Self::TargetDeleted { .. }
            | Self::Backup(..)
            | Self::Mirror(..)
            | Self::Snapshot { .. } => true,
            Self::WriterRefused { .. } | Self::GuestRefused { .. } => false,
            Self::GatewayStarted | Self::GatewayStopped | Self::GatewayFailed { .. } | Self::Lun { .. } => false,
        }
    }
}

impl StoreMsg {
    fn is_admin(&self) -> bool {
        match self {
            Self::Stores(..) | Self::Is(..) => true,
            Self::List { .. } | Self::Get { .. } | Self::IsResponding(..) | Self::IsPoweredOff { .. } => false,
        }
    }
}

impl CoordinationMsg {
    fn is_admin(&self) -> bool {
        match self {
            Self::Query(m) => m.is_change(),
            Self::Batch(batch) => batch.requests.iter().any(|request| request.op.is_admin()),
            Self::SessionDenied(..)
            | Self::Lease { .. }
            | Self::JoinRefused(..)
            | Self::Predecessor(..)
            | Self::Ended(..)
            | Self::Deliveries { .. }
            | Self::NotLeader { .. }
            | Self::Answer(..) => true,
            Self::Origin(..)
            | Self::Join { .. }
            | Self::Succeed { .. }
            | Self::Heartbeat { .. }
            | Self::Leave { .. } => false,
        }
    }
}

impl Query {
    /// Whether it needs a server key.
    pub fn is_change(&self) -> bool {
        match self {
            Self::Fence { .. } | Self::Unfence { .. } | Self::Remove { .. } | Self::Purge { .. } => true,
            Self::Overview
            | Self::Groups { .. }
            | Self::Group { .. }
            | Self::Resolve { .. }
            | Self::Spaces
            | Self::Resources { .. }
            | Self::FenceClient { .. }
            | Self::ReplaceClient { .. }
            | Self::DirectoryVersion { .. }
            | Self::WasFenced { .. }
            | Self::WasUnfenced { .. } => false,
        }
    }
}

impl Op {
    fn is_admin(&self) -> bool {
        match self {
            Self::Group(m) => m.is_admin(),
            Self::Lock(m) => m.is_admin(),
            Self::Exit(..) => false,
        }
    }
}

impl GroupOp {
    fn is_admin(&self) -> bool {
        match self {
            Self::Reserve { .. }
            | Self::Join { .. }
            | Self::Watch { .. }
            | Self::Leave { .. }
            | Self::Stopped { .. }
            | Self::Started { .. }
            | Self::Resolve { .. } => false,
        }
    }
}

impl LockOp {
    fn is_admin(&self) -> bool {
        match self {
            Self::OpenSpace { .. }
            | Self::CloseSpace(..)
            | Self::Lock { .. }
            | Self::Convert { .. }
            | Self::Unlock { .. }
            | Self::Cancel(..) => false,
        }
    }
}

impl DirectoryMsg {
    fn is_admin(&self) -> bool {
        match self {
            Self::Reply { .. }
            | Self::Recall { .. }
            | Self::LostOk { .. }
            | Self::Reserve { .. }
            | Self::Reserved { .. } => true,
            Self::Batch { .. } | Self::Lost { .. } => false,
        }
    }
}

impl HealthMsg {
    fn is_admin(&self) -> bool {
        match self {
            Self::Reply(..)
            | Self::Disk(..)
            | Self::Hardware(..)
            | Self::Risks(..)
            | Self::Jobs(..)
            | Self::Location(..)
            | Self::Sites(..)
            | Self::Records(..)
            | Self::Probe(..)
            | Self::ProbeReply
            | Self::Failover(..)
            | Self::Space(..) => true,
            Self::Query | Self::QueryRisks | Self::QueryJobs | Self::QuerySites | Self::QuerySpace => false,
            Self::QueryFailover | Self::QueryRecords => false,
        }
    }
}

impl DataCtl {
    fn is_admin(&self) -> bool {
        match self {
            Self::Allocated { .. }
            | Self::Ack(..)
            | Self::FlushAck { .. }
            | Self::State { .. }
            | Self::JoinState { .. }
            | Self::ListExtents { .. }
            | Self::Extents { .. }
            | Self::ReplicaRead { .. }
            | Self::PageDigests { .. }
            | Self::Digests { .. }
            | Self::Backlogged => true,
            Self::Read { .. }
            | Self::Allocation { .. }
            | Self::ReadLease(..)
            | Self::Stable(..)
            | Self::Flush { .. }
            | Self::ChunkState(..)
            | Self::JoinStart { .. }
            | Self::Pull { .. } => false,
        }
    }
}

impl IntegrityMsg {
    fn is_admin(&self) -> bool {
        match self {
            Self::Report { .. }
            | Self::ReportAck { .. }
            | Self::GetMembers { .. }
            | Self::Members { .. }
            | Self::FetchBlocks { .. }
            | Self::GetDigest { .. }
            | Self::DigestReply { .. }
            | Self::StateDigest { .. }
            | Self::StateDiverged { .. }
            | Self::Event { .. }
            | Self::Outvoted { .. }
            | Self::ScrubProgress { .. }
            | Self::Removed
            | Self::Vitals(..) => true,
            Self::SuspectedCorruption { .. } | Self::ScrubChunk { .. } => false,
        }
    }
}

impl ShareCtl {
    fn is_admin(&self) -> bool {
        match self {
            Self::Request(..) | Self::Reply(..) => false,
        }
    }
}

impl TrustMsg {
    fn is_admin(&self) -> bool {
        match self {
            Self::Challenge(..) | Self::Issued(..) | Self::Policy(..) | Self::Renewed { .. } => true,
            Self::Login(..) | Self::Prove { .. } | Self::Refused(..) | Self::Renew { .. } => false,
        }
    }
}

impl PathMsg {
    fn is_admin(&self) -> bool {
        match self {
            Self::Others(..) | Self::Direct(..) => true,
            Self::Own { .. } | Self::Ping | Self::Replace { .. } | Self::Memory(..) => false,
        }
    }
}
