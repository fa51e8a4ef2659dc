//! The replies to namespace operations and queries, which can include a lease and the right to cache attributes.

use super::GrantHandler;
use crate::details;
use crate::requests::{OpRequest, OpResult};
use crate::volumes;
use host::node::Effects;
use types::{Incarnation, NodeId, OpId, SessionId};
use wire::meta::AttrCacheGrant;
use wire::names::{FileKind, MetaError, MetaOp, MetaOutcome, cacheable_inodes};
use wire::share::Sharing;
use wire::{LeaseKind, Msg};

impl GrantHandler<'_> {
    /// Replies to a namespace operation, and includes the requested lease if it is available at once.
    pub fn reply(
        &mut self,
        client: Incarnation,
        id: OpId,
        op: &MetaOp,
        want: LeaseKind,
        mut outcome: OpResult,
        fx: &mut Effects,
    ) {
        let (cx, mut grant) = (self.cx, None);
        // The stored reply to a repeated change can name an inode whose directory has been leased since.
        let is_leased = !cx.state.directory_leases().is_empty()
            && op.is_write()
            && cacheable_inodes(op, &outcome).into_iter().any(|ino| cx.state.foreign_lease(ino, id.session).is_some());
        if let Ok(MetaOutcome::Attr { attr, .. }) = &outcome
            && !is_leased
            && want != LeaseKind::None
        {
            let ino = attr.ino;
            // A write proxy acts only for sessions that have passed this check.
            let is_proxy = self.sessions.sharing(id.session) == Sharing::WriteProxy;
            let is_hidden = !details::is_aware(cx, client) && details::is_hidden_from_unaware(&cx.state, ino, want);
            if is_proxy || !(is_hidden || volumes::bypasses_snapshots(&cx.state, ino, id.session, want)) {
                grant = self.request_lease(ino, id.session, want, fx);
            } else if !matches!(op, MetaOp::Lookup { .. }) {
                outcome = Err(MetaError::Unsupported);
            }
        }
        let cacheable = if is_leased { None } else { self.grant_attr_cache(id.session, op, &outcome) };
        let message = details::reply_message(cx, client, id, outcome, grant, cacheable);
        fx.send.push((NodeId::Client(client), Msg::FromMds(message)));
    }

    /// Allows the session to cache the attributes in a reply, if they are current and will be invalidated before they
    /// change.
    fn grant_attr_cache(&mut self, session: SessionId, op: &MetaOp, outcome: &OpResult) -> Option<AttrCacheGrant> {
        if !self.cx.state.may_cache(session) {
            return None;
        }
        let inos = cacheable_inodes(op, outcome);
        if !inos.iter().all(|ino| self.sizes().has_no_other_writer(*ino, session))
            || !self.sessions.is_attached(session)
        {
            return None;
        }
        let invalidations = self.attr_caches.grant(session, &inos, self.cx.now)?;
        Some(AttrCacheGrant { term: self.cx.term(), invalidations })
    }

    /// Queues an attribute query for a file that another session is writing, until the writer has returned its lease.
    /// Returns true if the query was queued.
    pub fn queue_for_size(&mut self, query: &OpRequest) -> bool {
        let is_stat = matches!(query.op, MetaOp::Getattr { .. } | MetaOp::Lookup { .. } | MetaOp::Info { .. });
        if !is_stat {
            return false;
        }
        // Only regular files have leases, so directory lookups never wait.
        let ino = match self.cx.state.query(&query.op) {
            Ok(MetaOutcome::Attr { attr, .. } | MetaOutcome::Info { attr, .. }) if attr.kind == FileKind::File => {
                attr.ino
            }
            _ => return false,
        };
        let known = self.sizes().is_known(ino);
        // Also wait while the size left by a former writer is still being recovered.
        let writer = self.leases.writer(ino);
        // Looking at a volume must not interrupt its guest, although the modification time may then be a few seconds old.
        let waits =
            writer.map_or(!known, |(s, _)| s != query.session && !volumes::is_gateway_of(&self.cx.state, ino, s));
        if waits {
            self.leases.queue_size_query(ino, query);
        }
        waits
    }
}
