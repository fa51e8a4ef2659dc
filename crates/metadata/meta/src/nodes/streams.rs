//! The leader's positions in the agents' streams, and the admission of lock requests to the log.

use host::node::Effects;
use meta_state::State;
use meta_state::coordination::{deliveries, stream};
use std::collections::{BTreeMap, VecDeque};
use wire::coordination::{Batch, Channel, CoordinationMsg, Epoch, HostId, PerChannel};

/// The most deliveries that are sent beyond those that the agent has confirmed.
const WINDOW: u64 = 64;
/// A message is closed once its deliveries have this many bytes.
const MESSAGE_BYTES: usize = 256 << 10;
/// The most batches of lock requests that are proposed and not yet applied. A fence or a view change is queued in the log
/// behind no more than these.
const LOCK_BATCHES_MAX: usize = 4;

/// Positions are counts of deliveries.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cursor {
    received: u64,
    /// `None` until the agent has reported its position on its current connection.
    sent: Option<u64>,
    sent_at_last_heartbeat: u64,
    /// The number of applied batches that the agent was last told.
    reported: Option<u64>,
    /// The newest batch that this leader has accepted.
    proposed: u64,
}

impl Cursor {
    fn confirm(&mut self, received: u64) {
        self.received = self.received.max(received);
        self.sent = Some(self.sent.unwrap_or(0).max(self.received));
    }

    /// Goes back if deliveries that were sent before the previous heartbeat are still missing.
    pub fn on_heartbeat(&mut self, received: u64) {
        self.sent.take_if(|_| self.received.max(received) < self.sent_at_last_heartbeat);
        self.confirm(received);
        self.sent_at_last_heartbeat = self.sent.unwrap_or(0);
    }

    /// Returns true if the batch has to be proposed.
    pub fn on_batch(&mut self, seq: u64, applied: u64, received: u64) -> bool {
        if seq <= applied {
            (self.sent, self.reported) = (None, None);
        }
        self.confirm(received);
        seq == applied + 1 && std::mem::replace(&mut self.proposed, seq) != seq
    }

    pub fn forget_proposal(&mut self) {
        self.proposed = 0;
    }
}

#[derive(Debug, Default)]
pub(super) struct Streams(BTreeMap<(HostId, Epoch), PerChannel<Cursor>>);

impl Streams {
    pub fn cursor(&mut self, host: HostId, epoch: Epoch, channel: Channel) -> &mut Cursor {
        &mut self.0.entry((host, epoch)).or_default()[channel]
    }

    pub fn forget_positions(&mut self, host: HostId) {
        let channels = self.0.range_mut((host, Epoch(0))..=(host, Epoch(u64::MAX)));
        channels
            .flat_map(|(_, channels)| &mut channels.0)
            .for_each(|cursor| (cursor.sent, cursor.reported) = (None, None));
    }

    pub fn retain(&mut self, is_current: impl Fn(HostId, Epoch) -> bool) {
        self.0.retain(|(host, epoch), _| is_current(*host, *epoch));
    }

    /// Sends a node's agent what it lacks of one channel.
    pub fn push(&mut self, state: &State, host: HostId, channel: Channel, fx: &mut Effects) {
        let Some(node) = state.coordination().nodes.get(host) else { return };
        let (cursor, stream) = (self.cursor(host, node.epoch, channel), stream(state.kv(), host, channel));
        cursor.received = cursor.received.max(stream.trimmed);
        while let Some(skipped) = cursor.sent.map(|sent| sent.max(cursor.received)) {
            let count = stream.produced.min(cursor.received.saturating_add(WINDOW)).saturating_sub(skipped);
            if count == 0 && cursor.reported == Some(stream.applied) {
                return;
            }
            let (mut list, mut bytes) = (Vec::new(), 0);
            for (delivery, size) in deliveries(state.kv(), host, channel, skipped).take(count as usize) {
                list.push(delivery);
                bytes += size;
                if bytes >= MESSAGE_BYTES {
                    break;
                }
            }
            let is_last = bytes < MESSAGE_BYTES;
            (cursor.sent, cursor.reported) = (Some(skipped + list.len() as u64), Some(stream.applied));
            let (epoch, applied) = (node.epoch, stream.applied);
            super::send(
                node.agent,
                CoordinationMsg::Deliveries { epoch, channel, applied, skipped, deliveries: list },
                fx,
            );
            if is_last {
                return;
            }
        }
    }
}

/// Lets batches of lock requests into the log in order of arrival. Each node has at most one waiting.
#[derive(Debug, Default)]
pub(super) struct Admission {
    waiting: VecDeque<Batch>,
    in_flight: usize,
}

impl Admission {
    pub fn enqueue(&mut self, batch: Batch) {
        self.waiting.push_back(batch);
    }

    pub fn next(&mut self) -> Option<Batch> {
        self.waiting.pop_front_if(|_| self.in_flight < LOCK_BATCHES_MAX).inspect(|_| self.in_flight += 1)
    }

    pub fn finish(&mut self) {
        self.in_flight = self.in_flight.saturating_sub(1);
    }
}
