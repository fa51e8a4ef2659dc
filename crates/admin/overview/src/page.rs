//! Renders the summary that browsers without JavaScript show instead of the dashboard.

use crate::native_snapshots::NativeSnapshots;
use crate::pods::Platform;
use crate::stores::Stores;
use crate::view::{self, LowSpaceThreshold};
use crate::{nodes, resources, risks, status, volumes};
use session::monitor::Snapshot;
use std::fmt::Write;
use terminal::escape::markup;
use terminal::table::Table;
use terminal::units;

/// `is_shown` selects the events by their kind.
pub fn html(name: &str, snapshot: &Snapshot, platform: Platform, is_shown: impl Fn(&str) -> bool) -> String {
    let r = &*snapshot.report;
    let mut out = format!("<h1>{}</h1>", markup(name));
    for line in
        view::summary(name, snapshot, LowSpaceThreshold::default(), platform).iter().chain(&view::verbose_summary(r))
    {
        let _ = write!(out, "<div>{}</div>", markup(line));
    }
    if let Some(all) = &snapshot.risks {
        let _ = write!(out, "<div>Failures: {}</div>", markup(&risks::summary(snapshot, all)));
    }
    for line in crate::sites::Sites::of(snapshot).lines() {
        let _ = write!(out, "<div>Site {}</div>", markup(&line));
    }
    if r.current {
        for warning in status::evaluate(name, snapshot).on(platform).lines() {
            let _ = write!(out, "<div class=warn>{}</div>", markup(&warning));
        }
    }
    for (title, t) in [
        ("Metadata servers", view::mds(r, false)),
        ("Chunk servers", view::cs(r, false)),
        ("Clients", view::clients(r)),
    ] {
        let _ = write!(out, "<h2>{title}</h2>");
        table(&mut out, &t);
    }
    if let Some(volumes) = snapshot.volumes.as_ref().filter(|volumes| !volumes.is_empty()) {
        out.push_str("<h2>Volumes</h2>");
        table(&mut out, &volumes::table(volumes));
    }
    if let Some(line) = NativeSnapshots::of(snapshot).and_then(|all| all.line()) {
        let _ = write!(out, "<div>Snapshots: {}</div>", markup(&line));
    }
    if let Some(line) = crate::retained::Retained::of(snapshot).and_then(|all| all.line()) {
        let _ = write!(out, "<div>Retained: {}</div>", markup(&line));
    }
    if let Some(listing) = crate::backups::of(snapshot).filter(|listing| !listing.schedules.is_empty()) {
        out.push_str("<h2>Backups</h2>");
        table(&mut out, &crate::backups::table(&listing));
    }
    if let Some(listing) = crate::mirrors::of(snapshot).filter(|listing| !listing.mirrors.is_empty()) {
        out.push_str("<h2>Mirrors</h2>");
        table(&mut out, &crate::mirrors::table(&listing));
    }
    let stores = Stores::of(snapshot);
    if let Some(line) = stores.line() {
        let _ = write!(out, "<h2>Snapshots</h2><div>{}</div>", markup(&line));
        table(&mut out, &stores.table());
    }
    if let Some(nodes) = snapshot.nodes.as_ref().filter(|overview| !overview.nodes.is_empty()) {
        let _ = write!(out, "<h2>Nodes</h2><div>{}</div>", markup(&nodes::summary(nodes)));
        table(&mut out, &nodes::table(nodes));
    }
    if let Some(ha) = resources::status_of(snapshot).filter(|ha| !ha.services.is_empty()) {
        out.push_str("<h2>HA resources</h2>");
        table(&mut out, &resources::table(&ha));
    }
    out.push_str("<h2>Events</h2><table>");
    for e in r.events.iter().rev().filter(|e| is_shown(&e.kind)) {
        let _ = write!(
            out,
            "<tr class={}><td>{}<td>{}<td>{}",
            markup(&e.severity),
            units::time(e.time),
            markup(&e.source),
            markup(&e.text)
        );
    }
    out.push_str("</table>");
    out
}

fn table(out: &mut String, t: &Table) {
    let class = |right: bool| if right { " class=n" } else { "" };
    out.push_str("<table><tr>");
    for (i, title) in t.columns.iter().enumerate() {
        let _ = write!(out, "<th{}>{}", class(t.is_right_aligned(i)), markup(title));
    }
    for row in &t.rows {
        out.push_str("<tr>");
        for (i, cell) in row.iter().enumerate() {
            let _ = write!(out, "<td{}>{}", class(t.is_right_aligned(i)), markup(&cell.shown));
        }
    }
    out.push_str("</table>");
}
