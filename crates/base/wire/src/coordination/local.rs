//! Messages between a program and its host's agent. Each is a 32-bit little-endian length followed by postcard data.

use super::{Notice, Op, Owner};
use crate::DecodeError;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use types::Nanos;

/// The version of this protocol.
pub const LOCAL_VERSION: u16 = 1;
const MESSAGE_MAX: usize = 256 << 10;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ToAgent {
    /// The first message. The reply is `Welcome`, once the node is a member.
    Hello {
        version: u16,
    },
    Request {
        number: u64,
        op: Op,
    },
    /// Asks for the next lease that is newer than the last one sent.
    WatchLease,
    /// Allows the agent to release what the program holds once the last lease that it asked for has expired.
    Evictable,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FromAgent {
    /// The connection has ended for this reason. The program must stop, and then disconnect.
    Closed(String),
    /// Why the welcome is delayed.
    Waiting(String),
    Welcome {
        owner: Owner,
        node: String,
        lease: Lease,
        /// The agent's clock. A program in another time namespace would misread the lease.
        now: Nanos,
    },
    Lease(Lease),
    Notice(Notice),
    /// The agent is shutting down. Requests still work until the program disconnects, which it should do now.
    Stopping,
}

/// How long a program may rely on its locks and memberships, on the host's boot clock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Lease {
    /// The program must begin to stop.
    pub stop_at: Nanos,
    /// The program must have stopped.
    pub expires: Nanos,
}

/// Appends a message to a send buffer.
pub fn encode(message: &impl Serialize, buffer: &mut Vec<u8>) {
    let start = buffer.len();
    buffer.extend_from_slice(&[0; 4]);
    postcard::to_extend(message, buffer).expect("postcard can encode every message");
    let len = u32::try_from(buffer.len() - start - 4).unwrap_or(u32::MAX);
    buffer[start..start + 4].copy_from_slice(&len.to_le_bytes());
}

/// Takes the first message from `input`, or returns `None` if it is incomplete.
pub fn decode<T: DeserializeOwned>(input: &mut &[u8]) -> Result<Option<T>, DecodeError> {
    let Some((len, rest)) = input.split_first_chunk::<4>() else { return Ok(None) };
    let len = u32::from_le_bytes(*len) as usize;
    if len > MESSAGE_MAX {
        return Err(DecodeError::Field("length"));
    }
    let Some((body, rest)) = rest.split_at_checked(len) else { return Ok(None) };
    *input = rest;
    crate::msg::decode_postcard(body).map(Some)
}
