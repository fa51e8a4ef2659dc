//! The leader's side of data integrity: scrub results and events from chunk servers, view lookups for repairs, and
//! manual scrub requests.

use super::ChunkServers;
use super::identity::Identity;
use crate::context::{Context, SCRUB_RUN_KEY};
use crate::log::{OnApply, RaftLog};
use host::node::Effects;
use meta_state::{Command, messages};
use types::{ChunkId, CsId, Incarnation, NodeId};
use wire::integrity::{IntegrityMsg, ScrubStats};
use wire::{FromMds, Msg};

/// Maximum number of chunks in one `Members` reply.
const MEMBERS_MAX: usize = 1024;

/// The latest report of a chunk server. It is retained after this server loses leadership.
#[derive(Debug, Default)]
pub(super) struct Report {
    /// What the server reported about its store. This outlives incarnations.
    pub identity: Identity,
    incarnation: Incarnation,
    integrity: ScrubStats,
    /// The highest event numbers that were proposed and committed.
    proposed: u64,
    logged: u64,
}

impl Report {
    /// Allows uncommitted events to be proposed again in a new term, since earlier proposals may have been lost.
    pub fn forget_proposals(&mut self) {
        self.proposed = self.logged;
    }
}

/// Starts a manual scrub of all data for a client.
pub(crate) fn request_scrub(cx: &Context, servers: &ChunkServers, log: &mut RaftLog, client: Incarnation, id: u64) {
    // After a restore, the chunk servers have completed scrubs that the metadata does not know, and would skip those numbers.
    let known = servers.reports.values().map(|report| report.integrity.run.max(report.integrity.asked));
    let value = known.fold(cx.scrub_run(), u64::max).saturating_add(1).to_string();
    log.propose(cx, &Command::SetSetting { key: SCRUB_RUN_KEY.into(), value }, OnApply::Scrub { client, id });
}

/// Completes [`request_scrub`] after the commit.
pub(crate) fn on_scrub_requested(cx: &Context, log: &mut RaftLog, client: Incarnation, id: u64, fx: &mut Effects) {
    let run = cx.scrub_run();
    log.propose_event(cx, messages::scrub_started(run));
    fx.send.push((NodeId::Client(client), Msg::FromMds(FromMds::ScrubStarted { id, run })));
}

impl ChunkServers {
    /// Handles an integrity message from a chunk server. Leader only.
    pub fn handle_integrity_message(
        &mut self,
        cx: &Context,
        log: &mut RaftLog,
        from: CsId,
        message: IntegrityMsg,
        fx: &mut Effects,
    ) {
        match message {
            IntegrityMsg::Report { cs, incarnation, integrity, events } if cs == from => {
                self.handle_integrity_report(cx, log, cs, incarnation, integrity, events, fx);
            }
            IntegrityMsg::GetMembers { cs, incarnation, chunks } if cs == from => {
                let member = |chunk: ChunkId| cx.state.chunk(chunk).map(|record| (chunk, record.view.members));
                let chunks = chunks.into_iter().take(MEMBERS_MAX).filter_map(member).collect();
                fx.send.push((NodeId::Cs(cs), Msg::Integrity(IntegrityMsg::Members { incarnation, chunks })));
            }
            _ => {} // Wrong direction, or the id in the message does not match the sender.
        }
    }

    fn handle_integrity_report(
        &mut self,
        cx: &Context,
        log: &mut RaftLog,
        cs: CsId,
        incarnation: Incarnation,
        integrity: ScrubStats,
        events: Vec<(u64, String)>,
        fx: &mut Effects,
    ) {
        if cx.state.server(cs).is_none() {
            return;
        }
        let run = cx.scrub_run();
        let report = self.reports.entry(cs).or_default();
        if report.incarnation != incarnation {
            *report = Report { incarnation, identity: std::mem::take(&mut report.identity), ..Report::default() };
        }
        let finished = integrity.run > report.integrity.run && report.integrity != ScrubStats::default();
        report.integrity = integrity;
        let logged = report.logged;
        let proposed = report.proposed;
        fx.send
            .push((NodeId::Cs(cs), Msg::Integrity(IntegrityMsg::ReportAck { incarnation, last_event: logged, run })));
        let time = cx.wall_time();
        for (number, text) in events {
            if number > proposed
                && log.propose(cx, &Command::Event { time, text }, OnApply::ServerEvent { cs, incarnation, number })
                && let Some(report) = self.reports.get_mut(&cs)
            {
                report.proposed = report.proposed.max(number);
            }
        }
        if finished {
            let ScrubStats { run, found, mended, lost, .. } = integrity;
            log.propose_event(cx, messages::scrub_finished(cs, run, found, mended, lost).about(cs));
        }
    }

    /// Records that a chunk server's event was committed.
    pub fn on_event_logged(&mut self, cs: CsId, incarnation: Incarnation, number: u64) {
        if let Some(r) = self.reports.get_mut(&cs).filter(|r| r.incarnation == incarnation) {
            r.logged = r.logged.max(number);
        }
    }

    pub fn scrub_stats(&self, cs: CsId) -> ScrubStats {
        self.reports.get(&cs).map(|report| report.integrity).unwrap_or_default()
    }

    /// Returns the bytes that a manual scrub still has to read.
    pub fn unscrubbed_bytes(&self, cx: &Context) -> u64 {
        let scrubbing = self.reports.iter().filter(|(cs, r)| r.integrity.asked != 0 && self.is_running(cx, **cs));
        scrubbing
            .map(|(cs, r)| self.servers[cs].space.allocated / 1000 * 1000u64.saturating_sub(r.integrity.done.into()))
            .sum()
    }
}
