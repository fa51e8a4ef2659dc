//! Applies the decisions of [`super::identity`] to chunk servers that register.

use super::ChunkServers;
use super::identity::{Admission, Claim, Incumbent};
use crate::context::Context;
use crate::log::RaftLog;
use host::node::Effects;
use meta_state::{AdminState, messages};
use types::{ChunkId, CsId, Incarnation, NodeId};
use wire::{CsToMds, MdsToCs, Msg};

impl ChunkServers {
    /// Filters every message from a chunk server. Returns false if the message was consumed. Any other is a sign that
    /// the server is alive.
    pub fn screen(&mut self, cx: &Context, log: &mut RaftLog, from: CsId, message: &CsToMds, fx: &mut Effects) -> bool {
        let passes = self.check_identity(cx, log, from, message, fx);
        if let Some(server) = self.servers.get_mut(&from).filter(|server| passes && server.registered) {
            server.last_seen = cx.now;
        }
        passes
    }

    fn check_identity(
        &mut self,
        cx: &Context,
        log: &mut RaftLog,
        from: CsId,
        message: &CsToMds,
        fx: &mut Effects,
    ) -> bool {
        if !self.servers.contains_key(&from) && cx.state.server(from).is_none() {
            return true;
        }
        match *message {
            CsToMds::Lineage { incarnation, ref lineage, position, round, distrusted } => {
                let claim = Claim { incarnation, lineage: lineage.clone(), position, round, distrusted };
                self.reports.entry(from).or_default().identity.record_claim(claim);
                false
            }
            CsToMds::Progress { incarnation, position } => {
                if self.is_current(from, incarnation) {
                    self.reports.entry(from).or_default().identity.record_progress(incarnation, position);
                }
                false
            }
            CsToMds::Heartbeat { incarnation, .. } => {
                self.reports.entry(from).or_default().identity.record_contact(cx.now, incarnation);
                true
            }
            CsToMds::Register { incarnation, ref addr, ref host, .. } => {
                self.admit(cx, log, from, incarnation, (addr, host), fx)
            }
            _ => true,
        }
    }

    fn admit(
        &mut self,
        cx: &Context,
        log: &mut RaftLog,
        cs: CsId,
        incarnation: Incarnation,
        (addr, host): (&str, &str),
        fx: &mut Effects,
    ) -> bool {
        let Some(record) = cx.state.server(cs).filter(|_| cx.state.admin_state(cs) != AdminState::Dropped) else {
            return true;
        };
        let incumbent = self.servers.get(&cs).filter(|s| s.registered);
        let incumbent =
            incumbent.map(|s| Incumbent { incarnation: s.incarnation, may_run: !s.is_dead(cx.now) && s.addr != addr });
        let reply = match self.reports.entry(cs).or_default().identity.admit(
            cx.now,
            incarnation,
            record.incarnation,
            incumbent,
        ) {
            Admission::Admit => return true,
            Admission::Wait => return false,
            Admission::RolledBack { .. } if !cx.rules.restored_are_unclean => return true,
            Admission::RolledBack { round, position } => {
                let absent_mark = cx.state.chunks_on(cs, ChunkId::NONE).next_back().unwrap_or(ChunkId::NONE);
                MdsToCs::RolledBack { incarnation, round, position, absent_mark }
            }
            Admission::Duplicate { first } => {
                if first {
                    log.propose_event(cx, messages::cs_duplicate(cs, addr, host, &record.addr, &record.host).about(cs));
                }
                MdsToCs::Duplicate { incarnation, addr: record.addr, host: record.host }
            }
        };
        fx.send.push((NodeId::Cs(cs), Msg::MdsToCs(reply)));
        false
    }
}
