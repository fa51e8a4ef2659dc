//! The calls that await an answer.

use super::layer::LayerId;
use crate::protocol::{Call, Request};
use csnap_store::StoreId;
use std::collections::BTreeMap;
use types::Nanos;

/// Covers messages that are lost without a broken connection.
const REPEAT_INTERVAL: Nanos = Nanos::from_secs(5);
/// How long a process that is ending waits for the answer to a `Leave`. The server can also fence it.
const LEAVE_PATIENCE: Nanos = Nanos::from_secs(2);

#[derive(Debug)]
struct Pending {
    store: StoreId,
    request: Request,
    /// `None` for a call that outlives its layer.
    layer: Option<LayerId>,
    started: Nanos,
    repeat_at: Nanos,
}

#[derive(Debug, Default)]
pub(super) struct Calls {
    pending: BTreeMap<u64, Pending>,
    /// The number of pending calls to each store.
    counts: BTreeMap<StoreId, usize>,
    next_due: Nanos,
    now: Nanos,
}

impl Calls {
    pub fn start(&mut self, id: u64, store: StoreId, layer: Option<LayerId>, request: Request) {
        self.pending.insert(id, Pending { store, request, layer, started: Nanos::NEVER, repeat_at: Nanos::ZERO });
        *self.counts.entry(store).or_default() += 1;
        self.next_due = Nanos::ZERO;
    }

    pub fn take(&mut self, now: Nanos) -> Vec<Call> {
        self.now = now;
        let mut calls = Vec::new();
        if now >= self.next_due {
            self.next_due = Nanos::NEVER;
            for (id, pending) in &mut self.pending {
                if now >= pending.repeat_at {
                    (pending.started, pending.repeat_at) = (pending.started.min(now), now + REPEAT_INTERVAL);
                    calls.push(Call { store: pending.store, id: *id, request: pending.request.clone() });
                }
                self.next_due = self.next_due.min(pending.repeat_at);
            }
        }
        calls
    }

    pub fn has_unsent(&self) -> bool {
        self.next_due == Nanos::ZERO && !self.pending.is_empty()
    }

    pub fn stores(&self) -> impl Iterator<Item = StoreId> {
        self.counts.keys().copied()
    }

    pub fn ids(&self, store: StoreId) -> Vec<u64> {
        self.pending.iter().filter(|(_, pending)| pending.store == store).map(|(id, _)| *id).collect()
    }

    pub fn repeat(&mut self, store: StoreId) {
        self.pending.values_mut().filter(|pending| pending.store == store).for_each(|p| p.repeat_at = Nanos::ZERO);
        self.next_due = Nanos::ZERO;
    }

    /// Ends a call, and returns the layer that waits for it.
    pub fn finish(&mut self, store: StoreId, id: u64) -> Option<LayerId> {
        self.pending.get(&id).filter(|pending| pending.store == store)?;
        if let Some(count) = self.counts.remove(&store).filter(|count| *count > 1) {
            self.counts.insert(store, count - 1);
        }
        self.pending.remove(&id)?.layer
    }

    pub fn cancel_all(&mut self, layer: LayerId) {
        let own = self.pending.iter().filter(|(_, pending)| pending.layer == Some(layer));
        for (store, id) in own.map(|(id, pending)| (pending.store, *id)).collect::<Vec<_>>() {
            self.finish(store, id);
        }
    }

    pub fn is_idle(&self) -> bool {
        self.pending.values().all(|pending| self.now.since(pending.started) >= LEAVE_PATIENCE)
    }
}
