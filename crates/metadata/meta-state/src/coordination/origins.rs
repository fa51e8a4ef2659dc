//! The host of each storage session, and the processes whose session was ended by force.

use super::nodes::Node;
use crate::kv::Kv;
use crate::table::{self, FORMER_CLIENT, KeyBuf, ORIGIN, Row, RowError};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use types::{Incarnation, SessionId};
use wire::coordination::Origin;

/// Beyond this many former clients, the oldest are forgotten.
const FORMER_MAX: usize = 16_384;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Client {
    incarnation: Incarnation,
    origin: Origin,
}
impl Row for Client {}

/// A process that has lost its session and may still be running, or frozen. It would continue its queued writes under a
/// new session, so it never gets one after a fence of its node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Former {
    origin: Origin,
    /// The node whose fence included it.
    evicted_from: Option<String>,
    /// Higher in rows that were written later.
    order: u64,
}
impl Row for Former {}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Origins {
    sessions: BTreeMap<SessionId, Client>,
    former: BTreeMap<Incarnation, Former>,
    by_order: BTreeMap<u64, Incarnation>,
}

fn session_key(session: SessionId) -> KeyBuf {
    KeyBuf::table(ORIGIN).u64(session.0)
}

fn former_key(client: Incarnation) -> KeyBuf {
    KeyBuf::table(FORMER_CLIENT).u64(client.0)
}

impl Origins {
    pub(super) fn open<K: Kv>(kv: &K) -> Result<Origins, RowError> {
        let mut origins = Origins::default();
        table::read_all::<Client, K>(kv, ORIGIN, |mut k, client| {
            origins.sessions.insert(SessionId(k.u64()?), client);
            k.end(())
        })?;
        table::read_all::<Former, K>(kv, FORMER_CLIENT, |mut k, former| {
            let client = Incarnation(k.u64()?);
            origins.by_order.insert(former.order, client);
            origins.former.insert(client, former);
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
        self.former.get(&client)?.evicted_from.as_deref()
    }

    pub(super) fn insert<K: Kv>(&mut self, kv: &mut K, session: SessionId, incarnation: Incarnation, origin: &Origin) {
        let client = Client { incarnation, origin: origin.clone() };
        table::put(kv, &session_key(session), &client);
        self.sessions.insert(session, client);
    }

    /// Forgets a session that its client has closed, and returns its origin.
    pub(crate) fn close<K: Kv>(&mut self, kv: &mut K, session: SessionId) -> Option<Origin> {
        let client = self.sessions.remove(&session)?;
        kv.delete(&session_key(session));
        Some(client.origin)
    }

    /// Forgets a session that was ended by force, but not its client.
    pub(crate) fn retire<K: Kv>(&mut self, kv: &mut K, session: SessionId) {
        let is_new =
            |client: &&Client| !client.origin.name.is_empty() && !self.former.contains_key(&client.incarnation);
        if let Some(Client { incarnation, origin }) = self.sessions.get(&session).filter(is_new).cloned() {
            self.remember(kv, incarnation, origin, None);
        }
        self.close(kv, session);
    }

    pub(super) fn retire_all<K: Kv>(&mut self, kv: &mut K) {
        while let Some(session) = self.sessions.keys().next().copied() {
            self.retire(kv, session);
        }
    }

    /// Evicts the clients that the node's fence includes.
    pub(super) fn evict<K: Kv>(&mut self, kv: &mut K, node: &Node) {
        let former = self.former.iter().map(|(client, former)| (*client, &former.origin));
        let clients = former.chain(self.sessions.values().map(|client| (client.incarnation, &client.origin)));
        let included =
            clients.filter(|(client, origin)| node.is_fence_for(origin) && self.evicted_from(*client).is_none());
        for (client, origin) in included.map(|(client, origin)| (client, origin.clone())).collect::<Vec<_>>() {
            self.remember(kv, client, origin, Some(node.identity.name.clone()));
        }
    }

    fn remember<K: Kv>(&mut self, kv: &mut K, client: Incarnation, origin: Origin, evicted_from: Option<String>) {
        let order = self.by_order.last_key_value().map_or(0, |(last, _)| last.saturating_add(1));
        let former = Former { origin, evicted_from, order };
        table::put(kv, &former_key(client), &former);
        if let Some(earlier) = self.former.insert(client, former) {
            self.by_order.remove(&earlier.order);
        }
        self.by_order.insert(order, client);
        while self.former.len() > FORMER_MAX
            && let Some((_, oldest)) = self.by_order.pop_first()
        {
            self.former.remove(&oldest);
            kv.delete(&former_key(oldest));
        }
    }
}
