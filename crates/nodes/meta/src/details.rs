//! The leader's part in the [details](wire::details) of inodes. It adds them to replies and grants, and keeps clients that do
//! not know them from bypassing access control lists, flags and quotas.

use crate::MetaServer;
use crate::namespace::OpResult;
use host::node::Effects;
use meta_state::{State, messages};
use std::collections::BTreeMap;
use types::{Incarnation, InodeId, Nanos, NodeId, OpId, SessionId};
use wire::details::{AclKind, ByteQuota, DETAILS_LEVEL, DetailedReply, Details, LeaseTerms};
use wire::hello::Features;
use wire::meta::{AttrCacheGrant, FileEnd, Grant};
use wire::names::{MetaError, MetaOp};
use wire::{FromMds, LeaseKind};

/// The share of a quota at which an event is logged, in percent.
const WARNING_PERCENT: u128 = 90;
const WARNING_INTERVAL: Nanos = Nanos::from_secs(3600);
/// The most directories that are warned about per interval, so that other events stay in the log.
const WARNINGS_MAX: usize = 100;

/// When each directory was last reported as close to its quota.
#[derive(Debug, Default)]
pub(crate) struct QuotaWarnings(BTreeMap<InodeId, Nanos>);

impl QuotaWarnings {
    fn take(&mut self, directory: InodeId, now: Nanos) -> bool {
        self.0.retain(|_, at| now.since(*at) < WARNING_INTERVAL);
        let is_due = self.0.len() < WARNINGS_MAX && !self.0.contains_key(&directory);
        self.0.extend(is_due.then_some((directory, now)));
        is_due
    }
}

pub(crate) fn is_aware(m: &MetaServer, client: Incarnation) -> bool {
    m.versions.of(NodeId::Client(client)).is_some_and(|features| features.contains(Features::INODE_DETAILS))
}

pub(crate) fn is_session_aware(m: &MetaServer, session: SessionId) -> bool {
    m.leader.as_ref().and_then(|l| l.attached.get(&session)).is_some_and(|a| is_aware(m, a.incarnation))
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
    state.lease_terms(ino).quota.is_some_and(|quota| growth() > quota.left)
}

fn terms(state: &State, grant: &Grant) -> LeaseTerms {
    if grant.kind == LeaseKind::Write { state.lease_terms(grant.ino) } else { LeaseTerms::default() }
}

pub(crate) fn grant_message(m: &MetaServer, grant: Grant) -> FromMds {
    match terms(&m.state, &grant) {
        terms if terms != LeaseTerms::default() && is_aware(m, grant.incarnation) => {
            FromMds::GrantWithTerms(Box::new(grant), terms)
        }
        _ => FromMds::Grant(grant),
    }
}

pub(crate) fn reply_message(
    m: &MetaServer,
    client: Incarnation,
    OpId { session, slot, seq }: OpId,
    outcome: OpResult,
    grant: Option<Grant>,
    cacheable: Option<AttrCacheGrant>,
) -> FromMds {
    if !is_aware(m, client) {
        let outcome = outcome.map_err(MetaError::without_details);
        return FromMds::MetaOk { session, slot, seq, outcome, grant, cacheable };
    }
    let all = outcome.iter().flat_map(|outcome| outcome.inodes()).map(|attr| (attr.ino, m.state.details(attr)));
    let details: Vec<_> = all.filter(|(_, details)| *details != Details::default()).collect();
    let terms = grant.as_ref().map(|grant| terms(&m.state, grant)).unwrap_or_default();
    if details.is_empty() && terms == LeaseTerms::default() {
        return FromMds::MetaOk { session, slot, seq, outcome, grant, cacheable };
    }
    FromMds::DetailedReply(Box::new(DetailedReply { session, slot, seq, outcome, grant, cacheable, details, terms }))
}

/// Tells a session which of the files that it writes are under a quota.
pub(crate) fn notify_quotas(m: &MetaServer, session: SessionId, ends: &[FileEnd], fx: &mut Effects) {
    let quotas: Vec<_> =
        ends.iter().filter_map(|end| Some((end.ino, ByteQuota::of(&m.state.quotas(end.ino))?))).collect();
    if !quotas.is_empty() && is_session_aware(m, session) {
        m.send_session(session, FromMds::Quotas(quotas), fx);
    }
}

/// Follows up on an operation that has been applied.
pub(crate) fn on_applied(m: &mut MetaServer, op: &MetaOp) {
    match (op, op.creation()) {
        (_, Some((parent, _))) => warn_about_quotas(m, parent),
        (MetaOp::ReportSizes { ino, .. } | MetaOp::Truncate { ino, .. }, _) => warn_about_quotas(m, *ino),
        (MetaOp::SetFlags { ino, .. }, _) => drop_unaware_waiters(m, *ino),
        _ => {}
    }
}

fn warn_about_quotas(m: &mut MetaServer, ino: InodeId) {
    for quota in m.state.quotas(ino) {
        let both = [(quota.used.bytes, quota.limit.bytes, "bytes"), (quota.used.files, quota.limit.files, "files")];
        let is_low = |&(used, limit, _): &(u64, u64, _)| {
            limit > 0 && u128::from(used) * 100 >= u128::from(limit) * WARNING_PERCENT
        };
        if let Some((used, limit, unit)) = both.into_iter().find(is_low)
            && m.quota_warnings.take(quota.directory, m.now)
        {
            m.record_event(messages::quota_low(m.state.describe_directory(quota.directory), used, limit, unit));
        }
    }
}

/// Makes the older clients that were queued behind a change of flags repeat their requests, which are then checked again.
fn drop_unaware_waiters(m: &mut MetaServer, ino: InodeId) {
    let waiters = m.leader.iter().filter_map(|l| l.files.get(&ino)).flat_map(|f| &f.queue).map(|w| w.session);
    let unaware: Vec<SessionId> = waiters.filter(|s| *s != SessionId::GROUP && !is_session_aware(m, *s)).collect();
    if let Some(f) = m.leader.as_mut().and_then(|l| l.files.get_mut(&ino)) {
        f.queue.retain(|w| !unaware.contains(&w.session));
    }
}
