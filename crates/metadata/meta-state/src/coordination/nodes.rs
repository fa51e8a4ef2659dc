//! The table of nodes.

use crate::kv::Kv;
use crate::table::{self, KeyBuf, NODE, Row, RowError};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use types::Incarnation;
use wire::coordination::query::NodeState;
use wire::coordination::{BootId, Epoch, HostId, NodeIdentity, Origin};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Node {
    /// What its latest agent reported.
    pub identity: NodeIdentity,
    /// The client id of that agent.
    pub agent: Incarnation,
    pub epoch: Epoch,
    /// Counts the changes of this row.
    pub version: u64,
    pub state: NodeState,
    /// When it entered the state, in nanoseconds since 1970.
    pub since: i64,
    /// The node may not rejoin until an operator unfences it.
    pub is_fenced_by_operator: bool,
    /// During a fence: the epoch's lease is known to have expired.
    pub is_lease_over: bool,
    /// During a fence: an operator has confirmed that the host is off.
    pub is_powered_off: bool,
}
impl Row for Node {}

impl Node {
    pub(super) fn online(identity: NodeIdentity, agent: Incarnation, epoch: Epoch, version: u64, since: i64) -> Node {
        Node {
            identity,
            agent,
            epoch,
            version,
            state: NodeState::Online,
            since,
            is_fenced_by_operator: false,
            is_lease_over: false,
            is_powered_off: false,
        }
    }

    pub fn is_online(&self) -> bool {
        self.state == NodeState::Online
    }

    /// Whether the node is being fenced or is fenced, and that includes this client. The fence after a failure spares
    /// the processes of another boot, because they cannot be using what the node held. Other hosts may have the same
    /// host name.
    pub fn is_fence_for(&self, origin: &Origin) -> bool {
        let NodeIdentity { name, host_name, boot, .. } = &self.identity;
        let is_same_boot = *boot == BootId::UNKNOWN || origin.boot.is_none_or(|other| other == *boot);
        matches!(self.state, NodeState::Fencing | NodeState::Fenced)
            && !origin.name.is_empty()
            && (origin.name == *name && (is_same_boot || self.is_fenced_by_operator)
                || origin.name == *host_name && is_same_boot)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Nodes(BTreeMap<HostId, Node>);

fn key(host: HostId) -> KeyBuf {
    KeyBuf::table(NODE).u32(host.0)
}

impl Nodes {
    pub(super) fn open<K: Kv>(kv: &K) -> Result<Nodes, RowError> {
        let mut nodes = Nodes::default();
        table::read_all::<Node, K>(kv, NODE, |mut k, node| {
            nodes.0.insert(HostId(k.u32()?), node);
            k.end(())
        })?;
        Ok(nodes)
    }

    pub fn get(&self, host: HostId) -> Option<&Node> {
        self.0.get(&host)
    }

    pub fn iter(&self) -> impl Iterator<Item = (HostId, &Node)> {
        self.0.iter().map(|(host, node)| (*host, node))
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn by_name(&self, name: &str) -> Option<(HostId, &Node)> {
        self.iter().find(|(_, node)| node.identity.name == name)
    }

    /// Whether the node is a member in this epoch.
    pub fn is_current(&self, host: HostId, epoch: Epoch) -> bool {
        self.get(host).is_some_and(|node| node.is_online() && node.epoch == epoch)
    }

    /// Stores the node under its next version.
    pub(super) fn put<K: Kv>(&mut self, kv: &mut K, host: HostId, mut node: Node) {
        node.version = node.version.saturating_add(1);
        table::put(kv, &key(host), &node);
        self.0.insert(host, node);
    }

    pub(super) fn remove<K: Kv>(&mut self, kv: &mut K, host: HostId) {
        kv.delete(&key(host));
        self.0.remove(&host);
    }
}
