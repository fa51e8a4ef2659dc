//! Flushes. All that are requested in one turn share one flush of the store.

use super::Requests;
use crate::replicas::Context;
use crate::work::{FlushJob, Requester, VerifyJob, Work};
use chunk_store::Ticket;
use replica::member::Access;
use replica::state::ReplicaState;
use types::{NodeId, Seq};
use wire::{CsToMds, DataCtl, Msg, Refusal, ReplicaRequest};

/// While the unanswered flush requests name this many replicas, further ones are dropped, like lost ones. Clients repeat them
/// for as long as a disk hangs.
const PARTS_MAX: usize = 1 << 17;

impl Requests {
    pub fn flush(&mut self, cx: &mut Context, from: NodeId, requests: &[ReplicaRequest], id: u64) {
        let mut parts = Vec::with_capacity(requests.len());
        self.linger.note_flush();
        for request in requests {
            let part = match cx.accept(request, Access::Flush) {
                Ok(_) => Ok(cx.store().replica(request.chunk).map_or(Seq(0), |stored| stored.last)),
                Err(Some(refusal)) => Err(refusal),
                Err(None) => return,
            };
            parts.push((Requester::new(from, request), part));
        }
        let job = FlushJob { reply: Some((from, id)), parts };
        if job.parts.iter().any(|(_, last)| last.is_ok()) {
            self.queue_flush(job);
        } else {
            send_reply(cx, &job);
        }
    }
    pub(super) fn queue_flush(&mut self, job: FlushJob) {
        if self.flush_parts < PARTS_MAX {
            self.flush_parts += job.parts.len();
            self.flushes.push(job);
        }
    }
    /// Confirms replicas to the leader after the next flush.
    pub fn verify(&mut self, job: VerifyJob) {
        self.verifications.push(job);
    }
    /// Starts one store flush for all flush requests received since the last turn.
    pub fn start_flush(&mut self, cx: &mut Context) {
        if self.flushes.is_empty() && self.verifications.is_empty() {
            return;
        }
        match cx.storage.submit(|store, ticket, fx| store.flush(ticket, fx)) {
            Ok((ticket, ())) => {
                // The flush covers each replica up to its current last record.
                let mut jobs = std::mem::take(&mut self.flushes);
                for (requester, last) in jobs.iter_mut().flat_map(|job| &mut job.parts).filter(|part| part.1.is_ok()) {
                    *last = cx.store().replica(requester.chunk).map(|stored| stored.last).ok_or(Refusal::NoReplica);
                }
                cx.storage.track(ticket, Work::Flush(jobs, std::mem::take(&mut self.verifications)));
            }
            Err(error) => {
                self.verifications.clear(); // The leader retries.
                cx.on_store_error(&error);
            }
        }
    }
    pub fn on_flushed(&mut self, cx: &mut Context, ticket: Ticket, jobs: Vec<FlushJob>, verifications: Vec<VerifyJob>) {
        for job in jobs {
            self.flush_parts -= job.parts.len();
            for (requester, last) in &job.parts {
                // A joining replica lacks blocks below its `last`, so nothing counts as durable until it is complete.
                if let (Ok(last), Some(volatile)) = (last, cx.replicas.get(requester.chunk))
                    && volatile.replica() == requester.replica
                    && volatile.resync().is_none()
                {
                    cx.replicas.on_flushed(requester.chunk, *last, ticket);
                }
            }
            send_reply(cx, &job);
        }
        let (cs, incarnation) = (cx.cfg.cs, cx.cfg.incarnation);
        for VerifyJob { reply, number, mut replicas } in verifications {
            // A replica that has finished its resync may already be a member without having learned of the commit.
            let is_whole = |stored: &ReplicaState| !stored.unclean && !stored.is_incomplete();
            replicas.retain(|(chunk, id)| cx.store().replica(*chunk).is_some_and(|r| r.replica == *id && is_whole(r)));
            cx.send(reply, Msg::CsToMds(CsToMds::Verified { cs, incarnation, number, replicas }));
        }
    }
}

fn send_reply(cx: &mut Context, job: &FlushJob) {
    let Some((node, id)) = job.reply else {
        return job.parts.iter().for_each(|(requester, last)| cx.send_ack(requester, last.err()));
    };
    let answers = job.parts.iter().map(|(requester, last)| cx.build_reply(requester, last.err(), true)).collect();
    cx.send(node, Msg::Data(DataCtl::FlushAck { answers, id }));
}
