//! Messages about the paths to a server: its several addresses, or shared memory. The link layer handles them itself.

use crate::hello::Features;
use crate::load::ReadTotals;
use core::net::IpAddr;
use serde::{Deserialize, Serialize};
use types::NodeId;

/// The most addresses that one server may have.
pub const ADDRESSES_MAX: usize = 4;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PathMsg {
    /// The sender listens on the same ports at each of these addresses. `connection` is its number for this connection.
    Own { connection: u64, addresses: Vec<Ip> },
    /// Metadata server → any node: the addresses that other servers have announced.
    Others(Vec<(NodeId, Vec<Ip>)>),
    /// Gives the peer's kernel something to acknowledge. There is no reply.
    Ping,
    /// This connection replaces the one that the receiver announced under this number.
    Replace { connection: u64 },
    /// Follows the `Hello`s if both have [`Features::SHARED_MEMORY`].
    Memory(MemoryMsg),
    /// Only in shared memory, and only if the server's `Hello` has [`Features::DIRECT_READS`].
    Direct(DirectMsg),
}

impl PathMsg {
    pub(crate) fn required_features(&self) -> Features {
        match self {
            PathMsg::Memory(_) => Features::SHARED_MEMORY,
            PathMsg::Direct(_) => Features::DIRECT_READS,
            _ => Features::PATHS,
        }
    }
}

/// Moves a new connection to shared memory. See `docs/internals/formats/shared-memory.md`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MemoryMsg {
    /// Client → server: send the descriptors to this socket. `port` is the client's TCP port.
    Request { mailbox: u128, port: u16 },
    /// Server → client: they were sent with this secret.
    Offer { secret: u128 },
    /// Client → server: all further frames of both sides use the rings.
    Accept,
    /// Instead of any of these: the connection stays on TCP.
    Decline,
}

/// Lets a client read a chunk server's files itself. See `docs/internals/protocols/direct-reads.md`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DirectMsg {
    /// Client → server: send a read-only descriptor to this socket. Without a `file`, it is that of the read map.
    Open { mailbox: u128, file: Option<u32> },
    /// Server → client: the descriptor was sent with this secret.
    Opened { secret: u128 },
    /// Server → client: no descriptor was sent.
    Refused,
    /// Client → server: the direct reads since the last report.
    Report(ReadTotals),
}

/// An IP address.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Ip {
    V4(u32),
    V6(u128),
}

impl From<IpAddr> for Ip {
    fn from(ip: IpAddr) -> Ip {
        match ip {
            IpAddr::V4(ip) => Ip::V4(ip.into()),
            IpAddr::V6(ip) => Ip::V6(ip.into()),
        }
    }
}

impl From<Ip> for IpAddr {
    fn from(ip: Ip) -> IpAddr {
        match ip {
            Ip::V4(bits) => IpAddr::V4(bits.into()),
            Ip::V6(bits) => IpAddr::V6(bits.into()),
        }
    }
}
