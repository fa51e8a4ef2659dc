//! The leader's part in the dashboard's tokens and events. Clients maintain their records; see `docs/internals/formats/dashboard.md`.

use crate::context::Context;
use crate::log::RaftLog;
use meta_state::{EventRecord, ROOT, State};
use serde_json::Value;
use types::InodeId;
use wire::events::{Kind, format_line, parse_line};
use wire::names::{Attr, MetaOp, MetaOutcome};
use wire::volume::{
    HOSTS_DIRECTORY, WEB_EVENTS_FILE, WEB_EVENTS_MAX, WEB_EVENTS_XATTR, WEB_FILE_PREFIX, WEB_TOKENS_FILE,
    WEB_TOKENS_XATTR, WEB_XATTR_PREFIX,
};

/// Limits on the events of one change.
const EVENTS_MAX: usize = 8;
const EVENT_CHARS_MAX: usize = 1024;
/// The kinds that a dashboard or a command may log.
const KINDS: [Kind; 5] = [Kind::WebRequest, Kind::WebUser, Kind::Notification, Kind::NotificationFailed, Kind::Command];

/// Returns the attributes of a file among the hosts' records.
pub(crate) fn host_file(state: &State, name: &str) -> Option<Attr> {
    let lookup = |parent, name: &str| match state.query(&MetaOp::Lookup { parent, name: name.into() }) {
        Ok(MetaOutcome::Attr { attr, .. }) => Some(attr),
        _ => None,
    };
    lookup(lookup(ROOT, HOSTS_DIRECTORY)?.ino, name)
}

/// Whether the attribute is one of the dashboards' records. Their number is fixed, which bounds their memory.
pub(crate) fn is_record(state: &State, ino: InodeId, name: &[u8]) -> bool {
    let file = match str::from_utf8(name).ok().and_then(|name| name.strip_prefix(WEB_XATTR_PREFIX)) {
        Some(record @ ("tokens" | "events" | "users" | "authority" | "notification-heartbeat")) => record,
        Some("notification-channels" | "notification-record") => "notifications",
        _ => return false,
    };
    host_file(state, &format!("{WEB_FILE_PREFIX}{file}")).is_some_and(|file| file.ino == ino)
}

/// Returns the new list, if the operation stores one.
pub(crate) fn written_by<'a>(state: &State, op: &'a MetaOp) -> Option<&'a [u8]> {
    let MetaOp::Setxattr { ino, name, value, .. } = op else { return None };
    (name == WEB_TOKENS_XATTR.as_bytes() && host_file(state, WEB_TOKENS_FILE)?.ino == *ino).then_some(value)
}

/// Logs the events that an applied operation has stored, and its changes to the list. Only a server key can do either.
pub(crate) fn log_changes(cx: &Context, log: &mut RaftLog, op: &MetaOp) {
    log_events(cx, log, op);
    let Some(Ok(list)) = written_by(&cx.state, op).map(serde_json::from_slice::<Value>) else { return };
    for change in list["changes"].as_array().into_iter().flatten().filter_map(Value::as_str).take(EVENTS_MAX) {
        let text = printable(change);
        log.propose_event_line(cx, format_line(Kind::Token, "", &text));
        log.note(text);
    }
}

/// Returns the lines of the events, if the operation stores any.
fn events_in<'a>(state: &State, op: &'a MetaOp) -> Option<&'a [u8]> {
    let MetaOp::Setxattr { ino, name, value, .. } = op else { return None };
    (name == WEB_EVENTS_XATTR.as_bytes() && host_file(state, WEB_EVENTS_FILE)?.ino == *ino).then_some(value)
}

fn log_events(cx: &Context, log: &mut RaftLog, op: &MetaOp) {
    let Some(value) = events_in(&cx.state, op) else { return };
    let lines = String::from_utf8_lossy(value);
    for event in lines.lines().take(WEB_EVENTS_MAX).map(parse_line).filter(|event| KINDS.contains(&event.kind)) {
        let line = format_line(event.kind, printable(event.subject), printable(event.text));
        match event.kind {
            Kind::Command => log.propose_audit_record(cx, EventRecord::of_foreign_line(&line)),
            _ => log.propose_event_line(cx, line),
        }
    }
}

fn printable(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(EVENT_CHARS_MAX).collect()
}
