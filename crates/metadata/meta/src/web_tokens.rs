//! The leader's part in the dashboard's tokens. Clients maintain their list; see `docs/internals/formats/dashboard.md`.

use crate::context::Context;
use crate::log::RaftLog;
use meta_state::{ROOT, State};
use serde_json::Value;
use wire::events::{Kind, format_line};
use wire::names::{Attr, MetaOp, MetaOutcome};
use wire::volume::{HOSTS_DIRECTORY, WEB_TOKENS_FILE, WEB_TOKENS_XATTR};

/// Limits on the events of one change.
const EVENTS_MAX: usize = 8;
const EVENT_CHARS_MAX: usize = 1024;

/// Returns the attributes of the file that has the list.
pub(crate) fn file(state: &State) -> Option<Attr> {
    let lookup = |parent, name: &str| match state.query(&MetaOp::Lookup { parent, name: name.into() }) {
        Ok(MetaOutcome::Attr { attr, .. }) => Some(attr),
        _ => None,
    };
    lookup(lookup(ROOT, HOSTS_DIRECTORY)?.ino, WEB_TOKENS_FILE)
}

pub(crate) fn is_read(op: &MetaOp) -> bool {
    matches!(op, MetaOp::Getxattr { name, .. } if name == WEB_TOKENS_XATTR.as_bytes())
}

/// Returns the new list, if the operation stores one.
pub(crate) fn written_by<'a>(state: &State, op: &'a MetaOp) -> Option<&'a [u8]> {
    let MetaOp::Setxattr { ino, name, value, .. } = op else { return None };
    (name == WEB_TOKENS_XATTR.as_bytes() && file(state)?.ino == *ino).then_some(value)
}

/// Logs the changes that an applied operation has made to the list. Only a server key can make any.
pub(crate) fn log_changes(cx: &Context, log: &mut RaftLog, op: &MetaOp) {
    let Some(Ok(list)) = written_by(&cx.state, op).map(serde_json::from_slice::<Value>) else { return };
    for change in list["changes"].as_array().into_iter().flatten().filter_map(Value::as_str).take(EVENTS_MAX) {
        let text = String::from_iter(change.chars().filter(|c| !c.is_control()).take(EVENT_CHARS_MAX));
        log.propose_event_line(cx, format_line(Kind::Token, "", &text));
        log.note(text);
    }
}
