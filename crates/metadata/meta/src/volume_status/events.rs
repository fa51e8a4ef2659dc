//! Selects the events about one volume, and the pages of the audit log.

use meta_state::{Event, EventRecord, State};
use wire::events::{Kind, parse_line};
use wire::status::EventReport;
use wire::volume::DIRECTORY;
use wire::volume::status::{AUDIT_LEVEL, StatusReply};

const AUDIT_RECORDS_PER_PAGE: usize = 1024;

pub(super) fn list(state: &State, volume: &str, after: u64) -> Vec<EventReport> {
    reports(&state.events_matching(after, |record| is_about(record, volume)))
}

pub(super) fn audit_page(state: &State, volume: Option<&str>, before: u64) -> StatusReply {
    if state.feature_level() < AUDIT_LEVEL {
        return StatusReply::NoAuditLog;
    }
    let is_selected = |record: &EventRecord| volume.is_none_or(|volume| is_about(record, volume));
    let page = state.audit_page(before, AUDIT_RECORDS_PER_PAGE, is_selected);
    StatusReply::Audit { events: reports(&page.events), next: page.next }
}

fn reports(events: &[Event]) -> Vec<EventReport> {
    events.iter().map(|event| EventReport::new(event.seq, event.time, &event.text)).collect()
}

fn is_about(record: &EventRecord, volume: &str) -> bool {
    let is_path =
        |path: &str| path.strip_prefix('/').and_then(|path| path.split_once('/')) == Some((DIRECTORY, volume));
    let has_field = record.fields.iter().any(|(name, value)| {
        matches!(name.as_str(), "volume" | "new_name" | "clone" | "file" | "path")
            && (value == volume || is_path(value))
    });
    has_field || is_request_for(&record.line(), volume)
}

/// The events of web requests and commands have no fields.
fn is_request_for(line: &str, volume: &str) -> bool {
    const ROUTE: &str = "/volumes/";
    let event = parse_line(line);
    let mut names = event.text.match_indices(ROUTE).map(|(at, _)| &event.text[at + ROUTE.len()..]);
    matches!(event.kind, Kind::WebRequest | Kind::Command)
        && names.any(|rest| rest.split(['/', '?', ' ', '`', ':', ',']).next() == Some(volume))
}

#[cfg(test)]
mod tests {
    use super::*;
    use meta_state::messages;
    use wire::events::format_line;

    #[test]
    fn only_the_fields_that_name_volumes_count() {
        let cloned = messages::snapshot_cloned("base", "snap", "vm", "host");
        assert_eq!(
            ["base", "vm", "snap", "host", "v"].map(|name| is_about(&cloned, name)),
            [true, true, false, false, false]
        );
        assert!(is_about(&messages::base_decoded("/.volumes/vm"), "vm"));
        assert!(!is_about(&messages::base_decoded("/images/vm"), "vm"));
    }

    #[test]
    fn a_web_request_must_have_the_whole_name() {
        for (end, is_match) in
            [("", true), ("/x", true), ("?x", true), (" x", true), ("`", true), (": done", true), ("2", false)]
        {
            let text = format!("`POST /api/v2/volumes/vm{end}");
            assert_eq!(is_request_for(&format_line(Kind::WebRequest, "user", &text), "vm"), is_match, "{text}");
            assert!(!is_request_for(&format_line(Kind::WebUser, "user", &text), "vm"));
        }
    }
}
