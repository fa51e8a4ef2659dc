//! Predicts whether a takeover has enough servers to finish.

use super::{ChunkServers, servers_of};
use crate::context::Context;
use meta_state::ChunkRecord;
use placement::Rule;
use replica::takeover::MissingDomain;
use types::{ChunkId, CsId};

/// Whether a takeover would lack servers, if the dead members and the `unusable` servers take no part. It follows the choices of
/// [`replica::takeover::Takeover`], and assumes that all other members are clean.
pub(crate) fn would_stall(cx: &Context, servers: &ChunkServers, chunk: ChunkId, unusable: &[CsId]) -> bool {
    let Some(record) = cx.state.chunk(chunk).filter(|_| cx.rules.stalled_chunks_block_only_themselves) else {
        return false;
    };
    let members = servers_of(&record.view);
    let mut kept =
        Vec::from_iter(members.iter().copied().filter(|cs| !servers.is_dead(cx, *cs) && !unusable.contains(cs)));
    if kept.is_empty() || kept.len() == members.len() {
        return kept.is_empty();
    }
    let (placing, rule) = (servers.placing(cx), takeover_rule(cx, chunk, &record));
    let excluded = [&members, unusable, &lacking_space(cx, servers, chunk, false)].concat();
    while let Some(missing) = placing.missing_domain(rule, &members, &kept) {
        match placing.choose_in_missing_domain(&excluded, rule, &members, &kept, chunk.0) {
            Some(cs) => kept.push(cs),
            // The takeover would have the site declared down.
            None => return missing != MissingDomain::Site,
        }
    }
    let lacking = usize::from(record.min).saturating_sub(kept.len());
    lacking > 0 && placing.choose_urgent(&excluded, lacking, rule, &kept, chunk.0).len() < lacking
}

/// Returns the servers that are too full for a takeover's new replica. One with a former replica can use its emergency reserve, and
/// is listed only for a takeover that `avoids_all`.
pub(crate) fn lacking_space(cx: &Context, servers: &ChunkServers, chunk: ChunkId, avoids_all: bool) -> Vec<CsId> {
    let exhausted = servers.ids().filter(|cs| servers.is_exhausted(cx, *cs));
    exhausted.filter(|cs| avoids_all || !cx.state.has_resync_base(*cs, chunk)).collect()
}

/// The chunk's minimum follows a lowered one of its layout only in the background.
pub(crate) fn takeover_rule(cx: &Context, chunk: ChunkId, record: &ChunkRecord) -> Rule {
    let rule = cx.rule_of(chunk);
    Rule { min: rule.min.max(record.min.into()), ..rule }
}
