//! The steps by which a sequencer drives a join, and hands it over to the next one.

use super::{Peer, SeqOut, Sequencer, UNRESPONSIVE_TIMEOUT};
use marks::{coverage_point, invariant};
use types::{CsId, Member, Nanos, Seq};
use wire::meta::{DropReason, ViewRequest};
use wire::{DataCtl, Msg, Refusal, ReplicaReply};

const JOIN_RETRY_INTERVAL: Nanos = Nanos::from_millis(300);
/// The return of a lease waits for a joining replica for this long after the last write.
const HANDOVER_WAIT: Nanos = Nanos::from_millis(500);

/// Progress of a join.
#[derive(Clone, Debug)]
pub(super) struct Join {
    pub member: Member,
    pub base: Seq,
    pub started: bool,
    pub copied: bool,
    pub barrier: Option<Seq>,
    /// The commit has been requested, so the joining replica now counts towards the read lease quorum.
    pub commit_requested: bool,
    pub last_sent: Nanos,
    pub since: Nanos,
}

impl Sequencer {
    pub(super) fn start_join(&mut self, joiner: Option<Member>, now: Nanos) {
        let Some(member) = joiner else { return };
        if self.join.is_some() || self.view.has(member) {
            return;
        }
        let base = self.issued();
        self.peers.insert(member.cs, Peer::new(member, base, now));
        self.join = Some(Join {
            member,
            base,
            started: false,
            copied: false,
            barrier: None,
            commit_requested: false,
            last_sent: Nanos::ZERO,
            since: now,
        });
    }

    /// Handles a progress report from the joining replica.
    pub fn on_join_state(&mut self, cs: CsId, ans: &ReplicaReply, copied: bool, now: Nanos, out: &mut SeqOut) {
        let Some(j) = &mut self.join else { return };
        if ans.epoch != self.epoch || j.member.cs != cs || j.member.replica() != ans.replica {
            return;
        }
        if let Some(r) = ans.refusal {
            if r != Refusal::Starting {
                coverage_point!("sequencer.join-refused");
                out.view_changes.push(ViewRequest::Cancel(j.member));
            }
            return;
        }
        let first = !j.started;
        j.started = true;
        j.copied |= copied;
        if first {
            j.last_sent = Nanos::ZERO;
        }
        self.on_reply(cs, ans, now, out);
        self.resend(cs, now, out);
        self.drive_join(now, out);
    }

    pub(super) fn drive_join(&mut self, now: Nanos, out: &mut SeqOut) {
        let Some(j) = self.join.clone() else { return };
        let req = self.request(j.member, now);
        if !j.copied && now.since(j.last_sent) >= JOIN_RETRY_INTERVAL {
            out.send.push((j.member.cs, Msg::Data(DataCtl::JoinStart { req, base: j.base })));
            if !j.started && now.since(j.since) >= UNRESPONSIVE_TIMEOUT {
                // This changes no view. It makes the leader look for another path to the server.
                out.view_changes.push(ViewRequest::Drop(j.member, DropReason::Silent));
            }
            if j.started && self.done >= j.base {
                self.send_pull(j.member, now, out);
            }
            if let Some(j) = &mut self.join {
                j.last_sent = now;
            }
        }
        if j.copied && self.done >= j.base {
            let barrier = j.barrier.unwrap_or(self.issued());
            let last = self.peers.get(&j.member.cs).map_or(Seq(0), |p| p.last);
            let ready = last >= barrier || !self.rules.join_barrier;
            if let Some(j) = &mut self.join {
                j.barrier = Some(barrier);
                if ready && (!j.commit_requested || now.since(j.last_sent) >= JOIN_RETRY_INTERVAL) {
                    j.commit_requested = true;
                    j.last_sent = now;
                    coverage_point!("sequencer.join-requested");
                    invariant!(last >= self.done, "a replica joins the view with every acknowledged write (I1): {j:?}");
                    out.view_changes.push(ViewRequest::Add(j.member));
                }
            }
        }
    }

    fn send_pull(&self, joiner: Member, now: Nanos, out: &mut SeqOut) {
        let pull = DataCtl::Pull { req: self.request(joiner, now), sources: self.view.members.clone() };
        out.send.push((joiner.cs, Msg::Data(pull)));
    }

    /// Whether the joining replica has confirmed the start of the join under this epoch.
    pub fn has_join_started(&self) -> bool {
        self.join.as_ref().is_some_and(|join| join.started)
    }

    /// Whether the lease should not be returned yet. The join would end, because its replica lacks records.
    pub fn awaits_joiner(&self, now: Nanos) -> bool {
        let joiner = self.join.as_ref().and_then(|join| self.peers.get(&join.member.cs));
        joiner.is_some_and(|peer| peer.last < self.issued() && peer.refused.is_none())
            && now.since(self.last_issue) < HANDOVER_WAIT
            && self.rules.joins_outlive_leases
    }

    /// Tells the joining replica which records are acknowledged, so that the join can continue under the next lease.
    pub fn hand_over_join(&self, now: Nanos, out: &mut SeqOut) {
        if let Some(join) = self.join.as_ref().filter(|join| join.started && self.done >= join.base) {
            self.send_pull(join.member, now, out);
        }
    }
}
