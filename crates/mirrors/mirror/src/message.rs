//! What two clusters send each other. New variants go last, and the existing ones never change.

use crate::{Point, Refusal, Settings, Volume};
use serde::{Deserialize, Serialize};

/// The primary's description of a mirror.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Offer {
    pub id: u64,
    pub generation: u64,
    pub volumes: Vec<String>,
    pub settings: Settings,
}

/// Announces the stream of one snapshot. Snapshots are named by their UUIDs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Transfer {
    pub volume: String,
    pub snapshot: u128,
    pub base: Option<u128>,
    /// The receiver has everything before this offset.
    pub offset: u64,
    /// The access mode for a new copy.
    pub is_exclusive: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Request {
    Open(Offer),
    /// It gets a reply only if it fails, so the volumes of a group follow each other without a round trip.
    Transfer(Transfer),
    Commit(Point),
    /// Makes the copy the primary of the generation `next`.
    HandOver {
        offer: Offer,
        point: Point,
        next: u64,
    },
    /// Like [`Self::Open`], with further members that belong to no point yet. Release 0.4 closes the connection.
    OpenWithJoining {
        offer: Offer,
        joining: Vec<String>,
    },
}

impl Request {
    /// Returns the offer and the joining members of a request that opens a transfer.
    pub fn opening(&self) -> Option<(&Offer, &[String])> {
        match self {
            Request::Open(offer) => Some((offer, &[])),
            Request::OpenWithJoining { offer, joining } => Some((offer, joining)),
            Request::Transfer(_) | Request::Commit(_) | Request::HandOver { .. } => None,
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Reply {
    /// What the copy has of each volume, in the order of the offer. The joining ones follow.
    Opened(Vec<Volume>),
    Done,
}

/// The head of a sealed frame.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Frame {
    /// Before a stream, its payload may be the stream's amount of data, as eight bytes in little-endian order. A longer
    /// payload has the properties of the stream's volume.
    KeepAlive,
    /// The frame's payload is the next part of a snapshot stream.
    Data,
    Request {
        mirror: String,
        request: Request,
    },
    Reply(Reply),
    Refused(Refusal),
    Failed(String),
    /// Redeems a token, and gives the sender's addresses.
    Join {
        addresses: Vec<String>,
    },
    Joined {
        key: String,
    },
    /// Asks whether new copies with this much data would fit. It has a connection of its own, which release 0.4 closes.
    QuerySpace {
        bytes: u64,
    },
    /// In bytes of disk space.
    Space {
        needed: u64,
        available: u64,
    },
}

impl Frame {
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("a frame has only serializable parts")
    }

    pub fn decode(bytes: &[u8]) -> Option<Frame> {
        postcard::take_from_bytes(bytes).ok().and_then(|(frame, rest)| rest.is_empty().then_some(frame))
    }
}
