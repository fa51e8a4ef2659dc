//! The documents in the HA store that the metadata servers do not read. See `docs/internals/formats/ha.md`.
//!
//! Only the configuration needs an operator's right. The other documents therefore name resources and nodes, and never
//! carry a program or its parameters.

use ha_policy::model::{Digest, FailCount, FenceAction, ResourceHistory};
use ha_policy::{Instance, Operation};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use types::Incarnation;
use wire::ha::Revision;

/// The first byte of each document.
pub const DOCUMENT_VERSION: u8 = 1;
/// The transient attribute of a node on which a mount of the cluster is dead. Its value is the mount point.
pub const DEAD_MOUNT: &str = "pstorage-dead-mount";

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("it is corrupt or was written by a newer release; upgrade pstorage on this host")]
pub struct Unreadable;

pub fn encode(document: &impl Serialize) -> Vec<u8> {
    let mut bytes = vec![DOCUMENT_VERSION];
    postcard::to_extend(document, &mut bytes).expect("postcard can encode every document");
    bytes
}

/// A document that has never been written is empty.
pub fn decode<T: DeserializeOwned + Default>(bytes: &[u8]) -> Result<T, Unreadable> {
    match bytes.split_first() {
        None => Ok(T::default()),
        Some((&DOCUMENT_VERSION, body)) => match postcard::take_from_bytes(body) {
            Ok((document, [])) => Ok(document),
            _ => Err(Unreadable),
        },
        Some(_) => Err(Unreadable),
    }
}

/// What operators have asked the controller to do once, by number.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Requests {
    pub last: u64,
    pub open: BTreeMap<u64, Request>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(from = "StoredRequest", into = "StoredRequest")]
pub enum Request {
    /// Counts as a location constraint until the resource has arrived, or cannot.
    Move {
        resource: String,
        node: String,
    },
    /// Forgets the failures and the state of primitives, on one node or on all, so that they are probed again.
    Cleanup {
        primitives: Vec<String>,
        node: Option<String>,
    },
    SetAttribute(AttributeChange),
}

/// Sets or deletes a transient attribute of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AttributeChange {
    /// A later manager of the same node ignores the change.
    pub manager: Incarnation,
    pub name: String,
    pub value: Option<String>,
}

/// An unknown variant would make the requests unreadable for an older release, which would then stop planning. Newer kinds
/// of request are therefore stored as a cleanup on a node with an empty name, which such a release finishes without effect.
#[derive(Serialize, Deserialize)]
enum StoredRequest {
    Move { resource: String, node: String },
    Cleanup { primitives: Vec<String>, node: Option<String> },
}

/// The first word of a stored [`Request::SetAttribute`]. No resource has this ID.
const SET_ATTRIBUTE: &str = "#set-attribute";

impl From<Request> for StoredRequest {
    fn from(request: Request) -> StoredRequest {
        match request {
            Request::Move { resource, node } => StoredRequest::Move { resource, node },
            Request::Cleanup { primitives, node } => StoredRequest::Cleanup { primitives, node },
            Request::SetAttribute(AttributeChange { manager, name, value }) => {
                let words = [SET_ATTRIBUTE.into(), manager.0.to_string(), name].into_iter().chain(value);
                StoredRequest::Cleanup { primitives: words.collect(), node: Some(String::new()) }
            }
        }
    }
}

impl From<StoredRequest> for Request {
    fn from(stored: StoredRequest) -> Request {
        match stored {
            StoredRequest::Move { resource, node } => Request::Move { resource, node },
            StoredRequest::Cleanup { primitives, node } => {
                if let [kind, manager, name, value @ ..] = &primitives[..]
                    && kind == SET_ATTRIBUTE
                    && let Ok(manager) = manager.parse().map(Incarnation)
                {
                    let (name, value) = (name.clone(), value.first().cloned());
                    return Request::SetAttribute(AttributeChange { manager, name, value });
                }
                Request::Cleanup { primitives, node }
            }
        }
    }
}

impl Requests {
    /// Returns the number of the request.
    pub fn add(&mut self, request: Request) -> u64 {
        self.last = self.last.saturating_add(1);
        self.open.insert(self.last, request);
        self.last
    }

    /// Returns the ID of the latest request that moves a top-level resource to `target`.
    pub fn find_move(&self, service: &str, target: &str) -> Option<u64> {
        let is_meant = |request: &Request| match request {
            Request::Move { resource, node } => resource == service && node == target,
            _ => false,
        };
        self.open.iter().rfind(|(_, request)| is_meant(request)).map(|(id, _)| *id)
    }
}

/// Later orders have higher ids.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct OrderId(pub u64);

/// The controller's document, which the store calls the plan.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Orders {
    pub last: OrderId,
    /// The orders whose outcome the controller has not seen, oldest first. Nothing that they wait for is outstanding.
    pub open: Vec<Order>,
    /// How far the recovery from the loss of a manager has got.
    pub losses: BTreeMap<Incarnation, Loss>,
    pub finished_requests: BTreeSet<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Order {
    pub id: OrderId,
    /// A later manager of the same node ignores the order.
    pub manager: Incarnation,
    /// The configuration under which it was planned.
    pub configuration: Revision,
    pub job: Job,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Job {
    Operate {
        instance: Instance,
        operation: Operation,
        digest: Option<Digest>,
        /// For a clone with notifications: lists of instances with their nodes, by names such as `start` or `active`.
        peers: BTreeMap<String, Vec<(Instance, String)>>,
    },
    /// A live migration may make the resource active here at any time, so its state is unknown.
    ExpectMigration(Instance),
    ClearFailures(Instance),
    /// Drops the fail counts and the histories of these primitives.
    Forget(Vec<String>),
    /// Without levels, the node is fenced by the storage.
    Fence {
        target: String,
        manager: Incarnation,
        action: FenceAction,
        levels: Vec<Vec<String>>,
    },
    Unfence {
        devices: Vec<String>,
    },
}

impl Job {
    /// The primitives whose state the job may change.
    pub fn primitives(&self) -> &[String] {
        match self {
            Job::Operate { instance, .. } | Job::ExpectMigration(instance) | Job::ClearFailures(instance) => {
                std::slice::from_ref(&instance.resource)
            }
            Job::Forget(primitives) => primitives,
            Job::Fence { .. } | Job::Unfence { .. } => &[],
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Loss {
    /// A fence device has confirmed it.
    pub is_powered_off: bool,
    /// The primitives whose history still counts, because they wait for a fence device. `None` means all.
    pub remaining: Option<BTreeSet<String>>,
}

impl Loss {
    pub fn is_recovered(&self) -> bool {
        self.remaining.as_ref().is_some_and(BTreeSet::is_empty)
    }
}

/// An executor's document. An order's outcome appears together with its effect on the history.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// The transient node attributes.
    pub attributes: BTreeMap<String, String>,
    pub fail_counts: Vec<FailCount>,
    pub resources: Vec<ResourceHistory>,
    /// The outcomes of the orders that are still open.
    pub outcomes: BTreeMap<OrderId, Outcome>,
    /// For each primitive, the number of changes in its history that no order has caused.
    pub surprises: BTreeMap<String, u64>,
    /// The primitives whose stop has failed although they were never seen running.
    pub never_ran: BTreeSet<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Outcome {
    AsExpected,
    /// It has failed, or a probe has found the resource active.
    Unexpected,
    NotRun,
}
