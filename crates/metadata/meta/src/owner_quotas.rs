//! The leader's part in [quotas per user and group](wire::owner_quotas). It tells each writer what the owners of its files have
//! left, in a form that the writer's release understands.

use crate::context::Context;
use meta_state::State;
use types::{Incarnation, InodeId};
use wire::details::{ByteQuota, LeaseTerms};
use wire::names::{MetaError, MetaOp, MetaOutcome};
use wire::owner_quotas::{OWNER_QUOTAS, OWNER_QUOTAS_LEVEL, Reply};

pub(crate) fn check_level(state: &State, op: &MetaOp) -> Option<MetaError> {
    (op.needs_owner_quotas() && state.feature_level() < OWNER_QUOTAS_LEVEL).then_some(MetaError::LevelTooLow)
}

/// Returns the terms of a client's write lease.
pub(crate) fn lease_terms(cx: &Context, client: Incarnation, ino: InodeId) -> LeaseTerms {
    let terms = cx.state.lease_terms(ino);
    if terms.owners.is_none() || cx.client_supports(client, OWNER_QUOTAS) {
        return terms;
    }
    LeaseTerms { quota: ByteQuota::of(&cx.state.quotas_for_older_client(ino)), owners: None, ..terms }
}

/// Adds the quotas of a file's owners to the reply to a report of sizes. The state leaves them out, because its result must not
/// depend on the client's release.
pub(crate) fn extend_reply(cx: &Context, client: Incarnation, op: &MetaOp, outcome: MetaOutcome) -> MetaOutcome {
    let MetaOp::ReportSizes { ino, .. } = *op else { return outcome };
    match cx.state.owner_terms(ino) {
        None => outcome,
        Some(owners) if cx.client_supports(client, OWNER_QUOTAS) => {
            MetaOutcome::OwnerQuotas(Box::new(Reply::Terms { quota: ByteQuota::of(&cx.state.quotas(ino)), owners }))
        }
        Some(_) => MetaOutcome::Quotas(cx.state.quotas_for_older_client(ino)),
    }
}
