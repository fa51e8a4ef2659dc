//! The replies to namespace operations and queries, which can include a lease and the right to cache attributes.

use super::FileSizes;
use crate::attr_caches::AttrCaches;
use crate::context::Context;
use crate::details;
use crate::requests::OpResult;
use crate::sessions::Sessions;
use crate::volumes;
use host::node::Effects;
use types::{Incarnation, NodeId, OpId};
use types::{InodeId, SessionId};
use wire::LeaseKind;
use wire::Msg;
use wire::directory_snapshots::is_in_snapshot;
use wire::meta::AttrCacheGrant;
use wire::meta::Grant;
use wire::names::{MetaError, MetaOp, cacheable_inodes};
use wire::share::Sharing;

/// Sends a reply, with the right to cache its attributes where possible.
pub(crate) struct ReplyHandler<'a> {
    pub cx: &'a Context,
    pub sessions: &'a Sessions,
    pub attr_caches: &'a mut AttrCaches,
    pub sizes: FileSizes<'a>,
}

impl ReplyHandler<'_> {
    pub fn send(
        &mut self,
        client: Incarnation,
        id: OpId,
        op: &MetaOp,
        outcome: OpResult,
        grant: Option<Grant>,
        fx: &mut Effects,
    ) {
        let cacheable = self.grant_attr_cache(id.session, op, &outcome);
        let message = details::reply_message(self.cx, client, id, outcome, grant, cacheable);
        fx.send.push((NodeId::Client(client), Msg::FromMds(message)));
    }

    /// Allows the session to cache the attributes in a reply, if they are current and will be invalidated before they
    /// change.
    fn grant_attr_cache(&mut self, session: SessionId, op: &MetaOp, outcome: &OpResult) -> Option<AttrCacheGrant> {
        if !self.cx.state.may_cache(session) {
            return None;
        }
        let inos = cacheable_inodes(op, outcome);
        // Nothing invalidates `.snapshots` and its entries. What lies below them does not change.
        let is_stable = |ino: &InodeId| {
            self.sizes.has_no_other_writer(*ino, session) && !self.cx.state.changes_with_snapshots(*ino)
        };
        if !inos.iter().all(is_stable) || !self.sessions.is_attached(session) {
            return None;
        }
        let invalidations = self.attr_caches.grant(session, &inos, self.cx.now)?;
        Some(AttrCacheGrant { term: self.cx.term(), invalidations })
    }
}

/// Whether the stored reply to a repeated change names an inode whose directory another session has leased since. Such a
/// reply grants nothing.
pub(crate) fn is_in_foreign_directory(cx: &Context, session: SessionId, op: &MetaOp, outcome: &OpResult) -> bool {
    !cx.state.directory_leases().is_empty()
        && op.is_write()
        && cacheable_inodes(op, outcome).into_iter().any(|ino| cx.state.foreign_lease(ino, session).is_some())
}

/// Refuses a lease unless the client may have it, and understands everything that applies to the file under it.
pub(crate) fn check_lease(
    cx: &Context,
    sessions: &Sessions,
    client: Incarnation,
    session: SessionId,
    ino: InodeId,
    want: LeaseKind,
) -> Result<(), MetaError> {
    if is_in_snapshot(ino) {
        return if want == LeaseKind::Read { Ok(()) } else { Err(MetaError::ReadOnly) };
    } else if cx.state.is_set_aside(ino) {
        return Err(MetaError::NotFound);
    }
    volumes::quarantine::check_current(&cx.state, ino)?;
    // A write proxy acts only for sessions that have passed this check.
    if sessions.sharing(session) == Sharing::WriteProxy {
        return Ok(());
    } else if want != LeaseKind::Read && volumes::mirrors::is_read_only(&cx.state, ino, session) {
        return Err(MetaError::NotPermitted);
    } else if want != LeaseKind::Read && !volumes::may_write(cx, ino, session) {
        return Err(MetaError::Exclusive);
    } else if volumes::is_hidden_from(cx, client, ino, want) || crate::bases::has_lost_content(&cx.state, ino) {
        // An older gateway would repeat the request for ever after `Unsupported`.
        return Err(MetaError::NotPermitted);
    }
    volumes::encryption::check_lease(cx, client, session, ino, want)?;
    let is_hidden = !details::is_aware(cx, client) && details::is_hidden_from_unaware(&cx.state, ino, want);
    match is_hidden || volumes::bypasses_snapshots(&cx.state, ino, session, want) {
        true => Err(MetaError::Unsupported),
        false => Ok(()),
    }
}
