//! The leader's side of data integrity: scrub results and events from chunk servers, view lookups for repairs, and
//! manual scrub requests.

use crate::MetaServer;
use crate::propose::OnApply;
use crate::server::identity::Identity;
use host::node::Effects;
use meta_state::{Command, messages};
use std::collections::BTreeMap;
use types::{ChunkId, CsId, Incarnation, NodeId};
use wire::integrity::{IntegrityMsg, ScrubStats};
use wire::{FromMds, Msg};

/// The setting that stores the number of the latest manual scrub.
const SCRUB_RUN_KEY: &str = "scrub.run";
/// Maximum number of chunks in one `Members` reply.
const MEMBERS_MAX: usize = 1024;

/// The latest report of a chunk server. It is retained after this server loses leadership.
#[derive(Debug, Default)]
pub(crate) struct Report {
    /// What the server reported about its store. This outlives incarnations.
    pub identity: Identity,
    incarnation: Incarnation,
    pub integrity: ScrubStats,
    /// The highest event numbers that were proposed and committed.
    proposed: u64,
    logged: u64,
}
pub(crate) type Reports = BTreeMap<CsId, Report>;

impl MetaServer {
    /// Returns the number of the latest manual scrub, or 0 if none was requested.
    pub(crate) fn scrub_run(&self) -> u64 {
        self.state.setting(SCRUB_RUN_KEY).and_then(|v| v.parse().ok()).unwrap_or(0)
    }
    /// Starts a manual scrub of all data for a client.
    pub(crate) fn request_scrub(&mut self, client: Incarnation, id: u64) {
        let value = (self.scrub_run() + 1).to_string();
        self.propose(&Command::SetSetting { key: SCRUB_RUN_KEY.into(), value }, OnApply::Scrub { client, id });
    }
    pub(crate) fn on_scrub_requested(&mut self, client: Incarnation, id: u64, fx: &mut Effects) {
        let run = self.scrub_run();
        self.propose_event(messages::scrub_started(run));
        fx.send.push((NodeId::Client(client), Msg::FromMds(FromMds::ScrubStarted { id, run })));
    }

    /// Handles an integrity message from a chunk server. Leader only.
    pub(crate) fn handle_integrity_message(&mut self, from: CsId, m: IntegrityMsg, fx: &mut Effects) {
        match m {
            IntegrityMsg::Report { cs, incarnation, integrity, events } if cs == from => {
                self.handle_integrity_report(cs, incarnation, integrity, events, fx);
            }
            IntegrityMsg::GetMembers { cs, incarnation, chunks } if cs == from => {
                let member = |c: ChunkId| self.state.chunk(c).map(|r| (c, r.view.members));
                let chunks = chunks.into_iter().take(MEMBERS_MAX).filter_map(member).collect();
                fx.send.push((NodeId::Cs(cs), Msg::Integrity(IntegrityMsg::Members { incarnation, chunks })));
            }
            _ => {} // Wrong direction, or the id in the message does not match the sender.
        }
    }
    fn handle_integrity_report(
        &mut self,
        cs: CsId,
        incarnation: Incarnation,
        integrity: ScrubStats,
        events: Vec<(u64, String)>,
        fx: &mut Effects,
    ) {
        if self.state.server(cs).is_none() {
            return;
        }
        let run = self.scrub_run();
        let r = self.reports.entry(cs).or_default();
        if r.incarnation != incarnation {
            *r = Report { incarnation, identity: std::mem::take(&mut r.identity), ..Report::default() };
        }
        let finished = integrity.run > r.integrity.run && r.integrity != ScrubStats::default();
        r.integrity = integrity;
        let logged = r.logged;
        let proposed = r.proposed;
        fx.send
            .push((NodeId::Cs(cs), Msg::Integrity(IntegrityMsg::ReportAck { incarnation, last_event: logged, run })));
        let time = self.wall_time();
        for (number, text) in events {
            if number > proposed
                && self.propose(&Command::Event { time, text }, OnApply::ServerEvent { cs, incarnation, number })
                && let Some(r) = self.reports.get_mut(&cs)
            {
                r.proposed = r.proposed.max(number);
            }
        }
        if finished {
            let i = integrity;
            self.propose_event(messages::scrub_finished(cs, i.run, i.found, i.mended, i.lost).about(cs));
        }
    }
    /// Records that a chunk server's event was committed.
    pub(crate) fn on_server_event_logged(&mut self, cs: CsId, incarnation: Incarnation, number: u64) {
        if let Some(r) = self.reports.get_mut(&cs).filter(|r| r.incarnation == incarnation) {
            r.logged = r.logged.max(number);
        }
    }
    /// Allows uncommitted events to be proposed again in a new term, since earlier proposals may have been lost.
    pub(crate) fn reset_proposed_events(&mut self) {
        for r in self.reports.values_mut() {
            r.proposed = r.logged;
        }
    }
}
