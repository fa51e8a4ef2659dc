//! Decides whether a registering process may act as the chunk server whose id it claims. Its store must not be an older
//! copy, and no other process may be running under that id. Performs no I/O. See
//! `docs/internals/protocols/replication-server.md` for the rules.

use replica::lineage::is_tracked;
use types::{Incarnation, Nanos};

/// How long a newcomer waits for the registered process to show that it still runs. The newcomer's connection has
/// replaced that of the registered process, which needs up to a heartbeat interval and a redial to come back.
const CONTEST_TIMEOUT: Nanos = Nanos::from_secs(3);
/// Messages that arrive this soon after the newcomer's may have been sent by a process that has died since.
const IN_FLIGHT: Nanos = Nanos::from_millis(200);

/// What a process reports about its store before each registration.
#[derive(Clone, Debug)]
pub(super) struct Claim {
    pub incarnation: Incarnation,
    pub lineage: Vec<Incarnation>,
    pub position: u64,
    /// Number of rollbacks that this incarnation has handled.
    pub round: u32,
    /// True if the process has marked every replica unclean and has not registered since.
    pub distrusted: bool,
}

/// The process that is registered under the id, as this leader knows it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Incumbent {
    pub incarnation: Incarnation,
    /// True if the incumbent is not known to be dead and the newcomer listens on a different address.
    pub may_run: bool,
}

/// What to do with a registration.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Admission {
    Admit,
    /// Ignore the registration. The server will retry.
    Wait,
    /// Another process is running under this id. `first` is true the first time that the newcomer is rejected.
    Duplicate {
        first: bool,
    },
    /// The store is an older copy. With a `position`, only if the store has not reached that record.
    RolledBack {
        round: u32,
        position: Option<u64>,
    },
}

#[derive(Clone, Copy, Debug)]
struct Contest {
    incumbent: Incarnation,
    newcomer: Incarnation,
    since: Nanos,
    /// When the incumbent last proved that it runs.
    defended: Option<Nanos>,
    refused: bool,
}

/// What a leader remembers about one chunk server id.
#[derive(Debug, Default)]
pub(super) struct Identity {
    claim: Option<Claim>,
    /// The highest journal position that the registered incarnation has reported.
    progress: (Incarnation, u64),
    contest: Option<Contest>,
}

impl Identity {
    /// Stores the claim for the registration that follows it.
    pub fn record_claim(&mut self, claim: Claim) {
        self.claim = Some(claim);
    }
    /// Records that the registered incarnation has reached `position`.
    pub fn record_progress(&mut self, incarnation: Incarnation, position: u64) {
        let before = if self.progress.0 == incarnation { self.progress.1 } else { 0 };
        self.progress = (incarnation, position.max(before));
    }
    /// Records a heartbeat or registration from `incarnation`.
    pub fn record_contact(&mut self, now: Nanos, incarnation: Incarnation) {
        if let Some(c) = self.contest.as_mut().filter(|c| c.incumbent == incarnation && now >= c.since + IN_FLIGHT) {
            c.defended = Some(now);
        }
    }
    /// Decides on a registration of `newcomer`. `recorded` is the incarnation in the replicated state.
    pub fn admit(
        &mut self,
        now: Nanos,
        newcomer: Incarnation,
        recorded: Incarnation,
        incumbent: Option<Incumbent>,
    ) -> Admission {
        self.record_contact(now, newcomer);
        let other = incumbent.filter(|i| i.incarnation != newcomer);
        other.and_then(|i| self.contest(now, newcomer, i)).unwrap_or_else(|| self.check_store(newcomer, recorded))
    }

    /// Arbitrates between the newcomer and the incumbent. Returns `None` if the incumbent is no longer running.
    fn contest(&mut self, now: Nanos, newcomer: Incarnation, incumbent: Incumbent) -> Option<Admission> {
        let open = self.contest.filter(|c| (c.incumbent, c.newcomer) == (incumbent.incarnation, newcomer));
        let fresh = Contest { incumbent: incumbent.incarnation, newcomer, since: now, defended: None, refused: false };
        let c = self.contest.insert(open.or(incumbent.may_run.then_some(fresh))?);
        match c.defended {
            Some(at) if now.since(at) < CONTEST_TIMEOUT => {
                Some(Admission::Duplicate { first: !std::mem::replace(&mut c.refused, true) })
            }
            _ => (now.since(c.since) < CONTEST_TIMEOUT).then_some(Admission::Wait),
        }
    }

    fn check_store(&mut self, newcomer: Incarnation, recorded: Incarnation) -> Admission {
        if !is_tracked(newcomer) {
            return Admission::Admit;
        }
        let Some(claim) = self.claim.take().filter(|c| c.incarnation == newcomer) else { return Admission::Wait };
        let round = claim.round;
        if claim.distrusted {
            self.progress = (newcomer, claim.position);
            Admission::Admit
        } else if is_tracked(recorded) && !claim.lineage.contains(&recorded) {
            Admission::RolledBack { round, position: None }
        } else if self.progress.0 == newcomer && claim.position < self.progress.1 {
            Admission::RolledBack { round, position: Some(self.progress.1) }
        } else {
            Admission::Admit
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use replica::lineage::tracked;

    fn register(id: &mut Identity, lineage: &[u64], position: u64, distrusted: bool, recorded: u64) -> Admission {
        let lineage: Vec<_> = lineage.iter().map(|i| tracked(Incarnation(*i))).collect();
        let incarnation = lineage[lineage.len() - 1];
        id.record_claim(Claim { incarnation, lineage, position, round: 0, distrusted });
        id.admit(Nanos::ZERO, incarnation, tracked(Incarnation(recorded)), None)
    }

    #[test]
    fn an_older_store_is_admitted_only_with_unclean_replicas() {
        let id = &mut Identity::default();
        assert_eq!(register(id, &[1, 2], 5, false, 1), Admission::Admit);
        assert_eq!(register(id, &[1, 3], 5, false, 2), Admission::RolledBack { round: 0, position: None });
        assert_eq!(register(id, &[1, 3], 5, true, 2), Admission::Admit);
        id.record_progress(tracked(Incarnation(3)), 9);
        assert_eq!(register(id, &[1, 3], 9, false, 3), Admission::Admit);
        assert_eq!(register(id, &[1, 3], 7, false, 3), Admission::RolledBack { round: 0, position: Some(9) });
        let new = tracked(Incarnation(4));
        assert_eq!(id.admit(Nanos::ZERO, new, new, None), Admission::Wait, "the claim message was lost");
        assert_eq!(
            id.admit(Nanos::ZERO, Incarnation(5), new, None),
            Admission::Admit,
            "servers of the first release send no claim"
        );
    }

    #[test]
    fn a_newcomer_is_refused_only_if_the_incumbent_shows_that_it_runs() {
        let (old, new, ms) = (Incarnation(1), Incarnation(2), Nanos::from_millis);
        let admit =
            |id: &mut Identity, at, may_run| id.admit(ms(at), new, old, Some(Incumbent { incarnation: old, may_run }));
        assert_eq!(admit(&mut Identity::default(), 0, false), Admission::Admit);
        for (heard, verdict) in [(10, Admission::Admit), (700, Admission::Duplicate { first: true })] {
            let id = &mut Identity::default();
            assert_eq!(admit(id, 0, true), Admission::Wait);
            assert_eq!(admit(id, 5, false), Admission::Wait, "the newcomer itself broke the other's connection");
            id.record_contact(ms(heard), old);
            assert_eq!(admit(id, 3000, false), verdict);
        }
    }
}
