//! The agent's end of one channel: the requests that wait for the next batch, the batch in flight, and the deliveries.

use crate::AgentRules;
use std::collections::VecDeque;
use types::Nanos;
use wire::coordination::groups::GroupOp;
use wire::coordination::locks::{LockOp, ValueUpdate};
use wire::coordination::{BATCH_REQUESTS_MAX, Batch, Channel, Delivery, Epoch, HostId, Notice, Op, ProgramId, Request};

const RESEND_INTERVAL: Nanos = Nanos::from_millis(300);
/// A batch is closed once its value blocks and names have this many bytes.
const BATCH_BYTES: usize = 256 << 10;
/// After this many deliveries the agent confirms them without waiting for the next heartbeat, so that the leader's window
/// stays open.
const CONFIRM_AFTER: u64 = 16;

#[derive(Debug, Default)]
pub struct Stream {
    queue: VecDeque<Request>,
    in_flight: Vec<Request>,
    /// The number of the latest batch.
    seq: u64,
    resend_at: Nanos,
    received: u64,
    confirmed: u64,
}

impl Stream {
    pub fn push(&mut self, request: Request) {
        self.queue.push_back(request);
    }

    pub fn push_all(&mut self, requests: impl IntoIterator<Item = Request>) {
        self.queue.extend(requests);
    }

    pub fn resend_now(&mut self) {
        self.resend_at = Nanos::ZERO;
    }

    pub fn deadline(&self) -> Nanos {
        if self.in_flight.is_empty() { Nanos::NEVER } else { self.resend_at }
    }

    pub fn needs_confirmation(&self) -> bool {
        self.received >= self.confirmed + CONFIRM_AFTER
    }

    /// Returns the number of deliveries received, for a message to the leader.
    pub fn confirm(&mut self) -> u64 {
        self.confirmed = self.received;
        self.received
    }

    /// Returns the batch to send now: the next one, or the one in flight again.
    pub fn next_batch(&mut self, host: HostId, epoch: Epoch, channel: Channel, now: Nanos) -> Option<Batch> {
        if self.in_flight.is_empty() {
            let mut bytes = 0;
            while self.in_flight.len() < BATCH_REQUESTS_MAX
                && let Some(request) = self.queue.pop_front_if(|_| bytes < BATCH_BYTES)
            {
                bytes += payload_len(&request.op);
                self.in_flight.push(request);
            }
            self.in_flight.first()?;
            self.seq += 1;
        } else if now < self.resend_at {
            return None;
        }
        self.resend_at = now + RESEND_INTERVAL;
        Some(Batch { host, epoch, channel, seq: self.seq, received: self.confirm(), requests: self.in_flight.clone() })
    }

    /// Returns the notices that are new. After a gap there are none, and the leader sends them again.
    pub fn on_deliveries(
        &mut self,
        applied: u64,
        skipped: u64,
        mut deliveries: Vec<Delivery>,
        rules: AgentRules,
    ) -> Vec<(ProgramId, Notice)> {
        if applied >= self.seq {
            self.in_flight.clear();
        }
        let end = skipped.saturating_add(deliveries.len() as u64);
        if rules.deliveries_are_ordered {
            let Some(known) = self.received.checked_sub(skipped).filter(|_| end > self.received) else { return vec![] };
            deliveries.drain(..known as usize);
        }
        self.received = self.received.max(end);
        deliveries.into_iter().flat_map(|delivery| delivery.0).collect()
    }
}

fn payload_len(op: &Op) -> usize {
    match op {
        Op::Lock(LockOp::Convert { update, .. } | LockOp::Unlock { update, .. }) => {
            if let ValueUpdate::Set(bytes) = update { bytes.len() } else { 0 }
        }
        Op::Lock(LockOp::OpenSpace { name, .. } | LockOp::Lock { name, .. }) => name.len(),
        Op::Group(op @ GroupOp::Resolve { node, .. }) => op.group().len() + node.len(),
        Op::Group(op) => op.group().len(),
        _ => 0,
    }
}
