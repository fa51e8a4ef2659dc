//! Writes to the cluster's event log, which is part of the replicated state, and to the process's own log.

use super::RaftLog;
use super::entries::OnApply;
use crate::context::Context;
use host::node::Effects;
use meta_state::{Command, EventRecord, STRUCTURED_EVENTS_LEVEL};
use types::NodeId;
use wire::Msg;
use wire::events::Kind;
use wire::integrity::IntegrityMsg;
use wire::volume::status::AUDIT_LEVEL;

impl RaftLog {
    /// Adds a line to the process's own log.
    pub fn note(&mut self, line: String) {
        self.notes.push(line);
    }

    /// Passes the lines of this turn to the host process.
    pub fn flush_notes(&mut self, fx: &mut Effects) {
        fx.log.append(&mut self.notes);
    }

    /// Logs an event, and proposes it for the cluster's event log.
    pub fn record_event(&mut self, cx: &Context, record: EventRecord) {
        self.note(record.text());
        self.propose_event(cx, record);
    }

    /// Like [`Self::record_event`], for an event that has a rate limit. Beyond the limit, only the audit log gets it.
    pub fn record_limited_event(&mut self, cx: &Context, is_within_limit: bool, record: EventRecord) {
        if is_within_limit {
            self.record_event(cx, record);
        } else if record.is_audited() {
            self.propose_audit_record(cx, record);
        }
    }

    /// Proposes an event for the audit log alone, if the cluster has one.
    pub fn propose_audit_record(&mut self, cx: &Context, record: EventRecord) {
        if cx.state.feature_level() >= AUDIT_LEVEL {
            self.propose(cx, &Command::RecordAudit { time: cx.wall_time(), record }, OnApply::Nothing);
        }
    }

    /// Proposes an event in the form that the cluster's feature level allows.
    pub fn propose_event(&mut self, cx: &Context, record: EventRecord) {
        self.propose(cx, &self.event_command(cx, record), OnApply::Nothing);
    }

    /// Returns the command that stores an event.
    pub fn event_command(&self, cx: &Context, record: EventRecord) -> Command {
        match cx.state.feature_level() >= STRUCTURED_EVENTS_LEVEL {
            true => Command::RecordEvent { time: cx.wall_time(), record },
            false => Command::Event { time: cx.wall_time(), text: record.line() },
        }
    }

    /// Proposes an already formatted [event line](wire::events::format_line).
    pub fn propose_event_line(&mut self, cx: &Context, text: String) {
        let time = cx.wall_time();
        self.propose(cx, &Command::Event { time, text }, OnApply::Nothing);
    }

    /// Logs an event about this server, and passes it to the leader for the cluster's event log.
    pub fn report_event(&mut self, cx: &Context, record: EventRecord, fx: &mut Effects) {
        let record = record.about(cx.id);
        self.note(record.text());
        match cx.other_leader() {
            Some(leader) => {
                fx.send.push((NodeId::Mds(leader), Msg::Integrity(IntegrityMsg::Event { text: record.line() })))
            }
            None => self.propose_event(cx, record),
        }
    }

    /// Like [`Self::report_event`], for a text from the host process.
    pub fn report_text(&mut self, cx: &Context, kind: Kind, text: String, fx: &mut Effects) {
        let line = wire::events::format_line(kind, cx.id, &text);
        self.note(text);
        match cx.other_leader() {
            Some(leader) => fx.send.push((NodeId::Mds(leader), Msg::Integrity(IntegrityMsg::Event { text: line }))),
            None => self.propose_event_line(cx, line),
        }
    }
}
