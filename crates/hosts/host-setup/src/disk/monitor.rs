//! The disk monitor: it publishes the health of this host's disks, and carries out the requests of other hosts.
//!
//! It is a process of its own because it needs root and may wait for a disk that hangs, unlike the servers and the agent.

mod additions;
mod requests;

use super::inventory;
use anyhow::{Context, Result};
use daemon::registry::{self, Entry, Kind};
use session::cluster::ClusterSpec;
use session::disks::{self, REFRESH_INTERVAL, Record};
use session::link::{CONNECT_TIMEOUT, Link};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};
use types::{CsId, MdsId};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before an attempt that has failed is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(10);
const SESSION_LIMIT: Duration = Duration::from_secs(60);

/// Runs until the process ends. Every step can be interrupted. `interval` is the time between SMART checks.
pub fn run(at: &ClusterSpec, interval: Duration, program: &Path) -> Result<()> {
    let at = ClusterSpec { name: Some(at.name()?.into()), ..at.clone() };
    super::unlock::retry_in_background(program);
    let mut server = requests::Server::new(at.clone(), program.into());
    let serve = move || repeat("cannot serve requests, and will keep trying", || server.poll());
    std::thread::Builder::new().name("requests".into()).spawn(serve).context("failed to start a thread")?;
    let mut publisher =
        Publisher { at, interval, examined: None, published: BTreeMap::new(), published_mds: BTreeMap::new() };
    repeat("cannot publish the state of the disks, and will keep trying", || publisher.poll())
}

fn repeat(failure: &str, step: impl FnMut() -> Result<()>) -> ! {
    service_loop::repeat(failure, POLL_INTERVAL, RETRY_DELAY, step)
}

fn with_session<T>(at: &ClusterSpec, work: impl FnOnce(&mut Link) -> Result<T>) -> Result<T> {
    let mut link = Link::open(at, CONNECT_TIMEOUT)?;
    link.set_deadline(Some(Instant::now() + SESSION_LIMIT));
    let result = work(&mut link)?;
    link.close().map(|()| result)
}

struct Publisher {
    at: ClusterSpec,
    interval: Duration,
    /// The servers of the last complete round, and its time.
    examined: Option<(Vec<Entry>, Instant)>,
    /// The findings that the cluster has, before their history was added.
    published: BTreeMap<CsId, Record>,
    published_mds: BTreeMap<MdsId, bool>,
}

impl Publisher {
    fn poll(&mut self) -> Result<()> {
        let cluster = self.at.name()?;
        let servers = Vec::from_iter(registry::read()?.into_iter().filter(|entry| entry.cluster == cluster));
        if self.examined.as_ref().is_some_and(|(known, at)| *known == servers && at.elapsed() < self.interval) {
            return Ok(());
        }
        let (chunk_servers, metadata_servers): (_, Vec<_>) = servers.iter().cloned().partition(|e| e.kind == Kind::Cs);
        let (records, mds) = (inventory::examine(chunk_servers)?, inventory::examine_mds(&metadata_servers)?);
        let is_published = |(cs, record): (&CsId, &Record)| {
            let is_same = |old: &Record| *old == Record { checked: old.checked, ..record.clone() };
            self.published.get(cs).is_some_and(|old| is_same(old) && old.age() < REFRESH_INTERVAL)
        };
        if !records.iter().all(is_published) {
            with_session(&self.at, |link| publish(link, &records))?;
            self.published = records;
        }
        // An older release deletes these records along with those of removed disks, so they are checked in each round.
        if mds.values().any(|is_encrypted| *is_encrypted) || mds != self.published_mds {
            with_session(&self.at, |link| {
                mds.iter().try_for_each(|(id, state)| disks::publish_mds(link, *id, *state))
            })?;
            self.published_mds = mds;
        }
        self.examined = Some((servers, Instant::now()));
        Ok(())
    }
}

fn publish(link: &mut Link, records: &BTreeMap<CsId, Record>) -> Result<()> {
    for (cs, record) in records {
        let mut record = record.clone();
        disks::read(link, *cs)?.inspect(|previous| inventory::keep_history(&mut record, previous));
        disks::publish(link, *cs, &record)?;
    }
    Ok(())
}
