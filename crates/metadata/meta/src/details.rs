//! The leader's part in the [details](wire::details) of inodes. It adds them to replies and grants, and keeps clients that do
//! not know them from bypassing access control lists, flags and quotas.

use crate::context::Context;
use crate::log::RaftLog;
use crate::owner_quotas;
use crate::requests::OpResult;
use crate::sessions::Sessions;
use host::node::Effects;
use meta_state::{Outcome, State, messages};
use std::collections::BTreeMap;
use types::{Incarnation, InodeId, Nanos, NodeId, OpId, SessionId};
use wire::details::{AclKind, ByteQuota, DETAILS_LEVEL, DetailedReply, Details, LeaseTerms, Quota};
use wire::directory_snapshots::{DIRECTORY_SNAPSHOTS, is_in_snapshot};
use wire::file_snapshots::SnapshotTerms;
use wire::hello::Features;
use wire::meta::{AttrCacheGrant, FileEnd, Grant};
use wire::names::{MetaError, MetaOp, MetaOutcome};
use wire::owner_quotas::{OWNER_QUOTAS, Owner};
use wire::{FromMds, LeaseKind, Msg};

/// The share of a quota at which an event is logged, in percent.
const WARNING_PERCENT: u128 = 90;
const WARNING_INTERVAL: Nanos = Nanos::from_secs(3600);
/// The most directories, and the most owners, that are warned about per interval, so that other events stay in the log.
const WARNINGS_MAX: usize = 100;

/// Reports the quotas that are nearly used up.
#[derive(Debug, Default)]
pub(crate) struct QuotaWarnings {
    directories: Warned<InodeId>,
    /// Many users must not use up the warnings about directories.
    owners: Warned<(InodeId, Owner)>,
}

/// When each quota was last reported.
#[derive(Debug, Default)]
struct Warned<Q>(BTreeMap<Q, Nanos>);

impl<Q: Ord> Warned<Q> {
    fn take(&mut self, quota: Q, now: Nanos) -> bool {
        self.0.retain(|_, at| now.since(*at) < WARNING_INTERVAL);
        let is_due = self.0.len() < WARNINGS_MAX && !self.0.contains_key(&quota);
        self.0.extend(is_due.then_some((quota, now)));
        is_due
    }
}

/// Returns the use, the limit and their unit if a quota is close to a limit.
fn shortage(quota: &Quota) -> Option<(u64, u64, &'static str)> {
    let both = [(quota.used.bytes, quota.limit.bytes, "bytes"), (quota.used.files, quota.limit.files, "files")];
    both.into_iter()
        .find(|&(used, limit, _)| limit > 0 && u128::from(used) * 100 >= u128::from(limit) * WARNING_PERCENT)
}

impl QuotaWarnings {
    /// Logs an event if an applied operation has brought a directory or an owner close to its quota.
    pub fn on_applied(&mut self, cx: &Context, log: &mut RaftLog, op: &MetaOp, outcome: &Outcome) {
        match (op, op.creation()) {
            (_, Some((parent, _))) => {
                self.warn(cx, log, parent);
                if let Outcome::Op { result: Ok(MetaOutcome::Attr { attr, .. }), .. } = outcome {
                    self.warn_about_owners(cx, log, attr.ino);
                }
            }
            (MetaOp::ReportSizes { ino, .. } | MetaOp::Truncate { ino, .. }, _) => {
                self.warn(cx, log, *ino);
                self.warn_about_owners(cx, log, *ino);
            }
            (MetaOp::Setattr { ino, .. }, _) => self.warn_about_owners(cx, log, *ino),
            _ => {}
        }
    }

    fn warn(&mut self, cx: &Context, log: &mut RaftLog, ino: InodeId) {
        for quota in cx.state.quotas(ino) {
            if let Some((used, limit, unit)) = shortage(&quota)
                && self.directories.take(quota.directory, cx.now)
            {
                let directory = cx.state.describe_directory(quota.directory);
                log.record_event(cx, messages::quota_low(directory, used, limit, unit));
            }
        }
    }

    fn warn_about_owners(&mut self, cx: &Context, log: &mut RaftLog, ino: InodeId) {
        for (owner, quotas) in cx.state.quotas_of_owners(ino).into_iter().flatten() {
            for quota in quotas {
                if let Some((used, limit, unit)) = shortage(&quota)
                    && self.owners.take((quota.directory, owner), cx.now)
                {
                    let directory = cx.state.describe_directory(quota.directory);
                    log.record_event(cx, messages::owner_quota_low(owner, directory, used, limit, unit));
                }
            }
        }
    }
}

pub(crate) fn is_aware(cx: &Context, client: Incarnation) -> bool {
    cx.client_supports(client, Features::INODE_DETAILS)
}

pub(crate) fn is_session_aware(cx: &Context, sessions: &Sessions, session: SessionId) -> bool {
    sessions.supports(cx, session, Features::INODE_DETAILS)
}

/// Returns the form of a write that the feature level allows.
pub(crate) fn for_level(state: &State, op: &MetaOp) -> Option<MetaOp> {
    if state.feature_level() >= DETAILS_LEVEL { Some(op.clone()) } else { op.clone().without_details() }
}

/// Returns the error for an operation of a client that does not know the details.
pub(crate) fn check_unaware(state: &State, op: &MetaOp, want: LeaseKind) -> Option<MetaError> {
    match (op, op.creation()) {
        // It could not open the new file.
        (_, Some((parent, _))) if want != LeaseKind::None => {
            state.has_acl(parent, AclKind::Default).then_some(MetaError::Unsupported)
        }
        (MetaOp::SetBody { ino, body, .. }, _) => {
            exceeds_quota(state, *ino, body.len() as u64).then_some(MetaError::QuotaExceeded)
        }
        _ => None,
    }
}

/// Whether a client that does not know the details must not get this lease. It would take the mask of an access control list
/// for the permissions of the group, and would ignore the flags.
pub(crate) fn is_hidden_from_unaware(state: &State, ino: InodeId, want: LeaseKind) -> bool {
    state.has_acl(ino, AclKind::Access) || (want != LeaseKind::Read && state.lease_terms(ino).flags.is_set())
}

/// Whether a file would exceed a quota if it had this size.
pub(crate) fn exceeds_quota(state: &State, ino: InodeId, size: u64) -> bool {
    let growth = || state.inode(ino).map_or(0, |inode| size.saturating_sub(inode.attr.size));
    ByteQuota::of(&state.quotas_for_older_client(ino)).is_some_and(|quota| growth() > quota.left)
}

fn terms(cx: &Context, grant: &Grant) -> LeaseTerms {
    let state = &cx.state;
    match grant.kind {
        LeaseKind::Write => owner_quotas::lease_terms(cx, grant.incarnation, grant.ino),
        _ => {
            let snapshots = SnapshotTerms { base: state.file_snapshots().terms(grant.ino).base, ..Default::default() };
            LeaseTerms { snapshots, ..LeaseTerms::default() }
        }
    }
}

pub(crate) fn grant_message(cx: &Context, grant: Grant) -> FromMds {
    match terms(cx, &grant) {
        terms @ LeaseTerms { owners: Some(owners), .. } => {
            FromMds::GrantWithOwners(Box::new((grant, terms, terms.snapshots, owners)))
        }
        terms if terms.snapshots != SnapshotTerms::default() => {
            FromMds::GrantWithSnapshots(Box::new((grant, terms, terms.snapshots)))
        }
        terms if terms != LeaseTerms::default() && is_aware(cx, grant.incarnation) => {
            FromMds::GrantWithTerms(Box::new(grant), terms)
        }
        _ => FromMds::Grant(grant),
    }
}

pub(crate) fn reply_message(
    cx: &Context,
    client: Incarnation,
    OpId { session, slot, seq }: OpId,
    outcome: OpResult,
    grant: Option<Grant>,
    cacheable: Option<AttrCacheGrant>,
) -> FromMds {
    let knows_snapshots = cx.client_supports(client, DIRECTORY_SNAPSHOTS);
    let outcome = match outcome {
        Err(MetaError::Exclusive) if !cx.client_supports(client, Features::ATTACHMENTS) => Err(MetaError::NotPermitted),
        Err(MetaError::Quarantined) if !cx.client_supports(client, wire::admin::ledger::LEDGER) => {
            Err(MetaError::NotPermitted)
        }
        Err(MetaError::Protected) if !cx.client_supports(client, wire::volume::deleted::UNDELETE) => {
            Err(MetaError::NotPermitted)
        }
        Err(MetaError::ReadOnly) if !knows_snapshots => Err(MetaError::NotPermitted),
        Err(MetaError::CrossSnapshot) if !knows_snapshots => Err(MetaError::CrossQuota),
        // It would wait for leases on the files below `.snapshots`.
        Ok(MetaOutcome::Attr { attr, .. }) if !knows_snapshots && is_in_snapshot(attr.ino) => Err(MetaError::NotFound),
        other => other,
    };
    if !is_aware(cx, client) {
        let outcome = outcome.map_err(MetaError::without_details);
        return FromMds::MetaOk { session, slot, seq, outcome, grant, cacheable };
    }
    let all = outcome.iter().flat_map(|outcome| outcome.inodes()).map(|attr| (attr.ino, cx.state.details(attr)));
    let details: Vec<_> = all.filter(|(_, details)| *details != Details::default()).collect();
    let terms = grant.as_ref().map(|grant| terms(cx, grant)).unwrap_or_default();
    if details.is_empty() && terms == LeaseTerms::default() {
        return FromMds::MetaOk { session, slot, seq, outcome, grant, cacheable };
    }
    let reply = DetailedReply { session, slot, seq, outcome, grant, cacheable, details, terms };
    match terms.owners {
        Some(owners) => FromMds::ReplyWithOwners(Box::new((reply, terms.snapshots, owners))),
        None if terms.snapshots == SnapshotTerms::default() => FromMds::DetailedReply(Box::new(reply)),
        None => FromMds::ReplyWithSnapshots(Box::new((reply, terms.snapshots))),
    }
}

/// Tells a session which of the files that it writes are under a quota.
pub(crate) fn notify_quotas(cx: &Context, sessions: &Sessions, session: SessionId, ends: &[FileEnd], fx: &mut Effects) {
    let knows_owners = sessions.supports(cx, session, OWNER_QUOTAS);
    let quotas_of = |ino| if knows_owners { cx.state.quotas(ino) } else { cx.state.quotas_for_older_client(ino) };
    let quotas: Vec<_> = ends.iter().filter_map(|end| Some((end.ino, ByteQuota::of(&quotas_of(end.ino))?))).collect();
    let owners: Vec<_> = ends.iter().filter_map(|end| Some((end.ino, cx.state.owner_terms(end.ino)?))).collect();
    if !owners.is_empty() && knows_owners {
        sessions.send(session, FromMds::OwnerQuotas(owners), fx);
    }
    if !quotas.is_empty() && is_session_aware(cx, sessions, session) {
        sessions.send(session, FromMds::Quotas(quotas), fx);
    }
}

/// Sends a reply that has neither a lease nor cacheable attributes.
pub(crate) fn send_reply(cx: &Context, client: Incarnation, id: OpId, outcome: OpResult, fx: &mut Effects) {
    fx.send.push((NodeId::Client(client), Msg::FromMds(reply_message(cx, client, id, outcome, None, None))));
}
