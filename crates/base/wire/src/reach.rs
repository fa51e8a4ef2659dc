//! Second opinions on a chunk server that a client cannot reach, and the relaying of that client's requests by another
//! chunk server. See `docs/internals/protocols/reachability.md`.

use crate::Msg;
use serde::{Deserialize, Serialize};
use types::{CsId, Incarnation, SessionId};

/// The padding of a ping in bytes. It exceeds a jumbo frame, so that a path that loses only large packets fails too.
pub const PING_PADDING: usize = 9216;

/// Messages that find out which nodes can reach a chunk server.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ReachMsg {
    /// Leader → CS: ping `target`. The reply is `Checking`, followed by `Reached` if the ping is answered.
    Check { target: CsId },
    /// CS → leader: a ping was sent.
    Checking { target: CsId },
    /// CS → leader: `target` has answered a ping.
    Reached { target: CsId },
    /// CS or client → CS. The reply is `Pong`.
    Ping { padding: Vec<u8> },
    /// The reply to `Ping`, with its padding. It is never relayed.
    Pong { padding: Vec<u8> },
    /// Leader → client: the servers `via` can reach `target`, which the client has reported.
    Detour { target: CsId, via: Vec<CsId> },
    /// Client → leader: the direct path to `target` has not recovered since `Detour`.
    Unreachable { session: SessionId, target: CsId },
    /// Client → leader: `target` has answered a ping on the direct path since `Detour`.
    Reachable { session: SessionId, target: CsId },
}

impl ReachMsg {
    /// Returns a ping with [`PING_PADDING`].
    pub fn ping() -> ReachMsg {
        ReachMsg::Ping { padding: vec![0; PING_PADDING] }
    }
}

/// A message between `client` and `server`, in either direction, that travels through another chunk server.
#[derive(Clone, PartialEq, Debug)]
pub struct Forwarded {
    /// Trusted only if the message comes from a chunk server.
    pub client: Incarnation,
    pub server: CsId,
    /// Satisfies [`Forwarded::can_carry`].
    pub message: Msg,
}

impl Forwarded {
    /// Whether the message is a request to a replica, or the reply to one.
    pub fn can_carry(message: &Msg) -> bool {
        matches!(message, Msg::Write(_) | Msg::Relay(_) | Msg::Read(_) | Msg::Data(_))
    }
}

impl From<ReachMsg> for Msg {
    fn from(m: ReachMsg) -> Msg {
        Msg::Reach(m)
    }
}

impl From<Forwarded> for Msg {
    fn from(m: Forwarded) -> Msg {
        Msg::Forwarded(Box::new(m))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{DataCtl, DataMsg};

    fn forwarded(message: Msg) -> Msg {
        Forwarded { client: Incarnation(7), server: CsId(1025), message }.into()
    }

    #[test]
    fn only_messages_about_replicas_are_forwarded() {
        let payload = vec![3; 4096].into();
        let read = forwarded(Msg::Read(DataMsg { ans: Default::default(), id: 1, offset: 0, crcs: vec![9], payload }));
        assert_eq!(Msg::decode_frame(&read.encode()), Ok(read));
        for refused in [ReachMsg::ping().into(), forwarded(Msg::Data(DataCtl::Backlogged))] {
            assert!(Msg::decode_frame(&forwarded(refused).encode()).is_err());
        }
    }
}
