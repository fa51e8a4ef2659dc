//! Chunk read leases. After serving a session, a server delays its reply to any fence against that session until the
//! lease expires. Callers pass in the current time.

use crate::rules::Rules;
use crate::state::ServerState;
use alloc::collections::BTreeMap;
use types::{LeaseEpoch, Nanos, SessionId};

/// Duration of a read lease on the client's clock, counted from when it sent the request.
pub const READ_LEASE_DURATION: Nanos = Nanos::from_millis(500);
/// Duration of a read lease on the server's clock, counted from the reply. It is 1.12 × [`READ_LEASE_DURATION`], which
/// exceeds the maximum drift between two clocks.
pub const READ_LEASE_SERVER_DURATION: Nanos = Nanos::from_millis(560);

/// The expiry time of each session's read lease in one incarnation of a server. The lease covers the whole process, so
/// a reply about any chunk extends it. A fence therefore waits only for leases granted before it was stored.
#[derive(Clone, Debug)]
pub struct ReadLeases {
    until: BTreeMap<SessionId, Nanos>,
    restart: Nanos,
}

impl ReadLeases {
    /// Starts an incarnation at `now`. The previous one may have granted read leases until the moment it stopped.
    pub fn new(now: Nanos, rules: &Rules) -> ReadLeases {
        ReadLeases {
            until: BTreeMap::new(),
            restart: if rules.restart_waits { now + READ_LEASE_SERVER_DURATION } else { Nanos::ZERO },
        }
    }

    /// Grants `session` a read lease in a reply sent at `now`. Returns the highest fence stored against the session,
    /// which the reply must carry.
    pub fn grant(&mut self, now: Nanos, session: SessionId, server: &ServerState) -> LeaseEpoch {
        let until = self.until.entry(session).or_default();
        *until = (*until).max(now + READ_LEASE_SERVER_DURATION);
        let of = |s| server.fenced.get(&s).copied().unwrap_or_default();
        of(session).max(of(SessionId::NONE))
    }

    /// Returns the earliest time to reply to a fence against `session` (`NONE` means all sessions) that is stored now.
    pub fn fence_reply_time(&self, session: SessionId, rules: &Rules) -> Nanos {
        if !rules.fence_waits {
            return self.restart;
        }
        let given = match session {
            SessionId::NONE => self.until.values().copied().max(),
            s => self.until.get(&s).copied(),
        };
        given.unwrap_or(Nanos::ZERO).max(self.restart)
    }

    /// Drops the read lease of a session whose process is known to be dead.
    pub fn revoke(&mut self, session: SessionId) {
        self.until.remove(&session);
    }

    /// Removes expired leases.
    pub fn prune(&mut self, now: Nanos) {
        self.until.retain(|_, t| *t > now);
    }
}
