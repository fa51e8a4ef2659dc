//! Conversion and validation between pstorage's wire types and the types of the Raft library.

use bytes::Bytes;
use protobuf::{Message as _, ProtobufEnum as _};
use raft::eraftpb::{self as pb, ConfChangeTransition, ConfChangeType, EntryType, MessageType};
use raft_log::LogEntry;
use types::MdsId;
use wire::raft::{RaftConf, RaftConfChange, RaftEntry, RaftMessage, RaftSnapshot, SNAPSHOT_MAX};

/// Upper bound on terms, which must fit into lease epochs. Only a faulty peer sends a larger one.
pub(crate) const TERM_LIMIT: u64 = 1 << 24;
/// Upper bound on indexes. Only a faulty peer sends a larger one, which could overflow when incremented.
const INDEX_LIMIT: u64 = 1 << 62;

pub(crate) fn id(x: MdsId) -> u64 {
    u64::from(x.0)
}
/// Converts a library node id. In both representations, 0 means no server.
pub(crate) fn mds(x: u64) -> MdsId {
    MdsId(u32::try_from(x).expect("ids are checked to fit 32 bits before the library sees them"))
}

fn sorted(list: &[u64]) -> Vec<u64> {
    let mut v = list.to_vec();
    v.sort_unstable();
    v
}

/// Converts a membership configuration to the library's form.
pub(crate) fn conf_state(m: &RaftConf) -> pb::ConfState {
    pb::ConfState {
        voters: m.voters.clone(),
        learners: m.learners.clone(),
        voters_outgoing: m.voters_outgoing.clone(),
        learners_next: m.learners_next.clone(),
        auto_leave: m.auto_leave,
        ..Default::default()
    }
}
/// Converts a membership configuration from the library's form. The lists are sorted, because the library's order is
/// arbitrary.
pub(crate) fn conf(c: &pb::ConfState) -> RaftConf {
    RaftConf {
        voters: sorted(&c.voters),
        learners: sorted(&c.learners),
        voters_outgoing: sorted(&c.voters_outgoing),
        learners_next: sorted(&c.learners_next),
        auto_leave: c.auto_leave,
    }
}
/// Rejects configurations that the library could not restore.
pub(crate) fn check_conf(m: &RaftConf) -> Result<(), &'static str> {
    for list in [&m.voters, &m.learners, &m.voters_outgoing, &m.learners_next] {
        if list.iter().any(|x| !is_id(*x)) || list.windows(2).any(|w| w[0] >= w[1]) {
            return Err("the Raft configuration has invalid, duplicate or unsorted member ids");
        }
    }
    if m.voters.is_empty() {
        return Err("the Raft configuration has no voters");
    }
    if m.voters_outgoing.is_empty() && (m.auto_leave || !m.learners_next.is_empty()) {
        return Err("the Raft configuration is not joint but is set to leave a joint configuration");
    }
    if m.learners.iter().any(|x| m.voters.contains(x) || m.voters_outgoing.contains(x)) {
        return Err("the Raft configuration lists a member as both learner and voter");
    }
    if m.learners_next.iter().any(|x| m.voters.contains(x) || !m.voters_outgoing.contains(x)) {
        return Err("the Raft configuration has a future learner that is not an outgoing voter");
    }
    Ok(())
}
fn is_id(x: u64) -> bool {
    x != 0 && u32::try_from(x).is_ok()
}

pub(crate) fn change_to_pb(c: &RaftConfChange) -> Result<pb::ConfChangeV2, &'static str> {
    let transition = match c.transition {
        0 => ConfChangeTransition::Auto,
        1 => ConfChangeTransition::Implicit,
        2 => ConfChangeTransition::Explicit,
        _ => return Err("a membership change has an unknown transition"),
    };
    let mut v2 = pb::ConfChangeV2 { transition, context: c.context.clone().into(), ..Default::default() };
    for (kind, node) in &c.changes {
        let change_type = match kind {
            0 => ConfChangeType::AddNode,
            1 => ConfChangeType::RemoveNode,
            2 => ConfChangeType::AddLearnerNode,
            _ => return Err("a membership change has an unknown type"),
        };
        if !is_id(*node) {
            return Err("a membership change has an invalid server id");
        }
        v2.changes.push(pb::ConfChangeSingle { change_type, node_id: *node, ..Default::default() });
    }
    Ok(v2)
}
fn change_from_pb(v2: &pb::ConfChangeV2) -> RaftConfChange {
    RaftConfChange {
        transition: match v2.transition {
            ConfChangeTransition::Auto => 0,
            ConfChangeTransition::Implicit => 1,
            ConfChangeTransition::Explicit => 2,
        },
        changes: v2
            .changes
            .iter()
            .map(|s| {
                let kind = match s.change_type {
                    ConfChangeType::AddNode => 0,
                    ConfChangeType::RemoveNode => 1,
                    ConfChangeType::AddLearnerNode => 2,
                };
                (kind, s.node_id)
            })
            .collect(),
        context: v2.context.to_vec(),
    }
}

/// Returns the membership change in a library entry, or `None` if the entry is a command.
pub(crate) fn change_of(e: &pb::Entry) -> Option<pb::ConfChangeV2> {
    const ENCODED_BY_LIBRARY: &str = "membership changes in memory were encoded by the Raft library";
    match e.entry_type {
        EntryType::EntryNormal => None,
        EntryType::EntryConfChangeV2 => Some(pb::ConfChangeV2::parse_from_bytes(&e.data).expect(ENCODED_BY_LIBRARY)),
        // The library's legacy format for a single change. It is handled for completeness, but never proposed.
        EntryType::EntryConfChange => {
            let v1 = pb::ConfChange::parse_from_bytes(&e.data).expect(ENCODED_BY_LIBRARY);
            let one = pb::ConfChangeSingle { change_type: v1.change_type, node_id: v1.node_id, ..Default::default() };
            Some(pb::ConfChangeV2 { changes: vec![one].into(), context: v1.context, ..Default::default() })
        }
    }
}

const COMMAND: u8 = 0;
const MEMBERSHIP: u8 = 1;
fn encode_entry(e: &pb::Entry) -> (u8, Bytes) {
    match change_of(e) {
        None => (COMMAND, e.data.clone()),
        Some(v2) => {
            let bytes = postcard::to_vec(&change_from_pb(&v2));
            (MEMBERSHIP, bytes.expect("serializing into a growable vector cannot fail").into())
        }
    }
}
fn decode_entry(kind: u8, index: u64, term: u64, data: Bytes) -> Result<pb::Entry, &'static str> {
    let (entry_type, data) = match kind {
        COMMAND => (EntryType::EntryNormal, data),
        MEMBERSHIP => {
            let (c, rest) =
                postcard::take_from_bytes::<RaftConfChange>(&data).map_err(|_| "a membership change is malformed")?;
            if !rest.is_empty() {
                return Err("a membership change has trailing bytes");
            }
            let bytes = change_to_pb(&c)?.write_to_bytes();
            (EntryType::EntryConfChangeV2, bytes.map_err(|_| "failed to encode a membership change")?.into())
        }
        _ => return Err("an entry has an unknown kind"),
    };
    Ok(pb::Entry { entry_type, index, term, data, ..Default::default() })
}

/// Converts a library entry for the on-disk log.
pub(crate) fn to_log(e: &pb::Entry) -> LogEntry {
    let (kind, data) = encode_entry(e);
    LogEntry { index: e.index, term: e.term, kind, data }
}
/// Converts an entry of the on-disk log for the library.
pub(crate) fn from_log(e: &LogEntry) -> Result<pb::Entry, &'static str> {
    decode_entry(e.kind, e.index, e.term, e.data.clone())
}

/// Returns true if the message is a vote or pre-vote request.
pub fn is_vote_request(m: &RaftMessage) -> bool {
    [MessageType::MsgRequestVote, MessageType::MsgRequestPreVote].iter().any(|kind| *kind as u8 == m.kind)
}
/// Returns true for the messages that only a leader sends. A leader without a quorum steps down within an election timeout.
pub fn is_from_leader(m: &RaftMessage) -> bool {
    [MessageType::MsgAppend, MessageType::MsgHeartbeat].iter().any(|kind| *kind as u8 == m.kind)
}
/// Returns true for the message types that are sent between servers; the wire uses the library's numbering. Proposals
/// and reads are never forwarded, and the remaining types are internal to the library.
fn is_network_message(kind: MessageType) -> bool {
    match kind {
        MessageType::MsgAppend
        | MessageType::MsgAppendResponse
        | MessageType::MsgRequestVote
        | MessageType::MsgRequestVoteResponse
        | MessageType::MsgSnapshot
        | MessageType::MsgHeartbeat
        | MessageType::MsgHeartbeatResponse
        | MessageType::MsgTimeoutNow
        | MessageType::MsgRequestPreVote
        | MessageType::MsgRequestPreVoteResponse => true,
        MessageType::MsgHup
        | MessageType::MsgBeat
        | MessageType::MsgPropose
        | MessageType::MsgUnreachable
        | MessageType::MsgSnapStatus
        | MessageType::MsgCheckQuorum
        | MessageType::MsgTransferLeader
        | MessageType::MsgReadIndex
        | MessageType::MsgReadIndexResp => false,
    }
}

/// Converts a message for the wire. Returns `None` for one that is never sent.
pub(crate) fn to_wire(mut m: pb::Message) -> Option<RaftMessage> {
    if !is_network_message(m.msg_type) {
        return None;
    }
    // The library batches entries into an empty append without checking that they follow its index, as when a member
    // returns. The receiver would have to reject that, and the leader repeats a lost append.
    if m.msg_type == MessageType::MsgAppend && m.entries.first().is_some_and(|first| first.index != m.index + 1) {
        return None;
    }
    let snapshot = m.snapshot.take().filter(|_| m.msg_type == MessageType::MsgSnapshot).map(|s| {
        let meta = s.get_metadata();
        let (index, term, conf) = (meta.index, meta.term, conf(meta.get_conf_state()));
        RaftSnapshot { index, term, conf, data: s.data.to_vec() }
    });
    let entries = m
        .entries
        .iter()
        .map(|e| {
            let (kind, data) = encode_entry(e);
            RaftEntry { kind, term: e.term, index: e.index, data: data.to_vec(), context: Vec::new() }
        })
        .collect();
    Some(RaftMessage {
        kind: m.msg_type as u8,
        to: m.to,
        from: m.from,
        term: m.term,
        log_term: m.log_term,
        index: m.index,
        entries,
        commit: m.commit,
        commit_term: m.commit_term,
        snapshot,
        request_snapshot: m.request_snapshot,
        reject: m.reject,
        reject_hint: m.reject_hint,
        context: m.context.to_vec(),
        deprecated_priority: m.deprecated_priority,
        priority: m.priority,
    })
}

/// Converts a message from the wire. Rejects anything that a correct member would not send, because the library panics
/// on some such input.
pub(crate) fn from_wire(w: RaftMessage) -> Result<pb::Message, &'static str> {
    let msg_type =
        MessageType::from_i32(i32::from(w.kind)).filter(|k| is_network_message(*k)).ok_or("unknown message type")?;
    if !is_id(w.from) || !is_id(w.to) {
        return Err("invalid sender or receiver id");
    }
    if w.term == 0 || w.term > TERM_LIMIT || [w.log_term, w.commit_term].iter().any(|t| *t >= TERM_LIMIT) {
        return Err("a term is out of range");
    }
    if [w.index, w.commit, w.reject_hint, w.request_snapshot].iter().any(|i| *i >= INDEX_LIMIT) {
        return Err("an index is out of range");
    }
    if (msg_type == MessageType::MsgSnapshot) != w.snapshot.is_some()
        || (msg_type != MessageType::MsgAppend && !w.entries.is_empty())
    {
        return Err("the payload does not match the message type");
    }
    // The library uses term 0 for entries that it does not have, so such an append would match beyond the end of the
    // log.
    if msg_type == MessageType::MsgAppend && (w.index == 0 || w.log_term == 0) {
        return Err("the append starts before the initial snapshot");
    }
    let mut m = pb::Message { msg_type, ..Default::default() };
    let (mut index, mut term) = (w.index, w.log_term);
    for e in w.entries {
        index += 1;
        if e.index != index || e.term < term || e.term > w.term || e.term == 0 {
            return Err("the entries have invalid or out-of-order indexes or terms");
        }
        if e.data.len() > raft_log::ENTRY_MAX || !e.context.is_empty() {
            return Err("an entry is too large or has a context");
        }
        term = e.term;
        m.entries.push(decode_entry(e.kind, e.index, e.term, e.data.into())?);
    }
    if let Some(s) = w.snapshot {
        if s.index == 0 || s.index >= INDEX_LIMIT || s.term == 0 || s.term > w.term {
            return Err("the snapshot has an invalid index or term");
        }
        if s.data.len() > SNAPSHOT_MAX {
            return Err("the snapshot is too large");
        }
        check_conf(&s.conf)?;
        m.snapshot = Some(snapshot(s.index, s.term, &s.conf, s.data.into())).into();
    }
    (m.to, m.from, m.term) = (w.to, w.from, w.term);
    (m.log_term, m.index, m.commit, m.commit_term) = (w.log_term, w.index, w.commit, w.commit_term);
    (m.request_snapshot, m.reject, m.reject_hint) = (w.request_snapshot, w.reject, w.reject_hint);
    (m.context, m.priority) = (w.context.into(), w.priority);
    m.deprecated_priority = w.deprecated_priority;
    Ok(m)
}

/// Builds a snapshot in the library's form.
pub(crate) fn snapshot(index: u64, term: u64, conf: &RaftConf, data: Bytes) -> pb::Snapshot {
    let mut x = pb::Snapshot { data, ..Default::default() };
    let meta = x.mut_metadata();
    (meta.index, meta.term) = (index, term);
    meta.set_conf_state(conf_state(conf));
    x
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_append_whose_entries_do_not_follow_its_index_is_not_sent() {
        let append = |first: u64| {
            let entries = vec![pb::Entry { index: first, term: 1, ..Default::default() }].into();
            pb::Message {
                msg_type: MessageType::MsgAppend,
                index: 5,
                log_term: 1,
                term: 1,
                entries,
                ..Default::default()
            }
        };
        assert_eq!([3, 6, 8].map(|first| to_wire(append(first)).is_some()), [false, true, false]);
    }
}
