//! Messages between the leader and an agent or HA manager that another metadata server relays, because the direct path is
//! broken. See `docs/internals/protocols/coordination.md`.

use crate::Msg;
use crate::coordination::CoordinationMsg;
use crate::ha::HaMsg;
use serde::{Deserialize, Serialize};
use types::Incarnation;

/// Travels between metadata servers, in either direction.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeRelay {
    pub client: Incarnation,
    pub message: NodeMsg,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum NodeMsg {
    Coordination(Box<CoordinationMsg>),
    Ha(Box<HaMsg>),
}

impl NodeMsg {
    /// Returns a copy of the message, if it is of a kind that can be relayed.
    pub fn of(message: &Msg) -> Option<NodeMsg> {
        match message {
            Msg::Coordination(message) => Some(NodeMsg::Coordination(message.clone())),
            Msg::Ha(message) => Some(NodeMsg::Ha(message.clone())),
            _ => None,
        }
    }
}

impl From<NodeMsg> for Msg {
    fn from(message: NodeMsg) -> Msg {
        match message {
            NodeMsg::Coordination(message) => Msg::Coordination(message),
            NodeMsg::Ha(message) => Msg::Ha(message),
        }
    }
}

impl From<NodeRelay> for Msg {
    fn from(relay: NodeRelay) -> Msg {
        Msg::NodeRelay(relay)
    }
}
