//! The top-level message type, and its encoding into frames.

use crate::access::AccessMsg;
use crate::admin::AdminMsg;
use crate::coordination::CoordinationMsg;
use crate::data::{DataCtl, DataMsg, RelayMsg, WriteMsg};
use crate::directories::DirectoryMsg;
use crate::frame::{FRAME_HEADER_LEN, FrameHeader};
use crate::ha::HaMsg;
use crate::health::HealthMsg;
use crate::hello::{Features, Hello};
use crate::integrity::{IntegrityMsg, RepairReply};
use crate::meta::{FromMds, ToMds};
use crate::names::{MetaError, MetaOp, MetaOutcome};
use crate::node_relay::NodeRelay;
use crate::paths::PathMsg;
use crate::raft::RaftMessage;
use crate::reach::{Forwarded, ReachMsg};
use crate::server::{CsToMds, MdsToCs};
use crate::share::ShareMsg;
use crate::snapshot::{Piece, SnapshotMsg};
use crate::stripes::StripeMsg;
use crate::trust::TrustMsg;
use crate::versions::{VersionData, VersionMsg};
use crate::volume::VolumeMsg;
use crate::{DecodeError, WRITE_HEADER_LEN, WriteHeader, WriteKind};
use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

/// Any message that is sent over a link.
#[derive(Clone, PartialEq, Debug)]
pub enum Msg {
    /// The first message on a connection.
    Hello(Box<Hello>),
    /// Lease holder → CS.
    Write(WriteMsg),
    /// Lease holder → CS → CS.
    Relay(Box<RelayMsg>),
    /// CS → lease holder: the reply to a read.
    Read(DataMsg),
    /// CS → CS: data for a join, merge or replacement.
    ReplicaData(DataMsg),
    /// Replica requests and replies without a payload.
    Data(DataCtl),
    /// Client → MDS.
    ToMds(ToMds),
    /// MDS → client.
    FromMds(FromMds),
    /// CS → MDS.
    CsToMds(CsToMds),
    /// MDS → CS.
    MdsToCs(MdsToCs),
    /// MDS → MDS.
    Raft(Box<RaftMessage>),
    /// Scrubbing and repair, without a payload.
    Integrity(IntegrityMsg),
    /// CS → CS: blocks requested by checksum for a repair.
    Repair(RepairReply),
    /// Between the shared writers of a file and their write proxy.
    Share(ShareMsg),
    /// Authentication and key management. The link layer handles these itself.
    Trust(TrustMsg),
    /// The addresses of multihomed servers, path changes and shared memory. The link layer handles these itself.
    Path(PathMsg),
    /// Free space and failing tasks.
    Health(HealthMsg),
    /// The transfer of a metadata snapshot.
    Snapshot(SnapshotMsg),
    /// Upgrades, backups and recovery.
    Admin(Box<AdminMsg>),
    /// Listings and events of volumes.
    Volume(Box<VolumeMsg>),
    /// Nodes, service groups and the lock manager.
    Coordination(Box<CoordinationMsg>),
    /// The HA store.
    Ha(Box<HaMsg>),
    /// Between a snapshot server and its clients. The `csnap` crate defines the content, which is the frame's payload.
    Csnap(Bytes),
    /// Directory leases, and the changes made under them.
    Directory(Box<DirectoryMsg>),
    /// Checks of the paths to a chunk server.
    Reach(ReachMsg),
    /// Client ↔ CS ↔ CS: a message that avoids a broken path.
    Forwarded(Box<Forwarded>),
    /// MDS ↔ MDS: a message of an agent or HA manager that avoids a broken path.
    NodeRelay(NodeRelay),
    /// The versions of blocks that snapshots need.
    Version(Box<VersionMsg>),
    /// Tokens, keys and permits.
    Access(Box<AccessMsg>),
    /// Erasure-coded chunks.
    Stripe(Box<StripeMsg>),
}

/// A frame ready to be sent. The payload is shared with the message rather than copied.
#[derive(Clone, Debug)]
pub struct Encoded {
    /// The frame header and the body.
    pub head: Bytes,
    /// May be empty.
    pub payload: Bytes,
}

mod opcode {
    pub const HELLO: u16 = 1;
    pub const WRITE: u16 = 2;
    pub const READ: u16 = 3;
    pub const REPLICA_DATA: u16 = 4;
    pub const DATA: u16 = 5;
    pub const TO_MDS: u16 = 6;
    pub const FROM_MDS: u16 = 7;
    pub const CS_TO_MDS: u16 = 8;
    pub const MDS_TO_CS: u16 = 9;
    pub const RAFT: u16 = 10;
    pub const INTEGRITY: u16 = 11;
    pub const REPAIR: u16 = 12;
    pub const SHARE: u16 = 13;
    pub const TRUST: u16 = 14;
    pub const RELAY: u16 = 15;
    pub const HEALTH: u16 = 16;
    pub const SNAPSHOT: u16 = 17;
    pub const ADMIN: u16 = 18;
    pub const VOLUME: u16 = 19;
    pub const PATH: u16 = 21;
    pub const COORDINATION: u16 = 20;
    pub const HA: u16 = 22;
    pub const CSNAP: u16 = 23;
    pub const DIRECTORY: u16 = 24;
    pub const REACH: u16 = 27;
    pub const FORWARDED: u16 = 28;
    pub const NODE_RELAY: u16 = 29;
    pub const VERSION: u16 = 30;
    pub const ACCESS: u16 = 31;
    pub const STRIPE: u16 = 32;
    /// The opcodes of the frames that may have a payload.
    pub const WITH_PAYLOAD: [u16; 10] =
        [WRITE, RELAY, READ, REPLICA_DATA, REPAIR, SHARE, SNAPSHOT, CSNAP, FORWARDED, VERSION];
}

impl From<VolumeMsg> for Msg {
    fn from(m: VolumeMsg) -> Msg {
        Msg::Volume(Box::new(m))
    }
}

impl From<CoordinationMsg> for Msg {
    fn from(m: CoordinationMsg) -> Msg {
        Msg::Coordination(Box::new(m))
    }
}

impl From<DirectoryMsg> for Msg {
    fn from(m: DirectoryMsg) -> Msg {
        Msg::Directory(Box::new(m))
    }
}

impl From<HaMsg> for Msg {
    fn from(m: HaMsg) -> Msg {
        Msg::Ha(Box::new(m))
    }
}

impl From<AdminMsg> for Msg {
    fn from(m: AdminMsg) -> Msg {
        Msg::Admin(Box::new(m))
    }
}

impl Msg {
    /// Encodes the message as a frame.
    pub fn encode(&self) -> Encoded {
        match self {
            Msg::Hello(m) => encode_postcard(opcode::HELLO, m, Bytes::new()),
            Msg::Write(m) => encode_write(opcode::WRITE, encode_head(&()), m),
            Msg::Relay(m) => encode_write(opcode::RELAY, encode_head(&(m.holder, &m.onward)), &m.write),
            Msg::Read(m) => encode_postcard(opcode::READ, m, m.payload.clone()),
            Msg::ReplicaData(m) => encode_postcard(opcode::REPLICA_DATA, m, m.payload.clone()),
            Msg::Data(m) => encode_postcard(opcode::DATA, m, Bytes::new()),
            Msg::ToMds(m) => encode_postcard(opcode::TO_MDS, m, Bytes::new()),
            Msg::FromMds(m) => encode_postcard(opcode::FROM_MDS, m, Bytes::new()),
            Msg::CsToMds(m) => encode_postcard(opcode::CS_TO_MDS, m, Bytes::new()),
            Msg::MdsToCs(m) => encode_postcard(opcode::MDS_TO_CS, m, Bytes::new()),
            Msg::Raft(m) => encode_postcard(opcode::RAFT, m, Bytes::new()),
            Msg::Integrity(m) => encode_postcard(opcode::INTEGRITY, m, Bytes::new()),
            Msg::Repair(m) => encode_postcard(opcode::REPAIR, m, m.payload.clone()),
            Msg::Share(m) => encode_postcard(opcode::SHARE, m, m.payload.clone()),
            Msg::Trust(m) => encode_postcard(opcode::TRUST, m, Bytes::new()),
            Msg::Path(m) => encode_postcard(opcode::PATH, m, Bytes::new()),
            Msg::Health(m) => encode_postcard(opcode::HEALTH, m, Bytes::new()),
            Msg::Snapshot(m @ SnapshotMsg::Piece(piece)) => encode_postcard(opcode::SNAPSHOT, m, piece.payload.clone()),
            Msg::Snapshot(m) => encode_postcard(opcode::SNAPSHOT, m, Bytes::new()),
            Msg::Admin(m) => encode_postcard(opcode::ADMIN, m, Bytes::new()),
            Msg::Csnap(payload) => encode_postcard(opcode::CSNAP, &(), payload.clone()),
            Msg::Volume(m) => encode_postcard(opcode::VOLUME, m, Bytes::new()),
            Msg::Coordination(m) => encode_postcard(opcode::COORDINATION, m, Bytes::new()),
            Msg::Access(m) => encode_postcard(opcode::ACCESS, m, Bytes::new()),
            Msg::Stripe(m) => encode_postcard(opcode::STRIPE, m, Bytes::new()),
            Msg::Ha(m) => encode_postcard(opcode::HA, m, Bytes::new()),
            Msg::Directory(m) => encode_postcard(opcode::DIRECTORY, m, Bytes::new()),
            Msg::Reach(m) => encode_postcard(opcode::REACH, m, Bytes::new()),
            Msg::Forwarded(m) => encode_forwarded(m),
            Msg::NodeRelay(m) => encode_postcard(opcode::NODE_RELAY, m, Bytes::new()),
            Msg::Version(m) => match &**m {
                VersionMsg::Data(data) => encode_postcard(opcode::VERSION, m, data.payload.clone()),
                _ => encode_postcard(opcode::VERSION, m, Bytes::new()),
            },
        }
    }

    /// Decodes the message that follows a frame header. `body` and `payload` must have the lengths given in `header`.
    ///
    /// This verifies the body's CRC. The checksums of payload blocks are verified by the code that stores or uses them.
    pub fn decode(header: &FrameHeader, body: &[u8], payload: Bytes) -> Result<Msg, DecodeError> {
        if body.len() != header.body_len as usize || payload.len() != header.payload_len as usize {
            return Err(DecodeError::Truncated);
        }
        if checksum::crc32c(body) != header.body_crc {
            return Err(DecodeError::BodyCrc);
        }
        if !payload.is_empty() && !opcode::WITH_PAYLOAD.contains(&header.opcode) {
            return Err(DecodeError::Field("payload"));
        }
        Ok(match header.opcode {
            opcode::HELLO => Msg::Hello(Box::new(decode_postcard(body)?)),
            opcode::WRITE => Msg::Write(decode_write(body, payload)?),
            opcode::RELAY => Msg::Relay(Box::new(decode_relay(body, payload)?)),
            opcode::READ => Msg::Read(decode_data(body, payload)?),
            opcode::REPLICA_DATA => Msg::ReplicaData(decode_data(body, payload)?),
            opcode::DATA => Msg::Data(decode_postcard(body)?),
            opcode::TO_MDS => Msg::ToMds(decode_postcard(body)?),
            opcode::FROM_MDS => Msg::FromMds(decode_postcard(body)?),
            opcode::CS_TO_MDS => Msg::CsToMds(decode_postcard(body)?),
            opcode::MDS_TO_CS => Msg::MdsToCs(decode_postcard(body)?),
            opcode::RAFT => Msg::Raft(Box::new(decode_postcard(body)?)),
            opcode::INTEGRITY => Msg::Integrity(decode_postcard(body)?),
            opcode::REPAIR => {
                let m: RepairReply = decode_postcard(body)?;
                if payload.len() != m.blocks.len() * types::BLOCK as usize {
                    return Err(DecodeError::Field("payload"));
                }
                Msg::Repair(RepairReply { payload, ..m })
            }
            opcode::SHARE => Msg::Share(decode_postcard::<ShareMsg>(body)?.attach_payload(payload)?),
            opcode::TRUST => Msg::Trust(decode_postcard(body)?),
            opcode::PATH => Msg::Path(decode_postcard(body)?),
            opcode::HEALTH => Msg::Health(decode_postcard(body)?),
            opcode::SNAPSHOT => Msg::Snapshot(match decode_postcard(body)? {
                SnapshotMsg::Piece(piece) => SnapshotMsg::Piece(Piece { payload, ..piece }),
                m if payload.is_empty() => m,
                _ => return Err(DecodeError::Field("payload")),
            }),
            opcode::ADMIN => Msg::Admin(Box::new(decode_postcard(body)?)),
            opcode::COORDINATION => Msg::Coordination(Box::new(decode_postcard(body)?)),
            opcode::ACCESS => Msg::Access(Box::new(decode_postcard(body)?)),
            opcode::STRIPE => Msg::Stripe(Box::new(decode_postcard(body)?)),
            opcode::HA => Msg::Ha(Box::new(decode_postcard(body)?)),
            opcode::DIRECTORY => Msg::Directory(Box::new(decode_postcard(body)?)),
            opcode::REACH => Msg::Reach(decode_postcard(body)?),
            opcode::FORWARDED => decode_forwarded(body, payload)?.into(),
            opcode::NODE_RELAY => Msg::NodeRelay(decode_postcard(body)?),
            opcode::VERSION => match decode_postcard(body)? {
                VersionMsg::Data(data) if payload.len() == data.crcs.len() * types::BLOCK as usize => {
                    VersionMsg::Data(VersionData { payload, ..data }).into()
                }
                VersionMsg::Data(_) => return Err(DecodeError::Field("payload")),
                m if payload.is_empty() => Msg::from(m),
                _ => return Err(DecodeError::Field("payload")),
            },
            opcode::CSNAP => decode_postcard(body).map(|()| Msg::Csnap(payload))?,
            opcode::VOLUME => Msg::Volume(Box::new(decode_postcard(body)?)),
            _ => return Err(DecodeError::Field("opcode")),
        })
    }

    /// The features that a peer must advertise to receive this message. The link layer drops it for other peers.
    pub fn required_features(&self) -> Features {
        match self {
            Msg::CsToMds(CsToMds::Lineage { .. } | CsToMds::Progress { .. })
            | Msg::MdsToCs(MdsToCs::RolledBack { .. } | MdsToCs::Duplicate { .. }) => Features::STORE_LINEAGE,
            Msg::Path(m) => m.required_features(),
            Msg::NodeRelay(_) => Features::NODE_RECOVERY,
            Msg::Reach(_)
            | Msg::Forwarded(_)
            | Msg::MdsToCs(MdsToCs::WitnessSession { .. })
            | Msg::CsToMds(CsToMds::FencedWitness { .. }) => Features::WITNESSES,
            Msg::MdsToCs(MdsToCs::SessionsEnded(_) | MdsToCs::Registered { .. }) => Features::ENDED_SESSIONS,
            Msg::Health(m) => m.required_features(),
            Msg::FromMds(FromMds::Sites(_)) => crate::sites::SITE_MESSAGES,
            Msg::FromMds(m) if m.needs_owner_quotas() => crate::owner_quotas::OWNER_QUOTAS,
            Msg::ToMds(ToMds::Meta { op, .. } | ToMds::Remove { op, .. }) if op.needs_owner_quotas() => {
                crate::owner_quotas::OWNER_QUOTAS
            }
            Msg::Snapshot(_) => Features::SNAPSHOT_PIECES,
            Msg::Admin(m) if matches!(**m, AdminMsg::Request(crate::admin::Request::DropShards { .. })) => {
                Features::STRIPE_SALVAGE
            }
            Msg::Admin(m) if matches!(**m, AdminMsg::Request(crate::admin::Request::PreferSite { .. })) => {
                crate::failover::FAILOVER_MESSAGES
            }
            Msg::Admin(m) if m.is_about_power_loss() => crate::power_loss::POWER_LOSS,
            Msg::CsToMds(CsToMds::FencedAfterPowerLoss { .. }) => crate::power_loss::POWER_LOSS,
            Msg::Admin(m) if matches!(**m, AdminMsg::Ledger(_)) => crate::admin::ledger::LEDGER,
            Msg::FromMds(FromMds::MetaOk { outcome: Err(MetaError::Quarantined), .. }) => crate::admin::ledger::LEDGER,
            Msg::FromMds(FromMds::MetaOk { outcome: Err(MetaError::Protected), .. }) => {
                crate::volume::deleted::UNDELETE
            }
            Msg::FromMds(FromMds::MetaOk { outcome: Err(MetaError::ReadOnly | MetaError::CrossSnapshot), .. }) => {
                crate::directory_snapshots::DIRECTORY_SNAPSHOTS
            }
            Msg::Admin(_) => Features::ADMIN,
            Msg::Access(_) | Msg::FromMds(FromMds::MetaOk { outcome: Err(MetaError::OutOfScope), .. }) => {
                Features::ACCESS
            }
            Msg::Stripe(_)
            | Msg::ToMds(ToMds::Meta { op: MetaOp::SetEncoding { .. }, .. })
            | Msg::ToMds(ToMds::Remove { op: MetaOp::SetEncoding { .. }, .. })
            | Msg::FromMds(FromMds::MappedWithStripes { .. }) => Features::ERASURE_CODING,
            Msg::MdsToCs(MdsToCs::FenceSessionInParts { .. })
            | Msg::CsToMds(CsToMds::SessionFencedPart { .. })
            | Msg::FromMds(FromMds::MappedHole { .. } | FromMds::JoinBegun { .. }) => Features::LARGE_FILES,
            Msg::FromMds(FromMds::MetaOk { outcome: Ok(outcome), .. }) if outcome.has_stripes() => {
                Features::ERASURE_CODING
            }
            Msg::ToMds(ToMds::Meta { op: MetaOp::Share(_), .. } | ToMds::Remove { op: MetaOp::Share(_), .. })
            | Msg::FromMds(FromMds::MetaOk { outcome: Ok(MetaOutcome::Share(_)), .. }) => Features::SHARES,
            Msg::Ha(m) => m.required_features(),
            Msg::Directory(m) => m.required_features(),
            Msg::Volume(m) => m.required_features(),
            Msg::Csnap(_) => Features::VOLUME_SNAPSHOTS,
            Msg::Coordination(m) => m.required_features(),
            Msg::ToMds(ToMds::Meta { op, .. } | ToMds::Remove { op, .. }) if op.needs_owner_exchange() => {
                Features::OWNER_EXCHANGE
            }
            Msg::ToMds(ToMds::Meta { op, .. } | ToMds::Remove { op, .. }) if op.needs_shared_writers() => {
                crate::volume::attachment::SHARED_WRITERS
            }
            Msg::ToMds(ToMds::Meta { op, .. } | ToMds::Remove { op, .. }) if op.needs_attachments() => {
                Features::ATTACHMENTS
            }
            Msg::ToMds(ToMds::Meta { op, .. } | ToMds::Remove { op, .. }) if op.needs_damage() => Features::DAMAGE,
            Msg::ToMds(ToMds::Meta { op, .. } | ToMds::Remove { op, .. }) if op.needs_retention() => {
                crate::volume::backups::BACKUPS
            }
            Msg::ToMds(ToMds::Meta { op, .. } | ToMds::Remove { op, .. }) if op.needs_file_snapshots() => {
                Features::FILE_SNAPSHOTS
            }
            Msg::FromMds(
                FromMds::GrantWithSnapshots(_)
                | FromMds::ReplyWithSnapshots(_)
                | FromMds::MetaOk { outcome: Ok(MetaOutcome::Snapshots(_) | MetaOutcome::SnapshotsChanged(_)), .. },
            ) => Features::FILE_SNAPSHOTS,
            Msg::FromMds(FromMds::MetaOk {
                outcome: Ok(MetaOutcome::Attachment(_)) | Err(MetaError::Exclusive),
                ..
            }) => Features::ATTACHMENTS,
            Msg::ToMds(ToMds::Meta { op, .. } | ToMds::Remove { op, .. }) if op.needs_details() => {
                Features::INODE_DETAILS
            }
            Msg::FromMds(FromMds::MetaOk { outcome: Err(MetaError::ClientOnlyKey), .. }) => Features::CLIENT_ONLY_ERROR,
            Msg::FromMds(m) if m.needs_details() => Features::INODE_DETAILS,
            Msg::ToMds(ToMds::Remove { .. }) => Features::STICKY_CHECK,
            Msg::Data(DataCtl::Backlogged) => Features::BACKLOG,
            Msg::Version(m) if matches!(**m, VersionMsg::Prune { .. } | VersionMsg::Pruned { .. }) => Features::BASES,
            Msg::Version(_) => Features::BLOCK_VERSIONS,
            // Servers of that level have all other features of writes.
            Msg::Write(write) if write.header.has_flag(crate::flags::LOCAL) => crate::power_loss::POWER_LOSS,
            Msg::Relay(relayed) if relayed.write.header.has_flag(crate::flags::LOCAL) => crate::power_loss::POWER_LOSS,
            Msg::Write(write) if write.header.snapshot > 0 => Features::BLOCK_VERSIONS,
            Msg::Relay(relayed) if relayed.write.header.snapshot > 0 => Features::BLOCK_VERSIONS,
            Msg::Write(write) if write.header.has_flag(crate::flags::RESERVED) => Features::RESERVED_SPACE,
            Msg::Relay(relayed) if relayed.write.header.has_flag(crate::flags::RESERVED) => Features::RESERVED_SPACE,
            _ => Features::NONE,
        }
    }

    /// Decodes a complete frame. Used by tests, tools and the simulator.
    pub fn decode_frame(frame: &Encoded) -> Result<Msg, DecodeError> {
        let header = FrameHeader::decode(&frame.head)?;
        Msg::decode(&header, &frame.head[FRAME_HEADER_LEN..], frame.payload.clone())
    }
}

/// Returns a buffer with space reserved for the frame header, followed by the encoding of `m`.
fn encode_head<T: Serialize>(m: &T) -> Vec<u8> {
    // The capacity covers the most frequent messages: the head of a small write, and anything shorter.
    let mut head = Vec::with_capacity(FRAME_HEADER_LEN + WRITE_HEADER_LEN + 16);
    head.resize(FRAME_HEADER_LEN, 0);
    postcard::to_extend(m, &mut head).expect("all message types are serializable with postcard");
    head
}

fn encode_postcard<T: Serialize>(opcode: u16, m: &T, payload: Bytes) -> Encoded {
    finish_frame(opcode, encode_head(m), payload)
}

fn encode_write(opcode: u16, mut head: Vec<u8>, m: &WriteMsg) -> Encoded {
    head.extend_from_slice(&m.header.encode());
    head.extend(m.crcs.iter().flat_map(|c| c.to_le_bytes()));
    finish_frame(opcode, head, m.payload.clone())
}

fn encode_forwarded(m: &Forwarded) -> Encoded {
    let (mut head, inner) = (encode_head(&(m.client, m.server)), m.message.encode());
    head.extend_from_slice(&inner.head);
    finish_frame(opcode::FORWARDED, head, inner.payload)
}

fn finish_frame(opcode: u16, mut head: Vec<u8>, payload: Bytes) -> Encoded {
    let body = &head[FRAME_HEADER_LEN..];
    let header = FrameHeader {
        opcode,
        body_len: u32::try_from(body.len()).expect("the body size is limited to far less than 4 GiB"),
        payload_len: u32::try_from(payload.len()).expect("the payload size is limited to far less than 4 GiB"),
        body_crc: checksum::crc32c(body),
    };
    head[..FRAME_HEADER_LEN].copy_from_slice(&header.encode());
    Encoded { head: head.into(), payload }
}

pub(crate) fn decode_postcard<T: DeserializeOwned>(body: &[u8]) -> Result<T, DecodeError> {
    match postcard::take_from_bytes(body) {
        Ok((m, [])) => Ok(m),
        Ok(_) => Err(DecodeError::Field("body length")),
        Err(_) => Err(DecodeError::Field("body")),
    }
}

fn decode_write(body: &[u8], payload: Bytes) -> Result<WriteMsg, DecodeError> {
    let header = WriteHeader::decode(body)?;
    let crcs = &body[WRITE_HEADER_LEN..];
    let data = header.kind == WriteKind::Data;
    if !matches!(header.kind, WriteKind::Data | WriteKind::Zero | WriteKind::Discard)
        || header.has_flag(crate::flags::REDIRECTED)
    {
        return Err(DecodeError::Field("kind"));
    }
    let blocks = if data { header.blocks() as usize } else { 0 };
    if crcs.len() != 4 * blocks || payload.len() != if data { header.length as usize } else { 0 } {
        return Err(DecodeError::Field("payload"));
    }
    let crcs = crcs.as_chunks::<4>().0.iter().map(|c| u32::from_le_bytes(*c)).collect();
    Ok(WriteMsg { header, crcs, payload })
}

fn decode_relay(body: &[u8], payload: Bytes) -> Result<RelayMsg, DecodeError> {
    let ((holder, onward), rest): ((_, Vec<_>), _) =
        postcard::take_from_bytes(body).map_err(|_| DecodeError::Field("body"))?;
    if onward.len() > RelayMsg::MAX_HOPS {
        return Err(DecodeError::Field("relay chain"));
    }
    Ok(RelayMsg { write: decode_write(rest, payload)?, holder, onward })
}

fn decode_forwarded(body: &[u8], payload: Bytes) -> Result<Forwarded, DecodeError> {
    let ((client, server), frame) = postcard::take_from_bytes(body).map_err(|_| DecodeError::Field("body"))?;
    let header = FrameHeader::decode(frame)?;
    // Checked before decoding, so that nested frames cannot exhaust the stack.
    if ![opcode::WRITE, opcode::RELAY, opcode::READ, opcode::DATA].contains(&header.opcode) {
        return Err(DecodeError::Field("forwarded opcode"));
    }
    Ok(Forwarded { client, server, message: Msg::decode(&header, &frame[FRAME_HEADER_LEN..], payload)? })
}

fn decode_data(body: &[u8], payload: Bytes) -> Result<DataMsg, DecodeError> {
    let m: DataMsg = decode_postcard(body)?;
    if payload.len() != m.crcs.len() * types::BLOCK as usize {
        return Err(DecodeError::Field("payload"));
    }
    Ok(DataMsg { payload, ..m })
}
