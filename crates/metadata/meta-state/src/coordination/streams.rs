//! The two channels of each node: which batches were applied, and the deliveries that its agent has yet to receive. Any
//! leader can therefore continue a stream without a gap or a repetition.

use crate::kv::Kv;
use crate::table::{self, DELIVERY, KeyBuf, Row, RowError, STREAM};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use wire::coordination::locks::Grant;
use wire::coordination::{Channel, Delivery, HostId, Notice, Owner, Reply};

/// A delivery is closed once its notices have about this many bytes.
const DELIVERY_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Stream {
    /// The number of batches that were applied.
    pub applied: u64,
    /// The number of deliveries that were removed. Deliveries are numbered from 0.
    pub trimmed: u64,
    /// The number of deliveries that were produced.
    pub produced: u64,
}
impl Row for Stream {}
impl Row for Delivery {}

fn stream_key(host: HostId, channel: Channel) -> KeyBuf {
    KeyBuf::table(STREAM).u32(host.0).u8(channel as u8)
}

fn delivery_key(host: HostId, channel: Channel, number: u64) -> KeyBuf {
    KeyBuf::table(DELIVERY).u32(host.0).u8(channel as u8).u64(number)
}

pub fn stream<K: Kv>(kv: &K, host: HostId, channel: Channel) -> Stream {
    table::get(kv, &stream_key(host, channel)).unwrap_or_default()
}

/// Returns the stored deliveries from number `first` on, each with its size in bytes.
pub fn deliveries<K: Kv>(
    kv: &K,
    host: HostId,
    channel: Channel,
    first: u64,
) -> impl Iterator<Item = (Delivery, usize)> {
    kv.range(&delivery_key(host, channel, first), Some(&delivery_key(host, channel, u64::MAX)))
        .map_while(|(key, value)| Some((table::decode(&key, &value).ok()?, value.len())))
}

/// Counts a batch if it is the next one.
pub(super) fn admit<K: Kv>(kv: &mut K, host: HostId, channel: Channel, seq: u64) -> bool {
    let stream = stream(kv, host, channel);
    let is_next = seq.checked_sub(1) == Some(stream.applied);
    if is_next {
        table::put(kv, &stream_key(host, channel), &Stream { applied: seq, ..stream });
    }
    is_next
}

pub(super) fn trim<K: Kv>(kv: &mut K, host: HostId, channel: Channel, received: u64) {
    let mut stream = stream(kv, host, channel);
    let before = stream.trimmed;
    while stream.trimmed < received.min(stream.produced) && kv.delete(&delivery_key(host, channel, stream.trimmed)) {
        stream.trimmed += 1;
    }
    if stream.trimmed > before {
        table::put(kv, &stream_key(host, channel), &stream);
    }
}

/// Stores the notices of one command, and adds the nodes that get some to `hosts`.
pub(super) fn append<K: Kv>(
    kv: &mut K,
    notices: impl Iterator<Item = (Owner, Channel, Notice)>,
    hosts: &mut BTreeSet<HostId>,
) {
    let mut open: BTreeMap<(HostId, Channel), (Delivery, usize)> = BTreeMap::new();
    for (owner, channel, notice) in notices {
        let (delivery, bytes) = open.entry((owner.host, channel)).or_default();
        *bytes += approximate_size(&notice);
        delivery.0.push((owner.program, notice));
        if *bytes >= DELIVERY_BYTES {
            push(kv, owner.host, channel, &std::mem::take(delivery));
            *bytes = 0;
        }
    }
    for ((host, channel), (delivery, _)) in open {
        hosts.insert(host);
        if !delivery.0.is_empty() {
            push(kv, host, channel, &delivery);
        }
    }
}

fn push<K: Kv>(kv: &mut K, host: HostId, channel: Channel, delivery: &Delivery) {
    let stream = stream(kv, host, channel);
    table::put(kv, &delivery_key(host, channel, stream.produced), delivery);
    table::put(kv, &stream_key(host, channel), &Stream { produced: stream.produced.saturating_add(1), ..stream });
}

fn approximate_size(notice: &Notice) -> usize {
    use wire::coordination::groups::GroupEvent;
    32 + match notice {
        Notice::Reply { result: Ok(Reply::Granted(Grant { value: Some(value), .. })), .. }
        | Notice::Completed { result: Ok(Grant { value: Some(value), .. }), .. } => value.bytes.len(),
        Notice::Group { group, event: GroupEvent::Start { view, .. } } => group.len() + 128 * view.members.len(),
        Notice::Group { group, .. } => group.len(),
        _ => 0,
    }
}

pub(super) fn remove<K: Kv>(kv: &mut K, host: HostId) {
    table::delete_prefix(kv, &KeyBuf::table(STREAM).u32(host.0));
    table::delete_prefix(kv, &KeyBuf::table(DELIVERY).u32(host.0));
}

/// Validates every row of this module.
pub(super) fn open<K: Kv>(kv: &K) -> Result<(), RowError> {
    table::read_all::<Stream, K>(kv, STREAM, |mut k, _| k.u32().and(k.u8()).and(k.end(())))?;
    table::read_all::<Delivery, K>(kv, DELIVERY, |mut k, _| k.u32().and(k.u8()).and(k.u64()).and(k.end(())))
}
