//! Writes events about the links between sites, and about other broken paths between running servers.

use super::Reporter;
use super::event_history::Topic;
use super::monitor::EventBatch;
use meta_state::messages;
use types::NodeId;

fn describe(server: NodeId) -> String {
    match server {
        NodeId::Mds(id) => format!("metadata server {id}"),
        NodeId::Cs(id) => format!("chunk server {id}"),
        NodeId::Client(_) => server.to_string(),
    }
}

impl Reporter<'_> {
    pub(super) fn check_paths(&self, batch: &mut EventBatch) {
        let paths = self.members.paths();
        let (links_down, broken) = paths.failures(self.cx);
        for link in links_down {
            if batch.history.open_problem(Topic::Link, &link.name()).is_none() {
                batch.add(&link.name(), messages::site_link_down(&link));
            }
        }
        for link in paths.links_up(self.cx) {
            if batch.history.open_problem(Topic::Link, &link.name()).is_some() {
                batch.add(&link.name(), messages::site_link_up(&link));
            }
        }
        // One failed host or switch breaks many paths, so they share an event.
        match (broken.first(), batch.history.open_problem(Topic::Paths, "")) {
            (Some(first), None) => {
                batch.add("", messages::paths_broken(describe(first.server), first.mds, broken.len()));
            }
            (None, Some(_)) if !paths.has_suspected() && paths.working().next().is_some() => {
                batch.add("", messages::paths_working());
            }
            _ => {}
        }
    }
}
