//! Joins in progress. The leader drives the joins of chunks without a writer, and supervises all joins.

use crate::MetaServer;
use crate::limits::{JOIN_IDLE_TIMEOUT, JOIN_TIMEOUT};
use crate::propose::OnApply;
use crate::views::view_changed;
use host::node::Effects;
use marks::mark;
use meta_state::{Command, Outcome, ViewChange};
use replica::sequencer::SeqOut;
use types::{ChunkId, CsId, InodeId, NodeId};
use wire::DataCtl;
use wire::meta::ViewRequest;

impl MetaServer {
    /// Handles a chunk server's reply in a join that the leader drives.
    pub(crate) fn handle_join_message(&mut self, cs: CsId, d: DataCtl, fx: &mut Effects) {
        let now = self.now;
        let Some(l) = &mut self.leader else { return };
        let mut out = SeqOut::default();
        let chunk = match d {
            DataCtl::JoinState { ans, copied, .. } => {
                let Some(j) = l.joins.get_mut(&ans.chunk) else { return };
                if copied {
                    j.since = now;
                }
                j.seq.on_join_state(cs, &ans, copied, now, &mut out);
                ans.chunk
            }
            DataCtl::Ack(ans) => {
                let Some(j) = l.joins.get_mut(&ans.chunk) else { return };
                j.seq.on_reply(cs, &ans, now, &mut out);
                ans.chunk
            }
            _ => return,
        };
        self.process_join_output(chunk, out, fx);
    }

    fn process_join_output(&mut self, chunk: ChunkId, out: SeqOut, fx: &mut Effects) {
        for (cs, m) in out.send {
            fx.send.push((NodeId::Cs(cs), m));
        }
        let Some(l) = &mut self.leader else { return };
        let Some(j) = l.joins.get_mut(&chunk) else { return };
        if out.fenced {
            return cancel_join(self, chunk);
        }
        for w in out.view_changes {
            match w {
                ViewRequest::Add(m) if m == j.member => {
                    mark!("views.group-join-done");
                    let ino = j.ino;
                    // The sequencer repeats the request if it has to wait.
                    if !self.may_grow(chunk) {
                        return;
                    }
                    // Readers must return their leases before the view grows. The join also waits until every revoked
                    // holder has acknowledged the revocation, because it could otherwise read from a member that no
                    // later fence has to reach.
                    let leaves_first = self.cfg.rules.readers_leave_before_join;
                    let Some(l) = &mut self.leader else { return };
                    if let Some(f) = l.files.get(&ino).filter(|_| leaves_first) {
                        if !f.revoked.is_empty() {
                            return;
                        }
                        if !f.holders.is_empty() {
                            mark!("views.readers-leave-first");
                            l.joins.entry(chunk).and_modify(|j| j.ready = true);
                            return self.recall_all(ino);
                        }
                    }
                    return self.commit_join(chunk);
                }
                ViewRequest::Cancel(_) => return cancel_join(self, chunk),
                _ => {}
            }
        }
    }

    fn commit_join(&mut self, chunk: ChunkId) {
        let Some(ver) = self.state.chunk(chunk).map(|r| r.view.ver) else { return };
        let Some(l) = &mut self.leader else { return };
        if l.changing.contains(&chunk) {
            return;
        }
        let Some(j) = l.joins.get_mut(&chunk).filter(|j| !j.committing) else { return };
        j.committing = true;
        let m = j.member;
        self.propose_view_change(chunk, ver, ViewChange::JoinCommit(m));
    }
    /// Commits the fully synced joining replicas of a file once it has no lease holders.
    pub(crate) fn commit_ready_joins(&mut self, ino: InodeId) {
        let Some(l) = &self.leader else { return };
        let ready: Vec<ChunkId> =
            l.joins.iter().filter(|(_, j)| j.ino == ino && j.ready && !j.committing).map(|(c, _)| *c).collect();
        for c in ready {
            match self.may_grow(c) {
                true => self.commit_join(c),
                false => {
                    self.leader.as_mut().and_then(|l| l.joins.get_mut(&c)).into_iter().for_each(|j| j.ready = false);
                }
            }
        }
    }

    /// Records a server's resync progress. Progress on any replica extends the timeout of all of them, because they
    /// take turns.
    pub(crate) fn record_resync_progress(&mut self, cs: CsId, filling: Vec<(ChunkId, u64)>) {
        let (Some(l), Some(s)) = (&mut self.leader, self.servers.get_mut(&cs)) else { return };
        if filling != s.resyncing && filling.iter().any(|f| f.1 > 0) && self.cfg.rules.slow_joins_continue {
            for (c, _) in &filling {
                l.joins.entry(*c).and_modify(|j| j.since = self.now);
                l.join_began.entry(*c).and_modify(|began| *began = self.now);
            }
        }
        s.resyncing = filling;
    }

    /// Advances the joins that the leader drives, and checks the others for timeouts.
    pub(crate) fn sweep_joins(&mut self, fx: &mut Effects) {
        let now = self.now;
        let Some(l) = &mut self.leader else { return };
        let mut outs = vec![];
        let mut cancel = vec![];
        for (c, j) in &mut l.joins {
            let cs = j.member.cs;
            let lost = self.servers.get(&cs).is_none_or(|s| s.is_dead(now)) || self.leaving.contains(&cs);
            if lost || now.since(j.since) >= JOIN_TIMEOUT {
                cancel.push(*c);
                continue;
            }
            let mut out = SeqOut::default();
            j.seq.tick(now, &mut out);
            outs.push((*c, out));
        }
        for c in cancel {
            cancel_join(self, c);
        }
        for (c, out) in outs {
            self.process_join_output(c, out, fx);
        }
        self.supervise_joins(fx);
    }

    /// Cancels joins that have no driver, and resends the view to lease holders that may have missed their join.
    fn supervise_joins(&mut self, fx: &mut Effects) {
        let now = self.now;
        let joining: Vec<ChunkId> = self.state.joining().collect();
        let Some(l) = &mut self.leader else { return };
        l.join_began.retain(|c, _| joining.contains(c));
        let mut cancel = vec![];
        let mut resend = vec![];
        let mut recall = vec![];
        for c in joining {
            if l.joins.contains_key(&c) || l.changing.contains(&c) || l.is_taking_over(c) {
                continue;
            }
            let Some(rec) = self.state.chunk(c) else { continue };
            let Some(j) = rec.view.joiner else { continue };
            let written = l.files.get(&rec.ino).is_some_and(|f| f.writer().is_some());
            let began = *l.join_began.entry(c).or_insert(now);
            let lost = self.servers.get(&j.cs).is_none_or(|s| s.is_dead(now)) || self.leaving.contains(&j.cs);
            if !written || lost || now.since(began) >= JOIN_TIMEOUT {
                cancel.push((c, rec.view.ver, j));
            } else if now.since(began) >= JOIN_IDLE_TIMEOUT {
                mark!("views.join-of-idle-holder");
                recall.push(rec.ino); // The holder is not using this chunk, so the leader will drive the next join.
            } else if now.since(began).as_millis() % 1000 < 60 && now != began {
                resend.push(c);
            }
        }
        for c in resend {
            self.announce_view(c, fx);
        }
        for ino in recall {
            self.recall_all(ino);
        }
        for (c, ver, j) in cancel {
            self.propose_view_change(c, ver, ViewChange::JoinCancel(j));
        }
    }
}

pub(crate) fn join_cancelled(m: &mut MetaServer, chunk: ChunkId, outcome: Outcome, fx: &mut Effects) {
    if let Some(l) = &mut m.leader {
        l.joins.remove(&chunk);
    }
    view_changed(m, chunk, outcome, fx);
}
/// Cancels a join that the leader drives.
pub(crate) fn cancel_join(m: &mut MetaServer, chunk: ChunkId) {
    let Some(rec) = m.state.chunk(chunk) else {
        mark!("views.cut-while-joining");
        // The file was removed or truncated in the meantime.
        if let Some(l) = &mut m.leader {
            l.joins.remove(&chunk);
        }
        return;
    };
    let (ver, joiner) = (rec.view.ver, rec.view.joiner);
    let Some(l) = &mut m.leader else { return };
    if l.changing.contains(&chunk) {
        return;
    }
    match joiner {
        Some(j) => {
            let change = ViewChange::JoinCancel(j);
            if m.propose(&Command::ChangeView { chunk, ver, change }, OnApply::JoinCancelled { chunk })
                && let Some(l) = &mut m.leader
            {
                l.changing.insert(rec.ino, chunk);
            }
        }
        None => {
            l.joins.remove(&chunk);
        }
    }
}
