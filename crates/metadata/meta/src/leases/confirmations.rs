//! A file that consists of stripes has no replicas whose read leases could tell a reader that it still holds its lease. The
//! leader's reply to a `Map` request does that instead, for as long as a read lease would.

use super::Leases;
use crate::context::Context;
use replica::read_leases::READ_LEASE_SERVER_DURATION;
use std::collections::BTreeMap;
use types::{InodeId, Nanos, SessionId};

/// When each confirmation ends.
#[derive(Default)]
pub(super) struct Confirmations(BTreeMap<(InodeId, SessionId), Nanos>);

impl Confirmations {
    pub fn remove(&mut self, ino: InodeId, session: SessionId) {
        self.0.remove(&(ino, session));
    }

    pub fn expire(&mut self, now: Nanos) {
        self.0.retain(|_, until| now < *until);
    }

    /// Whether another session than `writer` may still rely on one, which an earlier leader may also have given.
    pub fn block(&self, cx: &Context, ino: InodeId, writer: SessionId) -> bool {
        let mut own = self.0.range((ino, SessionId::NONE)..=(ino, SessionId::GROUP));
        let is_new_leader = cx.time_as_leader() < READ_LEASE_SERVER_DURATION && cx.state.stripes().has_any_in(ino);
        cx.rules.confirmations_waited_for
            && (is_new_leader || own.any(|((_, session), until)| *session != writer && cx.now < *until))
    }
}

impl Leases {
    pub fn confirm(&mut self, cx: &Context, ino: InodeId, session: SessionId) {
        self.confirmations.0.insert((ino, session), cx.now + READ_LEASE_SERVER_DURATION);
    }
}
