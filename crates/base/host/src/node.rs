//! The interface of a process as a pure state machine, with inputs and effects.
//!
//! Metadata servers, chunk servers and clients are all nodes. In production, the event loop in `net` drives them. The
//! simulator drives the same code on a single thread.

use crate::direct::DirectEvent;
use crate::disk::{DiskDone, DiskOp, Tag};
use types::{Incarnation, Nanos, NodeId};
use wire::Msg;
use wire::hello::Features;

/// An event delivered to a node.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant)] // an input is moved once; a box would cost an allocation for every message
pub enum Input {
    /// A message arrived. A node must tolerate lost, duplicated and reordered messages, although none of this happens
    /// on a single healthy connection.
    Message(NodeId, Msg),
    /// The connection to that node broke or was refused. Messages sent earlier may or may not have arrived.
    Reset(NodeId),
    /// A disk operation completed.
    Disk(Tag, DiskDone),
    /// Time has passed, usually because [`Node::deadline`] was reached.
    Time,
}

/// The actions that a node requests, in order.
#[derive(Debug, Default)]
pub struct Effects {
    /// Messages to send; best effort.
    pub send: Vec<(NodeId, Msg)>,
    /// Disk operations to start.
    pub disk: Vec<(Tag, DiskOp)>,
    /// Newly learned addresses of nodes, as `host:port`.
    pub address: Vec<(NodeId, String)>,
    /// Lines to log.
    pub log: Vec<String>,
    /// If set, the process must exit for this reason, and no other effect is executed.
    pub fatal: Option<String>,
}

/// The state machine of a process.
pub trait Node {
    fn id(&self) -> NodeId;
    /// Reports the features of `peer` when a connection is established, before its first message.
    fn connected(&mut self, _peer: NodeId, _features: Features) {}
    /// Reports that the connection to `peer` that has just been established stays on this host.
    fn found_on_same_host(&mut self, _peer: NodeId) {}
    /// Reports on the reads that clients make from a chunk server's files themselves.
    fn direct_reads(&mut self, _now: Nanos, _event: DirectEvent) {}
    /// Handles one input. `now` never decreases.
    fn input(&mut self, now: Nanos, input: Input, fx: &mut Effects);
    /// Handles a message from a host with a client-only key. The link layer has refused those that always need a server
    /// key, and a node that serves requests refuses the others here.
    fn client_only_message(&mut self, now: Nanos, from: NodeId, message: Msg, fx: &mut Effects) {
        self.input(now, Input::Message(from, message), fx);
    }
    /// Handles a message from a client whose key, named `key`, is scoped. Only a node that checks the scope serves it.
    fn scoped_message(&mut self, _now: Nanos, _from: Incarnation, _key: &str, _message: Msg, _fx: &mut Effects) {}
    /// Called once after each batch of inputs, so that the node can coalesce work such as log writes and
    /// acknowledgements.
    fn settle(&mut self, now: Nanos, fx: &mut Effects);
    /// Reports the wall clock minus the boot clock, in nanoseconds: before the first input, and after the wall clock was set.
    fn set_wall_base(&mut self, _wall_base: i64) {}
    /// The latest time at which the node needs an [`Input::Time`].
    fn deadline(&self) -> Nanos;
}
