//! Finds out whether the other gateways of a unit are still there.
//!
//! Each gateway holds an exclusive *presence lock* for as long as the record lists it, and the others wait for that lock.
//! The lock manager releases a program's locks in the order of their creation. The presence lock is older than the lock on
//! the record, so a gateway that obtains the record from a dead one learns of the death first.

use crate::member::Context;
use crate::requests::Purpose;
use scsi::Record;
use std::collections::BTreeMap;
use wire::coordination::locks::{Flags, LockId, LockOp, Mode, SpaceId};

pub(crate) fn presence_resource(client: u64) -> String {
    format!("gateway-{client:016x}")
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Presence {
    Unknown,
    Present,
    Gone,
}

#[derive(Debug, Default)]
pub(crate) struct Peers(BTreeMap<u64, (LockId, Presence)>);

impl Peers {
    /// Watches exactly the other gateways that the record lists.
    pub fn follow(&mut self, record: &Record, member: u64, space: SpaceId, cx: &mut Context<'_>) {
        let is_listed = |client: u64| record.gateways.iter().any(|gateway| gateway.client == client);
        for (_, (lock, _)) in self.0.extract_if(.., |client, _| !is_listed(*client)) {
            cx.requests.unlock(cx.agent, lock);
        }
        for client in record.gateways.iter().map(|gateway| gateway.client).filter(|client| *client != cx.me.client) {
            self.0.entry(client).or_insert_with(|| {
                let op = LockOp::Lock { space, name: presence_resource(client), mode: Mode::Pr, flags: Flags::NONE };
                (cx.requests.send(cx.agent, member, Purpose::Watch(client), op), Presence::Unknown)
            });
        }
    }

    pub fn release(&mut self, cx: &mut Context<'_>) {
        std::mem::take(&mut self.0).into_values().for_each(|(lock, _)| cx.requests.unlock(cx.agent, lock));
    }

    pub fn set(&mut self, client: u64, presence: Presence) {
        self.0.entry(client).and_modify(|watch| watch.1 = presence);
    }

    pub fn with(&self, presence: Presence) -> impl Iterator<Item = u64> {
        self.0.iter().filter(move |(_, watch)| watch.1 == presence).map(|(client, _)| *client)
    }

    pub fn any(&self, presence: Presence) -> bool {
        self.with(presence).next().is_some()
    }

    pub fn contains(&self, client: u64) -> bool {
        self.0.contains_key(&client)
    }
}
