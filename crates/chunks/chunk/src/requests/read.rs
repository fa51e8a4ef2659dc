//! The requests that change no data: reads, allocation and state queries, read leases and notices of stable records.

use crate::read_load::ReadLoad;
use crate::replicas::{Content, Context};
use crate::validation::is_valid_range;
use crate::work::{AfterPatch, Read, Requester, Work};
use replica::member::{Access, report};
use replica::state::ReplicaState;
use types::NodeId;
use wire::versions::VersionMsg;
use wire::{DataCtl, DataMsg, Msg, Refusal, ReplicaRequest};

pub(crate) fn start(cx: &mut Context, load: &mut ReadLoad, request: &ReplicaRequest, read: Read) {
    let Read { offset, length, .. } = read;
    if !is_valid_range(offset, length) {
        let from = read.requester.node;
        return cx.log(format!("{from}: invalid read of {length} bytes at offset {offset}: unaligned or out of range"));
    }
    let started = cx.accept(request, Access::Read).and_then(|verdict| {
        let work = Work::Read { read, grants_read_lease: verdict.grants_read_lease };
        load.start(cx, work, |store, ticket, fx| store.read(ticket, request.chunk, offset, length, false, fx))
            .map_err(|error| cx.on_store_error(&error))
    });
    if let Err(Some(refusal)) = started {
        finish(cx, &read, Err(refusal), false);
    }
}

pub(crate) fn finish(cx: &mut Context, read: &Read, content: Content, read_lease: bool) {
    let (ans, payload, crcs) = cx.build_read_reply(&read.requester, content, read_lease);
    cx.send(read.requester.node, Msg::Read(DataMsg { ans, id: read.id, offset: read.offset, crcs, payload }));
}

/// Reports which ranges hold data. The request is admitted like a read.
pub(crate) fn allocation(cx: &mut Context, request: &ReplicaRequest, read: Read) {
    let (refusal, read_lease) = match cx.accept(request, Access::Read) {
        Ok(verdict) => (None, verdict.grants_read_lease),
        Err(None) => return,
        Err(refusal) => (refusal, false),
    };
    let ans = cx.build_reply(&read.requester, refusal, read_lease);
    let runs = if refusal.is_none() { cx.store().allocated(request.chunk) } else { Vec::new() };
    let runs = clip(&runs, read.offset, read.length);
    cx.send(read.requester.node, Msg::Data(DataCtl::Allocated { ans, id: read.id, runs }));
}

/// Handles a request whose whole reply is an acknowledgement, which carries a read lease.
pub(crate) fn acknowledge(cx: &mut Context, from: NodeId, request: &ReplicaRequest, access: Access) {
    let refusal = match cx.accept(request, access) {
        Ok(_) => None,
        Err(None) => return,
        Err(refusal) => refusal,
    };
    cx.send_ack(&Requester::new(from, request), refusal);
}

/// Reports the state of a replica.
pub(crate) fn state(cx: &mut Context, from: NodeId, request: &ReplicaRequest) {
    let (chunk, requester) = (request.chunk, Requester::new(from, request));
    let verdict = match cx.admit(request, Access::State) {
        Ok(verdict) => verdict,
        Err(refusal) => {
            let ans = cx.build_reply(&requester, Some(refusal), false);
            return cx.send(from, Msg::Data(DataCtl::State { ans, report: None }));
        }
    };
    let then = AfterPatch::SendState(requester);
    let result = if verdict.create {
        // Store the epoch with the new replica, so that an older holder cannot write to it after the reply.
        let mut state = ReplicaState::new(chunk, request.replica);
        state.promised = request.epoch;
        cx.patch(chunk, Some(state), Vec::new(), true, None, then)
    } else {
        let prepared = cx.prepare(request, &verdict);
        if cx.volatile(chunk).is_none_or(|volatile| volatile.is_idle()) {
            prepared.map(|()| send_state(cx, &requester))
        } else {
            // In-flight changes must complete before the replica reports them.
            prepared.and_then(|()| cx.patch(chunk, None, Vec::new(), false, None, then))
        }
    };
    if let Err(error) = result {
        cx.on_store_error(&error);
    }
}

pub(crate) fn send_state(cx: &mut Context, to: &Requester) {
    let held = cx.volatile(to.chunk).map(|volatile| volatile.held());
    let stored = cx.requested_replica(to);
    let is_current = stored.is_some_and(|stored| to.epoch == stored.promised && Some(stored.last) == held);
    let report = stored.map(report);
    let ans = cx.build_reply(to, report.is_none().then_some(Refusal::NoReplica), is_current);
    match matches!(to.node, NodeId::Cs(_)) && cx.has_versions(to.chunk) {
        true => cx.send(to.node, VersionMsg::State { ans, report }.into()),
        false => cx.send(to.node, Msg::Data(DataCtl::State { ans, report })),
    }
}

/// Returns the parts of the ascending `runs` that lie within a range.
fn clip(runs: &[(u32, u32)], offset: u32, length: u32) -> Vec<(u32, u32)> {
    let end = u64::from(offset) + u64::from(length);
    let part = |&(o, l): &(u32, u32)| {
        let (from, to) = (o.max(offset), (u64::from(o) + u64::from(l)).min(end));
        // The length is at most `l`, so the cast is lossless.
        (u64::from(from) < to).then(|| (from, (to - u64::from(from)) as u32))
    };
    runs.iter().filter_map(part).collect()
}
