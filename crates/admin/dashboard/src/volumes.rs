//! The list of volumes with their health and load, and the history of each volume's load.
//!
//! A request gets a list whose reading began after the request arrived, so it sees every earlier change and no stale health.
//! Only the used space, which takes queries to the chunk servers, comes from a cache.

mod history;
mod summaries;
mod usage;

use crate::history::SAMPLE_INTERVAL;
use crate::http::{Failure, Request};
use crate::{api, lock, unix_seconds};
use history::{History, RANGE_MAX};
use manage::volumes::{InodeId, ListedVolume, Watcher};
use serde_json::Value;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use terminal::escape;
use usage::UsageCache;

type List = Arc<Vec<ListedVolume>>;

pub struct Volumes {
    watcher: Mutex<Watcher>,
    /// With the time at which its reading began. It is locked during a reading, so the waiting requests share the next one.
    latest: Mutex<Option<(Instant, Result<List, String>)>>,
    usage: UsageCache,
    history: Mutex<History>,
}

impl Volumes {
    /// Starts threads that run for the life of the process.
    pub fn start(cluster: manage::Cluster) -> std::io::Result<Arc<Volumes>> {
        let volumes = Arc::new(Volumes {
            watcher: Mutex::new(cluster.volumes().watcher()),
            latest: Mutex::default(),
            usage: UsageCache::default(),
            history: Mutex::default(),
        });
        let (sampled, measured) = (volumes.clone(), volumes.clone());
        std::thread::Builder::new().name("volume-history".into()).spawn(move || sampled.record_history())?;
        std::thread::Builder::new().name("volume-usage".into()).spawn(move || measured.usage.keep_current(&cluster))?;
        Ok(volumes)
    }

    fn list(&self) -> Result<(Instant, List), Failure> {
        let arrived = Instant::now();
        let mut latest = lock(&self.latest);
        latest.take_if(|(begun, _)| *begun < arrived);
        let (begun, result) = latest.get_or_insert_with(|| {
            let mut watcher = lock(&self.watcher);
            (Instant::now(), watcher.list().map(Arc::new).map_err(|e| escape::text(&format!("{e:#}")).into_owned()))
        });
        result.clone().map(|list| (*begun, list)).map_err(|why| Failure::new(503, why))
    }

    /// Returns the body of the response.
    pub fn summaries(&self, request: &Request) -> Result<String, Failure> {
        let name = request.parameters().try_fold(None, |_, (parameter, value)| match parameter.as_str() {
            "name" => Ok(Some(value)),
            _ => Err(Failure::new(400, format!("unknown parameter `{parameter}`; use name"))),
        })?;
        let (begun, all) = self.list()?;
        let shown = name.map_or_else(|| all.iter().collect(), |name| summaries::with_clones(&all, &name));
        let measured = self.usage.request(&all, &shown);
        summaries::render(begun.elapsed(), &shown, &measured).map_err(|e| Failure::new(500, e.to_string()))
    }

    /// Returns nothing if the volumes cannot be listed.
    pub fn metrics(&self, cluster: &str, is_visible: impl Fn(&str) -> bool) -> String {
        self.list().map(|(_, all)| overview::volume_status::metrics(cluster, &all, is_visible)).unwrap_or_default()
    }

    /// `find` returns the volume's file.
    pub fn history(
        &self,
        request: &Request,
        find: impl FnOnce() -> Result<InodeId, Failure>,
    ) -> Result<Value, Failure> {
        let range = api::history_range(request).ok().map(|range| range.as_secs()).filter(|range| *range <= RANGE_MAX);
        let range =
            range.ok_or_else(|| Failure::new(400, "the only parameter is `range`, a duration from 1m to 24h"))?;
        let ino = find()?;
        Ok(lock(&self.history).to_json(ino, unix_seconds(), range))
    }

    fn record_history(&self) {
        loop {
            let loads = lock(&self.watcher).loads();
            if let Ok(Some(loads)) = loads {
                lock(&self.history).record(unix_seconds(), &loads);
            }
            std::thread::sleep(Duration::from_secs(SAMPLE_INTERVAL - unix_seconds() % SAMPLE_INTERVAL));
        }
    }
}
