//! The transfer of a metadata snapshot in pieces. The receiver requests each piece, so a transfer resumes where it
//! stopped after a lost message or connection. These messages belong to
//! [`Features::SNAPSHOT_PIECES`](crate::hello::Features::SNAPSHOT_PIECES).

use crate::raft::RaftMessage;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The maximum size of a piece in bytes.
pub const PIECE_MAX: u32 = 1 << 20;

/// A message of a snapshot transfer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SnapshotMsg {
    /// Leader → follower: the follower needs this snapshot.
    Offer(Box<SnapshotOffer>),
    /// Follower → leader: requests a piece.
    Fetch(PieceRequest),
    /// The reply to a request for a piece.
    Piece(Piece),
    /// Follower → leader: the data of the snapshot at this index does not match its checksum.
    Corrupt { index: u64 },
}

/// Announces a snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SnapshotOffer {
    /// The Raft message that installs the snapshot, without the data.
    pub message: RaftMessage,
    /// The length of the data in bytes.
    pub len: u64,
    /// The CRC32C of the data.
    pub crc: u32,
}

/// Identifies a piece of a snapshot's data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PieceRequest {
    /// The snapshot's log index.
    pub index: u64,
    /// A multiple of 4096.
    pub offset: u64,
    /// A multiple of 4096, at most [`PIECE_MAX`]. The last piece is shorter than requested.
    pub len: u32,
}

/// A piece of a snapshot's data.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Piece {
    /// The snapshot's log index.
    pub index: u64,
    pub offset: u64,
    /// The data, which travels as the frame's payload.
    #[serde(skip)]
    pub payload: Bytes,
}
