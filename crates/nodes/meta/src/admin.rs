//! Serves the administrative messages: operators' requests, and the reports of other metadata servers.

use crate::propose::OnApply;
use crate::{MetaServer, capacity, salvage, upgrade};
use host::node::Effects;
use meta_state::{Command, messages};
use std::collections::BTreeMap;
use types::{MdsId, Nanos, NodeId};
use wire::admin::{AdminMsg, BackupToken, MemberReport, MemberStatus, MetadataStatus, Reply, Request};

/// The interval between a server's reports.
const REPORT_INTERVAL: Nanos = Nanos::from_secs(1);
/// The number of files that a status names.
const STATUS_FILES: usize = 5;
/// The number of files in a page of a listing.
const PAGE_FILES: usize = 256;

/// What the metadata servers report about themselves.
#[derive(Debug, Default)]
pub(crate) struct MemberReports {
    of_peers: BTreeMap<MdsId, MemberReport>,
    /// Why this server's latest automatic backup failed.
    pub backup_error: String,
    next_at: Nanos,
}

pub(crate) fn handle(m: &mut MetaServer, from: NodeId, message: AdminMsg, fx: &mut Effects) {
    match (from, message) {
        (NodeId::Client(_), AdminMsg::Request(request)) => {
            fx.send.extend(serve(m, from, request).map(|reply| (from, AdminMsg::Reply(reply).into())));
        }
        (NodeId::Mds(id), AdminMsg::Member(report)) if m.state.member(id).is_some() => {
            m.members_dirty |= m.addresses.announce(id, &report.address);
            m.member_reports.of_peers.insert(id, report);
        }
        (NodeId::Cs(cs), AdminMsg::Horizon(horizon)) => salvage::check_horizon(m, cs, horizon),
        (NodeId::Cs(cs), AdminMsg::Replicas { survey, after, replicas }) => {
            salvage::on_replicas(m, cs, (survey, after), replicas, fx)
        }
        _ => {}
    }
}

/// Returns the reply to a request, unless that follows later.
fn serve(m: &mut MetaServer, client: NodeId, request: Request) -> Option<Reply> {
    Some(match request {
        Request::BeginBackup { token, .. } | Request::ReadBackup { token, .. } if !has_proved_access(m, token) => {
            Reply::NeedsToken { directory: m.options.directory.clone() }
        }
        Request::BeginBackup { index, .. } => begin_backup(m, index),
        Request::ReadBackup { piece, .. } if m.consensus.read_piece(client, piece) => return None,
        Request::ReadBackup { .. } => {
            Reply::Refused("a newer snapshot has replaced the one that was being read".into())
        }
        _ if m.leader.is_none() => Reply::NotLeader,
        Request::Status => Reply::Status(Box::new(status(m))),
        Request::Finalize { level } => {
            let status = status(m);
            upgrade::finalize(m, level, &status);
            Reply::Status(Box::new(status))
        }
        Request::RestoreReport { after } => Reply::Page(salvage::files::reported(m, after, PAGE_FILES)),
        Request::UnreadableFiles { after } => Reply::Page(salvage::files::unreadable(m, after, PAGE_FILES)),
        Request::AcceptLoss { files, allow_zeros } => salvage::accept_loss(m, files, allow_zeros),
    })
}

/// Whether a client may read all metadata, or change the HA configuration. In a cluster with a password, the link layer
/// has already rejected hosts without a server key.
pub(crate) fn has_proved_access(m: &MetaServer, token: BackupToken) -> bool {
    m.state.trust_version() > 0 || m.options.backup_token == Some(token)
}

fn begin_backup(m: &mut MetaServer, index: u64) -> Reply {
    let Some(cluster) = m.state.cluster() else { return Reply::Refused("this server has no metadata yet".into()) };
    match m.snapshot_including(index) {
        Some(info) => {
            Reply::Backup(info.encode_header(consensus::Identity { cluster: cluster.id, owner: m.cfg.id }).into())
        }
        None if m.snapshots.error().is_empty() => Reply::Pending,
        None => Reply::Refused(format!("the server cannot write a snapshot: {}", m.snapshots.error())),
    }
}

fn status(m: &MetaServer) -> MetadataStatus {
    let commit = m.consensus.commit_index();
    let member = |(id, _): (MdsId, _)| {
        let needs_snapshot = m.consensus.needs_snapshot(id);
        MemberStatus {
            id,
            lag: m.consensus.matched(id).filter(|index| *index > 0).map(|index| commit.saturating_sub(index)),
            needs_snapshot,
            is_stuck: needs_snapshot && m.consensus.is_snapshot_too_large_for(id),
            report: if id == m.cfg.id {
                own_report(m)
            } else {
                m.member_reports.of_peers.get(&id).cloned().unwrap_or_default()
            },
        }
    };
    MetadataStatus {
        level: m.state.feature_level().try_into().unwrap_or(u8::MAX),
        processes: upgrade::processes(m),
        members: m.state.members().map(member).collect(),
        usage: capacity::usage(m),
        restore: salvage::restore_status(m),
        servers_ahead: salvage::servers_ahead(m).collect(),
        lost_chunks: m.state.lost_chunks().len() as u64,
        unreadable: salvage::files::unreadable_examples(m, STATUS_FILES),
    }
}

fn own_report(m: &MetaServer) -> MemberReport {
    MemberReport {
        address: m.addresses.announced(m.cfg.id).unwrap_or_default().into(),
        receiving: m.consensus.receiving(),
        snapshot_error: m.snapshots.error().into(),
        backup_error: m.member_reports.backup_error.clone(),
    }
}

/// Sends this server's report to the leader, and to all peers while they may not know its address. The leader stores
/// changed addresses.
pub(crate) fn tick(m: &mut MetaServer, fx: &mut Effects) {
    if m.now < m.member_reports.next_at {
        return;
    }
    m.member_reports.next_at = m.now + REPORT_INTERVAL;
    m.members_dirty = true; // A silent peer is due to be tried at another address.
    let moved = |(id, member): (MdsId, meta_state::MdsMember)| {
        Some((id, m.addresses.announced(id).filter(|address| *address != member.addr)?.to_owned()))
    };
    let moved: BTreeMap<MdsId, String> = m.state.members().filter_map(moved).collect();
    let is_addressee = |id: &MdsId| *id != m.cfg.id && (moved.contains_key(&m.cfg.id) || m.leader_hint == Some(*id));
    let addressees = m.state.members().map(|(id, _)| id).chain(m.leader_hint).filter(is_addressee);
    for id in addressees.collect::<std::collections::BTreeSet<_>>() {
        fx.send.push((NodeId::Mds(id), AdminMsg::Member(own_report(m)).into()));
    }
    if m.leader.is_some() {
        for (mds, addr) in moved {
            m.propose(&Command::SetMdsAddress { mds, addr, time: m.wall_time() }, OnApply::Nothing);
        }
    }
}

/// Logs the failure of this server's snapshot.
pub(crate) fn report_snapshot_error(m: &mut MetaServer, error: &str, fx: &mut Effects) {
    m.report_event(messages::snapshot_failed(m.cfg.id, error), fx);
}
