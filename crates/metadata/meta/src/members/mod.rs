//! The metadata servers: their addresses, liveness and reports, and changes of the Raft membership. The leader moves
//! the Raft group towards the membership stored in the state, one step at a time. After each step, the running voters
//! still form a quorum.

mod addresses;
mod histories;
mod paths;
mod planner;
mod preference;
mod reports;
mod stalls;
mod succession;

pub(crate) use preference::request_preference;

use crate::context::Context;
use crate::limits::{MDS_SWAP_TIMEOUT, MDS_TIMEOUT, STARTUP_VOTE_DELAY, TICK};
use crate::log::{OnApply, RaftLog};
use addresses::Addresses;
use consensus::{MemberChange, Membership};
use histories::QuorumContact;
use host::node::Effects;
use marks::coverage_point;
use meta_state::{Command, messages};
use paths::Paths;
use planner::{MembershipPlanner, Step};
use preference::PreferenceTimers;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use succession::{Fitness, Succession};
use types::{MdsId, Nanos, NodeId};
use wire::Msg;
use wire::admin::MemberReport;
use wire::integrity::IntegrityMsg;
use wire::load::ResourceUsage;
use wire::names::{MetaError, MetaOp};

/// Maximum lag, in entries, of a learner that is promoted to voter. It catches up before a commit has to wait for it.
const PROMOTION_LAG_MAX: u64 = 256;
/// Maximum lag, in entries, of a server that counts as caught up. A busy follower lags by less.
const CAUGHT_UP_LAG_MAX: u64 = 16_384;
/// The interval between a server's reports.
const REPORT_INTERVAL: Nanos = Nanos::from_secs(1);

/// What this server knows about the metadata servers, including itself.
pub(crate) struct Members {
    /// Start time of this incarnation.
    started: Nanos,
    /// True if this server has ever been a member of the Raft group.
    was_member: bool,
    last_seen: BTreeMap<MdsId, Nanos>,
    quorum_contact: QuorumContact,
    addresses: Addresses,
    /// The addresses that clients were last told.
    published: Vec<(MdsId, String)>,
    /// True if addresses may have changed since then.
    is_dirty: bool,
    /// What the peers last reported about themselves.
    reports: BTreeMap<MdsId, MemberReport>,
    /// The latest resource metrics of each server.
    vitals: BTreeMap<MdsId, ResourceUsage>,
    /// Why this server's latest automatic backup failed.
    backup_error: String,
    next_report: Nanos,
    next_step: Nanos,
    /// Set while this server has the leadership, but does not suit as the leader.
    succession: Option<Succession>,
    preference: PreferenceTimers,
    paths: Paths,
}

impl Members {
    pub fn new(cx: &Context, log: &RaftLog) -> Members {
        Members {
            started: cx.now,
            was_member: log.raft().membership().contains(cx.id),
            last_seen: BTreeMap::new(),
            quorum_contact: QuorumContact::default(),
            addresses: Addresses::new(cx.id, &cx.options.addresses),
            published: Vec::new(),
            is_dirty: true,
            reports: BTreeMap::new(),
            vitals: BTreeMap::new(),
            backup_error: String::new(),
            next_report: Nanos::ZERO,
            next_step: cx.now,
            succession: None,
            preference: PreferenceTimers::default(),
            paths: Paths::default(),
        }
    }

    pub fn paths(&self) -> &Paths {
        &self.paths
    }

    pub fn paths_mut(&mut self) -> &mut Paths {
        &mut self.paths
    }

    /// Returns all metadata servers with their client-facing addresses.
    pub fn addresses(&self, cx: &Context) -> Vec<(MdsId, String)> {
        let stored: Vec<_> = cx.state.members().map(|(id, member)| (id, self.address_of(id, &member.addr))).collect();
        if stored.is_empty() { cx.configured_peers.clone() } else { stored }
    }

    /// Like [`Self::addresses`], as the start of a list that continues with chunk servers.
    pub fn node_addresses(&self, cx: &Context) -> Vec<(NodeId, String)> {
        self.addresses(cx).into_iter().map(|(id, address)| (NodeId::Mds(id), address)).collect()
    }

    /// Returns the client-facing address of a server whose peer address in the replicated state is `stored`.
    pub fn address_of(&self, id: MdsId, stored: &str) -> String {
        client_address(self.addresses.announced(id).unwrap_or(stored))
    }

    /// Returns when the peer's last Raft message arrived.
    pub fn last_seen(&self, id: MdsId) -> Option<Nanos> {
        self.last_seen.get(&id).copied()
    }

    /// Returns true if a Raft message from the peer has arrived within `timeout`.
    pub fn was_seen_within(&self, cx: &Context, id: MdsId, timeout: Nanos) -> bool {
        self.last_seen(id).is_some_and(|at| cx.now.since(at) < timeout)
    }

    /// Chooses the next leader: the reachable voter with the longest log. Its [`Fitness`] comes first.
    pub fn successor(&self, cx: &Context, log: &RaftLog) -> Option<MdsId> {
        let voters = log.raft().membership().voters.into_iter();
        voters
            .filter(|id| self.was_seen_within(cx, *id, MDS_TIMEOUT))
            .max_by_key(|id| (Fitness::of(cx, *id), log.raft().matched(*id)))
    }

    /// Passes a peer's message to Raft, unless it has to be ignored.
    pub fn receive_raft(
        &mut self,
        cx: &Context,
        log: &mut RaftLog,
        from: MdsId,
        message: wire::raft::RaftMessage,
        fx: &mut Effects,
    ) {
        if cx.state.has_member_left(from) && !log.raft().membership().contains(from) {
            if cx.state.is_tentative() {
                if consensus::is_from_leader(&message) {
                    fx.fatal = Some(superseded_message(cx, from));
                }
                return;
            }
            // The removed server would otherwise keep requesting votes.
            coverage_point!("members.notified-of-removal");
            return fx.send.push((NodeId::Mds(from), Msg::Integrity(IntegrityMsg::Removed)));
        }
        self.last_seen.insert(from, cx.now);
        if consensus::is_from_leader(&message) && cx.other_leader() == Some(from) {
            self.quorum_contact.record(from, cx.now);
        }
        let has_just_started = cx.now < self.started + STARTUP_VOTE_DELAY;
        if consensus::is_vote_request(&message) && has_just_started && cx.rules.restarted_do_not_vote {
            coverage_point!("group.mute");
            return;
        }
        log.receive(from, message, fx);
    }

    /// Handles a peer's notification that this server was removed. `is_serving` says that it leads, is not held, and has
    /// running chunk servers.
    pub fn handle_removed(&mut self, cx: &Context, log: &mut RaftLog, by: MdsId, is_serving: bool, fx: &mut Effects) {
        if !cx.is_peer(by) {
            return;
        }
        if is_serving {
            self.quorum_contact.record(cx.id, cx.now);
        }
        let is_leaving = cx.state.member(cx.id).is_none_or(|member| member.leaving);
        if is_leaving || self.quorum_contact.accepts_removal(by, cx.now) {
            fx.fatal = Some(removed_message(cx.id));
        } else if is_serving && self.quorum_contact.is_unreported(by) {
            log.note(format!(
                "metadata server {by} takes this leader for removed, probably after `metadata recover` or `metadata restore`, \
                 and is ignored. Stop it, and run `pstorage metadata rebuild` on its host"
            ));
        }
    }

    fn with_planner<T>(&self, cx: &Context, log: &RaftLog, f: impl FnOnce(&MembershipPlanner<'_>) -> T) -> T {
        let (now, me) = (cx.now, cx.id);
        let since = cx.leader_since();
        let group = log.raft().membership();
        let requested = cx.state.members().map(|(m, r)| (m, r.leaving)).collect();
        // For a server that this leader has never heard from, the swap timeout runs from the start of the term.
        let heard = |m: MdsId| self.last_seen(m).unwrap_or(Nanos::ZERO);
        let last = log.raft().last_index();
        f(&MembershipPlanner {
            me,
            group: &group,
            requested: &requested,
            alive: &|m| m == me || now.since(heard(m)) < MDS_TIMEOUT && heard(m) != Nanos::ZERO,
            behind: &|m| {
                let is_close = log.raft().matched(m).is_some_and(|i| i > 0 && i + CAUGHT_UP_LAG_MAX >= last);
                m != me && (!is_close || log.raft().needs_snapshot(m))
            },
            lost: &|m| m != me && now.since(heard(m).max(since)) >= MDS_SWAP_TIMEOUT,
            ready: &|m| {
                now.since(heard(m)) < MDS_TIMEOUT
                    && log.raft().matched(m).is_some_and(|i| i > 0 && i + PROMOTION_LAG_MAX >= last)
            },
        })
    }

    /// Rejects the removal of a metadata server if it would lose the quorum, which only the leader can determine.
    pub fn check_removal(&self, cx: &Context, log: &RaftLog, op: &MetaOp) -> Option<MetaError> {
        let MetaOp::RmMds { mds } = op else { return None };
        let known = cx.state.member(*mds).is_some();
        (known && cx.rules.quorum_is_kept && !self.with_planner(cx, log, |planner| planner.can_leave(*mds)))
            .then_some(MetaError::Quorum)
    }

    /// Moves the Raft group one step towards the requested membership.
    pub fn sweep(&mut self, cx: &Context, log: &mut RaftLog) {
        if cx.now < self.next_step || cx.state.members().next().is_none() {
            return;
        }
        self.next_step = cx.now + Nanos(4 * TICK.0);
        match self.with_planner(cx, log, |planner| planner.step()) {
            Step::Idle => {}
            Step::Change(changes) => {
                coverage_point!("members.change");
                if log.change_membership(&changes) && !changes.is_empty() {
                    log.note(format!("changing metadata cluster membership: {}", describe(&changes)));
                }
            }
            Step::HandOver(to) => {
                coverage_point!("members.hand-over");
                log.transfer_leadership(to);
            }
            Step::Remove(mds) => {
                let time = cx.wall_time();
                log.propose(cx, &Command::MdsLeft { mds, time }, OnApply::Nothing);
            }
        }
    }

    /// Handles a change of the Raft configuration: exits if this server was removed, and reports the new voters.
    pub fn on_group_changed(&mut self, cx: &Context, log: &mut RaftLog, group: &Membership, fx: &mut Effects) {
        // Removal is permanent, because ids are never reused.
        let me = cx.id;
        let is_removed = self.was_member && !group.contains(me);
        self.was_member |= group.contains(me);
        if is_removed {
            fx.fatal = Some(removed_message(me));
        }
        let list = |v: &[MdsId]| v.iter().map(|m| m.to_string()).collect::<Vec<_>>().join(", ");
        let event = match group.learners.is_empty() {
            true => messages::voters_changed(list(&group.voters)),
            false => messages::members_changed(list(&group.voters), list(&group.learners)),
        };
        if !group.outgoing.is_empty() {
            return; // Report only after the joint configuration has ended.
        }
        log.note(event.text());
        if cx.is_leader() {
            log.propose_event(cx, event);
        }
    }

    /// Notes whether an applied command may have changed the addresses.
    pub fn on_applied(&mut self, command: &Command) {
        self.is_dirty |= changes_members(command);
    }

    pub fn on_snapshot_installed(&mut self) {
        self.is_dirty = true;
    }

    /// Passes changed peer addresses to the event loop. Returns true if the client-facing addresses have changed.
    pub fn publish_addresses(&mut self, cx: &Context, fx: &mut Effects) -> bool {
        if !std::mem::take(&mut self.is_dirty) {
            return false;
        }
        for (id, member) in cx.state.members().filter(|(id, _)| *id != cx.id) {
            let silence = cx.now.since(self.last_seen(id).unwrap_or(self.started));
            let address = self.addresses.next_dial(id, &member.addr, silence);
            fx.address.extend(address.map(|address| (NodeId::Mds(id), address)));
        }
        let current = self.addresses(cx);
        std::mem::replace(&mut self.published, current) != self.published
    }
}

/// Returns true if the command may change the set of metadata servers.
fn changes_members(cmd: &Command) -> bool {
    match cmd {
        Command::Init { .. } | Command::MdsLeft { .. } | Command::SetMdsAddress { .. } => true,
        Command::Op { op, .. } => matches!(op, MetaOp::NewMds { .. } | MetaOp::RmMds { .. }),
        Command::Batch(list) => list.iter().any(changes_members),
        _ => false,
    }
}

/// Derives the address for clients and chunk servers from a peer address. It uses the next port.
fn client_address(addr: &str) -> String {
    match addr.parse::<SocketAddr>() {
        Ok(a) => SocketAddr::new(a.ip(), a.port().wrapping_add(1)).to_string(),
        Err(_) => addr.to_owned(),
    }
}

fn removed_message(me: MdsId) -> String {
    format!(
        "metadata server {me} has left the group of metadata servers permanently. Its directory is no \
         longer needed; run `mds create` to create a new server"
    )
}

fn superseded_message(cx: &Context, leader: MdsId) -> String {
    format!(
        "metadata server {} was recovered or restored, but its former peers have a working quorum, which server {leader} \
         leads. To keep their newer metadata, run `pstorage -b ADDR metadata rebuild -r {}` with the address of one of them. To \
         go back to the older metadata, stop them first",
        cx.id, cx.options.directory
    )
}

fn describe(changes: &[MemberChange]) -> String {
    let one = |p: &MemberChange| match p {
        MemberChange::Voter(m) => format!("{m} becomes a voter"),
        MemberChange::Learner(m) => format!("{m} becomes a learner"),
        MemberChange::Remove(m) => format!("{m} is removed"),
    };
    changes.iter().map(one).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_use_the_next_port() {
        assert_eq!(client_address("10.0.0.1:2510"), "10.0.0.1:2511");
        assert_eq!(client_address("[::1]:2510"), "[::1]:2511");
        assert_eq!(client_address("mds1"), "mds1");
    }
}
