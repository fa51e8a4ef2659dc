//! Changes of a node's transient attributes from other hosts.
//!
//! Only a node's manager writes its report, so such a change is a request. It counts from the moment it is stored, and until
//! the report shows that the manager has applied it.

use crate::documents::{AttributeChange, Request, Requests};
use crate::view::{Node, View};
use std::collections::BTreeMap;
use std::ops::Bound;
use types::Incarnation;
use wire::ha::NodeState;

/// The attribute in a report that holds the number of the latest request that its manager has applied.
pub const APPLIED_REQUEST: &str = "#applied-request";

impl AttributeChange {
    pub(crate) fn apply(&self, attributes: &mut BTreeMap<String, String>) {
        match &self.value {
            Some(value) => attributes.insert(self.name.clone(), value.clone()),
            None => attributes.remove(&self.name),
        };
    }
}

/// The changes for a manager whose numbers are above `applied`, oldest first.
pub fn changes_after(
    requests: &Requests,
    manager: Incarnation,
    applied: u64,
) -> impl Iterator<Item = (u64, &AttributeChange)> {
    requests.open.range((Bound::Excluded(applied), Bound::Unbounded)).filter_map(move |(id, request)| match request {
        Request::SetAttribute(change) if change.manager == manager => Some((*id, change)),
        _ => None,
    })
}

impl Node {
    /// False if its report shows that it runs a release which ignores [`Request::SetAttribute`].
    pub fn accepts_attribute_changes(&self) -> bool {
        self.applied_request().is_some()
    }

    fn applied_request(&self) -> Option<u64> {
        let reported = self.report.attributes.get(APPLIED_REQUEST).and_then(|number| number.parse().ok());
        reported.or((self.row.reports == 0).then_some(0))
    }
}

impl View {
    /// The changes that the node has yet to apply, with the numbers of their requests.
    pub fn pending_changes(&self, node: &Node) -> impl Iterator<Item = (u64, &AttributeChange)> {
        let applied = node.applied_request().filter(|_| node.row.state == NodeState::Active);
        changes_after(&self.requests, node.row.manager, applied.unwrap_or(u64::MAX))
    }

    /// A node loses these attributes with its manager.
    pub fn transient_attributes(&self, node: &Node) -> BTreeMap<String, String> {
        let mut attributes = node.report.attributes.clone();
        attributes.retain(|name, _| name != APPLIED_REQUEST && node.row.state == NodeState::Active);
        self.pending_changes(node).for_each(|(_, change)| change.apply(&mut attributes));
        attributes
    }
}
