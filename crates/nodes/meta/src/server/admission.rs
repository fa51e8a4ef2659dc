//! Applies the decisions of [`super::identity`] to chunk servers that register.

use super::identity::{Admission, Claim, Incumbent};
use crate::MetaServer;
use host::node::Effects;
use types::{ChunkId, CsId, Incarnation, NodeId};
use wire::{CsToMds, MdsToCs, Msg};

/// Filters every message from a chunk server. Returns false if the message was consumed and must not count as a sign
/// that the server is alive.
pub(crate) fn screen(m: &mut MetaServer, from: CsId, msg: &CsToMds, fx: &mut Effects) -> bool {
    if !m.servers.contains_key(&from) && m.state.server(from).is_none() {
        return true;
    }
    match *msg {
        CsToMds::Lineage { incarnation, ref lineage, position, round, distrusted } => {
            let claim = Claim { incarnation, lineage: lineage.clone(), position, round, distrusted };
            m.reports.entry(from).or_default().identity.record_claim(claim);
            false
        }
        CsToMds::Progress { incarnation, position } => {
            if m.is_current(from, incarnation) {
                m.reports.entry(from).or_default().identity.record_progress(incarnation, position);
            }
            false
        }
        CsToMds::Heartbeat { incarnation, .. } => {
            m.reports.entry(from).or_default().identity.record_contact(m.now, incarnation);
            true
        }
        CsToMds::Register { incarnation, ref addr, ref host, .. } => admit(m, from, incarnation, (addr, host), fx),
        _ => true,
    }
}

fn admit(m: &mut MetaServer, cs: CsId, incarnation: Incarnation, (addr, host): (&str, &str), fx: &mut Effects) -> bool {
    let Some(record) = m.state.server(cs).filter(|_| m.state.admin_state(cs) != meta_state::AdminState::Dropped) else {
        return true;
    };
    let incumbent = m.servers.get(&cs).filter(|s| s.registered);
    let incumbent =
        incumbent.map(|s| Incumbent { incarnation: s.incarnation, may_run: !s.is_dead(m.now) && s.addr != addr });
    let reply = match m.reports.entry(cs).or_default().identity.admit(m.now, incarnation, record.incarnation, incumbent)
    {
        Admission::Admit => return true,
        Admission::Wait => return false,
        Admission::RolledBack { .. } if !m.cfg.rules.restored_are_unclean => return true,
        Admission::RolledBack { round, position } => {
            let absent_mark = m.state.chunks_on(cs, ChunkId::NONE).next_back().unwrap_or(ChunkId::NONE);
            MdsToCs::RolledBack { incarnation, round, position, absent_mark }
        }
        Admission::Duplicate { first } => {
            if first {
                m.propose_event(
                    meta_state::messages::cs_duplicate(cs, addr, host, &record.addr, &record.host).about(cs),
                );
            }
            MdsToCs::Duplicate { incarnation, addr: record.addr, host: record.host }
        }
    };
    fx.send.push((NodeId::Cs(cs), Msg::MdsToCs(reply)));
    false
}
