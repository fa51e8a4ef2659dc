//! The host of each storage session, and the processes that a fence has evicted.

use super::nodes::Node;
use crate::kv::Kv;
use crate::table::{self, EVICTED, KeyBuf, ORIGIN, Row, RowError};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use types::{Incarnation, SessionId};
use wire::coordination::{BootId, NodeIdentity, Origin};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Client {
    incarnation: Incarnation,
    origin: Origin,
}
impl Row for Client {}

/// A client would continue its queued writes under a new session, so an evicted one never gets another.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Eviction {
    node: String,
    /// The process is gone once the node joins with another boot.
    boot: BootId,
}
impl Row for Eviction {}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Origins {
    sessions: BTreeMap<SessionId, Client>,
    evicted: BTreeMap<Incarnation, Eviction>,
}

fn session_key(session: SessionId) -> KeyBuf {
    KeyBuf::table(ORIGIN).u64(session.0)
}

fn eviction_key(client: Incarnation) -> KeyBuf {
    KeyBuf::table(EVICTED).u64(client.0)
}

impl Origins {
    pub(super) fn open<K: Kv>(kv: &K) -> Result<Origins, RowError> {
        let mut origins = Origins::default();
        table::read_all::<Client, K>(kv, ORIGIN, |mut k, client| {
            origins.sessions.insert(SessionId(k.u64()?), client);
            k.end(())
        })?;
        table::read_all::<Eviction, K>(kv, EVICTED, |mut k, eviction| {
            origins.evicted.insert(Incarnation(k.u64()?), eviction);
            k.end(())
        })?;
        Ok(origins)
    }

    /// Returns `None` for a session from before feature level 3 that has not attached since.
    pub fn get(&self, session: SessionId) -> Option<&Origin> {
        self.sessions.get(&session).map(|client| &client.origin)
    }

    /// Returns the live and the blocked sessions.
    pub fn iter(&self) -> impl Iterator<Item = (SessionId, &Origin)> {
        self.sessions.iter().map(|(session, client)| (*session, &client.origin))
    }

    pub(super) fn evicted_from(&self, client: Incarnation) -> Option<&str> {
        self.evicted.get(&client).map(|eviction| &*eviction.node)
    }

    pub(super) fn insert<K: Kv>(&mut self, kv: &mut K, session: SessionId, incarnation: Incarnation, origin: &Origin) {
        let client = Client { incarnation, origin: origin.clone() };
        table::put(kv, &session_key(session), &client);
        self.sessions.insert(session, client);
    }

    pub(crate) fn remove<K: Kv>(&mut self, kv: &mut K, session: SessionId) {
        if self.sessions.remove(&session).is_some() {
            kv.delete(&session_key(session));
        }
    }

    pub(super) fn clear_sessions<K: Kv>(&mut self, kv: &mut K) {
        table::delete_prefix(kv, &[ORIGIN]);
        self.sessions.clear();
    }

    /// Evicts the clients that the node's fence includes.
    pub(super) fn evict<K: Kv>(&mut self, kv: &mut K, node: &Node) {
        for client in self.sessions.values().filter(|client| node.is_fence_for(&client.origin)) {
            let boot = client.origin.boot.unwrap_or(node.identity.boot);
            let eviction = Eviction { node: node.identity.name.clone(), boot };
            table::put(kv, &eviction_key(client.incarnation), &eviction);
            self.evicted.insert(client.incarnation, eviction);
        }
    }

    pub(super) fn forget_earlier_boots<K: Kv>(&mut self, kv: &mut K, identity: &NodeIdentity) {
        let may_run = |eviction: &Eviction| eviction.node != identity.name || eviction.boot == identity.boot;
        self.evicted.retain(|client, eviction| may_run(eviction) || !kv.delete(&eviction_key(*client)));
    }
}
