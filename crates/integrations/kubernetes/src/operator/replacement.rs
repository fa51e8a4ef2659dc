//! Removes the hosts whose nodes have been deleted. The removal waits until the other hosts can take their data.

use super::View;
use super::records::Records;
use crate::pod::Context;
use crate::release::Release;
use anyhow::Result;
use std::collections::BTreeMap;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const RETRY_INTERVAL: Duration = Duration::from_secs(20);
const REMOVALS_MAX: usize = 8;

#[derive(Default)]
pub struct Replacements {
    /// When the next attempt is due, for each host that is silent and has no node.
    due: BTreeMap<String, Instant>,
    removals: BTreeMap<String, JoinHandle<manage::Result<()>>>,
}

impl Replacements {
    /// An absence counts only while it is observed.
    pub fn forget_absences(&mut self) {
        self.due.clear();
    }

    pub fn update(&mut self, cx: &Context, release: &mut Release, view: &View, records: &Records) -> Result<()> {
        for (host, removal) in self.removals.extract_if(.., |_, removal| removal.is_finished()) {
            match removal.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)) {
                Ok(()) => release.announce(
                    &host,
                    "StorageReplaced",
                    "The node was deleted, and its host has now been removed.",
                ),
                Err(e) => release.warn(
                    &host,
                    "ReplacementDelayed",
                    &format!("The node was deleted, and may need a successor: {e:#}"),
                ),
            }
        }
        let is_silent = |host: &str| view.host(host).is_some_and(|host| !host.is_running());
        let absent = records.iter().filter(|(host, record)| !view.nodes.contains_key(&record.node) && is_silent(host));
        let first_attempt = Instant::now() + cx.options.replace_after;
        self.due = absent.map(|(host, _)| (host.clone(), *self.due.get(host).unwrap_or(&first_attempt))).collect();
        for (host, due) in &mut self.due {
            if Instant::now() >= *due && !self.removals.contains_key(host) && self.removals.len() < REMOVALS_MAX {
                *due = Instant::now() + RETRY_INTERVAL;
                let (cluster, name) = (cx.cluster.clone().without_timeout(), host.clone());
                let remove = move || cluster.hosts().remove(&name, |_| ()).map(drop);
                self.removals.insert(host.clone(), std::thread::Builder::new().name("removal".into()).spawn(remove)?);
            }
        }
        Ok(())
    }
}
