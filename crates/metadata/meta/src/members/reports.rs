//! What the metadata servers report about themselves: their addresses, snapshots, backups and resource usage.

use super::{Members, REPORT_INTERVAL};
use crate::context::Context;
use crate::log::{OnApply, RaftLog};
use host::node::Effects;
use meta_state::Command;
use std::collections::{BTreeMap, BTreeSet};
use types::{MdsId, NodeId};
use wire::Msg;
use wire::admin::{AdminMsg, MemberReport};
use wire::health::HealthMsg;
use wire::integrity::IntegrityMsg;
use wire::load::ResourceUsage;

impl Members {
    pub fn record_report(&mut self, from: MdsId, report: MemberReport) {
        self.is_dirty |= self.addresses.announce(from, &report.address);
        self.reports.insert(from, report);
    }

    /// Returns this server's current report, or the latest one of a peer.
    pub fn report_of(&self, cx: &Context, log: &RaftLog, id: MdsId) -> MemberReport {
        if id != cx.id {
            return self.reports.get(&id).cloned().unwrap_or_default();
        }
        MemberReport {
            address: self.addresses.announced(id).unwrap_or_default().into(),
            receiving: log.raft().receiving(),
            snapshot_error: log.snapshot_error().into(),
            backup_error: self.backup_error.clone(),
        }
    }

    pub fn set_backup_error(&mut self, error: String) {
        self.backup_error = error;
    }

    /// Sends this server's report to the leader, and to all peers while they may not know its address. The leader stores
    /// changed addresses and locations.
    pub fn send_report(&mut self, cx: &Context, log: &mut RaftLog, fx: &mut Effects) {
        if cx.now < self.next_report {
            return;
        }
        self.next_report = cx.now + REPORT_INTERVAL;
        self.is_dirty = true; // A silent peer is due to be tried at another address.
        let moved = |(id, member): (MdsId, meta_state::MdsMember)| {
            Some((id, self.addresses.announced(id).filter(|address| *address != member.addr)?.to_owned()))
        };
        let moved: BTreeMap<MdsId, String> = cx.state.members().filter_map(moved).collect();
        let is_addressee = |id: &MdsId| *id != cx.id && (moved.contains_key(&cx.id) || cx.leader_hint == Some(*id));
        let addressees = cx.state.members().map(|(id, _)| id).chain(cx.leader_hint).filter(is_addressee);
        for id in addressees.collect::<BTreeSet<_>>() {
            fx.send.push((NodeId::Mds(id), AdminMsg::Member(self.report_of(cx, log, cx.id)).into()));
        }
        let location = &cx.options.location;
        if let Some(leader) = cx.other_leader()
            && cx.state.sites().location(NodeId::Mds(cx.id)) != location.as_ref()
        {
            fx.send.push((NodeId::Mds(leader), Msg::Health(HealthMsg::Location(location.clone()))));
        }
        if cx.is_leader() {
            log.propose_location(cx, NodeId::Mds(cx.id), location.clone());
            for (mds, addr) in moved {
                log.propose(cx, &Command::SetMdsAddress { mds, addr, time: cx.wall_time() }, OnApply::Nothing);
            }
        }
    }

    /// Stores a server's resource metrics. This server's own are also forwarded to the leader.
    pub fn record_vitals(&mut self, cx: &Context, id: MdsId, vitals: ResourceUsage, fx: &mut Effects) {
        self.vitals.insert(id, vitals);
        if let Some(leader) = cx.other_leader().filter(|_| id == cx.id) {
            fx.send.push((NodeId::Mds(leader), Msg::Integrity(IntegrityMsg::Vitals(vitals))));
        }
    }

    pub fn vitals_of(&self, id: MdsId) -> ResourceUsage {
        self.vitals.get(&id).copied().unwrap_or_default()
    }
}
