//! Compares the leases that an attaching client declares with those that the leader knows. With many leases, that takes several
//! turns. The first attach of a term counts only when all are recorded, so no lease is granted meanwhile (L6).

use crate::budget::Budget;
use crate::context::Context;
use crate::leases::Leases;
use crate::requests::Attaching;
use crate::sessions::Sessions;
use host::node::Effects;
use marks::coverage_point;
use std::collections::BTreeMap;
use types::{Incarnation, InodeId, LeaseEpoch, SessionId};
use wire::held_leases::{HeldLeases, Unpacked};
use wire::meta::{FileEnd, HeldLease};

/// One `Attach` that is being handled.
#[derive(Debug)]
pub(super) struct Declaration {
    pub session: SessionId,
    /// Without its leases.
    pub who: Attaching,
    pub ends: Vec<FileEnd>,
    pub is_first: bool,
    pub is_disconnected: bool,
    /// The declared leases that the session has lost.
    pub revoked: Vec<HeldLease>,
    /// The declared leases that have yet to be recorded.
    unrecorded: Unpacked,
    /// Sorted once it is complete.
    recorded: Vec<(InodeId, LeaseEpoch)>,
    /// Where the search for undeclared leases continues. A delayed duplicate has none, because it lacks the later grants.
    next_known: Option<(LeaseEpoch, InodeId)>,
    /// The client cannot have declared a later lease.
    newest: LeaseEpoch,
}

/// The declarations that take several turns.
#[derive(Debug, Default)]
pub(crate) struct Attaches {
    pub(super) running: BTreeMap<Incarnation, Declaration>,
    /// The session and its lost leases, until the client shows that it has the reply. It may have been trying another server, and
    /// would be again by the end of a second declaration.
    pub(super) answered: BTreeMap<Incarnation, (SessionId, Vec<HeldLease>)>,
}

impl Attaches {
    pub fn is_running(&self, client: Incarnation) -> bool {
        self.running.contains_key(&client)
    }

    pub fn on_disconnected(&mut self, client: Incarnation) {
        self.running.entry(client).and_modify(|declaration| declaration.is_disconnected = true);
    }

    /// Drops the declaration of a client that has gone on with its session.
    pub fn forget(&mut self, client: Incarnation) {
        self.running.remove(&client);
        self.answered.remove(&client);
    }
}

impl Declaration {
    pub fn new(
        sessions: &Sessions,
        leases: &Leases,
        session: SessionId,
        mut who: Attaching,
        ends: Vec<FileEnd>,
    ) -> Self {
        let unrecorded = std::mem::take(&mut who.held).into_iter();
        let known = sessions.get(session);
        let next_known = known.is_none_or(|known| known.stamp < who.stamp).then(Default::default);
        let (is_first, newest) = (known.is_none(), leases.newest());
        Declaration {
            session,
            who,
            ends,
            is_first,
            is_disconnected: false,
            revoked: Vec::new(),
            recorded: Vec::with_capacity(unrecorded.len()),
            unrecorded,
            next_known,
            newest,
        }
    }

    /// Takes the result from an earlier declaration of the same leases.
    pub fn repeating(self, revoked: Vec<HeldLease>) -> Self {
        Declaration { revoked, unrecorded: HeldLeases::default().into_iter(), next_known: None, ..self }
    }

    /// Returns true when it is complete.
    pub fn advance(
        &mut self,
        cx: &Context,
        sessions: &Sessions,
        leases: &mut Leases,
        budget: &mut Budget,
        fx: &mut Effects,
    ) -> bool {
        let (session, part) = (self.session, Vec::from_iter(self.unrecorded.by_ref().take(budget.left())));
        self.revoked.extend(leases.redeclare(cx, sessions, session, &part, self.is_first));
        self.recorded.extend(part.iter().map(|lease| (lease.ino, lease.epoch)));
        budget.charge(part.len());
        let is_recorded = self.unrecorded.len() == 0;
        let Some(first) = self.next_known.filter(|_| is_recorded) else { return is_recorded };
        if !part.is_empty() {
            // Clients declare most of them in order, which a stable sort makes use of.
            self.recorded.sort();
        }
        let mut known = leases.leases_from(session, first).take_while(|(epoch, _)| *epoch <= self.newest);
        let part = Vec::from_iter(known.by_ref().take(budget.left()));
        self.next_known = known.next();
        drop(known);
        budget.charge(part.len());
        // The grant of an undeclared lease was lost or is still in flight, or the client lost its state. It needs a full
        // revocation, because the grant may still arrive.
        for (epoch, ino) in part {
            if self.recorded.binary_search(&(ino, epoch)).is_err() {
                coverage_point!("session.lease-unheld");
                leases.revoke(cx, sessions, ino, session, fx);
            }
        }
        self.next_known.is_none()
    }
}
