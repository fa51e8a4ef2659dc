//! The results of reads in a directory's snapshot that wait for the leader to confirm that the snapshot still exists.
//!
//! A file that has not changed since the snapshot has no old content. Once the snapshot is deleted, a write therefore leaves
//! nothing from which a chunk server could tell that a reader is too late.

use crate::op::ClientAnswer;
use std::collections::BTreeMap;

/// By the ticket of their operation.
#[derive(Debug, Default)]
pub(crate) struct Unconfirmed(BTreeMap<u64, ClientAnswer>);

impl Unconfirmed {
    pub fn insert(&mut self, ticket: u64, answer: ClientAnswer) {
        self.0.insert(ticket, answer);
    }

    pub fn take(&mut self, ticket: u64) -> Option<ClientAnswer> {
        self.0.remove(&ticket)
    }
}
